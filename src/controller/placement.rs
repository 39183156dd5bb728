//! Plans where replicas should be, and the next steps to get there. Pure: from the topology and the observed state it
//! computes desired placements, which are stored in the topology, and steps, which the meta leader executes.
//!
//! The control loop proposes the output of [`plan_desired`]. When that is empty, it executes the output of [`plan`], observes
//! the result and repeats. Steps are safe to repeat or delay:
//!
//! - every membership change names the epoch that it is based on (`based_on`), and the group's leader must refuse it if
//!   its membership has another epoch or a change is in progress;
//! - the meta group allocates the id of a new replica ([`MetaCommand::Allot`]) before it is added to the group.
//!
//! [`MetaCommand::Allot`]: ringfort_cluster::meta::MetaCommand::Allot

mod desired;
mod forecast;
mod grouping;
mod layout;
mod leader_load;
mod leaders;
mod preference;
mod presplit;
mod propose;
mod room;
mod senders;
mod shares;
mod steps;
mod usage;

pub use desired::{plan_desired, plan_desired_with_shortage, rebalance, LayoutJob};
pub(crate) use desired::{plan_placement, Planned};
pub use forecast::{
    forecast, Forecast, ForecastRefused, Holds, MemoryForecast, Move, PlannedChange,
    FORECAST_NODES_MAX,
};
pub(crate) use grouping::consolidate;
pub use grouping::{halve, masters_of_groups, next_join};
pub(crate) use layout::destinations;
pub use layout::shard_view;
pub use preference::{LeaderPreference, PreferredWriter};
pub use presplit::assume_split;
pub use propose::{propose, Candidate};
pub(crate) use room::awaits_room;
pub use room::{Reservation, Reservations, Shortage, FILL_PERCENT_MAX};
pub use steps::{plan, plan_with_reservations};
pub use usage::{Capacity, Footprint, GroupStats, Limit, LoadRange, Resource, Usage};

use ringfort_cluster::topology::{Members, Topology};
use ringfort_cluster::types::{Epoch, GroupId, ReplicaId};
use ringfort_cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The meta leader's view of the cluster. Nodes and groups that it has no information about are omitted, and left
/// unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The number of ticks for which each node has been silent.
    pub silent_ticks: BTreeMap<NodeId, u64>,
    /// The state of each group, including the meta group, as reported by its leader.
    pub groups: BTreeMap<GroupId, GroupSeen>,
    /// Groups whose leaders are exempt from balancing.
    pub held_leaders: BTreeSet<GroupId>,
    /// Nodes that should lead no group.
    pub followers_only: BTreeSet<NodeId>,
    /// Nodes that should lead before others.
    pub preference: LeaderPreference,
    /// Each master is to have groups of its own, whatever the layout says.
    pub wants_groups_by_master: bool,
    /// The search for a layout would block the caller, so it is returned as a [`LayoutJob`] to run on another thread.
    pub defers_search: bool,
    /// `None` if the nodes do not report usage. Replicas and leaders are then balanced by count, without capacity
    /// limits.
    pub usage: Option<Usage>,
}

/// A group as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSeen {
    pub leader: ReplicaId,
    /// The applied membership, and its epoch (the number of changes that led to it).
    pub members: Members,
    pub changed: Epoch,
    /// A membership change is in the log but not yet applied, or a leadership transfer is in progress.
    pub changing: bool,
    /// The voters and learners that lack at most the newest entries, including the leader.
    pub caught_up: BTreeSet<ReplicaId>,
    /// It holds less than [`SMALL_BYTES`].
    pub is_small: bool,
}

impl GroupSeen {
    /// Whether no membership change is known to be in progress, or to be missing from `place`.
    pub(crate) fn is_at_rest(&self, place: &ringfort_cluster::topology::GroupPlacement) -> bool {
        !self.changing && !self.members.is_joint() && self.changed == place.changed
    }
}

/// Groups with less data than this are copied almost instantly.
pub const SMALL_BYTES: u64 = 1 << 20;
/// This many copies of small groups count as one towards the limits. Otherwise a new cluster would take longer to
/// spread its empty groups than to start.
pub const SMALL_COPIES_AS_ONE: usize = 8;

/// The cost of a copy towards the limits, where a full-size copy costs [`SMALL_COPIES_AS_ONE`].
#[must_use]
pub const fn copy_weight(is_small: bool) -> usize {
    match is_small {
        true => 1,
        false => SMALL_COPIES_AS_ONE,
    }
}

