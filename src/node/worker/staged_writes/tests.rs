//! Writes that a thread has put together, as the worker takes them.

use std::sync::Arc;

use ringfort_cluster::GroupId;
use ringfort_commands::acl::User;

use super::*;
use crate::metrics::stats::WorkerStats;
use crate::reply::io::Slice;
use crate::testing::{key_in, requests, Alone, FakeClient};

/// A thread of a worker, as its connections see it.
struct AsyncWrite {
    turn: ThreadTurn,
    thread: ReadingThread,
}

impl AsyncWrite {
    fn of(worker: &Worker) -> Self {
        let stats = WorkerStats::new([]);
        Self {
            turn: ThreadTurn::new(&worker.cx.reader),
            thread: ReadingThread::new(worker.shared.clone(), stats, 1),
        }
    }

    /// Returns how many of the commands were staged in the thread's turn.
    fn put(&mut self, worker: &Worker, caller: &mut FakeClient, lines: &[&str]) -> usize {
        let (input, spans, mut requests) = requests(worker, lines);
        worker.host.knows_user(&mut caller.session);
        caller.session.is_changed = false;
        let client = worker.cx.shared.clients.get(caller.session.id).unwrap();
        let mut asking = Requester {
            session: &mut caller.session,
            conn: caller.conn.key(),
            client: &client,
            slice: &mut Slice::default(),
            out: &mut Vec::new(),
            tail: None,
        };
        let part = PipelinePart {
            input: &input,
            spans: &spans,
            requests: &mut requests,
        };
        self.turn.put(&mut asking, &part, 0, &mut self.thread)
    }
}

#[test]
fn each_client_is_answered_in_the_order_in_which_it_has_asked() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let [mut ann, mut ben, mut eve] = [(); 3].map(|()| FakeClient::of(worker));
    let mut async_write = AsyncWrite::of(worker);
    // Commands that need the worker are not staged.
    let [here, there] = ["here", "there"].map(String::from);
    let [set, add, get] = [
        format!("SET {here} 1"),
        format!("INCR {there}"),
        format!("GET {here}"),
    ];
    ann.send(worker, &["INCR", &here]);
    assert_eq!(
        async_write.put(worker, &mut ann, &[&add, &set, &add, &get]),
        3
    );
    assert_eq!(
        async_write.put(worker, &mut ben, &[&add, "MSET a 1 b 2"]),
        1
    );
    assert_eq!(async_write.put(worker, &mut eve, &[&add]), 1);
    assert_eq!(async_write.put(worker, &mut ann, &[&add]), 1);
    assert_eq!(ann.heard(worker), "");
    // One client has disconnected.
    worker.cx.io.close(eve.conn);
    async_write.turn.submit(worker);
    assert!(async_write.turn.is_empty());
    ann.send(worker, &["INCR", &here]);
    worker.flush();
    assert_eq!(ann.heard(worker), ":1 :1 +OK :2 :5 :2 ");
    assert_eq!(ben.heard(worker), ":3 ");
    // The next turn reuses this one's buffers, but none of its state.
    assert_eq!(async_write.put(worker, &mut ben, &[&add]), 1);
    async_write.turn.submit(worker);
    worker.flush();
    assert_eq!(ben.heard(worker), ":6 ");
    alone.stop();
    let mut again = Alone::start(dir.path(), "everysec");
    let mut reader = FakeClient::of(&mut again.worker);
    reader.send(&mut again.worker, &["MGET", &here, &there]);
    assert_eq!(reader.heard(&mut again.worker), "*2 $1 2 $1 6 ");
    again.stop();
}

#[test]
fn between_groups_a_write_is_staged_only_behind_others_for_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::with_two_groups(dir.path(), "none");
    let worker = &mut alone.worker;
    let (mut ann, mut async_write) = (FakeClient::of(worker), AsyncWrite::of(worker));
    let keys = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let [here, there] = keys.each_ref().map(|key| format!("INCR {key}"));
    assert_eq!(async_write.put(worker, &mut ann, &[&here]), 0);
    ann.send(worker, &["INCR", &keys[0]]);
    assert_eq!(async_write.put(worker, &mut ann, &[&there]), 0);
    assert_eq!(async_write.put(worker, &mut ann, &[&here, &there]), 0);
    assert_eq!(async_write.put(worker, &mut ann, &[&here, &here]), 2);
    async_write.turn.submit(worker);
    worker.flush();
    assert_eq!(ann.heard(worker), ":1 :2 :3 ");
    alone.stop();
}

#[test]
fn they_join_a_group_whose_turn_has_begun_and_waits() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let [mut ann, mut ben] = [(); 2].map(|()| FakeClient::of(worker));
    let mut async_write = AsyncWrite::of(worker);
    // As when earlier entries are still being replicated.
    worker.cx.turn.is_held = true;
    ben.send(worker, &["APPEND", "k", "b"]);
    assert_eq!(
        async_write.put(worker, &mut ann, &["APPEND k an", "APPEND k n"]),
        2
    );
    async_write.turn.submit(worker);
    ben.send(worker, &["APPEND", "k", "en"]);
    worker.cx.turn.is_held = false;
    worker.flush();
    assert_eq!(ann.heard(worker), ":3 :4 ");
    assert_eq!(ben.heard(worker), ":1 :6 ");
    alone.stop();
}

#[test]
fn what_may_not_run_is_refused_one_by_one_and_the_next_ones_go_to_the_worker_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let mut ann = FakeClient::of(worker);
    let mut async_write = AsyncWrite::of(worker);
    let lines = ["SET k 1", "GETDEL k", "SET k 2"];
    ann.send(worker, &["SET", "other", "1"]);
    worker.flush();
    assert_eq!(ann.heard(worker), "+OK ");
    assert_eq!(async_write.put(worker, &mut ann, &lines), 3);
    let settings = [("maxmemory", "1"), ("maxmemory-policy", "noeviction")];
    worker.cx.shared.settings.set(&settings).unwrap();
    async_write.turn.submit(worker);
    worker.flush();
    let refusal = "-OOM command not allowed when used memory > 'maxmemory'. ";
    assert_eq!(ann.heard(worker), format!("{refusal}$-1 {refusal}"));
    for _ in 0..BACKOFF_WRITES {
        assert_eq!(async_write.put(worker, &mut ann, &lines), 0);
    }
    assert_eq!(async_write.put(worker, &mut ann, &lines[1..2]), 1);
    async_write.turn.submit(worker);
    worker.flush();
    assert_eq!(ann.heard(worker), "$-1 ");
    alone.stop();
}

/// This path bypasses the worker, so it must reject a session that the worker has to check.
#[test]
fn a_user_writes_what_his_rights_allow_and_nobody_while_clients_are_paused() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let mut ann = FakeClient::of(worker);
    let mut async_write = AsyncWrite::of(worker);
    let lines = ["SET own:1 1", "SET other 1"];
    worker.host.knows_user(&mut ann.session);
    let user = User::from_rules(b"ann", b"on nopass +@all ~own:*");
    ann.session.speak_as(&Arc::new(user));
    assert_eq!(async_write.put(worker, &mut ann, &lines), 1);
    async_write.turn.submit(worker);
    worker.flush();
    assert_eq!(ann.heard(worker), "+OK ");
    ann.send(worker, &["CLIENT", "PAUSE", "10000", "WRITE"]);
    assert_eq!(ann.heard(worker), "+OK ");
    assert_eq!(async_write.put(worker, &mut ann, &lines), 0);
    alone.stop();
}
