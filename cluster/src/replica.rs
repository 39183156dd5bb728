//! One replica of a group: a Raft state machine that performs no I/O. Its driver sends the messages, writes the log,
//! applies committed entries and reports when each step is done.
//!
//! # The driver's contract
//!
//! Once per turn, in this order:
//!
//! 1. Feed it inputs ([`tick`](Replica::tick), [`step`](Replica::step), [`propose`](Replica::propose) and so on), with
//!    times from the node's monotonic clock.
//! 2. Call [`ready`](Replica::ready). If it returns `false`, there is nothing to do.
//! 3. Send `messages`. These are a leader's; a follower's messages are held until its write is done.
//! 4. Install `snapshot`. Write `entries`, `hard_state` and
//!    [`known_commit_if_persisted`](Replica::known_commit_if_persisted) as one record; the records of several replicas
//!    may share one write. Sync if `must_sync` and the durability mode require it.
//! 5. Call [`persisted`](Replica::persisted), even if there was nothing to write. Only now does the replica count
//!    itself towards the quorum.
//! 6. Send `messages`, apply `committed` in order (membership changes with
//!    [`apply_membership`](Replica::apply_membership)), and call [`applied`](Replica::applied) once they have taken
//!    effect (invariant 9: not earlier). An installed snapshot counts as applied too. Eventually answer each of the
//!    `snapshot_requests`, here and in step 3, with [`report_snapshot`](Replica::report_snapshot). Report a message
//!    that could not be sent with [`unreachable`](Replica::unreachable).
//! 7. Repeat from step 2 until `ready` returns `false`.
//!
//! Between `ready` and `persisted` the replica refuses proposals ([`ProposeError::Busy`]) and buffers incoming
//! messages. This only delays it and does not affect correctness. If the write fails, the replica must not be used
//! again, because it has made promises based on state that was not stored.
//!
//! A group with one voter differs only in that it needs no acknowledgements, so its entries are committed once they are
//! persisted. A group's only replica uses a fast path (`solo.rs`) with the same observable behavior.

mod accessors;
mod admit;
mod busy;
mod change;
mod child;
mod config;
mod exclusion;
mod fast_failover;
mod follower;
mod forced;
mod fortify;
mod heard;
mod lease;
mod log_store;
mod membership;
mod outputs;
mod read_lease;
mod retention;
mod snapshot;
mod solo;
pub mod support;
#[cfg(test)]
mod tests;
mod ticks;
mod vote_restriction;
pub mod wire;

pub use admit::NUMBER_MAX;
pub use change::TransferError;
pub use config::{
    Config, ReplicaStartError, Restored, APPENDS_INFLIGHT_MAX, APPEND_BYTES_MAX,
    COMMITTED_BYTES_MAX,
};
pub use exclusion::{Exclusion, PeerCondition};
pub use forced::Force;
pub use membership::{
    ChangeError, ChangeOutcome, ChangeTicket, Matched, Membership, MembershipChange,
    UnreadableChange, MEMBERS_MAX,
};
pub use outputs::{
    EntryKind, HardState, IncomingSnapshot, LogEntry, Message, MessageType, Outputs,
    SnapshotRequest, Unwritten,
};
pub use read_lease::{LeaseMessage, ReadLease};
pub use retention::{LogAllowance, WRITE_DELAY_US_MAX};
pub use snapshot::{snapshot_message, SnapshotPlace};

use crate::types::{GroupId, Index, Monotonic, ReplicaId, Term};
use bytes::Bytes;
use change::LeadershipTransfer;
use config::ReplicaTiming;
use exclusion::PairState;
use fast_failover::FastFailover;
use follower::Freshness;
use forced::Forcing;
use fortify::Ties;
use heard::LastContact;
use lease::{Lease, Promise};
use log_store::LogStore;
use raft::{RawNode, Ready, StateRole};
use read_lease::{Grants, Holder};
use snapshot::{Sending, Settling};
use solo::Solo;
use std::collections::VecDeque;
use ticks::Jitter;
use vote_restriction::VoteRestriction;

/// Limit on the messages buffered between `ready` and `persisted`. Further ones are dropped, which Raft tolerates.
pub const MESSAGES_HELD_MAX: usize = 1024;

