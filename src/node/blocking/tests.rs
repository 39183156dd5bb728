//! Blocking commands on one worker, with turns that end at awkward moments.

pub(crate) mod random;
pub(crate) mod streams;

use super::wait_queues::BlockingKey;
use crate::context::Dispatcher;
use crate::forward::unblock::UnblockReason;
use crate::request::target::ReplyTo;
use crate::testing::{key_in, Alone, FakeClient};
use crate::worker::Worker;
use ringfort_cluster::GroupId;
use ringfort_commands::blocking::BlockingType;
use ringfort_commands::registry;
use ringfort_protocol::OwnedArgs;

pub fn start() -> (tempfile::TempDir, Alone) {
    let dir = tempfile::tempdir().unwrap();
    let alone = Alone::with_two_groups(dir.path(), "everysec");
    (dir, alone)
}

/// Pushes to a list without running the blocked commands after the push.
fn push_unseen(worker: &mut Worker, key: &str, elements: &[&str]) {
    let args = OwnedArgs::new(["RPUSH", key].iter().chain(elements));
    let place = worker.cx.place(worker.cx.group_of(key.as_bytes()));
    let (push, group) = (
        registry().find(b"RPUSH").unwrap(),
        &mut worker.cx.groups[place],
    );
    let was_idle = group.is_idle();
    let asked = group.queue_write(0, &args.as_args(), push, None, ReplyTo::NOBODY);
    worker.mark_dirty(place, was_idle, asked.unwrap());
}

/// A turn that ends while blocked commands are being run can run them too. That lost an element.
#[test]
fn a_command_started_twice_takes_one_element() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let mut waiting = FakeClient::of(worker);
    waiting.send(worker, &["BLPOP", "queue", "0"]);
    worker.flush();
    let group = worker.cx.group_of(b"queue");
    let at = BlockingKey {
        group,
        database: 0,
        key: (*b"queue").into(),
    };
    push_unseen(worker, "queue", &["a", "b"]);
    for _ in 0..2 {
        super::with_waiters(worker, |it, _| {
            it.expect_elements(&at, BlockingType::List, 2)
        });
    }
    worker.flush();
    assert_eq!(waiting.heard(worker), "*2 $5 queue $1 a ");
    let mut other = FakeClient::of(worker);
    other.send(worker, &["LRANGE", "queue", "0", "-1"]);
    worker.flush();
    assert_eq!(other.heard(worker), "*1 $1 b ");
}

#[test]
fn a_multi_group_command_is_served_by_the_group_that_gets_data() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let keys = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let mut waiting = FakeClient::of(worker);
    waiting.send(worker, &["BLPOP", &keys[0], &keys[1], "0"]);
    worker.flush();
    let first = super::multi_group::MULTI_GROUP_BIT | 1;
    super::with_multi_group(worker, |waits| waits.try_run(first));
    worker.flush();
    push_unseen(worker, &keys[1], &["a"]);
    // The group notifies the connection's worker, which runs the whole command.
    crate::testing::settle(worker);
    let taken = format!("*2 ${} {} $1 a ", keys[1].len(), keys[1]);
    assert_eq!(waiting.heard(worker), taken);
}

/// A later command of the same turn took the only element, and the first client stayed blocked.
#[test]
fn available_data_goes_to_the_first_command_of_a_turn() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let [mut first, mut second] = [(); 2].map(|()| FakeClient::of(worker));
    second.send(worker, &["RPUSH", "queue", "a"]);
    worker.flush();
    assert_eq!(second.heard(worker), ":1 ");
    first.send(worker, &["BLPOP", "queue", "0"]);
    second.send(worker, &["LPOP", "queue"]);
    worker.flush();
    assert_eq!(first.heard(worker), "*2 $5 queue $1 a ");
    assert_eq!(second.heard(worker), "$-1 ");
}

