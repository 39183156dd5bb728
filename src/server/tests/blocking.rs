//! Blocking commands on three nodes wait at their shard's leader, and a disconnected client pops
//! nothing. WAIT counts replicas correctly.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use ringfort_cluster::entry::SEMANTICS_VERSION;
use ringfort_cluster::{slot_of, NodeId};

use ringfort_node::{blocking, Worker};

use super::harness::{
    keys, three_with_separate_groups, until, TestClient, TestNode, DEADLINE, SHARDS,
};

/// A cluster whose first node leads most shards, and a key on that node.
fn with_key() -> (Vec<TestNode>, String) {
    let mut nodes = three_with_separate_groups([1, 2, 1]);
    let mut client = nodes[0].client();
    keys().for_each(|key| assert_eq!(client.ask(&format!("SET {key} 0")), "+OK"));
    assert_eq!(client.ask("FLUSHALL"), "+OK");
    nodes.sort_by_key(|node| std::cmp::Reverse(node.led().len()));
    let led = nodes[0].led();
    let mut shard_of = |key: &String| {
        let slot = client.ask(&format!("CLUSTER KEYSLOT {key}"));
        slot[1..].parse::<u16>().expect("a slot") / (16_384 / SHARDS)
    };
    let key = keys().find(|key| led.contains(&shard_of(key)));
    (nodes, key.expect("a key of each shard"))
}

/// The number of blocked commands on all nodes.
fn all_waiting(nodes: &[TestNode]) -> usize {
    let (tell, told) = std::sync::mpsc::channel();
    for node in nodes {
        for worker in 0..node.shared().inboxes.len() as u16 {
            let tell = tell.clone();
            let count = move |there: &mut Worker| {
                tell.send(there.blocking.waiters.len())
                    .expect("the test waits");
            };
            node.shared().task(worker, count);
        }
    }
    drop(tell);
    told.into_iter().sum()
}

