//! This node's replica of one group: its data, its Raft state, and the commands that wait for the end of
//! the turn. Data changes only through [`GroupReplica::apply`].

mod apply;
pub(crate) mod changes;
mod codes;
mod deposed;
pub(crate) mod image;
pub mod join;
mod large_apply;
pub mod large_write;
mod late_replies;
mod leased_reads;
mod load;
pub mod locks;
pub(crate) mod omissions;
mod once;
mod pending;
pub(crate) mod position;
pub mod propagation;
mod proposals;
mod reads;
pub(crate) mod repair;
mod replies;
mod scratch;
mod scripts;
mod sink;
pub(crate) mod slot_keys;
pub mod split;
pub mod staged;
pub mod standing;
mod steps;
pub(crate) mod time;
mod turn;
mod unapplied_keys;
pub mod values;
mod verdicts;
pub mod wanted;
mod written_keys;
mod zero_copy;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ringfort_cluster::entry::{SEMANTICS_FIRST, SEMANTICS_VERSION};
use ringfort_cluster::replica::Membership;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{GroupId, GroupNumber, Index, LogEntry, MapVersion, Replica, Stamp, Term};
use ringfort_commands::{Call, CommandError, Registered};
use ringfort_durability::snapshot::SnapshotMeta;
use ringfort_protocol::Args;
use ringfort_store::{prefetch, Databases, Timestamp, WriteId};

pub(crate) use deposed::NOT_PROPOSED;
pub use large_apply::{Applied, AppliedPart, LargeApply};
pub use leased_reads::KeyToRead;
use pending::hash_of;
pub use pending::PendingCommand;
pub(crate) use proposals::LEADER_LOST;
use proposals::{InFlight, Proposals};
pub(crate) use reads::answer_up_to;
pub use replies::{ReplySink, SuspendedCall};
use scratch::Scratch;
use standing::GroupStanding;
use turn::OpenTurn;

use crate::request::target::ReplyTo;

const _: () = assert!(Call::SEMANTICS_NEWEST == SEMANTICS_VERSION);

/// This node's replica of one group. Each part owns its state; the methods here and in the other files are those that need several.
///
/// Consecutive commands go to different groups, so the field order matters:
/// adding a write touches two cache lines, and everything that a read needs is in one more. A test
/// checks this.
#[repr(C, align(64))]
pub struct GroupReplica {
    pub turn: OpenTurn,
    pub id: GroupId,
    /// The semantics version of new entries: the cluster's, and never below an applied entry's.
    semantics: u16,
    /// The time of the last applied entry. Commands run at this time, which depends on the log
    /// alone, even if this replica has proposed later entries.
    applied_clock: Timestamp,
    pub standing: GroupStanding,
    /// The lock table, while this replica leads and transactions use the group.
    pub(crate) locks: Option<Box<locks::Locks>>,
    pub(crate) clock: time::GroupClock,
    pub databases: Databases,
    leased_reads: leased_reads::LeasedReads,
    /// Index and term of the last applied entry.
    applied: (Index, Term),
    leader_clock: time::LeaderClock,
    pub replica: Replica,
    /// The members of the group, as of `applied`.
    pub membership: Membership,
    /// The state of the meta group, if this is its replica.
    pub meta: Option<Box<Topology>>,
    proposals: Proposals,
    pauses: large_apply::Pauses,
    scratch: Scratch,
    pub stored: StoredState,
    pub load: load::LoadMeter,
    codes: codes::Codes,
    effects: scripts::ScriptEffects,
    verdicts: verdicts::Verdicts,
    pub propagation: propagation::Propagated,
    changes: changes::RecentChanges,
    late_replies: late_replies::LateReplies,
    split: split::SplitState,
    /// Only while this replica leads.
    pub(crate) repair: Option<Box<repair::Repair>>,
    /// Each clone stands for messages of its commits that are not delivered yet.
    pub(crate) messages_in_flight: Arc<()>,
}

