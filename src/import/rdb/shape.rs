//! The layout of each value type in an RDB file, so that a value can be copied without decoding it.

use std::io::Read;

use ringfort_store::rdb::{kind, put_len};

use super::RdbProblem;
use crate::source::{ByteSource, SourceError};

/// The first byte of a length, or its top bits.
const LENGTH_14_BITS: u8 = 0x40;
const LENGTH_32_BITS: u8 = 0x80;
const LENGTH_64_BITS: u8 = 0x81;
/// The string is an integer, or compressed.
const ENCODED: u8 = 0xC0;
const ENCODED_LZF: u8 = 0xC3;

/// A longer value fits in no request. This is the maximum string size plus its header.
const VALUE_BYTES_MAX: usize = (512 << 20) + 16;

/// A value as stored in the file, type byte first. A value that is too long is discarded.
#[derive(Debug, Default)]
pub struct ValueBytes {
    bytes: Vec<u8>,
    is_too_long: bool,
}

impl ValueBytes {
    /// `None` if the value is too long.
    pub fn get(&self) -> Option<&[u8]> {
        (!self.is_too_long).then_some(&self.bytes)
    }

    /// Resets the buffer, and frees the excess capacity that a large value left.
    pub fn clear(&mut self) {
        const KEPT_BYTES: usize = 1 << 20;
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.is_too_long = false;
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Marks the value as too long and discards it.
    pub(super) fn give_up(&mut self) {
        self.bytes.clear();
        self.is_too_long = true;
    }

    fn has_room(&mut self, len: u64) -> bool {
        if len > (VALUE_BYTES_MAX - self.bytes.len().min(VALUE_BYTES_MAX)) as u64 {
            self.give_up();
        }
        !self.is_too_long
    }

    #[inline]
    pub(super) fn push(&mut self, byte: u8) {
        if !self.is_too_long {
            self.bytes.push(byte);
        }
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) {
        if self.has_room(bytes.len() as u64) {
            self.bytes.extend_from_slice(bytes);
        }
    }

    #[inline]
    fn copy<R: Read>(&mut self, from: &mut ByteSource<R>, len: u64) -> Result<(), SourceError> {
        match self.has_room(len) {
            true => from.copy(len, &mut self.bytes),
            false => from.skip(len),
        }
    }

    /// Writes an element count in place of the bytes in `at`, which may be empty.
    pub(super) fn put_count(&mut self, at: std::ops::Range<usize>, count: u64) {
        if !self.is_too_long {
            let mut bytes = Vec::new();
            put_len(&mut bytes, count as usize);
            self.bytes.splice(at, bytes);
        }
    }
}

/// The components of one element of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Piece {
    Text,
    Length,
    /// This many raw bytes.
    Bytes(u64),
    /// A score as text, with a one-byte length of which some values are special markers.
    TextScore,
    ArrayValue,
}

/// For a type stored as a count followed by elements: the size of the header before the count, and the components of
/// each element.
fn elements(kind: u8) -> Option<(usize, &'static [Piece])> {
    use Piece::{ArrayValue, Bytes, Length, Text, TextScore};
    Some(match kind {
        kind::LIST | kind::SET | kind::LIST_QUICKLIST => (0, &[Text]),
        kind::HASH => (0, &[Text, Text]),
        kind::ZSET => (0, &[Text, TextScore]),
        kind::ZSET_2 => (0, &[Text, Bytes(8)]),
        kind::LIST_QUICKLIST_2 => (0, &[Length, Text]),
        kind::ARRAY => (0, &[Length, ArrayValue]),
        kind::HASH_TIMED => (8, &[Length, Text, Text]),
        _ => return None,
    })
}

/// A value whose elements have not all been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenValue {
    kind: u8,
    /// The header between the type byte and the element count, and its size.
    head: ([u8; 8], usize),
    pieces: &'static [Piece],
    left: u64,
}

/// What was read of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueRead {
    Whole,
    /// An empty value, which earlier versions wrote by mistake.
    Empty,
    /// More parts follow.
    Begun(OpenValue),
}

