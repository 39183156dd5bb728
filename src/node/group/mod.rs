//! This node's replica of one group: its data, its Raft state, and the commands that wait for the end of
//! the turn. Data changes only through [`GroupReplica::apply`].

mod apply;
mod codes;
mod commits;
mod deposed;
pub(crate) mod image;
pub mod join;
mod large_apply;
pub mod large_write;
mod late_replies;
mod leased_reads;
mod load;
pub mod locks;
mod once;
mod pending;
pub(crate) mod position;
pub mod propagation;
mod reads;
mod replies;
mod scripts;
mod sink;
pub(crate) mod slot_keys;
pub mod split;
pub mod staged;
pub mod standing;
mod steps;
pub(crate) mod time;
mod unapplied_keys;
pub mod values;
mod verdicts;
pub mod wanted;
mod zero_copy;

use std::collections::VecDeque;

use bytes::Bytes;
use ringfort_cluster::entry::{SEMANTICS_FIRST, SEMANTICS_VERSION};
use ringfort_cluster::replica::Membership;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{
    BatchBuilder, GroupId, GroupNumber, Index, LogEntry, MapVersion, Replica, Stamp, Term,
};
use ringfort_commands::{Call, CommandError, Registered};
use ringfort_durability::snapshot::SnapshotMeta;
use ringfort_protocol::Args;
use ringfort_store::{prefetch, Databases, Timestamp};

pub(crate) use deposed::{LEADER_LOST, NOT_PROPOSED};
pub use large_apply::{Applied, AppliedPart, LargeApply};
pub use leased_reads::KeyToRead;
pub use pending::PendingCommand;
use pending::{hash_of, push_args, Added, Commands};
pub(crate) use reads::answer_up_to;
pub use replies::{ReplySink, SuspendedCall};
use standing::GroupStanding;
use zero_copy::Attached;

use crate::reply::io::Forwarded;
use crate::reply::limits::ReplyLimits;
use crate::request::target::ReplyTo;

const _: () = assert!(Call::SEMANTICS_NEWEST == SEMANTICS_VERSION);

/// The commands of the current turn.
#[derive(Default)]
#[repr(C)]
struct Turn {
    commands: Commands,
    /// When the first one arrived, in ticks of the worker's clock.
    began_at: u64,
    /// The arguments of the reads. Those of the writes are in the entry itself.
    reads: BatchBuilder,
    /// The emptied buffers of an earlier turn, for reuse.
    spare: Commands,
}

/// A turn that has ended. If it has writes, its entry was proposed and is not applied yet.
struct InFlight {
    index: Index,
    stamp: Stamp,
    began_at: u64,
    semantics: u16,
    commands: Commands,
    /// Its entry, in case that is lost. Empty if the group has no other member.
    entry: Bytes,
    reads: Bytes,
    /// Later turns without writes. They wait, because their connections may have sent these writes.
    later: Vec<InFlight>,
    /// The lookups of its first commands have started.
    is_prefetched: bool,
    attached: Vec<Attached>,
}

impl InFlight {
    /// Fails its commands from position `first` on, and the reads that wait for it.
    fn fail(&self, first: usize, reply: &[u8], replies: &mut impl ReplySink) {
        fail_all(&self.commands.list[first..], reply, replies);
        for later in &self.later {
            fail_all(&later.commands.list, reply, replies);
        }
    }
}

fn fail_all(commands: &[PendingCommand], reply: &[u8], replies: &mut impl ReplySink) {
    for pending in commands {
        pending.abandon(reply, replies);
    }
}

