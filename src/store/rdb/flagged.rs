//! The DUMP payload of a string with memcached flags. It has a type of its own, so that a server which cannot store the flags refuses it.

use super::decode::{decode_value, Decoding};
use super::encode::{encode_value, Form};
use super::{checked, kind, seal, RestoreError, VERSION};
use crate::{Limits, Value, ValueRef};

/// Like [`dump`](super::dump), for a string whose `item_flags` are not 0.
pub fn dump_flagged(string: ValueRef<'_>, item_flags: u64) -> Vec<u8> {
    let mut out = vec![kind::STRING_FLAGGED];
    out.extend(item_flags.to_le_bytes());
    encode_value(string, Form::Dump, &mut out);
    seal(&mut out, VERSION);
    out
}

/// The string and its flags. `None` if the payload has another type.
pub fn restore_flagged(payload: &[u8]) -> Option<Result<(Value, u64), RestoreError>> {
    let decode = |(string, item_flags)| {
        let string = decode_value(string, Decoding::Natural(&Limits::default()))?;
        Ok((string, item_flags))
    };
    Some(split(payload)?.and_then(decode))
}

/// The payload of the string alone. `None` unless the payload has flags.
pub fn without_flags(payload: &[u8]) -> Option<Vec<u8>> {
    let mut out = split(payload)?.ok()?.0.to_vec();
    seal(&mut out, VERSION);
    Some(out)
}

/// The encoded string, and its flags.
fn split(payload: &[u8]) -> Option<Result<(&[u8], u64), RestoreError>> {
    let parts = || match checked(payload, VERSION)?.0[..].split_first_chunk::<9>() {
        Some(([_, flags @ ..], string @ [kind::STRING, ..])) => {
            Ok((string, u64::from_le_bytes(*flags)))
        }
        _ => Err(RestoreError::BadFormat),
    };
    (payload.first() == Some(&kind::STRING_FLAGGED)).then(parts)
}
