//! A point-in-time copy of a keyspace that keeps changing, from which snapshots and digests are made.
//!
//! The capture walks the table segment by segment. Before a key that it has not reached is changed, that key is
//! copied out of order and marked in its segment, so the walk later skips it. The copy therefore shows
//! the instant at which the capture began, needs no fork, and never takes more than one segment per step. Large values
//! get only a copy-on-write clone, which the snapshot's writer encodes on another thread.

use std::collections::VecDeque;

use super::databases::CLIENT_KEY_PREFIX;
use super::digest::{Digest, Summing};
use super::entry::KeyEntry;
use super::rdb::{put_access, write_record};
use super::table::{KeyTable, TableSegment};
use super::versions::is_counted;
use super::{AccessHistory, KeyMarks, Value, ValueRef};

/// Writes one key into a snapshot's buffer.
pub type Encode =
    fn(database: u16, key: &[u8], marks: KeyMarks, value: ValueRef<'_>, out: &mut Vec<u8>);

/// A running capture of one keyspace.
pub struct KeyspaceCapture {
    /// The database number that the keyspace had when the capture began (SWAPDB may change it since).
    database: u16,
    generation: u32,
    sink: Sink,
    /// The hash at which the walk continues; `None` when the table is done.
    next: Option<u64>,
    /// A table that was cleared during the capture, before the walk had finished it.
    aside: Option<KeyTable>,
}

/// The destination of the captured keys.
pub enum Sink {
    Records {
        encode: Encode,
        /// Whether each record is preceded by the access history of its key.
        with_access: bool,
        /// Whether the keys get [`CLIENT_KEY_PREFIX`].
        has_prefix: bool,
        copied: Copied,
    },
    /// Only the digest is kept, so changes ahead of the walk use no memory.
    Digest(Box<Summing>),
}

impl Sink {
    pub fn records(encode: Encode, with_access: bool, has_prefix: bool) -> Self {
        Self::Records {
            encode,
            with_access,
            has_prefix,
            copied: Copied::default(),
        }
    }

    pub fn digest() -> Self {
        Self::Digest(Box::default())
    }

    fn add(&mut self, database: u16, entry: &mut KeyEntry) {
        match self {
            Self::Records {
                encode,
                with_access,
                has_prefix,
                copied,
            } => {
                let access = with_access.then(|| entry.access());
                let large = entry.boxed_mut().and_then(Value::copy_of_large);
                let prefixed = has_prefix.then(|| [CLIENT_KEY_PREFIX, entry.key()].concat());
                let (key, marks) = (prefixed.as_deref().unwrap_or(entry.key()), entry.marks());
                copied.keys += u64::from(is_counted(database, key));
                match large {
                    None => copied.add_record(|piece| {
                        put_access(access, piece);
                        encode(database, key, marks, entry.value(), piece);
                    }),
                    Some(value) => copied.large.push(CapturedLargeValue {
                        database,
                        key: key.into(),
                        marks,
                        access,
                        value,
                        encode: *encode,
                    }),
                }
            }
            Self::Digest(summing) => {
                summing.add(database, entry.key(), entry.marks(), entry.value())
            }
        }
    }

    /// The size of the records that have not been taken yet.
    fn bytes(&self) -> usize {
        match self {
            Self::Records { copied, .. } => copied.work_bytes(),
            Self::Digest(summing) => summing.bytes(),
        }
    }
}

/// Cloning a large value takes about as long as encoding a record of this many bytes.
const LARGE_AS_BYTES: usize = 64 << 10;

/// A new piece is started after this many bytes of records, because growing a buffer copies it.
const PIECE_BYTES: usize = 256 << 10;
/// The capacity of a piece, with room for the record that fills it.
const PIECE_ROOM_BYTES: usize = PIECE_BYTES / 4 * 5;
/// At this record size, one segment fills a piece.
const FILLING_BYTES: usize = PIECE_BYTES / 64;

/// What was copied and not yet taken by the snapshot's writer.
#[derive(Default)]
pub struct Copied {
    /// Whole records, in pieces.
    pub pieces: VecDeque<Vec<u8>>,
    /// The keys whose records are not encoded yet.
    pub large: Vec<CapturedLargeValue>,
    pub keys: u64,
}

impl Copied {
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.large.is_empty()
    }

    /// Concatenates all records, and encodes those of the large values too.
    pub fn into_records(self) -> Vec<u8> {
        let mut records = Vec::from(self.pieces).concat();
        for record in self.large {
            record.encode_into(&mut records);
        }
        records
    }

    /// The cost of copying all this, expressed in bytes of records.
    pub(crate) fn work_bytes(&self) -> usize {
        self.pieces.iter().map(Vec::len).sum::<usize>() + self.large.len() * LARGE_AS_BYTES
    }

    /// The first piece grows on demand, unless its records are large enough to be likely to fill it.
    #[inline]
    fn add_record(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        match self.pieces.back().map(Vec::len) {
            None => self.pieces.push_back(Vec::new()),
            Some(..PIECE_BYTES) => {}
            Some(_) => self.pieces.push_back(Vec::with_capacity(PIECE_ROOM_BYTES)),
        }
        let piece = self.pieces.back_mut().expect("there is one now");
        let before = piece.len();
        write(piece);
        if piece.len() - before >= FILLING_BYTES {
            piece.reserve_exact(PIECE_ROOM_BYTES.saturating_sub(piece.len()));
        }
    }
}

