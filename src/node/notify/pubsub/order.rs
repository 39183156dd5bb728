//! Gives all subscribers their messages in one order (docs/design/order.md, "Messages").
//!
//! The messages that a worker publishes in one turn are a *batch*. The workers that receive it hold it back, and agree with its
//! publisher on a *stamp*. Each of them delivers its batches in the order of their stamps.

mod incoming;
mod outgoing;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use ringfort_cluster::{Monotonic, NodeId};

use super::{PubSub, PubsubAction};
use crate::peer::PeerWorker;
use crate::reply::io::Published;
pub(super) use incoming::Incoming;
pub(super) use outgoing::Outgoing;

type Actions = VecDeque<PubsubAction>;

/// What the publisher of a batch and a receiver tell each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Note {
    pub step: Step,
    pub batch: u64,
    pub stamp: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The receiver holds the batch at this stamp, and gives later ones a higher stamp.
    Holds,
    /// Another receiver has chosen this higher stamp.
    Move,
    /// All receivers hold it at this stamp.
    Release,
    /// Its messages are in the subscribers' output buffers.
    Delivered,
    /// It has no other receiver, so this one may deliver it at once.
    Offer,
    /// The receiver waits for its release instead.
    Declined,
    /// A release that this receiver was not awaited for. Its PUBLISH may have been answered long ago.
    LateRelease,
}

impl Step {
    pub const ALL: [Self; 7] = [
        Self::Holds,
        Self::Move,
        Self::Release,
        Self::Delivered,
        Self::Offer,
        Self::Declined,
        Self::LateRelease,
    ];

    fn tell(self, to: PeerWorker, batch: u64, stamp: u64) -> PubsubAction {
        let step = self;
        PubsubAction::Tell(to, Note { step, batch, stamp })
    }
}

impl PubSub {
    /// Takes a message for this worker's subscribers.
    pub(crate) fn on_arrival(&mut self, published: Arc<Published>, now: Monotonic) {
        let actions = self.actions.get_mut();
        match published.batch {
            Some(batch) => self.incoming.hold(batch, published, now, actions),
            None => actions.push_back(PubsubAction::Deliver(published)),
        }
    }

    pub(crate) fn on_note(&mut self, from: PeerWorker, note: Note, now: Monotonic) {
        let actions = self.actions.get_mut();
        match note.step {
            Step::Holds | Step::Delivered | Step::Declined => {
                self.outgoing.on_note(from, note, now, actions)
            }
            Step::Offer => self.incoming.on_offer(from, note.batch, actions),
            Step::Move | Step::Release | Step::LateRelease => {
                self.incoming.on_note(from, note, now, actions)
            }
        }
    }

    /// Whether [`PubSub::end_batch`] has work.
    #[inline]
    pub fn has_batch(&self) -> bool {
        self.is_posting.get() || !self.unconfirmed.is_empty()
    }

    /// To be called at the end of a turn. Its calls of PUBLISH are answered once all messages so far are delivered.
    #[cold]
    pub(crate) fn end_batch(&mut self, now: Monotonic) {
        self.is_posting.set(false);
        let replies = std::mem::take(&mut self.unconfirmed);
        self.outgoing.close(replies, now, self.actions.get_mut());
    }

    /// The batches for which no client waits, such as those of keyspace events. A stopping node has to finish them.
    pub fn unattended_batches(&self) -> usize {
        self.outgoing.unattended()
    }

    /// The link from a publisher has ended, so it will release no more batches.
    pub(crate) fn on_publisher_lost(&mut self, publisher: PeerWorker) {
        self.incoming.abandon(publisher, self.actions.get_mut());
    }

    pub(super) fn end_overdue_batches(
        &mut self,
        now: Monotonic,
        is_silent: impl Fn(NodeId) -> bool,
    ) {
        let actions = self.actions.get_mut();
        self.outgoing.on_cycle(now, is_silent, actions);
        self.incoming.on_cycle(now, actions);
    }
}
