//! Single decisions of a sender. The simulator covers their combinations.

use ringfort_cluster::ReplicaId;

use super::*;
use crate::request::identity::{tag_of_request, SKIPPED};
use crate::request::target::{Seq, Waiter};

const LEADER: NodeId = NodeId(2);

#[derive(Default)]
struct View {
    now: Monotonic,
    restarted_at: Epoch,
    remote_replicas: Option<Vec<(ReplicaId, NodeId)>>,
}

impl ForwardView for View {
    fn now(&self) -> Monotonic {
        self.now
    }

    fn wall_ms(&self) -> u64 {
        1_000_000
    }

    fn wait_us(&self) -> u64 {
        2_000_000
    }

    fn leads(&self, _: GroupId) -> bool {
        false
    }

    fn is_deposed(&self, _: GroupId) -> bool {
        false
    }

    fn is_drained(&self, _: GroupId) -> bool {
        true
    }

    fn leader(&self, _: GroupId) -> Option<NodeId> {
        Some(LEADER)
    }

    fn remote_replicas(&self, _: GroupId) -> Option<&[(ReplicaId, NodeId)]> {
        self.remote_replicas.as_deref()
    }

    fn group_of_request(&self, request: u64) -> GroupId {
        GroupId(tag_of_request(request).into())
    }

    fn restarted_at(&self, _: GroupId) -> Epoch {
        self.restarted_at
    }

    fn has_link(&self, _: NodeId) -> bool {
        true
    }
}

fn sender() -> Forwarding {
    let mut forwarding = Forwarding::new(1);
    forwarding.set_can_reply(LEADER, true);
    forwarding
}

fn submit(forwarding: &mut Forwarding, line: &str, view: &View) {
    submit_from(forwarding, 0, line, view);
}

fn submit_from(forwarding: &mut Forwarding, conn: u32, line: &str, view: &View) {
    let (args, seq, uses) = (OwnedArgs::new(line.split(' ')), Seq(0), 0);
    let target = ReplyTo {
        waiter: Waiter::Client {
            conn,
            uses,
            seq,
            is_one_group: false,
            follows: false,
        },
        ..ReplyTo::NOBODY
    };
    forwarding.send_or_hold(
        &Invocation::internal(args.as_args(), 0),
        GroupId(0),
        target,
        view,
    );
}

/// Retries the held commands. Returns the last request that was sent, or the error for the client.
fn next_request(forwarding: &mut Forwarding, view: &View) -> Result<Option<u64>, &'static str> {
    let mut queue = forwarding.take_queue(GroupId(0), view).unwrap_or_default();
    forwarding.retry_first(&mut queue, false, view);
    let mut last = None;
    while let Some(action) = forwarding.take_action() {
        match action {
            ForwardAction::Send { request, .. } => last = Some(request),
            ForwardAction::Own { head, .. } => last = Some(head.request),
            ForwardAction::Fail(_, text) => return Err(text),
            _ => {}
        }
    }
    Ok(last)
}

/// Regression: the write was applied again, after a later one had overwritten it.
#[test]
fn a_write_without_a_record_is_sent_again_unless_its_group_has_restarted_since() {
    for (before, after, is_sent) in [(0, 0, true), (5, 5, true), (0, 5, false), (5, 9, false)] {
        let (mut forwarding, mut view) = (sender(), View::default());
        view.restarted_at = Epoch(before);
        submit(&mut forwarding, "SET key old", &view);
        let request = next_request(&mut forwarding, &view).unwrap().unwrap();
        assert_eq!(forwarding.sent(request).unwrap().0.restarted_at.0, before);
        forwarding.on_node_lost(LEADER, &view);
        view.restarted_at = Epoch(after);
        let settle = next_request(&mut forwarding, &view).unwrap().unwrap();
        forwarding.on_reply(settle, b"=\0\0\0\0\0\0\0\0N", &view);
        let expected = if is_sent { Ok(true) } else { Err(UNKNOWN) };
        let next = next_request(&mut forwarding, &view);
        assert_eq!(next.map(|it| it.is_some()), expected, "{before}, {after}");
    }
}

