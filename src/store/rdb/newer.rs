//! The encodings of servers whose RDB version is above that of Redis 8.8: Valkey 9 and Redis 8.10. They are read as
//! ordinary values and never written.

use std::borrow::Cow;

use super::decode::{decode_value, hash_of, Decoding};
use super::timed_hash::read_hash_of_valkey;
use super::wire::{BadFormat, Reader};
use super::{kind, listpack, RestoreError};
use crate::{Limits, Value};

/// Valkey numbers its own versions from here on, and gives other meanings to the types after [`kind::STREAM_3`].
pub(super) const VERSION_OF_VALKEY_9: u16 = 80;

/// Decodes a value's type byte and body, which a server of this RDB version wrote.
pub(super) fn decode_newer(
    bytes: &[u8],
    version: u16,
    limits: &Limits,
) -> Result<Value, RestoreError> {
    let (decoding, mut reader) = (Decoding::Natural(limits), Reader::new(bytes));
    let hash = match (reader.byte()?, version >= VERSION_OF_VALKEY_9) {
        (kind::HASH_OF_VALKEY, true) => read_hash_of_valkey(&mut reader, decoding)?,
        (kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE_ARRAY, false) => {
            return Ok(decode_template_hash(bytes, limits)?)
        }
        (..=kind::STREAM_3, _) | (kind::HASH_TIMED..=kind::ARRAY, false) => {
            return Ok(decode_value(bytes, decoding)?)
        }
        (kind, _) => return Err(RestoreError::UnknownType { kind, version }),
    };
    match reader.is_at_end() && !hash.is_empty() {
        true => Ok(Value::Hash(hash)),
        false => Err(RestoreError::BadFormat),
    }
}

/// Decodes a hash that shares its field names with others in Redis 8.10:
///
/// ```text
/// type | 0, listpack of fields    | listpack of the template's id and the values   (HASH_TEMPLATE_LISTPACK)
///      | 1, count, field, field … | value, value …                                 (HASH_TEMPLATE_ARRAY)
/// ```
///
/// Either form of the fields goes with either type.
pub fn decode_template_hash(bytes: &[u8], limits: &Limits) -> Result<Value, BadFormat> {
    let reader = &mut Reader::new(bytes);
    let kind = reader.byte()?;
    let fields = match reader.len()? {
        0 => unpacked(reader, 0)?,
        1 => strings(reader.count(1)?, reader)?,
        _ => return Err(BadFormat),
    };
    let values = match kind {
        kind::HASH_TEMPLATE_LISTPACK => unpacked(reader, 1)?,
        _ => strings(fields.len(), reader)?,
    };
    if fields.is_empty() || fields.len() != values.len() || !reader.is_at_end() {
        return Err(BadFormat);
    }
    let pairs = fields.iter().zip(&values).map(|it| (&**it.0, &**it.1));
    hash_of(pairs, Decoding::Natural(limits)).map(Value::Hash)
}

/// The id at the start of a template hash's listpack, which is given as an encoded string.
pub fn template_id(values: &[u8]) -> Option<u64> {
    let values = listpack(&mut Reader::new(values)).ok()?;
    let id = values.iter().next()?.to_vec();
    std::str::from_utf8(&id).ok()?.parse().ok()
}

fn strings<'a>(count: usize, reader: &mut Reader<'a>) -> Result<Vec<Cow<'a, [u8]>>, BadFormat> {
    (0..count).map(|_| reader.string()).collect()
}

fn unpacked<'a>(reader: &mut Reader<'a>, skipped: usize) -> Result<Vec<Cow<'a, [u8]>>, BadFormat> {
    let packed = listpack(reader)?;
    let elements = packed.iter().skip(skipped);
    Ok(elements.map(|it| it.to_vec().into()).collect())
}

#[cfg(test)]
mod tests {
    use super::super::wire::put_blob;
    use super::super::{restore, restore_any, seal};
    use super::*;
    use crate::listpack::Listpack;