/// Why a proposal was refused. A refused proposal is never applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Too much is uncommitted, or a write or leadership transfer is in progress. Retry soon.
    #[error("the group is busy")]
    Busy,
    /// This replica is not the leader.
    #[error("this replica does not lead the group")]
    NotLeader,
}

/// One replica of a group.
pub struct Replica {
    group: GroupId,
    raw: RawNode<LogStore>,
    /// The config from which `raw` was created. Its `applied` is the value at startup.
    raft_config: raft::Config,
    /// State of the fast path. While this is set, `raw` is not advanced, except for its log store.
    solo: Option<Solo>,
    /// Disables the fast path, for tests that compare the two paths.
    #[cfg(test)]
    never_solo: bool,
    /// The `Ready` that the driver is writing.
    in_flight: Option<InFlight>,
    /// Inputs that arrived during that write.
    held: Vec<Message>,
    reports: Vec<Report>,
    tick_owed: bool,
    /// Whether this replica is the only voter.
    one_voter: bool,
    /// Whether it is the only replica.
    alone: bool,
    tail_bytes_max: usize,
    absence_us: u64,
    tail_bytes_small: usize,
    log_bytes_max: usize,
    uncommitted_bytes_max: usize,
    allowance: LogAllowance,
    promote_lag_entries_max: u64,
    timing: ReplicaTiming,
    /// The latest clock reading that was passed in.
    now: Monotonic,
    last_tick: Option<Monotonic>,
    jitter: Jitter,
    fast_failover: FastFailover,
    /// Until this time, a silent leader is considered busy rather than dead.
    leader_busy_until: Monotonic,
    /// For this many more ticks, it counts as executing a long command.
    leader_executing_ticks: u8,
    lease: Lease,
    promise: Promise,
    ties: Ties,
    freshness: Freshness,
    /// Read leases: the one held, those granted, and unsent lease messages.
    holder: Holder,
    grants: Grants,
    lease_messages: Vec<Message>,
    heard: LastContact,
    pair: PairState,
    was_restarted: bool,
    /// The last term in which it has asked for votes without a leadership transfer.
    campaigned_in: u64,
    vote_restriction: Option<VoteRestriction>,
    forcing: Option<Forcing>,
    transfer: Option<LeadershipTransfer>,
    sending: Vec<Sending>,
    settling: Vec<Settling>,
    /// Membership changes that were delivered to the driver but not yet applied.
    changes_due: VecDeque<Index>,
    /// The index of the last membership change that was applied, or an upper bound for it.
    last_change: Index,
    term: Term,
    /// The last entry delivered to the driver to be applied.
    delivered: Index,
    applied: Index,
    applied_term: Term,
    /// See [`Replica::set_stalled`].
    is_stalled: bool,
}

/// A report from the driver about a peer. Buffered during a write, with at most one of each kind per peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Report {
    Unreachable(ReplicaId),
    Snapshot(ReplicaId, bool),
}

struct InFlight {
    ready: Ready,
    known_commit: Index,
}

/// Whether a message carries entries, or would if the follower lacked any.
#[must_use]
pub fn is_append(message: &Message) -> bool {
    message.msg_type == MessageType::MsgAppend
}

/// Replaces an append whose entries cannot be used by the empty one that would follow it. A follower that lacks the entries
/// rejects that, and the leader sends them again at once.
pub fn skip_entries(message: &mut Message) {
    if let Some(last) = message.take_entries().last() {
        (message.index, message.log_term) = (last.index, last.term);
    }
}

