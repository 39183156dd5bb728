//! Predicts what would move if nodes were added or removed, or the number of replicas changed. Pure: it runs the placement on a copy of the
//! topology and compares the results. It models neither the duration nor the intermediate steps.

use super::room::Ledger;
use super::{
    plan_desired_with_shortage, Capacity, Limit, Observed, PlacementLimits, Resource, Shortage,
    Usage,
};
use ringfort_cluster::meta::{MetaCommand, MetaError};
use ringfort_cluster::topology::{Node, NodePorts, Survival, Topology};
use ringfort_cluster::types::GroupId;
use ringfort_cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of nodes that one forecast may add.
pub const FORECAST_NODES_MAX: usize = 64;

/// A hypothetical node's id is a multiple of this number. Like a random id, it is unrelated to the node's position on
/// the ring.
const NEW_ID: u128 = 0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835;

/// The maximum number of placement runs to reach a fixed point. Each run does a bounded amount of work.
const DECISIONS_MAX: usize = 8;

/// A change that an operator is considering.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlannedChange {
    /// Nodes join, each with its weight and zone.
    Add { nodes: Vec<(u16, String)> },
    /// A node leaves.
    Remove { node: NodeId, force: bool },
    /// The number of replicas changes.
    Replicas(u8),
}

/// A replica that would be created, dropped or moved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub group: GroupId,
    /// The node that drops its replica once the target has one.
    pub from: Option<NodeId>,
    /// The node that receives a replica.
    pub to: Option<NodeId>,
    /// The bytes transferred; 0 if no node receives a replica.
    pub bytes: u64,
}

/// The shard replicas on a node, not counting the meta group.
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

/// Why a change would be refused.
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

/// The predicted effects of a change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forecast {
    /// In shard order. The meta group, which is replicated everywhere, is not included.
    pub moves: Vec<Move>,
    /// The shards whose leader must move, because it would no longer be a voter. Leader balancing may move others too.
    pub leaders: Vec<GroupId>,
    /// The placeholder ids of the added nodes, in the order in which they were given.
    pub new_nodes: Vec<NodeId>,
    /// What each node holds once the moves already planned are done.
    pub holds_before: BTreeMap<NodeId, Holds>,
    pub holds_after: BTreeMap<NodeId, Holds>,
    /// For the nodes that have a limit. New nodes are assumed to have as much memory per unit of weight as the others.
    pub memory_before: BTreeMap<NodeId, MemoryForecast>,
    pub memory_after: BTreeMap<NodeId, MemoryForecast>,
    pub survival_before: Survival,
    pub survival_after: Survival,
    /// The replicas for which there would be no room.
    pub shortage: Shortage,
    /// Why the change would be refused. Unless the reason is a lack of room, the other fields describe the unchanged
    /// cluster.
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

/// Predicts the moves that a change causes, in addition to those already planned. `topology` is a [`shard_view`](super::shard_view).
///
/// `bytes` is the size of each group and `leaders` the node that leads it, where known. `given_up` are the nodes that
/// have been silent long enough to be replaced ([`Controller::given_up`](crate::Controller::given_up));
/// they receive nothing. Without `usage`, all groups count the same and nodes have no limits.
#[must_use]
pub fn forecast(
    topology: &Topology,
    change: &PlannedChange,
    bytes: &BTreeMap<GroupId, u64>,
    leaders: &BTreeMap<GroupId, NodeId>,
    given_up: &BTreeSet<NodeId>,
    usage: Option<&Usage>,
) -> Forecast {
    let mut before = Sandbox {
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
    let size = |group: GroupId| bytes.get(&group).copied().unwrap_or(0);
    Forecast {
        moves: moves(&before.topology, &after.topology, size),
        leaders: leaders_that_go(&after.topology, leaders),
        holds_before: holds(&before.topology, size),
        holds_after: holds(&after.topology, size),
        memory_before: before.memory(),
        memory_after: after.memory(),
        survival_before: before.topology.desired_survival(),
        survival_after: after.topology.desired_survival(),
        shortage: after.shortage,
        new_nodes: after.new_nodes,
        refused,
    }
}

/// A copy of the cluster to try a change on.
#[derive(Clone)]
struct Sandbox<'a> {
    topology: Topology,
    usage: Option<Usage>,
    given_up: &'a BTreeSet<NodeId>,
    new_nodes: Vec<NodeId>,
    /// As of the last decision.
    shortage: Shortage,
}

