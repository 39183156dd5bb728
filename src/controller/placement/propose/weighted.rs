//! Balances shards of different sizes, and then their load.
//!
//! A node's *level* is the cost of its replicas divided by its share. Nothing moves while all levels are between
//! [`LOW`] and [`HIGH`]. A node outside that range is brought well inside it, and every move lowers the highest level
//! involved by [`GAIN_MIN`]. Balancing therefore terminates, and noise does not reverse it.

use super::{shares, Board, UNIT};
use crate::placement::room::Purpose;
use crate::placement::usage::{LoadRange, Usage};
use std::cmp::Reverse;

const HIGH: f64 = 1.08;
const LOW: f64 = 0.90;
/// The target levels for a node that was above `HIGH` or below `LOW`.
pub(super) const HIGH_GOAL: f64 = 1.03;
pub(super) const LOW_GOAL: f64 = 0.97;
const GAIN_MIN: f64 = 0.04;
/// Optional moves keep both nodes within this distance of their share.
const COMFORT: f64 = 0.05;

/// A missing replica goes to one of the first this many nodes of its ring walk, if one is below its share.
const WALK_MAX: usize = 32;
/// How many shards and nodes are tried for an exchange.
const EXCHANGE_SHARDS_MAX: usize = 8;
const EXCHANGE_NODES_MAX: usize = 4;
/// The maximum number of iterations for the cost cap of oversized shards to converge.
const CAP_ROUNDS_MAX: usize = 64;

/// Replicas move for load off a node that exceeds its share by both this ratio and this many commands per second.
const HOT: f64 = 1.3;
const HOT_EXCESS_MIN: f64 = 1000.0;
/// A shard is worth moving for its load if that is at least this fraction of a node's share.
const HOT_SHARD_PART_MIN: f64 = 0.1;

