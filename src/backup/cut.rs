//! Chooses where to cut each group's log so that the cuts form a consistent point in time: no
//! cross-group command is partly included.
//!
//! Each group has its own log and the leaders' clocks differ slightly, so timestamps are only the
//! starting point of the search. Whatever an included entry implies must be included too:
//! - On a node without peers, the parts of a command are applied and timestamped in one turn of the
//!   worker. The timestamps matter as well: once other nodes have joined, one turn may apply
//!   unrelated entries that are seconds apart.
//! - Otherwise the command is a transaction, in which each step starts after all groups have
//!   completed the previous one. A group that has prepared but not finished takes the outcome from
//!   the deciding group, or from the votes of all participants. The recovery of an orphan repeats
//!   steps seconds later, so only a group's first entry with a step counts.
//! - A group that has split off is included if and only if its parent's split is.
//! - A join implies the freeze of its source.

use super::joins::Joins;
use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::GroupId;
use ringfort_node::changefeed::feed::FedEntry;
use ringfort_node::changefeed::image::{EntrySummary, TransactionStep};
use ringfort_node::changefeed::split_record::SplitRecord;
use ringfort_store::TransactionId;

/// The last entry of each group that is in.
pub(super) type ConsistentCut = BTreeMap<GroupId, u64>;

/// An entry.
type Place = (GroupId, u64);

/// The clocks of what one turn has stamped are no further apart, in milliseconds.
const STAMPED_WITHIN_MS: u64 = 1_000;

/// Finds the cut; is shown all entries near it, in any order.
pub(super) struct CutFinder {
    cut: ConsistentCut,
    /// Groups of which no other node has a copy.
    alone: BTreeSet<GroupId>,
    /// With their clocks.
    turns: BTreeMap<(u64, u64), Vec<(u64, Place)>>,
    transactions: BTreeMap<TransactionId, Vec<(TransactionStep, Place)>>,
}

impl CutFinder {
    /// `cut`: what is in whatever follows from it.
    pub fn new(cut: ConsistentCut, alone: BTreeSet<GroupId>) -> Self {
        Self {
            cut,
            alone,
            turns: BTreeMap::new(),
            transactions: BTreeMap::new(),
        }
    }

    /// `run`: that of the feed which has brought it.
    pub fn show(&mut self, run: u64, fed: &FedEntry, looked: &EntrySummary) {
        let place = (fed.group, fed.entry.index.0);
        let stamped = looked.clock_ms.filter(|_| self.alone.contains(&fed.group));
        if let Some(clock_ms) = stamped {
            let turn = self.turns.entry((run, fed.turn)).or_default();
            turn.push((clock_ms, place));
        }
        for (id, step) in &looked.steps {
            let steps = self.transactions.entry(*id).or_default();
            let is_same = |it: &&mut (TransactionStep, Place)| it.0 == *step && it.1 .0 == place.0;
            match steps.iter_mut().find(is_same) {
                Some((_, first)) => *first = place.min(*first),
                None => steps.push((*step, place)),
            }
        }
    }