/// This node's replica of one group. Consecutive commands go to different groups, so the field order matters:
/// adding a write touches two cache lines, and everything that a read needs is in one more. A test
/// checks this.
#[repr(C, align(64))]
pub struct GroupReplica {
    /// The entry being built from the writes of this turn.
    writes: BatchBuilder,
    turn: Turn,
    pub id: GroupId,
    /// The semantics version of new entries: the cluster's, and never below an applied entry's.
    semantics: u16,
    /// The last index that a durable snapshot covers.
    pub snapshot_index: Index,
    /// The time of the last applied entry. Commands run at this time, which depends on the log
    /// alone, even if this replica has proposed later entries.
    applied_clock: Timestamp,
    /// Index and term of the last applied entry.
    applied: (Index, Term),
    pub standing: GroupStanding,
    /// The lock table, while this replica leads and transactions use the group.
    pub(crate) locks: Option<Box<locks::Locks>>,
    /// The time of the last entry applied or proposed. No new stamp is older (invariant 2).
    pub(super) last_clock: Timestamp,
    /// How far the group's time is ahead of this node's steady clock.
    ahead_ms: i64,
    pub databases: Databases,
    leased_reads: leased_reads::LeasedReads,
    pub replica: Replica,
    /// Its number in the log and in snapshots.
    pub file_id: GroupNumber,
    /// The members of the group, as of `applied`.
    pub membership: Membership,
    /// The state of the meta group, if this is its replica.
    pub meta: Option<Box<Topology>>,
    /// The index of a snapshot that replaced the data in this round.
    pub(crate) taken_in: Option<Index>,
    in_flight: VecDeque<InFlight>,
    /// The last term in which it has led and no longer does, since the node started.
    pub(crate) former_term: Option<Term>,
    /// Set while `in_flight` is from a term in which this replica no longer leads.
    deposed: Option<deposed::Deposed>,
    /// The commands of such entries that were lost.
    returned: Vec<Forwarded>,
    open_run: Option<once::OpenRun>,
    /// The entry that waits for a large write on another thread, or for a verdict.
    paused: Option<Box<large_apply::Paused>>,
    /// How often an entry was paused.
    pauses: u64,
    /// The reply of the command being applied.
    scratch: Vec<u8>,
    /// The reply in `scratch` was too large, and errors stand for it or for parts of it.
    is_scratch_incomplete: bool,
    /// If it is an outline: its token, and the reads that it refers to.
    held: Option<Box<(u64, Vec<ringfort_commands::held_reads::HeldRead>)>>,
    /// For the entry that is being applied. `None` if it was proposed elsewhere, so that no client reads its replies here.
    reply_limits: Option<ReplyLimits>,
    pub load: load::LoadMeter,
    codes: codes::Codes,
    effects: scripts::ScriptEffects,
    verdicts: verdicts::Verdicts,
    /// Values for the writes of this turn.
    attached: Vec<Attached>,
    /// Entries that a replay has read, and that are not known to be committed yet.
    pub(super) unapplied: Vec<LogEntry>,
    /// The replication stream of the entry being applied.
    propagation: Vec<u8>,
    leader_clock: time::LeaderClock,
    /// This many of the turn's first commands are known to create no key.
    non_creating: usize,
    commits: commits::RecentCommits,
    late_replies: late_replies::LateReplies,
    split: split::SplitState,
    /// `decides_alone` when eviction last set the access rules.
    pub(crate) access_rules_for: Option<bool>,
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
            file_id: GroupNumber(id.0),
            semantics: SEMANTICS_FIRST,
            databases,
            standing: GroupStanding::default(),
            taken_in: None,
            membership: replica.membership(),
            meta: None,
            replica,
            writes: BatchBuilder::new(),
            turn: Turn::default(),
            in_flight: VecDeque::new(),
            deposed: None,
            former_term: None,
            returned: Vec::new(),
            open_run: None,
            paused: None,
            pauses: 0,
            late_replies: Default::default(),
            last_clock,
            ahead_ms: 0,
            leader_clock: time::LeaderClock::default(),
            leased_reads: Default::default(),
            access_rules_for: None,
            non_creating: 0,
            commits: commits::RecentCommits::default(),
            applied_clock: last_clock,
            applied,
            scratch: Vec::new(),
            is_scratch_incomplete: false,
            held: None,
            reply_limits: None,
            load: Default::default(),
            codes: codes::Codes::default(),
            effects: Default::default(),
            verdicts: Default::default(),
            attached: Vec::new(),
            locks: None,
            snapshot_index: Index(0),
            unapplied: Vec::new(),
            propagation: Vec::new(),
            split: split::SplitState::default(),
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
        prefetch(&self.turn);
        prefetch(&self.writes);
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

    /// The second prefetch step: the ends of the buffers that a write is appended to.
    #[inline]
    pub fn prefetch_write_tails(&self) {
        self.turn.commands.prefetch_tails(&self.writes);
    }

    /// Records when the turn's first command arrived, in ticks of the worker's clock.
    #[inline]
    pub fn turn_begins(&mut self, now: u64) {
        self.turn.began_at = now;
    }

    pub fn turn_began(&self) -> u64 {
        self.turn.began_at
    }

