//! Chooses the nodes for each shard. From the current placement and the available nodes, it proposes replica sets that
//! are on distinct nodes, spread over zones, balanced, and otherwise as close to the current ones as possible. It
//! neither plans the steps nor chooses the voters.
//!
//! The proposal satisfies these rules, in order of precedence:
//!
//! 1. a shard's replicas are on distinct nodes;
//! 2. no zone has more replicas of a shard than necessary, given the number of zones and their room;
//! 3. each node holds its weighted share of all replicas, rounded down or up (if zones or very unequal weights prevent
//!    that, as close as chains of moves can get);
//! 4. replicas move only if necessary, so a new node takes no more than its share, and nothing else moves;
//! 5. a replica that moves goes to the node that the ring prefers.
//!
//! `bounded` adds the nodes' capacity limits, and `weighted` replaces rule 3 if the shards differ in size.

mod bounded;
mod weighted;

pub(super) use bounded::propose_bounded;

use super::room::{Ledger, Purpose, Shortage};
use super::shares::{share_out, UNIT};
use super::usage::Resource;
use crate::ring::Ring;
use ringfort_cluster::types::{GroupId, ShardId};
use ringfort_cluster::NodeId;
use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// The number of chains of moves that are tried for imbalances that single moves cannot fix.
pub(super) const CHAINS_MAX: usize = 256;

/// The number of (shard, node) pairs that each search among unequal shards may examine. The next proposal continues
/// from its result.
const WORK_MAX: usize = 1 << 20;

/// A node that may hold replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub id: NodeId,
    /// How much it should hold, relative to the others.
    pub weight: u16,
    /// Nodes of one zone may fail together. A node without a label is a zone of its own.
    pub zone: String,
}

/// Proposes `replicas` nodes for each shard, or all nodes if there are fewer. `held` lists each shard's current nodes,
/// in any order; those that are not candidates lose their replicas. The result is in the order of `held`.
#[must_use]
pub fn propose(
    held: &[(GroupId, Vec<NodeId>)],
    candidates: &[Candidate],
    replicas: usize,
) -> Vec<Vec<NodeId>> {
    propose_with(held, candidates, replicas, CHAINS_MAX).sets
}

pub(super) struct Proposal {
    /// The nodes of each shard.
    pub sets: Vec<Vec<NodeId>>,
    /// The replicas for which there is no room.
    pub shortage: Shortage,
    /// `None` if the moves have a purpose that sizes do not show, so that no others would do.
    pub sizes: Option<Sizes>,
    /// How many replicas of a shard a zone should have at most.
    pub zone_quota: usize,
}

/// What any other sets must satisfy to be as balanced as the proposed ones.
pub(super) struct Sizes {
    pub shards: Vec<u64>,
    /// The least and the most that each node may hold.
    pub nodes: BTreeMap<NodeId, (f64, f64)>,
}

pub(super) fn propose_with(
    held: &[(GroupId, Vec<NodeId>)],
    candidates: &[Candidate],
    replicas: usize,
    chains_max: usize,
) -> Proposal {
    let mut board = Board::new(held, candidates, replicas);
    board.release_surplus();
    board.fill();
    board.balance_counts(chains_max);
    board.proposal(false)
}

/// The smallest per-zone limit on a shard's replicas under which all of them can be placed.
fn zone_quota(sizes: &[usize], replicas: usize) -> usize {
    (1..replicas)
        .find(|&quota| sizes.iter().map(|&size| size.min(quota)).sum::<usize>() >= replicas)
        .unwrap_or(replicas)
}

struct Board<'a> {
    shards: Vec<ShardId>,
    /// The candidates, sorted.
    ids: Vec<NodeId>,
    weights: Vec<u64>,
    replicas: usize,
    ring: Ring,
    /// For each shard, the nodes of its replicas, sorted.
    sets: Vec<Vec<usize>>,
    /// For each node, the shards that it holds, sorted.
    holds: Vec<Vec<usize>>,
    zone_of: Vec<usize>,
    zone_sizes: Vec<usize>,
    zone_quota: usize,
    /// The cost of each shard: 1, unless shards are weighted.
    costs: Vec<u64>,
    /// For each node, the total cost of its shards.
    loads: Vec<u64>,
    /// For each node, its share of the total cost, in [`UNIT`]s.
    shares: Vec<u64>,
    /// The nodes' limits, and their use once all moves are done.
    ledger: Option<Ledger<'a>>,
    /// Nodes whose limits are unknown. They get only what no other can take.
    is_closed: Vec<bool>,
    /// The shard that is being split, and must not move.
    frozen: Option<usize>,
    /// The remaining search budget, out of [`WORK_MAX`].
    work: Cell<usize>,
}

