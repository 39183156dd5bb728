//! The ways to run several commands atomically. Each replies with the array of their replies.

use ringfort_cluster::sim::SimRng;

use super::words;

/// As a MULTI block or as a script.
pub fn atomically(lines: &[String], rng: &mut SimRng) -> Vec<Vec<String>> {
    match rng.one_in(3) {
        true => vec![script(lines, &[])],
        false => multi(lines),
    }
}

pub fn multi(lines: &[String]) -> Vec<Vec<String>> {
    let lines = lines.iter().map(String::as_str);
    let lines = ["MULTI"].into_iter().chain(lines).chain(["EXEC"]);
    lines.map(words).collect()
}

/// An EVAL that declares `unused_keys`, and every word with a hash tag, as its keys.
pub fn script(lines: &[String], unused_keys: &[&str]) -> Vec<String> {
    let (mut keys, mut args, mut calls) = (Vec::new(), Vec::new(), Vec::new());
    for line in lines {
        let (name, rest) = line.split_once(' ').expect("a command has a key");
        let mut call = format!("redis.call('{name}'");
        for word in rest.split(' ') {
            let (table, values) = match word.contains('{') {
                true => ("KEYS", &mut keys),
                false => ("ARGV", &mut args),
            };
            values.push(word);
            call += &format!(", {table}[{}]", values.len());
        }
        calls.push(call + ")");
    }
    keys.extend(unused_keys);
    let text = format!("return {{{}}}", calls.join(", "));
    let count = keys.len().to_string();
    let head = ["EVAL", &text, &count].into_iter();
    head.chain(keys).chain(args).map(String::from).collect()
}
