//! The proposal for a cluster whose usage is known: no node gets more than it has room for, and shards are weighted by
//! size. If all shards are equal and no node is full, the result is that of [`propose`](super::propose).

use super::{Board, Candidate, Proposal};
use crate::placement::room::{Account, Ledger, Purpose, Shortage};
use crate::placement::usage::{Resource, Usage};
use ringfort_cluster::topology::{GroupPlacement, Topology};
use ringfort_cluster::types::GroupId;
use ringfort_cluster::{NodeId, SLOTS};
use std::cmp::Reverse;

/// The minimum cost of a shard with an average number of slots, so that empty shards are spread too.
const COST_KIB_MIN: u64 = 32;
/// The cost of each shard if all are equal. It only sets the precision of the shares.
const COST_OF_EQUALS: u64 = 1024;
/// For this many replicas that fit nowhere, a proposal tries to move others out of the way.
const DISPLACEMENTS_MAX: usize = 8;
/// A node sheds replicas once data that it cannot evict fills this much of a limit.
const CRITICAL_PERCENT: u64 = 95;

pub(in crate::placement) fn propose_bounded(
    topology: &Topology,
    usage: &Usage,
    candidates: &[Candidate],
    replicas: usize,
    chains_max: usize,
) -> Proposal {
    let mut ledger = Ledger::new(topology, usage);
    let stalled = ledger.stalled(topology);
    let held = feasible_placements(topology, &mut ledger);
    let mut board = Board::new(&held, candidates, replicas);
    board.ledger = Some(ledger);
    board.frozen = topology.splitting.map(|split| split.parent.as_usize());
    board.is_closed = (board.ids.iter().map(|id| !usage.nodes.contains_key(id))).collect();
    let is_weighted = board.weigh_if_uneven(topology, usage);

    board.release_surplus();
    match is_weighted {
        true => board.fill_by_cost(),
        false => board.fill(),
    }
    let mut shortage = board.repair(usage);
    // A replica that cannot be replaced stays where it is.
    let mut kept: Vec<(usize, NodeId)> = Vec::new();
    for shard in shortage.shards.iter().map(|it| it.as_usize()) {
        for id in fallbacks(
            topology,
            &topology.groups[shard],
            &board.nodes_of(shard),
            replicas,
        ) {
            match board.ids.binary_search(&id) {
                Ok(node) => board.take(shard, node),
                Err(_) => kept.push((shard, id)),
            }
        }
    }
    let mut is_by_size = true;
    if !usage.is_provisional {
        is_by_size &= !board.is_changed_by(|it| it.relieve_critical_nodes(usage));
        match is_weighted {
            true => board.balance_costs(),
            false => board.balance_counts(chains_max),
        }
        if usage.is_load_sustained && board.is_settled(topology) {
            is_by_size &= !board.is_changed_by(|it| it.balance_load(usage, is_weighted));
        }
    }
    let mut proposal = board.proposal(is_weighted);
    for (shard, id) in kept {
        proposal.sets[shard].push(id);
    }
    shortage.shards.extend(stalled.shards);
    shortage.bytes += stalled.bytes;
    shortage.resources.extend(stalled.resources);
    Proposal {
        shortage,
        sizes: proposal.sizes.filter(|_| is_by_size),
        ..proposal
    }
}

/// The nodes that have a replica, but are no longer in the desired placement.
fn leaving(place: &GroupPlacement) -> impl Iterator<Item = NodeId> + '_ {
    let nodes = place.replicas.values().filter(|it| !it.lost);
    (nodes.map(|it| it.node)).filter(|node| !place.desired.nodes().any(|it| it == *node))
}

/// The nodes of the desired placement that have no replica yet.
fn pending(place: &GroupPlacement) -> impl Iterator<Item = NodeId> + '_ {
    (place.desired.nodes()).filter(|node| place.replica_on(*node).is_none())
}

