//! Decodes frames. Large entries share the frame's memory. Small ones are copied, because a frame is a slice of a read
//! buffer, and an entry that stays in the log would keep the whole buffer alive.

use super::{
    expected, first_expectation, Envelope, Fields, Kind, Packet, WireError, COMMIT, COMMIT_TERM,
    CONTEXT, CONTEXT_FLAG, ENTRIES_MAX, EPOCH, FIELDS, FRAME_BYTES_MAX, FROM, GROUP, INDEX, KINDS,
    KIND_MASK, LOG_TERM, OMISSIONS, PONG_FLAG, READERS_FLAG, REJECT_FLAG, REJECT_HINT,
    REQUEST_SNAPSHOT, TERM, TO, TOKEN_BYTES_MAX, WIRE_VERSION,
};
use crate::codec;
use crate::entry::Omission;
use crate::replica::lease::CAMPAIGN_TRANSFER;
use crate::replica::support::{Beat, BeatKind};
use crate::replica::{Message, SnapshotPlace};
use crate::types::{Epoch, GroupId, Index, Monotonic, ReplicaId};
use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, MessageType, Snapshot};
use ringfort_copy::SLACK_BYTES_MAX;

/// An iterator over the records of a frame. It ends after an error, because the next record cannot be located.
#[derive(Debug)]
pub struct MessageReader {
    frame: Bytes,
    at: usize,
    last: Fields,
}

impl MessageReader {
    /// Starts reading a frame.
    ///
    /// # Errors
    /// If the frame is empty, too large or of an unknown version.
    pub fn new(frame: Bytes) -> Result<Self, WireError> {
        if frame.len() > FRAME_BYTES_MAX {
            return Err(WireError::Length(frame.len()));
        }
        match frame.first() {
            None => Err(WireError::Length(0)),
            Some(&WIRE_VERSION) => Ok(Self {
                frame,
                at: 1,
                last: first_expectation(),
            }),
            Some(&version) => Err(WireError::Version(version)),
        }
    }

    fn record(&mut self) -> Result<Packet, WireError> {
        let start = self.at;
        let damaged = || WireError::Damaged(start);
        let mut head = self.byte()?;
        let mut omissions = None;
        if head == OMISSIONS {
            omissions = Some(self.omissions()?);
            head = Some(self.byte()?)
                .filter(|it| *it == Kind::Append as u8)
                .ok_or_else(damaged)?;
        }
        if head == Kind::Effects as u8 {
            let fields = self.fields(Kind::Effects)?;
            return Ok(Packet::Effects {
                group: GroupId(fields[GROUP].try_into().map_err(|_| damaged())?),
                to: ReplicaId(fields[TO]),
                index: Index(fields[INDEX]),
                data: self.kept_bytes()?,
            });
        }
        let number = usize::from(head & KIND_MASK);
        let known = KINDS.get(number.min(KINDS.len() - 1));
        let (kind, msg_type) = match known.filter(|(kind, _)| *kind as usize == number) {
            Some(&(kind, msg_type)) => (kind, Some(msg_type)),
            None if head == Kind::Deferrable as u8 => {
                self.fields(Kind::Deferrable)?;
                return Ok(Packet::Deferrable);
            }
            None if number == Kind::Beat as usize => {
                let beat = beat_of(head, &self.fields(Kind::Beat)?);
                return beat.map(Packet::Beat).ok_or_else(damaged);
            }
            None if number == Kind::Gone as usize => (Kind::Gone, None),
            None => return Err(damaged()),
        };
        let fields = self.fields(kind)?;
        let group = u32::try_from(fields[GROUP]).map_err(|_| damaged())?;
        let group = GroupId(group);
        let Some(msg_type) = msg_type else {
            let replica = ReplicaId(fields[FROM]);
            return match head == Kind::Gone as u8 {
                true => Ok(Packet::Gone { group, replica }),
                false => Err(damaged()),
            };
        };
        let mut message = message_of(msg_type, &fields);
        message.reject = head & REJECT_FLAG != 0;
        message.context = context_of(head, kind, &fields).ok_or_else(damaged)?;
        match kind {
            Kind::Append => message.entries = self.entries(&fields, omissions.is_none())?.into(),
            Kind::Snapshot => message.snapshot = Some(self.snapshot()?).into(),
            _ => {}
        }
        let envelope = Envelope {
            group,
            epoch: Epoch(fields[EPOCH]),
            from: ReplicaId(fields[FROM]),
            to: ReplicaId(fields[TO]),
        };
        match omissions {
            None => Ok(Packet::Message(envelope, message)),
            Some(omissions) if message.entries.len() == 1 => {
                Ok(Packet::Abridged(envelope, message, omissions))
            }
            Some(_) => Err(damaged()),
        }
    }

    fn omissions(&mut self) -> Result<Vec<Omission>, WireError> {
        let start = self.at;
        let short = |number| u32::try_from(number).map_err(|_| WireError::Damaged(start));
        let mut omissions = Vec::new();
        for _ in 0..self.varint()? {
            omissions.push(Omission {
                offset: short(self.varint()?)?,
                bytes: short(self.varint()?)?,
                request: self.varint()?,
            });
        }
        Ok(omissions)
    }

    fn fields(&mut self, kind: Kind) -> Result<Fields, WireError> {
        let start = self.at;
        let changed = self.varint()?;
        let (mut fields, mut known) = ([0; FIELDS], 0);
        for &field in kind.fields() {
            fields[field] = expected(field, &self.last);
            known |= 1u64 << field;
            if changed >> field & 1 == 1 {
                let step = self.varint()?;
                let step = (step >> 1) ^ (step & 1).wrapping_neg();
                fields[field] = fields[field].wrapping_add(step);
            }
            self.last[field] = fields[field];
        }
        match changed & !known {
            0 => Ok(fields),
            _ => Err(WireError::Damaged(start)),
        }
    }

