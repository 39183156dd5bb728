//! What clients do in ordinary use and what a node must bear: pipelines that are written whole before a reply is read, more clients than open files, and
//! questions before the node serves.

use std::io::{BufRead, Read, Write};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use socket2::SockRef;

use crate::support::connection::{connect_to, TestConnection, POLL_INTERVAL, START_MAX};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

/// Sends all that there is to ask before anything is read. Fails where nothing is taken any more.
fn write_whole(connection: &mut TestConnection, commands: &str) {
    let stream = connection.0.get_mut();
    let timeout_set = stream.set_write_timeout(Some(Duration::from_secs(30)));
    timeout_set.expect("a time limit");
    let written = stream.write_all(commands.as_bytes());
    written.expect("the node reads on while replies pile up");
}

fn line(connection: &mut TestConnection) -> String {
    let mut line = String::new();
    let read = connection.0.read_line(&mut line);
    read.expect("a reply");
    line.trim_end().into()
}

fn ask(connection: &mut TestConnection, command: &str) -> String {
    write_whole(connection, &format!("{command}\r\n"));
    line(connection)
}

/// Waits until INFO clients has this line.
fn wait_for_info(connection: &mut TestConnection, field: &str) {
    let began = Instant::now();
    loop {
        let length = ask(connection, "INFO clients")[1..].parse::<usize>();
        let mut info = vec![0; length.expect("a bulk string") + 2];
        connection.0.read_exact(&mut info).expect("a reply");
        let info = String::from_utf8_lossy(&info);
        if info.lines().any(|line| line == field) {
            return;
        }
        assert!(began.elapsed() < START_MAX, "no {field} in {info}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Takes that many replies, each of them these bytes.
fn expect_all(connection: &mut TestConnection, reply: &str, count: usize) {
    let mut found = vec![0; reply.len()];
    for number in 0..count {
        connection.0.read_exact(&mut found).expect("a reply");
        assert!(found == reply.as_bytes(), "reply {number} of {count}");
    }
}

/// redis-py, go-redis and Jedis do this. The node read no further as soon as a MiB of replies was not taken, and both waited for ever.
#[test]
fn a_pipeline_may_be_written_whole_before_its_replies_are_read() {
    let node = NodeProcess::start(&["--threads", "2", "--threads-min", "2"]);
    let value = "v".repeat(1024);
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &format!("SET value {value}")), "+OK");
    const SETS: usize = 200_000;
    write_whole(&mut client, &"SET k v\r\n".repeat(SETS));
    expect_all(&mut client, "+OK\r\n", SETS);
    const GETS: usize = 60_000;
    write_whole(&mut client, &"GET value\r\n".repeat(GETS));
    expect_all(&mut client, &format!("$1024\r\n{value}\r\n"), GETS);
}

/// The node did not look past requests that it had not read. The connection stayed for ever, and
/// its BLPOP took the next element.
#[test]
fn a_blocked_client_that_leaves_with_unread_requests_is_closed() {
    let node = NodeProcess::start(&["--threads", "1"]);
    let mut observer = node.connect();
    // A node reads 1 MiB ahead.
    for (command, pings) in [("BLPOP jobs 0\r\n", 175_000), ("WAIT 1 0\r\n", 175_000)] {
        for linger in [None, Some(Duration::ZERO)] {
            let mut client = node.connect();
            let linger_set = SockRef::from(client.0.get_ref()).set_linger(linger);
            linger_set.expect("a way to close");
            write_whole(&mut client, command);
            wait_for_info(&mut observer, "blocked_clients:1");
            write_whole(&mut client, &"PING\r\n".repeat(pings));
            // A reset would discard what has not been sent yet.
            std::thread::sleep(Duration::from_millis(300));
            drop(client);
            wait_for_info(&mut observer, "connected_clients:1");
            wait_for_info(&mut observer, "blocked_clients:0");
        }
    }
    assert_eq!(ask(&mut observer, "RPUSH jobs one"), ":1");
    assert_eq!(ask(&mut observer, "LLEN jobs"), ":1");
}

/// Its stream was dropped, but its connection stayed until it read again.
#[test]
fn a_stalled_replica_is_closed_at_its_output_limit() {
    let node = NodeProcess::start(&["--threads", "1"]);
    let (mut writer, mut replica) = (node.connect(), node.connect());
    assert_eq!(
        ask(&mut replica, "REPLCONF rdb-filter-only functions"),
        "+OK"
    );
    assert!(ask(&mut replica, "PSYNC ? -1").starts_with("+FULLRESYNC"));
    while !line(&mut replica).starts_with('$') {}
    // More than the sockets hold.
    let set = request(&["SET", "value", &"v".repeat(1 << 20)]);
    for _ in 0..24 {
        write_whole(&mut writer, &set);
        assert_eq!(line(&mut writer), "+OK");
    }
    let limit = r#"CONFIG SET client-output-buffer-limit "replica 1mb 0 0""#;
    assert_eq!(ask(&mut writer, limit), "+OK");
    wait_for_info(&mut writer, "connected_clients:1");
}

/// Copies are made one at a time. Each `redis-cli --rdb` that had left still got its own, and
/// replicas waited behind them all.
#[test]
fn no_copy_is_made_for_a_client_that_has_left() {
    const VALUE_BYTES: usize = 1 << 20;
    let node = NodeProcess::start(&["--threads", "1"]);
    let process = format!("/proc/{}", node.process.id());
    let written_bytes = || -> usize {
        let io = std::fs::read_to_string(format!("{process}/io")).unwrap();
        let count = io.lines().find_map(|line| line.strip_prefix("wchar: "));
        count.unwrap().parse().unwrap()
    };
    let is_copying = || {
        let mut threads = std::fs::read_dir(format!("{process}/task")).unwrap();
        threads.any(|thread| {
            let name = thread.and_then(|it| std::fs::read_to_string(it.path().join("comm")));
            name.is_ok_and(|name| name == "psync\n")
        })
    };
    let mut observer = node.connect();
    // Digits of a hash, which compress to no less than half.
    let digits = |at: u64| format!("{:016x}", at.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let value: String = (0..VALUE_BYTES as u64 / 16).map(digits).collect();
    write_whole(&mut observer, &request(&["SET", "value", &value]));
    assert_eq!(line(&mut observer), "+OK");
    let clients = [(); 30].map(|()| {
        let mut client = node.connect();
        assert_eq!(ask(&mut client, "REPLCONF rdb-only 1"), "+OK");
        assert!(ask(&mut client, "PSYNC ? -1").starts_with("+FULLRESYNC"));
        client
    });
    drop(clients);
    wait_for_info(&mut observer, "connected_clients:1");
    let (before, began) = (written_bytes(), Instant::now());
    while is_copying() {
        // Copies are made at the lowest priority.
        assert!(began.elapsed() < 10 * START_MAX, "a copy does not end");
        std::thread::sleep(POLL_INTERVAL);
    }
    // One copy may have been in progress. It writes the value up to three times.
    let written = written_bytes() - before;
    assert!(written < 5 * VALUE_BYTES, "{written} bytes were written");
}

/// The queue took no more than a million words.
#[test]
fn a_transaction_of_300_000_commands_is_carried_out() {
    const COMMANDS: usize = 300_000;
    let node = NodeProcess::start(&["--threads", "1"]);
    let mut client = node.connect();
    // No reply comes while EXEC runs. Unoptimized and beside other tests, that can take longer than the usual limit.
    let limit_set = client.0.get_ref().set_read_timeout(Some(5 * START_MAX));
    limit_set.expect("a time limit");
    let commands = "INCR {t}count\r\n".repeat(COMMANDS);
    write_whole(&mut client, &format!("MULTI\r\n{commands}EXEC\r\n"));
    assert_eq!(line(&mut client), "+OK");
    expect_all(&mut client, "+QUEUED\r\n", COMMANDS);
    assert_eq!(line(&mut client), format!("*{COMMANDS}"));
    for number in 1..=COMMANDS {
        assert_eq!(line(&mut client), format!(":{number}"));
    }
}

/// The request itself is log entry and value then, in the memory into which it was read, whatever comes before and behind it.
#[test]
fn values_of_megabytes_come_between_short_commands() {
    const LONG: usize = 5_000_000;
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let node = NodeProcess::start_in(dir.path(), port, &["--threads", "2", "--threads-min", "2"]);
    let mut client = node.connect();
    let value = |key: usize| -> String { (key..key + LONG).map(letter).collect() };
    for key in 0..6 {
        let long = value(key);
        let commands: [&[&str]; 8] = [
            &["SET", "short", "1"],
            &["SET", &format!("set:{key}"), &long],
            &["SET", &format!("until:{key}"), &long, "EX", "1000"],
            &["APPEND", &format!("set:{key}"), "end"],
            &["HSET", &format!("hash:{key}"), "field", &long, "other", "v"],
            &["HSTRLEN", &format!("hash:{key}"), "field"],
            &["TTL", &format!("until:{key}")],
            &["INCR", "short"],
        ];
        write_whole(&mut client, &commands.map(request).concat());
        let found = commands.map(|_| line(&mut client));
        let (appended, length) = (format!(":{}", LONG + 3), format!(":{LONG}"));
        let wanted = ["+OK", "+OK", "+OK", &appended, ":2", &length, ":1000", ":2"];
        assert_eq!(found, wanted, "{key}");
    }
    drop(node);
    let node = NodeProcess::start_in(dir.path(), port, &["--threads", "1"]);
    let mut client = node.connect();
    for key in 0..6 {
        for (name, end) in [("set", "end"), ("until", "")] {
            let reply = ask(&mut client, &format!("GET {name}:{key}"));
            assert_eq!(reply, format!("${}", LONG + end.len()));
            assert!(line(&mut client) == value(key) + end, "{name}:{key}");
        }
    }
}

fn letter(number: usize) -> char {
    char::from(b'a' + (number % 23) as u8)
}

fn request(words: &[&str]) -> String {
    let words = words
        .iter()
        .map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), words.collect::<String>())
}

