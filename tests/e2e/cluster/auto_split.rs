//! A real node finds its hot and oversized shards, names their causes, and splits where that helps.

use std::process::Command;

use ringfort_cluster::slot_of;

use crate::support::cluster::{ask, until};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

/// The exit code and the output of an admin command.
fn run(http_port: &str, words: &[&str]) -> (Option<i32>, String) {
    let mut program = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    let command = program
        .args(words)
        .env("RINGFORT_HTTP", format!("127.0.0.1:{http_port}"));
    let output = command.output().expect("the command runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code(), text)
}

#[test]
fn a_large_hash_tag_is_isolated_and_named_and_so_is_a_hot_key() {
    let http = free_port().to_string();
    let limits = ["--shard-max-bytes", "1mb", "--hot-shard-ops", "1"];
    let node =
        NodeProcess::start(&[&["--http-port", &http, "--shards", "2"], &limits[..]].concat());
    let (mut client, value) = (node.connect(), "x".repeat(64 << 10));
    let slots = [&b"bar"[..], b"hello", b"foo"].map(|key| slot_of(key).0);
    assert_eq!(slots, [5061, 866, 12_182]);
    for number in 0..32 {
        let tag = if number % 4 == 0 { "hello" } else { "bar" };
        assert_eq!(
            ask(&mut client, &["SET", &format!("{{{tag}}}{number}"), &value]),
            "+OK"
        );
    }

    until(
        "the tag has its own shard, and both causes are named",
        || {
            (0..50).for_each(|_| drop(ask(&mut client, &["INCR", "foo"])));
            let (_, status) = run(&http, &["status"]);
            let expected = [
                "Shard 2 is oversized",
                "hash tag {bar} holds 100 % of its data.\n  A split cannot help",
                "key \"foo\" gets 100 % of its requests.\n  A split cannot help",
            ];
            expected.iter().all(|text| status.contains(text))
        },
    );
    let (code, status) = run(&http, &["status", "--check"]);
    assert!(
        code == Some(0) && status.contains("1 node, 3 shards"),
        "{status}"
    );

    for (words, code, text) in [
        ("shard split 3", 1, "there is no shard 3"),
        ("shard split 0 --at 6000", 1, "must be from 1 to 5060"),
        ("shard split 2 --at 5062", 0, "keeps slots 5061-5061"),
        ("shard split 2 --at 5062", 0, "shard 3 has slots 5062-8191"),
        ("shard split 2", 1, "has only one slot"),
        ("shard split 1", 0, "shard 4 has slots 12288-16383"),
        ("plan add --count 3", 0, "11 splits"),
    ] {
        let (found, said) = run(&http, &words.split(' ').collect::<Vec<_>>());
        assert!(
            found == Some(code) && said.contains(text),
            "{words}: {said}"
        );
    }
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":33");
    assert!(node.log().contains("split shard 2 at slot 5062"));
}
