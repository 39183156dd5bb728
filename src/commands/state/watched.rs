//! The keys that a connection watches, and the states in which it saw them. Plain data.

use std::collections::{BTreeMap, BTreeSet};

use crate::CommandError;

/// The maximum number and total size of the keys that one connection may watch.
const KEYS_MAX: usize = 100_000;
const BYTES_MAX: usize = 64 << 20;

/// Why a WATCH has not guarded its keys. A client that pipelines may not look at the error, so the next EXEC must not commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WatchFailure {
    /// The state of the keys could not be read. EXEC aborts as if they had changed, and the client tries again.
    Unavailable,
    /// Another attempt would fail too, so EXEC returns an error.
    TooManyKeys,
}

/// Keys are given with their databases.
#[derive(Clone, Debug, Default)]
pub struct WatchedKeys {
    /// The states that RF.STATE has returned.
    seen: BTreeMap<(u16, Vec<u8>), Vec<u8>>,
    /// The keys of the WATCH that is running.
    unseen: BTreeSet<(u16, Vec<u8>)>,
    bytes: usize,
    failure: Option<WatchFailure>,
}

impl WatchedKeys {
    pub fn count(&self) -> usize {
        self.seen.len() + self.unseen.len()
    }

    /// Watches keys. Keys that are already watched keep their original state.
    ///
    /// # Errors
    /// If too many keys are watched.
    pub fn add<'a>(
        &mut self,
        database: u16,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), CommandError> {
        for key in keys {
            let (bytes, key) = (key.len(), (database, key.to_vec()));
            if !self.seen.contains_key(&key) && self.unseen.insert(key) {
                self.bytes += bytes;
            }
            if self.count() > KEYS_MAX || self.bytes > BYTES_MAX {
                self.fail(WatchFailure::TooManyKeys);
                return Err(CommandError::new("ERR too many watched keys"));
            }
        }
        Ok(())
    }

    /// The keys whose state is not known yet.
    pub fn unseen(&self) -> impl Iterator<Item = &[u8]> {
        self.unseen.iter().map(|(_, key)| key.as_slice())
    }

    /// Stores the states of the [`WatchedKeys::unseen`] keys, given in the same order.
    pub fn see<'a>(&mut self, states: impl Iterator<Item = &'a [u8]>) {
        for state in states {
            let key = self.unseen.pop_first();
            self.seen.extend(key.map(|key| (key, state.to_vec())));
        }
    }

    /// Gives up the WATCH that is running.
    pub fn fail(&mut self, why: WatchFailure) {
        let unseen = std::mem::take(&mut self.unseen);
        self.bytes -= unseen.iter().map(|(_, key)| key.len()).sum::<usize>();
        self.failure = self.failure.max(Some(why));
    }

    /// `None` if every key that the client has asked to watch has a state.
    pub fn failure(&self) -> Option<WatchFailure> {
        let is_unfinished = !self.unseen.is_empty();
        (self.failure).or(is_unfinished.then_some(WatchFailure::Unavailable))
    }

    /// Database, key and state of each.
    pub fn states(&self) -> impl Iterator<Item = (u16, &[u8], &[u8])> {
        (self.seen.iter()).map(|((database, key), state)| (*database, &key[..], &state[..]))
    }
}
