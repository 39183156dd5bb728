//! Scripts at real nodes. Their bound was a setting of each node: the one that was asked decided for all replicas, and a script that ended at one did not at
//! another. And while a script wrote, whoever its worker served heard nothing: no BUSY, and no answer to SCRIPT KILL either.

use std::io::{BufRead, Read, Write};
use std::time::Duration;

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

const NAME: &str = "script-instructions-max";

/// A million calls: a hundred million instructions.
const MILLION: &str = "for i = 1, 1e6 do redis.call('incr', KEYS[1]) end";

/// The value that a node shows.
fn shown(client: &mut TestConnection) -> String {
    let asked = write!(client.0.get_mut(), "CONFIG GET {NAME}\r\n");
    asked.expect("the node listens");
    let lines = client.0.by_ref().lines().take(5);
    let lines: Vec<String> = lines.map(|line| line.expect("a line")).collect();
    assert_eq!(lines[2], NAME);
    lines[4].clone()
}

fn shown_by(cluster: &TestCluster, at: usize) -> String {
    let node = cluster.members[at].node.as_ref().expect("it runs");
    shown(&mut node.connect())
}

#[test]
fn what_is_set_at_one_node_holds_at_all_also_when_they_start_anew() {
    let mut cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    for (at, value) in [(0, "2000000"), (1, "3000000"), (2, "4000000")] {
        assert_eq!(cluster.ask(at, &["CONFIG", "SET", NAME, value]), "+OK");
        for other in 0..3 {
            assert_eq!(shown_by(&cluster, other), value, "node {other}");
        }
    }
    let ended = "-ERR the script was ended after 4000000 instructions";
    for at in 0..3 {
        let key = format!("key:{at}");
        let reply = cluster.ask(at, &["EVAL", MILLION, "1", &key]);
        assert!(reply.starts_with(ended), "{reply}");
    }
    let refused = cluster.ask(0, &["CONFIG", "SET", NAME, "5000000", "timeout", "x"]);
    assert!(refused.contains("argument 'timeout'"), "{refused}");
    cluster.members[2].node = None; // SIGKILL
    let both = ["CONFIG", "SET", "timeout", "0", NAME, "5000000"];
    until("the others have a leader", || {
        cluster.ask(0, &both) == "+OK"
    });
    // What the node is told at its start is its own opinion.
    cluster.start_node_with(2, &[("--script-instructions-max", "9000000")]);
    for at in 0..3 {
        assert_eq!(shown_by(&cluster, at), "5000000", "node {at}");
    }
}

#[test]
fn a_node_alone_forgets_it_and_tells_those_who_come() {
    let dir = tempfile::tempdir().expect("a directory");
    let (port, peer) = (free_port(), free_port().to_string());
    let flags = ["--peer-port", &peer, "--script-instructions-max", "2000000"];
    let node = NodeProcess::start_in(dir.path(), port, &flags);
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["CONFIG", "SET", NAME, "3000000"]), "+OK");
    assert_eq!(shown(&mut client), "3000000");
    drop(node);
    let node = NodeProcess::start_in(dir.path(), port, &flags);
    let mut client = node.connect();
    assert_eq!(shown(&mut client), "2000000");
    for (words, reply) in [
        (&["MULTI"][..], "+OK"),
        (&["CONFIG", "SET", NAME, "4000000"], "+QUEUED"),
        (&["EXEC"], "*1"),
    ] {
        assert_eq!(ask(&mut client, words), reply);
    }
    let first = format!("127.0.0.1:{peer}");
    let peer = free_port().to_string();
    let newcomer = NodeProcess::start(&["--peer-port", &peer, "--join", &first]);
    until("the newcomer has been told", || {
        shown(&mut newcomer.connect()) == "4000000"
    });
    let mut client = newcomer.connect();
    assert_eq!(ask(&mut client, &["CONFIG", "SET", NAME, "6000000"]), "+OK");
    assert_eq!(shown(&mut node.connect()), "6000000");
}

// ---- scripts that hold their worker --------------------------------------------------------------------

/// Writes until it is killed.
const WRITES: &str = "while true do redis.call('incr', KEYS[1]) end";
/// No script reaches its instruction limit during a test.
const HELD_FOR_LONG: [(&str, &str); 2] = [
    ("--busy-reply-threshold", "300"),
    ("--script-instructions-max", "100000000000"),
];

const BUSY: &str =
    "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL...";

fn node_with(flag: &str, value: &str) -> NodeProcess {
    NodeProcess::start(
        &[
            [flag, value],
            HELD_FOR_LONG[0].into(),
            HELD_FOR_LONG[1].into(),
        ]
        .concat(),
    )
}

