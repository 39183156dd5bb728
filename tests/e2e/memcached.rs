//! Plays the files beside this one against ringfort's port for memcached's clients, or against a memcached, and tries what concerns both ports.
//!
//! `RINGFORT_MEMCACHED_ADDR` names a server that runs already. Its data is removed.

mod facts;
mod moving;
mod operating;

use std::io::{BufRead, Read, Write};
use std::path::Path;
use std::time::Duration;

use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;
use facts::{play, FactsFile, Target};

const ADDRESS_VARIABLE: &str = "RINGFORT_MEMCACHED_ADDR";

/// A node with a port for memcached's clients.
struct Both {
    node: NodeProcess,
    port: u16,
}

impl Both {
    fn start(flags: &[&str]) -> Self {
        let port = free_port();
        let text = port.to_string();
        let node = NodeProcess::start(&[&["--memcached-port", &text], flags].concat());
        Self { node, port }
    }

    /// It listens when the node serves.
    fn connect(&self) -> TestConnection {
        connect_to(self.port)
    }
}

fn ask(connection: &mut TestConnection, request: &str) -> String {
    let sent = connection.0.get_mut().write_all(request.as_bytes());
    sent.expect("the node reads");
    line(connection)
}

fn line(connection: &mut TestConnection) -> String {
    let mut line = String::new();
    connection.0.read_line(&mut line).expect("an answer");
    line.trim_end().into()
}

#[test]
fn every_file_gives_the_expected_answers() {
    let own = match std::env::var(ADDRESS_VARIABLE) {
        Ok(_) => None,
        Err(_) => Some(Both::start(&["--threads", "2", "--threads-min", "2"])),
    };
    let target = match &own {
        Some(own) => Target::ringfort(format!("127.0.0.1:{}", own.port)),
        None => Target::running(std::env::var(ADDRESS_VARIABLE).expect("just seen")),
    };
    drop(own.as_ref().map(Both::connect));
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/memcached");
    let files = std::fs::read_dir(directory).expect("the directory is readable");
    let mut files: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    files.sort();
    let (mut steps, mut mismatches) = (0, Vec::new());
    for path in files
        .iter()
        .filter(|path| path.extension().is_some_and(|it| it == "txt"))
    {
        let outcome = play(&FactsFile::read(path), &target);
        steps += outcome.steps;
        mismatches.extend(outcome.mismatches);
    }
    println!("{steps} steps on {target} checked");
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert!(steps > 100, "the files were not found");
}

#[test]
fn both_ports_have_the_same_data() {
    let both = Both::start(&["--threads", "1"]);
    let (mut redis, mut items) = (both.node.connect(), both.connect());
    assert_eq!(ask(&mut items, "set k 7 0 5\r\nhello\r\n"), "STORED");
    assert_eq!(ask(&mut redis, "GET k\r\n"), "$5");
    assert_eq!(line(&mut redis), "hello");
    assert_eq!(ask(&mut redis, "APPEND k !\r\n"), ":6");
    assert_eq!(ask(&mut items, "get k\r\n"), "VALUE k 7 6");
    assert_eq!(
        (line(&mut items), line(&mut items)),
        ("hello!".into(), "END".into())
    );
    assert_eq!(ask(&mut redis, "RPUSH list 1\r\n"), ":1");
    for request in [
        "get list\r\n",
        "get k list\r\n",
        "incr list 1\r\n",
        "append list 0 0 1\r\n1\r\n",
        "mg list v\r\n",
        "gat 0 k list\r\n",
    ] {
        let mut said = ask(&mut items, request);
        if request.starts_with("gat") {
            line(&mut items);
            said = line(&mut items);
        }
        assert!(
            said.starts_with("SERVER_ERROR WRONGTYPE "),
            "{request:?}: {said}"
        );
    }
    // What only this port needs nobody else can call.
    assert!(ask(&mut redis, "RF.ITEM k\r\n").starts_with("-ERR unknown command"));
    assert_eq!(ask(&mut redis, "SET k new\r\n"), "+OK");
    assert_eq!(ask(&mut items, "get k\r\n"), "VALUE k 0 3");
}

