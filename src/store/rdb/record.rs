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

use super::decode::{read_elements, read_value, Decoding};
use super::encode::{put_value, Form};
use super::kind;
use super::output::{Output, Sink};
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
    Ok(Some(AccessHistory::from_bytes(reader.array()?)))
}

/// Appends one key; an [`Encode`](crate::Encode).
pub fn put_record(
    database: u16,
    key: &[u8],
    marks: KeyMarks,
    value: ValueRef<'_>,
    out: &mut Vec<u8>,
) {
    put_head(database, key, marks, out);
    put_value(value, Form::Exact, &mut Output::whole(out));
}

/// Passes the bytes of [`put_record`] to `sink` in pieces.
pub fn write_record(database: u16, key: &[u8], marks: KeyMarks, value: ValueRef<'_>, sink: Sink) {
    let mut bytes = Vec::new();
    put_head(database, key, marks, &mut bytes);
    let mut out = Output::in_pieces(&mut bytes, sink);
    put_value(value, Form::Exact, &mut out);
    out.flush();
}

#[inline]
fn put_head(database: u16, key: &[u8], marks: KeyMarks, out: &mut Vec<u8>) {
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

pub(super) fn read_record(reader: &mut Reader<'_>) -> Result<KeyRecord, BadFormat> {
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
            true => reader.u32()?,
            false => 0,
        },
    };
    Ok((database, marks, reader.string()?))
}
