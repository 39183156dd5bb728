//! Determines from a log's readable records which groups it can contain, and thus which groups its corruption may
//! affect.

use std::collections::BTreeSet;

use ringfort_cluster::GroupNumber;

use super::error::Damage;
use super::record::{Items, RecordItem};

/// Describes a corrupt log to a caller that may choose to discard all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedLog {
    pub damage: Damage,
    /// The groups that the log can contain; `None` if it could be any.
    pub groups: Option<BTreeSet<GroupNumber>>,
}

/// What the records of one log have shown so far.
#[derive(Default)]
pub(super) struct LoggedGroups {
    groups: Option<BTreeSet<GroupNumber>>,
    /// A record mentioned a group that the first record did not, so the first record's list is incomplete.
    exceeded: bool,
}

impl LoggedGroups {
    /// Records the next record. The first record of a log lists every group of its worker.
    pub fn note(&mut self, items: &Items<'_>) {
        let named = items.iter().map(|item| match item {
            RecordItem::Entries(run) => run.group,
            RecordItem::HardState { group, .. } | RecordItem::Forget(group) => group,
        });
        match &self.groups {
            None => self.groups = Some(named.collect()),
            Some(known) => {
                let mut named = named;
                self.exceeded |= named.any(|group| !known.contains(&group));
            }
        }
    }

    /// The groups that the log can contain, if known.
    pub fn groups(&self) -> Option<BTreeSet<GroupNumber>> {
        self.groups.clone().filter(|_| !self.exceeded)
    }
}