/// Has a client run a script that writes, and returns when others hear of it.
fn begin_to_write(port: u16, key: &str) -> TestConnection {
    let mut writer = connect_to(port);
    let asked = write!(writer.0.get_mut(), "EVAL \"{WRITES}\" 1 {key}\r\n");
    asked.expect("the node listens");
    until("others are told that it is busy", || {
        let mut other = connect_to(port);
        // One that has come before the script was known to take long has to wait.
        let stream = other.0.get_mut();
        let limit = stream.set_read_timeout(Some(Duration::from_millis(500)));
        limit.expect("a time limit");
        let asked = write!(stream, "EXISTS {key}\r\n");
        let mut reply = String::new();
        let heard = asked.and_then(|()| other.0.read_line(&mut reply));
        heard.is_ok() && reply.trim_end() == BUSY
    });
    writer
}

/// Ends the script of `writer` through a new connection to `port`.
fn kill(port: u16, writer: &mut TestConnection) {
    assert_eq!(ask(&mut connect_to(port), &["SCRIPT", "KILL"]), "+OK");
    let reply = next_line(writer);
    assert!(reply.starts_with(KILLED), "{reply}");
}

/// Waits longer than other replies may take.
fn next_line(client: &mut TestConnection) -> String {
    let timeout_set = client
        .0
        .get_mut()
        .set_read_timeout(Some(Duration::from_secs(120)));
    timeout_set.expect("a time limit");
    let mut line = String::new();
    let read = client.0.read_line(&mut line);
    read.expect("a reply");
    line.trim_end().into()
}

#[test]
fn who_comes_while_a_script_holds_the_only_worker_hears_so() {
    let node = node_with("--threads", "1");
    let mut writer = begin_to_write(node.port, "k");
    let mut other = connect_to(node.port);
    assert_eq!(ask(&mut other, &["GET", "k"]), BUSY);
    assert_eq!(ask(&mut other, &["PING"]), BUSY);
    kill(node.port, &mut writer);
    // Its connection goes on.
    until("the worker has taken it over", || {
        ask(&mut other, &["GET", "k"]) == "$-1"
    });
    assert!(ask(&mut other, &["SCRIPT", "KILL"]).starts_with("-NOTBUSY "));
}

/// Only new connections got BUSY. Those of a pool waited for the end of the script.
#[test]
fn open_connections_get_busy_in_order_and_go_on_afterwards() {
    let node = node_with("--threads", "1");
    let (mut pooled, mut blocked) = (node.connect(), node.connect());
    assert_eq!(ask(&mut pooled, &["SET", "kept", "old"]), "+OK");
    write!(blocked.0.get_mut(), "BRPOPLPUSH jobs taken 0\r\nPING\r\n").expect("the node listens");
    until("it is blocked", || {
        pooled.stat("clients", "blocked_clients") == 1
    });
    let mut writer = begin_to_write(node.port, "k");
    assert_eq!(ask(&mut pooled, &["SET", "kept", "new"]), BUSY);
    // The script ends in the middle of a transaction and of a request.
    write!(
        pooled.0.get_mut(),
        "MULTI\r\nDEL kept\r\n*2\r\n$3\r\nDEL\r\n$4\r\nke"
    )
    .expect("the node listens");
    assert_eq!([(); 2].map(|()| next_line(&mut pooled)), ["+OK", BUSY]);
    kill(node.port, &mut writer);
    write!(pooled.0.get_mut(), "pt\r\n").expect("the node listens");
    assert_eq!(next_line(&mut pooled), "+QUEUED");
    assert!(ask(&mut pooled, &["EXEC"]).starts_with("-EXECABORT"));
    assert_eq!(ask(&mut pooled, &["GET", "kept"]), "old");
    assert_eq!(ask(&mut pooled, &["LPUSH", "jobs", "job"]), ":1");
    assert_eq!(
        [(); 3].map(|()| next_line(&mut blocked)),
        ["$3", "job", "+PONG"]
    );
}

/// Three nodes on which `k` is 7, and the position of their leader.
fn cluster_with_leader() -> (TestCluster, usize) {
    let cluster =
        TestCluster::start_with(&[("--threads", "1"), HELD_FOR_LONG[0], HELD_FOR_LONG[1]]);
    until("the cluster is whole", || cluster.is_whole());
    assert_eq!(cluster.ask(0, &["SET", "k", "7"]), "+OK");
    let view = cluster.view(0);
    let mut nodes = view["nodes"].as_array().into_iter().flatten();
    let port = &nodes
        .find(|it| it["leads"] == 8)
        .expect("three nodes have one group")["port"];
    let leader = (cluster.members.iter()).position(|it| *port == it.port);
    (cluster, leader.expect("a member"))
}

