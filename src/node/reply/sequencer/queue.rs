//! The deferred commands of a connection, and which of them can be sent together.

use std::collections::VecDeque;

use super::constraints::Constraints;
use super::Footprint;
use crate::request::target::Seq;

/// A connection sends nothing more once its deferred commands weigh this much, in small commands.
pub const WEIGHT_MAX: usize = 1024;
/// The keys of the MGETs that run as one.
pub const MERGED_KEYS_MAX: usize = 1000;

/// A command to defer. The sequencer does not look into `command`.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Deferred<T> {
    pub command: T,
    pub seq: Seq,
    pub footprint: Footprint,
    /// It only reads, and needs no transaction of its own.
    pub is_plain_read: bool,
    /// It may share a transaction with other commands.
    pub is_batchable: bool,
}

/// Deferred commands that are to be sent now.
pub enum Release<T> {
    /// Each by its own plan, in this order.
    Each(Vec<T>),
    /// MGETs, as one. `may_batch`: any replica may answer them.
    Merged { reads: Vec<T>, may_batch: bool },
    /// In order, as one transaction. `is_idle`: the connection has no other command in flight.
    Transaction { commands: Vec<T>, is_idle: bool },
}

#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Queue<T> {
    pub commands: VecDeque<Deferred<T>>,
    /// Calls of PUBLISH. Each waits for all replies before its own, and needs no transaction.
    pub messages: VecDeque<(Seq, T)>,
    /// The weight of all that was deferred since the queue was last empty.
    pub weight: usize,
    /// The commands wait for all replies before theirs.
    pub waits: bool,
    /// A large reply has arrived since the first command was deferred.
    pub has_large_replies: bool,
}

impl<T> Queue<T> {
    pub fn new() -> Box<Self> {
        Box::new(Self {
            commands: VecDeque::new(),
            messages: VecDeque::new(),
            weight: 0,
            waits: false,
            has_large_replies: false,
        })
    }

    pub fn len(&self) -> usize {
        self.commands.len() + self.messages.len()
    }

    pub fn has_due_message(&self, answered: u64) -> bool {
        self.messages.front().is_some_and(|it| answered >= it.0 .0)
    }

    pub fn has_due_commands(&self, answered: u64) -> bool {
        (self.commands.front()).is_some_and(|it| !self.waits || answered >= it.seq.0)
    }

    /// The first command, and those after it that may be sent with it. Reads that follow a large reply are not made into a
    /// transaction, which would build all their replies at once.
    pub fn take_next(&mut self) -> Vec<Deferred<T>> {
        let first = &self.commands[0];
        let batchable = self.commands.iter().take_while(|it| it.is_batchable);
        let count = if self.has_large_replies && first.is_plain_read {
            independent(batchable.take_while(|it| it.is_plain_read)).0
        } else if first.footprint.merges.is_some() {
            match mergeable(batchable.clone()) {
                all if all == self.commands.len() => all,
                some => some.max(independent(batchable).0),
            }
        } else {
            batchable.count()
        };
        self.waits = count.max(1) < self.commands.len();
        self.commands.drain(..count.max(1)).collect()
    }
}

/// How many of the first commands can run as one MGET.
pub(super) fn mergeable<'a, T: 'a>(commands: impl Iterator<Item = &'a Deferred<T>>) -> usize {
    let (mut first, mut keys) = (None, 0);
    let mergeable = commands.map(|it| &it.footprint).take_while(|it| {
        keys += it.slots.len();
        it.merges.is_some()
            && keys <= MERGED_KEYS_MAX
            && it.merges == *first.get_or_insert(it.merges)
    });
    mergeable.count()
}

/// How many of the first commands can be sent at once. If that is all, also what they then require of later ones.
pub(super) fn independent<'a, T: 'a>(
    commands: impl Iterator<Item = &'a Deferred<T>>,
) -> (usize, Constraints) {
    let (mut first, mut constraints) = (None, Constraints::default());
    let independent = commands.take_while(|it| {
        let first = *first.get_or_insert(it.seq.0);
        let must_wait = constraints.must_wait(first, &it.footprint, false);
        constraints.note(first, it.seq, &it.footprint);
        !must_wait && !it.footprint.is_transaction
    });
    (independent.count(), constraints)
}
