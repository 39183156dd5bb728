//! Streams an RDB file (Redis 2.6 and later) from disk or a socket, key by key, in memory that does
//! not grow with the file.

mod hash_of_valkey;
mod search_indexes;
mod shape;
mod templates;
#[cfg(test)]
mod tests;

use std::io::Read;

use ringfort_store::rdb::{kind, reads_module, string_in, ModuleId, FLAGS_FIELD, INDEX_FIELD};

use crate::source::{ByteSource, SourceError};
use crate::tally::shown;
use shape::{OpenValue, ValueBytes, ValueRead};
use templates::Templates;

pub use search_indexes::RdbIndex;

/// Opcodes that appear before and between the keys, in place of a value's type byte.
mod mark {
    /// Since Redis 8.10: the field names that several hashes share.
    pub const HASH_TEMPLATE: u8 = 242;
    /// Valkey only: slots that were being imported.
    pub const SLOTS_COMING: u8 = 243;
    /// The same opcode in Redis since 8.6: module metadata for the next key.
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

/// Since this version, the file ends with a checksum.
const WITH_CHECKSUM: u32 = 5;
/// The approximate size of one part of a value that can be split.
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
        "the key '{key}' has a value of type {kind}, which neither Redis 8.10 nor Valkey 9.1 writes"
    )]
    UnknownType { key: String, kind: u8 },
    #[error("a name is longer than 512 MiB")]
    NameTooLong,
    #[error("cannot decompress a string")]
    Packed,
    #[error("malformed module data")]
    Module,
    #[error("malformed auxiliary field")]
    Field,
    #[error("malformed array")]
    Array,
    #[error("a hash template is missing or malformed")]
    Template,
    #[error("checksum mismatch: stored {there:016x}, computed {counted:016x}")]
    Checksum { there: u64, counted: u64 },
}

