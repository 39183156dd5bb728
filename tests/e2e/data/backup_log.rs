//! `backup-log`: a cluster keeps a backup of itself, whichever node is lost.

use std::io::{BufRead, Read, Write};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

pub(super) fn done(words: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    let output = command.args(words).env_remove("RINGFORT_HTTP").output();
    let output = output.expect("the command runs");
    let said = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let text = said(&output.stdout);
    assert!(
        output.status.success(),
        "{words:?}: {text}{}",
        said(&output.stderr)
    );
    text
}

pub(super) fn json(words: &[&str]) -> serde_json::Value {
    let text = done(&[words, &["-o", "json"]].concat());
    serde_json::from_str(&text).expect("JSON")
}

pub(super) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.expect("after 1970").as_millis() as u64
}

/// Waits until every moment up to now can be restored, and gives this one.
pub(super) fn backed_up(http: &str) -> u64 {
    // What was just written may have a later moment: the clock of a node is 2 ms off the wall clock at most.
    std::thread::sleep(Duration::from_millis(5));
    let moment_ms = now_ms();
    until("everything is backed up", || {
        let asked_ms = now_ms();
        let backup = &json(&["status", "--http", http])["backup_log"];
        let behind_ms = backup["behind_ms"].as_u64().unwrap_or(u64::MAX);
        backup["is_first"] == false && asked_ms.saturating_sub(behind_ms) > moment_ms
    });
    moment_ms
}

/// What a key was at these moments.
fn check(place: &str, timestamps: &[(u64, String)]) {
    let dir = tempfile::tempdir().expect("a directory");
    let restored = dir.path().join("one.rdb");
    for (timestamp, value) in timestamps {
        let to = restored.to_str().expect("text");
        done(&[
            "restore",
            place,
            "--at",
            &timestamp.to_string(),
            "--as-rdb",
            to,
        ]);
        let bytes = std::fs::read(&restored).expect("a file");
        let mut parts = bytes.windows(value.len());
        assert!(
            parts.any(|part| part == value.as_bytes()),
            "{value} at {timestamp}"
        );
    }
}

pub(super) fn count(place: &str, what: &str) -> usize {
    let listed = json(&["backup", "list", place]);
    listed[what].as_array().map_or(0, Vec::len)
}

#[test]
fn one_node_backs_itself_up_and_begins_anew_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = dir.path().join("backups");
    let place = place.to_str().expect("text");
    let (port, http_port) = (free_port(), free_port().to_string());
    let http = format!("127.0.0.1:{http_port}");
    let flags = [
        "--http-port",
        &http_port,
        "--shards",
        "4",
        "--backup-log",
        place,
    ];
    let data = dir.path().join("data");
    std::fs::create_dir(&data).expect("a directory");
    let mut timestamps = Vec::new();
    for start in ["first", "second"] {
        let node = NodeProcess::start_in(&data, port, &flags);
        let mut client = node.connect();
        backed_up(&http);
        for value in ["a", "b"] {
            let value = format!("{start}:{value}");
            ask(&mut client, &["SET", "key", &value]);
            timestamps.push((backed_up(&http), value));
        }
    }
    check(place, &timestamps);
    assert_eq!((count(place, "backups"), count(place, "spans")), (2, 2));
}

#[test]
fn the_next_leader_goes_on_with_the_backup_and_no_moment_is_missing() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = dir.path().join("backups");
    let place = place.to_str().expect("text");
    let mut cluster = TestCluster::start_with(&[("--backup-log", place)]);
    let http =
        |at: usize, cluster: &TestCluster| format!("127.0.0.1:{}", cluster.members[at].http_port);
    cluster.ask(0, &["SET", "key", "begin"]);
    backed_up(&http(0, &cluster));
    // With two copies of a shard neither node can be missed.
    until("each shard has three copies", || cluster.is_whole());
    let status = json(&["status", "--http", &http(0, &cluster)]);
    let nodes = status["nodes"].as_array().expect("nodes");
    let leader = nodes.iter().find(|node| node["id"] == status["leader"]);
    let port = leader.expect("there is one")["port"].as_u64();
    let mut members = cluster.members.iter();
    let leader = members.position(|member| Some(u64::from(member.port)) == port);
    let leader = leader.expect("it is one of them");
    let other = (leader + 1) % 3;
    let mut timestamps = Vec::new();
    for value in ["value:one", "value:two"] {
        let node = cluster.members[other].node.as_ref().expect("it runs");
        let mut client = node.connect();
        until("it is written", || {
            ask(&mut client, &["SET", "key", value]) == "+OK"
        });
        timestamps.push((backed_up(&http(other, &cluster)), value.into()));
        // SIGKILL
        cluster.members[leader].node = None;
    }
    check(place, &timestamps);
    assert_eq!((count(place, "backups"), count(place, "spans")), (1, 1));
}

