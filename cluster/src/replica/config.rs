//! The inputs from which a replica starts: its settings and its persisted state. Both are validated here, because
//! `raft` panics on inconsistent state.

use super::membership::Membership;
use super::outputs::{EntryKind, HardState, LogEntry};
use crate::timers;
use crate::types::{GroupId, Index, ReplicaId, Term};
use raft::ReadOnlyOption;

/// Maximum total size of the entries in one append message, in bytes.
pub const APPEND_BYTES_MAX: u64 = 256 * 1024;

/// Maximum number of append messages in flight to one follower.
pub const APPENDS_INFLIGHT_MAX: usize = 256;

/// Maximum size of the committed entries delivered at once, in bytes. Bounds memory use during a long replay.
pub const COMMITTED_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The settings of a replica. All replicas of a group must agree on those that are marked "agreed".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The group, for log and error messages.
    pub group: GroupId,
    /// This replica's id; never 0.
    pub id: ReplicaId,
    /// How often the driver calls [`tick`](super::Replica::tick), in microseconds. Agreed.
    pub tick_us: u64,
    /// The interval between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// The election timeout: how long a leader is considered alive, and how long a voter's promise to it lasts. Agreed.
    pub election_ticks: usize,
    /// The minimum wait before this replica campaigns. At least `election_ticks`.
    pub election_ticks_own: usize,
    /// Maximum random addition to that wait, drawn again from `seed` for each attempt. Without it, two candidates could
    /// split the vote forever.
    pub election_jitter_ticks: usize,
    /// Seeds the jitter. `raft` would use the thread-local RNG, which the simulator cannot reproduce.
    pub seed: u64,
    /// How far two nodes' clocks may drift apart during one election timeout, in microseconds. A lease ends this much
    /// earlier. Agreed.
    pub drift_margin_us: u64,
    /// Minimum interval between on-demand lease renewals, in microseconds. Every heartbeat also renews the lease.
    pub lease_interval_us: u64,
    /// A snapshot transfer is abandoned after this many microseconds.
    pub snapshot_timeout_us: u64,
    /// A learner that is more than this many entries behind is not promoted.
    pub promote_lag_entries_max: u64,
    /// Limit on proposed but uncommitted entries, in bytes. Beyond it, proposals are refused as busy. One entry is
    /// always allowed.
    pub uncommitted_bytes_max: u64,
    /// Applied entries kept in memory for silent followers, in bytes. Four times as much is kept for lagging followers
    /// that respond, or did within `absence_us`. A group of one replica keeps none.
    pub tail_bytes_max: usize,
    /// How long a silent follower is expected to return, in microseconds: about the duration of a process restart.
    /// Catching up from the log is cheaper than a snapshot for both sides, as long as the log is smaller than the
    /// group's data.
    pub absence_us: u64,
    /// Applied entries kept in memory while no follower is behind, in bytes. Small enough to stay in the CPU cache,
    /// because writing to recently used memory is much cheaper than writing to cold memory.
    pub tail_bytes_small: usize,
    /// Limit on the in-memory log while a follower receives a snapshot, in bytes. Entries after the snapshot are kept
    /// up to this size; beyond it, the follower needs another snapshot. Proposals are refused as busy while this much
    /// is unapplied.
    pub log_bytes_max: usize,
}

