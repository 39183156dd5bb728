//! Sends a value that is too large for one request. It is assembled in a staging key of the same slot and then renamed, so its own
//! key never holds a part of it.

use std::hash::{DefaultHasher, Hash, Hasher};

use ringfort_cluster::slot_of;
use ringfort_store::rdb::{decode_value, kind, Decoding};
use ringfort_store::{Limits, Value};

use crate::error::ImportError;
use crate::link::{put_command, Answer, SentAs};
use crate::pipelined_sender::PipelinedSender;
use crate::rdb::RdbKey;
use crate::send::{now_ms, restore};

/// The maximum number of words in one command.
const WORDS_MAX: usize = 1000;
/// The maximum size of one command's elements.
const BYTES_MAX: usize = 1 << 20;

/// The staging key of an interrupted import expires after this time, unless a repeated import has reused it.
const STAGED_MS: i64 = 3_600_000;
/// The name of a staging key starts with at most this much of the key's name, so that ACL patterns match it.
const NAME_BYTES_MAX: usize = 200;

const VANISHED: &str = "the value was evicted or deleted before it was complete";

/// A key whose value has not been sent completely.
pub struct StagedKey {
    key: Vec<u8>,
    staging: Vec<u8>,
    /// Applied once the value is complete.
    deadline_ms: Option<i64>,
    replaces: bool,
    /// A hash has a field of the same name as the staging key, which keeps it from vanishing while all its own fields have expired.
    has_placeholder: bool,
}

impl StagedKey {
    /// Sends the first part. `None` if the key was skipped or refused.
    pub fn begin(
        sender: &mut PipelinedSender,
        key: &RdbKey<'_>,
        part: &[u8],
        deadline_ms: Option<i64>,
    ) -> Result<Option<Self>, ImportError> {
        let staged = Self {
            key: key.key.to_vec(),
            staging: staging_name(key.key),
            deadline_ms,
            replaces: sender.replaces(),
            has_placeholder: part.first() == Some(&kind::HASH_TIMED),
        };
        let name = &staged.staging[..];
        if !staged.replaces && sender.insist(&[b"EXISTS", key.key])? == Answer::Number(1) {
            sender.tally().existing += 1;
            return staged.discard(sender).map(|()| None);
        }
        if staged.has_placeholder {
            let ms = STAGED_MS.to_string();
            let steps: [&[&[u8]]; 3] = [
                &[b"UNLINK", name],
                &[b"HSET", name, name, b""],
                &[b"PEXPIRE", name, ms.as_bytes()],
            ];
            for words in steps {
                sender.send(SentAs::Part, |out| put_command(out, words))?;
                sender.settle()?;
            }
            return staged.append(sender, part);
        }
        let (first, expires_ms) = (RdbKey { key: name, ..*key }, now_ms() + STAGED_MS);
        sender.send(SentAs::Part, |out| {
            restore(out, &first, part, Some(expires_ms), true)
        })?;
        staged.confirm(sender)
    }

    /// Sends a further part. `None` if the key was refused.
    pub fn append(
        self,
        sender: &mut PipelinedSender,
        part: &[u8],
    ) -> Result<Option<Self>, ImportError> {
        let Some(commands) = commands(&self.staging, part) else {
            return self
                .refuse(sender, "a part of the value is damaged")
                .map(|()| None);
        };
        for command in commands {
            sender.send(SentAs::Part, |out| out.extend_from_slice(&command))?;
            // Wait for each command, because a retried one would be applied after later ones.
            if is_ordered(part) {
                sender.settle()?;
            }
        }
        self.confirm(sender)
    }

    /// Checks that all parts so far are in the staging key. One that a part has created again, after an eviction, has no TTL.
    fn confirm(self, sender: &mut PipelinedSender) -> Result<Option<Self>, ImportError> {
        let ms = STAGED_MS.to_string();
        let renewed = sender.insist(&[b"PEXPIRE", &self.staging, ms.as_bytes(), b"XX"])?;
        let reason = match (sender.take_part_error(), renewed) {
            (Some(error), _) | (None, Answer::Error(error)) => error,
            (None, Answer::Number(0)) => VANISHED.into(),
            (None, _) => return Ok(Some(self)),
        };
        self.refuse(sender, &reason).map(|()| None)
    }

    /// Gives the complete value its expiry time and its name.
    pub fn finish(self, sender: &mut PipelinedSender) -> Result<(), ImportError> {
        let name = &self.staging[..];
        let mut has_expired = false;
        if self.has_placeholder {
            match sender.insist(&[b"HDEL", name, name])? {
                Answer::Error(error) => return self.refuse(sender, &error),
                answer => has_expired = answer == Answer::Number(1),
            }
            has_expired &= sender.insist(&[b"EXISTS", name])? == Answer::Number(0);
        }
        let timed = match self.deadline_ms {
            Some(ms) => sender.insist(&[b"PEXPIREAT", name, ms.to_string().as_bytes()])?,
            None => sender.insist(&[b"PERSIST", name])?,
        };
        if let Answer::Error(error) = timed {
            return self.refuse(sender, &error);
        }
        if has_expired || self.deadline_ms.is_some_and(|ms| ms <= now_ms()) {
            sender.tally().expired += 1;
            return self.discard(sender);
        }
        let rename: &[u8] = if self.replaces {
            b"RENAME"
        } else {
            b"RENAMENX"
        };
        match sender.insist(&[rename, name, &self.key])? {
            Answer::Error(error) => self.refuse(sender, &error),
            Answer::Number(0) => {
                sender.tally().existing += 1;
                self.discard(sender)
            }
            _ => {
                sender.tally().keys += 1;
                Ok(())
            }
        }
    }

    /// Counts the key as refused, and removes what was sent of it.
    pub fn refuse(self, sender: &mut PipelinedSender, reason: &str) -> Result<(), ImportError> {
        sender.tally().refuse(reason, &self.key, 1);
        self.discard(sender)
    }

    fn discard(self, sender: &mut PipelinedSender) -> Result<(), ImportError> {
        sender.insist(&[b"UNLINK", &self.staging]).map(drop)
    }
}

/// A name in the key's slot, so that the rename copies nothing. It is the same in every run, which thus reuses what an interrupted
/// one has left.
fn staging_name(key: &[u8]) -> Vec<u8> {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    let (start, hash) = (&key[..key.len().min(NAME_BYTES_MAX)], hasher.finish());
    let name = |number: u64| {
        [
            start,
            format!(":ringfort-part:{hash:x}:{number}").as_bytes(),
        ]
        .concat()
    };
    let slot = slot_of(key);
    let found = (0..).map(name).find(|name| slot_of(name) == slot);
    found.expect("the numbers reach every slot")
}

/// Whether the commands for a part must be executed in order. That is so for list elements, and for expiry times, which
/// must follow their fields.
fn is_ordered(part: &[u8]) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staging_key_is_in_the_slot_of_its_key() {
        let late_tag = "x".repeat(NAME_BYTES_MAX - 2) + "{tag}";
        for key in ["", "orders", "{tag}", "a{}b", "a{b", "a}b{", &late_tag] {
            let name = staging_name(key.as_bytes());
            assert_eq!(slot_of(&name), slot_of(key.as_bytes()), "{key}");
        }
    }
}
