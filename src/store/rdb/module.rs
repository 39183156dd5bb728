//! The encoding that Redis and Valkey use for the values of modules. Knows nothing of value types.
//!
//! ```text
//! type byte 7 | id: nine letters of six bits, then ten bits of version | fields | 0
//! field         tag: 2 unsigned, 4 double, 5 string | value
//! ```

use std::borrow::Cow;

use super::kind;
use super::wire::{put_blob, put_len, BadFormat, Reader};

const END: usize = 0;
const NUMBER: usize = 2;
const DOUBLE: usize = 4;
const STRING: usize = 5;

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// The name of a module's type and the version of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId(pub u64);

impl ModuleId {
    pub(super) const fn new(name: &[u8; 9], version: u64) -> Self {
        let (mut id, mut at) = (0, 0);
        while at < name.len() {
            let mut code = 0;
            while LETTERS[code] != name[at] {
                code += 1;
            }
            (id, at) = (id << 6 | code as u64, at + 1);
        }
        Self(id << VERSION_BITS | version)
    }

    /// The id at the start of a value's body.
    pub fn of_body(body: &[u8]) -> Option<Self> {
        read_id(&mut Reader::new(body)).ok()
    }

    pub fn name(self) -> String {
        let code = |at: u32| self.0 >> (VERSION_BITS + 6 * (8 - at)) & 63;
        let letter = |at| char::from(LETTERS[code(at) as usize]);
        (0..9).map(letter).collect()
    }

    pub fn version(self) -> u64 {
        self.0 & ((1 << VERSION_BITS) - 1)
    }
}

/// Appends the type byte and the id.
pub(super) fn put_start(out: &mut Vec<u8>, id: ModuleId) {
    out.push(kind::MODULE);
    put_len(out, id.0 as usize);
}

pub(super) fn put_number(out: &mut Vec<u8>, number: usize) {
    put_len(out, NUMBER);
    put_len(out, number);
}

pub(super) fn put_double(out: &mut Vec<u8>, number: f64) {
    put_len(out, DOUBLE);
    out.extend_from_slice(&number.to_le_bytes());
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, STRING);
    put_blob(out, bytes);
}

/// Starts a string field. The caller appends its `len` bytes.
pub(super) fn put_bytes_start(out: &mut Vec<u8>, len: usize) {
    put_len(out, STRING);
    put_len(out, len);
}

pub(super) fn put_end(out: &mut Vec<u8>) {
    put_len(out, END);
}

pub(super) fn read_id(reader: &mut Reader<'_>) -> Result<ModuleId, BadFormat> {
    Ok(ModuleId(reader.len()? as u64))
}

pub(super) fn number(reader: &mut Reader<'_>) -> Result<usize, BadFormat> {
    tag(reader, NUMBER)?;
    reader.len()
}

pub(super) fn double(reader: &mut Reader<'_>) -> Result<f64, BadFormat> {
    tag(reader, DOUBLE)?;
    reader.double()
}

pub(super) fn string<'a>(reader: &mut Reader<'a>) -> Result<Cow<'a, [u8]>, BadFormat> {
    tag(reader, STRING)?;
    reader.string()
}

pub(super) fn string_in_pieces(
    reader: &mut Reader<'_>,
    piece_bytes: usize,
) -> Result<Vec<Vec<u8>>, BadFormat> {
    tag(reader, STRING)?;
    reader.string_in_pieces(piece_bytes)
}

pub(super) fn end(reader: &mut Reader<'_>) -> Result<(), BadFormat> {
    tag(reader, END)
}

fn tag(reader: &mut Reader<'_>, expected: usize) -> Result<(), BadFormat> {
    match reader.len()? == expected {
        true => Ok(()),
        false => Err(BadFormat),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_holds_the_name_and_the_version() {
        assert_eq!(ModuleId::new(b"vectorset", 0).0, 0xBDE7_2DA2_BB1E_B400);
        let id = ModuleId::new(b"MBbloom--", 4);
        assert_eq!((id.name().as_str(), id.version()), ("MBbloom--", 4));
    }
}