#[test]
fn followers_answer_busy_while_a_script_holds_their_leader_and_can_kill_it() {
    let (cluster, leader) = cluster_with_leader();
    let port = cluster.members[(leader + 1) % 3].port;
    // An open connection is served by the follower's worker, which is therefore not running the script.
    let follower = &mut connect_to(port);
    let mut writer = begin_to_write(cluster.members[leader].port, "k");
    // A read that was forwarded before the threshold gets it too.
    until("a read is refused", || ask(follower, &["GET", "k"]) == BUSY);
    assert_eq!(ask(follower, &["SET", "k", "v"]), BUSY);
    assert_eq!(ask(follower, &["PING"]), "+PONG");
    kill(port, &mut writer);
    for at in 0..3 {
        until("the writes are undone", || {
            cluster.ask(at, &["GET", "k"]) == "7"
        });
    }
    cluster.verify();
}

/// Regression: every node ran the script in turn, and again after each restart.
#[test]
fn a_script_ends_for_good_with_its_node() {
    let (mut cluster, leader) = cluster_with_leader();
    let _writer = begin_to_write(cluster.members[leader].port, "k");
    cluster.members[leader].node = None; // SIGKILL
    let other = (leader + 1) % 3;
    until("the others serve", || {
        cluster.ask(other, &["GET", "k"]) == "7"
    });
    cluster.members[other].node = None;
    for at in [leader, other] {
        cluster.start_node_with(at, &HELD_FOR_LONG);
    }
    for at in 0..3 {
        until("all serve", || cluster.ask(at, &["GET", "k"]) == "7");
    }
}

#[test]
fn a_single_node_shuts_down_during_a_script_and_starts_without_it() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let flags = HELD_FOR_LONG.map(<[&str; 2]>::from).concat();
    let mut node = NodeProcess::start_in(dir.path(), port, &flags);
    assert_eq!(ask(&mut node.connect(), &["SET", "k", "7"]), "+OK");
    let (_writer, mut operator) = (begin_to_write(port, "k"), connect_to(port));
    write!(operator.0.get_mut(), "SHUTDOWN NOSAVE\r\n").expect("the node listens");
    until("the process has ended", || {
        node.process.try_wait().is_ok_and(|it| it.is_some())
    });
    let node = NodeProcess::start_in(dir.path(), port, &flags);
    until("it serves", || {
        ask(&mut node.connect(), &["GET", "k"]) == "7"
    });
}

#[test]
fn other_workers_go_on_and_refuse_what_would_wait_for_long() {
    let node = node_with("--workers", "2");
    let mut writer = begin_to_write(node.port, "{k}:count");
    // Of two workers the other one takes it.
    let mut other = connect_to(node.port);
    assert_eq!(ask(&mut other, &["PING"]), "+PONG");
    assert_eq!(ask(&mut other, &["GET", "{k}:x"]), BUSY);
    let free = (0..100).map(|number| format!("key:{number}"));
    let answered = free.filter(|key| ask(&mut other, &["SET", key, "v"]) == "+OK");
    let answered = answered.count();
    assert!((10..90).contains(&answered), "{answered} keys of 100");
    kill(node.port, &mut writer);
    assert_eq!(ask(&mut other, &["GET", "{k}:x"]), "$-1");
}

// ---- SLOWLOG ---------------------------------------------------------------------------------------------

/// Sends inline commands one by one, and returns the words of the last reply, with nested arrays flattened.
fn flat_reply(client: &mut TestConnection, commands: &[&str]) -> Vec<String> {
    let mut words = Vec::new();
    for command in commands {
        write!(client.0.get_mut(), "{command}\r\n").expect("the node listens");
        words.clear();
        let mut left = 1;
        while left > 0 {
            let line = next_line(client);
            assert!(!line.starts_with('-'), "{command}: {line}");
            left -= 1;
            match (&line[..1], line[1..].parse::<usize>()) {
                ("*", Ok(count)) => left += count,
                ("$", Ok(length)) => {
                    let mut bytes = vec![0; length + 2];
                    client.0.read_exact(&mut bytes).expect("a whole string");
                    words.push(String::from_utf8_lossy(&bytes[..length]).into());
                }
                _ => words.push(line[1..].into()),
            }
        }
    }
    words
}