    fn packed(elements: &[&str]) -> Vec<u8> {
        let (mut listpack, mut out) = (Listpack::new(), Vec::new());
        (elements.iter()).for_each(|it| listpack.push_back(it.as_bytes()));
        put_blob(&mut out, listpack.as_bytes());
        out
    }

    fn sealed(body: &[u8], version: u16) -> Vec<u8> {
        let mut payload = body.to_vec();
        seal(&mut payload, version);
        payload
    }

    /// A hash as `field=value@expiry`, or the type of another value.
    fn restored(payload: &[u8]) -> Result<String, RestoreError> {
        let value = restore_any(payload, &Limits::default())?;
        let Value::Hash(hash) = &value else {
            return Ok(value.as_value_ref().type_name().into());
        };
        let fields = hash.iter().map(|(field, value)| {
            let at = hash.deadline(&field.to_vec());
            let at = at.map(|it| format!("@{}", it.0)).unwrap_or_default();
            let pair = [field.to_vec(), value.to_vec()].join(&b'=');
            String::from_utf8(pair).unwrap() + &at
        });
        Ok(fields.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_known_encoding_is_restored_whatever_its_version() {
        for version in [15, 16, 80, 81, u16::MAX] {
            let payload = sealed(b"\x00\x01a", version);
            assert_eq!(restored(&payload), Ok("string".into()));
            let at_older_nodes = restore(&payload, &Limits::default(), false);
            assert_eq!(at_older_nodes.err(), Some(RestoreError::VersionOrChecksum));
        }
    }

    #[test]
    fn an_unknown_encoding_is_named() {
        for (kind, version) in [(22, 15), (30, 15), (33, 15), (23, 80), (24, 80), (29, 80)] {
            let refusal = RestoreError::UnknownType { kind, version };
            assert_eq!(restored(&sealed(&[kind, 1, 1], version)), Err(refusal));
        }
    }

    #[test]
    fn valkey_hashes_keep_the_expiry_of_their_fields() {
        let field = |name: u8, ms: i64| [&[1, name, 1, b'v'][..], &ms.to_le_bytes()].concat();
        let fields = [field(b'a', 7000), field(b'b', -1), field(b'c', i64::MAX)];
        let body = [vec![22, 3], fields.concat()].concat();
        let expected = format!("a=v@7000 b=v c=v@{}", crate::Hash::DEADLINE_MAX_MS);
        assert_eq!(restored(&sealed(&body, 80)), Ok(expected));
        let repeated = [vec![22, 2], field(b'a', -1), field(b'a', -1)].concat();
        for damaged in [&body[..body.len() - 1], &[22, 0], &repeated] {
            let refusal = Err(RestoreError::BadFormat);
            assert_eq!(restored(&sealed(damaged, 80)), refusal);
        }
    }

    #[test]
    fn template_hashes_become_ordinary_ones() {
        let listed = b"\x01\x02\x01n\x03age".to_vec();
        for fields in [[vec![0], packed(&["n", "age"])].concat(), listed] {
            let values = [(29, packed(&["7", "x", "42"])), (31, b"\x01x\xC0*".into())];
            for (kind, values) in values {
                let body = [&[kind][..], &fields, &values].concat();
                assert_eq!(restored(&sealed(&body, 15)), Ok("n=x age=42".into()));
                for end in 0..body.len() {
                    assert!(restored(&sealed(&body[..end], 15)).is_err(), "{end}");
                }
            }
            let short = [&[29][..], &fields, &packed(&["7", "x"])].concat();
            assert_eq!(restored(&sealed(&short, 15)), Err(RestoreError::BadFormat));
        }
        assert_eq!(template_id(&packed(&["7", "x"])), Some(7));
    }

    #[test]
    fn only_redis_8_10_may_omit_the_checksum() {
        for (version, is_restored) in [(14u16, false), (15, true), (80, false)] {
            let payload = [&b"\x00\x01a"[..], &version.to_le_bytes(), &[0; 8]].concat();
            assert_eq!(restored(&payload).is_ok(), is_restored, "{version}");
        }
    }
}