/// One item of a dump.
#[derive(Debug, PartialEq, Eq)]
pub enum RdbItem<'a> {
    Key(RdbKey<'a>),
    /// The next part of the previous key's value, encoded as a value of the same type. Its elements follow the earlier
    /// ones.
    More(RdbValue<'a>),
    /// The code of a function library.
    Library(&'a [u8]),
    /// An auxiliary field of the server: a name and its value.
    Field(&'a [u8], &'a [u8]),
    /// The name of a module whose auxiliary data is skipped.
    ModuleData(&'a str),
    SearchIndexes(&'a [RdbIndex]),
    /// Slots that were being imported when the file was written. Some of their keys may be missing.
    SlotsComing(u64, u64),
}

/// A key, with the first part of its value or all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbKey<'a> {
    pub database: u64,
    pub key: &'a [u8],
    /// In Unix time.
    pub deadline_ms: Option<i64>,
    pub idle_seconds: Option<u64>,
    pub frequency: Option<u8>,
    /// The memcached client flags of a string. Only ringfort's files have them.
    pub item_flags: u64,
    /// Whether it has module metadata, which is skipped, without which Redis would refuse to load it.
    pub needs_module: bool,
    pub value: RdbValue<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbValue<'a> {
    /// The type byte and body, as in a DUMP payload. With `goes_on`, [`RdbItem::More`] follows.
    Whole { bytes: &'a [u8], goes_on: bool },
    /// Too long for any request.
    TooLong,
    /// A value without elements, which earlier versions wrote by mistake. No key may hold it.
    Empty,
    /// A value of an unsupported module, with the module's name.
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
    item_flags: u64,
    needs_module: bool,
    key: Vec<u8>,
    field: Vec<u8>,
    value: ValueBytes,
    scratch: ValueBytes,
    templates: Templates,
    open: Option<OpenValue>,
    part_bytes: usize,
}

impl<R: Read> RdbReader<R> {
    /// Reads the file header.
    ///
    /// # Errors
    /// If the input is not a dump.
    pub fn begin(from: R) -> Result<Self, RdbError> {
        Self::begin_with(ByteSource::new(from))
    }

    /// # Errors
    /// If the input is not a dump.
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
            item_flags: 0,
            needs_module: false,
            key: Vec::new(),
            field: Vec::new(),
            value: ValueBytes::default(),
            scratch: ValueBytes::default(),
            templates: Templates::default(),
            open: None,
            part_bytes: PART_BYTES,
        })
    }

    /// The version of the format; those of Valkey begin at 80.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Whether the file ended with a valid checksum.
    pub fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// The number of bytes consumed from the stream.
    pub fn taken(&self) -> u64 {
        self.source.taken()
    }

    /// The rest of the stream after the dump.
    pub fn into_source(self) -> ByteSource<R> {
        self.source
    }

    /// Advances to the next item. Returns false at the end.
    ///
    /// # Errors
    /// If the file is corrupt, is truncated or has unknown contents. Nothing more can be read after that.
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

    /// The item that [`advance`](Self::advance) has moved to.
    pub fn item(&self) -> RdbItem<'_> {
        match &self.found {
            Found::Key(value) => RdbItem::Key(RdbKey {
                database: self.database,
                key: &self.key,
                deadline_ms: self.deadline_ms,
                idle_seconds: self.idle_seconds,
                frequency: self.frequency,
                item_flags: self.item_flags,
                needs_module: self.needs_module,
                value: self.show_value(value),
            }),
            Found::More(value) => RdbItem::More(self.show_value(value)),
            Found::Library => RdbItem::Library(&self.key),
            Found::Field => RdbItem::Field(&self.key, &self.field),
            Found::ModuleData(name) => RdbItem::ModuleData(name),
            Found::SearchIndexes(indexes) => RdbItem::SearchIndexes(indexes),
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
        (self.item_flags, self.needs_module) = (0, false);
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
                    if self.key == INDEX_FIELD {
                        return own_index(&self.field).ok_or(RdbProblem::Field);
                    }
                    if self.key != FLAGS_FIELD {
                        return Ok(Found::Field);
                    }
                    let flags = String::from_utf8_lossy(&self.field).parse();
                    self.item_flags = flags.map_err(|_| RdbProblem::Field)?;
                }
                mark::MODULE_DATA => {
                    if let Some(found) = self.module_data()? {
                        return Ok(found);
                    }
                }
                mark::SLOTS_COMING if self.is_of_valkey => return self.slots_coming(),
                mark::HASH_TEMPLATE if !self.is_of_valkey => {
                    self.templates.add(&mut self.source)?
                }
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
        let (source, value) = (&mut self.source, &mut self.value);
        let read = match (kind, self.is_of_valkey) {
            (kind::HASH_OF_VALKEY, true) => match hash_of_valkey::read(source, value)? {
                true => Some(ValueRead::Empty),
                false => Some(ValueRead::Whole),
            },
            // Redis' later types have other meanings in Valkey.
            (kind::HASH_OF_VALKEY.., true) => None,
            (kind::HASH_TEMPLATE_LISTPACK_REF | kind::HASH_TEMPLATE_ARRAY_REF, _) => {
                self.templates.read_hash(source, kind, value)?;
                Some(ValueRead::Whole)
            }
            _ => shape::read_value(source, kind, self.part_bytes, value)?,
        };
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

    /// Reads a string into `key`.
    fn name(&mut self) -> Result<(), RdbProblem> {
        self.key.clear();
        read_string(&mut self.source, &mut self.scratch, &mut self.key)
    }

    /// `None` if the data has only numbers, such as a count of 0. Modules write those even if they were never used.
    fn module_data(&mut self) -> Result<Option<Found>, RdbProblem> {
        let id = ModuleId(self.length()?);
        if id.name() == search_indexes::MODULE {
            let indexes = search_indexes::read(&mut self.source, id.version())?;
            return Ok(Some(Found::SearchIndexes(indexes)));
        }
        self.scratch.clear();
        let has_strings = shape::module_parts(&mut self.source, &mut self.scratch)?;
        Ok(has_strings.then(|| Found::ModuleData(id.name())))
    }

    /// Skips a key's module metadata. Each entry starts with four bytes that name its class and hold its flags.
    fn pass_over_notes(&mut self) -> Result<(), RdbProblem> {
        const MAY_BE_IGNORED: u32 = 1;
        for _ in 0..self.length()? {
            self.needs_module |= u32::from_le_bytes(self.source.array()?) & MAY_BE_IGNORED == 0;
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
        // A server with checksums disabled writes zeros.
        self.has_checksum = there != 0;
        match there == counted || there == 0 {
            true => Ok(()),
            false => Err(RdbProblem::Checksum { there, counted }),
        }
    }
}

/// The kind of the current item. Its bytes are stored in the reader.
enum Found {
    Key(ValueFound),
    More(ValueFound),
    Library,
    Field,
    ModuleData(String),
    SearchIndexes(Vec<RdbIndex>),
    SlotsComing(u64, u64),
}

enum ValueFound {
    Whole,
    Empty,
    OfModule(String),
}

/// Reads the header, and returns the version and whether it is a Valkey file.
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

/// Decodes the value of an [`INDEX_FIELD`].
fn own_index(value: &[u8]) -> Option<Found> {
    let (mut source, mut scratch) = (ByteSource::new(value), ValueBytes::default());
    let mut words = Vec::new();
    while !source.peek().ok()?.is_empty() {
        let mut word = Vec::new();
        read_string(&mut source, &mut scratch, &mut word).ok()?;
        words.push(word);
    }
    let (database, command) = words.split_first()?;
    let database = std::str::from_utf8(database).ok()?.parse().ok()?;
    let creates = matches!(&command.first()?[..], b"FT.CREATE" | b"FT.ALIASADD");
    creates.then(|| Found::SearchIndexes(vec![RdbIndex::Command(database, command.into())]))
}

/// Appends a decoded string: integers as text, and compressed strings decompressed.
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
