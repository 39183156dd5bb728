//! After nine small values in ten were deleted, their pages stayed resident and could not hold larger values: a node grew to twice its
//! `maxmemory`. Real nodes, on the real allocator, must give that memory back without changing their data.

use std::io::{BufRead, Write};
use std::time::Duration;

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::connection::TestConnection;
use crate::support::NodeProcess;

const MIB: u64 = 1 << 20;

/// Sends inline commands in pipelines. Each must succeed with a reply of one line.
fn send(connection: &mut TestConnection, commands: impl Iterator<Item = String>) {
    for commands in commands.collect::<Vec<_>>().chunks(200) {
        let text = commands.join("\r\n") + "\r\n";
        connection.0.get_mut().write_all(text.as_bytes()).unwrap();
        for _ in commands {
            let mut reply = String::new();
            connection.0.read_line(&mut reply).unwrap();
            assert!(reply.starts_with(['+', ':']), "{reply}");
        }
    }
}

/// Writes about 30 MB into strings and large containers, and removes nine tenths of each.
fn fragment(connection: &mut TestConnection) {
    let kinds = [
        ("SET string:# @", "DEL string:#"),
        ("HSET small:# field x field2 #", "DEL small:#"),
        ("HSET hash # @", "HDEL hash #"),
        ("SADD set #@", "SREM set #@"),
        ("ZADD zset # #@", "ZREM zset #@"),
    ];
    let filler = "x".repeat(900);
    let command = |text: &str, n: usize| text.replace('#', &n.to_string()).replace('@', &filler);
    for (add, _) in kinds {
        send(connection, (0..7_000).map(|n| command(add, n)));
    }
    for (_, remove) in kinds {
        let doomed = (0..7_000).filter(|n| n % 10 != 0);
        send(connection, doomed.map(|n| command(remove, n)));
    }
}

fn fragmented_bytes(connection: &mut TestConnection) -> u64 {
    connection.stat("memory", "allocator_frag_bytes")
}

#[test]
fn fragmentation_stays_until_activedefrag_is_on_and_then_goes_without_changing_data() {
    let flags = "--activedefrag no --workers 2 --threads 2 --enable-debug-command yes";
    let node = NodeProcess::start(&flags.split(' ').collect::<Vec<_>>());
    let client = &mut node.connect();
    fragment(client);
    let digest = ask(client, &["DEBUG", "DIGEST"]);
    assert_eq!(digest.len(), 41, "{digest}");
    std::thread::sleep(Duration::from_millis(700));
    let before = fragmented_bytes(client);
    assert!(before > 8 * MIB, "{before}");
    assert_eq!(client.stat("stats", "active_defrag_hits"), 0);

    assert_eq!(
        ask(client, &["CONFIG", "SET", "activedefrag", "yes"]),
        "+OK"
    );
    until("most fragmentation is gone", || {
        fragmented_bytes(client) < before / 2
    });
    assert_eq!(ask(client, &["DEBUG", "DIGEST"]), digest);
    for name in ["active_defrag_hits", "active_defrag_key_hits"] {
        assert!(client.stat("stats", name) > 500, "{name}");
    }
    assert!(client.stat("stats", "total_active_defrag_time") > 0);

    assert_eq!(ask(client, &["CONFIG", "SET", "activedefrag", "no"]), "+OK");
    until("it has stopped", || {
        client.stat("memory", "active_defrag_running") == 0
    });
    let refused = ask(client, &["CONFIG", "SET", "active-defrag-cycle-max", "100"]);
    assert!(refused.starts_with('-') && refused.contains("active-defrag-cycle-max"));
}

#[test]
fn every_replica_defragments_by_default() {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let nodes = cluster.members.iter().flat_map(|member| &member.node);
    let mut clients: Vec<TestConnection> = nodes.map(NodeProcess::connect).collect();
    // Sixteen of these share a slab, so every slab keeps a key: 17 MB of fragmentation on each node.
    let filler = "x".repeat(1_200);
    let sets = (0..15_000).map(|n| format!("SET key:{n} {filler}"));
    send(&mut clients[0], sets);
    let doomed = (0..15_000).filter(|n| n % 10 != 0);
    send(&mut clients[0], doomed.map(|n| format!("DEL key:{n}")));
    for client in &mut clients {
        // Two thirds of that are in shards that the node does not lead.
        until("most fragmentation is gone", || {
            client.stat("stats", "active_defrag_key_hits") > 0 && fragmented_bytes(client) < 8 * MIB
        });
    }
    assert_eq!(ask(&mut clients[1], &["GET", "key:10"]), filler);
}

#[test]
fn resident_memory_follows_maxmemory_when_values_get_larger() {
    const LIMIT: u64 = 64 * MIB;
    let node = NodeProcess::start(&["--maxmemory", "64mb", "--durability", "none"]);
    let client = &mut node.connect();
    // The debug build has much more code than a release.
    let empty = client.stat("memory", "used_memory_rss");
    let (small, large) = ("x".repeat(400), "x".repeat(5_000));
    send(client, (0..110_000).map(|n| format!("SET a{n} {small}")));
    let doomed: Vec<usize> = (0..110_000).filter(|n| n % 10 != 0).collect();
    let keys = |some: &[usize]| some.iter().map(|n| format!(" a{n}")).collect::<String>();
    send(
        client,
        doomed.chunks(100).map(|some| format!("DEL{}", keys(some))),
    );
    send(client, (0..9_000).map(|n| format!("SET b{n} {large}")));
    until("resident memory is near the limit", || {
        client.stat("memory", "used_memory_rss") < empty + LIMIT * 6 / 5
    });
    assert_eq!(ask(client, &["DBSIZE"]), ":20000");
}
