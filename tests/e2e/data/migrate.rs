//! MIGRATE between real servers: from any node of a cluster, whoever leads the key, to a server of its own. A key goes only as the other server has it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::connection::connect_to;
use crate::support::NodeProcess;

#[test]
fn keys_go_to_another_server_from_whatever_node() {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let target = NodeProcess::start(&["--requirepass", "secret"]);
    let mut there = target.connect();
    assert_eq!(ask(&mut there, &["AUTH", "secret"]), "+OK");
    let port = target.port.to_string();
    let to = ["MIGRATE", "127.0.0.1", &port, "", "1", "5000"];
    for number in 0..30 {
        let (key, other) = (format!("key:{number}"), format!("other:{number}"));
        assert_eq!(cluster.ask(0, &["SET", &key, "v", "PX", "90000"]), "+OK");
        assert_eq!(cluster.ask(1, &["RPUSH", &other, "a", "b"]), ":2");
        let keys = ["AUTH", "secret", "KEYS", &key, "no such key", &other];
        let words = [&to[..], &keys].concat();
        assert_eq!(cluster.ask(number % 3, &words), "+OK");
        assert_eq!(cluster.ask(2, &["EXISTS", &key, &other]), ":0");
    }
    assert_eq!(ask(&mut there, &["SELECT", "1"]), "+OK");
    assert_eq!(ask(&mut there, &["DBSIZE"]), ":60");
    assert_eq!(ask(&mut there, &["LLEN", "other:7"]), ":2");
    let ttl = ask(&mut there, &["PTTL", "key:7"]);
    let ttl: u32 = ttl[1..].parse().expect("a time");
    assert!((1..=90_000).contains(&ttl), "{ttl}");

    // One that is there already stays, and the others go.
    for key in ["a", "key:7", "b"] {
        assert_eq!(cluster.ask(0, &["SET", key, "new"]), "+OK");
    }
    let keys = ["AUTH2", "default", "secret", "KEYS", "a", "key:7", "b"];
    let busy = cluster.ask(1, &[&to[..], &keys].concat());
    assert!(
        busy.starts_with("-ERR Target instance replied with error: BUSYKEY"),
        "{busy}"
    );
    assert_eq!(cluster.ask(0, &["EXISTS", "a", "b"]), ":0");
    let keys = ["REPLACE", "COPY", "AUTH", "secret", "KEYS", "key:7"];
    assert_eq!(cluster.ask(1, &[&to[..], &keys].concat()), "+OK");
    assert_eq!(ask(&mut there, &["GET", "key:7"]), "new");
    assert_eq!(cluster.ask(0, &["GET", "key:7"]), "new");

    // What a cluster sends to itself would be removed behind its own arrival.
    for at in 0..3 {
        let own = cluster.members[at].port.to_string();
        let words = [
            "MIGRATE",
            "127.0.0.1",
            &own,
            "key:7",
            "0",
            "5000",
            "REPLACE",
        ];
        let refused = cluster.ask(0, &words);
        assert!(refused.contains("belongs to this cluster"), "{refused}");
    }
    assert_eq!(cluster.ask(0, &["GET", "key:7"]), "new");
    let own = cluster.members[1].port.to_string();
    let copy = ["MIGRATE", "127.0.0.1", &own, "key:7", "2", "5000", "COPY"];
    assert_eq!(cluster.ask(0, &copy), "+OK");
}

/// A server that answers each request as `answer` says. Gives its port; it ends with its client.
fn serve_one(
    mut answer: impl FnMut(&[Vec<u8>]) -> &'static str + Send + 'static,
) -> (String, std::thread::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    let server = std::thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a client");
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        while stream.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
            let count: usize = line.trim_end()[1..].parse().expect("a request");
            let mut words = Vec::new();
            for _ in 0..count {
                line.clear();
                stream.read_line(&mut line).expect("a length");
                let len: usize = line.trim_end()[1..].parse().expect("a length");
                let mut bytes = vec![0; len + 2];
                stream.read_exact(&mut bytes).expect("a word");
                bytes.truncate(len);
                words.push(bytes);
            }
            let reply = format!("{}\r\n", answer(&words));
            stream.get_mut().write_all(reply.as_bytes()).expect("heard");
            line.clear();
        }
    });
    (port.to_string(), server)
}

/// A write or a pop got between the reading of a key and its deletion, so the target had an old value or a job that was done.
#[test]
fn other_clients_wait_for_a_key_that_is_on_the_way() {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    for at in 0..3 {
        assert_eq!(cluster.ask(0, &["RPUSH", "jobs", "job"]), ":1");
        let (source, (sender, workers)) = (cluster.members[0].port, mpsc::channel());
        let (port, server) = serve_one(move |words| {
            if words[0] == b"RESTORE" {
                assert_eq!(ask(&mut connect_to(source), &["SET", "other", "v"]), "+OK");
                let push = move || ask(&mut connect_to(source), &["RPUSHX", "jobs", "late"]);
                sender
                    .send(std::thread::spawn(push))
                    .expect("it is awaited");
                std::thread::sleep(Duration::from_millis(200));
            }
            "+OK"
        });
        let words = ["MIGRATE", "127.0.0.1", &port, "jobs", "0", "5000"];
        assert_eq!(cluster.ask(at, &words), "+OK");
        server.join().expect("it ends with its client");
        let replies = workers.iter().map(|it| it.join().expect("a reply"));
        assert_eq!(Vec::from_iter(replies), [":0"]);
    }
}

/// A Redis 7.0 refuses payloads of a newer version, whatever is in them: no key went there.
#[test]
fn an_older_redis_gets_what_it_can_read() {
    let node = NodeProcess::start(&[]);
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["SADD", "set", "a", "b"]), ":2");
    assert_eq!(ask(&mut client, &["SET", "text", "x"]), "+OK");
    let timed = ["HSETEX", "timed", "EX", "100", "FIELDS", "1", "f", "v"];
    assert_eq!(ask(&mut client, &timed), ":1");
    let (port, server) = serve_one(|words| match words[0].as_slice() {
        // The version stands before a checksum of eight bytes.
        b"RESTORE" if words[3][words[3].len() - 10] > 10 => {
            "-ERR DUMP payload version or checksum are wrong"
        }
        _ => "+OK",
    });
    let keys = ["KEYS", "set", "timed", "text"];
    let to = ["MIGRATE", "127.0.0.1", &port, "", "0", "5000"];
    let reply = ask(&mut client, &[&to[..], &keys].concat());
    assert!(
        reply.starts_with("-ERR 'timed' was not migrated"),
        "{reply}"
    );
    assert_eq!(ask(&mut client, &["EXISTS", "set", "text"]), ":0");
    assert_eq!(ask(&mut client, &["EXISTS", "timed"]), ":1");
    server.join().expect("it ends with its client");
}
