//! `ringfort import redis://...` against a server of few words, which says what a Redis says to its replicas. `scripts/run follow` has real ones.

use std::process::{Child, Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::dialog::{ask, until};
use crate::support::old_server::{bulk, PlayedRedis, ID};
use crate::support::NodeProcess;

fn follow(old: &PlayedRedis, node: &NodeProcess, flags: &[&str]) -> Child {
    let mut command = import(node);
    command.arg(format!("redis://127.0.0.1:{}", old.port));
    command.args(flags).stdout(Stdio::piped());
    command.stderr(Stdio::piped()).spawn().expect("it starts")
}

fn import(node: &NodeProcess) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    command.args(["import", "--port", &node.port.to_string()]);
    command.env_remove("RINGFORT_PASSWORD");
    command
}

fn said(output: &Output) -> String {
    let said = [&output.stdout[..], &output.stderr].concat();
    String::from_utf8_lossy(&said).into_owned()
}

/// Ends the import, and gives what both commands said.
fn cut_over(node: &NodeProcess, follower: Child) -> String {
    let ended = import(node).arg("--cut-over").output().expect("it runs");
    assert_eq!(ended.status.code(), Some(0), "{}", said(&ended));
    let follower = follower.wait_with_output().expect("it ends");
    assert_eq!(follower.status.code(), Some(0), "{}", said(&follower));
    said(&ended) + &said(&follower)
}

/// Runs a cut-over that must fail for this reason. Returns its output.
fn failed_cut_over(node: &NodeProcess, flags: &[&str], reason: &str) -> String {
    let ended = import(node).arg("--cut-over").args(flags).output();
    let ended = ended.expect("it runs");
    let text = said(&ended);
    assert_eq!(ended.status.code(), Some(1), "{text}");
    assert!(
        text.contains(reason) && !text.contains("All writes") && !text.contains("All data"),
        "{text}"
    );
    text
}

/// Nothing is there twice and nothing is missing, though the connection was cut and the command killed.
#[test]
fn what_a_server_writes_arrives_once_through_broken_connections() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let mut follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    old.write(&["SELECT 0", "RPUSH list 0", "PING"]);
    until(&mut client, "LLEN list", ":1");
    old.cut();
    old.write(&["MULTI", "RPUSH list 1", "SELECT 3", "SET b 2", "EXEC"]);
    until(&mut client, "LLEN list", ":2");
    follower.kill().expect("it ran");
    follower.wait().expect("it ends");
    // For database 3: nobody says so again.
    old.write(&["RPUSH list 2", "FLUSHDB", "SET c 3", "SELECT 0", "INCR a"]);
    let follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "2");
    let all = cut_over(&node, follower);
    assert!(all.contains("All writes to the source up to"), "{all}");
    assert_eq!(ask(&mut client, "LLEN list"), ":2");
    assert_eq!(ask(&mut client, "KEYS ringfort*"), "*0");
    assert_eq!(ask(&mut client, "DBSIZE"), ":2");
    assert_eq!(ask(&mut client, "SELECT 3"), "+OK");
    assert_eq!(ask(&mut client, "DBSIZE"), ":1");
    assert_eq!(ask(&mut client, "GET c"), "3");
    let asked = old.asked();
    assert!(asked.len() >= 3 && asked[0] == "? -1", "{asked:?}");
    assert!(
        asked[1..].iter().all(|words| words.starts_with(ID)),
        "{asked:?}"
    );
}

/// They were applied apart from the import's position, and again after a restart.
#[test]
fn commands_on_unnamed_keys_keep_their_place_among_the_others() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let mut follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    old.write(&["SELECT 1", "RPUSH l x y z", "MSET wx 3 wy 2 wz 1"]);
    old.write(&["SORT l BY w* LIMIT 1 9 STORE l", "SET wx 0", "SWAPDB 1 2"]);
    assert_eq!(ask(&mut client, "SELECT 2"), "+OK");
    until(&mut client, "LINDEX l 0", "y");
    follower.kill().expect("it ran");
    follower.wait().expect("it ends");
    let follower = follow(&old, &node, &[]);
    cut_over(&node, follower);
    assert_eq!(ask(&mut client, "LLEN l"), ":2");
    assert_eq!(ask(&mut client, "GET wx"), "0");
}

/// A session that was prolonged at the last moment ended here, when the word of it came a little later.
#[test]
fn no_key_ends_before_the_old_server_says_so() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = now.expect("after 1970").as_millis();
    let follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    let set = |key: &str, ago| format!("SET {key} x PXAT {}", now_ms - ago);
    old.write(&[&set("session", 5), &set("forgotten", 5), "SETEX brief 1 x"]);
    old.write(&["INCR a"]);
    until(&mut client, "GET a", "2");
    sleep(Duration::from_millis(1100));
    assert_eq!(ask(&mut client, "EXISTS session forgotten brief"), ":0");
    let later = now_ms + 600_000;
    old.write(&[&format!("PEXPIREAT session {later}")]);
    cut_over(&node, follower);
    assert_eq!(ask(&mut client, "PEXPIRETIME session"), format!(":{later}"));
    assert_eq!(ask(&mut client, "DBSIZE"), ":2");
}

