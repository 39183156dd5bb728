//! The batches that a worker has published, until they are delivered. They pass each step in the order of their publication.

use std::collections::{BTreeSet, VecDeque};

use ringfort_cluster::{Monotonic, NodeId};
use ringfort_store::Timestamp;

use super::super::{Confirmation, BARRIER_TIMEOUT_US};
use super::{Actions, Note, PubsubAction, Step};
use crate::peer::PeerWorker;

const STAMPS_PER_MILLISECOND: u64 = 1 << 16;

#[derive(Default)]
pub struct Outgoing {
    batches: VecDeque<Batch>,
    /// How many of them have their final stamp, and how many of those are released.
    stamped: usize,
    released: usize,
    last_id: u64,
    last_stamp: u64,
    /// Receivers that have not answered in time. They are not waited for until they answer again.
    late: BTreeSet<PeerWorker>,
}

#[derive(Default)]
struct Batch {
    /// It is also the stamp that the publisher suggests.
    id: u64,
    stamp: u64,
    receivers: Vec<Receiver>,
    is_closed: bool,
    /// It and all before it go to one worker, which has not declined the [offer](Step::Offer).
    is_direct: bool,
    /// The start of its present step.
    since: Monotonic,
    replies: Vec<Confirmation>,
}

struct Receiver {
    worker: PeerWorker,
    is_awaited: bool,
    /// The stamp at which it holds the batch.
    holds: Option<u64>,
    has_delivered: bool,
}

impl Batch {
    fn awaited(&self) -> impl Iterator<Item = &Receiver> {
        self.receivers.iter().filter(|it| it.is_awaited)
    }

    /// The receivers that have yet to confirm its stamp, or before it has one, its arrival or the offer.
    fn unconfirmed(&self) -> impl Iterator<Item = PeerWorker> + '_ {
        let is_behind =
            |it: &&Receiver| !it.has_delivered && (self.is_direct || it.holds < Some(self.stamp));
        self.awaited().filter(is_behind).map(|it| it.worker)
    }

    fn sole_receiver(&self) -> Option<PeerWorker> {
        match &self.receivers[..] {
            [it] if it.is_awaited => Some(it.worker),
            _ => None,
        }
    }

    fn is_overdue(&self, now: Monotonic) -> bool {
        self.is_closed && now.since_us(self.since) > BARRIER_TIMEOUT_US
    }
}

impl Outgoing {
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub fn last_id(&self) -> u64 {
        self.last_id
    }

    /// Whether the batches up to this one are delivered.
    pub fn has_finished(&self, id: u64) -> bool {
        self.batches.front().is_none_or(|it| it.id > id)
    }

    pub fn unattended(&self) -> usize {
        let has_client = |it: &Confirmation| it.0.waiter.client().is_some();
        let is_unattended = |it: &&Batch| it.is_closed && !it.replies.iter().any(has_client);
        self.batches.iter().filter(is_unattended).count()
    }

    /// Returns the id of this turn's batch. It follows the wall clock only so that the receivers usually accept it as the stamp.
    pub fn open(&mut self, now: Timestamp) -> u64 {
        if self.batches.back().is_none_or(|it| it.is_closed) {
            let next = self.last_id.max(self.last_stamp).saturating_add(1);
            self.last_id = next.max(now.0.saturating_mul(STAMPS_PER_MILLISECOND));
            self.batches.push_back(Batch {
                id: self.last_id,
                ..Batch::default()
            });
        }
        self.last_id
    }

    /// A message of the open batch was sent to this worker.
    pub fn add_receiver(&mut self, worker: PeerWorker, is_silent: impl FnOnce() -> bool) {
        let Some(Batch { receivers, .. }) = self.batches.back_mut() else {
            return;
        };
        if !receivers.iter().any(|it| it.worker == worker) {
            receivers.push(Receiver {
                worker,
                is_awaited: !self.late.contains(&worker) && !is_silent(),
                holds: None,
                has_delivered: false,
            });
        }
    }

