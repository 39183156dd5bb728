//! Whether a replica fits on a node: by memory, disk and the quotas of databases. Knows nothing of
//! balance.

use super::usage::{Footprint, Limit, Resource, Usage};
use bincode::{Decode, Encode};
use ringfort_cluster::topology::{Members, Topology};
use ringfort_cluster::types::GroupId;
use ringfort_cluster::{NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Placement fills a memory limit or quota up to this percentage. The rest is left for new writes.
pub const FILL_PERCENT_MAX: u64 = 90;

/// A shared group is copied in pieces of at most one part in this many of a memory limit or quota.
const PIECE_PART: u64 = 4;

/// Replicas for which no node has room.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shortage {
    pub shards: BTreeSet<ShardId>,
    /// The total size of these replicas.
    pub bytes: u64,
    /// The resources that the otherwise eligible nodes lack.
    pub resources: BTreeSet<Resource>,
}

/// The room that a node must keep free, by eviction, for an incoming replica.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Reservation {
    pub group: GroupId,
    pub bytes: Vec<(Resource, u64)>,
}

/// The reservations of each node that has any.
pub type Reservations = BTreeMap<NodeId, Vec<Reservation>>;

/// Why a replica is placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// For a better balance, which is not worth evicting keys.
    Balance,
    /// The shard lacks a replica.
    Repair,
}

/// The total usage of each node's replicas, for each of its limits.
pub(super) struct Ledger<'a> {
    usage: &'a Usage,
    nodes: BTreeMap<NodeId, Vec<Account>>,
}

pub(super) struct Account {
    pub limit: Limit,
    pub total: Footprint,
    /// How far a repair may fill it with data that cannot be evicted.
    repair_bytes_max: u64,
}

impl Account {
    /// How far a move for balance may fill it.
    pub fn fill_bytes_max(&self) -> u64 {
        fill_bytes_max(&self.limit)
    }
}

fn fill_bytes_max(limit: &Limit) -> u64 {
    match limit.resource {
        // The node has already subtracted its reserve.
        Resource::Disk => limit.bytes,
        _ => (u128::from(limit.bytes) * u128::from(FILL_PERCENT_MAX) / 100) as u64,
    }
}

impl<'a> Ledger<'a> {
    /// A ledger without any replicas.
    pub fn empty(usage: &'a Usage) -> Self {
        let account = |limit: &Limit| Account {
            limit: *limit,
            total: Footprint::pinned(limit.base_bytes),
            repair_bytes_max: fill_bytes_max(limit),
        };
        let limited = usage.nodes.iter().filter(|(_, it)| !it.limits.is_empty());
        let nodes = limited.map(|(id, it)| (*id, it.limits.iter().map(account).collect()));
        Self {
            usage,
            nodes: nodes.collect(),
        }
    }

    /// Counts the replicas that exist or are being copied.
    pub fn new(topology: &Topology, usage: &'a Usage) -> Self {
        let mut ledger = Self::empty(usage);
        for (group, place) in topology.groups.pairs() {
            for replica in place.replicas.values().filter(|it| !it.lost) {
                ledger.add(replica.node, group);
            }
        }
        ledger.waive_headroom(topology);
        ledger
    }

    /// If a node holds all shards, another copy of them on a node that is at least as large does
    /// not make the cluster refuse writes any sooner. So a full cluster of three can be repaired.
    /// Lost replicas count, because the smallest node had them before.
    fn waive_headroom(&mut self, topology: &Topology) {
        let holders = topology.data_groups().take(1);
        let holders = holders.flat_map(|(_, place)| place.replicas.values().map(|it| it.node));
        let holds_all = |node: &NodeId| {
            topology
                .data_groups()
                .all(|(_, place)| place.replica_on(*node).is_some() || place.has_lost_on(*node))
        };
        let capacities = holders.filter(holds_all);
        let capacities = capacities.filter_map(|node| self.usage.nodes.get(&node));
        let mut smallest = BTreeMap::new();
        for limit in capacities.flat_map(|it| &it.limits) {
            let bytes = smallest.entry(limit.resource).or_insert(limit.bytes);
            *bytes = limit.bytes.min(*bytes);
        }
        for account in self.nodes.values_mut().flatten() {
            let limit = account.limit;
            if smallest
                .get(&limit.resource)
                .is_some_and(|bytes| limit.bytes >= *bytes)
            {
                account.repair_bytes_max = limit.bytes;
            }
        }
    }

