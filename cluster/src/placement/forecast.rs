//! What would move if nodes came or one went, told before anything moves. Pure: it decides on a copy of the topology what the placement
//! would decide, and compares. Knows nothing of how long it takes, nor of the steps on the way.

use super::room::Ledger;
use super::{
    wishes_and_shortage, Capacity, Limit, Observed, PlacementLimits, Resource, Shortage, Usage,
};
use crate::meta::{MetaCommand, MetaError};
use crate::topology::{Node, NodePorts, Topology};
use crate::types::ShardId;
use crate::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Nodes that one forecast may add: each is decided about in turn, as when they really join.
pub const FORECAST_NODES_MAX: usize = 64;

/// Of this number and the node's place in the list its id is made: like a drawn one, it tells nothing of its order on the ring.
const NEW_ID: u128 = 0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835;

/// How often the placement is asked until it has nothing more to change. Each time it does a bounded amount of work.
const DECISIONS_MAX: usize = 8;

/// What an operator thinks of doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedChange {
    /// Nodes join, one after the other, each with its weight and zone.
    Add { nodes: Vec<(u16, String)> },
    /// A node leaves.
    Remove { node: NodeId, force: bool },
}

/// A copy that would be made, given up, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub shard: ShardId,
    /// Gives its copy up when the other has it.
    pub from: Option<NodeId>,
    /// Gets a copy.
    pub to: Option<NodeId>,
    /// What is sent; 0 where nobody gets a copy.
    pub bytes: u64,
}

/// What a node holds, apart from the topology.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Holds {
    pub replicas: usize,
    pub bytes: u64,
}

/// What counts against a node's `maxmemory`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryForecast {
    pub limit_bytes: u64,
    pub used_bytes: u64,
    /// What it would evict to stay within the limit.
    pub evicted_bytes: u64,
}

/// Why a change would not be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForecastRefused {
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error("{0} nodes are too many for one forecast; the limit is {FORECAST_NODES_MAX}")]
    TooMany(usize),
    /// The forecast shows what the other nodes would have to hold.
    #[error("the other nodes have no room for its replicas")]
    NoRoom,
}

/// What would happen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forecast {
    /// In the order of the shards. The topology itself, which goes everywhere, is not counted.
    pub moves: Vec<Move>,
    /// The shards whose leader must move, because it votes no more. The balance of the leaders may move others too.
    pub leaders: Vec<ShardId>,
    /// The ids under which the nodes that would join are named here, in the order in which they were given.
    pub new_nodes: Vec<NodeId>,
    /// What every node holds now, or will when all is done that is decided already.
    pub holds_before: BTreeMap<NodeId, Holds>,
    pub holds_after: BTreeMap<NodeId, Holds>,
    /// For the nodes that have a limit. New nodes are taken to have as much for their weight as the others.
    pub memory_before: BTreeMap<NodeId, MemoryForecast>,
    pub memory_after: BTreeMap<NodeId, MemoryForecast>,
    /// The replicas for which there would be no room.
    pub shortage: Shortage,
    /// Why nothing of it would happen. Unless that is a lack of room, the rest is as if nothing were done.
    pub refused: Option<ForecastRefused>,
}

impl Forecast {
    /// How many copies would be made.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.moves.iter().filter(|to_do| to_do.to.is_some()).count()
    }

    /// How many bytes would be sent.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let bytes = self.moves.iter().map(|to_do| to_do.bytes);
        bytes.fold(0, u64::saturating_add)
    }
}

