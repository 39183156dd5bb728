//! Decides when the commands of one connection are sent. Does no I/O, and knows of a command only its [`Footprint`].
//!
//! A command is sent at once unless [`constraints`] makes it wait for an earlier one. It is then deferred, and so are all later
//! writes. Transactions are deferred too, at least to the end of the turn. Once the earlier commands have their replies, the
//! deferred ones are released together. If they depend on each other, they run as one transaction, which keeps their order however
//! many groups they use. So a pipeline takes two rounds, whatever its length.
//!
//! The sequencer relies on these guarantees, and `tests.rs` tries all short schedules that they allow:
//! - Commands that are sent to one group take effect in that order, even if they are retried (`forward/retry.rs`).
//! - A transaction or a repeatable read follows what was sent to its groups before, but later commands can pass it. A transaction
//!   that writes may also pass earlier writes, whose refusal can be lost.
//! - A batched read or MGET takes effect at any time before its reply.
//! - A batched read is [withdrawn](Sequencer::note_withdrawn) before any other kind of command is admitted on its slot.

mod constraints;
mod in_flight;
mod order;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use ringfort_cluster::GroupId;
use smallvec::SmallVec;

use crate::request::target::Seq;
use constraints::Constraints;
use in_flight::SlotsInFlight;
pub use order::Order;
use queue::Queue;
pub use queue::{Deferred, Release, MERGED_KEYS_MAX, WEIGHT_MAX};

/// A large reply affects this many later commands.
const LARGE_REPLY_REMEMBERED: u64 = 1024;
/// The batched reads of one connection, which its other commands have to search.
const BATCHED_MAX: usize = 1024;

/// A connection's progress. Its replies are numbered in request order.
#[derive(Clone, Copy)]
pub struct Replies {
    /// The number of the first missing reply; `u64::MAX` if none is missing.
    pub answered: u64,
    /// The number that the next command gets.
    pub next: Seq,
}

impl Replies {
    #[inline(always)]
    fn are_missing(self) -> bool {
        self.answered != u64::MAX
    }
}

/// What matters about a command for its order.
#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Footprint {
    pub is_write: bool,
    /// Other clients may take it as a sign that the earlier writes are done.
    pub signals: bool,
    /// Equal for the commands of a run, such as a bulk load; 0 is equal to nothing.
    pub tag: u32,
    /// The group to which it goes as a whole.
    pub group: Option<GroupId>,
    pub slots: SmallVec<[u16; 8]>,
    /// It may use keys of any slot.
    pub has_unknown_keys: bool,
    /// It may be retried after later commands have reached its groups.
    pub may_repeat: bool,
    pub is_transaction: bool,
    /// Consecutive MGETs with the same value can run as one.
    pub merges: Option<u32>,
}

/// The decision of [`Sequencer::admit`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// The caller sends the command now.
    Send,
    /// The caller passes it to [`Sequencer::defer`]. `waits`: for the earlier replies, not only for the end of the turn.
    Defer { waits: bool },
}

/// One connection's state. `T` is a deferred command.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Sequencer<T> {
    /// The next command must wait for the reply of the last one.
    pub holds_next: bool,
    constraints: Constraints,
    in_flight: SlotsInFlight,
    /// Never empty.
    queue: Option<Box<Queue<T>>>,
    /// The connection is closed in place of an UNKNOWN reply, as if the server had crashed. Its deferred commands never run.
    pub is_abandoned: bool,
    /// The reply numbers and slots of its batched reads, oldest first. Some may be answered.
    batched: VecDeque<(u64, u16)>,
    /// It has sent an MGET over several groups.
    has_split_read: bool,
    /// Replies before this number are expected to be large, because an earlier one was.
    large_until: u64,
    /// The number after that of the last forwarded write or anchored read.
    anchorable: Option<u64>,
}

