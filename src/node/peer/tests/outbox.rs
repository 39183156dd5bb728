//! The peer outbox over real links: messages queued before a link is up, and more than it accepts.

use std::rc::Rc;

use ringfort_cluster::replica::wire::{MessageReader, Packet};
use ringfort_cluster::replica::{Message, MessageType};
use ringfort_cluster::{Epoch, GroupId};

use crate::forward::peer_outbox::PeerOutbox;
use crate::forward::wire::{records, ForwardOutcome, ForwardRecord};
use crate::notify::wire::{take, NotifyRecord};
use ringfort_commands::Topic;

use super::*;

/// A link to [`REMOTE`] whose outbox may hold this many bytes in addition to the link's queue.
async fn linked(waiting_bytes_max: usize) -> (PeerOutbox, Remote, Recorder, Rc<dyn PeerHandler>) {
    let remote = Remote::start(home(REMOTE, timing()));
    let local = Local::new(timing());
    local.set_address(&remote.address);
    local.is_up(1).await;
    let Local {
        links,
        recorder,
        _sink,
    } = local;
    let outbox = PeerOutbox::keeping(Rc::new(links), waiting_bytes_max);
    (outbox, remote, recorder, _sink)
}

/// The replies that a node received, with their request numbers.
fn replies(remote: &Remote) -> Vec<(u64, Vec<u8>)> {
    let frames = remote.recorder.frames();
    let records = frames.iter().flat_map(|frame| records(frame));
    let reply = |record| match record {
        Some(ForwardRecord::Reply {
            request,
            outcome: ForwardOutcome::Reply(reply),
        }) => Some((request, reply.to_vec())),
        _ => None,
    };
    records.filter_map(reply).collect()
}

/// The channel names that a node received, and how often the list was reset.
fn names(remote: &Remote) -> (Vec<Vec<u8>>, usize) {
    let (mut names, mut resyncs) = (Vec::new(), 0);
    for frame in remote.recorder.frames() {
        for record in records(&frame) {
            let Some(ForwardRecord::Notifications(mut items)) = record else {
                continue;
            };
            while let Some(item) = take(&mut items) {
                match item {
                    NotifyRecord::Resync => resyncs += 1,
                    NotifyRecord::Interest(_, name, _) => names.push(name.to_vec()),
                    other => panic!("{other:?}"),
                }
            }
        }
    }
    (names, resyncs)
}

fn interest(name: &[u8]) -> NotifyRecord<'_> {
    NotifyRecord::Interest(Topic::Channel, name, 1)
}

