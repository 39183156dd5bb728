//! The wire format of Raft messages. One frame carries messages from one node to another, for any number of groups.
//! Performs no I/O, and avoids protobuf, whose parser never sees external input.
//!
//! ```text
//! frame    version u8 | record ...
//! record   kind and flags u8 | changed varint | one signed varint for each changed field | tail
//! tail     Append    count varint | count x ( term step and kind varint | length varint | bytes )
//!          Snapshot  length varint | place (codec) | length varint | token
//!          Effects   length varint | bytes
//! ```
//!
//! An Append with one entry may be preceded by `0x41 | count varint | count x ( offset | length | request )`, all varints. These
//! [omissions](Omission) are then missing from the entry's bytes.
//!
//! A Beat record is a ping or a pong between two workers, and belongs to no group.
//!
//! A Patient record has no fields. It ends a frame whose responses may be delayed for batching.
//!
//! Each field is encoded as its difference from the same field of the previous record, and omitted if that is zero;
//! `changed` has a bit for each field that is present. The group is predicted to be the next one. The heartbeats of
//! many groups between two nodes therefore cost a few bytes each, if they are added in group order. Differences wrap
//! around, so every value can be encoded. A varint is LEB128; a signed one has its sign in the lowest bit.
//!
//! The transport delimits frames and protects them against corruption. Whatever it misses is rejected here or by
//! [`Replica::step`](super::Replica::step), and never causes a panic (invariant 11).

mod decode;
mod encode;
mod stale;
#[cfg(test)]
mod tests;

pub use decode::MessageReader;
pub use encode::FrameBuilder;
pub use stale::{judge, MessageVerdict, Mine};

use super::read_lease::READ_LEASE;
use super::support::Beat;
use super::Message;
use crate::codec::CodecError;
use crate::entry::{Omission, ENTRY_BYTES_MAX};
use crate::types::{Epoch, GroupId, Index, ReplicaId};
use bytes::Bytes;
use raft::eraftpb::MessageType;

/// The first byte of every frame.
pub const WIRE_VERSION: u8 = 1;

/// The maximum frame size, in bytes. It must fit the largest entry, because a message always carries at least one.
pub const FRAME_BYTES_MAX: usize = ENTRY_BYTES_MAX + FRAME_BYTES_SOFT;

/// A frame of at least this many bytes should be sent and a new one started.
pub const FRAME_BYTES_SOFT: usize = 1024 * 1024;

/// The transport reads a frame of more than this many bytes into an allocation of its own, which an entry may keep.
pub const SHARED_FRAME_BYTES_MAX: usize = ringfort_copy::COPIED_BYTES_MAX;

/// The maximum number of entries in one message. The sender never has to split a message: `raft` limits messages by
/// bytes, which allows fewer entries than this.
pub const ENTRIES_MAX: usize = 64 * 1024;

/// The maximum size of the token by which a snapshot's receiver finds its data, in bytes.
pub const TOKEN_BYTES_MAX: usize = 4096;

/// The addressing information of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Envelope {
    pub group: GroupId,
    /// The epoch of the sender's membership.
    pub epoch: Epoch,
    pub from: ReplicaId,
    pub to: ReplicaId,
}

/// A decoded record. Records are read one at a time and rarely stored, so the size of this type does not matter.
#[allow(clippy::large_enum_variant)]
#[derive(Debug, Clone, PartialEq)]
pub enum Packet {
    /// A message from replica to replica.
    Message(Envelope, Message),
    /// An append with one entry, which the receiver has to [restore](crate::entry::restore). Requires semantics version 12.
    Abridged(Envelope, Message, Vec<Omission>),
    /// Notifies another node that a replica has been permanently removed (invariant 7).
    Gone { group: GroupId, replica: ReplicaId },
    /// A message from worker to worker. Requires semantics version 8.
    Beat(Beat),
    /// What applying the entry at `index` has done on the leader. Opaque here. Requires semantics version 10.
    Effects {
        group: GroupId,
        to: ReplicaId,
        index: Index,
        data: Bytes,
    },
    /// The responses to this frame are not urgent, and may be batched with later messages. See
    /// [`FrameBuilder::push_deferrable`].
    Deferrable,
}

/// Why a message could not be encoded or a frame could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The frame has no room for this message. Send it and start another.
    #[error("the frame is full")]
    Full,
    /// The message is larger than any frame, or has too many entries.
    #[error("a message is too large for the wire ({0})")]
    TooLarge(usize),
    /// This kind of message is never sent to a peer.
    #[error("{0} is not a message from replica to replica")]
    Unsendable(String),
    /// The frame is empty or larger than [`FRAME_BYTES_MAX`].
    #[error("invalid frame size: {0} bytes")]
    Length(usize),
    /// The frame has an unknown format version.
    #[error(
        "frame version {0}, but this ringfort supports only version {WIRE_VERSION}: upgrade this node"
    )]
    Version(u8),
    /// The bytes are not a record.
    #[error("the frame is damaged at byte {0}")]
    Damaged(usize),
    /// A snapshot's metadata cannot be decoded.
    #[error("the snapshot in a frame is damaged: {0}")]
    Snapshot(CodecError),
}

