//! The recent creations and removals of a keyspace's keys, from which WATCH can tell whether a missing key has existed in between.
//! This is replicated data.
//!
//! A division or join begins a new *branch* of the history. An [`Ancestor`] translates a position in an earlier branch into
//! the current counters. After a join there may be several for one branch, and the key's own is among them.

use super::creations::{Creations, CREATIONS_MAX};
use super::Tombstones;

/// A join keeps this many of its source's creations.
const JOINED_CREATIONS_MAX: usize = 256;
const ANCESTORS_MAX: usize = 128;
/// Outside branch 0, these enclose the creations of a join's source. A watcher of the target skips them: they may repeat
/// old creations of its key, from before the two groups were divided.
const JOINED_BEGIN: u32 = 0;
const JOINED_END: u32 = 1;
const HASH_MIN: u32 = 2;

/// The counters wrap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyHistory {
    creations: u32,
    pub(super) removals: u32,
    /// Counts SWAPDBs, which replace keys with others that may have the same versions.
    pub(super) swaps: u32,
    /// The low hash bits of the last created keys, oldest first.
    created: Creations,
    /// Later branches have higher numbers. Before semantics version 10 it is always 0.
    branch: u32,
    /// Ancestors of earlier branches may have been dropped.
    oldest_branch: u32,
    ancestors: Vec<Ancestor>,
    /// They are encoded separately.
    pub(crate) tombstones: Tombstones,
}

/// A moment in a [`KeyHistory`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryPosition {
    pub creations: u32,
    pub removals: u32,
    pub branch: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ancestor {
    branch: u32,
    /// Its own count of creations at its end.
    end: u32,
    /// A join has dropped creations that follow a position this far before `end`, or further.
    reach: u32,
    /// What to add to its counters.
    creations: u32,
    removals: u32,
}

impl KeyHistory {
    #[inline]
    pub(super) fn note_creation(&mut self, hash: u32) {
        self.tombstones.note_creation(hash);
        self.push(self.stored(hash));
    }

    #[inline]
    fn stored(&self, hash: u32) -> u32 {
        if self.branch == 0 {
            hash
        } else {
            hash.max(HASH_MIN)
        }
    }

    /// Whether a key was created from this index of `created` on.
    fn has_created(&self, hash: u32, from: usize) -> bool {
        let (hash, mut depth) = (self.stored(hash), 0usize);
        self.created.iter().skip(from).any(|it| {
            match it {
                JOINED_BEGIN if self.branch != 0 => depth += 1,
                JOINED_END => depth = depth.saturating_sub(1),
                _ => {}
            }
            it == hash && depth == 0
        })
    }

    #[inline]
    fn push(&mut self, hash: u32) {
        self.created.push(hash);
        self.creations = self.creations.wrapping_add(1);
    }

    /// `later` must have begun with this history's tombstones.
    pub(super) fn append(&mut self, later: Self) {
        let creations = self.creations.wrapping_add(later.creations);
        (later.created.iter()).for_each(|hash| self.note_creation(hash));
        (self.creations, self.tombstones) = (creations, later.tombstones);
        self.removals = self.removals.wrapping_add(later.removals);
    }

    pub(super) fn position(&self) -> HistoryPosition {
        HistoryPosition {
            creations: self.creations,
            removals: self.removals,
            branch: self.branch,
        }
    }

    /// Whether a key that is missing now may have existed since a position. One that `has_expired` needs no removal for that.
    pub(super) fn may_have_existed(
        &self,
        hash: u32,
        since: HistoryPosition,
        has_expired: bool,
    ) -> bool {
        let by_way_of = |it: Ancestor| {
            let later = self
                .creations
                .wrapping_sub(since.creations.wrapping_add(it.creations));
            let is_kept = it.end.wrapping_sub(since.creations) < it.reach;
            match self
                .created
                .len()
                .checked_sub(later as usize)
                .filter(|_| is_kept)
            {
                Some(older) => self.has_created(hash, older),
                None => has_expired || since.removals.wrapping_add(it.removals) != self.removals,
            }
        };
        let mut ways = self
            .branches()
            .filter(|it| it.branch == since.branch)
            .peekable();
        since.branch < self.oldest_branch || ways.peek().is_none() || ways.any(by_way_of)
    }

