//! Compares keys of the source with the cluster, one at a time, while replication continues.
//! Read-only.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringfort_store::rdb::{restore_any, restore_flagged};
use ringfort_store::{Limits, StreamId, Value, ValueRef};

use super::catch_up::SourceState;
use super::masters::OldMaster;
use super::state::{ConnectTo, StreamState};
use super::{ConnectAt, ANSWER_WITHIN};
use crate::link::{Answer, LinkError, ServerLink};

/// The delay between two keys.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_AFTER_TROUBLE: Duration = Duration::from_secs(1);
/// A key that keeps changing is skipped after this many tries.
const TRIES_MAX: usize = 20;
const EXAMPLES_MAX: usize = 5;

/// The results of the comparison so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SampleTally {
    pub equal: u64,
    pub different: u64,
    /// Some of the keys that differ.
    pub examples: Vec<String>,
}

/// Compares the keys of one server until it is stopped.
pub struct Sampler {
    pub master: Arc<dyn Fn() -> OldMaster + Send + Sync>,
    pub connect_old: ConnectAt,
    pub connect_cluster: ConnectTo,
    pub state: Arc<StreamState>,
    pub tally: Arc<Mutex<SampleTally>>,
}

/// A key's contents, in an order that does not depend on its encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Sample {
    kind: &'static str,
    parts: Vec<Vec<u8>>,
    item_flags: u64,
    /// `None` if the server cannot report it.
    deadline_ms: Option<i64>,
}

impl Sampler {
    pub fn run(self) {
        while !self.state.is_stopped.load(Relaxed) {
            if !self.state.is_following() || self.compare_many().is_err() {
                sleep(PAUSE_AFTER_TROUBLE);
            }
        }
    }

    /// Compares random keys until a connection breaks or replication stops.
    fn compare_many(&self) -> Result<(), String> {
        let master = (self.master)();
        let old = master.connect(&self.connect_old, ANSWER_WITHIN)?;
        let (mut old, mut new) = (
            ServerLink::new(old),
            ServerLink::new((self.connect_cluster)()?),
        );
        loop {
            for database in databases(&mut old)? {
                for link in [&mut old, &mut new] {
                    text(link.ask(&[b"SELECT", database.as_bytes()]))?;
                }
                let Some(key) = text(old.ask(&[b"RANDOMKEY"]))? else {
                    continue;
                };
                let is_equal = self.compare(&mut old, &mut new, &key)?;
                self.note(&database, &key, is_equal);
                sleep(PAUSE);
                if self.state.is_stopped.load(Relaxed) || !self.state.is_following() {
                    return Ok(());
                }
            }
        }
    }

    /// Returns whether the key is equal on both sides; `None` if it keeps changing.
    fn compare(
        &self,
        old: &mut ServerLink,
        new: &mut ServerLink,
        key: &[u8],
    ) -> Result<Option<bool>, String> {
        let mut before = read_sample(old, key)?;
        for _ in 0..TRIES_MAX {
            // Wait until the cluster has applied every write that produced this value.
            let offset = SourceState::read(old)?.offset;
            self.wait_for(offset)?;
            let here = read_sample(new, key)?;
            let after = read_sample(old, key)?;
            if before == after {
                return Ok(Some(are_equal(before.as_ref(), here.as_ref())));
            }
            before = after;
        }
        Ok(None)
    }