impl Config {
    /// Settings for failover in about one second.
    ///
    /// A voter's promise lasts 500 ms. If the leader's process is known to have exited
    /// ([`Replica::note_gone`](super::Replica::note_gone)), a follower campaigns within two ticks after its promise
    /// expires. Otherwise it campaigns 700 to 1050 ms after the last heartbeat, which came at most 100 ms before the
    /// leader died. The follower with the shorter wait goes first, and the election takes a few round trips. The tick
    /// is 50 ms rather than 100 so that the waits spread over eight values, which makes split votes rare. With shorter
    /// waits, a pause on a busy machine would trigger an election.
    #[must_use]
    pub fn new(group: GroupId, id: ReplicaId) -> Self {
        Self {
            group,
            id,
            tick_us: timers::us(timers::TICK),
            heartbeat_ticks: timers::ticks(timers::HEARTBEAT) as usize,
            election_ticks: timers::ticks(timers::ELECTION_TIMEOUT) as usize,
            election_ticks_own: timers::ticks(timers::CAMPAIGN_WAIT) as usize,
            election_jitter_ticks: timers::ticks(timers::CAMPAIGN_JITTER) as usize,
            seed: u64::from(group.get()) << 48 ^ id.get(),
            drift_margin_us: timers::us(timers::DRIFT_MARGIN),
            lease_interval_us: 20_000,
            snapshot_timeout_us: timers::us(timers::SNAPSHOT_TIMEOUT),
            promote_lag_entries_max: 256,
            uncommitted_bytes_max: 64 * 1024 * 1024,
            tail_bytes_max: 2 * 1024 * 1024,
            absence_us: 30_000_000,
            tail_bytes_small: 128 * 1024,
            log_bytes_max: 512 * 1024 * 1024,
        }
    }

    /// How long a voter keeps its promise to a leader, in microseconds.
    #[must_use]
    pub fn election_timeout_us(&self) -> u64 {
        self.tick_us.saturating_mul(self.election_ticks as u64)
    }

    pub(super) fn timing(&self) -> Result<ReplicaTiming, ReplicaStartError> {
        let election_timeout_us = self.election_timeout_us();
        if self.drift_margin_us >= election_timeout_us {
            return Err(ReplicaStartError::Config(format!(
                "a drift margin of {} us leaves no lease time within an election timeout of {election_timeout_us} us",
                self.drift_margin_us
            )));
        }
        Ok(ReplicaTiming {
            tick_us: self.tick_us,
            election_timeout_us,
            lease_us: election_timeout_us - self.drift_margin_us,
            lease_interval_us: self.lease_interval_us,
            round_timeout_us: election_timeout_us / 2,
            snapshot_timeout_us: self.snapshot_timeout_us,
        })
    }

    pub(super) fn to_raft(&self, applied: Index) -> raft::Config {
        raft::Config {
            id: self.id.get(),
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            applied: applied.get(),
            max_size_per_msg: APPEND_BYTES_MAX,
            max_inflight_msgs: APPENDS_INFLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            min_election_tick: self.election_ticks_own,
            max_election_tick: self.election_ticks_own.saturating_add(1),
            read_only_option: ReadOnlyOption::Safe,
            // Halves the number of messages: followers learn of a commit from the next append or heartbeat.
            skip_bcast_commit: true,
            // Must stay off: raft 0.7 batches entries into an empty append for a different index, and the follower then
            // acknowledges entries that it does not have (`is_continuous_ents` treats anything as a continuation of an
            // empty message).
            batch_append: false,
            priority: 0,
            // The replica applies its own limit, which can change. `raft` counts the bytes only if it has one too.
            max_uncommitted_size: raft::NO_LIMIT - 1,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        }
    }
}

/// The settings in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaTiming {
    pub tick_us: u64,
    pub election_timeout_us: u64,
    /// From the sending of a round to the end of the lease.
    pub lease_us: u64,
    pub lease_interval_us: u64,
    pub round_timeout_us: u64,
    pub snapshot_timeout_us: u64,
}

impl ReplicaTiming {
    /// The part of a granted read lease that its holder uses. The leader counts from a later moment,
    /// but its clock may be faster (invariant 13).
    pub fn usable_us(&self, granted_us: u64) -> u64 {
        granted_us.min(self.lease_us).saturating_mul(self.lease_us) / self.election_timeout_us
    }
}

/// The persisted state from which a replica starts. Use `Restored::fresh` for one that has never run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Restored {
    /// Term, vote and the highest index known to be committed.
    pub hard_state: HardState,
    /// The last index that the snapshot covers; 0 without one.
    pub snapshot_index: Index,
    /// The term of that index.
    pub snapshot_term: Term,
    /// The membership as of `applied`. Empty while it is unknown.
    pub membership: Membership,
    /// The log after the snapshot, without gaps.
    pub entries: Vec<LogEntry>,
    /// The last index whose effects are in the restored data. Only entries after it are delivered again (invariant 9).
    pub applied: Index,
}