/// Regression: the leader had answered the first write without logging it, and the reply was lost. The write was sent
/// again, and took effect after the second.
#[test]
fn a_write_without_a_record_is_not_sent_again_after_one_that_must_follow_it() {
    for (first, (conn, second), is_applied, is_sent) in [
        ("SET a 1", (0, "INCR a"), true, false),
        ("DEL a b", (0, "SET b 1"), true, false),
        ("SET job 1", (0, "LPUSH queue job"), true, false),
        ("SET a 1", (0, "FLUSHALL"), true, false),
        ("FLUSHALL", (0, "SET a 1"), true, false),
        ("SET a 1", (0, "INCR a"), false, true),
        ("SET a 1", (0, "INCR b"), true, false),
        // These may have waited for a lock or an element.
        ("SET a 1", (1, "LPUSH queue job"), true, true),
        ("BLPOP a 0", (1, "FLUSHALL"), true, true),
        ("SET a 1", (1, "RF.DELEGATE RENAME b c"), true, true),
        ("SET a 1", (1, "INCR a"), true, true),
    ] {
        let (mut forwarding, view) = (sender(), View::default());
        submit(&mut forwarding, first, &view);
        submit_from(&mut forwarding, conn, second, &view);
        forwarding.on_node_lost(LEADER, &view);
        let settle = next_request(&mut forwarding, &view).unwrap().unwrap();
        let later: &[u8] = if is_applied {
            b"A\x04\0\0\0:1\r\n"
        } else {
            b"N"
        };
        forwarding.on_reply(settle, &[b"=\0\0\0\0\0\0\0\0N", later].concat(), &view);
        let expected = if is_sent { Ok(true) } else { Err(REFUSAL_LOST) };
        let next = next_request(&mut forwarding, &view);
        assert_eq!(next.map(|it| it.is_some()), expected, "{first}; {second}");
    }
}

/// Regression: on a node whose clock was behind, a GET missed the INCR before it in its pipeline.
#[test]
fn a_read_that_ran_after_a_skipped_write_is_repeated_after_it() {
    let (mut forwarding, view) = (sender(), View::default());
    let [before, write, after] = ["GET other", "INCR key", "GET key"].map(|line| {
        submit(&mut forwarding, line, &view);
        next_request(&mut forwarding, &view).unwrap().unwrap()
    });
    assert!(forwarding.on_reply(write, SKIPPED, &view).is_none());
    assert!(forwarding.on_reply(before, b"$-1\r\n", &view).is_some());
    assert!(forwarding.on_reply(after, b"$-1\r\n", &view).is_none());
    let settle = next_request(&mut forwarding, &view).unwrap().unwrap();
    forwarding.on_reply(settle, b"=\0\0\0\0\0\0\0\0", &view);
    let queue = forwarding.take_queue(GroupId(0), &view).unwrap();
    let names = queue.iter().map(|it| it.command.command.command.name);
    assert_eq!(names.collect::<Vec<_>>(), ["INCR", "GET"]);
}

/// Regression: the client got no reply, and its connection stayed open.
#[test]
fn a_blocked_command_that_its_leader_has_cancelled_is_sent_again() {
    let (mut forwarding, view) = (sender(), View::default());
    submit(&mut forwarding, "BRPOP queue 0", &view);
    let first = next_request(&mut forwarding, &view).unwrap().unwrap();
    assert!(forwarding.on_reply(first, b"", &view).is_none());
    let second = next_request(&mut forwarding, &view).unwrap();
    assert!(second.is_some_and(|second| second != first));
}

#[test]
fn after_a_stall_a_blocking_command_waits_until_the_sockets_have_been_read() {
    let (mut forwarding, mut view) = (sender(), View::default());
    forwarding.tick(&view);
    view.now = Monotonic(3_000_000);
    submit(&mut forwarding, "BRPOP queue 0", &view);
    for _ in 0..2 {
        assert_eq!(next_request(&mut forwarding, &view), Ok(None));
        // Further stalls do not delay it again.
        view.now = view.now.plus_us(500_000);
        forwarding.tick(&view);
    }
    assert!(next_request(&mut forwarding, &view).unwrap().is_some());
}

/// Regression: after a refusal without a hint, the commands went to the leader that had just been
/// replaced, and waited there for another 600 ms.
#[test]
fn a_leader_that_has_fallen_silent_is_not_guessed_again() {
    let (mut forwarding, nodes) = (Forwarding::new(1), [1, 2, 3].map(NodeId));
    let view = View {
        remote_replicas: Some([1, 2, 3].map(ReplicaId).into_iter().zip(nodes).collect()),
        ..View::default()
    };
    nodes
        .iter()
        .for_each(|it| forwarding.set_can_reply(*it, true));
    submit(&mut forwarding, "SET key value", &view);
    let request = next_request(&mut forwarding, &view).unwrap().unwrap();
    assert_eq!(forwarding.sent[&request].to, nodes[0]);
    let probe = forwarding.request_of(GroupId(0), PROBE).request;
    forwarding.on_not_leader(probe, Some(nodes[2]), &view);
    let settle = next_request(&mut forwarding, &view).unwrap().unwrap();
    forwarding.on_reply(settle, b"=\0\0\0\0\0\0\0\0N", &view);
    let request = next_request(&mut forwarding, &view).unwrap().unwrap();
    assert_eq!(forwarding.sent[&request].to, nodes[2]);
    forwarding.on_not_leader(request, None, &view);
    assert_eq!(forwarding.next_node(GroupId(0), &view), Some(nodes[1]));
}