/// A key with a large value, as it was when the capture copied it.
pub struct CapturedLargeValue {
    database: u16,
    key: Box<[u8]>,
    marks: KeyMarks,
    access: Option<AccessHistory>,
    value: Value,
    encode: Encode,
}

impl CapturedLargeValue {
    /// Passes its record to `sink` in pieces, as [`put_record`](super::rdb::put_record) encodes it. May be called on any thread.
    pub fn write(self, sink: &mut dyn FnMut(&[u8])) {
        let mut access = Vec::new();
        put_access(self.access, &mut access);
        sink(&access);
        write_record(
            self.database,
            &self.key,
            self.marks,
            self.value.as_value_ref(),
            sink,
        );
    }

    fn encode_into(self, out: &mut Vec<u8>) {
        let value = self.value.as_value_ref();
        put_access(self.access, out);
        (self.encode)(self.database, &self.key, self.marks, value, out);
    }
}

impl KeyspaceCapture {
    pub fn new(database: u16, generation: u32, sink: Sink) -> Self {
        Self {
            database,
            generation,
            sink,
            next: Some(0),
            aside: None,
        }
    }

    /// Copies the keys with `hash` in `segment`, if that has not been done yet. Call it before one is changed or added.
    #[inline]
    pub fn before_change(&mut self, segment: &mut TableSegment, hash: u64) {
        self.copy(segment, Some(hash));
    }

    /// Whether a segment of the keyspace's own table has yet to be copied.
    #[inline]
    pub fn awaits(&self, segment: &TableSegment) -> bool {
        segment.is_awaited_by(self.generation) && self.aside.is_none()
    }

    fn copy(&mut self, segment: &mut TableSegment, hash: Option<u64>) {
        if self.awaits(segment) {
            segment.capture(self.generation, hash, |entry| {
                self.sink.add(self.database, entry)
            });
        }
    }

    /// Keeps a cleared table until the walk has finished with it.
    pub fn set_aside(&mut self, table: KeyTable) {
        // After a second clear, the table has only keys that are newer than the capture, so it is not needed.
        if self.aside.is_none() && self.next.is_some() {
            self.aside = Some(table);
        }
    }

    /// Copies segments until about `bytes_wanted` bytes are ready to be taken. `table` is the keyspace's own. Returns
    /// whether the capture is complete.
    pub fn step(&mut self, table: &mut KeyTable, bytes_wanted: usize) -> bool {
        let mut aside = self.aside.take();
        let walked = aside.as_mut().unwrap_or(table);
        while let Some(from) = self.next {
            if self.sink.bytes() >= bytes_wanted {
                break;
            }
            self.next = walked.range_from(from).and_then(|range| range.next);
            walked.for_segments_of(from, |segment| self.copy(segment, None));
        }
        if self.next.is_some() {
            self.aside = aside;
        }
        self.next.is_none()
    }

    /// Moves the copied records to `out`. Does nothing for a digest.
    pub fn take_copied(&mut self, out: &mut Copied) {
        if let Sink::Records { copied, .. } = &mut self.sink {
            out.pieces.append(&mut copied.pieces);
            out.large.append(&mut copied.large);
            out.keys += std::mem::take(&mut copied.keys);
        }
    }

    /// Takes the digest accumulated since the last call. It is empty for a capture of records.
    pub fn take_digest(&mut self) -> Digest {
        match &mut self.sink {
            Sink::Records { .. } => Digest::default(),
            Sink::Digest(summing) => summing.take(),
        }
    }
}
