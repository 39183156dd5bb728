//! Memcached flags were dropped on every way from one cluster to another, except a backup. Clients then decoded the value wrongly.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use super::{ask, line, Both};
use crate::support::dialog;
use crate::support::old_server::PlayedRedis;

fn source() -> Both {
    let source = Both::start(&[]);
    assert_eq!(
        ask(&mut source.connect(), "set k 77 600 1\r\nv\r\n"),
        "STORED"
    );
    source
}

fn assert_flags(server: &Both, key: &str, flags: u32) {
    let found = ask(&mut server.connect(), &format!("mg {key} f t\r\n"));
    let ttl = found.strip_prefix(&format!("HD f{flags} t"));
    let ttl = ttl.and_then(|ttl| ttl.parse::<u32>().ok());
    assert!(ttl.is_some_and(|ttl| ttl <= 600), "{key}: {found}");
}

fn ringfort(words: &[&str], port: u16) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    command.args(words).args(["--port", &port.to_string()]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    command
}

#[test]
fn migrate_carries_flags_or_keeps_the_key() {
    let (source, target) = (source(), Both::start(&[]));
    let mut client = source.node.connect();
    let redis = PlayedRedis::start();
    let refusal = "-ERR Bad data format\r\n".to_string();
    redis.script().replies.insert("RESTORE k", refusal);
    let to = |port| format!("MIGRATE 127.0.0.1 {port} k 0 5000");
    let refused = dialog::ask(&mut client, &to(redis.port));
    assert!(refused.contains("its memcached flags"), "{refused}");
    assert_flags(&source, "k", 77);
    drop(target.connect());
    assert_eq!(dialog::ask(&mut client, &to(target.node.port)), "+OK");
    assert_flags(&target, "k", 77);
}

#[test]
fn a_live_import_carries_flags_and_other_readers_get_plain_strings() {
    let (source, target) = (source(), Both::start(&[]));
    let mut client = target.node.connect();
    let address = format!("redis://127.0.0.1:{}", source.node.port);
    let follower = ringfort(&["import", &address], target.node.port).spawn();
    let mut follower = follower.expect("it starts");
    dialog::until(&mut client, "GET k", "v");
    let mut tool = source.node.connect();
    tool.0.get_mut().write_all(b"SYNC\r\n").expect("it listens");
    let length = std::iter::repeat_with(|| line(&mut tool)).find(|it| !it.is_empty());
    let mut dump = vec![0; length.expect("a line")[1..].parse().expect("a length")];
    tool.0.read_exact(&mut dump).expect("a dump");

    assert_eq!(
        ask(&mut source.connect(), "set later 5 600 1\r\nw\r\n"),
        "STORED"
    );
    dialog::until(&mut client, "GET later", "w");
    let lines = std::iter::repeat_with(|| line(&mut tool));
    let before: Vec<_> = lines.take_while(|it| it != "later").collect();
    assert_eq!(before[before.len() - 2], "SET", "{before:?}");
    drop(tool);
    let ended = ringfort(&["import", "--cut-over"], target.node.port).status();
    assert!(ended.expect("it runs").success() && follower.wait().expect("it ends").success());
    assert_flags(&target, "k", 77);
    assert_flags(&target, "later", 5);
}
