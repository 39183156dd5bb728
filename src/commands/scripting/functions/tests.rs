//! What FUNCTION's subcommands make of the libraries.

use super::*;
use ringfort_protocol::OwnedArgs;
use std::collections::BTreeMap;

/// Applies a command; gives its reply, or its error.
fn run(functions: &mut Functions, words: &[&[u8]]) -> String {
    let args = OwnedArgs::new([&b"FUNCTION"[..]].iter().chain(words));
    let reply = match functions.change(&args.as_args()) {
        Err(error) => return error.text().into(),
        Ok(LibraryChange { items, reply, .. }) => {
            let mut kept: BTreeMap<String, Vec<u8>> = (functions.libraries.iter())
                .map(|(name, library)| (name.clone(), library.encode()))
                .collect();
            for (name, value) in items {
                match value {
                    Some(value) => kept.insert(name, value),
                    None => kept.remove(&name),
                };
            }
            // As every node reads them.
            *functions = Functions::new(kept.iter().map(|(name, bytes)| (&**name, &**bytes)));
            reply
        }
    };
    String::from_utf8_lossy(&reply).replace("\r\n", " ")
}

fn library(name: &str, functions: &[&str]) -> Vec<u8> {
    let register = |name: &&str| format!("redis.register_function('{name}', function() end)\n");
    let code: String = functions.iter().map(register).collect();
    format!("#!lua name={name}\n{code}").into_bytes()
}

fn names(functions: &Functions) -> Vec<&str> {
    functions.libraries.keys().map(|name| &**name).collect()
}

#[test]
fn a_name_belongs_to_one_function() {
    let mut all = Functions::default();
    assert_eq!(
        run(&mut all, &[b"LOAD", &library("a", &["f", "g"])]),
        "$1 a "
    );
    let taken = run(&mut all, &[b"LOAD", &library("b", &["h", "G"])]);
    assert_eq!(taken, "ERR Function G already exists");
    let exists = run(&mut all, &[b"LOAD", &library("a", &["x"])]);
    assert_eq!(exists, "ERR Library 'a' already exists");
    // Its own names are free when it is replaced.
    let replaced = run(&mut all, &[b"load", b"replace", &library("a", &["g", "h"])]);
    assert_eq!(replaced, "$1 a ");
    assert!(all.find(b"f").is_none());
    assert_eq!(all.find(b"H").unwrap().0.name, "h");
    assert_eq!(all.size().0..all.size().1, 1..2);
    assert_eq!(run(&mut all, &[b"DELETE", b"b"]), "ERR Library not found");
    assert_eq!(run(&mut all, &[b"DELETE", b"a"]), "+OK ");
    assert!(all.functions.is_empty() && all.libraries.is_empty());
}

#[test]
fn a_payload_is_restored_as_the_policy_says_or_not_at_all() {
    use ringfort_store::rdb::dump_functions;
    let (a, b, c) = (
        library("a", &["f"]),
        library("b", &["g"]),
        library("c", &["F"]),
    );
    let payload = dump_functions([&a[..], &b]);
    let mut all = Functions::default();
    run(&mut all, &[b"LOAD", &b]);
    let exists = run(&mut all, &[b"RESTORE", &payload]);
    assert_eq!(exists, "ERR Library b already exists");
    assert_eq!(names(&all), ["b"]);
    assert_eq!(run(&mut all, &[b"RESTORE", &payload, b"replace"]), "+OK ");
    assert_eq!(names(&all), ["a", "b"]);
    run(&mut all, &[b"FLUSH"]);
    assert!(names(&all).is_empty());
    run(&mut all, &[b"LOAD", &c]);
    let taken = run(&mut all, &[b"RESTORE", &payload, b"REPLACE"]);
    assert_eq!(taken, "ERR Function f already exists");
    assert_eq!(names(&all), ["c"]);
    assert_eq!(run(&mut all, &[b"RESTORE", &payload, b"FLUSH"]), "+OK ");
    assert_eq!(names(&all), ["a", "b"]);
    let twice = dump_functions([&a[..], &a]);
    let refused = run(&mut all, &[b"RESTORE", &twice, b"FLUSH"]);
    assert_eq!(refused, "ERR Library 'a' already exists");
}

#[test]
fn a_change_names_only_what_differs() {
    let mut all = Functions::default();
    run(&mut all, &[b"LOAD", &library("a", &["f"])]);
    run(&mut all, &[b"LOAD", &library("b", &["g"])]);
    let again = OwnedArgs::new([b"FUNCTION", &b"LOAD"[..], b"REPLACE", &library("b", &["g"])]);
    let change = all.change(&again.as_args()).unwrap();
    assert_eq!(
        change,
        LibraryChange {
            items: vec![],
            reply: b"$1\r\nb\r\n".to_vec()
        }
    );
}
