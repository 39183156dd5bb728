//! Lets a subscriber get all messages of the commits that anyone has seen, before its PING or UNSUBSCRIBE runs (docs/design/order.md,
//! "Messages").
//!
//! The messages of scripts, transactions and keyspace events leave after their commit. So the subscriber's worker asks every worker of
//! the cluster. Each answers once it has published the messages of the commits that it had begun, and these are delivered.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use ringfort_cluster::{Monotonic, NodeId};
use ringfort_commands::{Registered, Session};

use super::pubsub::{Ack, BARRIER_TIMEOUT_US};
use super::wire::NotifyRecord;
use super::{acknowledge, run_actions, send, NotifyHost};
use crate::capability::Capability;
use crate::request::invocation::ClientCall;

/// Stands for a commit whose messages this worker has yet to publish. It is paid when it is dropped.
#[derive(Clone, Default)]
pub struct Debt(Arc<()>);

/// The requests that a worker has yet to answer.
#[derive(Default)]
pub(crate) struct CatchUps {
    /// Shared by the commits since the last request.
    current: Debt,
    waiting: VecDeque<Request>,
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
        self.waiting.is_empty()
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
    let (own, now) = (cx.shared.node_id(), cx.monotonic());
    let (notifier, mut links) = worker.notifier();
    let mut nodes = notifier.interests.nodes();
    nodes.retain(|it| !links.cx.shared.impairments.is_silent(*it) && links.to(*it).is_some());
    // A node is listed once for each of its workers.
    let mut awaited = vec![own; links.cx.reader.workers.into()];
    for &node in &nodes {
        let workers = links.cx.shared.links.workers_of(node).max(1);
        awaited.extend(std::iter::repeat_n(node, workers.into()));
    }
    let target = links.cx.io.target(call.conn, invocation.caller, false);
    let id = notifier.pubsub.await_acks(awaited, target, now);
    (nodes.into_iter()).for_each(|it| send(&mut links, it, &NotifyRecord::CatchUp(id)));
    on_request(worker, own, id);
    true
}

pub(super) fn on_request(worker: &mut impl NotifyHost, node: NodeId, id: u64) {
    worker.task_everywhere(move |there| {
        let (notifier, links) = there.notifier();
        let debt = Arc::downgrade(&std::mem::take(&mut notifier.catch_ups.current).0);
        let since = links.cx.monotonic();
        (notifier.catch_ups.waiting).push_back(Request {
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
    for request in notifier.catch_ups.waiting.iter_mut().take_while(is_paid) {
        (request.batch).get_or_insert(notifier.pubsub.outgoing.last_id());
    }
    loop {
        let notifier = worker.notifier().0;
        let is_over =
            |it: &&Request| (it.batch).is_some_and(|id| notifier.pubsub.outgoing.has_finished(id));
        let waiting = &mut notifier.catch_ups.waiting;
        let Some(&Request { node, id, .. }) = waiting.front().filter(is_over) else {
            return run_actions(worker);
        };
        waiting.pop_front();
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
