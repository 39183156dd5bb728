//! Cluster-wide client-side caching (CLIENT TRACKING). Each worker remembers what its own clients
//! have read (`table`), and group leaders report changed keys to every node that has tracking
//! clients (`trackers`).
//!
//! A client that receives a stale value gets an invalidation after that reply. An invalidation may
//! come early or twice, but it is never lost:
//!
//! 1. A read is remembered before it is routed. CLIENT TRACKING ON is answered only once the other
//!    nodes know that this node wants changes, and its connection runs nothing until then.
//! 2. A leader checks for tracking clients before it applies entries, and reports the changed keys
//!    after the entries' replies. An earlier read precedes that report; a later one is fresh.
//! 3. Replies and invalidations take different paths, so an invalidation can overtake a stale
//!    reply. A client with a pending reply gets the invalidation again after it.
//! 4. Everything is invalidated whenever reports may have been lost: by a new leader, whose
//!    predecessor may have failed before reporting; by a node whose link to another goes down or
//!    comes back; and when a node acknowledges a tracking client late.
//! 5. A follower with a read lease has each entry before the leader reports its keys, and answers
//!    for them only after applying it. Other followers can lag, so READONLY has no effect here.
//! 6. If there are too many keys to send or to keep, everything is invalidated.
//! 7. A script's undeclared keys are remembered late, and checked against the changes since it was
//!    called (`script_reads`).
//! 8. If invalidations cannot be delivered to a REDIRECT's target on another node, the tracking client
//!    is disconnected (`relay`).
//!
//! Invalidating everything sends `null`, as after FLUSHALL. Groups report this one by one, so it is
//! delayed by a few milliseconds and sent once, after the reply to FLUSHALL.

mod caches;
mod relay;
pub(crate) mod script_reads;
mod table;
#[cfg(test)]
mod tests;
mod trackers;

use ringfort_store::KeyEvents;

use super::wire::NotifyRecord;
use crate::reply::io::ChangedBy;
pub use caches::Caches;
pub(super) use caches::TrackingAction;
pub use relay::{Relay, Relayed};
pub use table::Invalidation;
pub use trackers::Trackers;

/// If one turn changes more bytes of key names than this, everything is invalidated instead.
const CHANGED_BYTES_MAX: usize = 8 << 20;

/// Changed keys and their authors.
#[derive(Debug, Default)]
pub struct KeyChanges {
    pub keys: Vec<(Box<[u8]>, ChangedBy)>,
    /// Any key may have changed.
    pub all: bool,
}

impl KeyChanges {
    pub const ALL: KeyChanges = KeyChanges {
        keys: Vec::new(),
        all: true,
    };

    /// Collects what the groups have recorded in a turn.
    pub fn of(recorded: Vec<(ChangedBy, KeyEvents)>) -> Self {
        let mut changes = Self::default();
        for (by, recorded) in recorded {
            changes.all |= recorded.all_changed;
            let keys = recorded.changed.into_iter();
            changes.keys.extend(keys.map(|key| (key, by)));
        }
        let bytes: usize = changes.keys.iter().map(|(key, _)| key.len()).sum();
        match changes.all || bytes > CHANGED_BYTES_MAX {
            true => Self::ALL,
            false => changes,
        }
    }

    /// The keys as they are sent to another node.
    pub(super) fn records(&self) -> impl Iterator<Item = NotifyRecord<'_>> {
        self.keys.iter().map(|(key, by)| match *by {
            ChangedBy::Request(by) => NotifyRecord::Changed { by, key },
            ChangedBy::Anybody | ChangedBy::Client(_) => NotifyRecord::Changed { by: 0, key },
        })
    }
}
