//! A node that has run alone as a store starts again with other settings: as a cache, or with `--join`.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::cluster::{page, until};
use crate::support::connection::connect_to;
use crate::support::dialog::ask;
use crate::support::ports::free_port;
use crate::support::NodeProcess;

/// Runs a node until it has answered one command, and stops it.
fn run_once(dir: &Path, flags: &[&str], command: &str) -> String {
    let peer_port = free_port().to_string();
    let flags = [flags, &["--peer-port", &peer_port]].concat();
    let mut node = NodeProcess::start_in(dir, free_port(), &flags);
    let mut client = node.connect();
    let reply = ask(&mut client, command);
    ask(&mut client, "SHUTDOWN");
    node.process.wait().expect("it ends");
    reply
}

/// The cache moved the files aside, and the store came back empty.
#[test]
fn a_store_with_keys_does_not_start_as_a_cache() {
    let dir = tempfile::tempdir().expect("a directory");
    let (dir, cache) = (dir.path(), ["--profile", "cache"]);
    assert_eq!(run_once(dir, &[], "DBSIZE"), ":0");
    assert_eq!(run_once(dir, &cache, "DBSIZE"), ":0");
    assert_eq!(run_once(dir, &[], "SET order paid"), "+OK");
    for flags in [cache, ["--durability", "none"]] {
        let mut node = NodeProcess::start_in(dir, free_port(), &flags);
        assert_eq!(node.process.wait().expect("it ends").code(), Some(1));
        assert!(node.log().contains("keys of a store"), "{}", node.log());
    }
    assert_eq!(run_once(dir, &[], "GET order"), "paid");
    let forced = ["--profile", "cache", "--accept-data-loss"];
    assert_eq!(run_once(dir, &forced, "DBSIZE"), ":0");
}

#[test]
fn a_store_and_a_cache_take_turns_with_the_default_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    for (profile, keys) in [
        ("none", ":0"),
        ("cache", ":0"),
        ("none", ":1"),
        ("cache", ":0"),
    ] {
        let port = free_port();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        command.args(["--profile", profile, "--port", &port.to_string()]);
        command.args(["--peer-port", &free_port().to_string()]);
        command.args(["--http-port", "0", "--cluster-port", "0"]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command.current_dir(dir.path());
        let mut process = command.spawn().expect("it starts");
        let (mut client, mut found) = (connect_to(port), String::new());
        until("it serves", || {
            found = ask(&mut client, "DBSIZE");
            found.starts_with(':')
        });
        ask(&mut client, "SET greeting hello");
        ask(&mut client, "SHUTDOWN");
        process.wait().expect("it ends");
        assert_eq!(found, keys, "{profile}");
    }
}

/// It served its own keyspace while the listed nodes were down.
#[test]
fn a_node_that_has_run_alone_serves_nothing_until_it_has_joined_or_was_joined() {
    for has_keys in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        run_once(dir.path(), &[], if has_keys { "SET own 1" } else { "PING" });
        let [own, other, http] = [(); 3].map(|()| free_port());
        let [own, other, http_port] = [own, other, http].map(|port| port.to_string());
        let join = match has_keys {
            true => format!("127.0.0.1:{own},127.0.0.1:{other}"),
            false => format!("127.0.0.1:{other}"),
        };
        let flags = [
            "--join",
            &join,
            "--peer-port",
            &own,
            "--http-port",
            &http_port,
        ];
        let flags = [&flags[..], &["--unavailable-wait-ms", "500"]].concat();
        let node = NodeProcess::start_in(dir.path(), free_port(), &flags);
        until("it waits", || {
            ["serves no clients", "does not answer"]
                .iter()
                .any(|it| node.log().contains(it))
        });
        let refused = ask(&mut connect_to(node.port), "SET lock mine NX");
        assert!(refused.starts_with("-CLUSTERDOWN"), "{refused}");
        assert_eq!(page(http, "/readyz").map(|it| it.0), Some(503));

        let flags = ["--peer-port", &other, "--join", &join];
        let second = NodeProcess::start(&flags[..if has_keys { 4 } else { 2 }]);
        let mut client = node.connect();
        until("a write", || ask(&mut client, "SET lock mine") == "+OK");
        let mut client = second.connect();
        until("both have one keyspace", || {
            ask(&mut client, "EXISTS own lock") == format!(":{}", 1 + u8::from(has_keys))
        });
    }
}