/// What would move with a change, beyond what is decided already.
///
/// `bytes` is the size of each shard and `leaders` the node that leads it, as far as they are known. `given_up` are the nodes that have
/// been silent for so long that they are being replaced ([`Controller::given_up`](crate::steward::Steward::given_up)): nothing goes there.
/// Without `usage`, all shards count the same and nodes have no limits.
#[must_use]
pub fn forecast(
    topology: &Topology,
    change: &PlannedChange,
    bytes: &BTreeMap<ShardId, u64>,
    leaders: &BTreeMap<ShardId, NodeId>,
    given_up: &BTreeSet<NodeId>,
    usage: Option<&Usage>,
) -> Forecast {
    let mut before = Trial {
        topology: Topology {
            splitting: None,
            ..topology.clone()
        },
        usage: usage.map(|usage| Usage {
            is_load_sustained: false,
            is_provisional: false,
            ..usage.clone()
        }),
        given_up,
        new_nodes: Vec::new(),
        shortage: Shortage::default(),
    };
    before.decide();
    let mut after = before.clone();
    let refused = after.make(change).err();
    match refused {
        None => {}
        Some(ForecastRefused::NoRoom) => after.decide_without_limits(),
        Some(_) => after = before.clone(),
    }
    let size = |shard: ShardId| bytes.get(&shard).copied().unwrap_or(0);
    Forecast {
        moves: moves(&before.topology, &after.topology, size),
        leaders: leaders_that_go(&after.topology, leaders),
        holds_before: holds(&before.topology, size),
        holds_after: holds(&after.topology, size),
        memory_before: before.memory(),
        memory_after: after.memory(),
        shortage: after.shortage,
        new_nodes: after.new_nodes,
        refused,
    }
}

/// A copy of the cluster to try a change on.
#[derive(Clone)]
struct Trial<'a> {
    topology: Topology,
    usage: Option<Usage>,
    given_up: &'a BTreeSet<NodeId>,
    new_nodes: Vec<NodeId>,
    /// As of the last decision.
    shortage: Shortage,
}

impl Trial<'_> {
    fn make(&mut self, change: &PlannedChange) -> Result<(), ForecastRefused> {
        match change {
            &PlannedChange::Remove { node, force } => {
                self.topology.apply(&MetaCommand::Leave { node, force })?;
                self.decide();
                if shards(&self.topology).any(|(_, nodes)| nodes.contains(&node)) {
                    return Err(ForecastRefused::NoRoom);
                }
            }
            PlannedChange::Add { nodes } if nodes.len() > FORECAST_NODES_MAX => {
                return Err(ForecastRefused::TooMany(nodes.len()));
            }
            PlannedChange::Add { nodes } => {
                for (weight, zone) in nodes {
                    let node = newcomer(&self.topology, *weight, zone);
                    self.new_nodes.push(node.id);
                    if let Some(usage) = &mut self.usage {
                        let capacity = typical_capacity(&self.topology, usage, *weight);
                        usage.nodes.insert(node.id, capacity);
                    }
                    let cluster_id = None;
                    self.topology
                        .apply(&MetaCommand::Join { cluster_id, node })?;
                    // Each is decided about before the next comes, as it is when operators start them.
                    self.decide();
                }
            }
        }
        Ok(())
    }

    /// Decides what the leader of the meta group would.
    fn decide(&mut self) {
        let silent = |id: &NodeId| {
            (
                *id,
                if self.given_up.contains(id) {
                    u64::MAX
                } else {
                    0
                },
            )
        };
        let observed = Observed {
            silent_ticks: self.topology.nodes.keys().map(silent).collect(),
            usage: self.usage.take(),
            ..Observed::default()
        };
        let limits = PlacementLimits::default();
        for _ in 0..DECISIONS_MAX {
            let commands;
            (commands, self.shortage) =
                wishes_and_shortage(&self.topology, &observed, &limits, false);
            for command in &commands {
                // The desired placement is valid: it names only nodes and groups of this topology.
                let applied = self.topology.apply(command);
                debug_assert!(applied.is_ok(), "{applied:?}");
            }
            if commands.is_empty() {
                break;
            }
        }
        self.usage = observed.usage;
    }

    /// Places the replicas for which there is no room too.
    fn decide_without_limits(&mut self) {
        let (usage, shortage) = (self.usage.clone(), self.shortage.clone());
        let nodes = self.usage.iter_mut().flat_map(|it| it.nodes.values_mut());
        nodes.for_each(|capacity| capacity.limits.clear());
        self.decide();
        (self.usage, self.shortage) = (usage, shortage);
    }

    /// Once every shard has reached its desired placement.
    fn memory(&self) -> BTreeMap<NodeId, MemoryForecast> {
        let Some(usage) = &self.usage else {
            return BTreeMap::new();
        };
        let mut ledger = Ledger::empty(usage);
        for (shard, nodes) in shards(&self.topology) {
            nodes.into_iter().for_each(|node| ledger.add(node, shard));
        }
        let of_node = |&node: &NodeId| {
            let mut accounts = ledger.accounts(node).iter();
            let account = accounts.find(|it| it.limit.resource == Resource::Memory)?;
            let (limit_bytes, total) = (account.limit.bytes, account.total);
            let used_bytes = total.bytes.min(limit_bytes).max(total.pinned_bytes);
            let evicted_bytes = total.bytes - used_bytes;
            Some((
                node,
                MemoryForecast {
                    limit_bytes,
                    used_bytes,
                    evicted_bytes,
                },
            ))
        };
        self.topology.nodes.keys().filter_map(of_node).collect()
    }
}

