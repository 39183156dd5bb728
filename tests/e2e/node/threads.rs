//! Two threads serve the clients of one worker. Reads run on both at a time, without the worker: they see all that was acknowledged, are answered in
//! order, and count as ever.

use std::io::{BufRead, Read, Write};
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use crate::support::connection::TestConnection;
use crate::support::NodeProcess;

/// Clients are spread over both from the beginning.
fn two_threads() -> NodeProcess {
    NodeProcess::start(&["--threads", "2", "--workers", "1", "--threads-min", "2"])
}

/// Sends commands together, and gives the lines of all replies.
fn ask_all(connection: &mut TestConnection, commands: &[&str], lines: usize) -> Vec<String> {
    let request = commands.join("\r\n") + "\r\n";
    let sent = connection.0.get_mut().write_all(request.as_bytes());
    sent.expect("the node reads");
    let next = |_| {
        let mut line = String::new();
        connection.0.read_line(&mut line).expect("a reply");
        line.trim_end().to_string()
    };
    (0..lines).map(next).collect()
}

#[test]
fn a_read_on_any_thread_sees_what_was_acknowledged_on_another() {
    const READERS: usize = 6;
    const WRITES: u64 = 3_000;
    let node = two_threads();
    let (acknowledged, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let mut writer = node.connect();
    ask_all(&mut writer, &["SET count 0"], 1);
    std::thread::scope(|scope| {
        for _ in 0..READERS {
            let (node, acknowledged, is_over) = (&node, &acknowledged, &is_over);
            scope.spawn(move || {
                let mut connection = node.connect();
                while !is_over.load(SeqCst) {
                    let mut least = acknowledged.load(SeqCst);
                    let lines = ask_all(&mut connection, &["GET count"; 20], 40);
                    for seen in lines.iter().skip(1).step_by(2) {
                        let seen = seen.parse().expect("a number");
                        assert!(seen >= least, "{seen} was read behind {least}");
                        least = seen;
                    }
                }
            });
        }
        for number in 1..=WRITES {
            // New keys make the table grow under the readers.
            let (count, other) = (format!("SET count {number}"), format!("SET k{number} x"));
            assert_eq!(ask_all(&mut writer, &[&count, &other], 2), ["+OK", "+OK"]);
            acknowledged.store(number, SeqCst);
        }
        is_over.store(true, SeqCst);
    });
}

#[test]
fn reads_and_writes_of_a_pipeline_are_answered_in_order() {
    let node = two_threads();
    for round in 0..200 {
        let mut connection = node.connect();
        let (set, get) = (format!("SET a{round} 1"), format!("GET a{round}"));
        let (push, len) = (format!("RPUSH a{round} x"), format!("STRLEN a{round}"));
        let commands = [
            &*get, &len, &set, &get, "PING", &get, &push, &len, "NOPE", &len,
        ];
        let replies = ask_all(&mut connection, &commands, 12).join(" ");
        let expected = "$-1 :0 +OK $1 1 +PONG $1 1 -WRONGTYPE Operation against a key holding the wrong kind of value :1 -ERR unknown command";
        assert!(replies.starts_with(expected), "{replies}");
        assert!(replies.ends_with(":1"), "{replies}");
    }
}

/// Long replies leave before the last command of a pipeline has run, and wait where the client does not take them.
#[test]
fn many_long_replies_come_whole_and_in_order() {
    const VALUE_BYTES: usize = 9_000;
    const READS: usize = 2_000;
    let node = two_threads();
    let mut connection = node.connect();
    let keys =
        [b'a', b'b', b'c'].map(|letter| String::from_utf8(vec![letter; VALUE_BYTES]).unwrap());
    for value in &keys {
        let set = format!("SET {} {value}", &value[..1]);
        assert_eq!(ask_all(&mut connection, &[&set], 1), ["+OK"]);
    }
    let commands: Vec<String> = (0..READS)
        .map(|at| format!("GET {}", &keys[at % 3][..1]))
        .collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let replies = ask_all(&mut connection, &commands, 2 * READS);
    let values = replies.iter().skip(1).step_by(2).enumerate();
    values.for_each(|(at, value)| assert!(*value == keys[at % 3], "reply {at}"));
}

#[test]
fn who_asks_for_nothing_more_hears_what_was_read() {
    let node = two_threads();
    for _ in 0..50 {
        let mut connection = node.connect();
        let stream = connection.0.get_mut();
        let sent = stream.write_all(b"STRLEN a\r\nGET a\r\nSTRLEN a\r\n");
        let ended = sent.and_then(|()| stream.shutdown(Shutdown::Write));
        ended.expect("the node reads");
        let mut replies = String::new();
        let heard = connection.0.read_to_string(&mut replies);
        heard.expect("the node answers and closes");
        assert_eq!(replies, ":0\r\n$-1\r\n:0\r\n");
    }
}

/// What each thread counts for itself is part of the node's figures.
#[test]
fn reads_count_whatever_thread_runs_them() {
    const EACH: usize = 500;
    let node = two_threads();
    let mut clients = [node.connect(), node.connect(), node.connect()];
    ask_all(&mut clients[0], &["SET a 1", "RPUSH list x"], 2);
    let (hits, misses) = ("keyspace_hits", "keyspace_misses");
    let before = clients[0].stat("stats", "total_commands_processed");
    for client in &mut clients {
        ask_all(client, &["GET a"; EACH], 2 * EACH);
        ask_all(client, &["GET nothing"; EACH], EACH);
        ask_all(client, &["GET list"; 5], 5);
    }
    // Those of the data itself are gathered once a second.
    let stat = |client: &mut TestConnection, name| client.stat("stats", name);
    let client = &mut clients[1];
    assert_eq!(stat(client, misses), 3 * EACH as u64);
    assert_eq!(stat(client, hits), 3 * (EACH + 5) as u64);
    assert_eq!(stat(client, "total_error_replies"), 15);
    let commands = stat(client, "total_commands_processed") - before;
    assert!(commands >= 3 * (2 * EACH + 5) as u64, "{commands}");
}
