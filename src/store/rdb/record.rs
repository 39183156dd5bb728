//! The record of one key in a snapshot or in a move between groups: its database, expiry time, key, and value in its
//! exact encoding.
//!
//! ```text
//! database: length | parts: u8 | deadline: u64 ms, if parts has 1 | item flags: u64, if it has 2
//! | version: u32, if it has 4 (from semantics version 6 on) | key: string | value: type byte, body
//! ```
//!
//! From semantics version 6 on, a snapshot's record may be preceded by `0xFF | access history: 5 bytes`. No length
//! starts with that byte.

use std::borrow::Cow;
use std::io::{self, Read};

use super::decode::{read_elements, read_value, Decoding};
use super::encode::{encode_value, Form};
use super::kind;
use super::wire::{put_blob, put_len, BadFormat, Reader};
use crate::entry::{KeyMarks, INLINE_MAX};
use crate::{AccessHistory, StrRef, Timestamp, Value, ValueRef};

/// A key as [`KeyRecords`] reads it.
#[derive(Debug)]
pub struct KeyRecord {
    pub database: u16,
    pub key: Vec<u8>,
    pub deadline: Option<Timestamp>,
    /// See [`KeyMarks`].
    pub item_flags: u64,
    pub version: u32,
    pub access: Option<AccessHistory>,
    pub value: Value,
}

/// The flags of a record's optional parts.
const DEADLINE: u8 = 1;
const ITEM_FLAGS: u8 = 2;
const VERSION: u8 = 4;

const ACCESS_PREFIX: u8 = 0xFF;

/// Appends the access history of the key whose record follows.
#[inline]
pub fn put_access(access: Option<AccessHistory>, out: &mut Vec<u8>) {
    if let Some(access) = access {
        out.push(ACCESS_PREFIX);
        out.extend_from_slice(&access.to_bytes());
    }
}

fn read_access(reader: &mut Reader<'_>) -> Result<Option<AccessHistory>, BadFormat> {
    if !reader.skip(ACCESS_PREFIX) {
        return Ok(None);
    }
    let bytes = reader.take(AccessHistory::BYTES)?.try_into();
    Ok(Some(AccessHistory::from_bytes(
        bytes.map_err(|_| BadFormat)?,
    )))
}

/// Appends one key; an [`Encode`](crate::Encode).
pub fn put_record(
    database: u16,
    key: &[u8],
    marks: KeyMarks,
    value: ValueRef<'_>,
    out: &mut Vec<u8>,
) {
    put_len(out, usize::from(database));
    let deadline = if marks.deadline.is_some() {
        DEADLINE
    } else {
        0
    };
    let item_flags = if marks.item_flags != 0 { ITEM_FLAGS } else { 0 };
    let version = if marks.version != 0 { VERSION } else { 0 };
    out.push(deadline | item_flags | version);
    if let Some(Timestamp(ms)) = marks.deadline {
        out.extend_from_slice(&ms.to_le_bytes());
    }
    if marks.item_flags != 0 {
        out.extend_from_slice(&marks.item_flags.to_le_bytes());
    }
    if marks.version != 0 {
        out.extend_from_slice(&marks.version.to_le_bytes());
    }
    put_blob(out, key);
    encode_value(value, Form::Exact, out);
}

/// Iterates over the records that [`put_record`] wrote. Ends after the first error.
pub struct KeyRecords<'a> {
    reader: Option<Reader<'a>>,
}

impl<'a> KeyRecords<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            reader: Some(Reader::new(bytes)),
        }
    }
}

impl KeyRecords<'_> {
    /// Passes the next key to `show`, without copying a string value. Returns `None` after the last key.
    pub fn show_next<R>(
        &mut self,
        show: impl FnOnce(u16, &[u8], KeyMarks, ValueRef<'_>) -> R,
    ) -> Option<Result<R, BadFormat>> {
        let reader = self.reader.as_mut().filter(|reader| !reader.is_at_end())?;
        let shown = show_record(reader, show);
        if shown.is_err() {
            self.reader = None;
        }
        Some(shown)
    }
}

impl Iterator for KeyRecords<'_> {
    type Item = Result<KeyRecord, BadFormat>;

    fn next(&mut self) -> Option<Self::Item> {
        let reader = self.reader.as_mut().filter(|reader| !reader.is_at_end())?;
        let record = read_record(reader);
        if record.is_err() {
            self.reader = None;
        }
        Some(record)
    }
}

/// Like [`KeyRecords`], for records that are read in pieces. Its buffer is at most a few times the largest record.
pub struct StreamedRecords<R> {
    /// `None` once it is exhausted.
    input: Option<R>,
    buffer: Vec<u8>,
    /// Where the next record begins in the buffer.
    at: usize,
    piece_bytes: usize,
}

impl<R: Read> StreamedRecords<R> {
    pub fn new(input: R, piece_bytes: usize) -> Self {
        Self {
            input: Some(input),
            buffer: Vec::new(),
            at: 0,
            piece_bytes: piece_bytes.max(1),
        }
    }

