//! During a live import, a key whose TTL had passed stayed readable until the source deleted it.

use std::process::Command;

use crate::support::cluster::next_reply;
use crate::support::cluster::TestCluster;
use crate::support::connection::TestConnection;
use crate::support::dialog::{ask, until};
use crate::support::old_server::PlayedRedis;
use crate::support::NodeProcess;

const LATER: &str = "4102444800000";

/// A reply of `lines` lines and strings.
fn whole(client: &mut TestConnection, command: &str, lines: usize) -> String {
    let first = ask(client, command);
    let rest = Vec::from_iter((1..lines).map(|_| next_reply(client)));
    [vec![first], rest].concat().join(" ")
}

fn assert_hidden(client: &mut TestConnection) {
    for (read, expected) in [
        ("GET gone", "$-1"),
        ("TTL gone", ":-2"),
        ("TYPE gone", "+none"),
        ("EXISTS gone list set doc:gone", ":0"),
        ("MGET gone a list", "*3 $-1 1 $-1"),
        ("SUNION set other", "*1 y"),
        ("KEYS *gone", "*0"),
        ("SCAN 0 MATCH *gone COUNT 10000", "*2 0 *0"),
        ("HGET doc:some f", "$-1"),
        ("HGETALL doc:some", "*2 g stays"),
        ("HRANDFIELD doc:some 5", "*1 g"),
        ("HTTL doc:some FIELDS 1 f", "*1 :-2"),
        ("HEXISTS wide f", ":0"),
        ("FT.SEARCH docs old NOCONTENT", "*1 :0"),
        ("FT.SEARCH docs stays NOCONTENT", "*2 :1 doc:some"),
        ("EVAL \"return redis.call('EXISTS', KEYS[1])\" 1 gone", ":0"),
        (
            "EVAL \"return redis.call('EXISTS', 'gone', 'list', 'set')\" 0",
            ":0",
        ),
        ("EVAL_RO \"return #redis.call('KEYS', '*gone')\" 0", ":0"),
    ] {
        assert_eq!(
            whole(client, read, expected.split(' ').count()),
            expected,
            "{read}"
        );
    }
    for reads in [
        &["GET gone"][..],
        &["GET gone", "LINDEX list 0", "HGET doc:some f"],
    ] {
        assert_eq!(ask(client, "WATCH gone"), "+OK");
        assert_eq!(ask(client, "MULTI"), "+OK");
        reads
            .iter()
            .for_each(|read| assert_eq!(ask(client, read), "+QUEUED"));
        let expected = format!("*{}{}", reads.len(), " $-1".repeat(reads.len()));
        assert_eq!(whole(client, "EXEC", 1 + reads.len()), expected);
    }
}

#[test]
fn expired_keys_and_fields_are_hidden_from_clients_but_not_from_the_source() {
    let (old, cluster) = (PlayedRedis::start(), TestCluster::start());
    let mut client = cluster.connect(0);
    until(&mut client, "DBSIZE", ":0");
    assert_eq!(
        ask(&mut client, &format!("REPLICAOF 127.0.0.1 {}", old.port)),
        "+OK"
    );
    until(&mut client, "GET a", "1");
    old.write(&[
        "FT.CREATE docs PREFIX 1 doc: SCHEMA f TEXT g TEXT",
        "MULTI",
        "SET gone x PXAT 5",
        "RPUSH list x y",
        "SADD set x",
        "SADD other y",
        "HSET doc:gone f old",
        "HSET doc:some f old g stays",
        &format!("HSET wide f old g {}", "x".repeat(100)),
        "PEXPIREAT list 5",
        "PEXPIREAT set 5",
        "PEXPIREAT doc:gone 5",
        "HPEXPIREAT doc:some 5 FIELDS 1 f",
        "HPEXPIREAT wide 5 FIELDS 1 f",
        &format!("HSETEX timed PXAT {LATER} FIELDS 1 f v"),
        &format!("PEXPIREAT timed {LATER}"),
        "EXEC",
    ]);
    until(&mut client, "EXISTS timed", ":1");
    (0..3).for_each(|at| assert_hidden(&mut cluster.connect(at)));

    // A backup had the stored times.
    let dir = tempfile::tempdir().expect("a directory");
    let restored = NodeProcess::start(&[]);
    let mut there = restored.connect();
    for [command, flag, value] in [
        [
            "backup",
            "--http",
            &format!("127.0.0.1:{}", cluster.members[0].http_port),
        ],
        ["restore", "--port", &restored.port.to_string()],
    ] {
        let mut program = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        let output = program
            .arg(command)
            .arg(dir.path())
            .args([flag, value])
            .output();
        assert!(
            output.as_ref().is_ok_and(|it| it.status.success()),
            "{output:?}"
        );
    }
    assert_eq!(ask(&mut there, "EXISTS gone ringfort:import"), ":0");
    assert_eq!(ask(&mut there, "PEXPIRETIME timed"), format!(":{LATER}"));
    assert_eq!(
        whole(&mut there, "HPEXPIRETIME timed FIELDS 1 f", 2),
        format!("*1 :{LATER}")
    );

    old.write(&[
        "LMOVE list moved LEFT LEFT",
        "SUNIONSTORE both set other",
        "EVAL redis.call('SET',KEYS[2],redis.call('GET',KEYS[1])) 2 gone copied",
        "HPERSIST wide FIELDS 1 f",
    ]);
    for (read, expected) in [
        ("LINDEX moved 0", "x"),
        ("SCARD both", ":2"),
        ("GET copied", "x"),
        ("HGET wide f", "old"),
    ] {
        until(&mut client, read, expected);
    }
    old.write(&["HPEXPIREAT wide 5 FIELDS 1 f"]);
    assert_eq!(ask(&mut client, "REPLICAOF NO ONE"), "+OK");
    assert_hidden(&mut client);
    assert_eq!(ask(&mut client, "DBSIZE"), ":8");
}
