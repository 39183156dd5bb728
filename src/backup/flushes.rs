//! Excludes a FLUSHALL, FLUSHDB or SWAPDB from a cut unless every group includes it.
//!
//! Each group logs such a command separately and timestamps it with its own clock, so a point in
//! time can fall between the timestamps. The entries share no id: those closest in time are treated
//! as one command.

use std::collections::BTreeMap;

use ringfort_cluster::GroupId;

use super::cut::ConsistentCut;

/// The stamps of one command are at most this far apart.
const APART_MS_MAX: u64 = 5_000;

/// The flushes of one group on both sides of the cut.
#[derive(Default)]
struct GroupFlushes {
    /// The index and stamp of the last one in the cut.
    last: Option<(u64, u64)>,
    /// The stamps of the one before it, and of the first one after the cut.
    previous_ms: Option<u64>,
    next_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct FlushFinder(BTreeMap<GroupId, GroupFlushes>);

impl FlushFinder {
    /// Notes an entry that holds a flush. Each group's entries come in order.
    pub fn note(&mut self, group: GroupId, (index, stamp_ms): (u64, u64), is_in_cut: bool) {
        let flushes = self.0.entry(group).or_default();
        match is_in_cut {
            true => flushes.previous_ms = flushes.last.replace((index, stamp_ms)).map(|it| it.1),
            false => flushes.next_ms = flushes.next_ms.or(Some(stamp_ms)),
        }
    }

    /// Moves the cut before a flush that only some groups have in it. Returns the first stamp of the last flush that remains.
    pub fn exclude_partial(self, cut: &mut ConsistentCut) -> Option<u64> {
        let excluded_ms = self.0.values().filter_map(|it| it.next_ms).min();
        let mut included = Vec::new();
        for (group, flushes) in self.0 {
            let Some((index, stamp_ms)) = flushes.last else {
                continue;
            };
            let is_partial = excluded_ms.is_some_and(|excluded_ms| {
                let apart_ms = excluded_ms.abs_diff(stamp_ms);
                let is_nearer = |next_ms: u64| apart_ms < next_ms.abs_diff(excluded_ms);
                apart_ms <= APART_MS_MAX && flushes.next_ms.is_none_or(is_nearer)
            });
            if is_partial {
                cut.insert(group, index - 1);
                included.extend(flushes.previous_ms);
            } else {
                included.push(stamp_ms);
            }
        }
        let last_ms = *included.iter().max()?;
        included.retain(|stamp_ms| last_ms - stamp_ms <= APART_MS_MAX);
        included.into_iter().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every entry is a flush with these stamps. Returns the cut of each group, and the flush that is reported.
    fn cut_at(at_ms: u64, shards: [&[u64]; 2]) -> (Vec<u64>, Option<u64>) {
        let (mut finder, mut cut) = (FlushFinder::default(), ConsistentCut::new());
        for (group, stamps) in (0..).map(GroupId).zip(shards) {
            for (index, stamp_ms) in (1..).zip(stamps) {
                finder.note(group, (index, *stamp_ms), *stamp_ms <= at_ms);
                *cut.entry(group).or_default() += u64::from(*stamp_ms <= at_ms);
            }
        }
        let flushed_ms = finder.exclude_partial(&mut cut);
        (cut.into_values().collect(), flushed_ms)
    }

    /// One group's clock was behind, and the moment before a FLUSHALL lacked its keys.
    #[test]
    fn a_flush_is_in_for_all_shards_or_for_none() {
        let once: [&[u64]; 2] = [&[9_200], &[10_001]];
        assert_eq!(cut_at(10_000, once), (vec![0, 0], None));
        assert_eq!(cut_at(10_001, once), (vec![1, 1], Some(9_200)));
        let twice: [&[u64]; 2] = [&[1_000, 1_500], &[1_010, 1_510]];
        assert_eq!(cut_at(1_499, twice), (vec![1, 1], Some(1_000)));
        assert_eq!(cut_at(1_505, twice), (vec![1, 1], Some(1_000)));
        let apart: [&[u64]; 2] = [&[1_000], &[60_000]];
        assert_eq!(cut_at(59_000, apart), (vec![1, 0], Some(1_000)));
    }
}