    /// `are_kept`: they go into the log as they are.
    fn entries(&mut self, fields: &Fields, are_kept: bool) -> Result<Vec<Entry>, WireError> {
        let start = self.at;
        let count = self.varint()? as usize;
        // An entry takes at least two bytes, so the count can be checked before allocating.
        if count > ENTRIES_MAX || count > (self.frame.len() - self.at) / 2 {
            return Err(WireError::Damaged(start));
        }
        let mut entries = Vec::with_capacity(count);
        let (mut index, mut term) = (fields[INDEX], fields[LOG_TERM]);
        for _ in 0..count {
            let at = self.at;
            let damaged = || WireError::Damaged(at);
            let head = self.varint()?;
            index = index.checked_add(1).ok_or_else(damaged)?;
            term = term.checked_add(head >> 1).ok_or_else(damaged)?;
            let entry_type = match head & 1 {
                0 => EntryType::EntryNormal,
                _ => EntryType::EntryConfChangeV2,
            };
            entries.push(Entry {
                entry_type,
                term,
                index,
                data: match are_kept {
                    true => self.kept_bytes()?,
                    false => self.bytes(usize::MAX)?,
                },
                ..Default::default()
            });
        }
        Ok(entries)
    }

    fn snapshot(&mut self) -> Result<Snapshot, WireError> {
        let place = self.bytes(codec::VALUE_BYTES_MAX)?;
        let place: SnapshotPlace = codec::decode(&place).map_err(WireError::Snapshot)?;
        let token = self.bytes(TOKEN_BYTES_MAX)?;
        Ok(place.to_raft(&token))
    }

    /// Reads a length-prefixed byte string without copying it.
    fn bytes(&mut self, length_max: usize) -> Result<Bytes, WireError> {
        let start = self.at;
        let length = self.varint()?;
        let left = self.frame.len() - self.at;
        match usize::try_from(length) {
            Ok(length) if length <= left && length <= length_max => {
                self.at += length;
                Ok(self.frame.slice(self.at - length..self.at))
            }
            _ => Err(WireError::Damaged(start)),
        }
    }

    /// Like [`MessageReader::bytes`], for bytes that outlive the frame. They are copied unless they pin little other memory.
    fn kept_bytes(&mut self) -> Result<Bytes, WireError> {
        let (data, frame_bytes) = (self.bytes(usize::MAX)?, self.frame.len());
        let is_most = data.len() > super::SHARED_FRAME_BYTES_MAX
            && frame_bytes - data.len() <= SLACK_BYTES_MAX;
        Ok(match is_most {
            true => data,
            false => Bytes::copy_from_slice(&data),
        })
    }

    fn byte(&mut self) -> Result<u8, WireError> {
        let byte = self.frame.get(self.at).copied();
        let byte = byte.ok_or(WireError::Damaged(self.at))?;
        self.at += 1;
        Ok(byte)
    }

    fn varint(&mut self) -> Result<u64, WireError> {
        let start = self.at;
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let part = u64::from(byte & 0x7F);
            // The tenth byte may contribute only one bit.
            if part << shift >> shift != part {
                break;
            }
            number |= part << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(WireError::Damaged(start))
    }
}

impl Iterator for MessageReader {
    type Item = Result<Packet, WireError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.frame.len() {
            return None;
        }
        let record = self.record();
        if record.is_err() {
            self.at = self.frame.len();
        }
        Some(record)
    }
}

fn message_of(msg_type: MessageType, fields: &Fields) -> Message {
    Message {
        msg_type,
        from: fields[FROM],
        to: fields[TO],
        term: fields[TERM],
        commit: fields[COMMIT],
        index: fields[INDEX],
        log_term: fields[LOG_TERM],
        commit_term: fields[COMMIT_TERM],
        reject_hint: fields[REJECT_HINT],
        request_snapshot: fields[REQUEST_SNAPSHOT],
        ..Default::default()
    }
}

/// `None` if the flags or a worker number are invalid.
fn beat_of(head: u8, fields: &Fields) -> Option<Beat> {
    let kind = match head & !KIND_MASK {
        flags @ (0 | READERS_FLAG) => BeatKind::Ping {
            has_readers: flags != 0,
        },
        PONG_FLAG => BeatKind::Pong {
            read_lease_us: fields[COMMIT],
            steady_ms: fields[INDEX],
        },
        _ => return None,
    };
    Some(Beat {
        from_worker: fields[EPOCH].try_into().ok()?,
        to_worker: fields[TERM].try_into().ok()?,
        from_token: fields[FROM],
        to_token: fields[TO],
        pinged: Monotonic(fields[CONTEXT]),
        kind,
    })
}

/// The context of a message; `None` if the flags are invalid for its kind.
fn context_of(head: u8, kind: Kind, fields: &Fields) -> Option<Bytes> {
    let flags = head & !KIND_MASK;
    if flags & !(REJECT_FLAG | CONTEXT_FLAG) != 0 {
        return None;
    }
    if flags & CONTEXT_FLAG == 0 {
        return Some(Bytes::new());
    }
    match kind {
        _ if kind.has_round() => Some(Bytes::copy_from_slice(&fields[CONTEXT].to_le_bytes())),
        _ if kind.asks_for_vote() => Some(Bytes::from_static(CAMPAIGN_TRANSFER)),
        _ => None,
    }
}
