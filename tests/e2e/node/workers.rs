//! LMOVE between shards of different workers lost acknowledged writes: the two lists were read, the command ran on the
//! copies, and both were written back whole, over whatever other clients had pushed in between. Of 7,500 pushes about
//! 600 were gone. Now such a command locks its keys, and the pushes wait.

use std::io::{BufRead, Read, Write};
use std::os::unix::process::ExitStatusExt;

use crate::support::connection::TestConnection;
use crate::support::ports::free_port;
use crate::support::NodeProcess;

const PUSHES: usize = 400;

fn two_workers() -> NodeProcess {
    NodeProcess::start(&["--workers", "2"])
}

trait Ask {
    fn ask(&mut self, command: &str) -> String;
}

impl Ask for TestConnection {
    /// Sends an inline command and gives the reply: the line of an integer or error, the text of a bulk string.
    fn ask(&mut self, command: &str) -> String {
        self.0
            .get_mut()
            .write_all(format!("{command}\r\n").as_bytes())
            .expect("the node reads");
        let mut line = String::new();
        self.0.read_line(&mut line).expect("the node answers");
        if line.starts_with('$') {
            line.clear();
            self.0.read_line(&mut line).expect("the node answers");
        }
        line.trim_end().to_string()
    }
}

#[test]
fn pushes_survive_moves_between_workers() {
    let node = two_workers();
    std::thread::scope(|scope| {
        let mover = scope.spawn(|| {
            let mut connection = node.connect();
            for number in 0..PUSHES {
                assert!(connection
                    .ask(&format!("RPUSH src a{number}"))
                    .starts_with(':'));
                assert_eq!(
                    connection.ask("LMOVE src dst LEFT RIGHT"),
                    format!("a{number}")
                );
            }
        });
        for name in ["b", "c"] {
            let node = &node;
            scope.spawn(move || {
                let mut connection = node.connect();
                for number in 0..PUSHES {
                    assert!(connection
                        .ask(&format!("RPUSH dst {name}{number}"))
                        .starts_with(':'));
                }
            });
        }
        mover.join().expect("the mover is through");
    });
    assert_eq!(node.connect().ask("LLEN dst"), format!(":{}", 3 * PUSHES));
}

/// The only group and the meta group take two of the workers. Connections go to all four in turn.
#[test]
fn a_worker_without_groups_serves_like_the_others() {
    let node = NodeProcess::start(&["--workers", "4", "--shards", "1"]);
    let connections = [(); 8].map(|()| node.connect());
    for (count, mut connection) in (1..).zip(connections) {
        for command in ["SELECT 3", "MULTI", "INCR a", "SWAPDB 1 2", "DBSIZE"] {
            assert!(connection.ask(command).starts_with('+'), "{command}");
        }
        assert_eq!(connection.ask("EXEC"), "*3");
        let replies = (&mut connection.0).lines().take(3).map(Result::unwrap);
        assert_eq!(Vec::from_iter(replies), [&format!(":{count}"), "+OK", ":1"]);
    }
}

#[test]
fn commands_over_keys_of_both_workers_do_not_wait_for_each_other() {
    let node = two_workers();
    std::thread::scope(|scope| {
        for client in 0..4 {
            let node = &node;
            scope.spawn(move || {
                let mut connection = node.connect();
                for number in 0..PUSHES / 4 {
                    let (from, to) = (number % 7, (number + client) % 7);
                    connection.ask(&format!("SADD s{from} {client}:{number}"));
                    for command in ["SUNIONSTORE", "SDIFFSTORE", "SINTERSTORE"] {
                        let reply = connection.ask(&format!("{command} t{to} s{from} s{to}"));
                        assert!(reply.starts_with(':'), "{command}: {reply}");
                    }
                }
            });
        }
    });
}

/// `printf ... | nc` sends, closes its half and reads: replies that the end of the turn brings, or another worker, came
/// too late for it, because the end of the input ended the connection.
#[test]
fn who_sends_nothing_more_still_hears_the_replies() {
    let node = two_workers();
    for round in 0..50 {
        let mut connection = node.connect();
        let stream = connection.0.get_mut();
        let commands = format!("SET a{round} 1\r\nGET a{round}\r\nINCR b{round}\r\nPING\r\n");
        stream
            .write_all(commands.as_bytes())
            .and_then(|()| stream.shutdown(std::net::Shutdown::Write))
            .expect("the node reads");
        let mut replies = String::new();
        connection
            .0
            .read_to_string(&mut replies)
            .expect("the node answers and closes");
        assert_eq!(replies, "+OK\r\n$1\r\n1\r\n:1\r\n+PONG\r\n", "{round}");
    }
}