    /// Its ancestors, and itself as one.
    fn branches(&self) -> impl Iterator<Item = Ancestor> + '_ {
        let own = Ancestor {
            branch: self.branch,
            end: self.creations,
            reach: u32::MAX,
            creations: 0,
            removals: 0,
        };
        self.ancestors.iter().copied().chain([own])
    }

    /// Continues under a number that no other history of this database has. One without events stays as it is, and takes no space.
    pub(crate) fn begin_branch(&mut self, branch: u32) {
        if *self != Self::default() {
            self.set_branch(branch, self.branches().collect());
        }
    }

    fn set_branch(&mut self, branch: u32, mut ancestors: Vec<Ancestor>) {
        if self.branch == 0 {
            self.created = self.created.iter().map(|it| it.max(HASH_MIN)).collect();
        }
        ancestors.sort_unstable();
        ancestors.dedup();
        if let Some(dropped) = ancestors.iter().rev().nth(ANCESTORS_MAX) {
            self.oldest_branch = self.oldest_branch.max(dropped.branch + 1);
        }
        ancestors.retain(|it| it.branch >= self.oldest_branch);
        (self.branch, self.ancestors) = (branch, ancestors);
    }

    /// Takes in the history of another group. Without a new `branch`, as before semantics version 10, the counters of both are
    /// left far behind: every missing key that is being watched counts as changed.
    pub(super) fn join(&mut self, other: &Self, branch: Option<u32>) {
        if *self == Self::default() && *other == Self::default() {
            return;
        }
        self.swaps = self.swaps.max(other.swaps);
        let Some(branch) = branch else {
            *self = Self {
                creations: (self.creations.max(other.creations))
                    .wrapping_add(CREATIONS_MAX as u32 + 1),
                removals: self.removals.max(other.removals).wrapping_add(1),
                swaps: self.swaps,
                ..Self::default()
            };
            return;
        };
        self.tombstones.join(&other.tombstones);
        let mut ancestors = Vec::from_iter(self.branches());
        self.set_branch(branch, Vec::new());
        self.push(JOINED_BEGIN);
        let least = if other.branch == 0 { HASH_MIN } else { 0 };
        let kept = other.created.len().min(JOINED_CREATIONS_MAX);
        other
            .created
            .iter()
            .skip(other.created.len() - kept)
            .for_each(|hash| self.push(least.max(hash)));
        ancestors.extend(other.branches().map(|it| {
            let later = other
                .creations
                .wrapping_sub(it.end.wrapping_add(it.creations));
            Ancestor {
                reach: it.reach.min((kept as u32 + 1).saturating_sub(later)),
                creations: it
                    .creations
                    .wrapping_add(self.creations.wrapping_sub(other.creations)),
                removals: it
                    .removals
                    .wrapping_add(self.removals.wrapping_sub(other.removals)),
                ..it
            }
        }));
        self.push(JOINED_END);
        self.oldest_branch = self.oldest_branch.max(other.oldest_branch);
        self.set_branch(branch, ancestors);
    }

    /// Empty if nothing has happened yet. Otherwise, as little-endian u32: the three counters and the hashes. Unless the branch
    /// is 0, the two branch numbers and the ancestors follow, and then the number of ancestors in one byte.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }
        let mut numbers = vec![self.creations, self.removals, self.swaps];
        numbers.extend(self.created.iter());
        if self.branch != 0 {
            numbers.extend([self.branch, self.oldest_branch]);
            numbers.extend(
                self.ancestors
                    .iter()
                    .flat_map(|it| [it.branch, it.end, it.reach, it.creations, it.removals]),
            );
        }
        let count = (self.branch != 0).then_some(self.ancestors.len() as u8);
        numbers
            .into_iter()
            .flat_map(u32::to_le_bytes)
            .chain(count)
            .collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let (numbers, count) = bytes.as_chunks();
        let numbers = Vec::from_iter(numbers.iter().copied().map(u32::from_le_bytes));
        let tail_len = count.first().map_or(0, |it| 2 + 5 * usize::from(*it));
        let (head, tail) = numbers.split_at(numbers.len().saturating_sub(tail_len));
        let (&[branch, oldest_branch], ancestors) =
            tail.split_first_chunk().unwrap_or((&[0; 2], &[]));
        let ancestor = |&[branch, end, reach, creations, removals]: &[u32; 5]| Ancestor {
            branch,
            end,
            reach,
            creations,
            removals,
        };
        let mut head = head.iter().copied();
        Self {
            creations: head.next().unwrap_or(0),
            removals: head.next().unwrap_or(0),
            swaps: head.next().unwrap_or(0),
            created: head.collect(),
            branch,
            oldest_branch,
            ancestors: ancestors.as_chunks().0.iter().map(ancestor).collect(),
            tombstones: Tombstones::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    const KEYS: usize = 8;

    /// Watches, creates and removes keys while their groups divide and join. Returns how often an unchanged key counted as changed.
    fn false_alarms(seed: u64, steps: u32, noise_max: usize) -> usize {
        let (rng, mut groups, mut owners) =
            (&mut Rng::new(seed), vec![KeyHistory::default()], [0; KEYS]);
        groups[0].note_creation(99);
        let (mut watches, mut alarms) = (Vec::new(), 0);
        for step in 1..steps {
            let (key, other) = (rng.below(KEYS), owners[rng.below(KEYS)]);
            let own = owners[key];
            match rng.below(6) {
                0 => watches.push((key, groups[own].position(), false)),
                1 => {
                    groups[own].note_creation(HASH_MIN + key as u32);
                    groups[own].removals += 1;
                    watches.iter_mut().for_each(|it| it.2 |= it.0 == key);
                }
                2 => (0..rng.below(noise_max)).for_each(|_| groups[own].note_creation(99)),
                3 => {
                    let mut child = groups[own].clone();
                    groups[own].begin_branch(2 * step);
                    child.begin_branch(2 * step + 1);
                    owners
                        .iter_mut()
                        .filter(|it| **it == own && rng.below(2) == 0)
                        .for_each(|it| *it = groups.len());
                    groups.push(child);
                }
                _ if own != other => {
                    let source = std::mem::take(&mut groups[other]);
                    groups[own].join(&source, Some(2 * step));
                    owners
                        .iter_mut()
                        .filter(|it| **it == other)
                        .for_each(|it| *it = own);
                }
                _ => assert_eq!(KeyHistory::decode(&groups[own].encode()), groups[own]),
            }
            for &(_, since, has_existed) in watches.iter().filter(|it| it.0 == key) {
                let is_reported =
                    groups[owners[key]].may_have_existed(HASH_MIN + key as u32, since, false);
                assert!(is_reported || !has_existed, "seed {seed}, step {step}");
                alarms += usize::from(is_reported && !has_existed);
            }
        }
        alarms
    }

    #[test]
    fn no_change_of_a_watched_key_is_missed_however_much_is_forgotten() {
        let alarms = (0..60).map(|seed| false_alarms(seed, 300, [2, 200, 2000][seed as usize % 3]));
        assert!(alarms.sum::<usize>() > 0, "no limit was reached");
    }

    #[test]
    fn divisions_and_joins_do_not_count_as_changes() {
        for seed in 0..300 {
            assert_eq!(false_alarms(seed, 30, 4), 0, "seed {seed}");
        }
    }
}