impl<T> Default for Sequencer<T> {
    fn default() -> Self {
        Self {
            holds_next: false,
            constraints: Constraints::default(),
            in_flight: SlotsInFlight::default(),
            queue: None,
            is_abandoned: false,
            batched: VecDeque::new(),
            has_split_read: false,
            large_until: 0,
            anchorable: None,
        }
    }
}

/// Admission.
impl<T> Sequencer<T> {
    /// Whether even a command that sends no signal may have to wait.
    #[inline]
    pub fn is_constrained(&mut self, at: Replies) -> bool {
        self.constraints.are_active(at.answered) || self.queue.is_some()
    }

    /// Admits a command on one key without a footprint, if the connection [is not constrained](Self::is_constrained). Returns false if
    /// it has to go through [`Sequencer::admit`]. `write` gives a write's tag and group, and whether it signals.
    #[inline(always)]
    pub fn admit_simple(
        &mut self,
        order: Order,
        at: Replies,
        write: Option<(u32, GroupId, bool)>,
    ) -> bool {
        !order.is_strict
            && write.is_none_or(|(tag, group, signals)| {
                (self.constraints).try_write(at.answered, at.next, tag, group, signals)
            })
    }

    /// Admits a command on keys. `is_last`: the client has sent nothing after it so far.
    pub fn admit(
        &mut self,
        order: Order,
        at: Replies,
        command: &mut Footprint,
        is_last: bool,
    ) -> Admission {
        order.constrain(command);
        let may_merge = command.merges.is_some();
        // The first MGET of a pipeline waits for the others, unless their replies may be large.
        let awaits_more = may_merge
            && command.may_repeat
            && std::mem::replace(&mut self.has_split_read, true)
            && !(self.expects_large_replies(at) || at.are_missing() || is_last);
        let last = self.queue.as_ref().and_then(|it| it.commands.back());
        // Deferred commands wait only for what is before the first of them.
        let follows = last.is_some() && (command.is_write || command.may_repeat || may_merge);
        // It will run together with the MGET before it, so comparing their slots would be wasted.
        let joins_last = may_merge && last.is_some_and(|it| it.footprint.merges.is_some());
        let waits = joins_last || self.must_wait(at, command);
        if waits || follows || awaits_more || command.is_transaction {
            let waits = waits || self.must_wait_in_transaction(at, command);
            return Admission::Defer { waits };
        }
        self.constraints.note(at.answered, at.next, command);
        Admission::Send
    }

    /// Admits a command that cannot be deferred. Returns false if it has to be tried again when all replies have arrived.
    /// `covers_keyspace`: it goes to all groups in parts, which are retried without regard to its connection.
    pub fn admit_undeferrable(
        &mut self,
        order: Order,
        at: Replies,
        mut command: Footprint,
        covers_keyspace: bool,
    ) -> bool {
        command.is_write = order.counts_as_write(command.is_write);
        command.signals = order.counts_as_signal(command.signals);
        let runs_alone = command.is_transaction || covers_keyspace && order.is_one_group;
        let must_wait = runs_alone && at.are_missing()
            || self.is_constrained(at)
            || self.must_wait(at, &command)
            || self.must_wait_in_transaction(at, &command);
        if !must_wait {
            self.constraints.note(at.answered, at.next, &command);
            self.holds_next |= runs_alone;
        }
        !must_wait
    }

    /// Records writes up to `last` that were not admitted one by one. Any signal waits for them.
    pub fn note_writes(&mut self, at: Replies, last: Seq) {
        self.constraints.note_write(at.answered, last, 0, None);
    }

    /// Records the slot of a command that has just been dispatched, if it has reserved the reply `seq`. Without a slot, no read has
    /// to wait for it. A command that is not recorded counts as using every slot.
    #[inline]
    pub fn note_slot(&mut self, at: Replies, seq: Seq, slot: Option<u16>) {
        if at.are_missing() && at.next.0 == seq.0 + 1 {
            self.in_flight.record(at.answered, seq.0, slot);
        }
    }

