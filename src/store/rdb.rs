//! The RDB object encoding of one value, as used by DUMP, RESTORE, snapshots and moves between groups. Knows nothing of
//! files or commands.
//!
//! A value is a type byte followed by a body of lengths and strings (`wire`). Redis 8.2 writes RDB version 12. This
//! module reads everything that its RESTORE accepts, and Redis 8.2 reads everything written here, except values that
//! use features of Redis 8.6 and 8.8. All input is validated: sizes before anything is allocated, and packed layouts
//! element by element.

mod array;
mod bloom;
mod cbor;
mod containers;
mod crc64;
mod decode;
mod encode;
mod file;
mod flagged;
mod functions;
mod json;
mod legacy;
mod lzf;
mod module;
mod newer;
mod older;
mod output;
mod record;
mod stream;
mod streamed;
#[cfg(test)]
mod tests;
mod timed_hash;
mod vectors;
mod wire;

pub use bloom::{bloom_header, BloomHeader};
pub use containers::reads_module;
pub use crc64::{crc64, RunningCrc64};
pub use decode::{decode_value, Decoding};
pub use encode::{encode_value, Form};
pub use file::{RdbWriter, FLAGS_FIELD, INDEX_FIELD};
pub use flagged::{dump_flagged, restore_flagged, without_flags};
pub use functions::{dump_functions, restore_functions, BadFunctions};
pub use module::ModuleId;
pub use newer::{decode_template_hash, template_id};
pub use older::{for_older_redis, for_older_replica};
pub use output::Sink;
pub use record::{put_access, put_record, short_string, write_record, KeyRecord, KeyRecords};
pub use streamed::StreamedRecords;
pub use timed_hash::expiry_of_valkey;
pub use wire::{put_len, BadFormat};

use std::borrow::Cow;

use super::listpack::Listpack;
use super::{Limits, Value, ValueRef};

/// The RDB version of Redis 8.2, which has hash field expiry and vector sets.
const VERSION: u16 = 12;
/// The RDB version of Redis 8.6.
const VERSION_OF_8_6: u16 = 13;
/// The RDB version of Redis 8.8. Later ones are in [`newer`].
const VERSION_OF_8_8: u16 = 14;
/// The RDB version of Redis 7.2. Nodes without the newer features write it, and reject newer versions.
const VERSION_OF_OLD_NODES: u16 = 11;
/// The RDB version of Redis 7.0. Its layouts of strings, lists, hashes, sorted sets and integer sets are still current.
const VERSION_OF_7_0: u16 = 10;
/// The version and checksum at the end of a DUMP payload.
const FOOTER_BYTES: usize = 2 + 8;

/// Type bytes of the format.
pub mod kind {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    pub const ZSET_2: u8 = 5;
    /// A module value. The module's ID follows.
    pub const MODULE: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_QUICKLIST: u8 = 14;
    pub const STREAM: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    pub const LIST_QUICKLIST_2: u8 = 18;
    pub const STREAM_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_3: u8 = 21;
    /// Only from Valkey 9: a hash with field expiry.
    pub const HASH_OF_VALKEY: u8 = 22;
    pub const HASH_TIMED: u8 = 24;
    pub const HASH_LISTPACK_TIMED: u8 = 25;
    /// Since Redis 8.6: adds the producers' idempotent IDs.
    pub const STREAM_4: u8 = 26;
    /// Since Redis 8.8: adds the entries that consumers have released.
    pub const STREAM_5: u8 = 27;
    /// Since Redis 8.8.
    pub const ARRAY: u8 = 28;
    /// Since Redis 8.10: hashes that share their field names. Files have the `REF` forms, which only name the template.
    pub const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub const HASH_TEMPLATE_ARRAY: u8 = 31;
    pub const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
    /// A Ringfort extension, in [`super::Form::Exact`] only: a list that is one listpack. Redis writes such a list as a
    /// quicklist of one node, and chooses the encoding again on load.
    pub const LIST_LISTPACK: u8 = 200;
    /// A Ringfort extension, in [`super::Form::Exact`] only: a blob that holds a compressed string.
    pub const STRING_COMPRESSED: u8 = 210;
    /// A Ringfort extension, in [`super::Form::Exact`] only, since semantics version 11: a stream's metadata version as
    /// a little-endian u32, and then the stream with its own type byte.
    pub const STREAM_VERSIONED: u8 = 211;
    /// A Ringfort extension, in DUMP payloads only, since semantics version 12: memcached flags as a little-endian u64, and then
    /// a string with its own type byte.
    pub const STRING_FLAGGED: u8 = 212;
}

/// Containers of a quicklist's nodes.
mod node {
    pub const PLAIN: usize = 1;
    pub const PACKED: usize = 2;
}