impl Board<'_> {
    /// Weights the shards by `costs`. No node's share exceeds its cap.
    pub(super) fn weigh(&mut self, costs: Vec<u64>, caps: &[u64]) {
        // A shard that is larger than any share fills its nodes. If its excess counted towards the shares, all other
        // nodes would stay below theirs forever.
        let heaviest = self.weights.iter().max().copied().unwrap_or(1) as f64;
        let part = heaviest * self.replicas as f64 / self.weights.iter().sum::<u64>() as f64;
        let smallest = costs.iter().min().copied().unwrap_or(1);
        let mut cost_max = costs.iter().max().copied().unwrap_or(1);
        for _ in 0..CAP_ROUNDS_MAX {
            let total: u64 = costs.iter().map(|it| cost_max.min(*it)).sum();
            let share = ((total as f64 * part) as u64).max(smallest);
            if share >= cost_max {
                break;
            }
            cost_max = share;
        }
        let total = costs.iter().map(|it| cost_max.min(*it)).sum();
        let load = |held: &Vec<usize>| held.iter().map(|&shard| costs[shard]).sum();
        self.loads = self.holds.iter().map(load).collect();
        self.shares = shares(self, total, |node| caps[node]);
        self.costs = costs;
    }

    fn level_at(&self, node: usize, load: u64) -> f64 {
        load as f64 * UNIT as f64 / self.shares[node].max(1) as f64
    }

    fn level(&self, node: usize) -> f64 {
        self.level_at(node, self.loads[node])
    }

    fn level_with(&self, node: usize, shard: usize) -> f64 {
        self.level_at(node, self.loads[node] + self.costs[shard])
    }

    fn level_without(&self, node: usize, shard: usize) -> f64 {
        self.level_at(node, self.loads[node] - self.costs[shard])
    }

    /// The nodes that may take replicas, the emptiest first.
    fn by_level(&self) -> Vec<usize> {
        self.spend(self.ids.len());
        let mut nodes: Vec<usize> = (0..self.ids.len()).collect();
        nodes.retain(|&node| !self.is_closed[node]);
        nodes.sort_by_cached_key(|&node| self.level(node).to_bits());
        nodes
    }

    /// Places missing replicas, the largest first: where the ring proposes, unless that node would
    /// exceed its share.
    pub(super) fn fill_by_cost(&mut self) {
        for shard in self.incomplete_shards() {
            while self.sets[shard].len() < self.replicas {
                let fits = |node: &usize| self.fits(shard, *node, None);
                let near = (self.ring.walk(self.shards[shard]).take(WALK_MAX))
                    .find(|it| self.level_with(*it, shard) <= HIGH_GOAL && fits(it));
                let emptiest = || {
                    let all = (0..self.ids.len()).filter(fits);
                    all.min_by_key(|&node| self.level_with(node, shard).to_bits())
                };
                let Some(node) = near.or_else(emptiest) else {
                    break;
                };
                self.take(shard, node);
            }
        }
    }

    pub(super) fn balance_costs(&mut self) {
        self.begin_search();
        for node in self.by_level() {
            if self.level(node) < LOW && self.shares[node] > 0 && self.spend(4 * self.shards.len())
            {
                self.pull(node);
            }
        }
        self.begin_search();
        // The level above which each node gives replicas away.
        let mut bounds = vec![HIGH; self.ids.len()];
        while self.spend(self.ids.len()) {
            let over = (0..self.ids.len()).filter(|&node| self.level(node) > bounds[node]);
            let Some(from) = over.max_by_key(|&node| self.level(node).to_bits()) else {
                return;
            };
            let bound = self.level(from) - GAIN_MIN;
            bounds[from] = HIGH_GOAL;
            match self.best_move(from, None, bound) {
                Some((shard, to)) => self.shift(shard, from, to),
                None if self.exchange(from, bound) => {}
                None => bounds[from] = f64::INFINITY,
            }
        }
    }

    /// Gives a node the shards that are nearest to it on the ring, from nodes that can spare them.
    fn pull(&mut self, to: usize) {
        let mut near: Vec<usize> = (0..self.shards.len()).collect();
        near.sort_by_cached_key(|&shard| self.ring.distance(self.shards[shard], to));
        // Each pass has the source's minimum level before and after a move, then the target's maximum before and after.
        let passes = [
            (1.0 + COMFORT, 1.0 - COMFORT, LOW_GOAL, HIGH_GOAL),
            // A node of large shards would soon pass `HIGH`, and then need a costlier exchange.
            (HIGH - 0.02, LOW, LOW_GOAL, HIGH_GOAL),
            (HIGH - 0.01, LOW - 0.1, LOW_GOAL, HIGH_GOAL),
            (0.0, LOW_GOAL, LOW_GOAL, HIGH_GOAL),
            (0.0, LOW + 0.02, LOW_GOAL, HIGH_GOAL),
            (0.0, 0.0, LOW, f64::INFINITY),
        ];
        for (giver_min, left_min, goal, taker_max) in passes {
            for &shard in &near {
                if self.level(to) >= goal {
                    break;
                }
                let taken = self.level_with(to, shard);
                let gives = |&from: &usize| {
                    taken <= taker_max
                        && self.level(from) >= giver_min.max(taken + GAIN_MIN)
                        && self.level_without(from, shard) >= left_min
                        && self.fits(shard, to, Some(from))
                };
                let givers = self.sets[shard].iter().copied().filter(gives);
                if let Some(from) = givers.max_by_key(|&from| self.level(from).to_bits()) {
                    self.shift(shard, from, to);
                }
            }
        }
    }

    /// The move off `from` that improves the balance most, or the smallest one that is sufficient. Its target ends at
    /// or below `bound`. `arriving` is a shard that `from` is making room for.
    fn best_move(
        &self,
        from: usize,
        arriving: Option<usize>,
        bound: f64,
    ) -> Option<(usize, usize)> {
        let takers = self.by_level();
        let coming = arriving.filter(|shard| !self.sets[*shard].contains(&from));
        let load = self.loads[from] + coming.map_or(0, |shard| self.costs[shard]);
        let shards = self.holds[from].iter().filter(|it| Some(**it) != arriving);
        let moves = shards.filter_map(|&shard| {
            let mut takers = (takers.iter().copied())
                .take_while(|&to| self.level(to) < bound && self.spend(1))
                .filter(|&to| self.level_with(to, shard) <= bound);
            let to = takers.find(|&to| self.fits(shard, to, Some(from)))?;
            let left = self.level_at(from, load - self.costs[shard]);
            let highest = left.max(self.level_with(to, shard)).max(HIGH_GOAL);
            Some((highest.to_bits(), self.costs[shard], shard, to))
        });
        moves.min().map(|(_, _, shard, to)| (shard, to))
    }

    /// Moves a shard that is too large for any target, by having the target give up smaller ones in return.
    fn exchange(&mut self, from: usize, bound: f64) -> bool {
        let mut shards = self.holds[from].clone();
        shards.retain(|&shard| self.level_without(from, shard) <= bound);
        shards.sort_by_key(|&shard| self.costs[shard]);
        shards.truncate(EXCHANGE_SHARDS_MAX);
        (shards.into_iter()).any(|shard| self.displace_anywhere(shard, Some(from), bound))
    }

    /// Places a missing replica on a node that first gives others away.
    pub(super) fn place_by_displacing(&mut self, shard: usize) -> bool {
        self.displace_anywhere(shard, None, f64::MAX)
    }

    fn displace_anywhere(&mut self, shard: usize, from: Option<usize>, bound: f64) -> bool {
        let mut takers = self.by_level();
        takers.retain(|&to| self.is_allowed(shard, to, from));
        takers.retain(|&to| self.level_at(to, self.costs[shard]) <= bound);
        takers.truncate(EXCHANGE_NODES_MAX);
        (takers.into_iter()).any(|to| self.displace(shard, from, to, bound))
    }

    /// Brings a shard to `to`, and moves others from there until no node involved is above `bound`.
    /// Each move fits once the earlier ones are done. Changes nothing if that fails.
    fn displace(&mut self, shard: usize, from: Option<usize>, to: usize, bound: f64) -> bool {
        let purpose = from.map_or(Purpose::Repair, |_| Purpose::Balance);
        let mut made: Vec<(usize, Option<usize>, usize)> = Vec::new();
        let mut has_arrived = false;
        loop {
            let next = if !has_arrived && self.obstacle(shard, to, purpose).is_none() {
                has_arrived = true;
                (shard, from, to)
            } else if has_arrived && self.level(to) <= bound {
                return true;
            } else if let Some((other, taker)) = self.best_move(to, Some(shard), bound) {
                (other, Some(to), taker)
            } else {
                break;
            };
            next.1.into_iter().for_each(|from| self.leave(next.0, from));
            self.take(next.0, next.2);
            made.push(next);
        }
        for (shard, from, to) in made.into_iter().rev() {
            self.leave(shard, to);
            from.into_iter().for_each(|from| self.take(shard, from));
        }
        false
    }

    /// Moves one busy shard off an overloaded node. A quiet shard moves the other way, unless the sizes stay balanced
    /// without that. Balancing by size or count therefore never undoes the move.
    pub(super) fn balance_load(&mut self, usage: &Usage, is_weighted: bool) {
        self.begin_search();
        let load = |shard: usize| usage.groups[shard].load;
        let sum = |held: &Vec<usize>| {
            let loads = held.iter().map(|&shard| load(shard));
            loads.fold(LoadRange::default(), LoadRange::plus)
        };
        let loads: Vec<LoadRange> = self.holds.iter().map(sum).collect();
        let total: u64 = loads.iter().map(|it| it.mean()).sum();
        let per_share = total as f64
            / (self.shares.iter().map(|&it| it as f64))
                .sum::<f64>()
                .max(1.0);
        let fair: Vec<f64> = self
            .shares
            .iter()
            .map(|&it| it as f64 * per_share)
            .collect();
        let heat = |node: usize| loads[node].mean() as f64 / fair[node].max(1.0);
        let mut nodes = self.by_level();
        nodes.sort_by_key(|&node| heat(node).to_bits());
        let is_hot = |&&node: &&usize| {
            heat(node) > HOT && loads[node].mean() as f64 > fair[node] + HOT_EXCESS_MIN
        };
        for &from in nodes.iter().rev().filter(is_hot) {
            let mut shards = self.holds[from].clone();
            shards.retain(|&it| load(it).mean() as f64 >= fair[from] * HOT_SHARD_PART_MIN);
            shards.sort_by_key(|&shard| Reverse(load(shard).mean()));
            for shard in shards {
                let of = |node: usize| (loads[node], self.shares[node]);
                let takers = (nodes.iter().copied())
                    .take_while(|&to| load(shard).evens_out(of(from), of(to)) && self.spend(1))
                    .filter(|&to| self.fits(shard, to, Some(from)));
                let found = takers.take(EXCHANGE_NODES_MAX).find_map(|to| {
                    let quiet = self.holds[to].iter().copied().filter(|&other| {
                        load(other).high <= load(shard).low / 4 && self.fits(other, from, Some(to))
                    });
                    let mut returns =
                        (is_weighted.then_some(None).into_iter()).chain(quiet.map(Some));
                    let other = returns.find(|other| {
                        let (gone, back) =
                            (self.costs[shard], other.map_or(0, |it| self.costs[it]));
                        self.stays_balanced(from, gone, back) && self.stays_balanced(to, back, gone)
                    });
                    Some((to, other?))
                });
                if let Some((to, other)) = found {
                    self.shift(shard, from, to);
                    return other.into_iter().for_each(|it| self.shift(it, to, from));
                }
            }
        }
    }

    fn stays_balanced(&self, node: usize, given: u64, taken: u64) -> bool {
        let before = self.level(node);
        let after = self.level_at(node, self.loads[node] + taken - given);
        (before.min(1.0 - COMFORT)..=before.max(1.0 + COMFORT)).contains(&after)
    }
}