/// Snapshots of other nodes never came to their end: only what the node itself had could be backed up.
#[test]
fn a_cluster_that_has_long_been_there_is_backed_up_from_any_of_its_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = dir.path().join("backups");
    let place = place.to_str().expect("text");
    let mut cluster = TestCluster::start();
    cluster.ask(0, &["SET", "key", "value"]);
    until("each shard has three copies", || cluster.is_whole());
    for at in 0..3 {
        // SIGKILL
        cluster.members[at].node = None;
    }
    for at in 0..3 {
        cluster.start_node_with(at, &[("--backup-log", place)]);
    }
    until("it serves", || cluster.ask(0, &["GET", "key"]) == "value");
    let http = format!("127.0.0.1:{}", cluster.members[0].http_port);
    // The first backup may be of a later moment.
    backed_up(&http);
    let moment_ms = backed_up(&http);
    check(place, &[(moment_ms, "value".into())]);
}

/// The lines of a node's log about flushes, as JSON.
fn flush_lines(node: &NodeProcess) -> Vec<serde_json::Value> {
    let log = node.log();
    let lines = log
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok());
    lines
        .filter(|line: &serde_json::Value| line["audit"] == "data")
        .collect()
}

/// Sends bytes on a new connection and reads until `end`. Returns the client's address.
fn exchange(port: u16, request: &str, end: &str) -> String {
    let mut connection = crate::support::connection::connect_to(port);
    let stream = connection.0.get_mut();
    stream.write_all(request.as_bytes()).expect("it listens");
    let mut reply = Vec::new();
    while !reply.ends_with(end.as_bytes()) {
        let mut byte = [0];
        let read = stream.read_exact(&mut byte);
        read.unwrap_or_else(|_| panic!("{}", reply.escape_ascii()));
        reply.extend(byte);
    }
    stream.local_addr().expect("an address").to_string()
}

/// After a FLUSHALL on three nodes: the log has the time to restore, and a new cluster gets keys, users and settings.
#[test]
fn a_flushed_cluster_comes_back_with_its_users_and_settings_at_the_time_in_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = dir.path().join("backups");
    let place = place.to_str().expect("text");
    let cluster = TestCluster::start_with(&[("--backup-log", place), ("--log-format", "json")]);
    let http = format!("127.0.0.1:{}", cluster.members[0].http_port);
    let node = |at: usize| cluster.members[at].node.as_ref().expect("it runs");
    let mut admin = node(1).connect();
    until("each shard has three copies", || cluster.is_whole());
    backed_up(&http);
    for line in [
        "ACL SETUSER app on >secret ~app:* &news +@read (+set %W~log:*)",
        "ACL SETUSER boss on >secret ~* +@all",
        "CONFIG SET SCOPE CLUSTER maxmemory-policy allkeys-lru maxmemory 1gb",
        "MSET a 1 b 2 c 3 d 4",
        "AUTH boss secret",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        assert_eq!(ask(&mut admin, &words), "+OK", "{line}");
    }
    // A shard's clock may be a second ahead after a change of its leader.
    backed_up(&http);
    assert_eq!(ask(&mut admin, &["flushall"]), "+OK");
    let flushed_ms = backed_up(&http).to_string();
    let lines: Vec<_> = (0..3).flat_map(|at| flush_lines(node(at))).collect();
    let [line] = &lines[..] else {
        panic!("{lines:?}");
    };
    let from = admin.0.get_ref().local_addr().expect("an address");
    let told = [&line["command"], &line["user"], &line["from"]];
    assert_eq!(told, ["FLUSHALL", "boss", &from.to_string()]);
    assert!(done(&["backup", "verify", place, "--at", &flushed_ms]).starts_with("0 keys"));

    let http_port = free_port().to_string();
    let target = NodeProcess::start(&["--shards", "2", "--http-port", &http_port]);
    let mut client = target.connect();
    let (port, at) = (target.port.to_string(), line["restore_at"].as_str());
    let restore = [
        "restore",
        place,
        "--port",
        &port,
        "--at",
        at.expect("a date"),
    ];
    done(&restore);
    assert_eq!(ask(&mut client, &["DBSIZE"]), ":4");
    assert_eq!(ask(&mut client, &["ACL", "DELUSER", "app"]), ":0");
    let told = done(&[&restore[..], &["--with-users", "--with-settings"]].concat());
    assert!(
        told.contains("1 setting restored\n2 users restored"),
        "{told}"
    );
    assert_eq!(users(&mut client), users(&mut admin));
    assert_eq!(ask(&mut client, &["AUTH", "app", "secret"]), "+OK");
    let http = format!("127.0.0.1:{http_port}");
    let settings = done(&["config", "get", "maxmemory*", "--http", &http]);
    let stored: Vec<_> = settings
        .lines()
        .filter(|it| it.contains(" cluster "))
        .collect();
    assert!(
        matches!(stored[..], [only] if only.contains("allkeys-lru")),
        "{settings}"
    );
}