/// Scripts on other threads were missing from SLOWLOG and took no time in commandstats; commands that ran on another node or
/// in a transaction over shards had no client.
#[test]
fn every_way_of_running_a_command_is_in_the_slow_log_of_its_clients_node() {
    const LOOP: &str = "for i = 1, 2e6 do end return redis.call('get', KEYS[1])";
    let cluster = TestCluster::start_with(&[("--workers", "2"), ("--threads", "2")]);
    until("the cluster is whole", || cluster.is_whole());
    let connect = |at| cluster.connect(at);
    let mut client = connect(0);
    let address = client
        .0
        .get_ref()
        .local_addr()
        .expect("an address")
        .to_string();
    let library = format!(
        "#!lua name=slow\nredis.register_function{{function_name='spin', flags={{'no-writes'}}, callback=function(KEYS) {LOOP} end}}"
    );
    assert_eq!(ask(&mut client, &["FUNCTION", "LOAD", &library]), "slow");
    flat_reply(
        &mut client,
        &["CLIENT SETNAME me", "CONFIG SET slowlog-log-slower-than 0"],
    );
    // Returns the microseconds of the entry of a command, which must name this client.
    let mut logged = |commands: &[&str], name: &str| -> u64 {
        flat_reply(&mut client, &["SLOWLOG RESET"]);
        flat_reply(&mut client, commands);
        let log = flat_reply(&mut client, &["SLOWLOG GET 128"]);
        let at = log.iter().position(|word| word == name);
        let at = at.unwrap_or_else(|| panic!("{commands:?} is not in {log:?}"));
        let end = log[at..]
            .iter()
            .position(|word| word.is_empty() || *word == address);
        let end = at + end.expect("an entry ends with its client");
        assert_eq!(log[end..end + 2], [&address, "me"], "{commands:?}: {log:?}");
        log[at - 1].parse().expect("microseconds")
    };
    let mut scripts_us = 0;
    // Keys of different shards, and so of every node and worker.
    let keys = ["a", "b", "c", "d", "e", "f"];
    for key in keys {
        logged(&[&format!("SET {key} 1")], "SET");
        logged(&[&format!("GET {key}")], "GET");
    }
    // Commands within a transaction go by the threshold of the node that runs them, too.
    for at in [1, 2] {
        flat_reply(&mut connect(at), &["CONFIG SET slowlog-log-slower-than 0"]);
    }
    for key in keys {
        logged(&["MULTI", &format!("INCR {key}"), "EXEC"], "INCR");
        logged(&["MULTI", &format!("INCR {key}"), "DECR z", "EXEC"], "DECR");
        logged(&[&format!("MSET {key} 1 z 1")], "MSET");
        logged(&[&format!("MGET {key} z")], "MGET");
        logged(&[&format!("RENAME {key} z")], "RENAME");
        let scripts = [
            (format!("EVAL \"{LOOP}\" 1 {key}"), "EVAL"),
            (format!("EVAL \"{LOOP}\" 2 {key} z"), "EVAL"),
            (format!("FCALL_RO spin 1 {key}"), "FCALL_RO"),
        ];
        for (command, name) in scripts {
            let us = logged(&[&command], name);
            assert!(us > 500, "{command} took {us} us");
            scripts_us += us;
        }
    }
    logged(&["KEYS *"], "KEYS");
    assert!(logged(&["SCAN 0 COUNT 1000"], "SCAN") > 0);
    logged(&["RANDOMKEY"], "RANDOMKEY");
    let counted_us = |at| -> u64 {
        let stats = ask(&mut connect(at), &["INFO", "commandstats"]);
        let is_script =
            |line: &&str| line.starts_with("cmdstat_eval") || line.starts_with("cmdstat_fcall");
        let us = |line: &str| {
            line.split(",usec=")
                .nth(1)?
                .split(',')
                .next()?
                .parse::<u64>()
                .ok()
        };
        stats.lines().filter(is_script).filter_map(us).sum()
    };
    let counted_us: u64 = (0..3).map(counted_us).sum();
    assert!(counted_us >= scripts_us, "{counted_us} us of {scripts_us}");
}

#[test]
fn slowlog_shows_a_script_in_the_case_in_which_it_was_sent() {
    let node = NodeProcess::start(&["--slowlog-log-slower-than", "0"]);
    let mut client = node.connect();
    for name in ["eval", "EVAL"] {
        flat_reply(&mut client, &[&format!("{name} \"for i = 1, 2 do end\" 0")]);
        let log = flat_reply(&mut client, &["SLOWLOG GET 1"]);
        assert!(format!("{log:?}").contains(name), "{log:?}");
    }
}

/// The node's check for an unfinished import appeared as a client's command, soon after the start.
#[test]
fn slowlog_shows_no_command_of_the_node_itself() {
    let node = NodeProcess::start(&["--slowlog-log-slower-than", "0"]);
    let mut client = node.connect();
    until("the node has looked for an import", || {
        ask(&mut client, &["INFO", "commandstats"]).contains("cmdstat_memory|usage")
    });
    let log = flat_reply(&mut client, &["SLOWLOG GET -1"]);
    assert!(!log.contains(&"MEMORY".into()), "{log:?}");
}