/// The stored desired placements, without the moves that have not started and cannot: either their target has filled up
/// since, or they all wait for each other's room. Updates `ledger` to the state after the remaining moves.
fn feasible_placements(topology: &Topology, ledger: &mut Ledger) -> Vec<(GroupId, Vec<NodeId>)> {
    let places = || topology.groups.pairs();
    let fits = |ledger: &Ledger, node, group| {
        let obstacle = ledger.obstacle(node, group, Purpose::Repair);
        obstacle.is_none()
    };
    let can_progress = places().any(|(group, place)| match pending(place).next() {
        Some(_) => pending(place).any(|node| fits(ledger, node, group)),
        None => leaving(place).next().is_some(),
    });
    for (group, place) in places() {
        leaving(place).for_each(|node| ledger.remove(node, group));
    }
    let feasible = |(group, place): (GroupId, &GroupPlacement)| {
        let mut nodes: Vec<NodeId> = place.desired.nodes().collect();
        let mut sources = leaving(place);
        for node in pending(place) {
            if can_progress && fits(ledger, node, group) {
                ledger.add(node, group);
                continue;
            }
            nodes.retain(|it| *it != node);
            if let Some(source) = sources.next() {
                ledger.add(source, group);
                nodes.push(source);
            }
        }
        (group, nodes)
    };
    places().map(feasible).collect()
}

/// The current members that keep their replicas because only `nodes` were found for the shard. A forcibly drained node
/// keeps a replica only if it is the last one.
fn fallbacks(
    topology: &Topology,
    place: &GroupPlacement,
    nodes: &[NodeId],
    replicas: usize,
) -> Vec<NodeId> {
    let members = place.members.all().into_iter();
    let mut members: Vec<NodeId> = members.filter_map(|id| place.node_of(id)).collect();
    members.retain(|id| topology.nodes.contains_key(id) && !nodes.contains(id));
    members.sort_by_key(|id| (!place.desired.nodes().any(|it| it == *id), *id));
    members.dedup();
    if !nodes.is_empty() || members.iter().any(|id| !topology.is_drain_forced(*id)) {
        members.retain(|id| !topology.is_drain_forced(*id));
    }
    members.truncate(replicas.saturating_sub(nodes.len()));
    members
}

/// The cost of each shard, or `None` if all are equal.
fn costs(topology: &Topology, usage: &Usage) -> Option<Vec<u64>> {
    let slots = topology.slot_counts();
    if usage.is_skewed {
        let floor = |slots: u64| COST_KIB_MIN * slots * usage.groups.len() as u64;
        let shards = usage.groups.iter().zip(slots);
        let costs =
            shards.map(|(it, slots)| (it.peak_bytes >> 10, floor(slots) / u64::from(SLOTS)));
        return Some(costs.map(|(kib, floor)| kib.max(floor).max(1)).collect());
    }
    // The founding shards differ by one slot at most.
    let spread = slots.iter().max()? - slots.iter().min()?;
    (spread > 1).then(|| slots.iter().map(|it| it * COST_OF_EQUALS).collect())
}

