//! Makes log entries take seconds to apply, as a heavy script does: on every replica, or only on the leader.

use std::collections::BTreeMap;

use ringfort::node::group::GroupReplica;
use ringfort_cluster::sim::Micros;
use ringfort_cluster::{GroupId, Index, LogEntry};

use crate::plan::SECOND;

/// In a scenario, an entry with this text and a digit takes that many seconds.
pub const TAKES_SECONDS: &str = "takes-seconds:";
/// With this text too, only the leader takes that long, as for a script whose followers get its effects.
pub const ON_LEADER: &str = "on-leader";

#[derive(Default)]
pub struct LongCommands {
    /// The time that the next entry of a data group will take.
    pub next: Option<Micros>,
    /// In a scenario: the time that each slow script spends on its own thread.
    pub computation: Option<Micros>,
    chosen: BTreeMap<(GroupId, Index), Micros>,
}

impl LongCommands {
    /// `None` for an ordinary entry.
    pub fn time_of(&mut self, group: &GroupReplica, entry: &LogEntry) -> Option<Micros> {
        let find = |text: &str| memchr::memmem::find(&entry.data, text.as_bytes());
        if let Some(at) = find(TAKES_SECONDS) {
            let takes = u64::from(entry.data[at + TAKES_SECONDS.len()] - b'0') * SECOND;
            return (group.leads() || find(ON_LEADER).is_none()).then_some(takes);
        }
        let key = (group.replica.group(), entry.index);
        // The leader is the first to apply an entry.
        let may_choose = group.leads() && group.meta.is_none() && !entry.data.is_empty();
        if let Some(takes) = self.next.take_if(|_| may_choose) {
            if entry.index.get().is_multiple_of(3) {
                return Some(takes);
            }
            self.chosen.insert(key, takes);
        }
        self.chosen.get(&key).copied()
    }
}
