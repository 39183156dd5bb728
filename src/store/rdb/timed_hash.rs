//! Hashes with field expiry. They have their own RDB types, which Redis has written since RDB version 12. Expiry times
//! are Unix times in milliseconds.

use super::decode::{hash_of, Decoding};
use super::encode::{put_element, Form};
use super::output::Output;
use super::wire::{put_blob, put_len, BadFormat, Reader};
use super::{kind, listpack};
use crate::listpack::{Element, Listpack};
use crate::{Hash, Limits, Timestamp};

type Field<'a> = (Element<'a>, Element<'a>, Option<Timestamp>);

pub fn put_timed_hash(hash: &Hash, form: Form, out: &mut Output) {
    let earliest = hash.next_deadline().unwrap_or_default().0;
    let deadline_of = |field: Element<'_>| field.with_bytes(|field| hash.deadline(field));
    let fields = hash
        .iter()
        .map(|(field, value)| (field, value, deadline_of(field)));
    if hash.as_listpack().is_some() {
        out.push(kind::HASH_LISTPACK_TIMED);
        out.extend(earliest.to_le_bytes());
        let mut fields: Vec<Field<'_>> = fields.collect();
        if form == Form::Dump {
            // Redis requires fields to be sorted by expiry time, with persistent fields last.
            fields.sort_by_key(|(_, _, deadline)| deadline.unwrap_or(Timestamp(u64::MAX)));
        }
        let mut listpack = Listpack::new();
        for (field, value, deadline) in fields {
            listpack.push_element_back(field);
            listpack.push_element_back(value);
            listpack.push_element_back(Element::Int(deadline.unwrap_or_default().0 as i64));
        }
        return put_blob(out, listpack.as_bytes());
    }
    out.push(kind::HASH_TIMED);
    out.extend(earliest.to_le_bytes());
    put_len(out, hash.len());
    for (field, value, deadline) in fields {
        put_len(out, deadline.map_or(0, |at| (at.0 - earliest) as usize + 1));
        put_element(out, field);
        put_element(out, value);
        out.flush_if_full();
    }
}

pub fn read_timed_hash(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Hash, BadFormat> {
    let earliest = reader.u64()?;
    if kind == kind::HASH_LISTPACK_TIMED {
        let fields = packed(&listpack(reader)?)?;
        return timed_hash_of(fields.into_iter(), true, decoding);
    }
    let read = move |reader: &mut Reader<'_>| {
        let ms = match reader.len()? as u64 {
            0 => 0,
            behind => earliest.checked_add(behind - 1).ok_or(BadFormat)?,
        };
        Ok((
            reader.string()?.into(),
            reader.string()?.into(),
            deadline(ms)?,
        ))
    };
    reader.items(3, read, |it| timed_hash_of(it, false, decoding))
}

/// Reads Valkey's layout: a count, then each field with its value and its expiry time, which is -1 if there is none.
pub fn read_hash_of_valkey(
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Hash, BadFormat> {
    let read = |reader: &mut Reader<'_>| {
        let (field, value) = (reader.string()?, reader.string()?);
        let deadline = deadline(expiry_of_valkey(reader.u64()? as i64))?;
        Ok((field.into(), value.into(), deadline))
    };
    reader.items(10, read, |it| timed_hash_of(it, false, decoding))
}

/// A field's expiry time in Redis' convention, where 0 means none and the latest is in the year 10889.
pub fn expiry_of_valkey(ms: i64) -> u64 {
    u64::try_from(ms).map_or(0, |ms| ms.clamp(1, Hash::DEADLINE_MAX_MS))
}

fn timed_hash_of(
    fields: impl ExactSizeIterator<Item = OwnedField>,
    is_packed: bool,
    decoding: Decoding<'_>,
) -> Result<Hash, BadFormat> {
    // Packed, because a list of the fields would take a third of the hash's memory.
    let mut deadlines = Vec::new();
    let pairs = fields.map(|(field, value, deadline)| {
        put_blob(&mut deadlines, &field);
        deadlines.extend(deadline.unwrap_or_default().0.to_le_bytes());
        (field, value)
    });
    let mut hash = match (decoding, is_packed) {
        (Decoding::Exact, true) => {
            let mut listpack = Listpack::new();
            for (field, value) in pairs {
                listpack.push_back(&field);
                listpack.push_back(&value);
            }
            Hash::from_listpack(listpack).map_err(|_| BadFormat)?
        }
        _ => hash_of(pairs, decoding)?,
    };
    let limits = match decoding {
        Decoding::Exact => &Limits::default(),
        Decoding::Natural(limits) => limits,
    };
    let mut deadlines = Reader::new(&deadlines);
    while !deadlines.is_at_end() {
        hash.set_deadline(&deadlines.string()?, deadline(deadlines.u64()?)?, limits);
    }
    Ok(hash)
}