impl Replica {
    /// Starts a replica from its persisted state. It is a follower until it is elected. In a group with one voter,
    /// [`campaign`](Self::campaign) makes it the leader immediately.
    ///
    /// # Errors
    /// If the settings or the restored state are invalid.
    pub fn new(config: &Config, restored: Restored) -> Result<Self, ReplicaStartError> {
        restored.check()?;
        let timing = config.timing()?;
        let (applied, term) = (restored.applied, restored.hard_state.term);
        let (was_restarted, unknown) = (
            restored.may_have_promised(),
            restored.membership.is_unknown(),
        );
        let store = LogStore::new(restored);
        let applied_term = store.term_of(applied).unwrap_or_default();
        let raft_config = config.to_raft(applied);
        let mut raw = RawNode::new(&raft_config, store, &no_logger())
            .map_err(|error| ReplicaStartError::Config(error.to_string()))?;
        if unknown {
            // The leader must send a snapshot: the log does not contain the membership before its first entry.
            raw.raft.pending_request_snapshot = 1;
        }
        let mut replica = Self {
            group: config.group,
            raw,
            raft_config,
            solo: None,
            #[cfg(test)]
            never_solo: false,
            in_flight: None,
            held: Vec::new(),
            reports: Vec::new(),
            tick_owed: false,
            one_voter: false,
            alone: false,
            tail_bytes_max: config.tail_bytes_max,
            absence_us: config.absence_us,
            tail_bytes_small: config.tail_bytes_small.min(config.tail_bytes_max),
            log_bytes_max: config.log_bytes_max.max(config.tail_bytes_max),
            uncommitted_bytes_max: config.uncommitted_bytes_max.max(config::APPEND_BYTES_MAX)
                as usize,
            allowance: LogAllowance::UNLIMITED,
            promote_lag_entries_max: config.promote_lag_entries_max,
            timing,
            now: Monotonic::ZERO,
            last_tick: None,
            jitter: Jitter::new(config.election_jitter_ticks, config.seed),
            fast_failover: FastFailover::default(),
            leader_busy_until: Monotonic::ZERO,
            leader_executing_ticks: 0,
            lease: Lease::default(),
            promise: Promise::default(),
            ties: Ties::default(),
            freshness: Freshness::default(),
            holder: Holder::default(),
            grants: Grants::default(),
            lease_messages: Vec::new(),
            heard: LastContact::default(),
            pair: PairState::default(),
            was_restarted,
            campaigned_in: 0,
            vote_restriction: None,
            forcing: None,
            transfer: None,
            sending: Vec::new(),
            settling: Vec::new(),
            changes_due: VecDeque::new(),
            last_change: applied,
            term,
            delivered: applied,
            applied,
            applied_term,
            is_stalled: false,
        };
        replica.note_membership();
        replica.compact();
        Ok(replica)
    }

    /// Starts an election. Does nothing on a leader, during a write, or while this replica is bound by a promise to a
    /// leader.
    pub fn campaign(&mut self) {
        // `raft` leaves it to the caller to check that a candidate is a voter.
        let may_stand = self.raw.raft.promotable() && self.solo.is_none() && !self.must_not_stand();
        if may_stand && !self.is_writing() && !self.is_silent() && !self.is_bound() {
            // This fails only for a replica that may not campaign, in which case there is nothing to do.
            let _ = self.raw.campaign();
        }
    }

    /// Appends an entry to the group's log, to be written with the next `ready`. `data` must not be empty.
    ///
    /// # Errors
    /// [`ProposeError`]; nothing was appended.
    #[inline]
    pub fn propose(&mut self, data: impl Into<Bytes>) -> Result<(), ProposeError> {
        let raft = &mut self.raw.raft;
        if let Some(solo) = &mut self.solo {
            return solo.propose(data.into(), self.delivered);
        }
        if raft.state != StateRole::Leader || raft.prs().get(raft.id).is_none() {
            return Err(ProposeError::NotLeader);
        }
        if self.in_flight.is_some() || raft.lead_transferee.is_some() {
            return Err(ProposeError::Busy);
        }
        let data = data.into();
        if !self.has_room_for(data.len()) {
            return Err(ProposeError::Busy);
        }
        let raft = &mut self.raw.raft;
        assert!(!data.is_empty(), "an empty entry is a new leader's mark");
        let entry = raft::eraftpb::Entry {
            data,
            ..Default::default()
        };
        // Equivalent to `RawNode::propose` on a leader, without wrapping the entry in a message.
        if !raft.append_entry(&mut [entry]) {
            return Err(ProposeError::Busy);
        }
        if !self.alone {
            raft.bcast_append();
        }
        Ok(())
    }

