//! The encodings of group ids and map versions. Formats from before semantics version 10 have 16 bits for them, so a
//! value that fits keeps that form.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

/// Stands in place of the value, which follows as a u32. No earlier release uses it as an id or a version.
const ESCAPE: u16 = 0xFFFD;

/// The bits of a group id.
pub const ID_BITS: u32 = 28;

fn narrow(value: u32) -> Option<u16> {
    u16::try_from(value).ok().filter(|it| *it != ESCAPE)
}

/// Appends a value in two or six bytes, little-endian.
#[inline]
pub fn put(out: &mut Vec<u8>, value: u32) {
    out.extend(narrow(value).unwrap_or(ESCAPE).to_le_bytes());
    if narrow(value).is_none() {
        out.extend(value.to_le_bytes());
    }
}

/// Takes what [`put`] has appended. `None` if it is truncated.
#[inline]
pub fn take(bytes: &mut &[u8]) -> Option<u32> {
    let (first, rest) = bytes.split_first_chunk()?;
    let (value, rest) = match u16::from_le_bytes(*first) {
        ESCAPE => rest
            .split_first_chunk()
            .map(|it| (u32::from_le_bytes(*it.0), it.1))?,
        value => (value.into(), rest),
    };
    *bytes = rest;
    Some(value)
}

/// For headers of a fixed size, which have a 16-bit id, and a byte for a kind followed by an unused one. The kind keeps
/// four of the latter 16 bits, and the id's high bits get the others. Returns the two fields.
#[inline]
#[must_use]
pub fn pack(id: u32, kind: u8) -> ([u8; 2], [u8; 2]) {
    debug_assert!(id >> ID_BITS == 0 && kind < 16);
    let high = ((id >> 16) as u16) << 4 | u16::from(kind);
    ((id as u16).to_le_bytes(), high.to_le_bytes())
}

/// The inverse of [`pack`].
#[inline]
#[must_use]
pub fn unpack(id: [u8; 2], kind: [u8; 2]) -> (u32, u8) {
    let [low, high] = [id, kind].map(|it| u32::from(u16::from_le_bytes(it)));
    (high >> 4 << 16 | low, kind[0] & 15)
}

/// [`put`] for `bincode`.
pub(crate) fn encode(value: &u32, encoder: &mut impl Encoder) -> Result<(), EncodeError> {
    match narrow(*value) {
        Some(value) => value.encode(encoder),
        None => (ESCAPE, value).encode(encoder),
    }
}

/// [`take`] for `bincode`.
pub(crate) fn decode(decoder: &mut impl Decoder) -> Result<u32, DecodeError> {
    match u16::decode(decoder)? {
        ESCAPE => u32::decode(decoder),
        value => Ok(value.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec, GroupId};

    #[test]
    fn values_of_earlier_releases_keep_their_bytes() {
        for value in [0_u16, 1, 16_384, 32_768, 65_534, 65_535] {
            assert_eq!(codec::encode(&GroupId(value.into())), codec::encode(&value));
            assert_eq!(pack(value.into(), 3), (value.to_le_bytes(), [3, 0]));
        }
    }

    #[test]
    fn every_value_is_read_back() {
        for value in (65_530..65_540).chain([0, 1 << 24, (1 << ID_BITS) - 1]) {
            let mut bytes = vec![codec::FORMAT_VERSION];
            put(&mut bytes, value);
            assert_eq!(codec::decode(&bytes), Ok(GroupId(value)));
            assert_eq!(codec::encode(&GroupId(value)).unwrap(), bytes);
            assert_eq!(take(&mut &bytes[1..]), Some(value));
            assert_eq!(take(&mut &bytes[1..bytes.len() - 1]), None);
            let (id, kind) = pack(value, 2);
            assert_eq!(unpack(id, kind), (value, 2));
        }
    }
}
