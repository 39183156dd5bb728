//! REPLICAOF against a server of few words, which says what a Redis says to its replicas.

use std::io::{BufRead, Read, Write};
use std::process::Command;

use crate::support::cluster::TestCluster;
use crate::support::connection::TestConnection;
use crate::support::dialog::{ask, until};
use crate::support::old_server::{PlayedRedis, ID};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

/// The lines of INFO replication.
fn info(client: &mut TestConnection) -> String {
    let sent = client.0.get_mut().write_all(b"INFO replication\r\n");
    sent.expect("the node listens");
    let mut line = String::new();
    client.0.read_line(&mut line).expect("a length");
    let len: usize = line[1..].trim_end().parse().expect("a length");
    let mut text = vec![0; len + 2];
    client.0.read_exact(&mut text).expect("a text");
    String::from_utf8_lossy(&text).into_owned()
}

fn until_info(client: &mut TestConnection, line: &str) -> String {
    for _ in 0..3000 {
        let text = info(client);
        if text.lines().any(|found| found == line) {
            return text;
        }
        std::thread::sleep(crate::support::connection::POLL_INTERVAL);
    }
    panic!("INFO does not say {line}: {}", info(client));
}

#[test]
fn a_node_follows_a_server_until_it_is_told_to_follow_no_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let (old, port) = (PlayedRedis::start(), free_port());
    let node = NodeProcess::start_in(dir.path(), port, &["--rename-command", "CONFIG ''"]);
    let mut client = node.connect();
    assert!(info(&mut client).starts_with("# Replication\r\nrole:master\r\n"));
    let order = format!("REPLICAOF 127.0.0.1 {}", old.port);
    assert_eq!(ask(&mut client, &order), "+OK");
    until(&mut client, "GET a", "1");
    let text = until_info(&mut client, "master_link_status:up");
    for line in [
        "role:slave",
        "master_host:127.0.0.1",
        &format!("master_port:{}", old.port),
        "master_sync_in_progress:0",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}: {text}");
    }
    let again = ask(&mut client, &order);
    assert_eq!(again, "+OK Already connected to specified master");
    assert!(
        node.log().contains("masters were changed"),
        "{}",
        node.log()
    );
    old.write(&["SELECT 0", "RPUSH list 0"]);
    until(&mut client, "LLEN list", ":1");
    // It goes on by itself after a restart, and nothing is lost or done twice.
    drop(node);
    old.write(&["RPUSH list 1"]);
    let node = NodeProcess::start_in(dir.path(), port, &[]);
    let mut client = node.connect();
    until(&mut client, "LLEN list", ":2");
    old.write(&["RPUSH list 2"]);
    assert_eq!(ask(&mut client, "REPLICAOF NO ONE"), "+OK");
    assert_eq!(ask(&mut client, "LLEN list"), ":3");
    assert!(info(&mut client).contains("role:master"));
    assert_eq!(ask(&mut client, "KEYS ringfort*"), "*0");
    assert_eq!(ask(&mut client, "DBSIZE"), ":2");
    let asked = old.asked();
    assert!(asked[1..].iter().all(|it| it.starts_with(ID)), "{asked:?}");
}

#[test]
fn a_cluster_with_keys_follows_nobody_and_loses_nothing() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    assert_eq!(ask(&mut client, "SET own x"), "+OK");
    let order = format!("SLAVEOF 127.0.0.1 {}", old.port);
    let refused = ask(&mut client, &order);
    assert!(
        refused.starts_with("-ERR the cluster is not empty"),
        "{refused}"
    );
    assert_eq!(ask(&mut client, "GET own"), "x");
    assert!(info(&mut client).contains("role:master"));
    assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
    assert_eq!(ask(&mut client, &order), "+OK");
    until(&mut client, "GET a", "1");
    assert_eq!(ask(&mut client, "SLAVEOF NO ONE"), "+OK");
}

/// As after a failover: the old server is dead, and what has come from it is to be served.
#[test]
fn an_import_ends_without_its_server_when_somebody_says_so() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let unreachable = format!("REPLICAOF 127.0.0.1 {}", free_port());
    assert_eq!(ask(&mut client, &unreachable), "+OK");
    until_info(&mut client, "master_link_status:down");
    assert_eq!(ask(&mut client, "REPLICAOF NO ONE"), "+OK");
    assert_eq!(ask(&mut client, "DBSIZE"), ":0");
    let order = format!("REPLICAOF 127.0.0.1 {}", old.port);
    assert_eq!(ask(&mut client, &order), "+OK");
    until(&mut client, "GET a", "1");
    old.write(&["SELECT 0", "SETEX brief 1000 x"]);
    until(&mut client, "GET brief", "x");
    old.end();
    until_info(&mut client, "master_link_status:down");
    let refused = ask(&mut client, "REPLICAOF NO ONE");
    assert!(refused.contains("--cut-over --force"), "{refused}");
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    command.args(["import", "--cut-over", "--force", "--port"]);
    let ended = command.arg(node.port.to_string()).output();
    let ended = ended.expect("it runs");
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    until_info(&mut client, "role:master");
    let left: u64 = ask(&mut client, "TTL brief")[1..]
        .parse()
        .expect("a number");
    assert!(left <= 1000, "{left}");
}