impl Board<'_> {
    fn new(held: &[(GroupId, Vec<NodeId>)], candidates: &[Candidate], replicas: usize) -> Self {
        let mut candidates: Vec<&Candidate> = candidates.iter().collect();
        candidates.sort_by_key(|candidate| candidate.id);
        candidates.dedup_by_key(|candidate| candidate.id);
        let replicas = replicas.min(candidates.len());
        let offset = |id: &NodeId| candidates.binary_search_by_key(id, |node| node.id).ok();
        let in_order = |nodes: &[NodeId]| {
            let mut set: Vec<usize> = nodes.iter().filter_map(offset).collect();
            set.sort_unstable();
            set.dedup();
            set
        };
        let sets: Vec<Vec<usize>> = held.iter().map(|(_, nodes)| in_order(nodes)).collect();
        let mut holds = vec![Vec::new(); candidates.len()];
        for (shard, set) in sets.iter().enumerate() {
            for &node in set {
                holds[node].push(shard);
            }
        }
        let mut zones: BTreeMap<(&str, Option<NodeId>), usize> = BTreeMap::new();
        let zone_of: Vec<usize> = (candidates.iter())
            .map(|node| {
                let alone = node.zone.is_empty().then_some(node.id);
                let next = zones.len();
                *zones.entry((&node.zone, alone)).or_insert(next)
            })
            .collect();
        let mut sizes = vec![0; zones.len()];
        for &zone in &zone_of {
            sizes[zone] += 1;
        }
        let weights: Vec<u64> = candidates
            .iter()
            .map(|node| node.weight.max(1).into())
            .collect();
        let on_ring: Vec<_> = candidates
            .iter()
            .map(|node| (node.id, node.weight))
            .collect();
        let mut board = Self {
            shards: held.iter().map(|it| it.0.only_shard()).collect(),
            ids: candidates.iter().map(|node| node.id).collect(),
            weights,
            replicas,
            ring: Ring::new(&on_ring),
            costs: vec![1; held.len()],
            loads: holds.iter().map(|held| held.len() as u64).collect(),
            sets,
            holds,
            zone_of,
            zone_quota: zone_quota(&sizes, replicas),
            zone_sizes: sizes,
            shares: Vec::new(),
            ledger: None,
            is_closed: vec![false; candidates.len()],
            frozen: None,
            work: Cell::new(WORK_MAX),
        };
        board.shares = shares(&board, held.len() as u64, |_| u64::MAX);
        board
    }

    fn nodes_of(&self, shard: usize) -> Vec<NodeId> {
        self.sets[shard]
            .iter()
            .map(|&node| self.ids[node])
            .collect()
    }

    fn proposal(&self, is_weighted: bool) -> Proposal {
        // The shares add up to less than the loads if the nodes have to evict.
        let scale =
            self.loads.iter().sum::<u64>() as f64 / self.shares.iter().sum::<u64>().max(1) as f64;
        let range = |node: usize| {
            let (load, share) = (self.load(node) as f64, self.shares[node] as f64 * scale);
            let (least, most) = match is_weighted {
                true => (share * weighted::LOW_GOAL, share * weighted::HIGH_GOAL),
                false => (self.floor(node) as f64, self.ceiling(node) as f64),
            };
            (
                self.ids[node],
                (
                    least.min(load),
                    if self.is_closed[node] {
                        load
                    } else {
                        most.max(load)
                    },
                ),
            )
        };
        Proposal {
            sets: (0..self.sets.len()).map(|it| self.nodes_of(it)).collect(),
            shortage: Shortage::default(),
            sizes: Some(Sizes {
                shards: self.costs.clone(),
                nodes: (0..self.ids.len()).map(range).collect(),
            }),
            zone_quota: self.zone_quota,
        }
    }

    /// The shards that lack a replica and may get one, the largest first.
    fn incomplete_shards(&self) -> Vec<usize> {
        let lacks =
            |&shard: &usize| self.sets[shard].len() < self.replicas && self.frozen != Some(shard);
        let mut shards: Vec<usize> = (0..self.sets.len()).filter(lacks).collect();
        shards.sort_by_key(|&shard| Reverse(self.costs[shard]));
        shards
    }

    /// Takes from the budget of the current search. False if nothing was left.
    fn spend(&self, work: usize) -> bool {
        self.work.replace(self.work.get().saturating_sub(work)) > 0
    }

    fn begin_search(&self) {
        self.work.set(WORK_MAX);
    }

    fn load(&self, node: usize) -> u64 {
        self.loads[node]
    }

    fn floor(&self, node: usize) -> u64 {
        self.shares[node] / UNIT
    }

    fn ceiling(&self, node: usize) -> u64 {
        self.shares[node].div_ceil(UNIT)
    }

    /// How full a node is, for comparison.
    fn fullness(&self, node: usize) -> u128 {
        u128::from(self.load(node)) * u128::from(UNIT) * 1000 / u128::from(self.shares[node].max(1))
    }

    /// Whether a shard may have a replica on a node once it has left another, and there is room for it without eviction.
    fn fits(&self, shard: usize, node: usize, leaving: Option<usize>) -> bool {
        self.is_allowed(shard, node, leaving)
            && !self.is_closed[node]
            && self.obstacle(shard, node, Purpose::Balance).is_none()
    }

    /// Whether the placement rules allow the replica, ignoring capacity.
    fn is_allowed(&self, shard: usize, node: usize, leaving: Option<usize>) -> bool {
        let set = &self.sets[shard];
        let same_zone = |other: &&usize| {
            Some(**other) != leaving && self.zone_of[**other] == self.zone_of[node]
        };
        !set.contains(&node)
            && set.iter().filter(same_zone).count() < self.zone_quota
            && self.frozen != Some(shard)
    }

    /// Whether a set has more replicas in the zone of `node` than the quota.
    fn is_crowded(&self, set: &[usize], node: usize) -> bool {
        let same = |other: &&usize| self.zone_of[**other] == self.zone_of[node];
        set.iter().filter(same).count() > self.zone_quota
    }

    fn obstacle(&self, shard: usize, node: usize, purpose: Purpose) -> Option<Resource> {
        (self.ledger.as_ref()?).obstacle(self.ids[node], self.shards[shard].own_group(), purpose)
    }

    fn take(&mut self, shard: usize, node: usize) {
        for (list, item) in [
            (&mut self.sets[shard], node),
            (&mut self.holds[node], shard),
        ] {
            if let Err(at) = list.binary_search(&item) {
                list.insert(at, item);
            }
        }
        self.loads[node] += self.costs[shard];
        if let Some(ledger) = &mut self.ledger {
            ledger.add(self.ids[node], self.shards[shard].own_group());
        }
    }

    fn leave(&mut self, shard: usize, node: usize) {
        for (list, item) in [
            (&mut self.sets[shard], node),
            (&mut self.holds[node], shard),
        ] {
            if let Ok(at) = list.binary_search(&item) {
                list.remove(at);
            }
        }
        self.loads[node] -= self.costs[shard];
        if let Some(ledger) = &mut self.ledger {
            ledger.remove(self.ids[node], self.shards[shard].own_group());
        }
    }

    fn shift(&mut self, shard: usize, from: usize, to: usize) {
        self.leave(shard, from);
        self.take(shard, to);
    }

    /// Gives every node its share of the replicas, rounded down or up.
    fn balance_counts(&mut self, chains_max: usize) {
        self.pull_to_floors();
        self.push_from_ceilings();
        self.chain(chains_max);
    }

    /// Drops a shard's surplus replicas, in total or within a zone, from the fullest nodes.
    fn release_surplus(&mut self) {
        for shard in 0..self.sets.len() {
            while self.frozen != Some(shard) {
                let set = &self.sets[shard];
                let crowded = |node: &usize| self.is_crowded(set, *node);
                let surplus = set.len() > self.replicas;
                let nodes = set.iter().copied().filter(|node| surplus || crowded(node));
                // If both limits are exceeded, drop from the crowded zone first.
                let Some(node) =
                    nodes.max_by_key(|node| (crowded(node), self.fullness(*node), *node))
                else {
                    break;
                };
                if surplus || self.ledger.is_none() {
                    self.leave(shard, node);
                    continue;
                }
                // The zone rule is not worth an eviction, or a missing replica.
                let takers = (0..self.ids.len()).filter(|it| self.fits(shard, *it, Some(node)));
                match takers.min_by_key(|it| (self.fullness(*it), *it)) {
                    Some(to) => self.shift(shard, node, to),
                    None => break,
                }
            }
        }
    }

    /// Places each missing replica on the first node of the shard's ring walk that is below its share rounded down, or
    /// failing that, rounded up.
    fn fill(&mut self) {
        for shard in self.incomplete_shards() {
            while self.sets[shard].len() < self.replicas {
                let fits = |node: &usize| self.fits(shard, *node, None);
                let below = |bound: fn(&Self, usize) -> u64| {
                    let room = |node: &usize| self.load(*node) < bound(self, *node);
                    // Skip the expensive walk around the whole ring if no node has room.
                    (0..self.shares.len()).find(room)?;
                    (self.ring.walk(self.shards[shard])).find(|node| room(node) && fits(node))
                };
                let node = below(Self::floor)
                    .or_else(|| below(Self::ceiling))
                    // The nodes with room already hold the shard. Any overfilling is corrected later.
                    .or_else(|| {
                        let all = (0..self.shares.len()).filter(fits);
                        all.min_by_key(|&node| (self.fullness(node), node))
                    });
                let Some(node) = node else { break };
                self.take(shard, node);
            }
        }
    }

    /// Gives each node that is below its share the shards nearest to it on the ring. They are taken first from nodes
    /// above their share rounded up, then from those above their share rounded down.
    fn pull_to_floors(&mut self) {
        for node in 0..self.shares.len() {
            if self.load(node) >= self.floor(node) {
                continue;
            }
            let mut near: Vec<(u64, usize)> = (0..self.sets.len())
                .map(|shard| (self.ring.distance(self.shards[shard], node), shard))
                .collect();
            near.sort_unstable();
            for bound in [Self::ceiling, Self::floor] {
                for &(_, shard) in &near {
                    if self.load(node) >= self.floor(node) {
                        break;
                    }
                    let giver = (self.sets[shard].iter().copied())
                        .filter(|&from| self.load(from) > bound(self, from))
                        .filter(|&from| self.fits(shard, node, Some(from)))
                        .max_by_key(|&from| (self.fullness(from), from));
                    if let Some(from) = giver {
                        self.shift(shard, from, node);
                    }
                }
            }
        }
    }

    /// Moves the replicas that exceed a node's share along the ring to nodes with room.
    fn push_from_ceilings(&mut self) {
        for node in 0..self.shares.len() {
            if self.load(node) <= self.ceiling(node) {
                continue;
            }
            for shard in self.holds[node].clone() {
                if self.load(node) <= self.ceiling(node) {
                    break;
                }
                let taker = self.ring.walk(self.shards[shard]).find(|&to| {
                    self.load(to) < self.ceiling(to) && self.fits(shard, to, Some(node))
                });
                if let Some(to) = taker {
                    self.shift(shard, node, to);
                }
            }
        }
    }

    /// Fixes the remaining imbalance with chains of moves, in which each node takes one shard and passes on another.
    fn chain(&mut self, chains_max: usize) {
        // The nodes from or to which no chain was found.
        let mut stuck = vec![false; self.shares.len()];
        for _ in 0..chains_max {
            let nodes = || (0..self.shares.len()).filter(|&node| !stuck[node]);
            let over = nodes().find(|&node| self.load(node) > self.ceiling(node));
            let under = nodes().find(|&node| self.load(node) < self.floor(node));
            let (end, path) = match (over, under) {
                (Some(from), _) => {
                    let room = |node| self.load(node) < self.ceiling(node);
                    (from, self.path(&[from], room))
                }
                (None, Some(to)) => {
                    let gives = |&node: &usize| self.load(node) > self.floor(node);
                    let from: Vec<usize> = (0..self.shares.len()).filter(gives).collect();
                    (to, self.path(&from, |node| node == to))
                }
                (None, None) => return,
            };
            match path.filter(|path| self.is_open(path)) {
                // Apply in reverse, so that each node frees room before it takes a shard.
                Some(path) => {
                    for (shard, from, to) in path.into_iter().rev() {
                        self.shift(shard, from, to);
                    }
                }
                None => stuck[end] = true,
            }
        }
    }

    /// Whether all moves of a chain are possible. Two moves of the same shard could conflict.
    fn is_open(&self, path: &[(usize, usize, usize)]) -> bool {
        let mut shards: Vec<usize> = path.iter().map(|&(shard, _, _)| shard).collect();
        shards.sort_unstable();
        let distinct = shards.windows(2).all(|pair| pair[0] != pair[1]);
        distinct
            && (path.iter()).all(|&(shard, from, to)| {
                self.sets[shard].contains(&from) && self.fits(shard, to, Some(from))
            })
    }

    /// The shortest chain of moves from any node in `from`, which is sorted, to a node that satisfies `will_do`.
    fn path(
        &self,
        from: &[usize],
        will_do: impl Fn(usize) -> bool,
    ) -> Option<Vec<(usize, usize, usize)>> {
        let mut came: Vec<Option<(usize, usize)>> = vec![None; self.shares.len()];
        let mut queue: VecDeque<usize> = from.iter().copied().collect();
        // The nodes not reached yet. The first few shards reach nearly all nodes, so this shrinks quickly.
        let mut open: Vec<usize> = (0..self.shares.len()).collect();
        open.retain(|node| from.binary_search(node).is_err());
        while let Some(node) = queue.pop_front() {
            for &shard in &self.holds[node] {
                if open.is_empty() {
                    return None;
                }
                let fits = |to: &usize| self.fits(shard, *to, Some(node));
                let reached: Vec<usize> = open.iter().copied().filter(fits).collect();
                open.retain(|to| reached.binary_search(to).is_err());
                for to in reached {
                    came[to] = Some((shard, node));
                    if will_do(to) {
                        return Some(trace(&came, to));
                    }
                    queue.push_back(to);
                }
            }
        }
        None
    }
}