#[test]
fn mistakes_are_told_before_anything_changes() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    assert_eq!(ask(&mut client, "SET own x"), "+OK");
    let refused = |child: Child, code: i32, why: &str| {
        let output = child.wait_with_output().expect("it ends");
        let text = said(&output);
        assert!(
            output.status.code() == Some(code) && text.contains(why),
            "{text}"
        );
    };
    refused(follow(&old, &node, &[]), 1, "give --replace");
    refused(
        follow(&old, &node, &["--prefix", "x"]),
        2,
        "--prefix applies only to files",
    );
    let none = import(&node).arg("--cut-over").output().expect("it runs");
    assert!(
        said(&none).contains("no live import is running"),
        "{}",
        said(&none)
    );
    assert_eq!(ask(&mut client, "DBSIZE"), ":1");
    let follower = follow(&old, &node, &["--replace"]);
    until(&mut client, "GET a", "1");
    cut_over(&node, follower);
    assert_eq!(ask(&mut client, "DBSIZE"), ":2");
}

/// After a failover, the replica was paused while its master took writes, and the cut-over reported success.
#[test]
fn a_cut_over_fails_on_a_replica_or_when_the_pause_runs_out_and_can_be_repeated() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    old.script().info = "role:slave\r\nmaster_host:other\r\nmaster_port:7\r\n".into();
    failed_cut_over(&node, &["--pause", "60"], "is a replica of other:7");
    assert!(!old.script().heard.contains(&"CLIENT PAUSE".into()));
    old.script().info.clear();
    old.script().is_lagging = true;
    old.write(&["SELECT 0", "SET late 1"]);
    std::thread::scope(|scope| {
        let cut_over =
            scope.spawn(|| failed_cut_over(&node, &["--pause", "1"], "the pause ran out"));
        // The import publishes that the pause is over, the command reads it, and then the writers continue.
        until(&mut client, "HGET ringfort:import pause-left", "0");
        sleep(Duration::from_secs(1));
        old.write(&["SET later 2"]);
        let text = cut_over.join().expect("it fails as expected");
        assert!(text.contains("Warning: the pause expires"), "{text}");
    });
    old.script().is_lagging = false;
    old.cut();
    cut_over(&node, follower);
    assert_eq!(ask(&mut client, "EXISTS late later"), ":2");
}

/// The offset of a restarted server starts at 0, so the cluster seemed to be ahead of it.
#[test]
fn a_cut_over_does_not_compare_offsets_of_different_replication_ids() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    old.script().info = "master_replid:other\r\n".into();
    std::thread::scope(|scope| {
        scope.spawn(|| failed_cut_over(&node, &["--pause", "60"], "restarted or failed over"));
        until(&mut client, "HGET ringfort:import cut-over", "60000");
        while ask(&mut client, "HSTRLEN ringfort:import pause-left") == ":0" {
            assert_eq!(ask(&mut client, "HEXISTS ringfort:import cut-over"), ":1");
            sleep(Duration::from_millis(20));
        }
        old.script().info.clear();
    });
    assert!(old.script().heard.contains(&"CLIENT UNPAUSE".into()));
    cut_over(&node, follower);
}

#[test]
fn a_refused_write_fails_the_cut_over_even_after_a_restart_of_the_import() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let mut follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    old.write(&["SELECT 0", "CF.ADD doc 1"]);
    failed_cut_over(&node, &[], "1 refused");
    follower.kill().expect("it ran");
    follower.wait().expect("it ends");
    let follower = follow(&old, &node, &[]);
    old.write(&["INCR a"]);
    until(&mut client, "GET a", "2");
    failed_cut_over(&node, &[], "'doc'");
    let ended = import(&node)
        .args(["--cut-over", "--accept-data-loss"])
        .output();
    let ended = ended.expect("it runs");
    let text = said(&ended);
    assert!(
        ended.status.success() && text.contains("Missing: "),
        "{text}"
    );
    assert!(
        !text.contains("All writes") && !text.contains("All data"),
        "{text}"
    );
    let follower = follower.wait_with_output().expect("it ends");
    assert_eq!(follower.status.code(), Some(1), "{}", said(&follower));
}

#[test]
fn writes_after_the_end_fail_the_cut_over() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    old.script().is_busy = true;
    failed_cut_over(&node, &[], "some writers still use it");
    let follower = follower.wait_with_output().expect("it ends");
    assert_eq!(follower.status.code(), Some(1), "{}", said(&follower));
}

