//! Determines from a log's readable records which shards it can contain, and thus which shards its corruption may
//! affect.

use std::collections::BTreeSet;

use ringfort_cluster::GroupNumber;

use super::error::Damage;
use super::record::{Items, RecordItem};

/// Describes a corrupt log to a caller that may choose to discard all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedLog {
    pub damage: Damage,
    /// The shards that the log can contain; `None` if it could be any.
    pub shards: Option<BTreeSet<GroupNumber>>,
}

/// What the records of one log have shown so far.
#[derive(Default)]
pub(super) struct LoggedShards {
    shards: Option<BTreeSet<GroupNumber>>,
    /// A record mentioned a shard that the first record did not, so the first record's list is incomplete.
    exceeded: bool,
}

impl LoggedShards {
    /// Records the next record. The first record of a log lists every shard of its worker.
    pub fn note(&mut self, items: &Items<'_>) {
        let named = items.iter().map(|item| match item {
            RecordItem::Entries(run) => run.shard,
            RecordItem::HardState { shard, .. } | RecordItem::Forget(shard) => shard,
        });
        match &self.shards {
            None => self.shards = Some(named.collect()),
            Some(known) => {
                let mut named = named;
                self.exceeded |= named.any(|shard| !known.contains(&shard));
            }
        }
    }

    /// The shards that the log can contain, if known.
    pub fn shards(&self) -> Option<BTreeSet<GroupNumber>> {
        self.shards.clone().filter(|_| !self.exceeded)
    }
}
