//! The clients of a healthy node got UNKNOWN when another node failed, and TRYAGAIN for a read that
//! was followed by a write.

use std::io::{BufRead, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use rustix::process::{kill_process, Pid, Signal};

use crate::support::cluster::{until, TestCluster};
use crate::support::connection::connect_to;

const CLIENTS: usize = 6;
const KEYS: usize = 8;

#[test]
fn the_clients_of_a_healthy_node_get_exact_replies_while_others_fail() {
    // An election can take long on a busy machine.
    let mut cluster = TestCluster::start_with(&[("--unavailable-wait-ms", "60000")]);
    until("the cluster is whole", || cluster.is_whole());
    let (port, is_over) = (cluster.members[0].port, AtomicBool::new(false));
    let rounds: [AtomicU64; CLIENTS] = Default::default();
    std::thread::scope(|scope| {
        let client = |number| {
            let (rounds, is_over) = (&rounds[number], &is_over);
            scope.spawn(move || count(port, number, rounds, is_over))
        };
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        let _stop = Stop(&is_over);
        let all_go_on = || {
            let before = rounds.each_ref().map(|it| it.load(Relaxed));
            until("all clients go on", || {
                let has_failed = clients.iter().any(|it| it.is_finished());
                has_failed || (0..CLIENTS).all(|at| rounds[at].load(Relaxed) > before[at] + 2)
            });
        };
        all_go_on();
        let paused = cluster.members[1].node.as_ref().expect("it runs");
        let pid = Pid::from_child(&paused.process);
        kill_process(pid, Signal::STOP).expect("it can be paused");
        all_go_on();
        kill_process(pid, Signal::CONT).expect("it can be resumed");
        until("the cluster is whole", || cluster.is_whole());
        cluster.members[2].node = None; // SIGKILL
        all_go_on();
    });
}

/// Ends the clients, also after a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Reads and increments keys of its own in pipelines, and checks every reply. Every other client
/// increments them in transactions that share a key with those of the others.
fn count(port: u16, number: usize, rounds: &AtomicU64, is_over: &AtomicBool) {
    let mut connection = connect_to(port);
    while !is_over.load(Relaxed) {
        let (before, mut pipeline, mut expected) = (rounds.load(Relaxed), String::new(), vec![]);
        for key in (0..KEYS).map(|key| format!("{number}:{key}")) {
            let (length, after) = (format!(":{before}"), format!(":{}", before + 1));
            if number.is_multiple_of(2) {
                pipeline += &format!("LLEN {key}\r\nRPUSH {key} x\r\n");
                expected.extend([length, after]);
            } else {
                pipeline += &format!("MULTI\r\nSET shared x\r\nINCR {key}\r\nEXEC\r\n");
                expected.extend(["+OK", "+QUEUED", "+QUEUED", "*2", "+OK"].map(String::from));
                expected.push(after);
            }
        }
        let sent = connection.0.get_mut().write_all(pipeline.as_bytes());
        sent.expect("the node is healthy");
        for expected in expected {
            let mut line = String::new();
            (connection.0.read_line(&mut line)).expect("the node replies");
            assert_eq!(line.trim_end(), expected, "client {number}");
        }
        rounds.fetch_add(1, Relaxed);
    }
}
