//! Splits values that exceed the request size limit into commands that append the remaining
//! elements.

use ringfort_store::rdb::{decode_value, kind, Decoding};
use ringfort_store::{Limits, Value};

use crate::link::put_command;

/// The maximum number of words in one command.
const WORDS_MAX: usize = 1000;
/// The maximum size of one command's elements.
const BYTES_MAX: usize = 1 << 20;

/// A key whose value has not been sent completely.
pub struct OpenKey {
    pub key: Vec<u8>,
    /// Applied once the value is complete.
    pub deadline_ms: Option<i64>,
    /// Whether the target accepted the first part.
    pub is_taken: bool,
}

/// Whether the commands for a part must be executed in order. That is so for list elements, and for expiry times, which
/// must follow their fields.
pub fn is_ordered(part: &[u8]) -> bool {
    const ORDERED: [u8; 4] = [
        kind::LIST,
        kind::LIST_QUICKLIST,
        kind::LIST_QUICKLIST_2,
        kind::HASH_TIMED,
    ];
    part.first().is_some_and(|kind| ORDERED.contains(kind))
}

/// Groups of words that belong together, such as a field and its value.
type Elements = Vec<Vec<Vec<u8>>>;

/// The commands that add the elements of a part to a key; `None` if the part is corrupt.
pub fn commands(key: &[u8], part: &[u8]) -> Option<Vec<Vec<u8>>> {
    let value = decode_value(part, Decoding::Natural(&Limits::default())).ok()?;
    let mut deadlines = Vec::new();
    let (name, elements): (&[u8], Elements) = match &value {
        Value::List(list) => (b"RPUSH", list.iter().map(|it| vec![it.to_vec()]).collect()),
        Value::Set(set) => (b"SADD", set.iter().map(|it| vec![it.to_vec()]).collect()),
        Value::ZSet(set) => {
            let pairs = set.iter();
            let pairs = pairs.map(|(it, score)| vec![score.to_string().into_bytes(), it.to_vec()]);
            (b"ZADD", pairs.collect())
        }
        Value::Array(array) => {
            let pairs = array.iter();
            let pairs = pairs.map(|(index, it)| vec![index.to_string().into_bytes(), it.to_vec()]);
            (b"ARMSET", pairs.collect())
        }
        Value::Hash(hash) => {
            for (field, _) in hash.iter() {
                let field = field.to_vec();
                if let Some(at) = hash.deadline(&field) {
                    deadlines.push((field, at.0.to_string()));
                }
            }
            let pairs = hash
                .iter()
                .map(|(field, value)| vec![field.to_vec(), value.to_vec()]);
            (b"HSET", pairs.collect())
        }
        _ => return None,
    };
    let mut commands = adding(name, key, &elements);
    commands.extend(deadlines.iter().map(|(field, ms)| {
        let mut out = Vec::new();
        put_command(
            &mut out,
            &[b"HPEXPIREAT", key, ms.as_bytes(), b"FIELDS", b"1", field],
        );
        out
    }));
    Some(commands)
}

fn adding(name: &[u8], key: &[u8], elements: &Elements) -> Vec<Vec<u8>> {
    let mut commands = Vec::new();
    let mut words: Vec<&[u8]> = vec![name, key];
    let mut bytes = 0;
    for element in elements {
        words.extend(element.iter().map(Vec::as_slice));
        bytes += element.iter().map(Vec::len).sum::<usize>();
        if words.len() >= WORDS_MAX || bytes >= BYTES_MAX {
            let mut out = Vec::new();
            put_command(&mut out, &words);
            commands.push(out);
            words.truncate(2);
            bytes = 0;
        }
    }
    if words.len() > 2 {
        let mut out = Vec::new();
        put_command(&mut out, &words);
        commands.push(out);
    }
    commands
}