/// Appends the type byte and the value that follows it. For a collection, reads only about `part_bytes` at a time.
/// `None` if the type is unknown.
pub fn read_value<R: Read>(
    from: &mut ByteSource<R>,
    kind: u8,
    part_bytes: usize,
    out: &mut ValueBytes,
) -> Result<Option<ValueRead>, RdbProblem> {
    out.push(kind);
    if let Some((head_bytes, pieces)) = elements(kind) {
        let head: [u8; 8] = match head_bytes {
            0 => [0; 8],
            _ => from.array()?,
        };
        out.extend(&head[..head_bytes]);
        let count_at = out.len();
        let left = length(from, out)?;
        let count = count_at..out.len();
        if kind == kind::ARRAY {
            array_cursor(from, out)?;
        }
        if left == 0 {
            return Ok(Some(ValueRead::Empty));
        }
        let open = OpenValue {
            kind,
            head: (head, head_bytes),
            pieces,
            left,
        };
        return read_elements(from, open, count, part_bytes, out).map(Some);
    }
    match kind {
        kind::STRING
        | kind::HASH_ZIPMAP
        | kind::LIST_ZIPLIST
        | kind::SET_INTSET
        | kind::ZSET_ZIPLIST
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::ZSET_LISTPACK
        | kind::SET_LISTPACK => text(from, out)?,
        kind::HASH_LISTPACK_TIMED => {
            out.copy(from, 8)?;
            text(from, out)?;
        }
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            stream(from, kind, out)?;
        }
        kind::MODULE => {
            length(from, out)?;
            module_parts(from, out)?;
        }
        _ => return Ok(None),
    }
    Ok(Some(ValueRead::Whole))
}

/// Appends the next part of a value, encoded as a complete value.
pub fn read_on<R: Read>(
    from: &mut ByteSource<R>,
    open: OpenValue,
    part_bytes: usize,
    out: &mut ValueBytes,
) -> Result<ValueRead, RdbProblem> {
    out.push(open.kind);
    let (head, head_bytes) = open.head;
    out.extend(&head[..head_bytes]);
    let count_at = out.len();
    out.put_count(count_at..count_at, open.left);
    let count = count_at..out.len();
    if open.kind == kind::ARRAY {
        // Only the first part has the cursor.
        out.push(0);
    }
    read_elements(from, open, count, part_bytes, out)
}

/// `count` is the position of the element count in `out`, which is patched if not all elements fit.
fn read_elements<R: Read>(
    from: &mut ByteSource<R>,
    mut open: OpenValue,
    count: std::ops::Range<usize>,
    part_bytes: usize,
    out: &mut ValueBytes,
) -> Result<ValueRead, RdbProblem> {
    let of_all = open.left;
    while open.left > 0 {
        if out.len().saturating_sub(count.start) > part_bytes {
            out.put_count(count, of_all - open.left);
            return Ok(ValueRead::Begun(open));
        }
        for piece in open.pieces {
            match *piece {
                Piece::Text => text(from, out)?,
                Piece::Length => drop(length(from, out)?),
                Piece::Bytes(len) => out.copy(from, len)?,
                Piece::TextScore => text_score(from, out)?,
                Piece::ArrayValue => array_value(from, out)?,
            }
        }
        open.left -= 1;
    }
    Ok(ValueRead::Whole)
}

fn text_score<R: Read>(from: &mut ByteSource<R>, out: &mut ValueBytes) -> Result<(), RdbProblem> {
    let len = from.byte()?;
    out.push(len);
    // Lengths from 253 up mean NaN or an infinity.
    if len < 253 {
        out.copy(from, len.into())?;
    }
    Ok(())
}

/// Reads a length and appends it verbatim.
pub fn length<R: Read>(from: &mut ByteSource<R>, out: &mut ValueBytes) -> Result<u64, RdbProblem> {
    let first = from.byte()?;
    out.push(first);
    length_after(from, first, out)
}

fn length_after<R: Read>(
    from: &mut ByteSource<R>,
    first: u8,
    out: &mut ValueBytes,
) -> Result<u64, RdbProblem> {
    match first {
        0..LENGTH_14_BITS => Ok(first.into()),
        LENGTH_14_BITS..LENGTH_32_BITS => {
            let second = from.byte()?;
            out.push(second);
            Ok(u64::from(first & 0x3F) << 8 | u64::from(second))
        }
        LENGTH_32_BITS => {
            let bytes: [u8; 4] = from.array()?;
            out.extend(&bytes);
            Ok(u32::from_be_bytes(bytes).into())
        }
        LENGTH_64_BITS => {
            let bytes: [u8; 8] = from.array()?;
            out.extend(&bytes);
            Ok(u64::from_be_bytes(bytes))
        }
        _ => Err(RdbProblem::NoLength(first)),
    }
}

