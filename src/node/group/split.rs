//! A group's slots, and what the entries that change them do to its data (docs/design/groups.md, "Divisions").

use ringfort_cluster::Old;
use std::sync::Arc;

use ringfort_cluster::entry::{ChildGroup, Ownership, RegroupEntry, RegroupStep};
use ringfort_cluster::replica::{EntryKind, Membership, Message};
use ringfort_cluster::{
    codec, Batch, GroupId, Index, LogEntry, MapVersion, Monotonic, SlotSet, Term,
};
pub use ringfort_commands::internal::slot_flush::ownership_in;
use ringfort_store::{Databases, KeyScope, Timestamp};

use super::join::JoinState;
use super::time::{GroupClock, LeaderClock};
use super::GroupReplica;

/// The part of a group that concerns divisions and joins.
pub(super) struct SplitState {
    /// Its slots until an entry sets them.
    founding: SlotSet,
    /// What its data says, or else `founding`.
    owned: Ownership,
    /// The slots by which its worker routes commands to it, if any, and the version of the last join into it.
    routed: Option<(SlotSet, MapVersion)>,
    /// The slots that it will keep, while its keys are being sorted.
    keeps: SlotSet,
    /// The committed entries from a change of its slots on, until the worker is ready for it.
    delayed: Vec<LogEntry>,
    delayed_bytes: usize,
    /// The last change that the worker was ready for.
    released: Index,
    child: Option<Box<SplitChild>>,
    /// The group that it was divided from, in this run or in its replay.
    parent: Option<GroupId>,
    /// Raft messages that have arrived before its data, and when the first one did.
    early: Option<(Monotonic, Vec<Message>)>,
    pub join: JoinState,
}

impl Default for SplitState {
    fn default() -> Self {
        Self {
            founding: SlotSet::all(),
            owned: Ownership::unversioned(SlotSet::all()),
            routed: Some((SlotSet::all(), MapVersion::ZERO)),
            keeps: SlotSet::all(),
            delayed: Vec::new(),
            delayed_bytes: 0,
            released: Index::ZERO,
            child: None,
            parent: None,
            early: None,
            join: JoinState::default(),
        }
    }
}

/// The initial state of a group that was split off.
pub struct SplitChild {
    pub group: ChildGroup,
    /// The index of the split entry, and the term after it.
    pub start: (Index, Term),
    pub membership: Membership,
    databases: Databases,
    semantics: u16,
    /// The parent's `applied_clock`, `clock` and `leader_clock`.
    clocks: (Timestamp, GroupClock, LeaderClock),
}

/// The change of a group's slots in an entry, if it is one.
#[inline]
pub fn split_in(entry: &LogEntry) -> Option<RegroupEntry> {
    RegroupEntry::of(&entry.data).filter(|_| entry.kind == EntryKind::Commands)
}

fn store_ownership(databases: &mut Databases, owned: &Ownership) {
    match owned
        .slots
        .as_range()
        .filter(|_| owned.version == MapVersion::ZERO)
    {
        Some((first, last)) => databases.set_slots(first, last),
        None => databases.set_slot_record(&codec::encode(owned).expect("it was in an entry")),
    }
}

impl GroupReplica {
    /// As of the last applied entry.
    #[inline]
    pub fn ownership(&self) -> &Ownership {
        &self.split.owned
    }

    /// The slots whose keys it holds, as of the last applied entry.
    pub fn slots(&self) -> &SlotSet {
        &self.split.owned.slots
    }

    /// Sets the slots that it has unless an entry has set others. `None` stands for all.
    pub fn set_founding_slots(&mut self, slots: Option<&SlotSet>) {
        self.split.founding = slots.cloned().unwrap_or_else(SlotSet::all);
        self.slots_changed();
    }

    /// Sets the slots that the worker's map gives it, and the version of the last join into it; `None` if the map does
    /// not have it yet.
    pub(crate) fn set_routed_slots(&mut self, slots: Option<(SlotSet, MapVersion)>) {
        self.split.routed = slots;
        self.slots_changed();
    }

    pub(super) fn set_ownership(&mut self, owned: &Ownership) {
        store_ownership(&mut self.databases, owned);
        self.slots_changed();
    }

    fn slots_changed(&mut self) {
        let state = &mut self.split;
        state.owned = ownership_in(&self.databases)
            .unwrap_or_else(|| Ownership::unversioned(state.founding.clone()));
        let (owned, slots) = (&state.owned, state.owned.slots.clone());
        let is_partial = slots != SlotSet::all();
        let scope = || -> KeyScope { Arc::new(move |key| slots.contains_key(key)) };
        self.databases.set_scope(is_partial.then(scope));
        let is_routed = |(slots, joined_at): &(SlotSet, MapVersion)| {
            *slots == owned.slots && *joined_at <= owned.version
        };
        self.standing.is_misaligned =
            !state.routed.as_ref().is_some_and(is_routed) || owned.frozen_for.is_some();
        if self.standing.is_misaligned {
            self.leased_reads = Default::default();
        }
    }

