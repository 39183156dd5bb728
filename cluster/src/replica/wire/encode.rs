//! Encodes frames. The data of large entries is not copied: a frame is a list of buffers, to be written in order.

use super::{
    expected, first_expectation, Fields, Kind, WireError, COMMIT, COMMIT_TERM, CONTEXT,
    CONTEXT_FLAG, ENTRIES_MAX, EPOCH, FRAME_BYTES_MAX, FRAME_BYTES_SOFT, FROM, GROUP, INDEX, KINDS,
    LOG_TERM, OMISSIONS, PONG_FLAG, READERS_FLAG, REJECT_FLAG, REJECT_HINT, REQUEST_SNAPSHOT, TERM,
    TO, TOKEN_BYTES_MAX, WIRE_VERSION,
};
use crate::codec;
use crate::entry::Omission;
use crate::replica::lease::CAMPAIGN_TRANSFER;
use crate::replica::support::{Beat, BeatKind};
use crate::replica::{Message, SnapshotPlace};
use crate::types::{Epoch, GroupId, Index, ReplicaId};
use bytes::{BufMut, Bytes, BytesMut};
use raft::eraftpb::EntryType;
use std::ops::Range;

/// Entries up to this many bytes are copied into the frame. Larger ones become separate buffers.
const COPY_BYTES_MAX: usize = 4096;

/// An upper bound on the size of a record without its tail, in bytes.
const RECORD_BYTES_MAX: usize = 1 + 2 + super::FIELDS * 10;

/// An upper bound on the size of an entry without its data, in bytes.
const ENTRY_HEADER_BYTES_MAX: usize = 15;

/// An upper bound on the size of an omission, or of what precedes the first, in bytes.
const OMISSION_BYTES_MAX: usize = 20;

/// The size of the Patient record that may end a frame, in bytes.
const DEFERRABLE_BYTES: usize = 2;

/// Builds a frame. It can be reused after `finish`.
#[derive(Debug)]
pub struct FrameBuilder {
    /// The completed buffers.
    pieces: Vec<Bytes>,
    pieces_bytes: usize,
    /// The buffer being written, which follows them.
    open: BytesMut,
    last: Fields,
    messages: usize,
    /// Whether the responses to any message in the frame are urgent.
    is_awaited: bool,
}

impl Default for FrameBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl FrameBuilder {
    /// An empty frame.
    #[must_use]
    pub fn new() -> Self {
        Self {
            pieces: Vec::new(),
            pieces_bytes: 0,
            open: BytesMut::new(),
            last: first_expectation(),
            messages: 0,
            is_awaited: false,
        }
    }

    /// Adds a message from a replica whose membership has `epoch`.
    ///
    /// # Errors
    /// [`WireError::Full`] if it would fit into an empty frame but not into this one; another error if it cannot be
    /// encoded at all. The frame is unchanged on error.
    pub fn push(
        &mut self,
        group: GroupId,
        epoch: Epoch,
        message: &Message,
    ) -> Result<(), WireError> {
        self.push_deferrable(group, epoch, message)?;
        self.is_awaited = true;
        Ok(())
    }

    /// Like [`FrameBuilder::push`], for a message whose response is not urgent. If a frame has only such messages, the
    /// receiver may hold its responses until it has more to send. A frame costs both sides about as much as ten
    /// commands.
    ///
    /// # Errors
    /// As for [`FrameBuilder::push`].
    pub fn push_deferrable(
        &mut self,
        group: GroupId,
        epoch: Epoch,
        message: &Message,
    ) -> Result<(), WireError> {
        self.push_abridged(group, epoch, message, &[])
    }

    /// Like [`FrameBuilder::push_deferrable`], without the given parts of the message's entry.
    ///
    /// # Errors
    /// As for [`FrameBuilder::push`].
    ///
    /// # Panics
    /// If there are omissions, and they are not in order within the only entry of an append.
    pub fn push_abridged(
        &mut self,
        group: GroupId,
        epoch: Epoch,
        message: &Message,
        omissions: &[Omission],
    ) -> Result<(), WireError> {
        let (kind, flags) = kind_of(message)?;
        let snapshot = match kind {
            Kind::Snapshot => snapshot_tail(message)?,
            _ => Vec::new(),
        };
        let tail_bytes = snapshot.len() + entries_bytes(message)?;
        self.make_room(RECORD_BYTES_MAX + 2 * OMISSION_BYTES_MAX * omissions.len() + tail_bytes)?;
        if !omissions.is_empty() {
            assert!(
                kind == Kind::Append && message.entries.len() == 1,
                "omissions belong to one entry"
            );
            self.put_omissions(omissions);
        }
        self.put_record(kind, flags, &fields_of(group, epoch, kind, message));
        if kind == Kind::Append {
            self.put_entries(message, omissions);
        }
        self.open.put_slice(&snapshot);
        Ok(())
    }

