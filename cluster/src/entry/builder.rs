//! Collects the commands of one turn into the bytes of a log entry. The hot path of every write.

use super::{length, EntryError, EntrySpan, Header, Stamp, ENTRY_BYTES_MAX, HEADER_BYTES};
use crate::codec;
use bytes::{Bytes, BytesMut};
use ringfort_copy::{COPIED_BYTES_MAX, SLACK_BYTES_MAX};

/// Entries are allocated from a block of at least this size: from its start if all earlier entries have been dropped,
/// and otherwise after the last one.
const BLOCK_BYTES: usize = 4 * 1024;

/// After an entry larger than this, the builder starts a new block, so that the memory of one huge value is not
/// retained forever.
const REUSED_ENTRY_BYTES_MAX: usize = 256 * 1024;
/// The new block fits another such entry, up to this size. Growing it step by step would copy every value again.
const EXPECTED_ENTRY_BYTES_MAX: usize = 5 << 20;

/// Builds one log entry after another.
#[derive(Debug, Default)]
pub struct BatchBuilder {
    buf: BytesMut,
    commands: u32,
    /// The size of the block from which the last entry was allocated, or of the next one after a large entry.
    block_bytes: u32,
    /// The commands with a long value. If there is one, `buf` is an allocation of its own, which the store may keep.
    long_commands: u32,
    /// The size to reserve for the next entry with a long value, if the last one had several.
    expected_long_bytes: u32,
}

impl BatchBuilder {
    /// An empty batch, which holds no memory yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a command for `database`, whose arguments (name first) are at `spans` in `from`. Returns its encoded size.
    /// Appends the arguments' spans in the entry to `places`. These are the spans that a [`Cursor`](super::Cursor)
    /// would find, so the caller can run the entry without decoding it.
    ///
    /// # Errors
    /// If the entry would become too large, or there are no arguments. The batch and `places` are then unchanged.
    ///
    /// # Panics
    /// If a span is not within `from`.
    #[inline]
    pub fn push(
        &mut self,
        database: u16,
        from: &[u8],
        spans: &[EntrySpan],
        places: &mut Vec<EntrySpan>,
    ) -> Result<usize, EntryError> {
        if spans.is_empty() {
            return Err(EntryError::NoArguments);
        }
        let room_bytes = room_bytes(spans);
        if room_bytes > ENTRY_BYTES_MAX - self.bytes().max(HEADER_BYTES) {
            return Err(EntryError::TooLarge);
        }
        if room_bytes > COPIED_BYTES_MAX {
            self.prepare_for_long(spans, room_bytes);
        }
        if self.buf.is_empty() {
            self.start(room_bytes);
        }
        self.buf.reserve(room_bytes);
        places.reserve(spans.len());
        let before = self.buf.len();
        let begin: *mut u8 = self.buf.spare_capacity_mut().as_mut_ptr().cast();
        let entry = begin as usize - before;
        // SAFETY: `room_bytes` are reserved, and were computed from the same spans; no argument is
        // longer than its span, since an invalid span makes the slice below panic.
        let bytes = unsafe {
            let mut at = put_varint(begin, usize::from(database));
            at = put_varint(at, spans.len());
            for (&(start, end), place) in spans.iter().zip(places.spare_capacity_mut()) {
                let arg = &from[start as usize..end as usize];
                at = put_varint(at, arg.len());
                put(at, arg, from.len() - start as usize);
                let place_in_entry = at as usize - entry;
                place.write((place_in_entry as u32, (place_in_entry + arg.len()) as u32));
                at = at.add(arg.len());
            }
            at.offset_from(begin) as usize
        };
        debug_assert!(bytes + SLACK_BYTES <= room_bytes);
        // SAFETY: these bytes and spans after the old ends were just written.
        unsafe {
            self.buf.set_len(before + bytes);
            places.set_len(places.len() + spans.len());
        }
        self.commands += 1;
        Ok(bytes)
    }