/// The memory limit and the quotas of the median node, scaled to `weight`, on a disk that is large enough.
fn typical_capacity(topology: &Topology, usage: &Usage, weight: u16) -> Capacity {
    let scaled = |node: &Node| {
        let limits = usage.nodes.get(&node.id)?.limits.iter();
        let scale = f64::from(weight) / f64::from(topology.weight_of(node));
        let limits = limits
            .filter(|it| it.resource != Resource::Disk)
            .map(|it| Limit {
                bytes: (it.bytes as f64 * scale) as u64,
                used_bytes: it.base_bytes,
                ..*it
            });
        Some(Capacity {
            limits: limits.collect(),
            awaited: Vec::new(),
        })
    };
    let mut all: Vec<Capacity> = topology.nodes.values().filter_map(scaled).collect();
    all.sort_by_key(|it| it.limit(Resource::Memory).map_or(u64::MAX, |it| it.bytes));
    let median = all.len() / 2;
    all.into_iter().nth(median).unwrap_or_default()
}

/// A node under an id and an address that nobody has.
fn newcomer(topology: &Topology, weight: u16, zone: &str) -> Node {
    let is_free = |id: &NodeId| {
        let known = topology.nodes.contains_key(id) || topology.removed.contains_key(id);
        *id != NodeId::ZERO && !known
    };
    let mut ids = (1..).map(|nth: u128| NodeId(nth.wrapping_mul(NEW_ID)));
    let id = ids.find(is_free).unwrap_or(NodeId::ZERO);
    Node {
        weight,
        zone: zone.to_owned(),
        semantics: topology.semantics,
        ..Node::new(id, format!("new-{id}"), NodePorts::default())
    }
}

fn shards(topology: &Topology) -> impl Iterator<Item = (ShardId, BTreeSet<NodeId>)> + '_ {
    let shards = (0..).map(ShardId).zip(&topology.shards);
    shards.map(|(shard, place)| (shard, place.wish.nodes().collect()))
}

fn moves(before: &Topology, after: &Topology, size: impl Fn(ShardId) -> u64) -> Vec<Move> {
    let mut moves = Vec::new();
    for ((shard, old), (_, new)) in shards(before).zip(shards(after)) {
        let mut gone = old.difference(&new).copied();
        for to in new.difference(&old).copied() {
            let (from, to, bytes) = (gone.next(), Some(to), size(shard));
            moves.push(Move {
                shard,
                from,
                to,
                bytes,
            });
        }
        moves.extend(gone.map(|from| Move {
            shard,
            from: Some(from),
            to: None,
            bytes: 0,
        }));
    }
    moves
}

fn leaders_that_go(after: &Topology, leaders: &BTreeMap<ShardId, NodeId>) -> Vec<ShardId> {
    let goes = |&(shard, node): &(&ShardId, &NodeId)| {
        let place = after.shards.get(shard.as_usize());
        place.is_some_and(|place| !place.wish.voters.contains(node))
    };
    let leaders = leaders.iter().filter(goes);
    leaders.map(|(&shard, _)| shard).collect()
}

fn holds(topology: &Topology, size: impl Fn(ShardId) -> u64) -> BTreeMap<NodeId, Holds> {
    let nothing = |&id: &NodeId| (id, Holds::default());
    let mut holds: BTreeMap<NodeId, Holds> = topology.nodes.keys().map(nothing).collect();
    for (shard, nodes) in shards(topology) {
        for node in nodes {
            let of_node = holds.entry(node).or_default();
            of_node.replicas += 1;
            of_node.bytes = of_node.bytes.saturating_add(size(shard));
        }
    }
    holds
}
