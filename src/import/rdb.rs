//! Streams an RDB file (Redis 2.6 and later) from disk or a socket, key by key, in memory that does
//! not grow with the file.

mod hash_of_valkey;
mod shape;
#[cfg(test)]
mod tests;

use std::io::Read;

use ringfort_store::rdb::{kind, reads_module, string_in, ModuleId};

use crate::source::{ByteSource, SourceError};
use crate::tally::shown;
use shape::{OpenValue, ValueBytes, ValueRead};

/// What stands before the keys and between them, instead of the type of a value.
mod mark {
    /// Valkey alone: slots that were just being moved in.
    pub const SLOTS_COMING: u8 = 243;
    /// The same number in Redis since 8.6: what modules have noted of the next key.
    pub const KEY_NOTES: u8 = 243;
    pub const SLOT_SIZES: u8 = 244;
    pub const LIBRARY: u8 = 245;
    pub const MODULE_DATA: u8 = 247;
    pub const IDLE_SECONDS: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const FIELD: u8 = 250;
    pub const SIZES: u8 = 251;
    pub const DEADLINE_MS: u8 = 252;
    pub const DEADLINE_SECONDS: u8 = 253;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// Since this version a checksum stands at the end.
const WITH_CHECKSUM: u32 = 5;
/// Of the bytes of a value that are taken at once, where it can be divided.
pub(crate) const PART_BYTES: usize = 16 << 20;

/// Why a file cannot be read, and where.
#[derive(Debug, thiserror::Error)]
#[error("damaged or unknown at byte {offset}: {problem}")]
pub struct RdbError {
    pub offset: u64,
    pub problem: RdbProblem,
}

#[derive(Debug, thiserror::Error)]
pub enum RdbProblem {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("not a Redis or Valkey dump (invalid RDB header)")]
    NoRdb,
    #[error("expected a length, found {0}")]
    NoLength(u8),
    #[error(
        "the key '{key}' has a value of type {kind}, which neither Redis 8.8 nor Valkey 9.1 writes"
    )]
    UnknownType { key: String, kind: u8 },
    #[error("a name is longer than 512 MiB")]
    NameTooLong,
    #[error("cannot decompress a string")]
    Packed,
    #[error("malformed module data")]
    Module,
    #[error("malformed array")]
    Array,
    #[error("checksum mismatch: stored {there:016x}, computed {counted:016x}")]
    Checksum { there: u64, counted: u64 },
}

