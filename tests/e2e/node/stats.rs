//! What a whole node tells of itself is true: the memory that eviction goes by against what the allocator handed out,
//! and the figures of turns and log.

use std::io::{BufRead, Read, Write};
use std::time::Duration;

use crate::support::cluster::ask;
use crate::support::connection::{TestConnection, START_MAX};
use crate::support::NodeProcess;

const KEYS: usize = 200_000;
const PIPELINE: usize = 500;
/// Longer than the time between two publications of a worker's figures.
const PUBLISHED: Duration = Duration::from_millis(300);

/// What these tests ask.
trait Stats {
    fn line(&mut self) -> String;
    fn all(&mut self, commands: &[String]);
    fn memory(&mut self) -> (u64, u64);
    fn keys(&mut self) -> u64;
}

impl Stats for TestConnection {
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("the node answers");
        line.trim_end().to_string()
    }

    /// Sends inline commands together; none may answer with an error or more than a line.
    fn all(&mut self, commands: &[String]) {
        let text = commands.join("\r\n") + "\r\n";
        let sent = self.0.get_mut().write_all(text.as_bytes());
        sent.expect("the node reads");
        for command in commands {
            let reply = self.line();
            assert!(!reply.starts_with(['-', '$', '*']), "{command}: {reply}");
        }
    }

    /// Keys of the first database, by INFO.
    fn keys(&mut self) -> u64 {
        let command = "INFO keyspace\r\n";
        let sent = self.0.get_mut().write_all(command.as_bytes());
        sent.expect("the node reads");
        let length: usize = self.line()[1..].parse().expect("a bulk string");
        let mut text = vec![0; length + 2];
        self.0.read_exact(&mut text).expect("all of it");
        let text = String::from_utf8_lossy(&text).into_owned();
        let keys = text
            .split_once("db0:keys=")
            .map(|(_, rest)| rest.split(',').next());
        keys.flatten()
            .map_or(0, |keys| keys.parse().expect("a number"))
    }

    /// What the keyspaces say they take, and what the allocator has handed out.
    fn memory(&mut self) -> (u64, u64) {
        std::thread::sleep(PUBLISHED);
        (
            self.stat("memory", "used_memory_dataset"),
            self.stat("memory", "allocator_allocated"),
        )
    }
}

/// A key of one of the types, its members as many and as long as `number` says.
fn fill(number: usize, commands: &mut Vec<String>) {
    let members = |count: usize, of: &dyn Fn(usize) -> String| {
        (0..count).map(of).collect::<Vec<_>>().join(" ")
    };
    let count = 1 + number % 7 + if number.is_multiple_of(1_000) { 400 } else { 0 };
    let value = "x".repeat(number * 7 % 200);
    commands.push(match number % 8 {
        0 | 1 => format!("SET string:{number} v{value}"),
        2 => format!("SET number:{number} {number}"),
        3 => format!("SET due:{number} v{value} EX 100000"),
        4 => format!(
            "RPUSH list:{number} {}",
            members(count, &|n| format!("{value}{n}"))
        ),
        5 => format!(
            "HSET hash:{number} {}",
            members(count, &|n| format!("field{n} {value}{n}"))
        ),
        6 => format!(
            "SADD set:{number} {}",
            members(count, &|n| format!("{}", n * number))
        ),
        _ => format!(
            "ZADD zset:{number} {}",
            members(count, &|n| format!("{n} member{n}{value}"))
        ),
    });
}

#[track_caller]
fn assert_close(before: (u64, u64), after: (u64, u64)) {
    let (reported, taken) = (
        after.0 as f64 - before.0 as f64,
        after.1 as f64 - before.1 as f64,
    );
    let apart = (reported - taken).abs() / taken.abs();
    assert!(
        apart < 0.05,
        "{reported} bytes told, {taken} taken: {:.1} % apart",
        apart * 100.0
    );
}

#[test]
fn the_memory_of_all_keys_is_what_the_allocator_handed_out() {
    let node = NodeProcess::start(&["--threads", "1"]);
    let mut connection = node.connect();
    let empty = connection.memory();
    let mut commands = Vec::new();
    for number in 0..KEYS {
        fill(number, &mut commands);
        if commands.len() == PIPELINE {
            connection.all(&commands);
            commands.clear();
        }
    }
    let full = connection.memory();
    assert!(
        full.1 - empty.1 > 40 << 20,
        "too little to be compared: {full:?}"
    );
    assert_close(empty, full);
    // Overwritten, grown and removed, it still agrees.
    for number in (0..KEYS).step_by(2) {
        match number % 8 {
            0 => commands.push(format!(
                "APPEND string:{number} {}",
                "y".repeat(number % 90 + 1)
            )),
            2 => commands.push(format!(
                "SET number:{number} {}",
                "z".repeat(number % 50 + 30)
            )),
            4 => commands.push(format!("DEL list:{number}")),
            _ => commands.push(format!("SADD set:{number} a{number} b{number}")),
        }
        if commands.len() == PIPELINE {
            connection.all(&commands);
            commands.clear();
        }
    }
    assert_close(empty, connection.memory());
}