    /// The data has been replaced, by a snapshot or by nothing.
    pub(super) fn reset_split_state(&mut self) {
        let SplitState {
            founding, routed, ..
        } = std::mem::take(&mut self.split);
        (self.split.founding, self.split.routed) = (founding, routed);
        self.standing.splitting = None;
        self.slots_changed();
    }

    /// Whether an entry could be applied without examining any key.
    pub(crate) fn is_sorted_for(&self, entry: &RegroupEntry) -> bool {
        match entry.step {
            _ if self.ownership().covers(entry) => true,
            RegroupStep::Freeze { .. } | RegroupStep::Join { .. } => !self.databases.is_sorting(),
            _ => {
                entry.slots.includes(self.slots())
                    || self.split.keeps == entry.slots && self.databases.is_sorted()
            }
        }
    }

    /// Begins to sort the keys for an entry, unless it has.
    pub(crate) fn begin_sorting(&mut self, entry: &RegroupEntry) {
        let (databases, keeps) = (&mut self.databases, &entry.slots);
        let has_begun =
            databases.is_sorting() && !databases.is_merging() && self.split.keeps == *keeps;
        match entry.step {
            _ if self.split.owned.covers(entry) => {}
            RegroupStep::Freeze { .. } | RegroupStep::Join { .. } => databases.begin_merging(),
            _ if has_begun || keeps.includes(&self.split.owned.slots) => {}
            _ => {
                self.split.keeps = keeps.clone();
                let keeps = keeps.clone();
                databases.begin_sorting(Arc::new(move |key| !keeps.contains_key(key)));
            }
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
    pub(crate) fn delayed_split(&self) -> Option<(Index, RegroupEntry)> {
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
    pub(super) fn apply_split(&mut self, entry: &LogEntry, split: RegroupEntry) {
        let batch = Batch::decode(&entry.data).expect("a committed entry can be read");
        self.use_semantics(batch.semantics());
        self.applied_clock = self.applied_clock.max(Timestamp(batch.stamp().clock_ms));
        self.clock.advance_to(self.applied_clock);
        if self.ownership().covers(&split) {
            return;
        }
        let owned = |slots| Ownership {
            version: split.version,
            slots,
            frozen_for: None,
        };
        let has_branches =
            !Old::JoinsAbortWatches.is_in(batch.semantics()) && split.version > MapVersion::ZERO;
        let branch = has_branches.then_some(2 * u32::from(split.version));
        let mut next = owned(split.slots.clone());
        match split.step {
            RegroupStep::Freeze { target } => next.frozen_for = Some(target),
            RegroupStep::Join { shift_ms, .. } => self.absorb_keys(shift_ms, branch),
            // Only a group that was restarted empty is given more slots than it has.
            _ if split.slots.includes(self.slots()) => self.databases.stop_tracking_for_indexes(),
            _ => {
                self.begin_sorting(&split);
                let mut databases = self.databases.split_off();
                if let Some(branch) = branch.filter(|_| split.child().is_some()) {
                    self.databases.begin_branch(branch);
                    databases.begin_branch(branch + 1);
                }
                (self.databases)
                    .retain_tombstones(&|it| split.slots.contains(ringfort_cluster::Slot(it)));
                self.split.child = split.child().cloned().map(|group| {
                    databases
                        .retain_tombstones(&|it| group.slots.contains(ringfort_cluster::Slot(it)));
                    store_ownership(&mut databases, &owned(group.slots.clone()));
                    Box::new(SplitChild {
                        group,
                        start: (entry.index, entry.term.next()),
                        membership: self.membership.clone(),
                        databases,
                        semantics: self.semantics,
                        clocks: (self.applied_clock, self.clock, self.leader_clock),
                    })
                });
            }
        }
        self.set_ownership(&next);
    }

    /// The child that the entry at `index` has split off, until it is taken.
    #[inline]
    pub(crate) fn child_of_entry(&self, index: Index) -> Option<&SplitChild> {
        self.split.child.as_deref().filter(|it| it.start.0 == index)
    }

    /// The group that the last split has split off.
    pub fn take_child(&mut self) -> Option<SplitChild> {
        self.split.child.take().map(|child| *child)
    }

    /// Gives an empty group its data. `parent` is set if a restart needs that group's log to recover it.
    pub fn begin_as(&mut self, child: SplitChild, parent: Option<GroupId>) {
        let mut before = std::mem::replace(&mut self.databases, child.databases);
        self.databases.take_over(&mut before);
        (self.applied, self.membership) = (child.start, child.membership);
        (self.applied_clock, self.clock, self.leader_clock) = child.clocks;
        self.use_semantics(child.semantics);
        self.split.parent = parent;
        self.slots_changed();
    }

    /// The group from whose log a restart would recover this one, until it has a snapshot.
    pub fn recovered_from(&self) -> Option<GroupId> {
        (self.split.parent).filter(|_| self.stored.snapshot_index == Index::ZERO)
    }

    /// Raft messages that wait for the group's data, and when the first one arrived.
    pub(crate) fn early_messages(&mut self) -> &mut Option<(Monotonic, Vec<Message>)> {
        &mut self.split.early
    }
}

#[cfg(test)]
mod tests;
