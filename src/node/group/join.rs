//! A group's part in a join (docs/design/groups.md, "Joins"): the source's frozen keys, and their way to the target.

use ringfort_cluster::entry::{Ownership, RegroupEntry};
use ringfort_cluster::replica::Message;
use ringfort_cluster::{GroupId, Index, MapVersion, Monotonic, Term};
use ringfort_store::{Databases, Timestamp};

use super::GroupReplica;

#[derive(Default)]
pub(super) struct JoinState {
    /// The source's keys, for the join that is about to be applied.
    incoming: Option<Box<Databases>>,
    /// They have been asked for.
    is_fetching: bool,
    /// A restart replays a join, and needs the source's files for that.
    has_unsaved_join: bool,
    /// The [version](Ownership::version) in its durable snapshot.
    saved_version: MapVersion,
    /// The target that has this replica's keys, in this run or in its replay.
    taken_by: Option<GroupId>,
    held: Option<Box<HeldJoin>>,
    /// The index of the last division of a shared group in this run.
    divided_at: Index,
}

/// Raft messages with a join, and the later ones, while this node's replica of the source is not frozen.
pub(crate) struct HeldJoin {
    pub source: GroupId,
    pub version: MapVersion,
    /// The place of the join in the log, and the term of the messages.
    pub index: Index,
    pub term: Term,
    /// The highest commit index in the messages.
    pub commit: Index,
    pub since: Monotonic,
    pub messages: Vec<Message>,
}

impl GroupReplica {
    /// The target of a join, while this replica has the keys for it.
    #[inline]
    pub fn frozen_for(&self) -> Option<GroupId> {
        self.ownership().frozen_for
    }

    /// Takes the keys that are frozen for the join to this version. The group goes on without keys.
    pub fn take_frozen_keys(&mut self, version: MapVersion) -> Option<Databases> {
        let target = self
            .frozen_for()
            .filter(|_| self.ownership().version == version)?;
        self.split.join.taken_by = Some(target);
        self.set_ownership(&Ownership {
            frozen_for: None,
            ..self.ownership().clone()
        });
        Some(self.databases.take_keys())
    }

    /// The target that has taken this replica's keys. Until it has a snapshot, a restart needs this replica's files.
    pub(crate) fn taken_by(&self) -> Option<GroupId> {
        self.split.join.taken_by
    }

    /// The source whose keys must be [given](GroupReplica::give_keys) before this entry is applied.
    pub fn lacks_keys_for(&self, entry: &RegroupEntry) -> Option<GroupId> {
        entry
            .source()
            .filter(|_| self.split.join.incoming.is_none() && !self.ownership().covers(entry))
    }

    /// Returns whether the source has yet to be asked for its keys.
    pub(crate) fn begin_fetching_keys(&mut self) -> bool {
        !std::mem::replace(&mut self.split.join.is_fetching, true)
    }

    pub fn give_keys(&mut self, keys: Databases) {
        self.split.join.incoming = Some(Box::new(keys));
    }

    pub(super) fn absorb_keys(&mut self, shift_ms: i64, branch: Option<u32>) {
        let state = &mut self.split.join;
        let keys = state
            .incoming
            .take()
            .expect("invariant 14: a join is applied with its source's keys");
        (state.is_fetching, state.has_unsaved_join) = (false, true);
        self.databases.absorb(*keys, shift_ms, branch);
        // A join can move the leader's time forward by more than an earlier grant allows for.
        if !planted!(ReadLeaseOutlivesJoin) {
            self.replica.release_read_lease();
        }
    }

    /// Whether it has taken another group's keys since its last snapshot.
    pub(crate) fn has_unsaved_join(&self) -> bool {
        self.split.join.has_unsaved_join
    }

    pub(crate) fn saved_version(&self) -> MapVersion {
        self.split.join.saved_version
    }

    /// A snapshot of its present slots is durable. A change of the slots abandons a snapshot in progress.
    pub(crate) fn note_saved(&mut self) {
        let version = self.ownership().version;
        let state = &mut self.split.join;
        (state.saved_version, state.has_unsaved_join) = (version, false);
    }

    pub(crate) fn divided_at(&self) -> Index {
        self.split.join.divided_at
    }

    pub(crate) fn note_divided(&mut self, index: Index) {
        self.split.join.divided_at = index;
    }

    pub(crate) fn held_join(&mut self) -> &mut Option<Box<HeldJoin>> {
        &mut self.split.join.held
    }

    pub(crate) fn holds_join(&self) -> bool {
        self.split.join.held.is_some()
    }

    /// Makes its next stamps no older than `clock`.
    pub(crate) fn advance_clock_to(&mut self, clock: Timestamp) {
        self.clock.advance_to(clock);
    }
}