    /// A group is about to be divided, so no signal may rely on its order any more. `order` is the one that applies from now on.
    pub fn note_division(&mut self, order: Order, at: Replies) {
        self.constraints.forget_group();
        if order.forbids_parts() && at.are_missing() {
            self.note_writes(at, Seq(at.next.0 - 1));
        }
    }

    pub fn note_large_reply(&mut self, at: Replies) {
        self.large_until = at.next.0 + LARGE_REPLY_REMEMBERED;
        if let Some(queue) = &mut self.queue {
            queue.has_large_replies = true;
        }
    }

    fn expects_large_replies(&self, at: Replies) -> bool {
        at.next.0 < self.large_until
    }

    fn must_wait(&mut self, at: Replies, command: &Footprint) -> bool {
        (self.constraints).must_wait(at.answered, command, self.queue.is_some())
    }

    /// A session does not record transactions. So if a leader's refusal of an earlier write were lost, that write would be sent
    /// again after the transaction.
    fn must_wait_in_transaction(&self, at: Replies, command: &Footprint) -> bool {
        command.is_write
            && self.constraints.has_plain_writes(at.answered)
            && (command.has_unknown_keys || !command.slots.iter().all(|it| self.is_free(at, *it)))
    }

    /// Whether no unanswered command uses this slot.
    #[inline(always)]
    fn is_free(&self, at: Replies, slot: u16) -> bool {
        !at.are_missing() || self.in_flight.is_free(at.answered, at.next.0, slot)
    }
}

/// Deferred commands.
impl<T> Sequencer<T> {
    /// `at` must be from before the command's reply was reserved.
    pub fn defer(&mut self, at: Replies, command: Deferred<T>, waits: bool, weight: usize) {
        (self.constraints).note_deferred(at.answered, command.seq, &command.footprint);
        let queue = self.queue.get_or_insert_with(Queue::new);
        queue.has_large_replies &= !queue.commands.is_empty();
        (queue.waits, queue.weight) = (queue.waits || waits, queue.weight + weight);
        self.holds_next |= queue.weight >= WEIGHT_MAX || !command.is_batchable;
        queue.commands.push_back(command);
    }

    /// `at` must be from before its reply was reserved.
    pub fn defer_message(&mut self, at: Replies, message: T, weight: usize) {
        self.note_writes(at, at.next);
        let queue = self.queue.get_or_insert_with(Queue::new);
        queue.weight += weight;
        self.holds_next |= queue.weight >= WEIGHT_MAX;
        queue.messages.push_back((at.next, message));
    }

    /// Whether it has commands or messages that are going to be released.
    pub fn has_deferred(&self) -> bool {
        self.queue.is_some() && !self.is_abandoned
    }

    /// Whether [`Sequencer::release_message`] or [`Sequencer::release`] would return anything.
    pub fn has_due(&self, at: Replies) -> bool {
        let queue = self.queue.as_ref().filter(|_| !self.is_abandoned);
        queue.is_some_and(|it| it.has_due_commands(at.answered) || it.has_due_message(at.answered))
    }

    pub fn release_message(&mut self, at: Replies) -> Option<T> {
        let is_due =
            |it: &&mut Box<Queue<T>>| !self.is_abandoned && it.has_due_message(at.answered);
        let (_, message) = self.queue.as_mut().filter(is_due)?.messages.pop_front()?;
        self.queue.take_if(|it| it.len() == 0);
        Some(message)
    }