/// Regression: a leader closed for a join and refused a command, but kept the delegated transaction after it. That one
/// waited for the lock of a transaction whose next step was held behind the refused command, without a time limit.
#[test]
fn held_commands_do_not_wait_indefinitely_for_a_refusal() {
    let (mut forwarding, view) = (sender(), View::default());
    let [refused, _kept] = ["SET a 1", "RF.DELEGATE RENAME b c"].map(|line| {
        submit(&mut forwarding, line, &view);
        next_request(&mut forwarding, &view).unwrap().unwrap()
    });
    forwarding.on_not_leader(refused, Some(LEADER), &view);
    let settle = (0..10).find_map(|_| {
        forwarding.tick(&view);
        next_request(&mut forwarding, &view).unwrap()
    });
    let settle = settle.expect("the session is settled");
    forwarding.on_reply(settle, b"=\0\0\0\0\0\0\0\0N", &view);
    let queue = forwarding.take_queue(GroupId(0), &view).unwrap();
    let names = queue.iter().map(|it| it.command.command.command.name);
    assert_eq!(names.collect::<Vec<_>>(), ["SET", "RF.DELEGATE"]);
}

/// Regression: a command that waited for a lock got CLUSTERDOWN at its second division, and a read at its first transfer.
#[test]
fn time_at_a_leader_does_not_count_as_a_wait_for_one() {
    let (mut forwarding, mut view) = (sender(), View::default());
    submit(&mut forwarding, "GET locked", &view);
    let mut request = next_request(&mut forwarding, &view).unwrap().unwrap();
    for is_refused in [true, true, false] {
        view.now = view.now.plus_us(3_000_000);
        (0..60).for_each(|_| forwarding.tick(&view));
        match is_refused {
            true => forwarding.on_not_leader(request, Some(LEADER), &view),
            false => forwarding.on_leader_change(GroupId(0), None, &view),
        }
        request = next_request(&mut forwarding, &view).unwrap().unwrap();
    }
}

/// Regression: a delegated command that had waited for locks got CLUSTERDOWN as soon as a settlement had fenced it.
#[test]
fn a_write_that_is_skipped_after_a_long_wait_is_sent_again() {
    let (mut forwarding, mut view) = (sender(), View::default());
    submit(&mut forwarding, "INCR locked", &view);
    let request = next_request(&mut forwarding, &view).unwrap().unwrap();
    view.now = view.now.plus_us(3_000_000);
    (0..60).for_each(|_| forwarding.tick(&view));
    assert!(forwarding.on_reply(request, SKIPPED, &view).is_none());
    let settle = next_request(&mut forwarding, &view).unwrap().unwrap();
    forwarding.on_reply(settle, b"=\0\0\0\0\0\0\0\0", &view);
    assert!(next_request(&mut forwarding, &view).unwrap().is_some());
}

/// Regression: a BRPOP whose queue was locked for over a second returned nil beside a job.
#[test]
fn an_expired_timeout_follows_its_command_to_the_next_leader() {
    let (mut forwarding, view) = (sender(), View::default());
    submit(&mut forwarding, "BRPOP queue 1", &view);
    let request = next_request(&mut forwarding, &view).unwrap().unwrap();
    let id = forwarding.sent[&request].held.waiter_id().unwrap();
    forwarding.unblock(GroupId(0), id, UnblockReason::TimeoutIfEmpty);
    assert!(matches!(
        forwarding.take_action(),
        Some(ForwardAction::SendUnblock(LEADER, it)) if it.reason == UnblockReason::TimeoutIfEmpty
    ));
    forwarding.on_not_leader(request, None, &view);
    assert!(forwarding.take_action().is_none());
    let mut queue = forwarding.held.remove(&GroupId(0)).unwrap();
    forwarding.retry_first(&mut queue, true, &view);
    assert!(matches!(
        forwarding.take_action(),
        Some(ForwardAction::Run(_))
    ));
    assert!(matches!(
        forwarding.take_action(),
        Some(ForwardAction::TimedOut(GroupId(0), it)) if it == id
    ));
}
