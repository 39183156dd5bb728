//! Carries the batches of messages, and the notes about their [order](super::pubsub::order), between workers.

use std::sync::Arc;

use super::gaps::Receiver;
use super::pubsub::interests::Destinations;
use super::pubsub::order::Note;
use super::wire::NotifyRecord;
use super::{pass_on, run_actions, send, NotifyHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::peer::PeerWorker;
use crate::reply::io::{BatchId, Published};

fn own(cx: &Context) -> PeerWorker {
    let (node, worker) = (cx.shared.node_id(), cx.number);
    PeerWorker { node, worker }
}

/// Adds a message to this turn's batch, and sends it.
pub(super) fn post(host: &mut impl NotifyHost, mut published: Published, to: &Destinations) {
    let (notifier, links) = host.notifier();
    let (publisher, now) = (own(links.cx), links.cx.monotonic());
    let id = notifier.pubsub.outgoing.open(links.cx.now());
    notifier.pubsub.is_posting.set(true);
    published.batch = Some(BatchId { publisher, id });
    let (published, is_ordered) = (
        Arc::new(published),
        links.cx.has(Capability::ORDERED_MESSAGES),
    );
    for &node in &to.nodes {
        let there = || to.remote.iter().filter(|it| it.node == node && is_ordered);
        let workers = Vec::from_iter(there().flat_map(|it| it.worker.to_le_bytes()));
        if pass_on(host, Receiver::Node(node), published.clone(), &workers) {
            let (notifier, links) = host.notifier();
            let is_silent = || links.cx.shared.impairments.is_silent(node);
            there().for_each(|it| notifier.pubsub.outgoing.add_receiver(*it, is_silent));
        }
    }
    for &worker in &to.workers {
        if worker == publisher.worker {
            host.notifier().0.pubsub.on_arrival(published.clone(), now);
        } else if !pass_on(host, Receiver::Worker(worker), published.clone(), &[]) {
            continue;
        }
        let receiver = PeerWorker {
            worker,
            ..publisher
        };
        (host.notifier().0.pubsub.outgoing).add_receiver(receiver, || false);
    }
}

/// To be called at the end of a turn in which messages were published.
#[cold]
pub(crate) fn end_batch(host: &mut impl NotifyHost) {
    let (notifier, links) = host.notifier();
    notifier.pubsub.end_batch(links.cx.monotonic());
    run_actions(host);
}

/// A message has come from another worker of this node.
pub(crate) fn take_message(host: &mut impl NotifyHost, published: Arc<Published>) {
    let (notifier, links) = host.notifier();
    notifier.pubsub.on_arrival(published, links.cx.monotonic());
    run_actions(host);
}

pub(super) fn tell(host: &mut impl NotifyHost, to: PeerWorker, note: Note) {
    let (notifier, mut links) = host.notifier();
    let from = own(links.cx);
    if to == from {
        notifier.pubsub.on_note(from, note, links.cx.monotonic());
    } else if to.node == from.node {
        take_note(host, from, to.worker, note);
    } else {
        send(&mut links, to.node, &NotifyRecord::Note(to.worker, note));
    }
}

/// Passes a note to a worker of this node, on the path that messages take.
pub(super) fn take_note(host: &mut impl NotifyHost, from: PeerWorker, to: u16, note: Note) {
    if to < host.cx().reader.workers {
        host.task(to, move |there| {
            let (notifier, links) = there.notifier();
            notifier.pubsub.on_note(from, note, links.cx.monotonic());
            run_actions(there);
        });
    }
}