/// The moves (shard, from, to) that lead to a node, first to last.
fn trace(came: &[Option<(usize, usize)>], mut node: usize) -> Vec<(usize, usize, usize)> {
    let mut moves = Vec::new();
    while let Some((shard, from)) = came[node] {
        moves.push((shard, from, node));
        node = from;
    }
    moves.reverse();
    moves
}

/// Computes each node's share, given that one replica of every shard costs `total`. The cost is divided among the zones
/// by weight, up to the zone quota, and then among each zone's nodes, up to their `cap`.
fn shares(board: &Board, total: u64, cap: impl Fn(usize) -> u64) -> Vec<u64> {
    let mut members = vec![Vec::new(); board.zone_sizes.len()];
    for (node, &zone) in board.zone_of.iter().enumerate() {
        members[zone].push(node);
    }
    let part = |&node: &usize| (board.weights[node], cap(node).min(total));
    let of_zone = |nodes: &Vec<usize>| {
        let (weights, caps) =
            (nodes.iter().map(part)).fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        (weights, u64::min(caps, total * board.zone_quota as u64))
    };
    let zones: Vec<(u64, u64)> = members.iter().map(of_zone).collect();
    let of_zones = share_out(total * board.replicas as u64 * UNIT, &zones);
    let mut shares = vec![0; board.weights.len()];
    for (nodes, share) in members.into_iter().zip(of_zones) {
        let parts: Vec<(u64, u64)> = nodes.iter().map(part).collect();
        for (node, share) in nodes.into_iter().zip(share_out(share, &parts)) {
            shares[node] = share;
        }
    }
    shares
}

#[cfg(test)]
mod tests;