    /// Whether no node is beyond its fill limit by notably more than in `other`.
    pub fn fits_like(&self, other: &Self) -> bool {
        let mut accounts = self
            .nodes
            .values()
            .flatten()
            .zip(other.nodes.values().flatten());
        accounts.all(|(own, Account { total, .. })| {
            own.total.pinned_bytes <= total.pinned_bytes.max(own.fill_bytes_max())
                && own.total.bytes <= (total.bytes + total.bytes / 20).max(own.fill_bytes_max())
        })
    }

    pub fn accounts(&self, node: NodeId) -> &[Account] {
        self.nodes.get(&node).map_or(&[], Vec::as_slice)
    }

    pub fn add(&mut self, node: NodeId, group: GroupId) {
        self.book(node, group, u64::saturating_add);
    }

    pub fn remove(&mut self, node: NodeId, group: GroupId) {
        self.book(node, group, u64::saturating_sub);
    }

    fn book(&mut self, node: NodeId, group: GroupId, apply: fn(u64, u64) -> u64) {
        for Account { limit, total, .. } in self.nodes.get_mut(&node).into_iter().flatten() {
            let demand = self.usage.groups[group].demand(limit.resource);
            total.bytes = apply(total.bytes, demand.bytes);
            total.pinned_bytes = apply(total.pinned_bytes, demand.pinned_bytes);
        }
    }

    /// The limit that a replica no longer fits into, if it has grown between its allocation, from which on it is
    /// counted, and its copy.
    fn outgrown(&self, node: NodeId, group: GroupId) -> Option<Resource> {
        let is_outgrown = |Account { limit, total, .. }: &&Account| {
            let own = self.usage.groups[group].demand(limit.resource);
            let others = total.pinned_bytes.saturating_sub(own.pinned_bytes);
            own.bytes > 0 && others + own.bytes > limit.bytes
        };
        let account = self.accounts(node).iter().find(is_outgrown);
        account.map(|it| it.limit.resource)
    }

    /// The allocated replicas whose copies cannot start, because they no longer fit.
    pub fn stalled(&self, topology: &Topology) -> Shortage {
        let mut shortage = Shortage::default();
        for (group, place) in topology.groups.pairs() {
            let Members {
                voters, learners, ..
            } = &place.members;
            let replicas = place.replicas.iter().filter(|(_, it)| !it.lost);
            let allotted =
                replicas.filter(|(id, _)| !voters.contains(id) && !learners.contains(id));
            for resource in allotted.filter_map(|(_, it)| self.outgrown(it.node, group)) {
                shortage.shards.insert(group.only_shard());
                shortage.bytes += self.usage.groups[group].data.bytes;
                shortage.resources.insert(resource);
            }
        }
        shortage
    }

    /// Whether a group that the node is to get had better arrive in smaller pieces: it does not fit, or it would leave the
    /// node too little to evict for the writes that arrive meanwhile.
    pub fn is_too_large(&self, node: NodeId, group: GroupId, is_allotted: bool) -> bool {
        let stats = &self.usage.groups[group];
        let mut limits = self.accounts(node).iter().map(|it| it.limit);
        let lacking = match is_allotted {
            true => self.outgrown(node, group),
            false => self.obstacle(node, group, Purpose::Repair),
        };
        lacking.is_some()
            || limits.any(|it| {
                it.resource != Resource::Disk
                    && stats.demand(it.resource).bytes > it.bytes / PIECE_PART
            })
    }

    /// What the node lacks for another replica, if anything.
    pub fn obstacle(&self, node: NodeId, group: GroupId, purpose: Purpose) -> Option<Resource> {
        let stats = &self.usage.groups[group];
        let fits = |account: &&Account| {
            let (resource, total) = (account.limit.resource, account.total);
            let demand = stats.demand(resource);
            let is_quota = matches!(resource, Resource::Quota(_));
            // A small cache that is always at its quota must not pin the other databases.
            let is_minor = is_quota && demand.bytes <= stats.data.bytes / 2;
            if is_quota && demand.bytes == 0 {
                true
            } else if purpose == Purpose::Balance && !is_minor {
                total.bytes + demand.bytes <= account.fill_bytes_max()
            } else {
                // A replica arrives whole: the node cannot evict from it any earlier.
                total.pinned_bytes + demand.bytes <= account.limit.bytes
                    && total.pinned_bytes + demand.pinned_bytes <= account.repair_bytes_max
            }
        };
        let lacking = self.accounts(node).iter().find(|it| !fits(it));
        lacking.map(|account| account.limit.resource)
    }
}

/// Whether a node should get a replica of the group, but cannot take it whole.
pub(crate) fn awaits_room(topology: &Topology, usage: &Usage, group: GroupId) -> bool {
    let place = &topology.groups[group];
    let mut lacking = (place.desired.nodes()).filter(|it| place.replica_on(*it).is_none());
    lacking.any(|node| {
        let obstacle = Ledger::new(topology, usage).obstacle(node, group, Purpose::Repair);
        obstacle.is_some()
    })
}