    /// Whether no command waits for the end of the turn.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.turn.commands.list.is_empty() && self.writes.is_empty()
    }

    /// Whether no proposed entry is in flight or partly applied.
    pub fn is_drained(&self) -> bool {
        self.in_flight.is_empty() && self.paused.is_none()
    }

    /// Whether every accepted command has been applied.
    #[inline]
    pub fn is_quiescent(&self) -> bool {
        self.is_idle() && self.is_drained()
    }

    /// Whether the worker's periodic tasks must go on visiting it, although nothing has woken it.
    pub fn needs_upkeep(&self, wall_ahead_ms: i64) -> bool {
        let standing = &self.standing;
        let has_transactions = self.is_locked() || self.leads() && self.databases.has_txn_records();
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

    /// Frees the memory that large turns have needed, unless a turn is open.
    pub fn shrink_turn(&mut self) {
        if self.is_idle() {
            self.writes.shrink();
            self.turn.reads.shrink();
            self.turn.commands.shrink();
            self.turn.spare.shrink();
        }
    }

    /// Frees the buffers that are kept for the next turn. For a group that has long been idle.
    pub fn release_buffers(&mut self) {
        if self.is_quiescent() {
            self.writes.release();
            self.turn = Turn::default();
            self.in_flight = VecDeque::new();
            self.scratch = Vec::new();
            self.replica.release_buffers();
        }
    }

    /// Whether this turn or an entry in flight may create a key.
    pub fn may_create_keys(&mut self) -> bool {
        let list = &self.turn.commands.list;
        let creates_none = |it: &&PendingCommand| it.command.only_takes || it.changes_no_key();
        self.non_creating += (list[self.non_creating..].iter().take_while(creates_none)).count();
        self.non_creating < list.len() || !self.is_drained()
    }

    #[inline]
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Bytes of the entry being built.
    pub fn pending_bytes(&self) -> usize {
        self.writes.bytes()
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
        (self.applied, self.paused) = ((index, term), None);
        self.unapplied.clear();
    }

    /// Replaces the data by that of a snapshot. `clock` is the time of its last entry.
    pub(crate) fn replace_data(
        &mut self,
        meta: SnapshotMeta,
        databases: Databases,
        clock: Timestamp,
        topology: Option<Topology>,
    ) {
        (self.paused, self.leased_reads, self.effects, self.verdicts) = Default::default();
        self.applied = (meta.index, meta.term);
        self.snapshot_index = meta.index;
        self.membership = meta.membership;
        self.use_semantics(meta.semantics);
        let mut before = std::mem::replace(&mut self.databases, databases);
        self.databases.recall();
        self.databases.take_over(&mut before);
        discard(before);
        self.applied_clock = clock;
        self.last_clock = self.last_clock.max(clock);
        self.meta = topology.map(Box::new).or(self.meta.take());
        self.reset_split_state();
        self.note_saved();
    }

    /// Drops the data and the replica. No command may be pending.
    pub(crate) fn vacate(&mut self, empty: Databases, placeholder: Replica) {
        self.replica = placeholder;
        (self.paused, self.leased_reads, self.effects, self.verdicts) = Default::default();
        self.membership = self.replica.membership();
        let mut before = std::mem::replace(&mut self.databases, empty);
        self.databases.take_over(&mut before);
        discard(before);
        (self.meta, self.load) = Default::default();
        self.applied = (Index::ZERO, Term(0));
        self.applied_clock = Timestamp(0);
        (self.ahead_ms, self.leader_clock) = Default::default();
        self.snapshot_index = Index::ZERO;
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
        let added = self.add_write(database, args)?;
        let hash = hash.unwrap_or_else(|| hash_of(&self.databases, database, args, command));
        self.note_write(&added, database, command, hash, target);
        Ok(added.bytes)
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

    /// The first half of [`GroupReplica::queue_write`]: appends the arguments to the entry.
    #[inline(always)]
    pub(super) fn add_write(&mut self, database: u16, args: &Args) -> Result<Added, CommandError> {
        push_args(
            &mut self.writes,
            &mut self.turn.commands.writes,
            database,
            args,
        )
    }

    /// The second half of [`GroupReplica::queue_write`]: records where the reply goes.
    #[inline(always)]
    pub(super) fn note_write(
        &mut self,
        added: &Added,
        database: u16,
        command: &'static Registered,
        hash: u64,
        target: ReplyTo,
    ) {
        let pending = PendingCommand::write(target, command, database, hash, added.args);
        self.turn.commands.list.push(pending);
    }

    /// Adds a read that must see the turn's earlier writes, and returns its size.
    pub fn queue_read(
        &mut self,
        database: u16,
        args: &Args,
        command: &'static Registered,
        target: ReplyTo,
    ) -> Result<usize, CommandError> {
        let turn = &mut self.turn;
        let added = push_args(&mut turn.reads, &mut turn.commands.reads, database, args)?;
        turn.commands.list.push(PendingCommand {
            args: added.args,
            ..PendingCommand::read(target, command, database)
        });
        Ok(added.bytes)
    }

    /// Marks the read that was just added as the content of an RF.AFTER.
    pub(crate) fn mark_snapshot_read(&mut self) {
        let added = self.turn.commands.list.last_mut();
        added.expect("it was just added").is_atomic = true;
    }

    /// Ends the turn and proposes its entry. `now` is the steady clock. A turn without writes runs
    /// after the entries in flight, or at once if there are none.
    pub fn propose(&mut self, now: Timestamp, seed: u64, replies: &mut impl ReplySink) {
        let turn = self.close_turn(now, seed);
        if self.writes.is_empty() {
            return match self.last_turn() {
                Some(last) => last.later.push(turn),
                None => self.run_reads(&turn, replies),
            };
        }
        let entry = self.writes.finish(turn.stamp, self.semantics);
        #[cfg(feature = "testing")]
        let turn = InFlight {
            commands: acknowledge_early(turn.commands, replies),
            ..turn
        };
        self.propose_entry(entry, turn, replies);
    }

    /// Takes the turn's commands and stamps them.
    #[inline(always)]
    fn close_turn(&mut self, now: Timestamp, seed: u64) -> InFlight {
        let clock_ms = self.read_clock(now).0;
        let stamp = Stamp { clock_ms, seed };
        let spare = std::mem::take(&mut self.turn.spare);
        (self.non_creating, self.open_run) = (0, None);
        InFlight {
            index: Index::ZERO,
            stamp,
            began_at: self.turn.began_at,
            semantics: self.semantics,
            commands: std::mem::replace(&mut self.turn.commands, spare),
            entry: Bytes::new(),
            reads: match self.turn.reads.is_empty() {
                true => Bytes::new(),
                false => self.turn.reads.finish(stamp, self.semantics),
            },
            later: Vec::new(),
            is_prefetched: false,
            attached: std::mem::take(&mut self.attached),
        }
    }

    #[inline(always)]
    fn propose_entry(&mut self, entry: Bytes, mut turn: InFlight, replies: &mut impl ReplySink) {
        let clock = Timestamp(turn.stamp.clock_ms);
        assert!(clock >= self.last_clock, "invariant 2"); // Invariant 2: time never goes back.
        if !self.standing.decides_alone {
            turn.entry = entry.clone();
        }
        if let Err(error) = self.replica.propose(entry) {
            self.codes.invalidate(Some(self.replica.last_index()));
            let text = format!("-TRYAGAIN {error}; the command was not applied\r\n");
            return turn.fail(0, text.as_bytes(), replies);
        }
        self.last_clock = clock;
        let index = self.replica.last_index();
        assert!(index > self.applied.0, "invariant 9"); // Invariant 9: no index is used twice.
        self.codes.proposed(index);
        if let Some(locks) = &mut self.locks {
            locks.proposed(index);
        }
        self.in_flight.push_back(InFlight { index, ..turn });
    }

    /// Fails the commands of the current turn. They are certain not to be applied.
    pub fn refuse(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        self.drop_entry();
        self.turn.reads.clear();
        let commands = std::mem::take(&mut self.turn.commands);
        fail_all(&commands.list, reply, replies);
    }

    /// Fails only the writes of the current turn. Its reads run when it is proposed.
    pub fn refuse_writes(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        self.drop_entry();
        let commands = &mut self.turn.commands;
        let (reads, writes): (Vec<_>, Vec<_>) = commands.list.iter().partition(|it| it.is_read);
        commands.list = reads;
        commands.writes.clear();
        fail_all(&writes, reply, replies);
    }

    fn drop_entry(&mut self) {
        self.writes.clear();
        self.attached.clear();
        self.codes.invalidate(Some(self.replica.last_index()));
        (self.non_creating, self.open_run) = (0, None);
    }

    /// Fails the commands in flight after a loss of leadership. They may still be applied.
    pub fn abandon(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        self.codes.invalidate(Some(self.replica.last_index()));
        self.abandon_paused(reply, replies);
        self.deposed = None;
        for turn in self.in_flight.drain(..) {
            turn.fail(0, reply, replies);
        }
    }
}

/// A deliberate bug for the simulator.
#[cfg(feature = "testing")]
#[inline]
fn acknowledge_early(mut commands: Commands, replies: &mut impl ReplySink) -> Commands {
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
pub(super) mod tests;