    /// Moves the entry to a buffer of its own if this is its first command with a long value.
    #[inline(never)]
    fn prepare_for_long(&mut self, spans: &[EntrySpan], room_bytes: usize) {
        if spans.iter().all(|it| length(it) <= COPIED_BYTES_MAX) {
            return;
        }
        self.long_commands += 1;
        if self.long_commands == 1 {
            let bytes = self.buf.len().max(HEADER_BYTES) + room_bytes;
            let mut own = BytesMut::with_capacity(bytes.max(self.expected_long_bytes as usize));
            own.extend_from_slice(&self.buf);
            own.resize(own.len().max(HEADER_BYTES), 0);
            self.buf = own;
        }
    }

    /// Whether the entry has a value that replicas need not copy, provided that little else follows it.
    #[inline]
    #[must_use]
    pub fn has_long_value(&self) -> bool {
        self.long_commands > 0
    }

    /// Takes over a buffer that already contains the first command, preceded by room for the header.
    pub(super) fn adopt(&mut self, entry: BytesMut) {
        debug_assert!(self.buf.is_empty());
        self.buf = entry;
        self.commands = 1;
    }

    /// Commands collected so far.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.commands as usize
    }

    /// Whether there is no command yet.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// The likely address of the next command, for prefetching.
    #[inline]
    #[must_use]
    pub fn tail(&self) -> *const u8 {
        self.buf.as_ptr().wrapping_add(self.buf.len())
    }

    /// Length of the entry so far, in bytes; 0 when it is empty.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.buf.len()
    }

    /// The entry so far. The spans that [`BatchBuilder::push`] has returned since the last entry point into it.
    #[must_use]
    pub fn built(&self) -> &[u8] {
        &self.buf
    }

    /// As [`BatchBuilder::built`], for changing an argument in place.
    pub fn built_mut(&mut self) -> &mut [u8] {
        &mut self.buf
    }

    /// Forgets the commands collected so far.
    #[inline]
    pub fn clear(&mut self) {
        if self.has_long_value() {
            *self = Self::new();
        }
        self.buf.clear();
        self.commands = 0;
    }

    /// Frees the memory that large entries have needed, unless an entry is being built.
    pub fn shrink(&mut self) {
        if self.buf.is_empty() && self.block_bytes as usize > 2 * BLOCK_BYTES {
            *self = Self::new();
        }
    }

    /// Frees all memory, unless an entry is being built.
    pub fn release(&mut self) {
        if self.buf.is_empty() {
            *self = Self::new();
        }
    }

    /// Completes the entry with its stamp and semantics version, and leaves the builder empty for the next one.
    #[must_use]
    #[inline]
    pub fn finish(&mut self, stamp: Stamp, semantics: u16) -> Bytes {
        if self.buf.is_empty() {
            self.start(0);
        }
        let header = Header {
            stamp,
            semantics,
            commands: std::mem::take(&mut self.commands),
        };
        let written = codec::encode_into_slice(&header, &mut self.buf[..HEADER_BYTES]);
        assert_eq!(written, Ok(HEADER_BYTES), "the header has one length");
        if self.has_long_value() {
            return self.finish_long();
        }
        self.block_bytes = u32::try_from(self.buf.capacity()).unwrap_or(0);
        let entry = self.buf.split().freeze();
        if entry.len() > REUSED_ENTRY_BYTES_MAX {
            self.buf = BytesMut::new();
            self.block_bytes = expected_bytes(entry.len(), header.commands);
        }
        entry
    }

    #[inline(never)]
    fn finish_long(&mut self) -> Bytes {
        let built = std::mem::take(self);
        let mut entry = Vec::from(built.buf);
        self.expected_long_bytes = expected_bytes(entry.len(), built.long_commands);
        entry.shrink_to(entry.len() + SLACK_BYTES_MAX);
        entry.into()
    }

    /// Makes room for the header; it is written when the stamp is known.
    fn start(&mut self, bytes_expected: usize) {
        let bytes = HEADER_BYTES + bytes_expected;
        // The previous entry has usually been dropped by now. Reuse its memory, which is still in the CPU cache. The
        // memory after it is cold, and using it would evict other data.
        let _ = self.buf.try_reclaim(self.block_bytes as usize);
        if self.buf.capacity() < bytes {
            let is_after_large = self.buf.capacity() == 0 && bytes > BLOCK_BYTES / 4;
            let expected = if is_after_large {
                self.block_bytes as usize
            } else {
                0
            };
            self.buf.reserve(bytes.max(BLOCK_BYTES).max(expected));
        }
        self.buf.extend_from_slice(&[0; HEADER_BYTES]);
    }
}

