//! A shard's slots, and what the entry that splits it does to its data (docs/design.md, "Splits").

use std::sync::Arc;

use ringfort_cluster::entry::{ChildShard, SlotBounds, SplitEntry};
use ringfort_cluster::replica::{EntryKind, Membership, Message};
use ringfort_cluster::{slot_of, Batch, GroupId, Index, LogEntry, Monotonic, Term, SLOTS};
use ringfort_store::{Databases, KeyScope, Timestamp};

use super::time::LeaderClock;
use super::Shard;

const ALL_SLOTS: SlotBounds = (0, SLOTS - 1);

/// The part of a shard that concerns splits.
pub(super) struct SplitState {
    /// Its slots until a split sets them.
    founding: SlotBounds,
    /// The slots by which its worker routes commands to it, if any.
    routed: Option<SlotBounds>,
    /// The slots that it will keep, while its keys are being sorted.
    keeps: SlotBounds,
    /// The committed entries from a split on, until the worker is ready for it.
    delayed: Vec<LogEntry>,
    delayed_bytes: usize,
    /// The last split that the worker was ready for.
    released: Index,
    child: Option<Box<SplitChild>>,
    /// The shard that it was split off, in this run or in its replay.
    parent: Option<GroupId>,
    /// Raft messages that have arrived before its data, and when the first one did.
    early: Option<(Monotonic, Vec<Message>)>,
}

impl Default for SplitState {
    fn default() -> Self {
        Self {
            founding: ALL_SLOTS,
            routed: Some(ALL_SLOTS),
            keeps: ALL_SLOTS,
            delayed: Vec::new(),
            delayed_bytes: 0,
            released: Index::ZERO,
            child: None,
            parent: None,
            early: None,
        }
    }
}

/// The initial state of a shard that was split off.
pub struct SplitChild {
    pub shard: ChildShard,
    /// The index of the split entry, and the term after it.
    pub start: (Index, Term),
    pub membership: Membership,
    databases: Databases,
    semantics: u16,
    /// The parent's `applied_clock`, `last_clock`, `ahead_ms` and `leader_clock`.
    clocks: (Timestamp, Timestamp, i64, LeaderClock),
}

/// The split in an entry, if it is one.
#[inline]
pub fn split_in(entry: &LogEntry) -> Option<SplitEntry> {
    SplitEntry::of(&entry.data).filter(|_| entry.kind == EntryKind::Commands)
}

/// Whether `outer` has all slots of `inner`.
pub(crate) fn includes(outer: SlotBounds, inner: SlotBounds) -> bool {
    outer.0 <= inner.0 && inner.1 <= outer.1
}

fn holds_key((first, last): SlotBounds, key: &[u8]) -> bool {
    (first..=last).contains(&slot_of(key).0)
}

impl Shard {
    /// The slots whose keys it holds, as of the last applied entry.
    pub fn slots(&self) -> SlotBounds {
        self.databases.slots().unwrap_or(self.split.founding)
    }

    /// Sets the slots that it has unless a split has set others. `None` stands for all.
    pub fn set_founding_slots(&mut self, slots: Option<SlotBounds>) {
        self.split.founding = slots.unwrap_or(ALL_SLOTS);
        self.slots_changed();
    }

    /// Sets the slots that the worker's map gives it; `None` if the map does not have it yet.
    pub(crate) fn set_routed_slots(&mut self, slots: Option<SlotBounds>) {
        self.split.routed = slots;
        self.slots_changed();
    }

    pub(super) fn slots_changed(&mut self) {
        let slots = self.slots();
        let scope = || -> KeyScope { Arc::new(move |key| holds_key(slots, key)) };
        self.databases.set_scope((slots != ALL_SLOTS).then(scope));
        self.standing.is_misaligned = self.split.routed != Some(slots);
        if self.standing.is_misaligned {
            self.leased_reads = Default::default();
        }
    }

    /// The data has been replaced, by a snapshot or by nothing.
    pub(super) fn reset_split_state(&mut self) {
        let SplitState {
            founding, routed, ..
        } = self.split;
        self.split = SplitState {
            founding,
            routed,
            ..SplitState::default()
        };
        self.standing.splitting = None;
        self.slots_changed();
    }

    /// Whether a split that keeps these slots could be applied without examining any key.
    pub(crate) fn is_sorted_for(&self, keeps: SlotBounds) -> bool {
        includes(keeps, self.slots()) || self.split.keeps == keeps && self.databases.is_sorted()
    }

