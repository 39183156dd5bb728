//! The outputs that a replica returns to its driver, and the types in them.

use super::membership::Membership;
use super::snapshot::SnapshotPlace;
use crate::types::{Index, ReplicaId, Term};
use bincode::{Decode, Encode};
use bytes::Bytes;
use raft::eraftpb;

/// A message between replicas. It is sent in our own wire format, never as protobuf.
pub use raft::eraftpb::{Message, MessageType};

/// The state that must survive a restart in addition to the log (invariant 5).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub struct HardState {
    pub term: Term,
    /// The candidate that this replica voted for in `term`; 0 for none.
    pub vote: ReplicaId,
    /// The highest index known to be committed. May lag the actual commit index.
    pub commit: Index,
}

impl HardState {
    pub(super) fn from_raft(state: &eraftpb::HardState) -> Self {
        Self {
            term: Term(state.term),
            vote: ReplicaId(state.vote),
            commit: Index(state.commit),
        }
    }

    pub(super) fn to_raft(self) -> eraftpb::HardState {
        eraftpb::HardState {
            term: self.term.get(),
            vote: self.vote.get(),
            commit: self.commit.get(),
            ..Default::default()
        }
    }
}

/// The type of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub enum EntryKind {
    /// A batch of commands.
    #[default]
    Commands,
    /// A new leader's first entry, a no-op. Applying it only advances the applied index.
    Empty,
    /// A change of the membership, see [`MembershipChange`](super::MembershipChange).
    Membership,
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogEntry {
    pub index: Index,
    pub term: Term,
    pub kind: EntryKind,
    /// The bytes as they were proposed. Shared, never copied.
    pub data: Bytes,
}

/// What a replica has to write to the log in its next round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unwritten {
    pub entries: usize,
    /// The length of their data.
    pub bytes: usize,
    pub has_hard_state: bool,
}

/// An entry's memory overhead in addition to its data, in bytes. Keeps the tail bounded when entries are tiny.
const ENTRY_OVERHEAD_BYTES: usize = std::mem::size_of::<LogEntry>();

impl LogEntry {
    /// Its size in memory.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD_BYTES
    }

    #[inline]
    pub(super) fn from_raft(entry: eraftpb::Entry) -> Self {
        let kind = match entry.entry_type {
            eraftpb::EntryType::EntryNormal if entry.data.is_empty() => EntryKind::Empty,
            eraftpb::EntryType::EntryNormal => EntryKind::Commands,
            _ => EntryKind::Membership,
        };
        Self {
            index: Index(entry.index),
            term: Term(entry.term),
            kind,
            data: entry.data,
        }
    }

    #[inline]
    pub(super) fn to_raft(&self) -> eraftpb::Entry {
        let entry_type = match self.kind {
            EntryKind::Commands | EntryKind::Empty => eraftpb::EntryType::EntryNormal,
            EntryKind::Membership => eraftpb::EntryType::EntryConfChangeV2,
        };
        eraftpb::Entry {
            entry_type,
            term: self.term.get(),
            index: self.index.get(),
            data: self.data.clone(),
            ..Default::default()
        }
    }
}

/// A snapshot received from the leader, to be installed atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncomingSnapshot {
    /// The last index that it covers.
    pub index: Index,
    /// The term of that index.
    pub term: Term,
    /// The membership at that index.
    pub membership: Membership,
    /// The token that the driver attached to the snapshot message.
    pub data: Bytes,
}

/// A follower needs a snapshot. The driver streams one taken at or after `place`, and calls
/// [`report_snapshot`](super::Replica::report_snapshot) when the transfer has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The follower.
    pub to: ReplicaId,
    /// The term of this leader.
    pub term: Term,
    /// The durable snapshot, as reported by [`snapshot_is_durable`](super::Replica::snapshot_is_durable).
    pub place: SnapshotPlace,
}

/// The work that the driver has to do. One value can be reused for any number of replicas, and keeps its capacity.
#[derive(Debug, Default)]
pub struct Outputs {
    /// To be sent now.
    pub messages: Vec<Message>,
    /// Snapshots to be sent to followers, separately from the messages.
    pub snapshot_requests: Vec<SnapshotRequest>,
    /// To be written now, in this order. The first index may precede the end of the written log, which is then
    /// truncated from there.
    pub entries: Vec<LogEntry>,
    /// To be written with the entries: the term or the vote changed.
    pub hard_state: Option<HardState>,
    /// To be installed before the entries are written.
    pub snapshot: Option<IncomingSnapshot>,
    /// Whether these writes must be synced before [`Replica::persisted`](super::Replica::persisted), if the durability
    /// mode requires syncs.
    pub must_sync: bool,
    /// To be applied, in this order; an entry of kind [`EntryKind::Membership`] by
    /// [`apply_membership`](super::Replica::apply_membership).
    pub committed: Vec<LogEntry>,
}

impl Outputs {
    /// Clears all fields and keeps their capacity.
    pub fn clear(&mut self) {
        self.messages.clear();
        self.snapshot_requests.clear();
        self.entries.clear();
        self.hard_state = None;
        self.snapshot = None;
        self.must_sync = false;
        self.committed.clear();
    }

    /// Whether there is something to write.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        !self.entries.is_empty() || self.hard_state.is_some() || self.snapshot.is_some()
    }
}
