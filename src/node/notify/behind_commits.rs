//! Keeps a PUBLISH behind the messages and keyspace events of the commits that its client may have seen (docs/design/order.md,
//! "Messages of commits").
//!
//! Those leave as their commit becomes visible, and may still be on their way. So the messages of a worker's clients first wait for a
//! [catch-up](super::catch_up), which they share. Clusters whose commits publish nothing need none.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::{ClientReach, Session, Topic};

use super::catch_up::{self, Asker};
use super::pubsub::audience;
use super::wire::NotifyRecord;
use super::{broadcast, run_actions, NotifyHost};
use crate::capability::Capability;
use crate::request::invocation::ClientCall;
use crate::request::target::ReplyTo;

/// While more than this waits, each connection adds only one message.
const QUEUED_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct WaitingMessages {
    /// Those that have come after the last catch-up began.
    queued: Vec<Waiting>,
    queued_bytes: usize,
    is_catching_up: bool,
}

struct Waiting {
    target: ReplyTo,
    reach: ClientReach,
    topic: Topic,
    channel: Box<[u8]>,
    message: Box<[u8]>,
    speaker: Option<u64>,
}

impl WaitingMessages {
    #[inline]
    pub fn is_due(&self) -> bool {
        !self.queued.is_empty() && !self.is_catching_up
    }
}

/// To be called before the messages of a script or a transaction are published.
pub(super) fn announce(worker: &mut impl NotifyHost) {
    let (notifier, links) = worker.notifier();
    notifier.catch_ups.note_messages();
    let is_known = &notifier.interests.commits_publish;
    if !is_known.load(Relaxed) && links.cx.has(Capability::CATCH_UPS) {
        is_known.store(true, Relaxed);
        broadcast(links, &NotifyRecord::CommitsPublish);
    }
}

/// Takes a PUBLISH or SPUBLISH that has to wait. Returns false if it can run now.
pub(crate) fn takes(worker: &mut impl NotifyHost, session: &Session, call: &ClientCall) -> bool {
    let (notifier, links) = worker.notifier();
    let (cx, args) = (links.cx, call.invocation.args);
    let (topic, reach) = audience(&args, session);
    let may_pass = (cx.live.notify_keyspace_events != 0
        || notifier.interests.commits_publish.load(Relaxed))
        && cx.turn.is_distributed
        && cx.has(Capability::CATCH_UPS)
        && !notifier
            .interests
            .destinations(topic, args.at(1))
            .is_empty()
        && !planted!(PublishPassesCommits);
    let waiting = &mut notifier.waiting_messages;
    if !may_pass && !waiting.is_catching_up && waiting.queued.is_empty() {
        return false;
    }
    let target = cx.io.target_of(call);
    waiting.queued.push(Waiting {
        target,
        reach,
        topic,
        channel: args.at(1).into(),
        message: args.at(2).into(),
        speaker: notifier.pubsub.speaker(),
    });
    waiting.queued_bytes += args.payload_bytes() + size_of::<Waiting>();
    if waiting.queued_bytes > QUEUED_BYTES_MAX {
        cx.io.hold_next(&target);
    }
    if session.subscribed.is_any() {
        cx.io.outbox(call.conn).hold_messages();
    }
    cx.flush_wanted = true;
    true
}

/// To be called at the end of a turn, if messages are queued and no catch-up is in progress.
#[cold]
pub(crate) fn begin_catch_up(worker: &mut impl NotifyHost) {
    let waiting = &mut worker.notifier().0.waiting_messages;
    let messages = std::mem::take(waiting).queued;
    waiting.is_catching_up = true;
    let target = worker.call_back_later(move |worker, _| publish(worker, messages));
    catch_up::ask(worker, Asker::Publisher, target);
}

fn publish(worker: &mut impl NotifyHost, messages: Vec<Waiting>) {
    for it in messages {
        let pubsub = &mut worker.notifier().0.pubsub;
        pubsub.set_speaker(it.speaker);
        let receivers = pubsub.publish(it.reach, it.topic, &it.channel, &it.message);
        pubsub.set_speaker(None);
        let reply = format!(":{receivers}\r\n").into_bytes();
        match planted!(PublishAnsweredEarly) {
            false => pubsub.unconfirmed.push((it.target, reply)),
            true => worker.cx_mut().io.complete(it.target, &reply),
        }
        run_actions(worker);
    }
    worker.notifier().0.waiting_messages.is_catching_up = false;
}
