//! Graceful shutdown and leadership transfers on three nodes cause no client errors.
//!
//! Regression: groups were leaderless for an election timeout, writes in flight had an unknown
//! outcome, and commands queued during a transfer got TRYAGAIN.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringfort_cluster::ReplicaId;
use ringfort_control_plane::lifecycle::shutdown::HANDOVER_TIMEOUT;
use ringfort_controller::{Order, Task};
use ringfort_node::raft;
use ringfort_node::Worker;

use crate::tests::harness::{
    keys, three_with_separate_groups, TestClient, TestNode, DEADLINE, SHARDS,
};

fn led_by(nodes: &[TestNode]) -> usize {
    nodes.iter().map(|node| node.led().len()).sum()
}

/// A cluster whose first node leads most shards.
fn with_leaders() -> Vec<TestNode> {
    let mut nodes = three_with_separate_groups([1, 2, 1]);
    let mut client = nodes[0].client();
    keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} 0")), "+OK"));
    nodes.sort_by_key(|node| std::cmp::Reverse(node.led().len()));
    assert!(!nodes[0].led().is_empty());
    nodes
}

/// Sends pipelined increments until stopped. Returns the count.
fn count_up(mut client: TestClient, key: String, stop: &AtomicBool) -> u64 {
    const TOGETHER: u64 = 4;
    let command = format!("INCR {key}");
    let mut count = 0;
    while !stop.load(Relaxed) {
        client.send(&[command.as_str(); TOGETHER as usize]);
        for _ in 0..TOGETHER {
            count += 1;
            assert_eq!(client.reply(), format!(":{count}"));
        }
    }
    count
}

type Counting = Vec<JoinHandle<(String, u64)>>;

/// Starts `clients` clients that increment counters, spread over the nodes.
fn counting(nodes: &[TestNode], clients: usize, stop: &Arc<AtomicBool>) -> Counting {
    let count = |number: usize| {
        let client = nodes[number % nodes.len()].client();
        let (key, stop) = (format!("count:{number}"), stop.clone());
        std::thread::spawn(move || (key.clone(), count_up(client, key, &stop)))
    };
    let counting = (0..clients).map(count).collect();
    std::thread::sleep(Duration::from_millis(200));
    counting
}

fn assert_counted(counting: Counting, client: &mut TestClient) {
    for thread in counting {
        let (key, count) = thread.join().expect("no error");
        assert!(count > 0);
        assert_eq!(client.ask(&format!("GET {key}")), count.to_string());
    }
}

#[test]
fn clients_of_other_nodes_see_no_error_or_duplicate() {
    let mut nodes = with_leaders();
    let stop = Arc::new(AtomicBool::new(false));
    let counting = counting(&nodes[1..], 12, &stop);
    nodes[0].hand_over();
    assert_eq!(nodes[0].led(), Vec::<u16>::new());
    assert_eq!(led_by(&nodes[1..]), usize::from(SHARDS));
    nodes.remove(0).end();
    std::thread::sleep(Duration::from_millis(200));
    stop.store(true, Relaxed);
    assert_counted(counting, &mut nodes[0].client());
}

/// A key whose shard a node leads.
fn key_led_by(node: &TestNode, client: &mut TestClient) -> String {
    let leads = |slot: u16| node.led().contains(&(slot / (16_384 / SHARDS)));
    let slot = |key: &str, client: &mut TestClient| client.ask(&format!("CLUSTER KEYSLOT {key}"));
    let led = keys().find(|key| leads(slot(key, client)[1..].parse().expect("a slot")));
    led.expect("a key of each shard")
}

/// Collects a result from each worker of a node.
fn of_all_workers<T: Send + 'static>(
    node: &TestNode,
    ask: impl Fn(&mut Worker) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let (tell, told) = std::sync::mpsc::channel();
    for worker in 0..node.shared().inboxes.len() as u16 {
        let (tell, ask) = (tell.clone(), ask.clone());
        node.shared()
            .task(worker, move |there| drop(tell.send(ask(there))));
    }
    drop(tell);
    told.into_iter().collect()
}

