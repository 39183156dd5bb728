//! Defers hash field TTLs during an import, as `deadlines.rs` does for keys.

use std::io::Read;

use ringfort_store::rdb::{decode_value, encode_value, kind, Decoding, Form};
use ringfort_store::{Hash, Limits, Timestamp, Value, ValueRef};

use crate::commands::CommandReader;
use crate::deadlines::SHIFT_MS;
use crate::link::put_command;

/// The type byte and body of a hash with its field expiry times deferred; `None` if it has none.
pub fn put_off_value(bytes: &[u8]) -> Option<Vec<u8>> {
    let (kind::HASH_TIMED | kind::HASH_LISTPACK_TIMED) = *bytes.first()? else {
        return None;
    };
    let limits = Limits::default();
    let Ok(Value::Hash(mut hash)) = decode_value(bytes, Decoding::Natural(&limits)) else {
        return None;
    };
    let timed = hash.deadlines().into_iter();
    let timed: Vec<_> = timed.map(|(field, at)| (field.to_vec(), at)).collect();
    for (field, at) in timed {
        let later = Timestamp(at.0 + SHIFT_MS as u64);
        hash.set_deadline(&field, Some(later), &limits);
    }
    Some(bytes_of(&hash))
}

fn bytes_of(hash: &Hash) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_value(ValueRef::Hash(hash), Form::Dump, &mut bytes);
    bytes
}

/// The command with its expiry time deferred, if it sets one on hash fields.
pub fn put_off_command<R: Read>(command: &CommandReader<R>) -> Option<Vec<u8>> {
    let name = command.arguments().next()?;
    if !name.first()?.eq_ignore_ascii_case(&b'h') {
        return None;
    }
    let is_one = |names: [&str; 2]| names.into_iter().any(|name| command.is_named(name));
    let mut words: Vec<&[u8]> = command.arguments().collect();
    let (at, unit_ms) = if is_one(["HPEXPIREAT", "HPEXPIRE"]) {
        (2, 1)
    } else if is_one(["HEXPIREAT", "HEXPIRE"]) {
        (2, 1000)
    } else if is_one(["HSETEX", "HGETEX"]) {
        let options = [("PXAT", 1), ("PX", 1), ("EXAT", 1000), ("EX", 1000)];
        options_outside_fields(&words, command.is_named("HSETEX"))?.find_map(|at| {
            let named = |(name, _): &&(&str, i64)| words[at].eq_ignore_ascii_case(name.as_bytes());
            options.iter().find(named).map(|(_, unit)| (at + 1, *unit))
        })?
    } else {
        return None;
    };
    let there: i64 = std::str::from_utf8(words.get(at)?).ok()?.parse().ok()?;
    // Zero or less deletes the field.
    let later = (there > 0).then(|| there.checked_add(SHIFT_MS / unit_ms))??;
    let later = later.to_string();
    words[at] = later.as_bytes();
    let mut out = Vec::new();
    put_command(&mut out, &words);
    Some(out)
}

/// The indexes of the arguments outside the FIELDS block, so that no field or value is mistaken for an option.
fn options_outside_fields(
    words: &[&[u8]],
    has_values: bool,
) -> Option<impl Iterator<Item = usize>> {
    let fields = words
        .iter()
        .position(|word| word.eq_ignore_ascii_case(b"FIELDS"))?;
    let count: usize = std::str::from_utf8(words.get(fields + 1)?)
        .ok()?
        .parse()
        .ok()?;
    let words_of_fields = count.checked_mul(1 + usize::from(has_values))?;
    let end = words_of_fields.checked_add(fields + 2)?;
    Some((2..fields).chain(end..words.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::ByteSource;

    fn put_off(text: &str) -> Option<String> {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        let mut bytes = Vec::new();
        put_command(&mut bytes, &words);
        let mut reader = CommandReader::new(ByteSource::new(&bytes[..]));
        reader.advance().unwrap();
        let command = put_off_command(&reader)?;
        let mut reader = CommandReader::new(ByteSource::new(&command[..]));
        reader.advance().unwrap();
        let words: Vec<_> = reader.arguments().map(String::from_utf8_lossy).collect();
        Some(words.join(" "))
    }

    #[test]
    fn commands_give_fields_a_later_deadline() {
        for (text, expected) in [
            (
                "HPEXPIREAT k 5 FIELDS 1 f",
                "HPEXPIREAT k 31556952000005 FIELDS 1 f",
            ),
            ("hexpire k 5 FIELDS 1 f", "hexpire k 31556952005 FIELDS 1 f"),
            (
                "HSETEX k FNX EX 5 FIELDS 1 PX 7",
                "HSETEX k FNX EX 31556952005 FIELDS 1 PX 7",
            ),
            // Since Redis 8.6 the time may stand behind the fields, and replicas hear it so.
            (
                "HSETEX k FIELDS 1 PX 7 PXAT 5",
                "HSETEX k FIELDS 1 PX 7 PXAT 31556952000005",
            ),
            (
                "HGETEX k FIELDS 2 PX 7 PX 5",
                "HGETEX k FIELDS 2 PX 7 PX 31556952000005",
            ),
        ] {
            assert_eq!(put_off(text).as_deref(), Some(expected));
        }
        for text in [
            "HSETEX k FIELDS 1 PX 7",
            "HSET k PX 7",
            "HPEXPIRE k 0 FIELDS 1 f",
            "SET k v PX 7",
        ] {
            assert_eq!(put_off(text), None);
        }
    }

    #[test]
    fn hashes_of_a_dump_get_later_deadlines_too() {
        let limits = Limits::default();
        let mut hash = Hash::new();
        hash.set(b"stays", b"1", &limits);
        hash.set(b"goes", b"2", &limits);
        hash.set_deadline(b"goes", Some(Timestamp(7)), &limits);
        let later = put_off_value(&bytes_of(&hash)).unwrap();
        let Ok(Value::Hash(later)) = decode_value(&later, Decoding::Natural(&limits)) else {
            panic!("it is a hash");
        };
        assert_eq!(
            later.deadline(b"goes"),
            Some(Timestamp(SHIFT_MS as u64 + 7))
        );
        assert_eq!((later.deadline(b"stays"), later.len()), (None, 2));
        assert_eq!(put_off_value(b"\0\x01a"), None);
    }
}