    /// Closes the open batch, if there is one. The replies are sent once all batches so far are delivered.
    pub fn close(&mut self, replies: Vec<Confirmation>, now: Monotonic, out: &mut Actions) {
        let mut newest = self.batches.iter_mut().rev();
        let Some(batch) = newest.next() else {
            return out.extend(replies.into_iter().map(PubsubAction::Confirm));
        };
        batch.replies.extend(replies);
        if !std::mem::replace(&mut batch.is_closed, true) {
            let (sole, previous) = (batch.sole_receiver(), newest.next());
            let direct = sole
                .filter(|_| previous.is_none_or(|it| it.is_direct && it.sole_receiver() == sole));
            out.extend(direct.map(|to| Step::Offer.tell(to, batch.id, 0)));
            (batch.is_direct, batch.since) = (direct.is_some(), now);
        }
        self.advance(now, out);
    }

    pub fn on_note(&mut self, from: PeerWorker, note: Note, now: Monotonic, out: &mut Actions) {
        self.late.remove(&from);
        let Ok(at) = self.batches.binary_search_by_key(&note.batch, |it| it.id) else {
            return;
        };
        self.batches[at].is_direct &= note.step != Step::Declined;
        let mut receivers = self.batches[at].receivers.iter_mut();
        if let Some(receiver) = receivers.find(|it| it.worker == from) {
            receiver.holds = receiver.holds.max(Some(note.stamp));
            receiver.has_delivered |= note.step == Step::Delivered;
        }
        self.advance(now, out);
    }

    /// Messages to or from a node may have been lost.
    pub fn on_node_lost(&mut self, node: NodeId, now: Monotonic, out: &mut Actions) {
        self.late.retain(|it| it.node != node);
        self.stop_waiting(|it| it.node == node);
        self.advance(now, out);
    }

    /// Stops waiting for the receivers that hang.
    pub fn on_cycle(
        &mut self,
        now: Monotonic,
        is_silent: impl Fn(NodeId) -> bool,
        out: &mut Actions,
    ) {
        let mut late = BTreeSet::new();
        for batch in &self.batches {
            late.extend(batch.unconfirmed().filter(|_| batch.is_overdue(now)));
        }
        let first = [0, self.released, self.stamped].map(|at| self.batches.get(at));
        let awaited = first.into_iter().flatten().flat_map(Batch::awaited);
        late.extend(awaited.map(|it| it.worker).filter(|it| is_silent(it.node)));
        self.stop_waiting(|it| late.contains(&it));
        self.late.append(&mut late);
        self.advance(now, out);
    }

    fn stop_waiting(&mut self, is_meant: impl Fn(PeerWorker) -> bool) {
        for receiver in self.batches.iter_mut().flat_map(|it| &mut it.receivers) {
            receiver.is_awaited &= !is_meant(receiver.worker);
        }
    }

    fn advance(&mut self, now: Monotonic, out: &mut Actions) {
        let is_confirmed = |it: &&mut Batch| it.is_closed && it.unconfirmed().next().is_none();
        while let Some(batch) = self.batches.get_mut(self.stamped).filter(is_confirmed) {
            let chosen = batch.receivers.iter().filter_map(|it| it.holds);
            let least = batch.id.max(self.last_stamp.saturating_add(1));
            self.last_stamp = chosen.fold(least, u64::max);
            (batch.stamp, batch.since) = (self.last_stamp, now);
            let ask = |to| Step::Move.tell(to, batch.id, batch.stamp);
            out.extend(batch.unconfirmed().map(ask));
            self.stamped += 1;
        }
        while self.released < self.stamped {
            let Some(batch) = self.batches.get_mut(self.released).filter(is_confirmed) else {
                break;
            };
            batch.since = now;
            for it in batch.receivers.iter().filter(|it| !it.has_delivered) {
                let step = match it.holds == Some(batch.stamp) {
                    true => Step::Release,
                    false => Step::LateRelease,
                };
                out.push_back(step.tell(it.worker, batch.id, batch.stamp));
            }
            self.released += 1;
        }
        // A receiver that is slow to deliver is not late: it may be waiting for another publisher.
        let is_done = |it: &Batch| it.awaited().all(|it| it.has_delivered) || it.is_overdue(now);
        while self.released > 0 && is_done(&self.batches[0]) {
            let replies = self
                .batches
                .pop_front()
                .into_iter()
                .flat_map(|it| it.replies);
            out.extend(replies.map(PubsubAction::Confirm));
            (self.stamped, self.released) = (self.stamped - 1, self.released - 1);
        }
    }
}