/// Announces a shutdown without transferring leaderships, to show how the other nodes react.
fn announce_shutdown(node: &TestNode) {
    of_all_workers(node, ringfort_node::forward::shutdown::announce);
}

/// Waits until all other nodes have released a stopping node.
fn until_released(node: &TestNode) {
    let ends = Instant::now() + DEADLINE;
    let left = || of_all_workers(node, |there| there.forwarding.handshake.unreleased());
    while left().iter().any(|left| *left > 0) {
        assert!(Instant::now() < ends, "it is released");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Regression: commands forwarded in a node's last milliseconds had an unknown outcome.
#[test]
fn commands_after_a_shutdown_announcement_wait_for_the_next_leader() {
    const BEFORE: usize = 500;
    let nodes = with_leaders();
    let (mut before, mut after) = (nodes[1].client(), nodes[1].client());
    let key = key_led_by(&nodes[0], &mut after);
    let command = format!("INCR {key}");
    assert_eq!(before.ask(&format!("SET {key} 0")), "+OK");
    let read_bytes = || nodes[1].shared().stats.sum(|worker| &worker.input_bytes);
    let read_before = read_bytes();
    before.send(&vec![command.as_str(); BEFORE]);
    // Others come between them, so they are not asked all at once.
    let all_bytes = read_before + (BEFORE * (command.len() + 2)) as u64;
    let nothing_waits = |there: &mut Worker| {
        let clients = there.cx.shared.clients.all();
        clients.iter().all(|client| client.buffer_bytes().0 == 0)
    };
    let ends = Instant::now() + DEADLINE;
    while read_bytes() < all_bytes || of_all_workers(&nodes[1], nothing_waits).contains(&false) {
        assert!(Instant::now() < ends, "all are asked");
    }
    announce_shutdown(&nodes[0]);
    for count in 1..=BEFORE {
        assert_eq!(before.reply(), format!(":{count}"));
    }
    until_released(&nodes[0]);
    // The node is still the leader, and would answer.
    let began = Instant::now();
    let waiting = std::thread::spawn(move || (after.ask(&command), began.elapsed()));
    std::thread::sleep(Duration::from_millis(300));
    let read = nodes[0].client().ask(&format!("GET {key}"));
    assert_eq!(read, BEFORE.to_string());
    nodes[0].hand_over();
    let (reply, took) = waiting.join().expect("a reply");
    assert_eq!(reply, format!(":{}", BEFORE + 1));
    assert!(took >= Duration::from_millis(300), "{took:?}");
}

#[test]
fn a_stopping_node_is_given_no_leadership() {
    let nodes = with_leaders();
    announce_shutdown(&nodes[1]);
    until_released(&nodes[1]);
    let had = nodes[1].led();
    order_all(&nodes[0], nodes[1].shared().node_id().0 as u64);
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(nodes[1].led(), had);
    nodes[0].hand_over();
    assert_eq!(nodes[1].led(), had);
}

/// Sends pipelined increments until the connection closes. Returns the last acknowledged count.
fn count_to_the_end(mut client: TestClient, key: &str) -> u64 {
    const TOGETHER: u64 = 4;
    let commands = format!("INCR {key}\r\n").repeat(TOGETHER as usize);
    let mut count = 0;
    while client.try_send(commands.as_bytes()) {
        for nth in 0..TOGETHER {
            let Some(reply) = client.try_reply() else {
                assert_eq!(nth, 0, "some of what was sent together was answered");
                return count;
            };
            count += 1;
            assert_eq!(reply, format!(":{count}"));
        }
    }
    count
}

/// Regression: connections were cut between a command and its reply.
#[test]
fn clients_of_a_stopping_node_get_every_reply_before_the_close() {
    let mut nodes = with_leaders();
    let count = |number: usize| {
        let (client, key) = (nodes[0].client(), format!("count:{number}"));
        std::thread::spawn(move || (count_to_the_end(client, &key), key))
    };
    let counting: Vec<_> = (0..12).map(count).collect();
    std::thread::sleep(Duration::from_millis(200));
    nodes[0].hand_over();
    nodes.remove(0).end();
    let mut client = nodes[0].client();
    for thread in counting {
        let (count, key) = thread.join().expect("no error");
        assert!(count > 0);
        assert_eq!(client.ask(&format!("GET {key}")), count.to_string());
    }
}

/// Regression: a silent connection to the peer port blocked the shutdown forever, because its
/// handshake held a sender to the workers.
#[test]
fn a_handshake_under_way_does_not_hold_up_the_end() {
    let mut nodes = three_with_separate_groups([1, 1, 2]);
    let silent = std::net::TcpStream::connect(("127.0.0.1", nodes[0].peer_port));
    let silent = silent.expect("a node that listens");
    std::thread::sleep(Duration::from_millis(100));
    let (mut node, (tell, told)) = (nodes.remove(0), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        node.end();
        let _ = tell.send(());
    });
    told.recv_timeout(DEADLINE).expect("a node that ends");
    drop(silent);
}

/// Orders a node to transfer all its leaderships, as the controller would.
fn order_all(from: &TestNode, to: u64) {
    let node = from.shared().node_id();
    of_all_workers(from, move |there| {
        for report in raft::meta::ReplicaReports::of(&there.cx).groups {
            let Some(led) = report.leads else { continue };
            let order = Order {
                to: node,
                group: report.group,
                term: report.term,
                based_on: led.changed,
                task: Task::TransferLeader(ReplicaId(to)),
            };
            // If the target has not caught up, this node stays leader.
            let _ = raft::meta::execute_order(there, &order);
        }
    });
}

#[test]
fn clients_see_no_error_while_the_controller_moves_leaders() {
    let nodes = with_leaders();
    let stop = Arc::new(AtomicBool::new(false));
    let counting = counting(&nodes, 12, &stop);
    let mut moved = 0;
    for round in 0..12 {
        let id = |at: usize| nodes[at].shared().node_id().0 as u64;
        for at in 0..nodes.len() {
            let before = nodes[at].led();
            order_all(&nodes[at], id((at + 1 + round % 2) % nodes.len()));
            std::thread::sleep(Duration::from_millis(60));
            let after = nodes[at].led();
            moved += before.iter().filter(|group| !after.contains(group)).count();
        }
    }
    stop.store(true, Relaxed);
    assert_counted(counting, &mut nodes[0].client());
    assert!(moved > 0);
}

#[test]
fn a_group_whose_transfer_does_not_come_about_goes_on() {
    let mut nodes = with_leaders();
    let mut client = nodes[0].client();
    let gone = nodes[2].shared().node_id().0 as u64;
    nodes.remove(2).end();
    // The transfer target no longer responds.
    order_all(&nodes[0], gone);
    for round in ["1", "2"] {
        for key in keys() {
            assert_eq!(client.ask(&format!("SET {key} {round}")), "+OK");
        }
    }
}

#[test]
fn leadership_is_spread_over_the_other_nodes() {
    let nodes = with_leaders();
    let before = nodes[0].led().len();
    let had: Vec<usize> = nodes.iter().map(|node| node.led().len()).collect();
    nodes[0].hand_over();
    assert_eq!(led_by(&nodes), usize::from(SHARDS));
    let given: Vec<usize> = (1..3).map(|at| nodes[at].led().len() - had[at]).collect();
    assert_eq!(given.iter().sum::<usize>(), before);
    // Each of its workers (at most two) spreads its own leaderships.
    assert!(given[0].abs_diff(given[1]) <= 2, "{given:?}");
}

#[test]
fn a_node_without_a_successor_does_not_wait() {
    let mut nodes = with_leaders();
    nodes.remove(2).end();
    nodes.remove(1).end();
    let deadline = Instant::now() + DEADLINE;
    // On the first attempt the links may not have detected that the peers are gone.
    let is_quick = || {
        let began = Instant::now();
        nodes[0].hand_over();
        began.elapsed() < HANDOVER_TIMEOUT
    };
    while !is_quick() {
        assert!(Instant::now() < deadline);
    }
}