    /// Adds a notice that a replica has been permanently removed.
    ///
    /// # Errors
    /// [`WireError::Full`].
    pub fn push_gone(&mut self, group: GroupId, replica: ReplicaId) -> Result<(), WireError> {
        self.make_room(RECORD_BYTES_MAX)?;
        let mut fields = Fields::default();
        (fields[GROUP], fields[FROM]) = (u64::from(group.get()), replica.get());
        self.put_record(Kind::Gone, 0, &fields);
        self.is_awaited = true;
        Ok(())
    }

    /// Adds the effects of an entry, for one replica.
    ///
    /// # Errors
    /// If they do not fit.
    pub fn push_effects(
        &mut self,
        (group, to): (GroupId, ReplicaId),
        index: Index,
        data: &[u8],
    ) -> Result<(), WireError> {
        self.make_room(RECORD_BYTES_MAX + data.len())?;
        let mut fields = Fields::default();
        (fields[GROUP], fields[TO], fields[INDEX]) = (group.get().into(), to.get(), index.get());
        self.put_record(Kind::Effects, 0, &fields);
        put_varint(&mut self.open, data.len() as u64);
        self.open.put_slice(data);
        Ok(())
    }

    /// Adds a ping or a pong.
    ///
    /// # Errors
    /// [`WireError::Full`].
    pub fn push_beat(&mut self, beat: &Beat) -> Result<(), WireError> {
        self.make_room(RECORD_BYTES_MAX)?;
        let mut fields = Fields::default();
        (fields[EPOCH], fields[TERM]) = (beat.from_worker.into(), beat.to_worker.into());
        (fields[FROM], fields[TO]) = (beat.from_token, beat.to_token);
        fields[CONTEXT] = beat.pinged.get();
        let flags = match beat.kind {
            BeatKind::Ping { has_readers } => u8::from(has_readers) * READERS_FLAG,
            BeatKind::Pong {
                read_lease_us,
                steady_ms,
            } => {
                (fields[COMMIT], fields[INDEX]) = (read_lease_us, steady_ms);
                PONG_FLAG
            }
        };
        self.put_record(Kind::Beat, flags, &fields);
        self.is_awaited = true;
        Ok(())
    }

    /// Marks the responses to the messages added so far as urgent.
    pub fn await_answers(&mut self) {
        self.is_awaited |= self.messages > 0;
    }

    /// Whether there is nothing in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages == 0
    }

    /// How many messages it carries.
    #[must_use]
    pub fn messages(&self) -> usize {
        self.messages
    }

    /// Its length so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.pieces_bytes + self.open.len()
    }

    /// Whether it is large enough to be sent.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.bytes() >= FRAME_BYTES_SOFT
    }

    /// Returns the frame as consecutive buffers, or none if it is empty, and resets the builder.
    #[must_use]
    pub fn finish(&mut self) -> Vec<Bytes> {
        if self.messages > 0 && !self.is_awaited {
            self.put_record(Kind::Deferrable, 0, &Fields::default());
        }
        self.close_piece();
        (self.pieces_bytes, self.messages) = (0, 0);
        self.is_awaited = false;
        self.last = first_expectation();
        std::mem::take(&mut self.pieces)
    }

    fn make_room(&mut self, bytes: usize) -> Result<(), WireError> {
        if bytes + 1 + DEFERRABLE_BYTES > FRAME_BYTES_MAX {
            return Err(WireError::TooLarge(bytes));
        }
        if self.bytes() + bytes + DEFERRABLE_BYTES > FRAME_BYTES_MAX {
            return Err(WireError::Full);
        }
        if self.messages == 0 {
            self.open.put_u8(WIRE_VERSION);
        }
        Ok(())
    }

    fn put_record(&mut self, kind: Kind, flags: u8, fields: &Fields) {
        let mut changed = 0u64;
        for &field in kind.fields() {
            changed |= u64::from(fields[field] != expected(field, &self.last)) << field;
        }
        self.open.put_u8(kind as u8 | flags);
        put_varint(&mut self.open, changed);
        for &field in kind.fields() {
            if changed >> field & 1 == 1 {
                let step = fields[field].wrapping_sub(expected(field, &self.last)) as i64;
                // Zigzag encoding: the sign goes into the lowest bit.
                put_varint(&mut self.open, (step << 1 ^ step >> 63) as u64);
            }
            self.last[field] = fields[field];
        }
        self.messages += 1;
    }

    fn put_omissions(&mut self, omissions: &[Omission]) {
        self.open.put_u8(OMISSIONS);
        put_varint(&mut self.open, omissions.len() as u64);
        for it in omissions {
            for number in [it.offset.into(), it.bytes.into(), it.request] {
                put_varint(&mut self.open, number);
            }
        }
    }

    fn put_entries(&mut self, message: &Message, omissions: &[Omission]) {
        put_varint(&mut self.open, message.entries.len() as u64);
        let mut term = message.log_term;
        for entry in &message.entries {
            let membership = entry.entry_type == EntryType::EntryConfChangeV2;
            put_varint(
                &mut self.open,
                (entry.term - term) << 1 | u64::from(membership),
            );
            let omitted: usize = omissions.iter().map(|it| it.range().len()).sum();
            put_varint(&mut self.open, (entry.data.len() - omitted) as u64);
            let mut start = 0;
            for omission in omissions {
                self.put_data(&entry.data, start..omission.range().start);
                start = omission.range().end;
            }
            self.put_data(&entry.data, start..entry.data.len());
            term = entry.term;
        }
    }

    fn put_data(&mut self, data: &Bytes, range: Range<usize>) {
        if range.len() <= COPY_BYTES_MAX {
            return self.open.put_slice(&data[range]);
        }
        self.close_piece();
        self.pieces_bytes += range.len();
        self.pieces.push(data.slice(range));
    }

    fn close_piece(&mut self) {
        if !self.open.is_empty() {
            self.pieces_bytes += self.open.len();
            self.pieces.push(self.open.split().freeze());
        }
    }
}