/// One thing of a dump.
#[derive(Debug, PartialEq, Eq)]
pub enum RdbItem<'a> {
    Key(RdbKey<'a>),
    /// The next part of the last key's value, as a value of the same type: its elements belong behind those that came before.
    More(RdbValue<'a>),
    /// The code of a library of functions.
    Library(&'a [u8]),
    /// What the server noted of itself: a name and its value.
    Field(&'a [u8], &'a [u8]),
    /// What a module keeps beside its keys; it is passed over.
    ModuleData(&'a str),
    /// Slots that were being moved in when the file was written: their keys are not all there.
    SlotsComing(u64, u64),
}

/// A key, with the first part of its value or all of it.
#[derive(Debug, PartialEq, Eq)]
pub struct RdbKey<'a> {
    pub database: u64,
    pub key: &'a [u8],
    /// In Unix time.
    pub deadline_ms: Option<i64>,
    pub idle_seconds: Option<u64>,
    pub frequency: Option<u8>,
    /// What memcached's protocol keeps with a string. No file of Redis has it.
    pub item_flags: u64,
    pub value: RdbValue<'a>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum RdbValue<'a> {
    /// Type byte and body, as in the payload of DUMP. `goes_on`: [`RdbItem::More`] follows.
    Whole { bytes: &'a [u8], goes_on: bool },
    /// Too long for any request.
    TooLong,
    /// A value without elements, which earlier versions have left behind by mistake. No key may hold it.
    Empty,
    /// Of a module, by its name, that nobody here knows.
    OfModule(&'a str),
}

/// Reads one dump.
pub struct RdbReader<R> {
    source: ByteSource<R>,
    version: u32,
    is_of_valkey: bool,
    is_at_end: bool,
    has_checksum: bool,
    found: Found,
    database: u64,
    deadline_ms: Option<i64>,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
    key: Vec<u8>,
    field: Vec<u8>,
    value: ValueBytes,
    scratch: ValueBytes,
    open: Option<OpenValue>,
    part_bytes: usize,
}

impl<R: Read> RdbReader<R> {
    /// Reads what stands before everything else.
    ///
    /// # Errors
    /// When it is no dump.
    pub fn begin(from: R) -> Result<Self, RdbError> {
        Self::begin_with(ByteSource::new(from))
    }

    /// # Errors
    /// When it is no dump.
    pub fn begin_with(mut source: ByteSource<R>) -> Result<Self, RdbError> {
        let offset = source.taken();
        source.begin_checksum();
        let begun = begin(&mut source);
        let (version, is_of_valkey) = begun.map_err(|problem| RdbError { offset, problem })?;
        Ok(Self {
            source,
            version,
            is_of_valkey,
            is_at_end: false,
            has_checksum: false,
            found: Found::Field,
            database: 0,
            deadline_ms: None,
            idle_seconds: None,
            frequency: None,
            key: Vec::new(),
            field: Vec::new(),
            value: ValueBytes::default(),
            scratch: ValueBytes::default(),
            open: None,
            part_bytes: PART_BYTES,
        })
    }

    /// The version of the format; those of Valkey begin at 80.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Whether a checksum stood at the end, and was right.
    pub fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// How many bytes were taken of the stream.
    pub fn taken(&self) -> u64 {
        self.source.taken()
    }

    /// The stream behind the dump.
    pub fn into_source(self) -> ByteSource<R> {
        self.source
    }

    /// Goes to the next thing; false at the end.
    ///
    /// # Errors
    /// When the file is damaged, ends too early or holds what nobody knows. There is nothing to be had behind that.
    pub fn advance(&mut self) -> Result<bool, RdbError> {
        if self.is_at_end {
            return Ok(false);
        }
        let begin = self.source.taken();
        match self.find() {
            Ok(found) => {
                self.found = found;
                Ok(!self.is_at_end)
            }
            Err(problem) => {
                self.is_at_end = true;
                let offset = match &problem {
                    RdbProblem::UnknownType { .. } | RdbProblem::Checksum { .. } => begin,
                    _ => self.source.taken(),
                };
                Err(RdbError { offset, problem })
            }
        }
    }

    /// Where [`advance`](Self::advance) has gone to.
    pub fn item(&self) -> RdbItem<'_> {
        match &self.found {
            Found::Key(value) => RdbItem::Key(RdbKey {
                database: self.database,
                key: &self.key,
                deadline_ms: self.deadline_ms,
                idle_seconds: self.idle_seconds,
                frequency: self.frequency,
                item_flags: 0,
                value: self.show_value(value),
            }),
            Found::More(value) => RdbItem::More(self.show_value(value)),
            Found::Library => RdbItem::Library(&self.key),
            Found::Field => RdbItem::Field(&self.key, &self.field),
            Found::ModuleData(name) => RdbItem::ModuleData(name),
            Found::SlotsComing(first, last) => RdbItem::SlotsComing(*first, *last),
        }
    }

    fn show_value<'a>(&'a self, found: &'a ValueFound) -> RdbValue<'a> {
        match (found, self.value.get()) {
            (ValueFound::Empty, _) => RdbValue::Empty,
            (ValueFound::OfModule(name), _) => RdbValue::OfModule(name),
            (ValueFound::Whole, None) => RdbValue::TooLong,
            (ValueFound::Whole, Some(bytes)) => RdbValue::Whole {
                bytes,
                goes_on: self.open.is_some(),
            },
        }
    }

    fn find(&mut self) -> Result<Found, RdbProblem> {
        self.value.clear();
        if let Some(open) = self.open.take() {
            let read = shape::read_on(&mut self.source, open, self.part_bytes, &mut self.value)?;
            return Ok(Found::More(self.note(read)));
        }
        (self.deadline_ms, self.idle_seconds, self.frequency) = (None, None, None);
        loop {
            let mark = self.source.byte()?;
            match mark {
                mark::DEADLINE_MS => {
                    self.deadline_ms = Some(i64::from_le_bytes(self.source.array()?));
                }
                mark::DEADLINE_SECONDS => {
                    let seconds = i32::from_le_bytes(self.source.array()?);
                    self.deadline_ms = Some(i64::from(seconds) * 1000);
                }
                mark::IDLE_SECONDS => self.idle_seconds = Some(self.length()?),
                mark::FREQUENCY => self.frequency = Some(self.source.byte()?),
                mark::DATABASE => self.database = self.length()?,
                mark::SIZES => {
                    self.length()?;
                    self.length()?;
                }
                mark::SLOT_SIZES => {
                    for _ in 0..3 {
                        self.length()?;
                    }
                }
                mark::LIBRARY => {
                    self.name()?;
                    return Ok(Found::Library);
                }
                mark::FIELD => {
                    self.name()?;
                    self.field.clear();
                    read_string(&mut self.source, &mut self.scratch, &mut self.field)?;
                    return Ok(Found::Field);
                }
                mark::MODULE_DATA => return self.module_data(),
                mark::SLOTS_COMING if self.is_of_valkey => return self.slots_coming(),
                mark::KEY_NOTES => self.pass_over_notes()?,
                mark::END => {
                    self.end()?;
                    return Ok(Found::Field);
                }
                kind => {
                    self.name()?;
                    let value = self.read_value(kind)?;
                    return Ok(Found::Key(value));
                }
            }
        }
    }

    fn read_value(&mut self, kind: u8) -> Result<ValueFound, RdbProblem> {
        if self.is_of_valkey && kind == hash_of_valkey::KIND {
            let is_empty = hash_of_valkey::read(&mut self.source, &mut self.value)?;
            return Ok(match is_empty {
                true => ValueFound::Empty,
                false => ValueFound::Whole,
            });
        }
        let read = shape::read_value(&mut self.source, kind, self.part_bytes, &mut self.value)?;
        let read = read.ok_or_else(|| RdbProblem::UnknownType {
            key: shown(&self.key),
            kind,
        })?;
        if kind == kind::MODULE {
            let id = self
                .value
                .get()
                .and_then(|value| ModuleId::of_body(&value[1..]));
            if let Some(id) = id.filter(|&id| !reads_module(id)) {
                return Ok(ValueFound::OfModule(id.name()));
            }
        }
        Ok(self.note(read))
    }

    fn note(&mut self, read: ValueRead) -> ValueFound {
        match read {
            ValueRead::Whole => ValueFound::Whole,
            ValueRead::Empty => ValueFound::Empty,
            ValueRead::Begun(open) => {
                self.open = Some(open);
                ValueFound::Whole
            }
        }
    }

    fn length(&mut self) -> Result<u64, RdbProblem> {
        self.scratch.clear();
        shape::length(&mut self.source, &mut self.scratch)
    }

    /// A string into `key`: most are plain.
    fn name(&mut self) -> Result<(), RdbProblem> {
        self.key.clear();
        read_string(&mut self.source, &mut self.scratch, &mut self.key)
    }

    fn module_data(&mut self) -> Result<Found, RdbProblem> {
        let id = self.length()?;
        self.scratch.clear();
        shape::module_parts(&mut self.source, &mut self.scratch)?;
        Ok(Found::ModuleData(ModuleId(id).name()))
    }

    /// Each of them has a name of four bytes.
    fn pass_over_notes(&mut self) -> Result<(), RdbProblem> {
        for _ in 0..self.length()? {
            self.source.skip(4)?;
            self.scratch.clear();
            shape::module_parts(&mut self.source, &mut self.scratch)?;
        }
        Ok(())
    }

    fn slots_coming(&mut self) -> Result<Found, RdbProblem> {
        self.name()?;
        let (mut first, mut last) = (u64::MAX, 0);
        for _ in 0..self.length()? {
            first = self.length()?.min(first);
            last = self.length()?.max(last);
        }
        Ok(Found::SlotsComing(first, last))
    }

    fn end(&mut self) -> Result<(), RdbProblem> {
        self.is_at_end = true;
        let counted = self.source.end_checksum();
        if self.version < WITH_CHECKSUM {
            return Ok(());
        }
        let there = u64::from_le_bytes(self.source.array()?);
        // A server that is told to write none leaves zeros.
        self.has_checksum = there != 0;
        match there == counted || there == 0 {
            true => Ok(()),
            false => Err(RdbProblem::Checksum { there, counted }),
        }
    }
}

/// What was found; the bytes lie in the reader.
enum Found {
    Key(ValueFound),
    More(ValueFound),
    Library,
    Field,
    ModuleData(String),
    SlotsComing(u64, u64),
}

enum ValueFound {
    Whole,
    Empty,
    OfModule(String),
}

/// The version, and whether it is one of Valkey.
fn begin<R: Read>(source: &mut ByteSource<R>) -> Result<(u32, bool), RdbProblem> {
    let head: [u8; 9] = source.array().map_err(|error| match error {
        SourceError::Ended => RdbProblem::NoRdb,
        error => error.into(),
    })?;
    let (digits, is_of_valkey) = match (head.strip_prefix(b"REDIS"), head.strip_prefix(b"VALKEY")) {
        (Some(digits), _) => (digits, false),
        (_, Some(digits)) => (digits, true),
        _ => return Err(RdbProblem::NoRdb),
    };
    let digits = std::str::from_utf8(digits).ok();
    let version = digits.and_then(|digits| digits.parse().ok());
    match version {
        Some(version @ 1..) => Ok((version, is_of_valkey)),
        _ => Err(RdbProblem::NoRdb),
    }
}

/// Appends a string as it is meant: numbers as text, and unpacked.
fn read_string<R: Read>(
    source: &mut ByteSource<R>,
    scratch: &mut ValueBytes,
    out: &mut Vec<u8>,
) -> Result<(), RdbProblem> {
    scratch.clear();
    shape::string_value(source, scratch)?;
    let string = scratch.get().ok_or(RdbProblem::NameTooLong)?;
    let string = string_in(string).ok_or(RdbProblem::Packed)?;
    out.extend_from_slice(&string);
    Ok(())
}