fn until_waiting(nodes: &[TestNode], count: usize) {
    let ends = Instant::now() + DEADLINE;
    while all_waiting(nodes) != count {
        assert!(Instant::now() < ends, "{count} commands wait");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Starts blocking commands in order, each on the given node.
fn waiting(nodes: &[TestNode], order: &[usize], command: &str) -> Vec<TestClient> {
    let before = all_waiting(nodes);
    let begin = |(number, &at): (usize, &usize)| {
        let mut client = nodes[at].client();
        client.send(&[command]);
        until_waiting(nodes, before + number + 1);
        client
    };
    order.iter().enumerate().map(begin).collect()
}

/// The element that a BLPOP got.
#[track_caller]
fn popped(client: &mut TestClient) -> String {
    assert_eq!(client.reply(), "*2");
    client.reply();
    client.reply()
}

#[test]
fn blocked_clients_are_served_in_order_across_nodes() {
    let (nodes, key) = with_key();
    let command = format!("BLPOP {key} 0");
    let mut clients = waiting(&nodes, &[1, 0, 2, 1, 2, 0], &command);
    assert_eq!(nodes[1].client().ask(&format!("RPUSH {key} 0 1 2")), ":3");
    assert_eq!(nodes[2].client().ask(&format!("RPUSH {key} 3 4 5 6")), ":4");
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(popped(client), number.to_string());
    }
    assert_eq!(nodes[0].client().ask(&format!("LLEN {key}")), ":1");
}

#[test]
fn a_wait_goes_on_at_the_next_leader() {
    let (nodes, key) = with_key();
    let command = format!("BLPOP {key} 0");
    let mut clients = waiting(&nodes, &[0, 1, 2], &command);
    nodes[0].hand_over();
    until_waiting(&nodes, 3);
    assert_eq!(nodes[1].client().ask(&format!("RPUSH {key} a b c")), ":3");
    let mut all: Vec<String> = clients.iter_mut().map(popped).collect();
    all.sort_unstable();
    assert_eq!(all, ["a", "b", "c"]);
}

#[test]
fn the_end_of_a_wait_reaches_the_node_where_it_waits() {
    let (nodes, key) = with_key();
    let began = Instant::now();
    let timed_out = nodes[1].client().ask(&format!("BLPOP {key} 0.2"));
    assert_eq!(timed_out, "*-1");
    assert!(began.elapsed() >= Duration::from_millis(200));
    let mut unblocked = nodes[1].client();
    let id = unblocked.ask("CLIENT ID")[1..].to_string();
    unblocked.send(&[&format!("BLPOP {key} 0")]);
    until_waiting(&nodes, 1);
    let unblock = format!("CLIENT UNBLOCK {id} ERROR");
    assert_eq!(nodes[1].client().ask(&unblock), ":1");
    assert!(unblocked.reply().starts_with("-UNBLOCKED"));
    drop(waiting(&nodes, &[0, 1, 2], &format!("BLPOP {key} 0")));
    until_waiting(&nodes, 0);
    assert_eq!(nodes[2].client().ask(&format!("RPUSH {key} a")), ":1");
    assert_eq!(nodes[0].client().ask(&format!("LLEN {key}")), ":1");
}

/// Regression: the leader popped for clients whose node had just closed them, and the jobs were lost.
#[test]
fn what_is_popped_for_clients_that_are_gone_is_put_back_in_order() {
    let (nodes, key) = with_key();
    // These nodes have no topology from which they could learn it.
    for node in &nodes {
        everywhere(node, |worker| {
            (worker.cx.groups.iter_mut()).for_each(|it| it.use_semantics(SEMANTICS_VERSION));
        });
    }
    let node = nodes[1..].iter().position(|it| it.shared().workers() == 1);
    let at = 1 + node.expect("two nodes have one worker");
    let mut producer = nodes[0].client();
    for (pop, push, read) in [
        ("BLPOP # 0", "RPUSH # a b c", "LRANGE # 0 -1"),
        ("BRPOP # 0", "RPUSH # a b c", "LRANGE # 0 -1"),
        (
            "BLMPOP 0 1 # LEFT COUNT 2",
            "RPUSH # a b c",
            "LRANGE # 0 -1",
        ),
        ("BZPOPMAX # 0", "ZADD # 1 a 2 b 3 c", "ZRANGE # 0 -1"),
    ] {
        let [pop, push, read] = [pop, push, read].map(|it| it.replace('#', &key));
        let _consumers = waiting(&nodes, &[at, at], &pop);
        let (pushed, is_pushed) = std::sync::mpsc::channel();
        let (held, is_held) = std::sync::mpsc::channel();
        // The node learns that they are gone before it reads the leader's replies.
        nodes[at].shared().task(0, move |worker| {
            held.send(()).expect("the test waits");
            is_pushed.recv().expect("the test goes on");
            for client in worker.shared.clients.all() {
                blocking::on_disconnect(worker, client.conn().expect("it is open"));
            }
        });
        is_held.recv().expect("the task runs");
        assert_eq!(producer.ask(&push), ":3");
        pushed.send(()).expect("the task waits");
        until("all elements are back", || {
            let count = producer.ask(&read)[1..].parse().expect("an array");
            let left: String = (0..count).map(|_: usize| producer.reply()).collect();
            left == "abc"
        });
        assert_eq!(producer.ask(&format!("DEL {key}")), ":1");
    }
}

/// Sends the commands, half-closes the connection, and reads until EOF.
fn say_and_close(node: &TestNode, commands: &str) -> (TcpStream, String) {
    let stream = TcpStream::connect(("127.0.0.1", node.port)).expect("a node that listens");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    (&stream).write_all(commands.as_bytes()).expect("sent");
    stream.shutdown(Shutdown::Write).expect("half closed");
    let mut heard = String::new();
    (&stream).read_to_string(&mut heard).expect("an end");
    (stream, heard)
}

/// As in Redis, a half-closed client is dropped if its command blocks, and answered otherwise.
#[test]
fn a_client_that_has_closed_its_side_does_not_wait_and_hears_what_is_there() {
    let (nodes, key) = with_key();
    for node in &nodes {
        let there = format!("RPUSH {key} a\r\nBLPOP {key} 0\r\nPING\r\n");
        let heard = say_and_close(node, &there).1;
        assert!(heard.ends_with("\r\n$1\r\na\r\n+PONG\r\n"), "{heard:?}");
        let nothing = format!("DEL {key}\r\nBLPOP {key} 0\r\nSET {key} 1\r\n");
        assert_eq!(say_and_close(node, &nothing).1, ":0\r\n");
        assert_eq!(all_waiting(&nodes), 0);
        assert_eq!(node.client().ask(&format!("EXISTS {key}")), ":0");
    }
}

/// Runs a task on all workers of a node.
fn everywhere(node: &TestNode, task: fn(&mut Worker)) {
    for worker in 0..node.shared().inboxes.len() as u16 {
        node.shared().task(worker, task);
    }
}

/// Regression: a stale waiter stayed in the leader's queue and consumed the next element.
fn takes_nothing_after(nodes: &[TestNode], key: &str, befalls: fn(&mut Worker)) -> TestClient {
    let mut waiting = waiting(nodes, &[1], &format!("BLPOP {key} 0"));
    everywhere(&nodes[1], befalls);
    until_waiting(nodes, 0);
    assert_eq!(nodes[2].client().ask(&format!("RPUSH {key} a")), ":1");
    assert_eq!(nodes[2].client().ask(&format!("LLEN {key}")), ":1");
    waiting.remove(0)
}

#[test]
fn a_waiter_of_a_lost_node_pops_nothing() {
    let (nodes, key) = with_key();
    takes_nothing_after(&nodes, &key, ringfort_node::testing::cut_off);
}

#[test]
fn an_abandoned_waiter_pops_nothing() {
    let (nodes, key) = with_key();
    // A leader exists, but has not answered the command sent to another node.
    let lose_sight_of_leaders = |worker: &mut Worker| {
        for shard in &mut worker.cx.groups {
            let nodes = &mut shard.standing.nodes;
            nodes.iter_mut().for_each(|(_, node)| *node = NodeId(99));
        }
    };
    let mut client = takes_nothing_after(&nodes, &key, lose_sight_of_leaders);
    assert!(client.reply().starts_with("-UNKNOWN "));
}

#[test]
fn keys_of_several_nodes_are_waited_for_together() {
    let (nodes, key) = with_key();
    let others: Vec<String> = keys().collect();
    let command = format!("BLPOP {} {key}", others.join(" "));
    let mut pusher = nodes[2].client();
    for (number, other) in others.iter().enumerate().take(12) {
        let mut client = nodes[number % 3].client();
        client.send(&[&format!("{command} 0")]);
        std::thread::sleep(Duration::from_millis(20));
        assert_eq!(pusher.ask(&format!("RPUSH {other} {number}")), ":1");
        assert_eq!(client.reply(), "*2");
        assert_eq!(
            [client.reply(), client.reply()],
            [other.clone(), number.to_string()]
        );
    }
    let began = Instant::now();
    assert_eq!(nodes[0].client().ask(&format!("{command} 0.2")), "*-1");
    assert!(began.elapsed() >= Duration::from_millis(200));
    until_waiting(&nodes, 0);
    assert_eq!(pusher.ask(&format!("RPUSH {key} a")), ":1");
    assert_eq!(pusher.ask(&format!("LLEN {key}")), ":1");
}

const HOUR_US: u64 = 3_600_000_000;

/// Makes leaders reserve data for the first blocked client until [`release_reservations`], so that
/// the order does not depend on how fast that client's node comes for it.
fn hold_reservations(nodes: &[TestNode]) {
    let hold = |worker: &mut Worker| worker.blocking.waiters.reservations.reset(HOUR_US);
    nodes.iter().for_each(|node| everywhere(node, hold));
}

fn release_reservations(nodes: &[TestNode]) {
    let release = |worker: &mut Worker| worker.blocking.waiters.reservations.reset(0);
    nodes.iter().for_each(|node| everywhere(node, release));
}

/// Clients that blocked later used to overtake a client with keys on several nodes: BLMOVE missed
/// its WRONGTYPE error, and the second of two BLPOPs got the first one's element.
#[test]
fn clients_blocked_on_several_nodes_are_served_in_arrival_order() {
    let (nodes, key) = with_key();
    let mut pusher = nodes[2].client();
    let shard_of = |key: &str| slot_of(key.as_bytes()).0 / (16_384 / SHARDS);
    let others = keys().filter(|other| shard_of(other) != shard_of(&key));
    for (number, other) in others.enumerate().take(8) {
        assert_eq!(pusher.ask(&format!("SET {other} string")), "+OK");
        hold_reservations(&nodes);
        let mut mover = nodes[number % 3].client();
        mover.send(&[&format!("BLMOVE {key} {other} LEFT LEFT 0")]);
        until_waiting(&nodes, 1);
        let mut popper = nodes[(number + 1) % 3].client();
        popper.send(&[&format!("BLPOP {key} 0")]);
        until_waiting(&nodes, 2);
        assert_eq!(pusher.ask(&format!("RPUSH {key} {number}")), ":1");
        assert!(mover.reply().starts_with("-WRONGTYPE "), "{other}");
        release_reservations(&nodes);
        assert_eq!(popped(&mut popper), number.to_string());
        until_waiting(&nodes, 0);

        assert_eq!(pusher.ask(&format!("DEL {other}")), ":1");
        hold_reservations(&nodes);
        let command = format!("BLPOP {key} {other} 0");
        let waits = |at: usize| {
            let mut client = nodes[(number + at) % 3].client();
            client.send(&[&command]);
            // It has one probe in each shard.
            until_waiting(&nodes, 2 * (at + 1));
            client
        };
        let [mut first, mut second] = [0, 1].map(waits);
        let push = format!("RPUSH {other} second");
        pusher.send(&["MULTI", &push, &format!("RPUSH {key} first"), "EXEC"]);
        let answers = [(); 6].map(|()| pusher.reply());
        assert_eq!(answers, ["+OK", "+QUEUED", "+QUEUED", "*2", ":1", ":1"]);
        assert_eq!(popped(&mut first), "first", "{other}");
        release_reservations(&nodes);
        assert_eq!(popped(&mut second), "second", "{other}");
        // Their other probes are cancelled a moment later, and must not count in the next round.
        until_waiting(&nodes, 0);
    }
}

#[test]
fn wait_counts_the_replicas_that_have_a_write() {
    let (mut nodes, key) = with_key();
    let mut client = nodes[0].client();
    assert_eq!(client.ask(&format!("SET {key} 1")), "+OK");
    assert_eq!(client.ask("WAIT 2 0"), ":2");
    let mut other = nodes[1].client();
    assert_eq!(other.ask(&format!("SET {key} 2")), "+OK");
    assert_eq!(other.ask("WAIT 2 5000"), ":2");
    nodes.remove(2).end();
    assert_eq!(client.ask(&format!("SET {key} 3")), "+OK");
    let began = Instant::now();
    assert_eq!(client.ask("WAIT 2 300"), ":1");
    assert!(began.elapsed() >= Duration::from_millis(300));
    assert_eq!(client.ask("WAIT 1 0"), ":1");
}