#[test]
fn flags_survive_a_restart_and_a_snapshot() {
    let (dir, port, items) = (
        tempfile::tempdir().expect("a directory"),
        free_port(),
        free_port(),
    );
    let text = items.to_string();
    let flags = ["--memcached-port", &text, "--threads", "1"];
    let start = || NodeProcess::start_in(dir.path(), port, &flags);
    let mut node = start();
    let mut client = connect_to(items);
    let long = "x".repeat(9000);
    assert_eq!(ask(&mut client, "set short 5 0 1\r\n7\r\n"), "STORED");
    assert_eq!(
        ask(
            &mut client,
            &format!("set long 4294967295 0 9000\r\n{long}\r\n")
        ),
        "STORED"
    );
    assert_eq!(ask(&mut node.connect(), "SAVE\r\n"), "+OK");
    assert_eq!(ask(&mut client, "set behind 9 100 1\r\n7\r\n"), "STORED");
    for _ in 0..2 {
        node.process.kill().expect("it runs");
        node.process.wait().expect("it ends");
        node = start();
        let mut client = connect_to(items);
        for (key, first) in [
            ("short", "VALUE short 5 1"),
            ("long", "VALUE long 4294967295 9000"),
            ("behind", "VALUE behind 9 1"),
        ] {
            assert_eq!(ask(&mut client, &format!("get {key}\r\n")), first);
            assert_eq!(
                (line(&mut client).is_empty(), line(&mut client)),
                (false, "END".into())
            );
        }
    }
}

#[test]
fn who_has_no_right_is_refused() {
    let both = Both::start(&[
        "--threads",
        "1",
        "--requirepass",
        "secret",
        "--user",
        "reader on >pw ~a* +get",
    ]);
    let mut client = both.connect();
    assert_eq!(
        ask(&mut client, "get a\r\n"),
        "CLIENT_ERROR unauthenticated"
    );
    assert_eq!(
        ask(&mut client, "set x 0 0 3\r\nabc\r\n"),
        "CLIENT_ERROR bad authentication token format"
    );
    assert_eq!(
        ask(&mut client, "set x 0 0 13\r\ndefault wrong\r\n"),
        "CLIENT_ERROR authentication failure"
    );
    // What is sent at once is read after the login that it needs.
    assert_eq!(
        ask(
            &mut client,
            "set x 0 0 14\r\ndefault secret\r\nset a 0 0 1\r\n1\r\nget a\r\n"
        ),
        "STORED"
    );
    assert_eq!(
        [
            line(&mut client),
            line(&mut client),
            line(&mut client),
            line(&mut client)
        ],
        ["STORED", "VALUE a 0 1", "1", "END"]
    );
    let mut reader = both.connect();
    assert_eq!(ask(&mut reader, "set x 0 0 9\r\nreader pw\r\n"), "STORED");
    assert_eq!(ask(&mut reader, "get a\r\n"), "VALUE a 0 1");
    assert_eq!(
        (line(&mut reader), line(&mut reader)),
        ("1".into(), "END".into())
    );
    for (request, said) in [
        (
            "get b\r\n",
            "SERVER_ERROR NOPERM No permissions to access a key",
        ),
        (
            "set a 0 0 1\r\n1\r\n",
            "SERVER_ERROR NOPERM User reader has no permissions to run the 'set' command",
        ),
        (
            "set a 1 0 1\r\n1\r\n",
            "SERVER_ERROR NOPERM User reader has no permissions to run the 'set' command",
        ),
        (
            "incr a 1\r\n",
            "SERVER_ERROR NOPERM User reader has no permissions to run the 'incrby' command",
        ),
    ] {
        assert_eq!(ask(&mut reader, request), said);
    }
}

/// A request may come in pieces of any size, and many may come together.
#[test]
fn requests_may_be_cut_anywhere() {
    let both = Both::start(&["--threads", "1"]);
    let mut client = both.connect();
    let long = "y".repeat(200_000);
    let requests = format!("set a 1 0 3\r\nabc\r\nget a\r\nset l 0 0 200000\r\n{long}\r\nget a b a\r\nincr n 1\r\nmn\r\n");
    let answers = "STORED\r\nVALUE a 1 3\r\nabc\r\nEND\r\nSTORED\r\nVALUE a 1 3\r\nabc\r\nVALUE a 1 3\r\nabc\r\nEND\r\nNOT_FOUND\r\nMN\r\n";
    for piece in [1, 7, 64, 50_000, usize::MAX] {
        for (number, part) in requests.as_bytes().chunks(piece).enumerate() {
            // Single bytes are only cut where it matters.
            if piece == 1 && number == 60 {
                break;
            }
            client.0.get_mut().write_all(part).expect("the node reads");
            if piece < 64 {
                std::thread::sleep(Duration::from_micros(200));
            }
        }
        if piece == 1 {
            client
                .0
                .get_mut()
                .write_all(&requests.as_bytes()[60..])
                .expect("the node reads");
        }
        let mut found = vec![0; answers.len()];
        client.0.read_exact(&mut found).expect("all answers");
        assert_eq!(
            String::from_utf8_lossy(&found),
            answers,
            "in pieces of {piece}"
        );
    }
}

