//! Key listings, discovery and delayed flushes, on three nodes.

use std::collections::BTreeSet;
use std::io::{BufRead, Read, Write};

use super::{ask, line, Both};
use crate::support::cluster::{ask as ask_redis, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;

/// The cluster, and the memcached port of each node.
fn three_nodes() -> (TestCluster, [u16; 3]) {
    let (mut cluster, ports) = (TestCluster::stopped(), [(); 3].map(|()| free_port()));
    for (at, port) in ports.iter().enumerate() {
        let flags = [("--memcached-port", &*port.to_string())];
        cluster.start_node_with(at, &[flags[0], ("--share-groups", "no")]);
    }
    until("all nodes vote", || cluster.has_all_votes(8));
    (cluster, ports)
}

/// The lines of a response before its END.
fn listed(client: &mut TestConnection, request: &str) -> Vec<String> {
    let first = ask(client, request);
    let lines = std::iter::once(first).chain(std::iter::repeat_with(|| line(client)));
    let lines = lines.inspect(|it| assert!(!it.is_empty() && !it.contains("ERROR"), "{it}"));
    lines.take_while(|it| it != "END").collect()
}

#[test]
fn listings_have_every_string_once_and_later_requests_wait() {
    let (cluster, ports) = three_nodes();
    let mut client = connect_to(ports[0]);
    let sets = (0..1500).map(|it| format!("set k{it} 0 0 2 noreply\r\nab\r\n"));
    let sets: String = sets
        .chain(["set a:b 0 4000000000 1\r\nx\r\n".into()])
        .collect();
    assert_eq!(ask(&mut client, &sets), "STORED");
    assert_eq!(cluster.ask(0, &["RPUSH", "list", "x"]), ":1");
    assert_eq!(cluster.ask(0, &["SET", "x\r\nflush_all", "x"]), "+OK");
    let mut client = connect_to(ports[1]);
    let lines = listed(&mut client, "lru_crawler metadump all\r\nversion\r\n");
    assert_eq!(line(&mut client), "VERSION 1.6.18");
    let keys = BTreeSet::from_iter(lines.iter().map(|it| it.split(' ').next()));
    assert_eq!((lines.len(), keys.len()), (1501, 1501));
    let has = |start: &str, end: &str| {
        (lines.iter()).any(|it| it.starts_with(start) && it.ends_with(end))
    };
    assert!(has("key=k7 exp=-1 la=", "fetch=no cls=1 size=4"));
    assert!(has("key=a%3Ab exp=400000000", "size=4"));
    let lines = listed(&mut client, "stats cachedump 1 0\r\n");
    assert!(lines.len() == 1501 && lines.contains(&"ITEM k7 [2 b; 0 s]".into()));
    assert_eq!(listed(&mut client, "stats cachedump 1 250\r\n").len(), 250);
}

#[test]
fn a_listing_for_a_client_that_does_not_read_takes_little_memory() {
    let both = Both::start(&[]);
    let mut watcher = both.node.connect();
    let prefix = ":".repeat(200);
    for part in 0..200 {
        let keys = Vec::from_iter((0..1000).map(|it| format!("{prefix}{part}.{it}")));
        let pairs = keys.iter().flat_map(|key| [key.as_str(), "v"]);
        let mset = Vec::from_iter(std::iter::once("MSET").chain(pairs));
        assert_eq!(ask_redis(&mut watcher, &mset), "+OK");
    }
    let mut client = both.connect();
    let request = b"lru_crawler metadump all\r\n";
    client.0.get_mut().write_all(request).unwrap();
    // The whole listing has 130 MB. Wait until it has stopped growing.
    let mut before = 0;
    until("the listing stalls", || {
        std::thread::sleep(std::time::Duration::from_millis(300));
        let calls = watcher.stat("stats", "total_commands_processed");
        calls > 1000 && calls < std::mem::replace(&mut before, calls) + 10
    });
    assert!(before < 100_000, "{before} keys were listed");
    assert_eq!(listed(&mut client, "").len(), 200_000);
}

/// `memcached-tool dump` waits for END or the end of the connection.
#[test]
fn a_listing_that_fails_ends_the_connection() {
    let both = Both::start(&[]);
    let denied = ask(&mut both.node.connect(), "ACL SETUSER default -scan\r\n");
    assert_eq!(denied, "+OK");
    let mut client = both.connect();
    let said = ask(&mut client, "lru_crawler metadump all\r\nversion\r\n");
    assert!(said.contains("ERROR"), "{said}");
    assert_eq!(client.0.read(&mut [0]).unwrap(), 0);
}

/// The version and the entries of `config get cluster`.
fn discovered(client: &mut TestConnection) -> (u64, BTreeSet<String>) {
    let head = ask(client, "config get cluster\r\n");
    let [version, nodes, empty, end] = [(); 4].map(|()| line(client));
    let bytes = version.len() + nodes.len() + 2;
    assert_eq!(head, format!("CONFIG cluster 0 {bytes}"));
    assert!(empty.is_empty() && end == "END");
    let entries = nodes.split(' ').map(String::from).collect();
    (version.parse().unwrap(), entries)
}

#[test]
fn discovery_lists_the_live_nodes_under_a_growing_version() {
    let (mut cluster, ports) = three_nodes();
    let (mut client, mut version) = (connect_to(ports[0]), 0);
    let mut until_listed = |ports: &[u16]| {
        let wanted = ports.iter().map(|it| format!("127.0.0.1|127.0.0.1|{it}"));
        let wanted = BTreeSet::from_iter(wanted);
        until("the list is current", || {
            discovered(&mut client).1 == wanted
        });
        let before = std::mem::replace(&mut version, discovered(&mut client).0);
        assert!(version > before);
    };
    until_listed(&ports);
    cluster.members[2].node = None;
    until_listed(&ports[..2]);
    let port = ports[2].to_string();
    cluster.start_node_with(2, &[("--memcached-port", &port), ("--share-groups", "no")]);
    until_listed(&ports);
}

#[test]
fn discovery_has_the_address_of_a_name_in_both_protocols_and_for_any_user() {
    let both = Both::start(&["--announce-host", "localhost"]);
    let denied = ask(&mut both.node.connect(), "ACL SETUSER default -@all\r\n");
    assert_eq!(denied, "+OK");
    let entry = format!("localhost|127.0.0.1|{}", both.port);
    assert_eq!(discovered(&mut both.connect()).1, [entry.clone()].into());
    let (mut client, mut header) = (both.connect(), [0; 24]);
    (header[0], header[1], header[3], header[11]) = (0x80, 0x60, 7, 7);
    let request = [&header[..], b"cluster"].concat();
    client.0.get_mut().write_all(&request).unwrap();
    client.0.read_exact(&mut header).unwrap();
    let mut body = vec![0; header[11].into()];
    client.0.read_exact(&mut body).unwrap();
    assert_eq!(
        header[4..8],
        [4, 0, 0, 0],
        "four bytes of flags, and success"
    );
    assert!(body.ends_with(format!("\n{entry}\n").as_bytes()));
}

/// Regression: it counted the node's own replicas, and tools listed only that many keys.
#[test]
fn stats_items_counts_the_keys_of_all_nodes() {
    let (mut cluster, ports) = (TestCluster::stopped(), [(); 3].map(|()| free_port()));
    for (at, port) in ports.map(|it| it.to_string()).iter().enumerate() {
        cluster.start_node_with(at, &[("--memcached-port", port), ("--replicas", "1")]);
    }
    until("all nodes serve", || {
        (0..3).all(|at| cluster.ask(at, &["DBSIZE"]) == ":0")
    });
    let sets = (0..99).map(|it| format!("set k{it} 0 0 1 noreply\r\nx\r\n"));
    let sets: String = sets.chain(["set last 0 0 1\r\nx\r\n".into()]).collect();
    assert_eq!(ask(&mut connect_to(ports[0]), &sets), "STORED");
    let lines = listed(&mut connect_to(ports[1]), "stats items\r\n");
    assert_eq!(lines, ["STAT items:1:number 100"]);
}

#[test]
fn a_delayed_flush_outlasts_the_node_that_took_it() {
    let (mut cluster, ports) = three_nodes();
    let mut client = connect_to(ports[0]);
    assert_eq!(ask(&mut client, "set a 0 0 1\r\n1\r\n"), "STORED");
    assert_eq!(ask(&mut client, "flush_all 3\r\n"), "OK");
    assert_eq!(ask(&mut client, "mg a\r\n"), "HD");
    cluster.members[0].node = None;
    until("the flush has run", || cluster.ask(1, &["DBSIZE"]) == ":0");
    assert_eq!(cluster.ask(1, &["SET", "later", "x"]), "+OK");
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(cluster.ask(2, &["DBSIZE"]), ":1");
}

/// Regression: the flush ran after its reply, and removed the new item instead of the old one.
#[test]
fn a_flush_at_a_past_time_precedes_the_next_request() {
    let both = Both::start(&["--maxclients", "1"]);
    let mut client = both.connect();
    until(
        "the probe of the node's start has left the only place",
        || {
            let mut answer = String::new();
            let asked = client.0.get_mut().write_all(b"mn\r\n");
            let is_served =
                asked.and(client.0.read_line(&mut answer)).is_ok() && answer == "MN\r\n";
            if !is_served {
                client = both.connect();
            }
            is_served
        },
    );
    for _ in 0..3 {
        assert_eq!(ask(&mut client, "set old 0 0 1\r\n1\r\n"), "STORED");
        let requests = "flush_all 1000000000\r\nmg old\r\nms new 1\r\n1\r\n";
        assert_eq!(ask(&mut client, requests), "OK");
        assert_eq!([line(&mut client), line(&mut client)], ["EN", "HD"]);
        std::thread::sleep(std::time::Duration::from_millis(250));
        assert_eq!(ask(&mut client, "mg new\r\n"), "HD");
    }
}

/// Regression: only requests that are translated to the command of that very name were refused.
#[test]
fn a_disabled_command_is_unavailable_in_all_its_forms() {
    let both = Both::start(&["--rename-command", "FLUSHDB \"\"\nGET hidden"]);
    let mut client = both.connect();
    assert_eq!(ask(&mut client, "set a 1 0 1\r\n1\r\n"), "STORED");
    for request in ["flush_all", "flush_all 1", "get a", "gets a b", "mg a v"] {
        let said = ask(&mut client, &format!("{request}\r\n"));
        assert!(said.contains("unknown command"), "{request}: {said}");
    }
}

#[test]
fn a_flush_is_counted_once() {
    let both = Both::start(&[]);
    assert_eq!(ask(&mut both.connect(), "flush_all\r\n"), "OK");
    let info = ask_redis(&mut both.node.connect(), &["INFO", "commandstats"]);
    assert!(info.contains("cmdstat_flushdb:calls=1,"), "{info}");
}