    fn wait_for(&self, offset: u64) -> Result<(), String> {
        let began = Instant::now();
        while self.state.applied.load(Relaxed) < offset {
            if self.state.is_stopped.load(Relaxed) || began.elapsed() > ANSWER_WITHIN {
                return Err("too far behind".into());
            }
            sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    fn note(&self, database: &str, key: &[u8], is_equal: Option<bool>) {
        let tally = self.tally.lock();
        let mut tally = tally.unwrap_or_else(PoisonError::into_inner);
        match is_equal {
            None => {}
            Some(true) => tally.equal += 1,
            Some(false) => {
                tally.different += 1;
                let name = format!("{} in database {database}", String::from_utf8_lossy(key));
                if tally.examples.len() < EXAMPLES_MAX && !tally.examples.contains(&name) {
                    tally.examples.push(name);
                }
            }
        }
    }
}

fn text(answer: Result<Answer, LinkError>) -> Result<Option<Vec<u8>>, String> {
    match answer {
        Ok(Answer::Text(text)) => Ok(Some(text)),
        Ok(Answer::Error(error)) => Err(error),
        Ok(_) => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

fn databases(link: &mut ServerLink) -> Result<Vec<String>, String> {
    let text = text(link.ask(&[b"INFO", b"keyspace"]))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    let names = text
        .lines()
        .filter_map(|line| line.strip_prefix("db")?.split_once(':'));
    let names: Vec<String> = names.map(|(number, _)| number.to_string()).collect();
    match names.is_empty() {
        true => Err("there are no keys".into()),
        false => Ok(names),
    }
}

/// `None` if the key does not exist or its value cannot be decoded.
fn read_sample(link: &mut ServerLink, key: &[u8]) -> Result<Option<Sample>, String> {
    let Some(payload) = text(link.ask(&[b"DUMP", key]))? else {
        return Ok(None);
    };
    let deadline_ms = match link.ask(&[b"PEXPIRETIME", key]) {
        Ok(Answer::Number(ms)) => Some(ms),
        // Redis before 7.0 has no PEXPIRETIME.
        Ok(_) => None,
        Err(error) => return Err(error.to_string()),
    };
    let plain = || restore_any(&payload, &Limits::default()).map(|value| (value, 0));
    let value = restore_flagged(&payload).unwrap_or_else(plain);
    Ok(value.ok().map(|(value, item_flags)| Sample {
        item_flags,
        kind: value.as_value_ref().type_name(),
        parts: parts(&value),
        deadline_ms,
    }))
}

fn are_equal(old: Option<&Sample>, new: Option<&Sample>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => {
            old.kind == new.kind
                && old.parts == new.parts
                && old.item_flags == new.item_flags
                && (old.deadline_ms.is_none() || old.deadline_ms == new.deadline_ms)
        }
        (old, new) => old == new,
    }
}

fn parts(value: &Value) -> Vec<Vec<u8>> {
    let joined = |texts: &[&[u8]]| {
        let mut out = Vec::new();
        for text in texts {
            out.extend_from_slice(&(text.len() as u64).to_le_bytes());
            out.extend_from_slice(text);
        }
        out
    };
    let mut parts: Vec<Vec<u8>> = match value.as_value_ref() {
        ValueRef::Str(text) => return vec![text.to_vec()],
        ValueRef::List(list) => return list.iter().map(|element| element.to_vec()).collect(),
        ValueRef::Array(array) => {
            let elements = array.iter();
            let elements = elements.map(|(index, value)| joined(&[&index.to_le_bytes(), value]));
            let cursor = array.cursor().to_le_bytes().to_vec();
            return elements.chain([cursor]).collect();
        }
        ValueRef::Set(set) => set.iter().map(|member| member.to_vec()).collect(),
        ValueRef::ZSet(set) => {
            let pairs = set.iter();
            let pairs =
                pairs.map(|(member, score)| joined(&[&member.to_vec(), &score.to_le_bytes()]));
            pairs.collect()
        }
        ValueRef::Hash(hash) => {
            let pairs = hash.iter().map(|(field, value)| {
                let field = field.to_vec();
                let deadline = hash.deadline(&field).map_or(0, |at| at.0);
                joined(&[&field, &value.to_vec(), &deadline.to_le_bytes()])
            });
            pairs.collect()
        }
        ValueRef::Stream(stream) => {
            let mut parts = vec![stream.last_id.to_bytes().to_vec()];
            for entry in stream.entries_from(StreamId::MIN) {
                let mut texts = vec![entry.id.to_bytes().to_vec()];
                for (field, value) in entry.pairs() {
                    texts.extend([field.to_vec(), value.to_vec()]);
                }
                let texts: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();
                parts.push(joined(&texts));
            }
            parts.extend(stream.groups().map(|(name, _)| name.to_vec()));
            parts
        }
        ValueRef::Bloom(_) | ValueRef::Json(_) => {
            return vec![ringfort_store::rdb::dump(value.as_value_ref(), false)]
        }
        // The graph's links differ between servers, so they are not compared.
        ValueRef::VectorSet(set) => {
            let elements = (0..set.len()).map(|at| {
                let attributes = set.attributes(at).unwrap_or_default();
                joined(&[set.element(at), attributes])
            });
            elements.collect()
        }
    };
    parts.sort_unstable();
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_store::Set;

    #[test]
    fn the_order_of_a_set_does_not_matter_and_that_of_a_list_does() {
        let set = |members: [&[u8]; 3]| parts(&Value::Set(Set::from_members(members)));
        assert_eq!(set([b"a", b"b", b"c"]), set([b"c", b"a", b"b"]));
        assert_ne!(set([b"a", b"b", b"c"]), set([b"a", b"b", b"d"]));
        let sample = |deadline_ms| Sample {
            kind: "string",
            item_flags: 0,
            parts: vec![b"x".to_vec()],
            deadline_ms,
        };
        assert!(are_equal(Some(&sample(None)), Some(&sample(Some(5)))));
        assert!(!are_equal(Some(&sample(Some(4))), Some(&sample(Some(5)))));
        assert!(!are_equal(None, Some(&sample(None))) && are_equal(None, None));
    }
}