    /// The commands that need not wait any longer. `unanswered` counts the connection's missing replies.
    pub fn release(
        &mut self,
        order: Order,
        at: Replies,
        unanswered: impl FnOnce() -> usize,
    ) -> Option<Release<T>> {
        let is_due =
            |it: &&mut Box<Queue<T>>| !self.is_abandoned && it.has_due_commands(at.answered);
        let queue = self.queue.as_mut().filter(is_due)?;
        let (is_idle, has_large_replies) = (unanswered() == queue.len(), queue.has_large_replies);
        let next = queue.take_next();
        let is_all = self.queue.take_if(|it| it.len() == 0).is_some();
        let commands = |next: Vec<Deferred<T>>| next.into_iter().map(|it| it.command).collect();
        if next.len() > 1 && !has_large_replies && queue::mergeable(next.iter()) == next.len() {
            // A batched MGET would pass a command that was sent between two of these.
            let is_first = (at.answered..).zip(&next).all(|(seq, it)| it.seq.0 == seq);
            return Some(Release::Merged {
                may_batch: is_first && order.lets_reads_pass() && !self.expects_large_replies(at),
                reads: commands(next),
            });
        }
        let (count, constraints) = queue::independent(next.iter());
        if count < next.len() {
            let commands = commands(next);
            return Some(Release::Transaction { commands, is_idle });
        }
        if is_idle && is_all {
            // They have not become a transaction, so later commands can rely on the order of their groups.
            self.constraints = constraints;
        }
        Some(Release::Each(commands(next)))
    }
}

/// Reads that do not go through their group's leader.
impl<T> Sequencer<T> {
    /// Whether a read of this slot may be answered by a local replica now.
    #[inline(always)]
    pub fn may_read_now(&self, order: Order, at: Replies, slot: u16) -> bool {
        let may_pass = !order.is_one_group || planted!(OneGroupReordered);
        !at.are_missing() || may_pass && self.is_free(at, slot)
    }

    /// Whether a read of this slot follows nothing but batched reads, and is likely to have a small reply.
    #[inline]
    pub fn may_batch(&mut self, order: Order, at: Replies, slot: u16) -> bool {
        while self.batched.front().is_some_and(|it| it.0 < at.answered) {
            self.batched.pop_front();
        }
        let read = || Footprint {
            slots: [slot].into_iter().collect(),
            ..Footprint::default()
        };
        self.batched.len() < BATCHED_MAX
            && self.may_batch_all(order, at, &[slot])
            && !(at.are_missing() && self.is_constrained(at) && self.must_wait(at, &read()))
    }

    /// The same for an MGET that has been [admitted](Sequencer::admit).
    #[inline]
    pub fn may_batch_all(&self, order: Order, at: Replies, slots: &[u16]) -> bool {
        order.lets_reads_pass()
            && !self.expects_large_replies(at)
            && slots.iter().all(|it| self.is_free(at, *it))
    }

    /// Records a batched read that has just reserved the reply `seq`.
    #[inline]
    pub fn note_batched(&mut self, at: Replies, seq: Seq, slot: u16) {
        self.note_slot(at, seq, None);
        self.batched.push_back((seq.0, slot));
    }

    /// Whether a batched read of this slot, or of any, may be unanswered.
    #[inline]
    pub fn has_batched(&self, at: Replies, slot: Option<u16>) -> bool {
        let mut open = (self.batched.iter().rev()).take_while(|it| it.0 >= at.answered);
        open.any(|it| slot.is_none_or(|slot| slot == it.1))
    }

    /// A batched read is sent to its group's leader instead.
    pub fn note_withdrawn(&mut self, seq: Seq, slot: u16) {
        if let Ok(at) = self.batched.binary_search(&(seq.0, slot)) {
            self.batched.remove(at);
        }
        self.in_flight.add(seq.0, slot);
    }

    /// Whether the read `seq` directly follows an unanswered command that is [in the only group's log](Sequencer::note_logged).
    /// A read that was sent to the leader may be repeated, so no anchor may follow it directly.
    pub fn may_anchor(&self, order: Order, at: Replies, seq: Seq) -> bool {
        order.is_one_group && self.anchorable == Some(seq.0) && at.answered < seq.0
    }

    /// Records a forwarded write or an anchored read.
    pub fn note_logged(&mut self, order: Order, seq: Seq) {
        self.anchorable = order.is_one_group.then_some(seq.0 + 1);
    }
}
