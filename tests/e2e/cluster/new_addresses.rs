//! Containers that are started anew get new addresses, all of them at once: their nodes could reach each other, and never found each other again,
//! because where a node is was known by the topology alone, which nobody can change before there is a leader.

// All nodes here have directories that outlive them.

use std::io::{BufRead, Read, Write};
use std::process::Command;
use std::time::Duration;

use crate::support::ports::free_port;
use crate::support::NodeProcess;

const NODES: usize = 3;
/// For whatever a cluster must come to: so long that a slow machine is no failure. Looks, ten a second.
const POLLS_MAX: u32 = 900;

struct Place {
    port: u16,
    peer_port: u16,
    http_port: u16,
}

fn places() -> Vec<Place> {
    let place = |_| Place {
        port: free_port(),
        peer_port: free_port(),
        http_port: free_port(),
    };
    (0..NODES).map(place).collect()
}

/// All nodes, each told to join the first `named` of them.
fn start(dirs: &[tempfile::TempDir], places: &[Place], named: usize) -> Vec<NodeProcess> {
    let named = places[..named].iter();
    let join: Vec<String> = named
        .map(|place| format!("127.0.0.1:{}", place.peer_port))
        .collect();
    let join = join.join(",");
    let start = |(dir, place): (&tempfile::TempDir, &Place)| {
        let peer_port = place.peer_port.to_string();
        let http_port = place.http_port.to_string();
        let flags = [
            ["--peer-port", &peer_port],
            ["--http-port", &http_port],
            ["--join", &join],
            ["--bootstrap-expect", "3"],
            ["--shards", "8"],
            ["--workers", "2"],
        ];
        NodeProcess::start_in(dir.path(), place.port, &flags.concat())
    };
    dirs.iter().zip(places).map(start).collect()
}

/// The reply to a command, or nothing where the node is not there yet.
fn ask(port: u16, command: &str) -> Option<String> {
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).ok()?;
    let limit = Some(Duration::from_secs(10));
    stream.set_read_timeout(limit).ok()?;
    stream.write_all(command.as_bytes()).ok()?;
    let mut reader = std::io::BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let bytes = line.strip_prefix('$').map(|length| length.trim().parse());
    if let Some(Ok(bytes)) = bytes {
        let mut value = vec![0; bytes];
        reader.read_exact(&mut value).ok()?;
        return String::from_utf8(value).ok();
    }
    Some(line.trim_end().to_owned())
}

/// Looks are counted, not time: a pause of the machine is no failure.
fn until_answered(place: &Place, command: &str, expected: &str) {
    let mut last = None;
    for _ in 0..POLLS_MAX {
        last = ask(place.port, command);
        if last.as_deref() == Some(expected) {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("{command:?} was answered by {last:?}, not by {expected}");
}

/// Until every shard has three voters: then no node can do without the others.
fn until_spread(place: &Place) {
    let is_spread = || {
        let status = Command::new(env!("CARGO_BIN_EXE_ringfort"))
            .args(["status", "--check", "--http"])
            .arg(format!("127.0.0.1:{}", place.http_port))
            .output();
        status.expect("ringfort status").status.success()
    };
    for _ in 0..POLLS_MAX {
        if is_spread() {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("the copies are not made");
}

#[test]
fn nodes_that_have_all_moved_find_each_other_again() {
    let dirs: Vec<_> = (0..NODES).map(|_| tempfile::tempdir().unwrap()).collect();
    let first = places();
    let nodes = start(&dirs, &first, NODES);
    for (number, place) in first.iter().enumerate() {
        until_answered(place, &format!("SET key:{number} {number}\r\n"), "+OK");
    }
    until_spread(&first[0]);
    drop(nodes);
    // The second time the others hear of each other by the first alone.
    for named in [NODES, 1] {
        let after = places();
        let nodes = start(&dirs, &after, named);
        for place in &after {
            for number in 0..NODES {
                until_answered(place, &format!("GET key:{number}\r\n"), &number.to_string());
            }
            until_answered(place, &format!("SET last {}\r\n", place.port), "+OK");
        }
        drop(nodes);
    }
}
