//! What clients of the plain port have begun before a split or a join goes on after it.

use std::collections::BTreeSet;
use std::io::Write;

use ringfort_cluster::slot_of;

use super::support::{
    ask, both_ways, connect_to, next_reply, split_shard, until, with, with_separate_groups,
    TestCluster, TestConnection,
};

const KEYS: usize = 300;

/// Keys with the tag `{low}` stay in the parent at the first split, and those with `{high}` move.
fn tagged(line: &str) -> String {
    assert!(slot_of(b"bar").0 < 8192 && slot_of(b"foo").0 >= 8192);
    line.replace("{low}", "{bar}").replace("{high}", "{foo}")
}

fn send(client: &mut TestConnection, line: &str) {
    let line = tagged(line) + "\r\n";
    client.0.get_mut().write_all(line.as_bytes()).unwrap();
}

/// The strings and numbers of the next reply, however they are nested.
fn receive(client: &mut TestConnection) -> Vec<String> {
    let line = next_reply(client);
    let count = line.strip_prefix(['*', '>']).map(str::parse::<usize>);
    match count {
        Some(Ok(count)) => (0..count).flat_map(|_| receive(client)).collect(),
        _ => vec![line],
    }
}

fn call(client: &mut TestConnection, line: &str) -> Vec<String> {
    send(client, line);
    receive(client)
}

#[track_caller]
fn expect(client: &mut TestConnection, line: &str, reply: &str) {
    assert_eq!(call(client, line).join(" "), tagged(reply), "{line}");
}

/// Adds one page of a scan to `found`, and returns the next cursor.
fn scan(client: &mut TestConnection, cursor: &str, found: &mut BTreeSet<String>) -> String {
    let mut page = call(client, &format!("SCAN {cursor} COUNT 20 MATCH key:*"));
    let cursor = page.remove(0);
    found.extend(page);
    cursor
}

/// The clients of one node, each in the middle of something.
struct Clients {
    node: usize,
    /// With the reply that each one waits for.
    blocked: Vec<(TestConnection, String)>,
    /// With the reply of EXEC.
    watching: Vec<(TestConnection, &'static str)>,
    tracking: TestConnection,
    scanning: (TestConnection, String, BTreeSet<String>),
}

impl Clients {
    fn begin(node: usize, port: u16) -> Self {
        let block = |line: &str, reply: &str| {
            let mut client = connect_to(port);
            send(&mut client, &line.replace('#', &node.to_string()));
            (client, tagged(&reply.replace('#', &node.to_string())))
        };
        let watch = |keys: &str, reply| {
            let mut client = connect_to(port);
            expect(&mut client, &format!("WATCH {keys}"), "+OK");
            (client, reply)
        };
        let mut tracking = connect_to(port);
        expect(&mut tracking, "CLIENT TRACKING ON", "+OK");
        send(&mut tracking, "HELLO 3");
        send(&mut tracking, "GET {high}tracked");
        while next_reply(&mut tracking) != "old" {}
        let (mut client, mut found) = (connect_to(port), BTreeSet::new());
        let cursor = scan(&mut client, "0", &mut found);
        let clients = Self {
            node,
            blocked: vec![
                block("BLPOP {low}a# 0", "{low}a# x"),
                block("BLPOP {high}a# 0", "{high}a# x"),
                block("BLPOP {low}b# {high}b# 0", "{high}b# x"),
                block("BLMOVE {low}c# {high}c# LEFT LEFT 0", "x"),
                block("XREAD BLOCK 0 STREAMS {high}s# $", "{high}s# 1-1 f x"),
            ],
            watching: vec![
                watch("{low}same {high}same", "+PONG"),
                watch("{high}missing", "+PONG"),
                watch("{low}same {high}before", "*-1"),
                watch("{low}same {high}after", "*-1"),
                watch("{high}created", "*-1"),
            ],
            tracking,
            scanning: (client, cursor, found),
        };
        let blocked = || connect_to(port).stat("clients", "blocked_clients");
        until("the clients are blocked", || blocked() == 5);
        clients
    }

    fn scan_on(&mut self) -> bool {
        let (client, cursor, found) = &mut self.scanning;
        if cursor != "0" {
            *cursor = scan(client, cursor, found);
        }
        cursor != "0"
    }