    /// The cut, after all was shown. `splits`: those whose children have no snapshot, by child.
    pub fn find(self, splits: &BTreeMap<GroupId, SplitRecord>, joins: &Joins) -> ConsistentCut {
        let Self {
            mut cut,
            turns,
            transactions,
            ..
        } = self;
        let turns: Vec<_> = turns.into_values().filter(|turn| turn.len() > 1).collect();
        loop {
            let mut has_grown = false;
            let mut take = |cut: &mut ConsistentCut, (group, index): Place| {
                let last = cut.entry(group).or_default();
                has_grown |= index > *last;
                *last = index.max(*last);
            };
            let is_in = |cut: &ConsistentCut, (group, index): &Place| {
                cut.get(group).is_some_and(|last| index <= last)
            };
            for turn in &turns {
                let taken = turn.iter().filter(|(_, place)| is_in(&cut, place));
                let Some(last_ms) = taken.map(|(clock_ms, _)| *clock_ms).max() else {
                    continue;
                };
                let until_ms = last_ms.saturating_add(STAMPED_WITHIN_MS);
                let with_it = turn.iter().filter(|(clock_ms, _)| *clock_ms <= until_ms);
                with_it.for_each(|(_, place)| take(&mut cut, *place));
            }
            for steps in transactions.values() {
                let taken = steps.iter().filter(|(_, place)| is_in(&cut, place));
                let Some(last) = taken.map(|(step, _)| *step).max() else {
                    continue;
                };
                let before = steps.iter().filter(|(step, _)| *step < last);
                before.for_each(|(_, place)| take(&mut cut, *place));
            }
            for split in splits.values() {
                let both = [split.parent, split.child].map(|group| (group, split.index.0));
                if both.iter().any(|place| is_in(&cut, place)) {
                    both.into_iter().for_each(|place| take(&mut cut, place));
                }
            }
            for (join, freeze) in joins.dependencies() {
                if is_in(&cut, &join) {
                    take(&mut cut, freeze);
                }
            }
            if !has_grown {
                return cut;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::replica::EntryKind;
    use ringfort_cluster::{Index, LogEntry, Term};

    use super::*;
    use TransactionStep::{Commit, Finish, Forget, Prepare};

    fn fed(turn: u64, (group, index): (u32, u64)) -> FedEntry {
        FedEntry {
            turn,
            group: GroupId(group),
            entry: LogEntry {
                index: Index(index),
                term: Term(1),
                kind: EntryKind::Commands,
                data: Vec::new().into(),
            },
        }
    }

    /// Its turn, its group and index, and the steps of transactions in it.
    type ShownEntry<'a> = (u64, (u32, u64), &'a [(u8, TransactionStep)]);

    fn found(begins: &[(u32, u64)], alone: &[u32], entries: &[ShownEntry]) -> Vec<(u32, u64)> {
        let cut = begins
            .iter()
            .map(|(group, index)| (GroupId(*group), *index));
        let alone = alone.iter().copied().map(GroupId).collect();
        let mut finder = CutFinder::new(cut.collect(), alone);
        for (turn, place, steps) in entries {
            let steps = steps
                .iter()
                .map(|(id, step)| (TransactionId([*id; 16]), *step));
            let looked = EntrySummary {
                clock_ms: Some(*turn),
                steps: steps.collect(),
                ..EntrySummary::default()
            };
            finder.show(7, &fed(*turn, *place), &looked);
        }
        let cut = finder.find(&BTreeMap::new(), &Joins::default()).into_iter();
        cut.map(|(group, index)| (group.0, index)).collect()
    }

    #[test]
    fn what_was_applied_in_one_turn_is_in_as_a_whole_where_a_node_decides_alone() {
        let entries: &[ShownEntry] = &[
            (1, (0, 5), &[]),
            (1, (1, 9), &[]),
            (2, (0, 6), &[]),
            (3, (1, 10), &[]),
        ];
        assert_eq!(found(&[(0, 5), (1, 8)], &[0, 1], entries), [(0, 5), (1, 9)]);
        // Elsewhere it means nothing.
        assert_eq!(found(&[(0, 5), (1, 8)], &[], entries), [(0, 5), (1, 8)]);
    }

    /// A restore to a moment had what was written seconds later: the next leader, which had it all from others, had applied that in one turn with entries
    /// from before.
    #[test]
    fn what_was_stamped_long_after_a_moment_is_not_in_whoever_applied_it_at_once() {
        let begins = [(GroupId(0), 5), (GroupId(1), 8)];
        let found = |clocks: [Option<u64>; 2]| {
            let alone = BTreeSet::from([GroupId(0), GroupId(1)]);
            let mut finder = CutFinder::new(begins.into(), alone);
            for (place, clock_ms) in [(0, 5), (1, 9)].into_iter().zip(clocks) {
                let looked = EntrySummary {
                    clock_ms,
                    ..EntrySummary::default()
                };
                finder.show(7, &fed(1, place), &looked);
            }
            finder.find(&BTreeMap::new(), &Joins::default())[&GroupId(1)]
        };
        assert_eq!(found([Some(70_000), Some(70_003)]), 9);
        assert_eq!(found([Some(70_000), Some(73_000)]), 8);
        // An entry without commands, such as the first one of a leader.
        assert_eq!(found([None, Some(73_000)]), 8);
    }

    /// A coordinator died after only one group had forgotten its transaction. Seven seconds later
    /// the other group finished it again, and a restore included those seven seconds.
    #[test]
    fn a_repeated_step_does_not_extend_the_cut() {
        let mut entries: Vec<ShownEntry> = vec![
            (1, (0, 3), &[(1, Finish)]),
            (1, (1, 3), &[(1, Finish)]),
            (2, (0, 4), &[(1, Forget)]),
            (9, (0, 900), &[(1, Finish)]),
            (9, (1, 900), &[(1, Forget)]),
        ];
        for _ in 0..2 {
            assert_eq!(found(&[(0, 5), (1, 2)], &[], &entries), [(0, 5), (1, 3)]);
            entries.reverse();
        }
    }

    #[test]
    fn a_child_and_the_split_of_its_parent_are_in_together() {
        let split = SplitRecord {
            parent: GroupId(0),
            child: GroupId(2),
            index: Index(5),
            term: Term(1),
        };
        let found = |begins: [u64; 2]| {
            let mut finder = CutFinder::new((0..).map(GroupId).zip(begins).collect(), [].into());
            for (place, step) in [((2, 7), Prepare), ((1, 3), Commit)] {
                let looked = EntrySummary {
                    steps: vec![(TransactionId([1; 16]), step)],
                    ..EntrySummary::default()
                };
                finder.show(7, &fed(1, place), &looked);
            }
            let cut = finder.find(&[(split.child, split)].into(), &Joins::default());
            cut.into_values().collect::<Vec<_>>()
        };
        assert_eq!(found([4, 2]), [4, 2]);
        assert_eq!(found([5, 2]), [5, 2, 5]);
        // Group 1 has committed what the child has prepared.
        assert_eq!(found([4, 3]), [5, 3, 7]);
    }

    #[test]
    fn the_steps_before_one_that_is_in_are_in_too_and_so_on() {
        let entries: &[ShownEntry] = &[
            (1, (1, 4), &[(1, Prepare)]),
            (2, (0, 7), &[(1, Commit)]),
            (3, (1, 5), &[(1, Finish), (2, Prepare)]),
            (4, (2, 3), &[(2, Commit)]),
            (5, (0, 6), &[(2, Finish)]),
            (6, (2, 4), &[(2, Forget)]),
        ];
        // Finished in group 1, so its decider has committed it. That entry follows one that finishes another, which group 2 decides.
        assert_eq!(
            found(&[(0, 2), (1, 5), (2, 0)], &[], entries),
            [(0, 7), (1, 5), (2, 3)]
        );
        // Prepared alone forces nothing.
        assert_eq!(
            found(&[(0, 2), (1, 4), (2, 0)], &[], entries),
            [(0, 2), (1, 4), (2, 0)]
        );
        // Who has forgotten it could not tell the others any more.
        assert_eq!(
            found(&[(0, 2), (1, 0), (2, 4)], &[], entries),
            [(0, 7), (1, 5), (2, 4)]
        );
    }
}