/// Appends a string verbatim, whether it is integer-encoded, compressed or plain.
pub fn text<R: Read>(from: &mut ByteSource<R>, out: &mut ValueBytes) -> Result<(), RdbProblem> {
    let first = from.byte()?;
    out.push(first);
    let len = match first {
        0..ENCODED => length_after(from, first, out)?,
        ENCODED..ENCODED_LZF => 1 << (first & 3),
        ENCODED_LZF => {
            let packed = length(from, out)?;
            length(from, out)?;
            packed
        }
        _ => return Err(RdbProblem::NoLength(first)),
    };
    Ok(out.copy(from, len)?)
}

/// Appends a string as a complete value, with its type byte.
pub fn string_value<R: Read>(
    from: &mut ByteSource<R>,
    out: &mut ValueBytes,
) -> Result<(), RdbProblem> {
    out.push(kind::STRING);
    text(from, out)
}

fn several<R: Read>(
    from: &mut ByteSource<R>,
    out: &mut ValueBytes,
    mut read: impl FnMut(&mut ByteSource<R>, &mut ValueBytes) -> Result<(), RdbProblem>,
) -> Result<(), RdbProblem> {
    for _ in 0..length(from, out)? {
        read(from, out)?;
    }
    Ok(())
}

fn lengths<R: Read>(
    from: &mut ByteSource<R>,
    count: usize,
    out: &mut ValueBytes,
) -> Result<(), RdbProblem> {
    for _ in 0..count {
        length(from, out)?;
    }
    Ok(())
}

/// Copies a stream: its nodes, its metadata, and its groups with their pending entries and consumers.
fn stream<R: Read>(
    from: &mut ByteSource<R>,
    kind: u8,
    out: &mut ValueBytes,
) -> Result<(), RdbProblem> {
    const ID_BYTES: u64 = 16;
    const TIME_BYTES: u64 = 8;
    let is_first_version = kind == kind::STREAM;
    several(from, out, |from, out| {
        text(from, out)?;
        text(from, out)
    })?;
    lengths(from, if is_first_version { 3 } else { 8 }, out)?;
    several(from, out, |from, out| {
        text(from, out)?;
        lengths(from, if is_first_version { 2 } else { 3 }, out)?;
        several(from, out, |from, out| {
            out.copy(from, ID_BYTES + TIME_BYTES)?;
            length(from, out).map(drop)
        })?;
        several(from, out, |from, out| {
            text(from, out)?;
            let times = if kind >= kind::STREAM_3 { 2 } else { 1 };
            out.copy(from, times * TIME_BYTES)?;
            several(from, out, |from, out| Ok(out.copy(from, ID_BYTES)?))
        })?;
        match kind {
            kind::STREAM_5 => several(from, out, |from, out| Ok(out.copy(from, ID_BYTES)?)),
            _ => Ok(()),
        }
    })?;
    match kind {
        kind::STREAM_4 | kind::STREAM_5 => producers(from, out),
        _ => Ok(()),
    }
}

/// Copies the idempotency state: the window's duration and size, each producer's ids with their entry ids, and two
/// counters.
fn producers<R: Read>(from: &mut ByteSource<R>, out: &mut ValueBytes) -> Result<(), RdbProblem> {
    lengths(from, 2, out)?;
    several(from, out, |from, out| {
        text(from, out)?;
        several(from, out, |from, out| {
            text(from, out)?;
            lengths(from, 2, out)
        })
    })?;
    lengths(from, 2, out)
}

/// The flag after an array's count, and the cursor if the flag says that there is one.
fn array_cursor<R: Read>(from: &mut ByteSource<R>, out: &mut ValueBytes) -> Result<(), RdbProblem> {
    match length(from, out)? {
        0 => Ok(()),
        1 => length(from, out).map(drop),
        _ => Err(RdbProblem::Array),
    }
}

/// A tag, and a string or a binary number.
fn array_value<R: Read>(from: &mut ByteSource<R>, out: &mut ValueBytes) -> Result<(), RdbProblem> {
    match length(from, out)? {
        0 | 3 => text(from, out)?,
        1 | 2 => out.copy(from, 8)?,
        _ => return Err(RdbProblem::Array),
    }
    Ok(())
}

/// Copies a module's data: tagged fields, up to an end marker. Returns whether any is a string.
pub fn module_parts<R: Read>(
    from: &mut ByteSource<R>,
    out: &mut ValueBytes,
) -> Result<bool, RdbProblem> {
    let mut has_strings = false;
    loop {
        match length(from, out)? {
            0 => return Ok(has_strings),
            1 | 2 => drop(length(from, out)?),
            3 => out.copy(from, 4)?,
            4 => out.copy(from, 8)?,
            5 => {
                text(from, out)?;
                has_strings = true;
            }
            _ => return Err(RdbProblem::Module),
        }
    }
}