    fn finish(mut self, writer: &mut TestConnection) {
        let node = self.node;
        for list in ["{low}a", "{high}a", "{high}b", "{low}c"] {
            expect(writer, &format!("RPUSH {list}{node} x"), ":1");
        }
        expect(writer, &format!("XADD {{high}}s{node} 1-1 f x"), "1-1");
        for (client, reply) in &mut self.blocked {
            assert_eq!(&receive(client).join(" "), reply);
        }
        expect(writer, &format!("LPOP {{high}}c{node}"), "x");
        for (client, reply) in &mut self.watching {
            expect(client, "MULTI", "+OK");
            expect(client, "PING", "+QUEUED");
            expect(client, "EXEC", reply);
        }
        // A null invalidates all keys, as after a change of leader.
        let invalidations = ["_".to_string(), tagged("{high}tracked")];
        while !invalidations.contains(&next_reply(&mut self.tracking)) {}
        while self.scan_on() {}
        assert_eq!(self.scanning.2.len(), KEYS);
    }
}

#[test]
fn blocking_watching_tracking_and_scanning_go_on_and_the_data_survives_a_crash() {
    both_ways(|| {
        check_clients_across("1", |cluster, step| {
            let (shard, at) = [(0, 8192), (1, 12_000), (0, 100)][step];
            split_shard(cluster.members[0].http_port, shard, Some(at));
        });
    });
}

#[test]
fn they_also_go_on_while_groups_join() {
    with_separate_groups(|| {
        check_clients_across("4", |cluster, step| {
            assert_eq!(
                cluster.ask(0, &["CONFIG", "SET", "share-groups", "yes"]),
                "+OK"
            );
            let map = || with(|it| it.newest_topology()?.group_map());
            until("two groups have joined", || {
                map().is_some_and(|it| it.serving().len() <= 3 - step)
            });
        });
    });
}

/// `change` is called three times, and leaves four shards.
fn check_clients_across(shards: &str, change: fn(&TestCluster, usize)) {
    let flags = [("--shards", shards), ("--auto-split", "no")];
    let cluster = TestCluster::start_with(&flags);
    until("the shards have three copies", || {
        cluster.has_all_votes(shards.parse().unwrap())
    });
    let ports = [0, 1, 2].map(|node| cluster.members[node].port);
    let writer = &mut connect_to(ports[0]);
    let pairs: Vec<String> = (0..KEYS).map(|it| format!("key:{it} {it}")).collect();
    expect(writer, &format!("MSET {}", pairs.join(" ")), "+OK");
    let old = "{low}same old {high}same old {high}before old {high}after old {high}tracked old";
    expect(writer, &format!("MSET {old}"), "+OK");
    expect(writer, "SET {high}expires x EX 1000", "+OK");
    let library = "#!lua name=lib\nredis.register_function('get', \
                   function(keys) return redis.call('GET', keys[1]) end)";
    assert_eq!(ask(writer, &["FUNCTION", "LOAD", library]), "lib");

    let mut clients = [0, 1, 2].map(|node| Clients::begin(node, ports[node]));
    expect(writer, "SET {high}before new", "+OK");
    expect(writer, "SET {high}created x", "+OK");
    expect(writer, "DEL {high}created", ":1");
    for step in 0..3 {
        change(&cluster, step);
        clients.iter_mut().for_each(|it| _ = it.scan_on());
    }
    expect(writer, "MSET {high}after new {high}tracked new", "+OK");
    clients.into_iter().for_each(|it| it.finish(writer));

    expect(writer, "FCALL get 1 {high}same", "old");
    expect(writer, "PEXPIRE {high}expires 1 LT", ":1");
    let count = format!(":{}", KEYS + 8);
    until("the key expires", || ask(writer, &["DBSIZE"]) == count);

    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|node| cluster.start_node_with(node, &flags));
    until("all shards are back", || cluster.has_all_votes(4));
    let writer = &mut connect_to(ports[1]);
    assert_eq!(call(writer, "KEYS key:*").len(), KEYS);
    expect(writer, "MGET {low}same {high}after", "old new");
    expect(writer, "FLUSHALL", "+OK");
    expect(writer, "DBSIZE", ":0");
}