/// A master that was down was skipped: 198 of 300 keys arrived, with exit code 0.
#[test]
fn every_slot_of_a_redis_cluster_has_to_be_followed() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    old.script().info = "cluster_enabled:1\r\n".into();
    let set_nodes = |slots: &str, more: &str| {
        let own = format!("a 127.0.0.1:{}@1 myself,master - 0 0 1 connected", old.port);
        let reply = bulk(&format!("{own} {slots}\n{more}"));
        old.script().replies.insert("CLUSTER NODES", reply);
    };
    let down = format!(
        "b 127.0.0.1:{}@1 master,fail - 0 0 2 disconnected 9000-16383",
        old.port
    );
    set_nodes("0-8999", &down);
    let refused = follow(&old, &node, &[])
        .wait_with_output()
        .expect("it ends");
    assert_eq!(refused.status.code(), Some(1));
    assert!(said(&refused).contains("9000-16383"), "{}", said(&refused));
    set_nodes("0-8999", "");
    let follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    failed_cut_over(&node, &[], "7384 slots of the old cluster have no master");
    set_nodes("0-8999 [5->-b]", "");
    failed_cut_over(&node, &[], "are being moved");
    set_nodes("0-16383", "");
    let stopped = follower.wait_with_output().expect("it ends");
    let resumed = follow(&old, &node, &[])
        .wait_with_output()
        .expect("it ends");
    for output in [stopped, resumed] {
        assert_eq!(output.status.code(), Some(1));
        assert!(said(&output).contains("were moved"), "{}", said(&output));
    }
}

#[test]
fn acl_users_fail_the_cut_over_unless_they_are_copied() {
    // The SHA-256 of `abc`.
    const HASH: &str = "#ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let app = bulk(&format!(
        "user app on {HASH} ~a resetchannels -@all +get (~b resetchannels -@all +set)"
    ));
    let default = bulk(&format!("user default on {HASH} ~* &* +@all"));
    old.script()
        .replies
        .insert("ACL LIST", format!("*2\r\n{app}{default}"));
    let mut follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    failed_cut_over(&node, &[], "lacks ACL users of the old server: app.");
    assert!(ask(&mut client, "AUTH app abc").starts_with("-WRONGPASS"));
    follower.kill().expect("it ran");
    follower.wait().expect("it ends");
    let follower = follow(&old, &node, &["--users"]);
    let text = cut_over(&node, follower);
    assert!(
        text.contains("copied to the cluster: app") && text.contains("user default stay behind"),
        "{text}"
    );
    assert_eq!(ask(&mut client, "AUTH app abc"), "+OK");
    assert_eq!(ask(&mut client, "SET b 1"), "+OK");
    assert!(ask(&mut client, "SET a 1").starts_with("-NOPERM"));
}

/// The import overwrote the writes of other clients, also when it was resumed.
#[test]
fn the_cluster_is_read_only_until_an_interrupted_import_is_flushed() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let mut follower = follow(&old, &node, &[]);
    until(&mut client, "GET a", "1");
    assert!(ask(&mut client, "FLUSHALL").starts_with("-READONLY"));
    follower.kill().expect("it ran");
    follower.wait().expect("it ends");
    assert!(ask(&mut client, "SET a 2").starts_with("-READONLY"));
    assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
    assert_eq!(ask(&mut client, "SET own 1"), "+OK");
    assert_eq!(ask(&mut client, "DBSIZE"), ":1");
}

/// Clients' writes were overwritten, TTLs were a thousand years too long, the source's commands built on the cluster's keys, its
/// FLUSHALL deleted them, and so did the cut-over if they were to expire in the year 3000.
#[test]
fn a_cluster_keeps_its_own_keys_until_the_source_writes_them() {
    const FAR: &str = "32503680000000";
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let library = "\"#!lua name=own\\nredis.register_function{function_name='f', callback=function() return 7 end, flags={'no-writes'}}\"";
    for write in [
        "MSET a own kept x counter 10 later 10",
        &format!("SET far x PXAT {FAR}"),
        &format!("FUNCTION LOAD {library}"),
        "SET brief x PX 1500",
    ] {
        assert!(!ask(&mut client, write).starts_with('-'), "{write}");
    }
    let mut follower = follow(&old, &node, &["--replace"]);
    until(&mut client, "GET a", "1");
    assert!(ask(&mut client, "SET kept y").starts_with("-READONLY"));
    let session = "SET session x PXAT 4102444800000";
    old.write(&["FUNCTION FLUSH", "INCR counter", session]);
    until(&mut client, "PEXPIRETIME session", ":4102444800000");
    until(&mut client, "GET counter", "1");
    assert_eq!(ask(&mut client, "PEXPIRETIME far"), format!(":{FAR}"));
    until(&mut client, "RF.PEXPIRETIME brief", ":-2");
    follower.kill().expect("it ran");
    follower.wait().expect("it ends");
    old.write(&["INCR counter", "INCR later"]);
    let follower = follow(&old, &node, &["--replace"]);
    until(&mut client, "GET later", "1");
    until(&mut client, "GET counter", "2");
    // The played server's dump still has `a`.
    old.write(&["FLUSHALL"]);
    until(&mut client, "EXISTS counter later session", ":0");
    cut_over(&node, follower);
    assert_eq!(ask(&mut client, "EXISTS a kept far"), ":3");
    assert_eq!(ask(&mut client, "DBSIZE"), ":3");
    assert_eq!(ask(&mut client, "PEXPIRETIME far"), format!(":{FAR}"));
    assert_eq!(ask(&mut client, "FCALL f 0"), ":7");
    assert_eq!(ask(&mut client, "SET kept y"), "+OK");
}