/// A field, its value and its expiry time.
type OwnedField = (Box<[u8]>, Box<[u8]>, Option<Timestamp>);

fn packed(listpack: &Listpack) -> Result<Vec<OwnedField>, BadFormat> {
    let (mut elements, mut fields) = (listpack.iter(), Vec::new());
    while let Some(field) = elements.next() {
        let (Some(value), Some(Element::Int(ms))) = (elements.next(), elements.next()) else {
            return Err(BadFormat);
        };
        let ms = u64::try_from(ms).map_err(|_| BadFormat)?;
        fields.push((field.to_box(), value.to_box(), deadline(ms)?));
    }
    Ok(fields)
}

/// 0 means no expiry.
fn deadline(ms: u64) -> Result<Option<Timestamp>, BadFormat> {
    match ms {
        0 => Ok(None),
        1..=Hash::DEADLINE_MAX_MS => Ok(Some(Timestamp(ms))),
        _ => Err(BadFormat),
    }
}

#[cfg(test)]
mod tests {
    use crate::rdb::{decode_value, dump, encode_value, restore, Form};
    use crate::{Hash, Limits, Timestamp, Value, ValueRef};

    use super::Decoding;

    /// What DUMP of Redis 8.2.3 answers.
    const PACKED: &[u8] = b"\x19\xff\x1fJ\xa9\xd1\x01\x00\x00..\x00\x00\x00\t\x00\x81k\x02\x03\x01\xf4\xf6\x1fJ\xa9\xd1\x01\x00\x00\t\x81g\x02\
\x81w\x02\xf4\xff\x1fJ\xa9\xd1\x01\x00\x00\t\x81f\x02\x81v\x02\x00\x01\xff\x0c\x00\xf2eG\xb6~\xff\xb1\xf0";
    const PLAIN: &[u8] =
        b"\x18\xf6\x1fJ\xa9\xd1\x01\x00\x00\x03\x00\x01f\x01v\x01\x01h\xc0\x01\n\x01g\x01w\x0c\x00t\xa8\xbf8`\xe7\xc1\xca";

    #[test]
    fn hashes_with_deadlines_come_from_redis() {
        let limits = Limits::default();
        for (payload, field) in [(PACKED, "k"), (PLAIN, "h")] {
            let value = restore(payload, &limits, false).unwrap();
            let Value::Hash(hash) = &value else { panic!() };
            let [first, second] = [field, "g"].map(|field| hash.deadline(field.as_bytes()));
            assert_eq!(first, Some(Timestamp(1_999_999_999_990)));
            assert_eq!(second, Some(Timestamp(1_999_999_999_999)));
            assert_eq!(hash.deadline(b"f"), None);
            assert_eq!(hash.len(), 3);
            assert!(restore(payload, &limits, true).is_err());
            let again = restore(&dump(value.as_value_ref(), false), &limits, false).unwrap();
            assert_eq!(again.as_value_ref().elements(), 3);
        }
    }

    #[test]
    fn snapshots_keep_order_encoding_and_deadlines() {
        let limits = Limits::default();
        for fields in [5, 500] {
            let mut hash = Hash::new();
            for number in 0..fields {
                let field = number.to_string();
                hash.set(field.as_bytes(), b"v", &limits);
                let at = Some(Timestamp(5_000 - number)).filter(|_| number % 3 == 0);
                hash.set_deadline(field.as_bytes(), at, &limits);
            }
            let mut bytes = Vec::new();
            encode_value(ValueRef::Hash(&hash), Form::Exact, &mut bytes);
            let Ok(Value::Hash(read)) = decode_value(&bytes, Decoding::Exact) else {
                panic!("{fields} fields");
            };
            assert_eq!((&read, read.encoding()), (&hash, hash.encoding()));
        }
    }
}