/// How far a replica's files are behind its memory.
pub struct StoredState {
    /// Its number in the log and in snapshots.
    pub file_id: GroupNumber,
    /// The last index that a durable snapshot covers.
    pub snapshot_index: Index,
    /// The index of a snapshot that replaced the data in this round.
    pub(crate) taken_in: Option<Index>,
    /// Entries that a replay has read, and that are not known to be committed yet.
    pub(crate) unapplied: Vec<LogEntry>,
}

impl GroupReplica {
    /// `applied` is the last entry whose effects are in `databases`.
    pub fn new(
        id: GroupId,
        mut databases: Databases,
        replica: Replica,
        applied: (Index, Term),
        last_clock: Timestamp,
    ) -> Self {
        databases.recall();
        let mut group = Self {
            id,
            turn: OpenTurn::default(),
            semantics: SEMANTICS_FIRST,
            applied_clock: last_clock,
            applied,
            leader_clock: Default::default(),
            standing: Default::default(),
            locks: None,
            clock: time::GroupClock::at(last_clock),
            databases,
            leased_reads: Default::default(),
            membership: replica.membership(),
            replica,
            meta: None,
            proposals: Default::default(),
            pauses: Default::default(),
            scratch: Default::default(),
            stored: StoredState {
                file_id: GroupNumber(id.0),
                snapshot_index: Index::ZERO,
                taken_in: None,
                unapplied: Vec::new(),
            },
            load: Default::default(),
            codes: Default::default(),
            effects: Default::default(),
            verdicts: Default::default(),
            propagation: Default::default(),
            changes: Default::default(),
            late_replies: Default::default(),
            split: Default::default(),
            repair: None,
            messages_in_flight: Arc::default(),
        };
        if let Some(owned) = split::ownership_in(&group.databases) {
            group.set_routed_slots(Some((owned.slots, MapVersion::ZERO)));
            group.note_saved();
        }
        group
    }

    /// Prefetches the fields that adding a write touches.
    #[inline]
    pub fn prefetch_write(&self) {
        self.turn.prefetch();
        prefetch(&self.standing.leads);
    }

    /// Prefetches the whole struct. With many groups, it has left the cache since its last entry.
    #[inline]
    pub fn prefetch_all(&self) {
        let start = std::ptr::from_ref(self).cast::<u8>();
        for offset in (0..size_of::<Self>()).step_by(align_of::<Self>()) {
            prefetch(start.wrapping_add(offset));
        }
    }