fn kind_of(message: &Message) -> Result<(Kind, u8), WireError> {
    let unsendable = || WireError::Unsendable(format!("{:?}", message.msg_type));
    let kind = KINDS
        .iter()
        .find(|(_, kind)| *kind == message.msg_type)
        .map(|(kind, _)| *kind)
        .ok_or_else(unsendable)?;
    let mut flags = if message.reject { REJECT_FLAG } else { 0 };
    if !message.context.is_empty() {
        let known = match kind {
            _ if kind.has_round() => message.context.len() == 8,
            _ if kind.asks_for_vote() => message.context == CAMPAIGN_TRANSFER,
            _ => false,
        };
        if !known {
            return Err(unsendable());
        }
        flags |= CONTEXT_FLAG;
    }
    Ok((kind, flags))
}

fn fields_of(group: GroupId, epoch: Epoch, kind: Kind, message: &Message) -> Fields {
    let mut fields = Fields::default();
    fields[GROUP] = u64::from(group.get());
    fields[EPOCH] = epoch.get();
    fields[FROM] = message.from;
    fields[TO] = message.to;
    fields[TERM] = message.term;
    fields[COMMIT] = message.commit;
    fields[INDEX] = message.index;
    fields[LOG_TERM] = message.log_term;
    fields[COMMIT_TERM] = message.commit_term;
    fields[REJECT_HINT] = message.reject_hint;
    fields[REQUEST_SNAPSHOT] = message.request_snapshot;
    if kind.has_round() {
        let context = message.context.as_ref().try_into();
        fields[CONTEXT] = context.map_or(0, u64::from_le_bytes);
    }
    fields
}

/// An upper bound on the encoded size of the entries. Also checks what the format assumes: consecutive indexes and
/// non-decreasing terms.
fn entries_bytes(message: &Message) -> Result<usize, WireError> {
    let (mut index, mut term) = (message.index, message.log_term);
    let mut bytes = 10;
    for entry in &message.entries {
        let known = entry.entry_type != EntryType::EntryConfChange;
        let fits = entry.term - term.min(entry.term) <= u64::MAX >> 1;
        if Some(entry.index) != index.checked_add(1) || entry.term < term || !known || !fits {
            let text = format!("a log entry {}@{}", entry.index, entry.term);
            return Err(WireError::Unsendable(text));
        }
        (index, term) = (entry.index, entry.term);
        bytes += ENTRY_HEADER_BYTES_MAX + entry.data.len();
    }
    match message.entries.len() <= ENTRIES_MAX {
        true => Ok(bytes),
        false => Err(WireError::TooLarge(message.entries.len())),
    }
}

fn snapshot_tail(message: &Message) -> Result<Vec<u8>, WireError> {
    let unsendable = || WireError::Unsendable("a snapshot without a place".into());
    let (place, token) = SnapshotPlace::from_raft(message.get_snapshot()).ok_or_else(unsendable)?;
    if token.len() > TOKEN_BYTES_MAX {
        return Err(WireError::TooLarge(token.len()));
    }
    let place = codec::encode(&place).map_err(WireError::Snapshot)?;
    let mut tail = BytesMut::new();
    put_varint(&mut tail, place.len() as u64);
    tail.put_slice(&place);
    put_varint(&mut tail, token.len() as u64);
    tail.put_slice(&token);
    Ok(tail.to_vec())
}

fn put_varint(bytes: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        bytes.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.put_u8(number as u8);
}