impl Sandbox<'_> {
    fn make(&mut self, change: &PlannedChange) -> Result<(), ForecastRefused> {
        match change {
            &PlannedChange::Remove { node, force } => {
                self.topology.apply(&MetaCommand::Leave { node, force })?;
                self.decide();
                if groups(&self.topology).any(|(_, nodes)| nodes.contains(&node)) {
                    return Err(ForecastRefused::NoRoom);
                }
            }
            &PlannedChange::Replicas(replicas) => {
                let grows = replicas > self.topology.replicas;
                self.topology
                    .apply(&MetaCommand::SetReplicas { replicas })?;
                self.decide();
                if grows && !self.shortage.shards.is_empty() {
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
                    // Each join replaces a stored layout before much has moved, so only the last layout is forecast.
                    if self.topology.layout.is_none() {
                        self.decide();
                    }
                }
                self.decide();
            }
        }
        Ok(())
    }

    /// Runs the placement as the meta leader would.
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
                plan_desired_with_shortage(&self.topology, &observed, &limits, false);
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

    /// Also places the replicas for which there is no room.
    fn decide_without_limits(&mut self) {
        let (usage, shortage) = (self.usage.clone(), self.shortage.clone());
        let nodes = self.usage.iter_mut().flat_map(|it| it.nodes.values_mut());
        nodes.for_each(|capacity| capacity.limits.clear());
        self.decide();
        (self.usage, self.shortage) = (usage, shortage);
    }

    /// The memory use of each node once every shard has reached its desired placement.
    fn memory(&self) -> BTreeMap<NodeId, MemoryForecast> {
        let Some(usage) = &self.usage else {
            return BTreeMap::new();
        };
        let mut ledger = Ledger::empty(usage);
        for (group, nodes) in groups(&self.topology) {
            nodes.into_iter().for_each(|node| ledger.add(node, group));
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

/// A hypothetical node with an unused id and address.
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

fn groups(topology: &Topology) -> impl Iterator<Item = (GroupId, BTreeSet<NodeId>)> + '_ {
    let groups = topology.groups.pairs();
    groups.map(|(group, place)| (group, place.desired.nodes().collect()))
}

fn moves(before: &Topology, after: &Topology, size: impl Fn(GroupId) -> u64) -> Vec<Move> {
    let mut moves = Vec::new();
    for ((group, old), (_, new)) in groups(before).zip(groups(after)) {
        let mut gone = old.difference(&new).copied();
        for to in new.difference(&old).copied() {
            let (from, to, bytes) = (gone.next(), Some(to), size(group));
            moves.push(Move {
                group,
                from,
                to,
                bytes,
            });
        }
        moves.extend(gone.map(|from| Move {
            group,
            from: Some(from),
            to: None,
            bytes: 0,
        }));
    }
    moves
}

fn leaders_that_go(after: &Topology, leaders: &BTreeMap<GroupId, NodeId>) -> Vec<GroupId> {
    let goes = |&(group, node): &(&GroupId, &NodeId)| {
        let place = after.groups.of(*group);
        place.is_some_and(|place| !place.desired.voters.contains(node))
    };
    let leaders = leaders.iter().filter(goes);
    leaders.map(|(&group, _)| group).collect()
}

fn holds(topology: &Topology, size: impl Fn(GroupId) -> u64) -> BTreeMap<NodeId, Holds> {
    let nothing = |&id: &NodeId| (id, Holds::default());
    let mut holds: BTreeMap<NodeId, Holds> = topology.nodes.keys().map(nothing).collect();
    for (group, nodes) in groups(topology) {
        for node in nodes {
            let of_node = holds.entry(node).or_default();
            of_node.replicas += 1;
            of_node.bytes = of_node.bytes.saturating_add(size(group));
        }
    }
    holds
}