/// Limits on the pace of rebalancing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacementLimits {
    /// Concurrent copies in the cluster. [`SMALL_COPIES_AS_ONE`] small ones count as one.
    pub copies_max: usize,
    /// Concurrent copies to one node.
    pub copies_of_node_max: usize,
    /// Concurrent copies from one node. A group's leader sends all of its copies.
    pub copies_from_node_max: usize,
    /// Leadership transfers for balancing in one plan.
    pub transfers_max: usize,
    /// How many more groups one node may lead than another before leaders move, in percent of an even share, rounded
    /// down.
    pub leader_slack_percent: u64,
    /// Steps in one plan.
    pub steps_max: usize,
    /// A node that has been silent for longer than this is not used in steps.
    pub alive_ticks_max: u64,
    /// A node that has been silent for this long is replaced, if other nodes have room.
    pub replace_after_ticks: u64,
}

impl Default for PlacementLimits {
    /// For ticks of 100 ms: a node counts as down after one second of silence, and is replaced after five minutes.
    fn default() -> Self {
        Self {
            copies_max: 16,
            copies_of_node_max: 4,
            copies_from_node_max: 8,
            transfers_max: 4,
            leader_slack_percent: 10,
            steps_max: 256,
            alive_ticks_max: 10,
            replace_after_ticks: 3000,
        }
    }
}

/// The next action for a group. A plan has at most one for each group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlacementStep {
    /// The topology lacks the group's latest membership. Propose it as `RecordMembership`.
    Record {
        group: GroupId,
        members: Members,
        changed: Epoch,
    },
    /// Allocate the id, then add it to the group as a learner, which starts the copy.
    AddLearner {
        group: GroupId,
        node: NodeId,
        replica: ReplicaId,
        based_on: Epoch,
    },
    /// Promote these learners and demote these voters to learners, in one joint change. The leader is never among them.
    ChangeVoters {
        group: GroupId,
        promote: Vec<ReplicaId>,
        demote: Vec<ReplicaId>,
        based_on: Epoch,
    },
    /// Remove a learner. Its node deletes the replica and keeps a tombstone for the id.
    Remove {
        group: GroupId,
        replica: ReplicaId,
        based_on: Epoch,
    },
    /// Transfer leadership to another voter.
    TransferLeader { group: GroupId, to: ReplicaId },
}

impl PlacementStep {
    /// The group that the step applies to.
    #[must_use]
    pub fn group(&self) -> GroupId {
        match self {
            Self::Record { group, .. }
            | Self::AddLearner { group, .. }
            | Self::ChangeVoters { group, .. }
            | Self::Remove { group, .. }
            | Self::TransferLeader { group, .. } => *group,
        }
    }
}

/// The nodes that have been silent long enough to be replaced, if other nodes have room.
#[must_use]
pub fn given_up(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
) -> BTreeSet<NodeId> {
    let health = Health::new(topology, observed, limits);
    health.given_up.into_iter().collect()
}

/// The nodes that have reported recently and are not suspect.
#[must_use]
pub fn counted_on(
    topology: &Topology,
    observed: &Observed,
    limits: &PlacementLimits,
) -> BTreeSet<NodeId> {
    let health = Health::new(topology, observed, limits);
    health.alive.into_iter().collect()
}

/// The liveness of the nodes.
#[derive(Clone)]
struct Health<'a> {
    topology: &'a Topology,
    /// Nodes that have reported recently and are not suspect. Sorted.
    alive: Vec<NodeId>,
    /// Nodes that have been silent long enough to be replaced. Sorted.
    given_up: Vec<NodeId>,
    followers_only: &'a BTreeSet<NodeId>,
    preference: &'a LeaderPreference,
    usage: Option<&'a Usage>,
}

impl<'a> Health<'a> {
    fn new(topology: &'a Topology, observed: &'a Observed, limits: &PlacementLimits) -> Self {
        let (mut alive, mut given_up) = (Vec::new(), Vec::new());
        for (&id, &silent) in &observed.silent_ticks {
            let Some(node) = topology.nodes.get(&id) else {
                continue;
            };
            // Do not wait for a node whose address another node has taken.
            let timeout = match node.suspect {
                true => limits.alive_ticks_max + 1,
                false => limits.replace_after_ticks,
            };
            if !node.suspect && silent <= limits.alive_ticks_max {
                alive.push(id);
            }
            if silent >= timeout {
                given_up.push(id);
            }
        }
        Self {
            topology,
            alive,
            given_up,
            followers_only: &observed.followers_only,
            preference: &observed.preference,
            usage: observed.usage.as_ref(),
        }
    }

    fn may_lead(&self, node: NodeId) -> bool {
        !self.followers_only.contains(&node)
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.alive.binary_search(&node).is_ok()
    }

    fn is_given_up(&self, node: NodeId) -> bool {
        self.given_up.binary_search(&node).is_ok()
    }
}
