//! Keeps a forwarded write from taking effect after a later one of its connection.
//!
//! A leader logs no write that it refuses, for example with `OOM`, and leaders of earlier releases log
//! none that changes nothing. If such a reply is lost, the write has no record, like one that never
//! arrived. It must not be sent again if the leader has gone on to apply a write that belongs after it.

use std::collections::{BTreeMap, BTreeSet};

use super::reads::Connection;
use super::{Held, Sent};

/// The writes that may have been applied. One without a connection may be from any.
#[derive(Default)]
struct LaterWrites {
    /// Their connections, by the hash of a key.
    by_key: BTreeMap<u64, BTreeSet<Option<Connection>>>,
    /// The connections of the signals among them.
    signals: BTreeSet<Connection>,
    /// One of them names no key, as FLUSHALL does.
    has_all_keys: bool,
}

/// Whether each of `lost`, which are in submission order, is such a write. Each comes with whether
/// it may have been applied.
pub(super) fn overtaken<'a>(lost: impl DoubleEndedIterator<Item = (&'a Sent, bool)>) -> Vec<bool> {
    let (mut later, mut overtaken) = (LaterWrites::default(), Vec::new());
    for (Sent { held, record, .. }, may_be_applied) in lost.rev() {
        let is_write = held.is_write() && record.is_some();
        if is_write && may_be_applied {
            later.add(held);
        }
        // Other clients' writes pass these at the leader, and their own connections wait for them.
        let is_passed = held.may_block() || held.command.command.command.name == "RF.DELEGATE";
        overtaken.push(is_write && !may_be_applied && !is_passed && later.must_follow(held));
    }
    overtaken.reverse();
    overtaken
}

impl LaterWrites {
    fn add(&mut self, write: &Held) {
        let (connection, mut has_keys) = (write.connection(), false);
        write.for_each_key(|key| {
            has_keys = true;
            self.by_key.entry(key).or_default().insert(connection);
        });
        self.has_all_keys |= !has_keys && write.command.command.command.name != "RF.DELEGATE";
        (self.signals).extend(connection.filter(|_| write.command.command.signals));
    }

    fn must_follow(&self, write: &Held) -> bool {
        let (connection, mut has_keys, mut shares_key) = (write.connection(), false, false);
        write.for_each_key(|key| {
            has_keys = true;
            shares_key |= self.by_key.get(&key).is_some_and(|writers| {
                connection.is_none() || writers.contains(&connection) || writers.contains(&None)
            });
        });
        shares_key
            || self.has_all_keys
            || !has_keys && !self.by_key.is_empty()
            || connection.is_some_and(|it| self.signals.contains(&it))
    }
}