/// What one sends at once is run a slice at a time.
#[test]
fn others_are_answered_while_a_long_pipeline_is_run() {
    const COMMANDS: usize = 300_000;
    let node = NodeProcess::start(&["--threads", "1"]);
    let (mut busy, mut other) = (node.connect(), node.connect());
    let is_over = AtomicBool::new(false);
    let answered = std::thread::scope(|scope| {
        let others = scope.spawn(|| {
            let mut answered = 0;
            while !is_over.load(Relaxed) {
                assert_eq!(ask(&mut other, "PING"), "+PONG");
                answered += 1;
            }
            answered
        });
        write_whole(&mut busy, &"INCR count\r\n".repeat(COMMANDS));
        (1..=COMMANDS).for_each(|number| assert_eq!(line(&mut busy), format!(":{number}")));
        is_over.store(true, Relaxed);
        others.join().expect("it is answered")
    });
    assert!(answered > 20, "{answered} answers meanwhile");
}

#[test]
fn the_client_that_holds_most_is_closed_when_all_hold_too_much() {
    let node = NodeProcess::start(&[
        "--threads",
        "2",
        "--threads-min",
        "2",
        "--maxmemory-clients",
        "12mb",
    ]);
    let value = "v".repeat(60_000);
    let mut watcher = node.connect();
    assert_eq!(ask(&mut watcher, &format!("SET value {value}")), "+OK");
    let mut spared = node.connect();
    assert_eq!(ask(&mut spared, "CLIENT NO-EVICT ON"), "+OK");
    let mut closed = node.connect();
    // Beyond what the system keeps for sockets.
    let gets = "GET value\r\n".repeat(1_000);
    write_whole(&mut spared, &gets);
    write_whole(&mut closed, &gets);
    // Who reads at once may have everything before he is closed.
    while watcher.stat("clients", "connected_clients") > 2 {
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut heard = Vec::new();
    // It may hear of its end as a reset.
    let _ = closed.0.read_to_end(&mut heard);
    assert!(heard.len() < 1_000 * value.len(), "it was closed");
    expect_all(&mut spared, &format!("$60000\r\n{value}\r\n"), 1_000);
    assert_eq!(watcher.stat("stats", "evicted_clients"), 1);
}

/// The log could not be continued when clients had taken all files: writes were refused, and in a cluster the node ended.
#[test]
fn clients_leave_the_node_the_files_that_it_needs() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut limited = Command::new("sh");
    let program = env!("CARGO_BIN_EXE_ringfort");
    limited.args(["-c", "ulimit -n 200 && exec \"$0\" \"$@\"", program]);
    let node = NodeProcess::start_as(
        limited,
        dir.path(),
        free_port(),
        &["--threads", "2", "--threads-min", "2"],
    );
    let mut first = node.connect();
    write_whole(&mut first, "CONFIG GET maxclients\r\n");
    let max = (0..5).map(|_| line(&mut first)).last().expect("a number");
    let max: usize = max.parse().expect("a number");
    assert!((50..200).contains(&max), "{max}");
    let refusal = ask(&mut first, &format!("CONFIG SET maxclients {}", max + 1));
    assert!(refusal.ends_with(&format!("try with {max}")), "{refusal}");
    let mut clients = vec![];
    let refused = loop {
        let mut client = connect_to(node.port);
        // Its connection may be over before it asks.
        let _ = client.0.get_mut().write_all(b"PING\r\n");
        match &*line(&mut client) {
            "+PONG" => clients.push(client),
            refused => break refused.to_string(),
        }
        assert!(clients.len() < max, "more than there is room for");
    };
    assert_eq!(refused, "-ERR max number of clients reached");
    assert_eq!(clients.len(), max - 1);
    let value = "x".repeat(50_000);
    for number in 0..2_000 {
        let reply = ask(&mut first, &format!("SET key:{} {value}", number % 100));
        assert_eq!(reply, "+OK");
    }
}

