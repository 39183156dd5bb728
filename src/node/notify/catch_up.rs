//! Lets a subscriber get all messages of the commits that anyone has seen, before its PING or UNSUBSCRIBE runs, or before [a later
//! message](super::behind_commits) (docs/design/order.md, "Messages of commits").
//!
//! The messages of scripts, transactions and keyspace events leave as their commit becomes visible. So the client's worker asks every
//! worker of the cluster. Each answers once it has published the messages of its commits, and these are delivered.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use ringfort_cluster::{Monotonic, NodeId};
use ringfort_commands::{Registered, Session};

use super::pubsub::{Ack, BARRIER_TIMEOUT_US};
use super::wire::NotifyRecord;
use super::{acknowledge, run_actions, send, NotifyHost};
use crate::capability::Capability;
use crate::request::invocation::ClientCall;
use crate::request::target::ReplyTo;

/// Stands for a commit whose messages this worker has yet to publish. It is paid when it is dropped.
#[derive(Clone, Default)]
pub struct Debt(Arc<()>);

#[derive(Clone, Copy)]
pub(super) enum Asker {
    /// It waits for all messages so far, and for the [debts](Debt).
    Subscriber,
    /// It waits only for the messages that commits have sent. Its PUBLISH may itself be a debt.
    Publisher,
}

/// The requests that a worker has yet to answer.
#[derive(Default)]
pub(crate) struct CatchUps {
    /// Shared by the commits since the last request.
    current: Debt,
    of_subscribers: VecDeque<Request>,
    of_publishers: VecDeque<Request>,
    /// No later batch has messages of commits, unless these have published since.
    last_batch: u64,
    has_published: bool,
}

struct Request {
    node: NodeId,
    id: u64,
    since: Monotonic,
    /// Of the commits between the request before it and this one.
    debt: Weak<()>,
    /// Once that is paid: the last batch of messages by then.
    batch: Option<u64>,
}

impl CatchUps {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.of_subscribers.is_empty() && self.of_publishers.is_empty()
    }

    /// A commit publishes in this turn.
    pub(super) fn note_messages(&mut self) {
        self.has_published = true;
    }
}

/// To be called before a commit that this worker will follow with messages.
pub fn owe(worker: &mut impl NotifyHost) -> Debt {
    worker.notifier().0.catch_ups.current.clone()
}

/// Whether the reply of a command tells a subscriber that no earlier message is missing.
fn ends_messages(command: &Registered) -> bool {
    matches!(
        command.command.name,
        "PING" | "UNSUBSCRIBE" | "PUNSUBSCRIBE" | "SUNSUBSCRIBE"
    )
}

/// Whether a command has to run again later. Its connection then waits for a reply that it does not send.
pub(crate) fn delays(
    worker: &mut impl NotifyHost,
    session: &mut Session,
    call: &ClientCall,
) -> bool {
    let (invocation, cx) = (&call.invocation, worker.cx());
    let is_due = session.subscribed.is_any()
        && ends_messages(invocation.command)
        && !invocation.caller.has_begun
        && !std::mem::take(&mut session.has_caught_up)
        && cx.has(Capability::CATCH_UPS)
        && !planted!(PingPassesMessages);
    if !is_due {
        return false;
    }
    session.has_caught_up = true;
    let target = worker
        .cx_mut()
        .io
        .target(call.conn, invocation.caller, false);
    ask(worker, Asker::Subscriber, target);
    true
}

/// Completes `target` once all workers that can be reached have answered.
pub(super) fn ask(worker: &mut impl NotifyHost, asker: Asker, target: ReplyTo) {
    let (notifier, mut links) = worker.notifier();
    let (own, now) = (links.cx.shared.node_id(), links.cx.monotonic());
    let mut nodes = notifier.interests.nodes();
    nodes.retain(|it| !links.cx.shared.impairments.is_silent(*it) && links.to(*it).is_some());
    // A node is listed once for each of its workers.
    let mut awaited = vec![own; links.cx.reader.workers.into()];
    for &node in &nodes {
        let workers = links.cx.shared.links.workers_of(node).max(1);
        awaited.extend(std::iter::repeat_n(node, workers.into()));
    }
    let id = notifier.pubsub.await_acks(awaited, target, now);
    let request = match asker {
        Asker::Subscriber => NotifyRecord::CatchUp(id),
        Asker::Publisher => NotifyRecord::PublisherCatchUp(id),
    };
    (nodes.into_iter()).for_each(|it| send(&mut links, it, &request));
    on_request(worker, asker, own, id);
}

pub(super) fn on_request(worker: &mut impl NotifyHost, asker: Asker, node: NodeId, id: u64) {
    worker.task_everywhere(move |there| {
        let (notifier, links) = there.notifier();
        let (all, since) = (&mut notifier.catch_ups, links.cx.monotonic());
        let (waiting, debt) = match asker {
            Asker::Subscriber => (
                &mut all.of_subscribers,
                Arc::downgrade(&std::mem::take(&mut all.current).0),
            ),
            Asker::Publisher => (&mut all.of_publishers, Weak::new()),
        };
        waiting.push_back(Request {
            node,
            id,
            since,
            debt,
            batch: None,
        });
        links.cx.flush_wanted = true;
    });
}

/// To be called at the end of a turn, after its keyspace events.
#[cold]
pub(crate) fn answer(worker: &mut impl NotifyHost) {
    let (notifier, links) = worker.notifier();
    let (own, now) = (links.cx.shared.node_id(), links.cx.monotonic());
    // A stalled commit delays subscribers only once.
    let is_paid = |it: &&mut Request| {
        it.debt.strong_count() == 0 || now.since_us(it.since) > BARRIER_TIMEOUT_US / 2
    };
    let (all, last) = (&mut notifier.catch_ups, notifier.pubsub.outgoing.last_id());
    if std::mem::take(&mut all.has_published) {
        all.last_batch = last;
    }
    for request in all.of_subscribers.iter_mut().take_while(is_paid) {
        request.batch.get_or_insert(last);
    }
    for request in &mut all.of_publishers {
        request.batch.get_or_insert(all.last_batch);
    }
    loop {
        let notifier = worker.notifier().0;
        let (all, outgoing) = (&mut notifier.catch_ups, &notifier.pubsub.outgoing);
        let is_over = |it: &Request| (it.batch).is_some_and(|id| outgoing.has_finished(id));
        let queues = [&mut all.of_subscribers, &mut all.of_publishers];
        let next = (queues.into_iter()).find(|it| it.front().is_some_and(is_over));
        let Some(Request { node, id, .. }) = next.and_then(VecDeque::pop_front) else {
            return run_actions(worker);
        };
        match node == own {
            true => (notifier.pubsub).on_barrier_ack(
                Ack {
                    id,
                    node,
                    quiet_us: 0,
                },
                now,
            ),
            false => acknowledge(worker, node, id),
        }
    }
}