fn users(client: &mut crate::support::connection::TestConnection) -> Vec<String> {
    let count: usize = ask(client, &["ACL", "LIST"])[1..]
        .parse()
        .expect("an array");
    let lines = (&mut client.0).lines().take(2 * count);
    lines.map(|line| line.expect("a line")).collect()
}

/// Only with one shard may a script flush.
#[test]
fn a_flush_is_logged_once_with_its_client_whichever_way_it_comes() {
    let (http, memcached) = (free_port(), free_port());
    let ports = [http, memcached].map(|port| port.to_string());
    let node = NodeProcess::start(&[
        "--shards",
        "1",
        "--log-format",
        "json",
        "--http-port",
        &ports[0],
        "--memcached-port",
        &ports[1],
    ]);
    for refused in [&["FLUSHALL", "NOW"][..], &["SWAPDB", "0", "99"]] {
        assert!(ask(&mut node.connect(), refused).starts_with("-ERR"));
    }
    let rest = "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 12\r\n\r\n[\"FLUSHALL\"]";
    let ways = [
        (
            node.port,
            "MULTI\r\nSET a 1\r\nSWAPDB 0 1\r\nEXEC\r\n",
            "*2\r\n+OK\r\n+OK\r\n",
            "SWAPDB 0 1",
        ),
        (
            node.port,
            "EVAL \"redis.call('flushdb', 'ASYNC') return 7\" 0\r\n",
            ":7\r\n",
            "FLUSHDB ASYNC",
        ),
        (http, rest, "\"OK\"}", "FLUSHALL"),
        (memcached, "flush_all\r\n", "OK\r\n", "FLUSHDB"),
    ];
    for (number, (port, request, end, command)) in ways.into_iter().enumerate() {
        let from = exchange(port, request, end);
        until("it is logged", || flush_lines(&node).len() > number);
        let lines = flush_lines(&node);
        let told = [
            &lines[number]["command"],
            &lines[number]["user"],
            &lines[number]["from"],
        ];
        assert_eq!(told, [command, "default", &from]);
        assert_eq!(lines.len(), number + 1);
    }
}

/// The flags tell a memcached client how to decode a value, so a value without them is garbage.
#[test]
fn memcached_flags_are_restored_from_a_full_backup_and_from_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = dir.path().to_str().expect("text");
    let (http, memcached) = (free_port(), free_port());
    let flags = format!(
        "--shards 2 --http-port {http} --memcached-port {memcached} --backup-log {place}/log"
    );
    let node = NodeProcess::start(&flags.split(' ').collect::<Vec<_>>());
    let (http, port) = (format!("127.0.0.1:{http}"), node.port.to_string());
    let mut client = crate::support::connection::connect_to(memcached).0;
    let mut expect = |requests: &str, replies: &str| {
        let mut found = vec![0; replies.len()];
        client.get_mut().write_all(requests.as_bytes()).unwrap();
        client.read_exact(&mut found).unwrap();
        assert_eq!(String::from_utf8_lossy(&found), replies);
    };
    backed_up(&http);
    let long = "x".repeat(900_000);
    let sets = format!(
        "set n 1 0 1\r\n7\r\nset s 2 900 2\r\nab\r\nset l 4294967295 0 900000\r\n{long}\r\n"
    );
    expect(&sets, &"STORED\r\n".repeat(3));
    let (full, log) = (format!("{place}/full"), format!("{place}/log"));
    done(&["backup", &full, "--http", &http]);
    let timestamp = backed_up(&http).to_string();
    for source in [&[full.as_str()][..], &[&log, "--at", &timestamp]] {
        expect("flush_all\r\n", "OK\r\n");
        done(&[&["restore", "--port", &port], source].concat());
        let replies = "HD f1 s1\r\nHD f2 s2\r\nHD f4294967295 s900000\r\n";
        expect("mg n f s\r\nmg s f s\r\nmg l f s\r\n", replies);
    }
}