/// A worker that panicked left its node running without it: its connections were gone, its shards answered nobody, and nothing
/// started the node anew. Only release builds ended, by the way in which they were compiled. Now any node ends.
#[test]
fn a_panic_ends_the_node_and_nothing_acknowledged_is_lost() {
    const ABORTED: i32 = 6;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    let start = || NodeProcess::start_in(dir.path(), port, &["--enable-debug-command", "yes"]);
    let mut node = start();
    let mut connection = node.connect();
    assert_eq!(connection.ask("INCRBY kept 42"), ":42");
    let sent = connection.0.get_mut().write_all(b"DEBUG PANIC\r\n");
    sent.expect("the node reads");

    // The connection ends with the node; one that goes on without its worker is killed, which is another signal.
    let _ = connection.0.read_line(&mut String::new());
    let killed = node.process.kill();
    killed.expect("a process of ours");
    let ended = node.process.wait().expect("a process of ours");
    assert_eq!(ended.signal(), Some(ABORTED));
    let log = node.log();
    assert!(log.contains("run_part"), "no symbolized backtrace: {log}");

    let node = start();
    assert_eq!(node.connect().ask("INCRBY kept 0"), ":42");
}

/// Sends a command of any length and gives its reply as it came; arrays are not read.
fn ask_large(connection: &mut TestConnection, words: &[&[u8]]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        request.extend(format!("${}\r\n", word.len()).into_bytes());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
    let sent = connection.0.get_mut().write_all(&request);
    sent.expect("the node reads");
    let mut reply = Vec::new();
    let read = connection.0.read_until(b'\n', &mut reply);
    read.expect("the node answers");
    let length = String::from_utf8_lossy(&reply)
        .strip_prefix('$')
        .map(|rest| rest.trim().parse());
    if let Some(Ok(length)) = length {
        let length: usize = length;
        reply = vec![0; length + 2];
        let read = connection.0.read_exact(&mut reply);
        read.expect("the node answers");
    }
    reply
}

/// Peak and present memory of a process, in megabytes; the peak counts from now on.
fn memory_of(node: &NodeProcess) -> (usize, usize) {
    let process = format!("/proc/{}", node.process.id());
    let status = std::fs::read_to_string(format!("{process}/status")).expect("a process of ours");
    let of = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kilobytes = line.and_then(|line| line.split_whitespace().next());
        kilobytes
            .and_then(|text| text.parse::<usize>().ok())
            .expect("a size")
            / 1000
    };
    let memory = (of("VmHWM:"), of("VmRSS:"));
    std::fs::write(format!("{process}/clear_refs"), "5").expect("a process of ours");
    memory
}

/// RENAME of a string of 400 MB from one worker to the other gave up after six seconds, which were no silence but work: the value was encoded,
/// copied, logged twice and decoded, and was in memory ten times.
#[test]
fn long_values_go_from_worker_to_worker_without_copies() {
    const BYTES: usize = 60_000_000;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    let start = || NodeProcess::start_in(dir.path(), port, &["--workers", "2"]);
    let node = start();
    let mut connection = node.connect();
    let set = ask_large(&mut connection, &[b"SET", b"s0", &vec![b'x'; BYTES]]);
    assert_eq!(set, b"+OK\r\n");
    memory_of(&node);
    let (_, before) = memory_of(&node);
    // Few enough for no snapshot to begin meanwhile.
    for step in 0..4 {
        assert_eq!(
            connection.ask(&format!("RENAME s{step} s{}", step + 1)),
            "+OK"
        );
    }
    let (peak, _) = memory_of(&node);
    // The value, what is being written to the log, and what was: the allocator gives that back a little later.
    let most = before + 2 * BYTES / 1_000_000 + 40;
    assert!(peak < most, "{before} MB became {peak} MB");
    assert_eq!(connection.ask("STRLEN s4"), format!(":{BYTES}"));

    let numbers: Vec<String> = (0..30_000).map(|number| number.to_string()).collect();
    let words = numbers.iter().map(String::as_bytes);
    let pairs: Vec<&[u8]> = words.clone().flat_map(|word| [word, word]).collect();
    let words: Vec<&[u8]> = words.collect();
    for (name, key, words) in [("ZADD", "z0", &pairs), ("RPUSH", "l0", &words)] {
        let command = [&[name.as_bytes(), key.as_bytes()], words.as_slice()].concat();
        ask_large(&mut connection, &command);
    }
    for step in 0..8 {
        let next = step + 1;
        for (command, reply) in [
            (format!("COPY z{step} z{next}"), ":1".to_string()),
            (format!("ZREM z{step} {step}"), ":1".to_string()),
            (format!("LMOVE l{step} l{next} LEFT LEFT"), "0".to_string()),
            (format!("COPY l0 l{next} REPLACE"), ":1".to_string()),
            (format!("LPUSH l{next} 0"), ":30000".to_string()),
            (
                format!("ZUNIONSTORE u{step} 2 z{step} z{next}"),
                ":30000".to_string(),
            ),
        ] {
            assert_eq!(connection.ask(&command), reply, "{command}");
        }
    }
    let keys: Vec<String> = (0..9)
        .flat_map(|step| ["z", "l", "u", "s"].map(|kind| format!("{kind}{step}")))
        .collect();
    let dumps = |connection: &mut TestConnection| -> Vec<Vec<u8>> {
        let dump = |key: &String| ask_large(connection, &[b"DUMP", key.as_bytes()]);
        keys.iter().map(dump).collect()
    };
    let wanted = dumps(&mut connection);
    drop(node); // SIGKILL
    let node = start();
    assert!(
        dumps(&mut node.connect()) == wanted,
        "what was logged is another value"
    );
}