/// Whoever connected heard nothing.
#[test]
fn a_node_that_waits_for_others_says_so() {
    let (peer_port, nobody) = (free_port().to_string(), free_port());
    let join = format!("127.0.0.1:{nobody}");
    let flags = ["--join", &join, "--bootstrap-expect", "3"];
    let own = ["--peer-port", &peer_port, "--unavailable-wait-ms", "0"];
    let secret = ["--requirepass", "secret"];
    let node = NodeProcess::start(&[&flags[..], &own, &secret].concat());
    let mut client = connect_to(node.port);
    assert!(ask(&mut client, "GET key").starts_with("-NOAUTH "));
    assert_eq!(ask(&mut client, "AUTH secret"), "+OK");
    assert_eq!(ask(&mut client, "CLIENT SETINFO lib-name test"), "+OK");
    for command in ["PING", "GET key", "WATCH key", "ACL SETUSER app"] {
        let reply = ask(&mut client, command);
        assert!(reply.starts_with("-CLUSTERDOWN "), "{command}: {reply}");
    }
    assert!(ask(&mut client, "NONSENSE").starts_with("-ERR unknown command"));
    // SUBSCRIBE waits for the cluster, but not after its client has left.
    let mut subscriber = connect_to(node.port);
    assert_eq!(ask(&mut subscriber, "AUTH secret\r\nSUBSCRIBE news"), "+OK");
    wait_for_info(&mut client, "connected_clients:2");
    drop(subscriber);
    wait_for_info(&mut client, "connected_clients:1");
}

