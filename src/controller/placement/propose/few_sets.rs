//! Chooses which shards make a proposal's moves, so that few distinct replica sets result. Each set needs its own group.
//!
//! The number of moves from each node to each other one stays the same, and so does the balance. The shards must
//! therefore be of about equal size.

use super::Board;
use std::collections::BTreeMap;

/// The node that a replica leaves, unless it is no candidate or the replica is new, and the node that gets it.
type Move = (Option<usize>, usize);

impl Board<'_> {
    /// Makes the moves since `before` again, with whole sets where possible. Keeps the proposal if that fails.
    pub(super) fn gather_moves(&mut self, before: &[Vec<usize>]) {
        let Some(moves) = self.moves_since(before).filter(|it| !it.is_empty()) else {
            return;
        };
        let proposed = self.sets.clone();
        self.set_all(before);
        self.begin_search();
        let are_made = moves
            .into_iter()
            .all(|(step, count)| self.move_shards(step, count));
        let is_sound = |(set, proposed): (&Vec<usize>, &Vec<usize>)| {
            set.len() == proposed.len() && !set.iter().any(|it| self.is_crowded(set, *it))
        };
        if !are_made || !self.sets.iter().zip(&proposed).all(is_sound) {
            self.set_all(&proposed);
        }
    }

    /// How often each move was made; `None` if a shard has fewer replicas than before.
    fn moves_since(&self, before: &[Vec<usize>]) -> Option<BTreeMap<Move, usize>> {
        let mut moves = BTreeMap::new();
        for (old, new) in before.iter().zip(&self.sets) {
            let mut left = old.iter().copied().filter(|it| !new.contains(it));
            for &to in new.iter().filter(|it| !old.contains(it)) {
                *moves.entry((left.next(), to)).or_default() += 1;
            }
            if left.next().is_some() {
                return None;
            }
        }
        Some(moves)
    }

    /// Makes a move with `count` shards. It prefers those that then join an existing set, and then those of large sets.
    fn move_shards(&mut self, (from, to): Move, mut count: usize) -> bool {
        while count > 0 && self.spend(self.sets.len()) {
            let mut by_set: BTreeMap<&[usize], Vec<usize>> = BTreeMap::new();
            for (shard, set) in self.sets.iter().enumerate() {
                let may_leave = from.map_or(set.len() < self.replicas, |it| set.contains(&it));
                let movable = by_set.entry(set).or_default();
                movable.extend((may_leave && self.fits(shard, to, from)).then_some(shard));
            }
            let joins_a_set = |set: &[usize]| {
                let mut next = Vec::from_iter(
                    set.iter()
                        .copied()
                        .filter(|it| Some(*it) != from)
                        .chain([to]),
                );
                next.sort_unstable();
                by_set.contains_key(&next[..])
            };
            let sets = by_set.iter().filter(|(_, movable)| !movable.is_empty());
            let Some((_, shards)) =
                sets.max_by_key(|(set, movable)| (joins_a_set(set), movable.len()))
            else {
                return false;
            };
            let mut shards = shards.clone();
            shards.sort_by_cached_key(|&shard| self.ring.distance(self.shards[shard], to));
            for shard in shards {
                if count > 0 && self.fits(shard, to, from) {
                    from.into_iter().for_each(|from| self.leave(shard, from));
                    self.take(shard, to);
                    count -= 1;
                }
            }
        }
        count == 0
    }

    fn set_all(&mut self, sets: &[Vec<usize>]) {
        for (shard, set) in sets.iter().enumerate() {
            if self.sets[shard] != *set {
                (self.sets[shard].clone().into_iter()).for_each(|node| self.leave(shard, node));
                set.iter().for_each(|&node| self.take(shard, node));
            }
        }
    }
}