/// The numeric fields of a record, each with its own bit in `changed`. Heartbeats use the first seven, which fit into
/// one byte.
const GROUP: usize = 0;
const EPOCH: usize = 1;
const FROM: usize = 2;
const TO: usize = 3;
const TERM: usize = 4;
const COMMIT: usize = 5;
const CONTEXT: usize = 6;
const INDEX: usize = 7;
const LOG_TERM: usize = 8;
const COMMIT_TERM: usize = 9;
const REJECT_HINT: usize = 10;
const REQUEST_SNAPSHOT: usize = 11;
const FIELDS: usize = 12;

/// The field values of a record, which are also the base for the next record's differences.
type Fields = [u64; FIELDS];

const REJECT_FLAG: u8 = 0x10;
/// The message has the context of a round, or is a vote request of a leadership transfer.
const CONTEXT_FLAG: u8 = 0x20;
/// In a beat, the same two bits have these meanings.
const READERS_FLAG: u8 = REJECT_FLAG;
const PONG_FLAG: u8 = CONTEXT_FLAG;
const KIND_MASK: u8 = 0x0F;
/// Takes the place of a kind.
const OMISSIONS: u8 = 0x41;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Heartbeat = 0,
    HeartbeatResponse = 1,
    Append = 2,
    AppendResponse = 3,
    RequestVote = 4,
    RequestVoteResponse = 5,
    RequestPreVote = 6,
    RequestPreVoteResponse = 7,
    TimeoutNow = 8,
    Snapshot = 9,
    ReadIndex = 10,
    ReadIndexResponse = 11,
    Gone = 12,
    Deferrable = 13,
    ReadLease = 14,
    Beat = 15,
    /// Beyond [`KIND_MASK`], so it has no flags.
    Effects = 0x40,
}

/// The message kinds. All but the last are at the index that equals their discriminant.
const KINDS: [(Kind, MessageType); 13] = [
    (Kind::Heartbeat, MessageType::MsgHeartbeat),
    (Kind::HeartbeatResponse, MessageType::MsgHeartbeatResponse),
    (Kind::Append, MessageType::MsgAppend),
    (Kind::AppendResponse, MessageType::MsgAppendResponse),
    (Kind::RequestVote, MessageType::MsgRequestVote),
    (
        Kind::RequestVoteResponse,
        MessageType::MsgRequestVoteResponse,
    ),
    (Kind::RequestPreVote, MessageType::MsgRequestPreVote),
    (
        Kind::RequestPreVoteResponse,
        MessageType::MsgRequestPreVoteResponse,
    ),
    (Kind::TimeoutNow, MessageType::MsgTimeoutNow),
    (Kind::Snapshot, MessageType::MsgSnapshot),
    (Kind::ReadIndex, MessageType::MsgReadIndex),
    (Kind::ReadIndexResponse, MessageType::MsgReadIndexResp),
    (Kind::ReadLease, READ_LEASE),
];

impl Kind {
    /// The fields that a record of this kind has, in the order in which they are written.
    const fn fields(self) -> &'static [usize] {
        match self {
            Self::Deferrable => &[],
            Self::Gone => &[GROUP, FROM],
            Self::Effects => &[GROUP, TO, INDEX],
            Self::Beat => &[EPOCH, FROM, TO, TERM, COMMIT, CONTEXT, INDEX],
            Self::Heartbeat | Self::HeartbeatResponse => {
                &[GROUP, EPOCH, FROM, TO, TERM, COMMIT, CONTEXT]
            }
            Self::ReadIndex => &[GROUP, EPOCH, FROM, TO, TERM, CONTEXT],
            Self::ReadIndexResponse => &[GROUP, EPOCH, FROM, TO, TERM, CONTEXT, INDEX],
            Self::Append => &[GROUP, EPOCH, FROM, TO, TERM, COMMIT, INDEX, LOG_TERM],
            Self::AppendResponse => &[
                GROUP,
                EPOCH,
                FROM,
                TO,
                TERM,
                COMMIT,
                INDEX,
                LOG_TERM,
                REJECT_HINT,
                REQUEST_SNAPSHOT,
            ],
            Self::RequestVote | Self::RequestPreVote => &[
                GROUP,
                EPOCH,
                FROM,
                TO,
                TERM,
                COMMIT,
                INDEX,
                LOG_TERM,
                COMMIT_TERM,
            ],
            Self::RequestVoteResponse | Self::RequestPreVoteResponse => {
                &[GROUP, EPOCH, FROM, TO, TERM, COMMIT, COMMIT_TERM]
            }
            Self::ReadLease => &[
                GROUP,
                EPOCH,
                FROM,
                TO,
                TERM,
                COMMIT,
                INDEX,
                LOG_TERM,
                COMMIT_TERM,
                REJECT_HINT,
                REQUEST_SNAPSHOT,
            ],
            Self::TimeoutNow | Self::Snapshot => &[GROUP, EPOCH, FROM, TO, TERM],
        }
    }

    const fn asks_for_vote(self) -> bool {
        matches!(self, Self::RequestVote | Self::RequestPreVote)
    }

    /// Whether it may carry the context of a round.
    const fn has_round(self) -> bool {
        matches!(
            self,
            Self::Heartbeat | Self::HeartbeatResponse | Self::ReadIndex | Self::ReadIndexResponse
        )
    }
}

/// A field's predicted value: its value in the previous record, plus one for the group.
fn expected(field: usize, last: &Fields) -> u64 {
    match field {
        GROUP => last[GROUP].wrapping_add(1),
        _ => last[field],
    }
}

/// The fields before the first record, so that group 0 is the expected one.
const fn first_expectation() -> Fields {
    let mut fields = [0; FIELDS];
    fields[GROUP] = u64::MAX;
    fields
}