/// Ends turns until everything is sent.
async fn flush_all(outbox: &mut PeerOutbox) {
    loop {
        assert!(outbox.flush(None).is_empty());
        if !outbox.keeps_something() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Regression: a restarted node's request was answered before the reverse link was up. The reply
/// was dropped, and the client timed out.
#[test]
fn a_reply_waits_for_the_link_and_a_command_does_not() {
    on_a_worker(async {
        let remote = Remote::start(home(REMOTE, timing()));
        let local = Local::new(timing());
        let Local {
            links,
            recorder,
            _sink,
        } = local;
        let mut outbox = PeerOutbox::new(Rc::new(links));
        outbox.push_reply(REMOTE, 1, &ForwardOutcome::Reply(b"first"));
        assert!(outbox.flush(None).is_empty());
        outbox.push_reply(REMOTE, 2, &ForwardOutcome::Reply(b"second"));
        outbox.push_forward(REMOTE, 9, |frame| frame.extend_from_slice(b"a command"));
        assert_eq!(outbox.flush(None), [REMOTE], "whoever asked is told");
        let address = [(REMOTE, remote.address.clone())];
        outbox.links().unwrap().set_peers(&address);
        let up = Event::LinkUp(REMOTE, Channel::Forward);
        recorder.wait_for_times(up, 1).await;
        outbox.push_reply(REMOTE, 3, &ForwardOutcome::Reply(b"third"));
        assert!(outbox.flush(None).is_empty());
        until("three replies", || replies(&remote).len() == 3).await;
        let expected = [(1, &b"first"[..]), (2, b"second"), (3, b"third")];
        assert_eq!(
            replies(&remote),
            expected.map(|(request, reply)| (request, reply.to_vec()))
        );
        assert_eq!(remote.recorder.frames().len(), 1, "and nothing else");
    });
}

/// Regression: replies beyond the queue's limit were dropped, and their senders waited forever.
#[test]
fn a_reply_that_does_not_fit_is_replaced_by_an_error() {
    on_a_worker(async {
        let remote = Remote::start(home(REMOTE, timing()));
        let local = Local::new(timing());
        let Local {
            links,
            recorder,
            _sink,
        } = local;
        let mut outbox = PeerOutbox::keeping(Rc::new(links), 1000);
        for request in 0..4 {
            outbox.push_reply(REMOTE, request, &ForwardOutcome::Reply(&[b'x'; 600]));
        }
        outbox.push_reply(REMOTE, 4, &ForwardOutcome::Reply(b"+OK\r\n"));
        let address = [(REMOTE, remote.address.clone())];
        outbox.links().unwrap().set_peers(&address);
        let up = Event::LinkUp(REMOTE, Channel::Forward);
        recorder.wait_for_times(up, 1).await;
        flush_all(&mut outbox).await;
        until("five replies", || replies(&remote).len() == 5).await;
        let replies = replies(&remote);
        let lengths = |reply: &(u64, Vec<u8>)| reply.1.len();
        assert_eq!(
            replies[..2].iter().map(lengths).collect::<Vec<_>>(),
            [600; 2]
        );
        for (_, reply) in &replies[2..4] {
            assert!(reply.starts_with(b"-UNKNOWN ") && reply.ends_with(b"\r\n"));
        }
        assert_eq!(replies[4], (4, b"+OK\r\n".to_vec()));
    });
}

/// Records of a mebibyte each: together more than a link takes at once.
const MANY: usize = 66;

/// Regression: the link was closed with all other requests on it; the reads were retried, and it
/// was closed again.
#[test]
fn replies_that_a_link_does_not_take_at_once_wait() {
    let long = vec![b'x'; 1 << 20];
    on_a_worker(async {
        let (mut outbox, remote, recorder, _sink) = linked(usize::MAX).await;
        for request in 0..MANY as u64 {
            outbox.push_reply(REMOTE, request, &ForwardOutcome::Reply(&long));
        }
        outbox.flush(None);
        assert!(outbox.keeps_something(), "it is more than the link takes");
        flush_all(&mut outbox).await;
        remote.recorder.wait_for_frames(MANY).await;
        let requests = replies(&remote).into_iter().map(|(request, _)| request);
        assert!(requests.eq(0..MANY as u64));
        let down = Event::LinkDown(REMOTE, Channel::Forward);
        assert_eq!(recorder.count(&down), 0);
    });
}

/// Regression: the names are sent on every new link, which closed it each time.
#[test]
fn names_of_channels_that_a_link_does_not_take_at_once_wait() {
    let long = vec![b'x'; 1 << 20];
    on_a_worker(async {
        let (mut outbox, remote, recorder, _sink) = linked(0).await;
        outbox.resync_subscriptions(REMOTE, (0..MANY).map(|_| interest(&long)));
        flush_all(&mut outbox).await;
        // One frame resets the list.
        remote.recorder.wait_for_frames(MANY + 1).await;
        let (names, resyncs) = names(&remote);
        assert!(names.len() == MANY && names.iter().all(|name| *name == long));
        assert_eq!(resyncs, 1);
        let down = Event::LinkDown(REMOTE, Channel::Forward);
        assert_eq!(recorder.count(&down), 0);
    });
}

#[test]
fn a_lagging_node_gets_all_subscriptions_again_when_it_catches_up() {
    on_a_worker(async {
        let (mut outbox, remote, _recorder, _sink) = linked(1000).await;
        let long = [b'x'; 600];
        for _ in 0..3 {
            outbox.push_notification(REMOTE, &interest(&long));
        }
        outbox.push_notification(REMOTE, &NotifyRecord::Barrier(1));
        assert_eq!(outbox.take_caught_up(), None, "it is behind");
        flush_all(&mut outbox).await;
        until("two names", || names(&remote).0.len() == 2).await;
        assert_eq!(outbox.take_caught_up(), Some(REMOTE));
        assert_eq!(outbox.take_caught_up(), None);
        outbox.resync_subscriptions(REMOTE, [interest(b"a"), interest(b"b")].into_iter());
        flush_all(&mut outbox).await;
        until("all names", || names(&remote).0.len() == 4).await;
        assert_eq!(names(&remote).1, 1);
    });
}

#[test]
fn messages_queued_for_a_closed_link_are_not_sent_on_the_next() {
    on_a_worker(async {
        let (mut outbox, remote, recorder, _sink) = linked(usize::MAX).await;
        outbox.push_forward(REMOTE, 9, |frame| frame.extend_from_slice(b"a command"));
        outbox
            .links()
            .unwrap()
            .cut(REMOTE, Channel::Forward, "a test");
        let down = Event::LinkDown(REMOTE, Channel::Forward);
        recorder.wait_for_times(down, 1).await;
        outbox.link_down(REMOTE);
        let up = Event::LinkUp(REMOTE, Channel::Forward);
        recorder.wait_for_times(up, 2).await;
        outbox.push_reply(REMOTE, 1, &ForwardOutcome::Reply(b"later"));
        flush_all(&mut outbox).await;
        until("a reply", || remote.recorder.frames().len() == 1).await;
        assert_eq!(replies(&remote), [(1, b"later".to_vec())]);
    });
}

#[test]
fn a_cut_link_is_reported_on_both_sides_and_reconnects() {
    on_a_worker(async {
        let remote = Remote::start(home(REMOTE, timing()));
        let local = Local::new(timing());
        local.set_address(&remote.address);
        local.is_up(1).await;
        local.links.cut(REMOTE, Channel::Forward, "a test");
        let sent = local.links.send(REMOTE, Channel::Forward, b"x");
        assert_eq!(sent, Err(SendError::Down));
        let down = Event::LinkDown(REMOTE, Channel::Forward);
        local.recorder.wait_for_times(down, 1).await;
        let gone = Event::IncomingDown(peer(0), Channel::Forward);
        remote.recorder.wait_for_times(gone, 1).await;
        let up = Event::LinkUp(REMOTE, Channel::Forward);
        local.recorder.wait_for_times(up, 2).await;
    });
}

fn acknowledgement() -> Message {
    Message {
        msg_type: MessageType::MsgAppendResponse,
        from: 1,
        to: 2,
        term: 3,
        index: 4,
        ..Default::default()
    }
}

#[test]
fn a_deferred_ack_leaves_with_the_next_message_or_after_a_millisecond() {
    const GROUP: (GroupId, Epoch) = (GroupId(5), Epoch(1));
    on_a_worker(async {
        let remote = Remote::start(home(REMOTE, timing()));
        let local = Local::new(timing());
        local.set_address(&remote.address);
        local.is_up(1).await;
        let Local {
            links, recorder: _, ..
        } = local;
        let mut outbox = PeerOutbox::new(Rc::new(links));
        let answer = |outbox: &mut PeerOutbox| {
            assert!(outbox.push_raft(REMOTE, GROUP, (&acknowledgement(), &[]), false));
        };
        let frames = || remote.recorder.frames().len();

        answer(&mut outbox);
        outbox.flush(Some(1_000));
        assert!(outbox.keeps_something());
        outbox.flush(Some(900_000));
        assert_eq!(frames(), 0, "it waits for company");
        outbox.flush(Some(1_001_000));
        assert!(!outbox.keeps_something());
        remote.recorder.wait_for_frames(1).await;

        answer(&mut outbox);
        let heartbeat = Message {
            msg_type: MessageType::MsgHeartbeatResponse,
            ..acknowledgement()
        };
        outbox.push_raft(REMOTE, GROUP, (&heartbeat, &[]), false);
        outbox.flush(Some(2_000_000));
        remote.recorder.wait_for_frames(2).await;

        outbox.is_waited_for_by(REMOTE);
        answer(&mut outbox);
        outbox.flush(Some(3_000_000));
        remote.recorder.wait_for_frames(3).await;
        outbox.end_turn();
        answer(&mut outbox);
        outbox.flush(Some(4_000_000));
        assert!(outbox.keeps_something(), "the next one is another matter");
        outbox.flush(None);
        remote.recorder.wait_for_frames(4).await;
    });
}

/// Regression: entries went to both followers at once although one acknowledgement suffices, so
/// every round woke a node needlessly.
#[test]
fn deferred_entries_are_batched_or_become_urgent_after_a_millisecond() {
    on_a_worker(async {
        let (mut outbox, remote, _recorder, _sink) = linked(1 << 20).await;
        let append = |outbox: &mut PeerOutbox, bytes: usize, is_awaited: bool| {
            let mut message = Message {
                msg_type: MessageType::MsgAppend,
                log_term: 3,
                ..acknowledgement()
            };
            let entry = message.entries.push_default();
            (entry.index, entry.term, entry.data) = (5, 3, vec![7; bytes].into());
            assert!(outbox.push_raft(REMOTE, (GroupId(5), Epoch(1)), (&message, &[]), is_awaited));
        };
        append(&mut outbox, 100, false);
        outbox.flush(Some(0));
        assert!(outbox.keeps_something() && outbox.urgent_bytes() == 0);
        append(&mut outbox, 100, true);
        outbox.flush(Some(1));
        assert!(!outbox.keeps_something());
        append(&mut outbox, 50 << 10, false);
        outbox.flush(Some(2));
        assert!(!outbox.keeps_something(), "so much needs no company");
        append(&mut outbox, 100, false);
        outbox.flush(Some(3));
        outbox.flush(Some(1_000_003));
        remote.recorder.wait_for_frames(3).await;
        // How many messages a frame has, and whether their answers may wait.
        let contents = |frame| {
            let mut reader = MessageReader::new(frame).unwrap();
            let mut packets: Vec<_> = std::iter::from_fn(|| reader.next()).collect();
            let is_deferrable = packets.pop_if(|it| *it == Ok(Packet::Deferrable)).is_some();
            (packets.len(), is_deferrable)
        };
        let frames: Vec<_> = remote.recorder.frames().into_iter().map(contents).collect();
        assert_eq!(frames, [(2, false), (1, true), (1, false)]);
    });
}