    /// Handles a message from another replica. Invalid messages are dropped.
    pub fn step(&mut self, message: Message, now: Monotonic) {
        self.note_time(now);
        if self.solo.is_some() {
            return;
        }
        self.note_answer(&message);
        if self.in_flight.is_some() {
            if self.held.len() < MESSAGES_HELD_MAX {
                self.held.push(message);
            }
            return;
        }
        self.step_now(message);
    }

    fn step_now(&mut self, message: Message) {
        // Until the forced membership change is applied, a previous leader could still truncate it from the log.
        if self.forcing.is_some() {
            return;
        }
        if !admit::is_sound(&message, &self.raw.raft) {
            return;
        }
        self.note_step_down(&message);
        if !self.keeps_promise(&message) {
            return;
        }
        self.note_vote(&message);
        let from = ReplicaId(message.from);
        if let Some(message) = LeaseMessage::of(&message) {
            return self.step_read_lease(from, message);
        }
        // The follower's log may end in entries of an earlier leader, which no snapshot will ever cover.
        let mut message = message;
        message.request_snapshot = message.request_snapshot.min(self.last_index().get());
        let asks_for_snapshot = message.request_snapshot != 0;
        let is_acknowledgement = message.msg_type == MessageType::MsgAppendResponse
            && !message.reject
            && message.term == self.raw.raft.term;
        match is_acknowledgement && !self.grants.is_empty() {
            true => self.step_acknowledgement(message),
            false => _ = self.raw.step(follower::from_wire(message)),
        }
        self.use_exclusion();
        self.review_role();
        if asks_for_snapshot {
            self.forget_request_of(from);
        }
    }

    /// Drops the messages that have not been taken yet, as a lossy network would.
    pub fn discard_messages(&mut self) {
        self.raw.raft.msgs.clear();
    }

    /// Reports that a message to a replica was lost, so that the leader does not wait for its response.
    pub fn unreachable(&mut self, replica: ReplicaId) {
        if self.solo.is_some() {
            return;
        }
        if self.in_flight.is_some() {
            return self.hold_report(Report::Unreachable(replica));
        }
        self.raw.report_unreachable(replica.get());
    }

    fn hold_report(&mut self, report: Report) {
        let bounded = self.reports.len() < 3 * MEMBERS_MAX;
        if bounded && !self.reports.contains(&report) {
            self.reports.push(report);
        }
    }

    /// What [`ready`](Self::ready) would hand out for writing, if anything. That write must not fail, so the driver
    /// reserves the space first.
    #[inline]
    #[must_use]
    pub fn unwritten(&self) -> Option<Unwritten> {
        let unwritten = match &self.solo {
            Some(solo) => solo.unwritten(),
            None => {
                let raft = &self.raw.raft;
                let entries = raft.raft_log.unstable_entries();
                Unwritten {
                    entries: entries.len(),
                    bytes: entries.iter().map(|entry| entry.data.len()).sum(),
                    has_hard_state: !raft.store().has_vote(raft.term, raft.vote),
                }
            }
        };
        (unwritten.entries > 0 || unwritten.has_hard_state).then_some(unwritten)
    }

    /// Clears `outputs` and fills it with what to send and write. Returns `false` if there is nothing. After `true`,
    /// the driver must call [`persisted`](Self::persisted).
    #[inline]
    pub fn ready(&mut self, outputs: &mut Outputs) -> bool {
        outputs.clear();
        assert!(!self.is_writing(), "ready() before persisted()");
        match &mut self.solo {
            Some(solo) => solo.ready(outputs),
            None => self.ready_by_raft(outputs),
        }
    }

    fn ready_by_raft(&mut self, outputs: &mut Outputs) -> bool {
        self.announce_commit_to_holders();
        self.raw.raft.msgs.append(&mut self.lease_messages);
        if !self.raw.has_ready() {
            return false;
        }
        let mut ready = self.raw.ready();
        self.check_term();
        self.note_rounds(&mut ready);
        self.send(ready.take_messages(), outputs);
        self.take_in_snapshot(&ready, outputs);
        let known_commit = self.known_commit(&ready);
        let store = self.raw.raft.mut_store();
        for entry in ready.take_entries() {
            let entry = LogEntry::from_raft(entry);
            if entry.kind == EntryKind::Membership {
                // Invariant 13: the leader ends all read leases when it applies this entry.
                self.holder.give_up();
            }
            outputs.entries.push(entry.clone());
            store.append(entry);
        }
        outputs.must_sync = ready.must_sync();
        // A change of only the commit index need not be written: it can be learned again after a restart.
        if ready.must_sync() {
            outputs.hard_state = self.changed_hard_state(&ready);
        }
        self.in_flight = Some(InFlight {
            ready,
            known_commit,
        });
        true
    }

