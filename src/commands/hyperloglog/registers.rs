//! A HyperLogLog as bytes: a header, then 16,384 registers in one of two encodings. Knows no keys.
//!
//! ```text
//! "HYLL" | encoding: 0 dense, 1 sparse | 3 bytes, unused | 8 bytes, little-endian: the last estimate | registers
//! ```
//!
//! The highest bit of the cached estimate is set if the registers have changed since. Dense registers are 6 bits each,
//! packed least significant bit first. [`super::sparse`] describes the sparse encoding.

use ringfort_store::{murmur64a, EditedStr};

use super::super::CommandError;
use super::sparse::{self, CutRun, RunPlace};
use super::{CORRUPTED, NOT_ONE};

/// Redis' seed.
const HASH_SEED: u64 = 0xADC8_3B19;

pub const REGISTERS: usize = 1 << INDEX_BITS;
/// Bits of an element's hash that choose its register.
const INDEX_BITS: u32 = 14;
pub const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * REGISTER_BITS / 8;
/// No run takes more than two bytes.
const SPARSE_BYTES_MAX: usize = HEADER_BYTES + 2 * REGISTERS;
const REGISTER_BITS: usize = 6;
const REGISTER_MAX: u16 = (1 << REGISTER_BITS) - 1;

const MAGIC: &[u8] = b"HYLL";
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The offset of the cached estimate, and of the byte whose highest bit marks it as stale.
const ESTIMATE_AT: usize = 8;
const OUTDATED_AT: usize = 15;
const OUTDATED: u8 = 0x80;

/// All registers, one per byte.
pub type Registers = [u8; REGISTERS];

/// An empty HyperLogLog.
pub fn empty() -> Vec<u8> {
    let mut bytes = Vec::new();
    begin(&mut bytes);
    bytes
}

/// Writes an empty HyperLogLog into an empty buffer.
pub fn begin(bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(MAGIC);
    bytes.resize(HEADER_BYTES, 0);
    bytes[ENCODING_AT] = SPARSE;
    let mut zeros = CutRun::default();
    sparse::push_zeros(&mut zeros, REGISTERS);
    bytes.extend_from_slice(zeros.as_bytes());
}

/// # Errors
/// If the string is not a HyperLogLog, or is longer than any valid one.
pub fn check(bytes: &[u8]) -> Result<(), CommandError> {
    if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
        return Err(NOT_ONE);
    }
    match bytes[ENCODING_AT] {
        DENSE if bytes.len() == DENSE_BYTES => Ok(()),
        SPARSE if bytes.len() <= SPARSE_BYTES_MAX => Ok(()),
        SPARSE => Err(CORRUPTED),
        _ => Err(NOT_ONE),
    }
}

pub fn is_dense(bytes: &[u8]) -> bool {
    bytes[ENCODING_AT] == DENSE
}

/// The cached estimate, unless it is stale.
pub fn known_estimate(bytes: &[u8]) -> Option<u64> {
    let estimate = bytes[ESTIMATE_AT..HEADER_BYTES].try_into();
    let is_outdated = bytes[OUTDATED_AT] & OUTDATED != 0;
    (!is_outdated).then(|| u64::from_le_bytes(estimate.expect("eight bytes")))
}

/// Marks the cached estimate as stale.
pub fn outdate_estimate(bytes: &mut [u8]) {
    bytes[OUTDATED_AT] |= OUTDATED;
}

/// An element's register, and the minimum value of that register once the element is added.
pub fn place_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, HASH_SEED);
    // The number of zeros before the first 1, plus one. The sentinel bit bounds the count.
    let rest = (hash >> INDEX_BITS) | 1 << (u64::BITS - INDEX_BITS);
    let value = rest.trailing_zeros() as u8 + 1;
    (hash as usize % REGISTERS, value)
}

/// Calls `visit` with each value, and the number of consecutive registers that have it.
///
/// # Errors
/// If the bytes hold the wrong number of registers.
pub fn for_each(bytes: &[u8], mut visit: impl FnMut(u8, usize)) -> Result<(), CommandError> {
    if !is_dense(bytes) {
        return sparse::for_each(bytes, visit);
    }
    for four in bytes[HEADER_BYTES..].chunks_exact(3) {
        let bits = u32::from_le_bytes([four[0], four[1], four[2], 0]);
        for register in 0..4 {
            let value = bits >> (register * REGISTER_BITS) & u32::from(REGISTER_MAX);
            visit(value as u8, 1);
        }
    }
    Ok(())
}

/// Raises each register to its value in `bytes`.
///
/// # Errors
/// As [`for_each`].
pub fn merge(registers: &mut Registers, bytes: &[u8]) -> Result<(), CommandError> {
    let mut at = 0;
    for_each(bytes, |value, count| {
        if value > 0 {
            let run = &mut registers[at..at + count];
            run.iter_mut().for_each(|seen| *seen = value.max(*seen));
        }
        at += count;
    })
}

/// Raises one register to `value`; returns false if it is already that high. Converts a sparse encoding to dense if it
/// would exceed `sparse_bytes_max`. For `from`, see [`sparse::raise`].
///
/// # Errors
/// If the encoding is corrupt.
pub fn raise(
    bytes: &mut EditedStr,
    register: usize,
    value: u8,
    sparse_bytes_max: usize,
    from: &mut RunPlace,
) -> Result<bool, CommandError> {
    if !is_dense(bytes) {
        match sparse::raise(bytes, register, value, sparse_bytes_max, from)? {
            sparse::RaisedRegister::Yes => return Ok(true),
            sparse::RaisedRegister::No => return Ok(false),
            sparse::RaisedRegister::Full => make_dense(bytes.as_vec())?,
        }
    }
    Ok(raise_dense(bytes, register, value))
}

fn raise_dense(bytes: &mut [u8], register: usize, value: u8) -> bool {
    let (at, shift) = (
        HEADER_BYTES + register * REGISTER_BITS / 8,
        register * REGISTER_BITS % 8,
    );
    // The last register ends with the last byte.
    let next = bytes.get(at + 1).copied().unwrap_or(0);
    let both = u16::from_le_bytes([bytes[at], next]);
    if both >> shift & REGISTER_MAX >= u16::from(value) {
        return false;
    }
    let both = both & !(REGISTER_MAX << shift) | u16::from(value) << shift;
    let [low, high] = both.to_le_bytes();
    bytes[at] = low;
    if let Some(next) = bytes.get_mut(at + 1) {
        *next = high;
    }
    true
}

/// # Errors
/// If the encoding is corrupt, in which case the bytes are unchanged.
pub fn make_dense(bytes: &mut Vec<u8>) -> Result<(), CommandError> {
    if is_dense(bytes) {
        return Ok(());
    }
    let mut dense = bytes[..HEADER_BYTES].to_vec();
    dense.resize(DENSE_BYTES, 0);
    dense[ENCODING_AT] = DENSE;
    let mut at = 0;
    for_each(bytes, |value, count| {
        if value > 0 {
            (at..at + count).for_each(|register| {
                raise_dense(&mut dense, register, value);
            });
        }
        at += count;
    })?;
    *bytes = dense;
    Ok(())
}
