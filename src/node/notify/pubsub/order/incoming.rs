//! The batches that a worker holds back from its subscribers. A batch that cannot be delivered in its place is dropped, and its
//! subscribers are disconnected.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_cluster::Monotonic;

use super::{Actions, Note, PubsubAction, Step};
use crate::notify::gaps::Gap;
use crate::peer::PeerWorker;
use crate::reply::io::{BatchId, Published};

/// How long a batch may delay that of another publisher. Its own publisher waits less than this for a receiver that hangs.
const BLOCKING_US_MAX: u64 = 1_500_000;
/// How long it is held otherwise.
const HELD_US_MAX: u64 = 30_000_000;
/// Beyond this, further messages are dropped.
const HELD_BYTES_MAX: usize = 256 << 20;

/// A stamp and its batch. Their order is the same on all workers.
type Place = (u64, BatchId);

#[derive(Default)]
pub struct Incoming {
    queue: BTreeMap<Place, Held>,
    stamps: BTreeMap<BatchId, u64>,
    highest_stamp: u64,
    last_delivered: Option<Place>,
    /// Since then, this worker has delivered a message of its own without a batch.
    has_own_message: Cell<bool>,
    bytes: usize,
}

#[derive(Default)]
struct Held {
    messages: Vec<Arc<Published>>,
    is_released: bool,
    /// It was released by [`Step::LateRelease`].
    is_late: bool,
    /// When its publisher has last sent something about it.
    heard: Monotonic,
}

impl Incoming {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn note_own_message(&self) {
        self.has_own_message.set(true);
    }

    /// Whether the last message and all held ones are from this publisher. Its next batch then cannot swap with another
    /// publisher's, however long it has travelled.
    fn continues(&self, publisher: PeerWorker) -> bool {
        let held = [self.stamps.keys().next(), self.stamps.keys().next_back()];
        let mut all = held
            .into_iter()
            .flatten()
            .chain(self.last_delivered.iter().map(|it| &it.1));
        !self.has_own_message.get() && all.all(|it| it.publisher == publisher)
            || planted!(LateMessageDelivered)
    }

    pub fn hold(
        &mut self,
        batch: BatchId,
        message: Arc<Published>,
        now: Monotonic,
        out: &mut Actions,
    ) {
        let stamp = *self.stamps.entry(batch).or_insert_with(|| {
            self.highest_stamp = batch.id.max(self.highest_stamp.saturating_add(1));
            out.push_back(Step::Holds.tell(batch.publisher, batch.id, self.highest_stamp));
            self.highest_stamp
        });
        let held = self.queue.entry((stamp, batch)).or_default();
        held.heard = now;
        if planted!(MessagesInOrderOfArrival) {
            out.push_back(PubsubAction::Deliver(message));
        } else if self.bytes > HELD_BYTES_MAX {
            out.push_back(missed(&[message]));
        } else {
            self.bytes += message.cost();
            held.messages.push(message);
        }
    }

    pub fn on_offer(&mut self, publisher: PeerWorker, id: u64, out: &mut Actions) {
        let (batch, continues) = (BatchId { publisher, id }, self.continues(publisher));
        match self.queue.first_entry() {
            Some(mut first) if first.key().1 == batch && continues => {
                first.get_mut().is_released = true;
                self.deliver(out);
            }
            _ if self.stamps.contains_key(&batch) => {
                out.push_back(Step::Declined.tell(publisher, id, 0))
            }
            // Its messages were dropped.
            _ => out.push_back(Step::Delivered.tell(publisher, id, 0)),
        }
    }

    pub fn on_note(
        &mut self,
        publisher: PeerWorker,
        note: Note,
        now: Monotonic,
        out: &mut Actions,
    ) {
        let (id, is_released) = (note.batch, note.step != Step::Move);
        let batch = BatchId { publisher, id };
        self.highest_stamp = self.highest_stamp.max(note.stamp);
        if !is_released {
            out.push_back(Step::Holds.tell(publisher, id, note.stamp));
        }
        let Some(stamp) = self.stamps.get_mut(&batch) else {
            // Its messages were dropped, or delivered on an offer.
            return out.extend(is_released.then(|| Step::Delivered.tell(publisher, id, 0)));
        };
        let mut held = self.queue.remove(&(*stamp, batch)).unwrap_or_default();
        (*stamp, held.is_late) = (note.stamp, note.step == Step::LateRelease);
        (held.is_released, held.heard) = (is_released, now);
        self.queue.insert((*stamp, batch), held);
        self.deliver(out);
    }

    /// Drops the batches that this publisher has not released.
    pub fn abandon(&mut self, publisher: PeerWorker, out: &mut Actions) {
        let open = self.queue.iter().filter(|it| !it.1.is_released);
        let places = open.map(|it| *it.0);
        for place in Vec::from_iter(places.filter(|it| it.1.publisher == publisher)) {
            out.push_back(missed(&self.remove(place)));
        }
        self.deliver(out);
    }

    /// Gives up on a publisher that hangs.
    pub fn on_cycle(&mut self, now: Monotonic, out: &mut Actions) {
        while let Some((&(_, BatchId { publisher, .. }), first)) = self.queue.first_key_value() {
            let mut others = self
                .queue
                .iter()
                .filter(|it| it.0 .1.publisher != publisher);
            let waited_us = now.since_us(first.heard);
            let is_overdue = waited_us > HELD_US_MAX
                || waited_us > BLOCKING_US_MAX && others.any(|it| it.1.is_released);
            if !is_overdue {
                return;
            }
            self.abandon(publisher, out);
        }
    }

    fn deliver(&mut self, out: &mut Actions) {
        while let Some((&place, held)) = self.queue.first_key_value().filter(|it| it.1.is_released)
        {
            let may_be_overtaken = held.is_late && !self.continues(place.1.publisher);
            let messages = self.remove(place);
            if may_be_overtaken || Some(place) < self.last_delivered {
                out.push_back(missed(&messages));
            } else {
                self.last_delivered = Some(place);
                self.has_own_message.set(false);
                out.extend(messages.into_iter().map(PubsubAction::Deliver));
            }
            out.push_back(Step::Delivered.tell(place.1.publisher, place.1.id, 0));
        }
    }

    fn remove(&mut self, place: Place) -> Vec<Arc<Published>> {
        self.stamps.remove(&place.1);
        let messages = self.queue.remove(&place).unwrap_or_default().messages;
        self.bytes -= messages.iter().map(|it| it.cost()).sum::<usize>();
        messages
    }
}

fn missed(messages: &[Arc<Published>]) -> PubsubAction {
    let mut gap = Gap::default();
    (messages.iter()).for_each(|it| gap.add(it.topic, it.channel()));
    PubsubAction::Missed(gap, messages.len())
}