/// Why RESTORE refuses a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("DUMP payload version or checksum are wrong")]
    VersionOrChecksum,
    #[error("Bad data format")]
    BadFormat,
    #[error("Bad data format: unknown value type {kind} of RDB version {version}")]
    UnknownType { kind: u8, version: u16 },
}

impl From<BadFormat> for RestoreError {
    fn from(_: BadFormat) -> Self {
        Self::BadFormat
    }
}

/// The payload that DUMP returns: the value, the RDB version, and a CRC-64 of both. With `is_old`, it is written as by
/// nodes that support neither streams, vector sets nor hash field expiry.
pub fn dump(value: ValueRef<'_>, is_old: bool) -> Vec<u8> {
    let mut out = Vec::new();
    encode_value(value, Form::Dump, &mut out);
    let version = version(is_old).max(version_of(&out));
    seal(&mut out, version);
    out
}

fn version(is_old: bool) -> u16 {
    match is_old {
        true => VERSION_OF_OLD_NODES,
        false => VERSION,
    }
}

/// Turns a value's type byte and body, as stored in an RDB file, into a DUMP payload. Uses the lowest version that has
/// the type, so that older servers can read it too.
pub fn seal_value(out: &mut Vec<u8>) {
    seal(out, version_of(out));
}

/// The lowest RDB version that has the type of an encoded value.
fn version_of(value: &[u8]) -> u16 {
    match value.first() {
        Some(&(kind::STREAM_5 | kind::ARRAY)) => VERSION_OF_8_8,
        Some(&kind::STREAM_4) => VERSION_OF_8_6,
        Some(&(kind::MODULE | kind::HASH_TIMED | kind::HASH_LISTPACK_TIMED)) => VERSION,
        Some(&(kind::SET_LISTPACK | kind::STREAM_3)) => VERSION_OF_OLD_NODES,
        _ => VERSION_OF_7_0,
    }
}

/// Decodes a value's type byte and body, if it is a string.
pub fn string_in(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut reader = wire::Reader::new(value);
    match reader.byte() {
        Ok(kind::STRING) => reader.string().ok(),
        _ => None,
    }
}

fn listpack(reader: &mut wire::Reader<'_>) -> Result<Listpack, BadFormat> {
    Listpack::from_bytes(&reader.string()?).map_err(|_| BadFormat)
}

/// Appends the version and the checksum.
fn seal(out: &mut Vec<u8>, version: u16) {
    out.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64::crc64(out);
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// Validates a payload's version and checksum, and returns the bytes before them and the version.
fn checked(payload: &[u8], version_max: u16) -> Result<(&[u8], u16), RestoreError> {
    let split = payload.len().checked_sub(FOOTER_BYTES);
    let (value, footer) = payload.split_at(split.ok_or(RestoreError::VersionOrChecksum)?);
    let mut footer = wire::Reader::new(footer);
    let version = footer.u16().map_err(|_| RestoreError::VersionOrChecksum)?;
    let checksum = footer.u64().map_err(|_| RestoreError::VersionOrChecksum)?;
    // Redis 8.10 omits the checksum in the RESTORE commands that it sends to its replicas.
    let may_omit = version > VERSION_OF_8_8 && version < newer::VERSION_OF_VALKEY_9;
    let is_intact =
        || may_omit && checksum == 0 || checksum == crc64::crc64(&payload[..payload.len() - 8]);
    match version <= version_max && is_intact() {
        true => Ok((value, version)),
        false => Err(RestoreError::VersionOrChecksum),
    }
}

/// Decodes a DUMP payload of any version whose value type is known, choosing the value's encoding according to `limits`.
pub fn restore_any(payload: &[u8], limits: &Limits) -> Result<Value, RestoreError> {
    match checked(payload, u16::MAX)? {
        (value, ..=VERSION_OF_8_8) => Ok(decode_value(value, Decoding::Natural(limits))?),
        (value, version) => newer::decode_newer(value, version, limits),
    }
}

/// Like [`restore_any`], but refuses the versions that nodes before entry semantics 11 refuse. For `is_old`, see [`dump`].
pub fn restore(payload: &[u8], limits: &Limits, is_old: bool) -> Result<Value, RestoreError> {
    let version_max = match is_old {
        true => VERSION_OF_OLD_NODES,
        false => VERSION_OF_8_8,
    };
    let (value, _) = checked(payload, version_max)?;
    match decode_value(value, Decoding::Natural(limits)) {
        Ok(Value::Hash(hash)) if is_old && hash.next_deadline().is_some() => {
            Err(RestoreError::BadFormat)
        }
        value => value.map_err(|_| RestoreError::BadFormat),
    }
}