impl Board<'_> {
    /// Whether `act` changes what any node holds.
    fn is_changed_by(&mut self, act: impl FnOnce(&mut Self)) -> bool {
        let before = self.holds.clone();
        act(self);
        before != self.holds
    }

    fn accounts(&self, node: usize) -> &[Account] {
        let ledger = self.ledger.as_ref();
        ledger.map_or(&[], |ledger| ledger.accounts(self.ids[node]))
    }

    /// Switches from counts to costs if the shards differ, or a node has no room for its share.
    fn weigh_if_uneven(&mut self, topology: &Topology, usage: &Usage) -> bool {
        let costs = costs(topology, usage);
        let is_alike = costs.is_none();
        let costs = costs.unwrap_or_else(|| vec![COST_OF_EQUALS; self.shards.len()]);
        let bytes: u64 = usage.groups.iter().map(|it| it.data.bytes).sum();
        let cost_of_byte = costs.iter().sum::<u64>() as f64 / bytes.max(1) as f64;
        let cap = |node: usize| {
            let load: u64 = self.holds[node].iter().map(|&shard| costs[shard]).sum();
            let accounts = self.accounts(node).iter();
            let spare = accounts.filter_map(|it| {
                let spare = it.fill_bytes_max() as f64 - it.total.bytes as f64;
                (!matches!(it.limit.resource, Resource::Quota(_))).then_some(spare)
            });
            match self.is_closed[node] {
                true => load,
                false => (load as f64 + spare.fold(f64::MAX, f64::min) * cost_of_byte) as u64,
            }
        };
        let caps: Vec<u64> = (0..self.ids.len()).map(cap).collect();
        let has_room = |node: usize| caps[node] / COST_OF_EQUALS >= self.floor(node);
        if is_alike && (0..self.ids.len()).all(has_room) {
            return false;
        }
        self.weigh(costs, &caps);
        true
    }

    /// How far a node would exceed its limits with another replica, in thousandths. 0 if it need not evict.
    fn overflow(&self, shard: usize, node: usize, usage: &Usage) -> u64 {
        let overflow = |it: &Account| {
            let demand = usage.groups[shard].demand(it.limit.resource).bytes;
            let excess =
                (it.total.bytes + demand).saturating_sub(it.limit.bytes) * u64::from(demand > 0);
            (u128::from(excess) * 1000).div_ceil(it.limit.bytes.max(1).into()) as u64
        };
        self.accounts(node).iter().map(overflow).max().unwrap_or(0)
    }

    /// Places the replicas that fit nowhere without eviction, moving others or breaking the zone rule. The least eviction comes
    /// before the zone rule: what one node evicts is lost on all replicas.
    fn repair(&mut self, usage: &Usage) -> Shortage {
        let (mut shortage, mut displacements) = (Shortage::default(), 0);
        for shard in self.incomplete_shards() {
            while self.sets[shard].len() < self.replicas {
                let allowed = (0..self.ids.len()).filter(|it| !self.sets[shard].contains(it));
                let obstacle = |node| self.obstacle(shard, node, Purpose::Repair);
                let fitting = allowed.clone().filter(|&node| obstacle(node).is_none());
                let order = |&node: &usize| {
                    let breaks_zones = !self.is_allowed(shard, node, None);
                    (
                        self.is_closed[node],
                        self.overflow(shard, node, usage),
                        breaks_zones,
                        self.fullness(node),
                        node,
                    )
                };
                if let Some(node) = fitting.min_by_key(order) {
                    self.take(shard, node);
                    continue;
                }
                let resources: Vec<Resource> = allowed.filter_map(obstacle).collect();
                displacements += 1;
                if displacements <= DISPLACEMENTS_MAX && self.place_by_displacing(shard) {
                    continue;
                }
                let bytes = usage.groups[shard].data.bytes;
                shortage.shards.insert(self.shards[shard]);
                shortage.bytes += bytes * (self.replicas - self.sets[shard].len()) as u64;
                shortage.resources.extend(resources);
                break;
            }
        }
        shortage
    }

    /// Moves replicas off nodes that are about to refuse writes. Balancing bytes misses such a node
    /// if evictable data fills all the others.
    fn relieve_critical_nodes(&mut self, usage: &Usage) {
        let critical = |board: &Self, node: usize| {
            let mut accounts = board.accounts(node).iter();
            let full = accounts.find(|it| {
                it.limit.resource != Resource::Disk
                    && it.total.pinned_bytes / CRITICAL_PERCENT > it.limit.bytes / 100
            });
            full.map(|it| it.limit.resource)
        };
        self.begin_search();
        for from in 0..self.ids.len() {
            let Some(resource) = critical(self, from) else {
                continue;
            };
            let pinned = |shard: usize| usage.groups[shard].demand(resource).pinned_bytes;
            let mut shards = self.holds[from].clone();
            shards.retain(|&shard| pinned(shard) > 0);
            // Moving the largest shard that fits takes the fewest moves.
            shards.sort_by_key(|&shard| Reverse(pinned(shard)));
            for shard in shards {
                if critical(self, from).is_none() || !self.spend(self.ids.len()) {
                    break;
                }
                let stays_safe = |node: usize| {
                    self.accounts(node).iter().all(|it| {
                        let demand = usage.groups[shard].demand(it.limit.resource);
                        it.total.pinned_bytes + demand.pinned_bytes <= it.fill_bytes_max()
                    })
                };
                let takers = (0..self.ids.len()).filter(|&to| {
                    !self.is_closed[to]
                        && self.is_allowed(shard, to, Some(from))
                        && stays_safe(to)
                        && self.obstacle(shard, to, Purpose::Repair).is_none()
                });
                if let Some(to) = takers.min_by_key(|&to| (self.fullness(to), to)) {
                    self.shift(shard, from, to);
                }
            }
        }
    }

    /// Whether every shard is on exactly the nodes that are proposed for it.
    fn is_settled(&self, topology: &Topology) -> bool {
        self.sets
            .iter()
            .zip(topology.groups.iter())
            .all(|(set, place)| {
                let is_there = |&node: &usize| place.replica_on(self.ids[node]).is_some();
                set.len() == place.replicas.len() && set.iter().all(is_there)
            })
    }
}