/// It gave nothing back once, and said nothing of that: the allocator refused the order.
#[test]
fn memory_purge_gives_free_memory_back_to_the_system() {
    let node = NodeProcess::start(&["--threads", "1"]);
    let mut connection = node.connect();
    let numbers: Vec<usize> = (0..60_000).collect();
    for few in numbers.chunks(PIPELINE) {
        let set = |number: &usize| format!("SET key:{number} {}", "x".repeat(900));
        connection.all(&few.iter().map(set).collect::<Vec<_>>());
    }
    for few in numbers.chunks(PIPELINE) {
        let delete = |number: &usize| format!("DEL key:{number}");
        connection.all(&few.iter().map(delete).collect::<Vec<_>>());
    }
    connection.all(&["MEMORY PURGE".into()]);
    let resident = connection.stat("memory", "allocator_resident");
    let active = connection.stat("memory", "allocator_active");
    assert!(
        resident < active + (16 << 20),
        "{resident} bytes are resident, {active} in use"
    );
}

/// A flood may lie in few segments: the log writes on in the one that it has while the next is being made.
#[test]
fn turns_and_log_segments_are_counted() {
    let node = NodeProcess::start(&["--threads", "1", "--wal-segment-bytes", "64kb"]);
    let mut connection = node.connect();
    let commands: Vec<String> = (0..20)
        .map(|number| format!("SET key:{number} {}", "x".repeat(2_000)))
        .collect();
    let (mut floods, mut segments) = (0, 0);
    while segments < 4 {
        assert!(floods < 100, "{segments} segments of 64 kB for 4 MB");
        connection.all(&commands);
        floods += 1;
        std::thread::sleep(PUBLISHED);
        segments = connection.stat("ringfort", "wal_segments");
    }
    assert!(
        segments <= 2 * floods,
        "{segments} segments of 64 kB for {floods} times 40 kB"
    );
    let turns_us = connection.stat("stats", "eventloop_duration_sum");
    let commands_us = connection.stat("stats", "eventloop_duration_cmd_sum");
    assert!(turns_us > 0 && turns_us < START_MAX.as_micros() as u64);
    // The writes ran within the turns. INFO did not, and takes milliseconds if its thread is preempted.
    let stats = ask(&mut connection, &["INFO", "commandstats"]);
    let set = stats.lines().find(|it| it.starts_with("cmdstat_set:"));
    let set_us = set.and_then(|it| it.split(',').find_map(|it| it.strip_prefix("usec=")));
    let set_us: u64 = set_us.and_then(|it| it.parse().ok()).expect(&stats);
    assert!(
        turns_us * 10 > set_us && commands_us >= set_us,
        "{turns_us} us of turns, {commands_us} us of commands, {set_us} us of SET"
    );
}

/// redis-py's own test of INFO looks at the keyspace right behind a SET; the figures of other workers were up to half a second old.
#[test]
fn info_counts_what_was_written_a_moment_ago() {
    let node = NodeProcess::start(&["--workers", "2"]);
    let mut connection = node.connect();
    for number in 1..=40 {
        connection.all(&[format!("SET key:{number} v")]);
        let misses = connection.stat("stats", "keyspace_misses");
        let missed = format!("GET nothing:{number}\r\n");
        connection
            .0
            .get_mut()
            .write_all(missed.as_bytes())
            .expect("the node reads");
        assert_eq!(connection.line(), "$-1");
        assert_eq!(connection.stat("stats", "keyspace_misses"), misses + 1);
        assert_eq!(connection.keys(), number);
    }
}

#[test]
fn a_client_that_is_paused_counts_as_blocked() {
    let node = NodeProcess::start(&[]);
    let (mut connection, mut paused) = (node.connect(), node.connect());
    connection.all(&["CLIENT PAUSE 60000 WRITE".into()]);
    let sent = paused.0.get_mut().write_all(b"SET key v\r\n");
    sent.expect("the node reads");
    let looks = (0..2_000).map(|_| {
        std::thread::sleep(Duration::from_millis(5));
        connection.stat("clients", "blocked_clients")
    });
    assert!(looks.into_iter().any(|blocked| blocked == 1));
    connection.all(&["CLIENT UNPAUSE".into()]);
    assert_eq!(paused.line(), "+OK");
    assert_eq!(connection.stat("clients", "blocked_clients"), 0);
}
