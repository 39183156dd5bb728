//! Tracks since when groups have been without a leader, according to the reports, so that a short gap need not raise an
//! alarm. Makes no decisions.

use super::{Controller, Seen};
use ringfort_cluster::types::{GroupId, Monotonic};
use std::collections::{BTreeMap, BTreeSet};

/// Covers only the groups that were seen with a leader at some time.
#[derive(Debug, Default)]
pub(super) struct Vacancies {
    /// The groups that had a leader at the last update.
    led: BTreeSet<GroupId>,
    since: BTreeMap<GroupId, Monotonic>,
}

impl Vacancies {
    pub fn note(&mut self, seen: &Seen, now: Monotonic) {
        let led = seen.groups.keys().copied().collect();
        let before = std::mem::replace(&mut self.led, led);
        self.since.retain(|group, _| !self.led.contains(group));
        let gone = before.difference(&self.led);
        self.since.extend(gone.map(|group| (*group, now)));
    }
}

impl Controller {
    /// Whether a node that is up has reported that it leads a group, as of the last tick.
    #[must_use]
    pub fn is_led(&self, group: GroupId) -> bool {
        self.vacancies.led.contains(&group)
    }

    /// The groups that lost their leader less than `us` ago. An election or a transfer is probably in progress.
    pub fn lately_led(&self, us: u64, now: Monotonic) -> impl Iterator<Item = GroupId> + '_ {
        let vacant = self.vacancies.since.iter();
        vacant
            .filter(move |(_, since)| now.since_us(**since) < us)
            .map(|(group, _)| *group)
    }
}