/// How much to reserve after a large entry with this many commands.
fn expected_bytes(entry_bytes: usize, commands: u32) -> u32 {
    let bytes = entry_bytes + entry_bytes / 8;
    match commands > 1 && bytes <= EXPECTED_ENTRY_BYTES_MAX {
        true => bytes as u32,
        false => 0,
    }
}

/// The longest LEB128 number that a command holds: a length of 32 bits.
const VARINT_BYTES_MAX: usize = 5;

/// Short arguments are copied with fixed-size moves of this many bytes. The excess is overwritten later.
const SLACK_BYTES: usize = 16;

/// An upper bound on a command's encoded size, plus slack for moves that write past its end.
#[inline(always)]
fn room_bytes(spans: &[EntrySpan]) -> usize {
    let numbers = (spans.len() + 2) * VARINT_BYTES_MAX;
    let bytes: usize = spans.iter().map(length).sum();
    bytes + numbers + SLACK_BYTES
}

/// Writes a LEB128 number and returns the address after it.
///
/// # Safety
/// There must be room for [`VARINT_BYTES_MAX`] bytes.
#[inline(always)]
unsafe fn put_varint(into: *mut u8, number: usize) -> *mut u8 {
    if number < 0x80 {
        into.write(number as u8);
        return into.add(1);
    }
    put_long_varint(into, number)
}

#[cold]
unsafe fn put_long_varint(mut into: *mut u8, mut number: usize) -> *mut u8 {
    while number >= 0x80 {
        into.write(number as u8 | 0x80);
        into = into.add(1);
        number >>= 7;
    }
    into.write(number as u8);
    into.add(1)
}

/// Copies a fixed number of bytes.
///
/// # Safety
/// [`SLACK_BYTES`] must be readable at `from` and writable at `into`.
#[inline(always)]
unsafe fn put_some(into: *mut u8, from: *const u8) {
    let bytes = from.cast::<[u8; SLACK_BYTES]>().read_unaligned();
    into.cast::<[u8; SLACK_BYTES]>().write_unaligned(bytes);
}

/// Copies an argument. Most are short, and a few overlapping moves are cheaper than a call to `memcpy`.
///
/// # Safety
/// `into` must have room for the argument and [`SLACK_BYTES`] more, and `readable` bytes must be readable from the
/// start of `arg`.
#[inline(always)]
unsafe fn put(into: *mut u8, arg: &[u8], readable: usize) {
    let (from, len) = (arg.as_ptr(), arg.len());
    if len <= SLACK_BYTES && readable >= SLACK_BYTES {
        return put_some(into, from);
    }
    if !(SLACK_BYTES..=4 * SLACK_BYTES).contains(&len) {
        return match ringfort_copy::is_long(arg) {
            true => put_long(into, arg),
            false => std::ptr::copy_nonoverlapping(from, into, len),
        };
    }
    put_some(into, from);
    if len > 2 * SLACK_BYTES {
        let before = len - 2 * SLACK_BYTES;
        put_some(into.add(SLACK_BYTES), from.add(SLACK_BYTES));
        put_some(into.add(before), from.add(before));
    }
    let last = len - SLACK_BYTES;
    put_some(into.add(last), from.add(last));
}

/// # Safety
/// `into` must have room for the argument.
#[inline(never)]
unsafe fn put_long(mut into: *mut u8, arg: &[u8]) {
    for piece in ringfort_copy::pieces(arg, into) {
        std::ptr::copy_nonoverlapping(piece.as_ptr(), into, piece.len());
        into = into.add(piece.len());
    }
}