/// Regression: all placeholders had one CAS number, of 20 digits, so a stale write won.
#[test]
fn a_lease_does_not_outlive_a_delete() {
    let both = Both::start(&["--threads", "1"]);
    let mut items = both.connect();
    let lease = |items: &mut TestConnection| {
        let reply = ask(items, "mg k c N30\r\n");
        let cas = reply
            .strip_prefix("HD c")
            .and_then(|it| it.strip_suffix(" W"));
        cas.filter(|it| it.len() < 20).expect(&reply).to_string()
    };
    let stale = lease(&mut items);
    assert_eq!(ask(&mut items, "md k\r\n"), "HD");
    let fresh = lease(&mut items);
    assert_eq!(
        ask(&mut items, &format!("ms k 3 C{stale}\r\nold\r\n")),
        "EX"
    );
    assert_eq!(
        ask(&mut items, &format!("ms k 3 C{fresh}\r\nnew\r\n")),
        "HD"
    );
}

/// Regression: APPEND and PREPEND grew an item beyond `memcached-item-size-max`.
#[test]
fn binary_appends_stop_at_the_current_item_size_limit() {
    let both = Both::start(&["--threads", "1", "--memcached-item-size-max", "1024"]);
    let (mut text, mut binary) = (both.connect(), both.connect());
    let value = "x".repeat(1023);
    assert_eq!(
        ask(&mut text, &format!("set k 0 0 1023\r\n{value}\r\n")),
        "STORED"
    );
    let mut status_of = |opcode: u8| {
        let mut request = [0; 26];
        (request[0], request[1], request[3], request[11]) = (0x80, opcode, 1, 2);
        request[24..].copy_from_slice(b"k!");
        binary
            .0
            .get_mut()
            .write_all(&request)
            .expect("the node reads");
        let mut header = [0; 24];
        binary.0.read_exact(&mut header).expect("a response");
        let mut body = vec![0; header[11].into()];
        binary.0.read_exact(&mut body).expect("its body");
        header[7]
    };
    let (append, prepend, quiet_append, quiet_prepend) = (0x0e, 0x0f, 0x19, 0x1a);
    let (success, not_stored) = (0, 5);
    assert_eq!(status_of(append), success);
    for opcode in [append, prepend, quiet_append, quiet_prepend] {
        assert_eq!(status_of(opcode), not_stored, "{opcode:#x}");
    }
    let raise = "CONFIG SET memcached-item-size-max 1025\r\n";
    assert_eq!(ask(&mut both.node.connect(), raise), "+OK");
    assert_eq!(
        [status_of(prepend), status_of(prepend)],
        [success, not_stored]
    );
    assert_eq!(ask(&mut text, "mg k s\r\n"), "HD s1025");
}

/// The whole response was built at once, for every client.
#[test]
fn a_long_multi_get_is_answered_as_fast_as_its_client_reads() {
    const KEYS: usize = 1000;
    let both = Both::start(&["--profile", "cache", "--maxmemory", "16mb"]);
    let (mut client, mut watcher) = (both.connect(), both.node.connect());
    let value = "v".repeat(60_000);
    let set = format!("set page 7 0 {}\r\n{value}\r\n", value.len());
    assert_eq!(ask(&mut client, &set), "STORED");
    let get = format!("get{}\r\nget none\r\n", " page none".repeat(KEYS));
    let header = format!("VALUE page 7 {}", value.len());
    assert_eq!(ask(&mut client, &get), header);
    for _ in 1..KEYS {
        assert!(line(&mut client) == value);
        assert_eq!(line(&mut client), header);
    }
    assert!(line(&mut client) == value);
    assert_eq!([line(&mut client), line(&mut client)], ["END", "END"]);
    let peak = watcher.stat("memory", "used_memory_peak");
    assert!(peak < 40 << 20, "{peak}");
}