    /// Reads enough that a large record is decoded in vain only a few times.
    fn read_more(&mut self, mut input: R) -> io::Result<()> {
        self.buffer.drain(..std::mem::take(&mut self.at));
        let wanted = self.piece_bytes.max(3 * self.buffer.len());
        self.buffer.shrink_to(self.buffer.len() + wanted);
        let read = input
            .by_ref()
            .take(wanted as u64)
            .read_to_end(&mut self.buffer);
        self.input = (read.inspect_err(|_| self.buffer.clear())? == wanted).then_some(input);
        Ok(())
    }
}

impl<R: Read> Iterator for StreamedRecords<R> {
    type Item = io::Result<Result<KeyRecord, BadFormat>>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let mut reader = Reader::new(&self.buffer[self.at..]);
            let record = (!reader.is_at_end()).then(|| read_record(&mut reader));
            let is_valid = matches!(record, Some(Ok(_)));
            // Records have no length, so only the bytes that follow prove that one is whole.
            let Some(input) = self.input.take_if(|_| !is_valid || reader.is_at_end()) else {
                self.at = self.buffer.len() - if is_valid { reader.left() } else { 0 };
                return record.map(Ok);
            };
            drop(record);
            if let Err(error) = self.read_more(input) {
                return Some(Err(error));
            }
        }
    }
}

/// The expiry time and value of the first record that [`put_record`] wrote, without a copy. `None` unless the value is
/// a string short enough to be stored inline, and has no memcached flags.
pub fn short_string(bytes: &[u8]) -> Option<(Option<Timestamp>, Cow<'_, [u8]>)> {
    let mut reader = Reader::new(bytes);
    let (_, marks, _) = read_head(&mut reader).ok()?;
    let kind = reader.byte().ok()?;
    let string = (kind == kind::STRING).then(|| reader.string().ok())??;
    let is_plain = string.len() <= INLINE_MAX && marks.item_flags == 0;
    is_plain.then_some((marks.deadline, string))
}

fn show_record<R>(
    reader: &mut Reader<'_>,
    show: impl FnOnce(u16, &[u8], KeyMarks, ValueRef<'_>) -> R,
) -> Result<R, BadFormat> {
    read_access(reader)?;
    let (database, marks, key) = read_head(reader)?;
    match reader.byte()? {
        kind::STRING => {
            let string = reader.string()?;
            let value = ValueRef::Str(StrRef::Bytes(&string));
            Ok(show(database, &key, marks, value))
        }
        kind => {
            let value = read_elements(kind, reader, Decoding::Exact)?;
            Ok(show(database, &key, marks, value.as_value_ref()))
        }
    }
}

fn read_record(reader: &mut Reader<'_>) -> Result<KeyRecord, BadFormat> {
    let access = read_access(reader)?;
    let (database, marks, key) = read_head(reader)?;
    Ok(KeyRecord {
        access,
        database,
        key: key.into_owned(),
        deadline: marks.deadline,
        item_flags: marks.item_flags,
        version: marks.version,
        value: read_value(reader, Decoding::Exact)?,
    })
}

/// The fields that precede the value.
type Head<'a> = (u16, KeyMarks, Cow<'a, [u8]>);

fn read_head<'a>(reader: &mut Reader<'a>) -> Result<Head<'a>, BadFormat> {
    let database = u16::try_from(reader.len()?).map_err(|_| BadFormat)?;
    let parts = reader.byte()?;
    if parts & !(DEADLINE | ITEM_FLAGS | VERSION) != 0 {
        return Err(BadFormat);
    }
    let has = |part| parts & part != 0;
    let marks = KeyMarks {
        deadline: (has(DEADLINE).then(|| reader.u64().map(Timestamp))).transpose()?,
        item_flags: (has(ITEM_FLAGS).then(|| reader.u64()))
            .transpose()?
            .unwrap_or(0),
        version: match has(VERSION) {
            true => u32::from_le_bytes(reader.take(4)?.try_into().map_err(|_| BadFormat)?),
            false => 0,
        },
    };
    Ok((database, marks, reader.string()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records() -> Vec<u8> {
        let mut bytes = Vec::new();
        for length in [0, 1, 300, 5, 70_000, 2] {
            let (key, value) = (length.to_string(), vec![b'v'; length]);
            let value = ValueRef::Str(StrRef::Bytes(&value));
            put_record(3, key.as_bytes(), KeyMarks::default(), value, &mut bytes);
        }
        bytes
    }

    #[test]
    fn streamed_records_are_the_same_for_any_piece_size_and_truncation() {
        let bytes = records();
        let shown = |record: Result<KeyRecord, BadFormat>| format!("{record:?}");
        for end in [0, 1, 20, 400, bytes.len() - 1, bytes.len()] {
            let whole = Vec::from_iter(KeyRecords::new(&bytes[..end]).map(shown));
            for piece_bytes in (1..40).chain([bytes.len(), 1 << 20]) {
                let streamed = StreamedRecords::new(&bytes[..end], piece_bytes);
                assert!(Vec::from_iter(streamed.map(|it| shown(it.unwrap()))) == whole);
            }
        }
    }

    #[test]
    fn a_failed_read_is_not_taken_for_the_end() {
        struct Failing;
        impl Read for Failing {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::Other.into())
            }
        }
        let bytes = records();
        let streamed = StreamedRecords::new(bytes.chain(Failing), 16);
        assert!(streamed.last().unwrap().is_err());
    }
}