#[test]
fn replicaof_no_one_fails_while_data_is_missing() {
    let (old, node) = (PlayedRedis::start(), NodeProcess::start(&[]));
    let mut client = node.connect();
    let order = format!("REPLICAOF 127.0.0.1 {}", old.port);
    assert_eq!(ask(&mut client, &order), "+OK");
    until(&mut client, "GET a", "1");
    old.write(&["SELECT 0", "CF.ADD doc 1"]);
    let refused = ask(&mut client, "REPLICAOF NO ONE");
    assert!(
        refused.starts_with("-ERR") && refused.contains("1 refused"),
        "{refused}"
    );
    assert!(info(&mut client).contains("role:slave"));
}

/// Writes were acknowledged and then overwritten, a waiting worker took the source's jobs, and TTLs were a thousand years too long.
#[test]
fn every_node_is_read_only_and_shows_the_ttls_of_the_source() {
    let (old, cluster) = (PlayedRedis::start(), TestCluster::start());
    let connect = |at| cluster.connect(at);
    let [mut first, mut other, mut worker, mut queuing] = [0, 1, 2, 2].map(connect);
    worker
        .0
        .get_mut()
        .write_all(b"BLPOP jobs 0\r\n")
        .expect("it listens");
    assert_eq!(ask(&mut queuing, "MULTI"), "+OK");
    assert_eq!(ask(&mut queuing, "SET a 7"), "+QUEUED");
    assert_eq!(
        ask(&mut first, &format!("REPLICAOF 127.0.0.1 {}", old.port)),
        "+OK"
    );
    assert!(ask(&mut other, "SET early 1").starts_with("-READONLY"));
    assert!(ask(&mut queuing, "EXEC").starts_with("-EXECABORT"));
    until(&mut other, "GET a", "1");
    let fields = ["HSET hash f v", "HPEXPIREAT hash 4102444800000 FIELDS 1 f"];
    old.write(
        &[
            &["SELECT 0", "RPUSH jobs 1"],
            &fields[..],
            &["SETEX session 600 ann"],
        ]
        .concat(),
    );
    until(&mut other, "EXISTS jobs hash session", ":3");
    let mut line = String::new();
    worker.0.read_line(&mut line).expect("a reply");
    assert!(line.starts_with("-UNBLOCKED"), "{line}");

    let script = |call: &str| format!("EVAL \"return redis.call({call})\" 0");
    for write in [
        "SET a 2",
        "DEL a",
        "BLPOP jobs 0",
        "FLUSHDB",
        "FLUSHALL",
        "FUNCTION FLUSH",
        &script("'INCR', 'a'"),
    ] {
        let refused = ask(&mut other, write);
        assert!(refused.starts_with("-READONLY"), "{write}: {refused}");
    }
    assert_eq!(ask(&mut other, &script("'GET', 'a'")), "1");
    let mut queuing = connect(2);
    for (line, reply) in [
        ("MULTI", "+OK"),
        (&script("'INCR', 'a'"), "+QUEUED"),
        ("EXEC", "*1"),
    ] {
        assert_eq!(ask(&mut queuing, line), reply);
    }
    assert_eq!(ask(&mut other, "GET a"), "1");
    assert_eq!(ask(&mut other, "FT.CREATE index SCHEMA f TEXT"), "+OK");
    assert!(ask(&mut other, "FT.DROPINDEX index DD").starts_with("-READONLY"));
    assert_eq!(ask(&mut other, "RESET"), "+RESET");
    assert!(ask(&mut other, "SET a 2").starts_with("-READONLY"));
    let field = "EVAL_RO \"return redis.call('HPEXPIRETIME', 'hash', 'FIELDS', 1, 'f')[1]\" 0";
    let assert_ttls = |client: &mut TestConnection| {
        let ttl: u64 = ask(client, "TTL session")[1..].parse().expect("a number");
        assert!((400..=600).contains(&ttl), "{ttl}");
        assert_eq!(ask(client, field), ":4102444800000");
    };
    assert_ttls(&mut other);

    assert_eq!(ask(&mut other, "REPLICAOF NO ONE"), "+OK");
    assert_eq!(ask(&mut worker, "INCR a"), ":2");
    assert_eq!(ask(&mut worker, "LLEN jobs"), ":1");
    assert!(ask(&mut other, "RF.PEXPIRETIME session").len() <= ":4102444800000".len());
    assert_ttls(&mut other);
}

/// A node with keys ignored the setting, and served them as a master.
#[test]
fn the_setting_makes_a_node_read_only_from_its_first_client_or_stops_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let (port, source) = (free_port(), |port: u16| format!("127.0.0.1 {port}"));
    let node = NodeProcess::start_in(dir.path(), port, &["--replicaof", &source(free_port())]);
    let mut client = node.connect();
    assert!(ask(&mut client, "SET own 1").starts_with("-READONLY"));
    assert_eq!(ask(&mut client, "REPLICAOF NO ONE"), "+OK");
    assert_eq!(ask(&mut client, "SET own 1"), "+OK");
    drop(node);
    let mut node = NodeProcess::start_in(dir.path(), port, &["--replicaof", &source(free_port())]);
    assert_eq!(node.process.wait().expect("it ends").code(), Some(1));
    assert!(node.log().contains("is not empty"), "{}", node.log());
}