/// Decides which copies may start now, based on the nodes' current usage and their incoming replicas.
pub(super) struct Admissions<'a> {
    topology: &'a Topology,
    usage: &'a Usage,
    /// Built lazily, because most plans start no copy.
    ledger: Option<Ledger<'a>>,
    incoming: BTreeMap<NodeId, Vec<GroupId>>,
}

impl<'a> Admissions<'a> {
    /// `has_begun` tells whether the copy of an awaited replica may already be running.
    pub fn new(
        topology: &'a Topology,
        usage: &'a Usage,
        has_begun: impl Fn(NodeId, GroupId) -> bool,
    ) -> Self {
        let mut incoming: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for (&node, capacity) in &usage.nodes {
            for &group in capacity.awaited.iter().filter(|it| has_begun(node, **it)) {
                incoming.entry(node).or_default().push(group);
            }
        }
        Self {
            topology,
            usage,
            ledger: None,
            incoming,
        }
    }

    fn ledger(&mut self) -> &mut Ledger<'a> {
        let new = || Ledger::new(self.topology, self.usage);
        self.ledger.get_or_insert_with(new)
    }

    fn incoming(&self, node: NodeId, resource: Resource) -> impl Iterator<Item = Footprint> + '_ {
        let shards = self.incoming.get(&node).into_iter().flatten();
        shards.map(move |group| self.usage.groups[*group].demand(resource))
    }

    /// Whether the node has room for a new replica, or can make it by eviction.
    pub fn could_fit(&mut self, node: NodeId, group: GroupId) -> bool {
        if (self.ledger().obstacle(node, group, Purpose::Repair)).is_some() {
            return false;
        }
        // The other incoming replicas arrive whole too.
        let mut accounts = self.ledger.iter().flat_map(|ledger| ledger.accounts(node));
        accounts.all(|Account { limit, total, .. }| {
            let others = self.incoming(node, limit.resource);
            let evictable: u64 = others.map(|it| it.bytes - it.pinned_bytes).sum();
            let own = self.usage.groups[group].demand(limit.resource);
            own.bytes == 0 || total.pinned_bytes + evictable + own.bytes <= limit.bytes
        })
    }

    /// Whether the node would have to evict for a new replica.
    pub fn would_evict(&mut self, node: NodeId, group: GroupId) -> bool {
        let demand = self.usage.groups[group].data.bytes;
        let mut accounts = self.ledger().accounts(node).iter();
        accounts.any(|it| {
            it.limit.resource == Resource::Memory && it.total.bytes + demand > it.limit.bytes
        })
    }

    /// Reserves room for a replica, and returns whether that room is free already.
    pub fn reserve(&mut self, node: NodeId, group: GroupId) -> bool {
        let place = &self.topology.groups[group];
        if place.replica_on(node).is_none() {
            self.ledger().add(node, group);
        } else if self.ledger().outgrown(node, group).is_some() {
            // The node would evict all that it can, and the replica still would not fit.
            return false;
        }
        self.incoming.entry(node).or_default().push(group);
        let stats = &self.usage.groups[group];
        let limits = self.usage.nodes.get(&node).into_iter();
        limits.flat_map(|it| &it.limits).all(|limit| {
            let incoming: u64 = self.incoming(node, limit.resource).map(|it| it.bytes).sum();
            stats.demand(limit.resource).bytes == 0 || limit.used_bytes + incoming <= limit.bytes
        })
    }

    /// The room that nodes must keep free for the incoming replicas for which `is_missing` is true.
    pub fn into_reservations(self, is_missing: impl Fn(NodeId, GroupId) -> bool) -> Reservations {
        let mut all = Reservations::new();
        for (node, shards) in self.incoming {
            let limits = self.usage.nodes.get(&node).into_iter();
            let resources = limits.flat_map(|it| &it.limits).map(|it| it.resource);
            let resources = resources.filter(|it| *it != Resource::Disk);
            for group in shards.into_iter().filter(|it| is_missing(node, *it)) {
                let stats = &self.usage.groups[group];
                // A sixteenth more, for the writes that the shard takes meanwhile.
                let room = |it| (it, stats.demand(it).bytes / 16 * 17);
                let bytes: Vec<_> = resources.clone().map(room).collect();
                if !bytes.is_empty() {
                    (all.entry(node).or_default()).push(Reservation { group, bytes });
                }
            }
        }
        all
    }
}