    /// Whether no command waits for the end of the turn.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.turn.is_idle()
    }

    /// Whether no proposed entry is in flight or partly applied.
    pub fn is_drained(&self) -> bool {
        self.proposals.in_flight.is_empty() && self.pauses.current.is_none()
    }

    /// Whether its keys have to stay with this leader: the messages of another could pass those of their last commits.
    pub(crate) fn has_messages_in_flight(&self) -> bool {
        Arc::strong_count(&self.messages_in_flight) > 1 && !planted!(LeaderLeavesMessages)
    }

    /// Whether every accepted command has been applied.
    #[inline]
    pub fn is_quiescent(&self) -> bool {
        self.is_idle() && self.is_drained()
    }

    /// Whether the worker's periodic tasks must go on visiting it, although nothing has woken it.
    pub fn needs_upkeep(&self, wall_ahead_ms: i64) -> bool {
        let standing = &self.standing;
        let has_transactions =
            self.is_locked() || self.leads() && (self.has_records() || self.needs_repair());
        standing.is_held
            && (!self.is_quiescent()
                || !self.replica.is_quiescent()
                || self.replica.wants_snapshot()
                || standing.is_leaving
                || standing.awaits_clock_check
                || standing.ordered.is_some()
                || standing.splitting.is_some()
                || self.delayed_split().is_some()
                || self.recovered_from().is_some()
                || self.frozen_for().is_some()
                || self.has_unsaved_join()
                || has_transactions
                || self.databases.has_uploads()
                || self.awaits_read_lease()
                || !self.has_followed_clock(wall_ahead_ms))
    }

    /// Frees the buffers that are kept for the next turn. For a group that has long been idle.
    pub fn release_buffers(&mut self) {
        if self.is_quiescent() {
            self.turn = OpenTurn::default();
            self.proposals.in_flight = VecDeque::new();
            self.scratch.reply = Vec::new();
            self.replica.release_buffers();
        }
    }

    /// Whether this turn or an entry in flight may create a key.
    pub fn may_create_keys(&mut self) -> bool {
        self.turn.may_create_keys() || !self.is_drained()
    }

    #[inline]
    pub fn has_writes(&self) -> bool {
        !self.turn.writes.is_empty()
    }

    /// The semantics version of new entries.
    pub fn semantics(&self) -> u16 {
        self.semantics
    }

    /// Raises the semantics version of new entries. It never goes down.
    pub fn use_semantics(&mut self, semantics: u16) {
        self.semantics = self.semantics.max(semantics);
    }

    /// The time of the last applied entry.
    pub fn applied_clock(&self) -> Timestamp {
        self.applied_clock
    }

    /// The last applied entry.
    pub fn applied(&self) -> (Index, Term) {
        self.applied
    }

    /// Skips entries that are lost, with the operator's consent.
    pub(super) fn skip_to(&mut self, index: Index, term: Term) {
        (self.applied, self.pauses.current) = ((index, term), None);
        self.stored.unapplied.clear();
    }

    /// Replaces the data by that of a snapshot. `clock` is the time of its last entry.
    pub(crate) fn replace_data(
        &mut self,
        meta: SnapshotMeta,
        databases: Databases,
        clock: Timestamp,
        topology: Option<Topology>,
    ) {
        (
            self.pauses.current,
            self.leased_reads,
            self.effects,
            self.verdicts,
        ) = Default::default();
        self.applied = (meta.index, meta.term);
        self.stored.snapshot_index = meta.index;
        self.membership = meta.membership;
        self.use_semantics(meta.semantics);
        let mut before = std::mem::replace(&mut self.databases, databases);
        self.databases.recall();
        self.databases.take_over(&mut before);
        discard(before);
        self.applied_clock = clock;
        self.clock.advance_to(clock);
        self.meta = topology.map(Box::new).or(self.meta.take());
        self.reset_split_state();
        self.note_saved();
    }

    /// Drops the data and the replica. No command may be pending.
    pub(crate) fn vacate(&mut self, empty: Databases, placeholder: Replica) {
        self.replica = placeholder;
        (
            self.pauses.current,
            self.leased_reads,
            self.effects,
            self.verdicts,
        ) = Default::default();
        self.membership = self.replica.membership();
        let mut before = std::mem::replace(&mut self.databases, empty);
        self.databases.take_over(&mut before);
        discard(before);
        (self.meta, self.load) = Default::default();
        self.applied = (Index::ZERO, Term(0));
        self.applied_clock = Timestamp(0);
        (self.clock.ahead_ms, self.leader_clock) = Default::default();
        self.stored.snapshot_index = Index::ZERO;
        self.reset_split_state();
    }

    /// Adds a write to the turn's entry and returns its size. `hash` is that of its first key.
    ///
    /// # Errors
    /// The entry would become too large. Nothing was added.
    pub fn queue_write(
        &mut self,
        database: u16,
        args: &Args,
        command: &'static Registered,
        hash: Option<u64>,
        target: ReplyTo,
    ) -> Result<usize, CommandError> {
        let added = self.turn.add_write(database, args)?;
        let hash = hash.unwrap_or_else(|| hash_of(&self.databases, database, args, command));
        self.turn
            .note_write(&added, database, command, hash, target);
        Ok(added.bytes)
    }

    /// As [`GroupReplica::queue_write`], for a write that may have an identity.
    pub fn queue_write_once(
        &mut self,
        id: Option<WriteId>,
        database: u16,
        args: &Args,
        command: &'static Registered,
        hash: Option<u64>,
        target: ReplyTo,
    ) -> Result<usize, CommandError> {
        let Some(id) = id else {
            return self.queue_write(database, args, command, hash, target);
        };
        let hash = hash.unwrap_or_else(|| hash_of(&self.databases, database, args, command));
        self.turn
            .queue_once(id, (database, args), command, hash, target)
    }

    /// As [`GroupReplica::queue_write`], for one of several commands that are applied together.
    pub(crate) fn queue_atomic_write(
        &mut self,
        database: u16,
        args: &Args,
        command: &'static Registered,
        target: ReplyTo,
    ) -> Result<usize, CommandError> {
        let bytes = self.queue_write(database, args, command, None, target)?;
        let added = self.turn.commands.list.last_mut();
        added.expect("it was just added").is_atomic = true;
        Ok(bytes)
    }

    /// Ends the turn and proposes its entry. `now` is the steady clock. A turn without writes runs
    /// after the entries in flight, or at once if there are none.
    pub fn propose(&mut self, now: Timestamp, seed: u64, replies: &mut impl ReplySink) {
        let turn = self.turn.close(self.stamp(now, seed), self.semantics);
        if self.turn.writes.is_empty() {
            return match self.last_turn() {
                Some(last) => last.later.push(turn),
                None => self.run_reads(&turn, replies),
            };
        }
        let entry = self.turn.writes.finish(turn.stamp, self.semantics);
        #[cfg(feature = "testing")]
        let turn = InFlight {
            commands: acknowledge_early(turn.commands, replies),
            ..turn
        };
        self.propose_entry(entry, turn, replies);
    }

    #[inline(always)]
    fn stamp(&self, now: Timestamp, seed: u64) -> Stamp {
        let clock_ms = self.read_clock(now).0;
        Stamp { clock_ms, seed }
    }

    #[inline(always)]
    fn propose_entry(&mut self, entry: Bytes, mut turn: InFlight, replies: &mut impl ReplySink) {
        let clock = Timestamp(turn.stamp.clock_ms);
        assert!(clock >= self.clock.last, "invariant 2"); // Invariant 2: time never goes back.
        if !self.standing.decides_alone {
            turn.entry = entry.clone();
        }
        if let Err(error) = self.replica.propose(entry) {
            self.forget_codes();
            let text = format!("-TRYAGAIN {error}; the command was not applied\r\n");
            return turn.fail(0, text.as_bytes(), replies);
        }
        self.clock.last = clock;
        let index = self.replica.last_index();
        assert!(index > self.applied.0, "invariant 9"); // Invariant 9: no index is used twice.
        self.codes.proposed(index);
        if let Some(locks) = &mut self.locks {
            locks.proposed(index);
        }
        self.proposals.push(InFlight { index, ..turn });
    }

    /// Fails the commands of the current turn. They are certain not to be applied.
    pub fn refuse(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        self.forget_codes();
        self.turn.refuse(true, reply, replies);
    }

    /// Fails only the writes of the current turn. Its reads run when it is proposed.
    pub fn refuse_writes(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        self.forget_codes();
        self.turn.refuse(false, reply, replies);
    }

    /// A write that was accepted may not reach the log.
    fn forget_codes(&mut self) {
        self.codes.invalidate(Some(self.replica.last_index()));
    }

    /// Fails the commands in flight after a loss of leadership. They may still be applied.
    pub fn abandon(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        self.forget_codes();
        self.pauses.abandon(reply, replies);
        self.proposals.abandon(reply, replies);
    }
}

/// A deliberate bug for the simulator.
#[cfg(feature = "testing")]
#[inline]
fn acknowledge_early(
    mut commands: pending::Commands,
    replies: &mut impl ReplySink,
) -> pending::Commands {
    if planted!(ReplyBeforeCommit) {
        let is_set = |it: &&mut PendingCommand| it.command.full_name == "set";
        for asked in commands.list.iter_mut().filter(is_set) {
            replies.reply(asked, &Args::new(&[], &[]), b"+OK\r\n");
            asked.target = ReplyTo::NOBODY;
        }
    }
    commands
}

/// Drops the data of a replica. Freeing much of it would stall the worker, so another thread does that.
pub(crate) fn discard(mut data: Databases) {
    const INLINE_BYTES_MAX: usize = 32 << 20;
    if data.bytes() > INLINE_BYTES_MAX {
        data.end_capture();
        data.clear();
    }
}

#[cfg(test)]
mod old_entries;
#[cfg(test)]
pub(super) mod tests;