impl Restored {
    /// The state of a new group, which consists only of its voters. Every replica must be given the same voters.
    #[must_use]
    pub fn fresh(voters: impl IntoIterator<Item = ReplicaId>) -> Self {
        Self {
            membership: Membership::of_voters(voters),
            ..Self::default()
        }
    }

    /// The empty state of a replica that was added as a learner. It learns the membership from a snapshot.
    #[must_use]
    pub fn joining() -> Self {
        Self::default()
    }

    /// Whether this replica may have forgotten a promise to a leader. A sole voter makes no promises, but a membership
    /// change after `applied` may have added other voters.
    pub(super) fn may_have_promised(&self) -> bool {
        let kind = |entry: &LogEntry| entry.kind == EntryKind::Membership;
        self.has_run() && (!self.membership.is_one_voter() || self.entries.iter().any(kind))
    }

    /// Whether this replica has run before, and so may have promised something that it no longer remembers.
    #[must_use]
    pub fn has_run(&self) -> bool {
        self.hard_state != HardState::default() || self.snapshot_index > Index::ZERO
    }

    /// The last index of the log.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.entries
            .last()
            .map_or(self.snapshot_index, |entry| entry.index)
    }

    pub(super) fn check(&self) -> Result<(), ReplicaStartError> {
        let (mut index, mut term) = (self.snapshot_index, self.snapshot_term);
        for entry in &self.entries {
            if entry.index != index.next() {
                return Err(ReplicaStartError::Gap {
                    after: index,
                    found: entry.index,
                });
            }
            if entry.term < term || entry.term > self.hard_state.term {
                return Err(ReplicaStartError::Term {
                    index: entry.index,
                    term: entry.term,
                    hard_state: self.hard_state.term,
                });
            }
            if entry.kind == EntryKind::Empty && !entry.data.is_empty() {
                return Err(ReplicaStartError::Kind(entry.index));
            }
            (index, term) = (entry.index, entry.term);
        }
        if self.snapshot_term > self.hard_state.term {
            return Err(ReplicaStartError::Term {
                index: self.snapshot_index,
                term: self.snapshot_term,
                hard_state: self.hard_state.term,
            });
        }
        let commit = self.hard_state.commit;
        let ordered =
            self.snapshot_index <= self.applied && self.applied <= commit && commit <= index;
        if !ordered {
            return Err(ReplicaStartError::Order {
                snapshot: self.snapshot_index,
                applied: self.applied,
                commit,
                last: index,
            });
        }
        let nothing_yet = index == Index::ZERO && self.membership == Membership::default();
        match nothing_yet {
            true => Ok(()),
            false => self.membership.check(),
        }
    }
}

/// Why a replica cannot start. A crash causes none of these: the files are corrupt, mixed up or written by a bug.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaStartError {
    /// An entry is missing.
    #[error("the log goes from index {after} to {found}: entries are missing")]
    Gap { after: Index, found: Index },
    /// An entry's term is lower than its predecessor's, or higher than the replica's.
    #[error(
        "entry {index} has term {term}, which is inconsistent with the replica's term {hard_state}"
    )]
    Term {
        index: Index,
        term: Term,
        hard_state: Term,
    },
    /// An entry that should be empty is not.
    #[error("entry {0} is marked empty but has a payload")]
    Kind(Index),
    /// The snapshot, applied, commit and last indexes are out of order.
    #[error("snapshot {snapshot} <= applied {applied} <= committed {commit} <= last {last} does not hold")]
    Order {
        snapshot: Index,
        applied: Index,
        commit: Index,
        last: Index,
    },
    /// The membership has no voter, a duplicate member, or a member with id 0.
    #[error("invalid group membership: {0}")]
    Membership(String),
    /// `raft` refuses the settings.
    #[error("invalid replica settings: {0}")]
    Config(String),
}