/// A connection that ends when it is told to, and a process that it tells.
#[test]
fn a_node_that_waits_for_others_can_be_told_to_end() {
    let (peer_port, nobody) = (free_port().to_string(), free_port());
    let join = format!("127.0.0.1:{nobody}");
    let flags = ["--join", &join, "--bootstrap-expect", "3"];
    let mut node = NodeProcess::start(&[&flags[..], &["--peer-port", &peer_port]].concat());
    let mut client = connect_to(node.port);
    write_whole(&mut client, "SHUTDOWN\r\n");
    assert!(node.process.wait().expect("it ends").success());
}

/// The replies of a turn go out in one call of the system. A socket that is full takes a part of its replies there, or none.
#[test]
fn clients_that_do_not_read_lose_nothing_and_hold_nobody_up() {
    const ROUNDS: usize = 250;
    let value = "v".repeat(3_000);
    let values = format!("$3000\r\n{value}\r\n").repeat(8);
    for io_uring in ["yes", "no"] {
        let node = NodeProcess::start(&["--io-uring", io_uring]);
        assert_eq!(ask(&mut node.connect(), &format!("SET v {value}")), "+OK");
        // More than one call takes.
        let mut readers: Vec<_> = (0..70).map(|_| node.connect()).collect();
        let mut deaf: Vec<_> = (0..6).map(|_| node.connect()).collect();
        let first = |number: usize| [("EXISTS v", ":1"), ("SET w 1", "+OK")][number % 2];
        for round in 1..=ROUNDS {
            for (number, client) in deaf.iter_mut().enumerate() {
                let gets = "GET v\r\n".repeat(8);
                write_whole(client, &format!("{}\r\n{gets}", first(number).0));
            }
            for (number, client) in readers.iter_mut().enumerate() {
                write_whole(client, &format!("INCR count:{number}\r\n"));
            }
            for client in &mut readers {
                expect_all(client, &format!(":{round}\r\n"), 1);
            }
        }
        for (number, client) in deaf.iter_mut().enumerate() {
            expect_all(client, &format!("{}\r\n{values}", first(number).1), ROUNDS);
            assert_eq!(ask(client, "PING"), "+PONG");
        }
    }
}

/// Each shard kept the memory of its longest turn, and that counted for `maxmemory`. Behind one flood a small cache gave up every key that it got, for good.
#[test]
fn what_long_turns_have_needed_is_given_back() {
    let node = NodeProcess::start(&[]);
    let mut client = node.connect();
    let before = client.stat("memory", "used_memory_overhead");
    let value = "v".repeat(200_000);
    for key in 100..300 {
        let set = format!("*3\r\n$3\r\nSET\r\n$3\r\n{key}\r\n$200000\r\n{value}");
        assert_eq!(ask(&mut client, &set), "+OK");
    }
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let after = client.stat("memory", "used_memory_overhead");
        if after < before + (4 << 20) {
            break;
        }
        assert!(Instant::now() < deadline, "{after} bytes, {before} before");
        std::thread::sleep(Duration::from_millis(50));
    }
}
