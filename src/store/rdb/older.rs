//! Converts DUMP payloads for Redis versions older than the one whose format we write. Used by MIGRATE.

use super::decode::{decode_value, Decoding};
use super::encode::{encode_value, put_element, Form};
use super::output::Output;
use super::stream::put_stream;
use super::wire::{put_len, Reader};
use super::{checked, kind, listpack, seal, BadFormat, VERSION_OF_7_0, VERSION_OF_8_8};
use crate::{Limits, Value, ValueRef};

/// Converts a payload written by [`dump`](super::dump) for Redis 7.0 and later. `None` if 7.0 has no equivalent: module
/// values (such as vector sets), arrays, hashes with field expiry, and streams with idempotent ids or released entries.
pub fn for_older_redis(payload: &[u8]) -> Option<Vec<u8>> {
    let (value, _) = checked(payload, VERSION_OF_8_8).ok()?;
    let newer = [
        kind::HASH_TIMED,
        kind::HASH_LISTPACK_TIMED,
        kind::STREAM_4,
        kind::STREAM_5,
    ];
    if newer.contains(value.first()?) {
        return None;
    }
    let mut out = older_value(value)?;
    seal(&mut out, VERSION_OF_7_0);
    Some(out)
}

/// Like [`for_older_redis`], but converts such hashes and streams as far as possible. For an external replica, which is
/// notified when fields expire.
pub fn for_older_replica(payload: &[u8]) -> Option<Vec<u8>> {
    let mut out = older_value(checked(payload, VERSION_OF_8_8).ok()?.0)?;
    seal(&mut out, VERSION_OF_7_0);
    Some(out)
}

/// Converts a value's type byte and body for Redis 7.0, dropping the expiry times of hash fields. `None` for module
/// values and arrays.
pub(super) fn older_value(value: &[u8]) -> Option<Vec<u8>> {
    Some(match *value.first()? {
        kind::MODULE | kind::ARRAY => return None,
        kind::HASH_TIMED | kind::HASH_LISTPACK_TIMED => untimed_hash(value)?,
        kind::SET_LISTPACK => plain_set(&value[1..]).ok()?,
        kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => older_stream(value)?,
        _ => value.to_vec(),
    })
}

fn untimed_hash(value: &[u8]) -> Option<Vec<u8>> {
    let limits = Limits::default();
    let Ok(Value::Hash(mut hash)) = decode_value(value, Decoding::Natural(&limits)) else {
        return None;
    };
    let timed = hash.deadlines().into_iter();
    let timed: Vec<_> = timed.map(|(field, _)| field.to_vec()).collect();
    timed.iter().for_each(|field| hash.forget_deadline(field));
    let mut out = Vec::new();
    encode_value(ValueRef::Hash(&hash), Form::Dump, &mut out);
    Some(out)
}

/// Small sets of strings are stored as listpacks only since 7.2.
fn plain_set(packed: &[u8]) -> Result<Vec<u8>, BadFormat> {
    let members = listpack(&mut Reader::new(packed))?;
    let mut out = vec![kind::SET];
    put_len(&mut out, members.len());
    members
        .iter()
        .for_each(|member| put_element(&mut out, member));
    Ok(out)
}

/// Redis 7.2 added the consumers' active time, 8.6 idempotent ids, and 8.8 released entries.
fn older_stream(value: &[u8]) -> Option<Vec<u8>> {
    let value = decode_value(value, Decoding::Natural(&Limits::default()));
    let Ok(Value::Stream(mut stream)) = value else {
        return None;
    };
    stream.downgrade();
    let mut out = Vec::new();
    put_stream(
        &stream,
        kind::STREAM_2,
        Form::Dump,
        &mut Output::whole(&mut out),
    );
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::super::{dump, restore};
    use super::*;
    use crate::{Hash, Set, Stream, Timestamp};

    /// MIGRATE to a Redis 7.0 was refused for every type: that reads no payload of a newer version.
    #[test]
    fn what_redis_7_0_has_is_written_as_it_reads_it() {
        let limits = Limits::default();
        let mut set = Set::new();
        for member in ["a", "7", "-70000"] {
            set.add(member.as_bytes(), &limits);
        }
        let mut hash = Hash::new();
        hash.set(b"f", b"v", &limits);
        let mut timed = hash.clone();
        timed.set_deadline(b"f", Some(Timestamp(5_000)), &limits);
        let timed = dump(Value::Hash(timed).as_value_ref(), false);
        assert_eq!(for_older_redis(&timed), None);
        let untimed = dump(Value::Hash(hash.clone()).as_value_ref(), false);
        assert_eq!(for_older_replica(&timed), for_older_redis(&untimed));
        for (value, kind) in [
            (Value::Str(b"text".to_vec()), kind::STRING),
            (Value::Hash(hash), kind::HASH_LISTPACK),
            (Value::Set(set), kind::SET),
            (Value::Stream(Stream::default()), kind::STREAM_2),
        ] {
            let payload = dump(value.as_value_ref(), false);
            let older = for_older_redis(&payload).expect("7.0 has it");
            assert_eq!(older[0], kind);
            assert_eq!(older[older.len() - 10..][..2], [10, 0]);
            let read = restore(&older, &limits, false).expect("it is whole");
            assert_eq!(dump(read.as_value_ref(), false), payload);
        }
    }
}