    /// The commit index that will hold once the output of `ready` is persisted. It is stored in the WAL record, so that
    /// a restart knows what was committed.
    #[must_use]
    pub fn known_commit_if_persisted(&self) -> Index {
        match (&self.in_flight, &self.solo) {
            (Some(in_flight), _) => in_flight.known_commit,
            (None, Some(solo)) => self.last_to_write(solo),
            (None, None) => self.committed(),
        }
    }

    /// Reports that the output of `ready` is written (and synced, if the durability mode requires it). Clears `outputs`
    /// and fills it with what to send and apply.
    #[inline]
    pub fn persisted(&mut self, outputs: &mut Outputs) {
        outputs.clear();
        match self.solo {
            Some(_) => self.persisted_solo(outputs),
            None => self.persisted_by_raft(outputs),
        }
    }

    fn persisted_by_raft(&mut self, outputs: &mut Outputs) {
        let InFlight {
            mut ready,
            known_commit,
        } = self.in_flight.take().expect("persisted() without ready()");
        self.send(ready.take_persisted_messages(), outputs);
        for entry in ready.take_committed_entries() {
            self.deliver(entry, outputs);
        }
        let mut light = self.raw.advance_append(ready);
        self.send(light.take_messages(), outputs);
        for entry in light.take_committed_entries() {
            self.deliver(entry, outputs);
        }
        // Invariant 1: the commit index in the WAL is never ahead of the actual one.
        assert!(
            self.committed() >= known_commit,
            "invariant 1: {} wrote commit {known_commit} and has {}",
            self.group.name(),
            self.committed()
        );
        self.use_exclusion();
        self.take_in_held();
    }

    /// Handles the inputs that were buffered during a write.
    fn take_in_held(&mut self) {
        if !self.held.is_empty() {
            for message in std::mem::take(&mut self.held) {
                self.step_now(message);
            }
        }
        for report in std::mem::take(&mut self.reports) {
            match report {
                Report::Unreachable(id) => self.unreachable(id),
                Report::Snapshot(id, ok) => self.report_snapshot(id, ok),
            }
        }
        if std::mem::take(&mut self.tick_owed) {
            self.tick_now();
        }
    }

    /// The index of the last applied entry.
    #[must_use]
    pub fn last_applied(&self) -> Index {
        self.applied
    }

    /// Says whether the driver can apply the next entry only after a later one is committed, which is not among those delivered.
    /// No replica has then applied the membership changes that are pending here, so they do not keep this one from campaigning or from
    /// a forced recovery. To be repeated while it holds, and revoked before any entry is applied.
    pub fn set_stalled(&mut self, is_stalled: bool) {
        self.is_stalled = is_stalled;
        if self.solo.is_none() {
            let may_campaign = is_stalled && !self.is_leader();
            let index = if may_campaign {
                self.delivered
            } else {
                self.applied
            };
            self.raw.raft.raft_log.applied = index.get();
        }
    }

    /// Reports that every entry up to `index` has been applied.
    #[inline]
    pub fn applied(&mut self, index: Index) {
        // Invariant 9: entries are applied once, and only after they were delivered.
        assert!(
            self.applied <= index && index <= self.delivered,
            "invariant 9: {} applied {index} after {} with {} handed out",
            self.group.name(),
            self.applied,
            self.delivered
        );
        assert!(
            self.changes_due.front().is_none_or(|&due| index < due),
            "invariant 9: {} applied {index} without its membership change",
            self.group.name()
        );
        self.applied = index;
        if self.is_stalled {
            // A snapshot has ended the wait.
            self.is_stalled = false;
            let raft_log = &mut self.raw.raft.raft_log;
            raft_log.applied = raft_log.applied.min(index.get());
        }
        if let Some(solo) = &mut self.solo {
            if index == self.delivered {
                solo.forget_applied();
            }
            return;
        }
        self.raw.advance_apply_to(index.get());
        self.applied_term = self.raw.raft.store().term_of(index).unwrap_or_default();
        self.compact();
        if !self.one_voter {
            self.end_joint_state();
        } else if self.alone {
            self.enter_solo();
        }
    }
}

