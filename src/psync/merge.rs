//! Puts the entries of any number of feeds into one order, without duplicates or gaps. All replicas of a group produce the same
//! effects, so it does not matter which feed brings an entry. Does no I/O.
//!
//! The changes of each key stay in order: a child begins after its parent's division, and a join waits for its source.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::heal::is_first_after_restart;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, Term};
use ringfort_node::changefeed::feed::FedEntry;
use ringfort_node::changefeed::split_record::SplitRecord;

/// Bytes of entries that may wait for earlier ones.
const WAITING_BYTES_MAX: usize = 256 << 20;

pub struct Merge {
    groups: BTreeMap<GroupId, Log>,
    /// The highest id at the start. Lower ones that are not in `groups` had retired by then.
    newest: GroupId,
    /// The groups that have entries waiting.
    waiting: BTreeSet<GroupId>,
    waiting_bytes: usize,
}

#[derive(Default)]
struct Log {
    /// The last entry that was passed on. `None` for a child whose division is still to come.
    reached: Option<u64>,
    term: Option<Term>,
    /// The last entry that any node is known to have applied.
    applied: u64,
    /// By index.
    waiting: BTreeMap<u64, FedEntry>,
    /// If it is the source of a join: an entry that is not before its freeze.
    end: Option<u64>,
    has_joined: bool,
}

/// The source of the join that an entry stands for.
pub fn join_source(fed: &FedEntry) -> Option<GroupId> {
    RegroupEntry::of(&fed.entry.data)?.source()
}

pub fn bytes_of(fed: &FedEntry) -> usize {
    fed.entry.data.len() + size_of::<FedEntry>()
}

impl Merge {
    /// Continues after these entries, of all groups that are not retired.
    pub fn after(reached: &BTreeMap<GroupId, u64>) -> Self {
        let log = |index| Log {
            reached: Some(index),
            applied: index,
            ..Log::default()
        };
        Self {
            groups: reached.iter().map(|it| (*it.0, log(*it.1))).collect(),
            newest: reached.keys().max().copied().unwrap_or_default(),
            waiting: BTreeSet::new(),
            waiting_bytes: 0,
        }
    }

    fn log(&mut self, group: GroupId) -> Option<&mut Log> {
        match group > self.newest && group != META_GROUP {
            true => Some(self.groups.entry(group).or_default()),
            false => self.groups.get_mut(&group),
        }
    }

    /// A node has applied this entry. Before a join is pushed, this must be called for its source on a node that has applied the join.
    pub fn note_applied(&mut self, group: GroupId, index: u64) {
        if let Some(log) = self.log(group) {
            log.applied = log.applied.max(index);
        }
    }

    /// Takes in entries, and returns those that are next.
    ///
    /// # Errors
    /// The order cannot be kept.
    pub fn push(&mut self, entries: Vec<FedEntry>) -> Result<Vec<FedEntry>, String> {
        let mut next = Vec::new();
        for fed in entries {
            let group = fed.group;
            self.keep(fed)?;
            self.release(group, &mut next)?;
        }
        // Keys move only to groups with higher ids, so one pass is enough.
        for group in self.waiting.clone() {
            self.release(group, &mut next)?;
        }
        match self.waiting_bytes > WAITING_BYTES_MAX {
            true => {
                Err("too many changes are waiting for an entry that no feed has brought".into())
            }
            false => Ok(next),
        }
    }

    fn keep(&mut self, fed: FedEntry) -> Result<(), String> {
        if let Some(source) = join_source(&fed).and_then(|it| self.log(it)) {
            source.end.get_or_insert(source.applied);
        }
        let (group, index, term, bytes) =
            (fed.group, fed.entry.index, fed.entry.term, bytes_of(&fed));
        let Some(log) = self.log(group) else {
            return Ok(());
        };
        log.applied = log.applied.max(index.0);
        if log.reached < Some(index.0) {
            let is_new = log.waiting.insert(index.0, fed).is_none();
            self.waiting_bytes += usize::from(is_new) * bytes;
            self.waiting.insert(group);
        } else if log
            .term
            .map_or(is_first_after_restart(index, term), |last| term > last)
        {
            return Err(format!("group {group} has restarted with other data"));
        }
        Ok(())
    }

    fn release(&mut self, group: GroupId, next: &mut Vec<FedEntry>) -> Result<(), String> {
        while self.is_due(group) == Some(true) {
            let log = self.groups.get_mut(&group).expect("it has an entry");
            let (index, fed) = log.waiting.pop_first().expect("an entry is waiting");
            if log.has_joined && !fed.entry.data.is_empty() {
                return Err(format!(
                    "a change of group {group} has arrived after its join"
                ));
            }
            (log.reached, log.term) = (Some(index), Some(fed.entry.term));
            if log.waiting.is_empty() {
                self.waiting.remove(&group);
            }
            self.waiting_bytes = self.waiting_bytes.saturating_sub(bytes_of(&fed));
            if let Some(source) = join_source(&fed).and_then(|it| self.log(it)) {
                source.has_joined = true;
            }
            next.push(fed);
        }
        Ok(())
    }

