//! Compare-and-set and compare-and-delete on strings: DELEX, DELIFEQ, and the conditions that they share with SET.

use crate::events::GENERIC;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, StrRef};
use twox_hash::XxHash3_64;

const DIGEST_DIGITS: usize = 16;

const NO_DIGEST: &str = "ERR must be exactly 16 hexadecimal characters";
/// For entries before semantics version 12.
const OLD_NO_DIGEST: &str = "ERR The digest must be exactly 16 hexadecimal characters";
const NO_CONDITION: &str = "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
const NO_STRING: &str = "ERR Key should be of string type if conditions are specified";

/// What a value is compared by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Value,
    Digest,
}

/// A condition on a string's current value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    by: By,
    wants_equal: bool,
    /// The argument that holds the value or the digest.
    index: usize,
}

const COMPARISONS: [(&str, By, bool); 4] = [
    ("IFEQ", By::Value, true),
    ("IFNE", By::Value, false),
    ("IFDEQ", By::Digest, true),
    ("IFDNE", By::Digest, false),
];

impl Comparison {
    /// Parses the comparison option at argument `at`, if there is one.
    pub fn at(call: &Call, at: usize) -> Option<Self> {
        let mut known = COMPARISONS.iter();
        let (_, by, wants_equal) = *known.find(|(word, ..)| call.is_word(at, word))?;
        (at + 1 < call.len()).then_some(Self {
            by,
            wants_equal,
            index: at + 1,
        })
    }

    /// Whether the value of `key` satisfies the condition. A missing key is unequal to every value.
    pub fn holds(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        call: &Call,
    ) -> Result<bool, CommandError> {
        let wanted = call.arg(self.index);
        if self.by == By::Digest && call.semantics < 12 && read_digest(wanted).is_none() {
            return Err(CommandError::Fixed(&OLD_NO_DIGEST));
        }
        let is_equal = match (keyspace.peek_str(key, call.now)?, self.by) {
            (None, _) => false,
            (Some(value), By::Value) => value.with_bytes(|bytes| bytes == wanted),
            // As in Redis, only the length is checked, and only for a key that exists.
            (Some(_), By::Digest) if wanted.len() != DIGEST_DIGITS => {
                return Err(CommandError::Fixed(&NO_DIGEST));
            }
            (Some(value), By::Digest) => read_digest(wanted) == Some(digest_of(value)),
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(value: StrRef<'_>) -> u64 {
    value.with_bytes(XxHash3_64::oneshot)
}

fn read_digest(text: &[u8]) -> Option<u64> {
    let is_digest = text.len() == DIGEST_DIGITS && text.iter().all(u8::is_ascii_hexdigit);
    let digits = std::str::from_utf8(text).ok().filter(|_| is_digest)?;
    u64::from_str_radix(digits, 16).ok()
}

pub fn digest(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    match keyspace.get_str(call.arg(1), call.now)? {
        None => reply.null(),
        Some(value) => reply.bulk(format!("{:016x}", digest_of(value)).as_bytes()),
    }
    Ok(())
}

pub fn delex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let comparison = match call.len() {
        2 => None,
        4 if call.semantics >= 12 => match keyspace.peek_str(call.arg(1), call.now) {
            // As in Redis, the key is examined before the condition.
            Ok(None) => None,
            Ok(Some(_)) => Some(Comparison::at(call, 2).ok_or(CommandError::Fixed(&NO_CONDITION))?),
            Err(_) => return Err(CommandError::Fixed(&NO_STRING)),
        },
        4 => Some(Comparison::at(call, 2).ok_or(CommandError::Syntax)?),
        _ => {
            return Err(CommandError::new(
                "ERR wrong number of arguments for 'delex' command",
            ))
        }
    };
    remove_if(keyspace, call, comparison, reply)
}

pub fn delifeq(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let comparison = Comparison {
        by: By::Value,
        wants_equal: true,
        index: 2,
    };
    remove_if(keyspace, call, Some(comparison), reply)
}

fn remove_if(
    keyspace: &mut Keyspace,
    call: &Call,
    comparison: Option<Comparison>,
    reply: &mut Reply,
) -> CommandResult {
    let key = call.arg(1);
    let may_remove = match comparison {
        Some(comparison) => comparison.holds(keyspace, key, call)?,
        None => true,
    };
    let is_removed = may_remove && keyspace.remove(key, call.now);
    if is_removed {
        keyspace.notify(GENERIC, "del", key);
    }
    reply.int(is_removed.into());
    Ok(())
}