impl Replica {
    /// Whether the driver is between `ready` and `persisted`.
    #[inline]
    #[must_use]
    pub fn is_writing(&self) -> bool {
        let alone = self.solo.as_ref().is_some_and(|solo| solo.is_writing);
        alone || self.in_flight.is_some()
    }

    /// The hard state of a `Ready`, if its term or vote has changed.
    fn changed_hard_state(&mut self, ready: &Ready) -> Option<HardState> {
        let state = HardState::from_raft(ready.hs()?);
        let store = self.raw.raft.mut_store();
        store.note_hard_state(state).then_some(state)
    }

    fn take_in_snapshot(&mut self, ready: &Ready, outputs: &mut Outputs) {
        let snapshot = ready.snapshot();
        if snapshot.is_empty() {
            return;
        }
        let (place, data) = SnapshotPlace::from_raft(snapshot).expect("checked before it came in");
        // Invariant 9: a snapshot never rolls back applied entries.
        assert!(
            place.index >= self.delivered,
            "invariant 9: {} got a snapshot at {} with {} handed out",
            self.group.name(),
            place.index,
            self.delivered
        );
        self.delivered = place.index;
        self.holder.give_up();
        self.changes_due.clear();
        self.last_change = place.index;
        outputs.snapshot = Some(IncomingSnapshot {
            index: place.index,
            term: place.term,
            membership: place.membership.clone(),
            data,
        });
        self.raw.raft.mut_store().restore(place);
        self.note_membership();
    }

    /// Queues outgoing messages. Snapshots become requests to the driver, which sends them separately.
    #[inline]
    fn send(&mut self, messages: Vec<Message>, outputs: &mut Outputs) {
        for message in messages {
            match message.msg_type {
                MessageType::MsgSnapshot => {
                    let request = self.request_snapshot(message);
                    outputs.snapshot_requests.extend(request);
                }
                // Invariant 13: no new leader while a read lease lasts. This is sent when the last lease ends.
                MessageType::MsgTimeoutNow if !self.grants.is_empty() => {}
                _ => {
                    if message.msg_type == MessageType::MsgRequestVote
                        && message.context != lease::CAMPAIGN_TRANSFER
                    {
                        self.campaigned_in = message.term;
                    }
                    let message = follower::to_wire(message, self.raw.raft.term);
                    outputs.messages.push(message);
                }
            }
        }
    }

    fn known_commit(&self, ready: &Ready) -> Index {
        match ready.entries().last() {
            Some(last) if self.one_voter && self.is_leader() => Index(last.index),
            _ => self.committed(),
        }
    }

    #[inline]
    fn deliver(&mut self, entry: raft::eraftpb::Entry, outputs: &mut Outputs) {
        let entry = LogEntry::from_raft(entry);
        self.delivered = next_delivered(self.group, self.delivered, entry.index);
        self.note_delivered(&entry);
        outputs.committed.push(entry);
    }

    /// Invariant 5: a term never goes backwards.
    fn check_term(&mut self) {
        let term = self.term();
        assert!(
            term >= self.term,
            "invariant 5: {} went from term {} back to {term}",
            self.group.name(),
            self.term
        );
        self.term = term;
    }
}

/// Invariant 9: entries are delivered without gaps or repeats. Returns the new delivered index.
#[inline]
fn next_delivered(group: GroupId, delivered: Index, index: Index) -> Index {
    assert!(
        index == delivered.next(),
        "invariant 9: {} would apply {index} after {delivered}",
        group.name()
    );
    index
}

/// Discards the log output of `raft`. Everything relevant is visible in `Outputs`.
fn no_logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}