/// The last client took the element of the second, which stayed blocked, and left the one that had woken it.
#[test]
fn a_client_that_a_move_wakes_comes_after_those_that_were_ready() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let [mut mover, mut second, mut last, mut pusher] = [(); 4].map(|()| FakeClient::of(worker));
    mover.send(worker, &["BRPOPLPUSH", "{k}1", "{k}3", "0"]);
    second.send(worker, &["BLPOP", "{k}2", "0"]);
    last.send(worker, &["BLPOP", "{k}2", "{k}3", "0"]);
    crate::testing::settle(worker);
    let script = "redis.call('LPUSH', KEYS[1], 'a') redis.call('LPUSH', KEYS[2], 'b')";
    pusher.send(worker, &["EVAL", script, "2", "{k}1", "{k}2"]);
    crate::testing::settle(worker);
    assert_eq!(mover.heard(worker), "$1 a ");
    assert_eq!(second.heard(worker), "*2 $4 {k}2 $1 b ");
    assert_eq!(last.heard(worker), "*2 $4 {k}3 $1 a ");
}

/// A command was skipped forever once one of its keys held another type, even when its other keys
/// got data. Redis replies with the error.
#[test]
fn a_wrong_type_is_reported_once_another_key_has_data() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let [mut first, mut second, mut other] = [(); 3].map(|()| FakeClient::of(worker));
    first.send(worker, &["BLPOP", "{k}1", "{k}2", "0"]);
    second.send(worker, &["BLPOP", "{k}2", "0"]);
    worker.flush();
    other.send(worker, &["SET", "{k}1", "x"]);
    worker.flush();
    // This push fails, so no client is unblocked.
    other.send(worker, &["RPUSH", "{k}1", "a"]);
    worker.flush();
    assert_eq!([first.heard(worker), second.heard(worker)], ["", ""]);
    other.send(worker, &["RPUSH", "{k}2", "a"]);
    worker.flush();
    assert!(first.heard(worker).starts_with("-WRONGTYPE "));
    assert_eq!(second.heard(worker), "*2 $4 {k}2 $1 a ");
}

/// Regression: BRPOP returned nil beside an element that was reserved for a command which had been served elsewhere.
#[test]
fn a_command_times_out_only_if_its_keys_are_empty() {
    let (_dir, mut alone) = start();
    let worker = &mut alone.worker;
    let mut client = FakeClient::of(worker);
    push_unseen(worker, "queue", &["a"]);
    worker.flush();
    let key = BlockingKey::new(worker.cx.group_of(b"queue"), 0, (*b"queue").into());
    let reservations = &mut worker.blocking.waiters.reservations;
    reservations.reset(u64::MAX);
    reservations.reserve(key, 1, worker.cx.monotonic());
    let time_out = |worker: &mut Worker, client: &FakeClient| {
        super::unblock_client(worker, client.conn.key(), UnblockReason::TimeoutIfEmpty);
        crate::testing::settle(worker);
        client.heard(worker)
    };
    client.send(worker, &["BRPOP", "queue", "0.01"]);
    assert_eq!(time_out(worker, &client), "");
    worker.blocking.waiters.reservations.reset(0);
    let now = worker.cx.monotonic();
    super::on_cycle(worker, now);
    crate::testing::settle(worker);
    assert_eq!(client.heard(worker), "*2 $5 queue $1 a ");
    client.send(worker, &["BRPOP", "queue", "0.01"]);
    assert_eq!(time_out(worker, &client), "*-1 ");
}

/// Regression: only the first BLMOVE ran in the entry of the push.
#[test]
fn a_chain_of_moves_is_served_before_the_next_command() {
    const STAGES: usize = 300;
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let mut clients = Vec::from_iter((0..=STAGES).map(|_| FakeClient::of(worker)));
    for (stage, mover) in clients[..STAGES].iter_mut().enumerate() {
        let [from, to] = [stage, stage + 1].map(|it| it.to_string());
        mover.send(worker, &["BLMOVE", &from, &to, "RIGHT", "LEFT", "0"]);
    }
    worker.flush();
    let producer = &mut clients[STAGES];
    producer.send(worker, &["RPUSH", "0", "job"]);
    producer.send(worker, &["LPOP", &STAGES.to_string()]);
    crate::testing::settle(worker);
    assert_eq!(producer.heard(worker), ":1 $3 job ");
}
