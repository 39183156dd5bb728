//! Writes a `dump.rdb`, the file that Redis loads at startup. Values are encoded as for DUMP.

use std::io::{self, Seek, Write};

use super::crc64::RunningCrc64;
use super::encode::{encode_value, Form};
use super::older::older_value;
use super::wire::{put_blob, put_len};
use super::{version_of, VERSION, VERSION_OF_7_0};
use crate::{Timestamp, ValueRef};

mod code {
    pub const FUNCTION: u8 = 245;
    pub const AUX: u8 = 250;
    pub const DEADLINE_MS: u8 = 252;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// The auxiliary field that holds the memcached flags of the next key. Redis ignores fields that it does not know.
pub const FLAGS_FIELD: &[u8] = b"ringfort-flags";
/// The auxiliary field of a search index or alias. Its value is a sequence of strings: the database, and the command that creates it.
pub const INDEX_FIELD: &[u8] = b"ringfort-index";

/// A `dump.rdb` that is being written.
pub struct RdbWriter<W> {
    out: W,
    /// The checksum of everything after the header.
    sum: RunningCrc64,
    /// The RDB version. It rises when a value needs a newer one.
    format: u16,
    /// The database of the last key.
    database: Option<u16>,
    piece: Vec<u8>,
    value: Vec<u8>,
    /// Whether the file is for Redis 7.0.
    is_older: bool,
}

impl<W: Write> RdbWriter<W> {
    /// `version` is the version of the writing program, recorded for information only.
    ///
    /// # Errors
    /// Returns the output's I/O errors, as do all methods of this type.
    pub fn new(out: W, version: &str) -> io::Result<Self> {
        Self::of_version(out, version, VERSION)
    }

    /// Like [`RdbWriter::new`], but for Redis 7.0 and later. Omits the expiry times of hash fields, and fails for module
    /// values (such as vector sets) and arrays.
    ///
    /// # Errors
    /// Returns the output's I/O errors.
    pub fn for_older(out: W, version: &str) -> io::Result<Self> {
        Self::of_version(out, version, VERSION_OF_7_0)
    }

    fn of_version(mut out: W, version: &str, format: u16) -> io::Result<Self> {
        out.write_all(&header(format))?;
        let mut file = Self {
            out,
            sum: RunningCrc64::default(),
            database: None,
            format,
            piece: Vec::new(),
            value: Vec::new(),
            is_older: format != VERSION,
        };
        file.field(b"ringfort-ver", version.as_bytes())?;
        Ok(file)
    }

    /// Writes an auxiliary field.
    pub fn field(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        self.piece.push(code::AUX);
        put_blob(&mut self.piece, name);
        put_blob(&mut self.piece, value);
        self.hand_out()
    }

    /// Writes a search index or an alias, in a form that only ringfort reads.
    pub fn index(&mut self, database: u16, command: &[Vec<u8>]) -> io::Result<()> {
        let mut value = Vec::new();
        put_blob(&mut value, database.to_string().as_bytes());
        command.iter().for_each(|word| put_blob(&mut value, word));
        self.field(INDEX_FIELD, &value)
    }

    /// Writes a function library. Call it before the first key.
    pub fn function(&mut self, code: &[u8]) -> io::Result<()> {
        self.piece.push(code::FUNCTION);
        put_blob(&mut self.piece, code);
        self.hand_out()
    }

    /// Writes a key. The keys of one database must be written consecutively.
    pub fn key(
        &mut self,
        database: u16,
        key: &[u8],
        deadline: Option<Timestamp>,
        value: ValueRef<'_>,
    ) -> io::Result<()> {
        self.value.clear();
        encode_value(value, Form::Dump, &mut self.value);
        if self.is_older {
            match older_value(&self.value) {
                Some(older) => self.value = older,
                None => {
                    let key = key.escape_ascii();
                    let text = format!("the key '{key}' has a type that needs Redis 8");
                    return Err(io::Error::other(text));
                }
            }
        }
        self.format = self.format.max(version_of(&self.value));
        if self.database != Some(database) {
            self.database = Some(database);
            self.piece.push(code::DATABASE);
            put_len(&mut self.piece, usize::from(database));
        }
        if let Some(Timestamp(ms)) = deadline {
            self.piece.push(code::DEADLINE_MS);
            self.piece.extend(ms.to_le_bytes());
        }
        // The key goes between the type byte and the rest of the value.
        self.piece.push(self.value[0]);
        put_blob(&mut self.piece, key);
        self.hand_out()?;
        self.sum.update(&self.value[1..]);
        self.out.write_all(&self.value[1..])
    }

    /// Finishes the file and returns the output. The header gets the final version, so that an older Redis rejects the
    /// file at once instead of failing at an unknown type.
    pub fn end(mut self) -> io::Result<W>
    where
        W: Seek,
    {
        self.piece.push(code::END);
        self.hand_out()?;
        let header = header(self.format);
        let sum = self.sum.finish_after(&header);
        self.out.write_all(&sum.to_le_bytes())?;
        self.out.rewind()?;
        self.out.write_all(&header)?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn hand_out(&mut self) -> io::Result<()> {
        self.sum.update(&self.piece);
        self.out.write_all(&self.piece)?;
        self.piece.clear();
        Ok(())
    }
}

fn header(format: u16) -> Vec<u8> {
    format!("REDIS{format:04}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StrRef;

    #[test]
    fn an_array_raises_the_version_or_is_refused_for_redis_7() {
        let mut array = crate::Array::default();
        array.set(1, b"x");
        let mut file = RdbWriter::new(io::Cursor::new(Vec::new()), "").unwrap();
        file.key(0, b"a", None, ValueRef::Array(&array)).unwrap();
        let bytes = file.end().unwrap().into_inner();
        let (body, sum) = bytes.split_at(bytes.len() - 8);
        assert_eq!((&body[..9], bytes.len()), (&header(14)[..], 44));
        assert_eq!(sum, super::super::crc64::crc64(body).to_le_bytes());
        let mut older = RdbWriter::for_older(Vec::new(), "").unwrap();
        assert!(older.key(0, b"a", None, ValueRef::Array(&array)).is_err());
    }

    /// These bytes were loaded by Redis 8.2.3.
    #[test]
    fn the_bytes_are_those_that_redis_loads() {
        let mut file = RdbWriter::new(io::Cursor::new(Vec::new()), "0.1").unwrap();
        file.key(0, b"a", None, ValueRef::Str(StrRef::Bytes(b"bc")))
            .unwrap();
        let at = Some(Timestamp(0x0102));
        file.key(0, b"n", at, ValueRef::Str(StrRef::Int(7)))
            .unwrap();
        file.key(3, b"a", None, ValueRef::Str(StrRef::Bytes(b"")))
            .unwrap();
        let bytes = file.end().unwrap().into_inner();
        let (body, sum) = bytes.split_at(bytes.len() - 8);
        let expected = b"REDIS0012\xfa\x0cringfort-ver\x030.1\xfe\x00\x00\x01a\x02bc\
            \xfc\x02\x01\0\0\0\0\0\0\x00\x01n\xc0\x07\xfe\x03\x00\x01a\x00\xff";
        assert_eq!(body, expected);
        assert_eq!(sum, super::super::crc64::crc64(body).to_le_bytes());
    }
}