    /// Whether the first waiting entry of a group can be passed on.
    fn is_due(&self, group: GroupId) -> Option<bool> {
        let log = self.groups.get(&group)?;
        let (&index, fed) = log.waiting.first_key_value()?;
        let Some(reached) = log.reached else {
            return Some(self.groups.get(&SplitRecord::of(fed)?.parent)?.reached? >= index);
        };
        let source = join_source(fed).and_then(|it| self.groups.get(&it));
        Some(index == reached + 1 && source.is_none_or(|it| it.reached >= it.end))
    }

    /// The groups that can still have changes.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        self.groups
            .iter()
            .filter(|it| !it.1.has_joined)
            .map(|it| *it.0)
            .collect()
    }

    /// The groups of which a node has applied more than was passed on, each with the last entry that was.
    pub fn lagging(&self) -> impl Iterator<Item = (GroupId, u64)> + '_ {
        let lagging = self
            .groups
            .iter()
            .filter(|(_, it)| !it.has_joined && it.reached < Some(it.applied));
        lagging.map(|(group, it)| (*group, it.reached.unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::entry::RegroupStep;
    use ringfort_cluster::replica::EntryKind;
    use ringfort_cluster::{Index, LogEntry, MapVersion, SlotSet, Stamp};

    use super::*;

    fn write(group: u32, index: u64) -> FedEntry {
        let entry = LogEntry {
            index: Index(index),
            term: Term(1),
            kind: EntryKind::Commands,
            data: b"effects".to_vec().into(),
        };
        FedEntry {
            turn: 0,
            group: GroupId(group),
            entry,
        }
    }

    fn join(source: u32, target: u32, index: u64) -> FedEntry {
        let (mut fed, step) = (
            write(target, index),
            RegroupStep::Join {
                source: GroupId(source),
                shift_ms: 0,
            },
        );
        fed.entry.data = RegroupEntry {
            version: MapVersion(3),
            slots: SlotSet::all(),
            step,
        }
        .encode(Stamp::default(), 9);
        fed
    }

    fn after(reached: &[(u32, u64)]) -> Merge {
        Merge::after(&reached.iter().map(|it| (GroupId(it.0), it.1)).collect())
    }

    fn push(merge: &mut Merge, entries: &[FedEntry]) -> Vec<(u32, u64)> {
        let next = merge.push(entries.to_vec()).unwrap();
        next.iter()
            .map(|it| (it.group.0, it.entry.index.0))
            .collect()
    }

    #[test]
    fn a_former_replica_fills_the_gap_before_a_new_one() {
        let merge = &mut after(&[(1, 4)]);
        assert_eq!(push(merge, &[write(1, 7), write(0, 1)]), []);
        assert_eq!(Vec::from_iter(merge.lagging()), [(GroupId(1), 4)]);
        assert_eq!(
            push(merge, &[4, 5, 6, 7].map(|it| write(1, it))),
            [(1, 5), (1, 6), (1, 7)]
        );
        assert_eq!((merge.lagging().count(), merge.waiting_bytes), (0, 0));
    }

    #[test]
    fn a_child_follows_its_division() {
        let merge = &mut after(&[(0, 4)]);
        let split = SplitRecord {
            parent: GroupId(0),
            child: GroupId(1),
            index: Index(6),
            term: Term(1),
        };
        let record = FedEntry {
            entry: split.to_entry(),
            ..write(1, 6)
        };
        assert_eq!(push(merge, &[write(1, 7), write(0, 6), record]), []);
        assert_eq!(
            push(merge, &[write(0, 5)]),
            [(0, 5), (0, 6), (1, 6), (1, 7)]
        );
    }

    #[test]
    fn a_join_follows_the_last_change_of_its_source() {
        let merge = &mut after(&[(0, 4), (1, 9)]);
        merge.note_applied(GroupId(0), 5);
        assert_eq!(push(merge, &[join(0, 1, 10), write(1, 11)]), []);
        assert_eq!(push(merge, &[write(0, 5)]), [(0, 5), (1, 10), (1, 11)]);
        assert!(merge.push(vec![write(0, 6)]).is_err());
    }

    #[test]
    fn a_log_that_goes_back_is_an_error() {
        let (merge, mut other) = (&mut after(&[(0, 4)]), write(0, 3));
        other.entry.term = Term(2);
        assert!(merge.push(vec![write(0, 5), other]).is_err());
    }
}