    /// Begins to sort the keys for a split that keeps these slots, unless it has.
    pub(crate) fn begin_sorting(&mut self, keeps: SlotBounds) {
        let has_begun = self.databases.is_sorting() && self.split.keeps == keeps;
        if !has_begun && !includes(keeps, self.slots()) {
            self.split.keeps = keeps;
            (self.databases).begin_sorting(Arc::new(move |key| !holds_key(keeps, key)));
        }
    }

    pub(crate) fn has_unsorted_keys(&self) -> bool {
        self.databases.is_sorting() && !self.databases.is_sorted()
    }

    /// Keeps a committed entry for later if it is a split, or follows one that is kept.
    #[inline]
    pub(crate) fn delays(&mut self, entry: &LogEntry) -> bool {
        let state = &mut self.split;
        let is_delayed = match state.delayed.first() {
            Some(first) => entry.index > first.index,
            None => split_in(entry).is_some() && entry.index > state.released,
        };
        if is_delayed {
            state.delayed_bytes += entry.data.len();
            state.delayed.push(entry.clone());
        }
        is_delayed
    }

    /// The committed split that waits for the worker, with its index.
    #[inline]
    pub(crate) fn delayed_split(&self) -> Option<(Index, SplitEntry)> {
        let entry = self.split.delayed.first()?;
        Some((entry.index, split_in(entry)?))
    }

    pub(crate) fn delayed_bytes(&self) -> usize {
        self.split.delayed_bytes
    }

    /// Returns the delayed entries, which are to be applied now.
    pub(crate) fn release_split(&mut self) -> Vec<LogEntry> {
        let state = &mut self.split;
        state.released = state.delayed.first().map_or(Index::ZERO, |it| it.index);
        (state.delayed_bytes, self.standing.splitting) = (0, None);
        std::mem::take(&mut state.delayed)
    }

    #[cold]
    pub(super) fn apply_split(&mut self, entry: &LogEntry, split: SplitEntry) {
        let batch = Batch::decode(&entry.data).expect("a committed entry can be read");
        self.use_semantics(batch.semantics());
        self.applied_clock = self.applied_clock.max(Timestamp(batch.stamp().clock_ms));
        self.last_clock = self.last_clock.max(self.applied_clock);
        if includes(split.slots, self.slots()) {
            return;
        }

        self.begin_sorting(split.slots);
        let mut databases = self.databases.split_off();
        self.databases.set_slots(split.slots.0, split.slots.1);
        self.slots_changed();
        self.split.child = split.child.map(|shard| {
            databases.set_slots(shard.slots.0, shard.slots.1);
            Box::new(SplitChild {
                shard,
                start: (entry.index, entry.term.next()),
                membership: self.membership.clone(),
                databases,
                semantics: self.semantics,
                clocks: (
                    self.applied_clock,
                    self.last_clock,
                    self.ahead_ms,
                    self.leader_clock,
                ),
            })
        });
    }

    /// The child that the entry at `index` has split off, until it is taken.
    #[inline]
    pub(crate) fn child_of_entry(&self, index: Index) -> Option<&SplitChild> {
        self.split.child.as_deref().filter(|it| it.start.0 == index)
    }

    /// The shard that the last split has split off.
    pub fn take_child(&mut self) -> Option<SplitChild> {
        self.split.child.take().map(|child| *child)
    }

    /// Gives an empty shard its data. `parent` is set if a restart needs that shard's log to recover it.
    pub fn begin_as(&mut self, child: SplitChild, parent: Option<GroupId>) {
        let mut before = std::mem::replace(&mut self.databases, child.databases);
        self.databases.take_over(&mut before);
        (self.applied, self.membership) = (child.start, child.membership);
        (
            self.applied_clock,
            self.last_clock,
            self.ahead_ms,
            self.leader_clock,
        ) = child.clocks;
        self.use_semantics(child.semantics);
        self.split.parent = parent;
        self.slots_changed();
    }

    /// The shard from whose log a restart would recover this one, until it has a snapshot.
    pub fn recovered_from(&self) -> Option<GroupId> {
        (self.split.parent).filter(|_| self.snapshot_index == Index::ZERO)
    }

    /// Raft messages that wait for the shard's data, and when the first one arrived.
    pub(crate) fn early_messages(&mut self) -> &mut Option<(Monotonic, Vec<Message>)> {
        &mut self.split.early
    }
}

#[cfg(test)]
mod tests;
