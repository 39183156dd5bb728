//! Captures the inputs of a controller decision, so that it is not recomputed while they are unchanged. With many nodes
//! a report arrives every millisecond, and almost none has anything new. Makes no decisions itself.

use super::capacity::Measured;
use super::{Controller, ControllerAction, NodeReport, Seen};
use crate::placement::{counted_on, given_up, LayoutJob, LeaderPreference, Observed};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::types::{Epoch, GroupId, Monotonic};
use ringfort_cluster::NodeId;
use std::collections::BTreeSet;

/// Every input of a decision, or a counter that changes with it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DecisionInputs {
    topology: Epoch,
    change_count: u64,
    /// The nodes whose reports are recent enough to be used.
    fresh: BTreeSet<NodeId>,
    /// The nodes that count as alive, and those to be replaced. The exact duration of a silence does not matter.
    alive: BTreeSet<NodeId>,
    given_up: BTreeSet<NodeId>,
    held: BTreeSet<GroupId>,
    pub followers_only: BTreeSet<NodeId>,
    pub preference: LeaderPreference,
    pub wants_groups_by_master: bool,
    is_rebalancing: bool,
}

/// A cached decision.
#[derive(Debug)]
pub(super) struct Decided {
    /// Its inputs.
    pub inputs: DecisionInputs,
    pub measured: Measured,
    pub seen: Seen,
    pub actions: Vec<ControllerAction>,
    pub job: Option<LayoutJob>,
    /// There is nothing more to move.
    pub is_even: bool,
}

impl Controller {
    pub(super) fn inputs(
        &self,
        now: Monotonic,
        since: Monotonic,
        topology: &Topology,
    ) -> DecisionInputs {
        let observed = Observed {
            silent_ticks: self.silent(now, since, topology),
            ..Observed::default()
        };
        let limits = &self.limits.placement;
        DecisionInputs {
            topology: topology.epoch,
            change_count: self.change_count,
            fresh: self.fresh(now).map(|report| report.node.id).collect(),
            alive: counted_on(topology, &observed, limits),
            given_up: given_up(topology, &observed, limits),
            held: self.held.keys().copied().collect(),
            followers_only: self.followers_only(topology, now),
            preference: self.leaders.preference.clone(),
            wants_groups_by_master: self.leaders.cluster_writes.applies,
            is_rebalancing: self.rebalancing.is_some(),
        }
    }
}

impl NodeReport {
    /// Whether another report leads to the same decision. Sizes and loads are ignored, because they are [`Measured`]
    /// periodically.
    pub(super) fn decides_as(&self, other: &Self) -> bool {
        let same_groups = || {
            let mut pairs = self.groups.iter().zip(&other.groups);
            pairs.all(|(one, other)| {
                (one.group, one.replica, one.term) == (other.group, other.replica, other.term)
                    && one.leads == other.leads
                    && one.is_small() == other.is_small()
            })
        };
        self.node == other.node
            && self.lost == other.lost
            && self.suspect == other.suspect
            && self.groups.len() == other.groups.len()
            && same_groups()
    }
}
