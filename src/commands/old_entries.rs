//! Applies the recorded entries of `old_entries.txt`, under the last semantics version with each [`Old`] behavior and the first without it.

use std::sync::Arc;

use ringfort_cluster::Old;
use ringfort_store::Timestamp;

use crate::testing::TestGroup;

/// Words are separated by spaces, except within `«»`. `0x` begins hexadecimal bytes.
fn words(line: &str) -> Vec<Vec<u8>> {
    let word = |text: &str| match text.strip_prefix("0x") {
        Some(digits) => (0..digits.len() / 2)
            .map(|at| u8::from_str_radix(&digits[2 * at..][..2], 16).unwrap())
            .collect(),
        None => text.into(),
    };
    let mut words = Vec::new();
    for (at, part) in line.split(['«', '»']).enumerate() {
        match at % 2 {
            0 => words.extend(part.split_whitespace().map(word)),
            _ => words.push(part.into()),
        }
    }
    words
}

/// Returns the reply to the last command, in printable characters.
fn apply(commands: &[&str], semantics: u16) -> String {
    let (mut group, mut reply) = (TestGroup::new(), String::new());
    group.semantics = semantics;
    for (version, line) in (1..).zip(commands) {
        group.databases.use_version(version);
        if let Some(key) = line.strip_prefix("which-wrote ") {
            let marks = group
                .databases
                .keyspace(0)
                .marks(key.as_bytes(), Timestamp(0));
            reply = commands[marks.version as usize - 1].into();
        } else if *line == "as-one-of-several-groups" {
            group.databases.set_scope(Some(Arc::new(|_| true)));
        } else {
            reply = group.run_args(words(line));
        }
    }
    let shown = |it: char| match it {
        '\0'..' ' => format!("^{}", char::from(it as u8 + b'@')),
        ' '..='~' => it.into(),
        _ => "?".into(),
    };
    reply.chars().map(shown).collect()
}

#[test]
fn recorded_entries_keep_their_results() {
    let mut wrong = Vec::new();
    for block in include_str!("old_entries.txt").split("\n\n").skip(1) {
        let lines = Vec::from_iter(block.lines().map(str::trim));
        let [name, commands @ .., before, after] = &lines[..] else {
            panic!("{block}")
        };
        let old = Old::ALL.iter().find(|it| format!("{it:?}") == *name);
        let [then, now] = old.expect(name).versions().map(|it| apply(commands, it));
        if then == now || [format!("old {then}"), format!("new {now}")] != [*before, *after] {
            wrong.push(format!("{name}\n  old {then}\n  new {now}"));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}
