//! Turns the operator's settings and the nodes' traffic into the nodes that should lead. Placement
//! chooses the transfers.

use super::cluster_writes::ClusterWrites;
use super::writer::{ClusterTraffic, Traffic, WriterState, WriterTracker};
use super::Controller;
use crate::placement::{masters_of_groups, LeaderPreference};
use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::types::Monotonic;
use ringfort_cluster::{Epoch, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The operator's settings for leaders. The default spreads them by weight.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderPolicy {
    /// Move the leaders to a node that receives nearly all writes, or to the masters that cluster clients write to.
    pub follow_writes: bool,
    /// Keep the leaders in this zone while it has a node that can lead.
    pub zone: Option<String>,
}

/// Why the leaders are where they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderReasons {
    /// The zone that they are pinned to, and whether it has a node that can lead.
    pub zone: Option<(String, bool)>,
    /// The node that receives nearly all writes.
    pub writer: Option<(NodeId, WriterState)>,
    /// Cluster clients send most writes, so the masters of their slots lead.
    pub follows_masters: bool,
}

#[derive(Debug, Default)]
pub(super) struct PolicyState {
    policy: LeaderPolicy,
    impaired: BTreeSet<NodeId>,
    pub tracker: WriterTracker,
    pub cluster_writes: ClusterWrites,
    /// The master of each group in the topology of this epoch. Empty while groups with different masters may be joined.
    pub masters: (Epoch, BTreeMap<GroupId, NodeId>),
    /// As of the last tick.
    pub preference: LeaderPreference,
    reasons: LeaderReasons,
}

impl Controller {
    /// Applies from the next tick on.
    pub fn set_leader_policy(&mut self, policy: LeaderPolicy) {
        self.leaders.policy = policy;
    }

    /// Sets the nodes that report an impairment, and would hand any leadership back.
    pub fn set_impaired(&mut self, nodes: BTreeSet<NodeId>) {
        self.leaders.impaired = nodes;
    }

    /// The nodes that should not lead.
    pub(super) fn followers_only(&self, topology: &Topology, now: Monotonic) -> BTreeSet<NodeId> {
        let all = &self.far_clocks(topology, now) | &self.leaders.impaired;
        match topology.staying().all(|it| all.contains(&it.id)) {
            true => self.leaders.impaired.clone(),
            false => all,
        }
    }

    /// Records the traffic that came with a node's latest report. Call it after [`Controller::heard`].
    pub fn heard_traffic(&mut self, node: NodeId, traffic: Traffic) {
        if let Some(heard) = self.reports.get_mut(&node) {
            heard.traffic = traffic;
        }
    }

    pub(super) fn traffic(&self, now: Monotonic) -> ClusterTraffic {
        let live = self.reports.iter().filter(|(_, it)| self.is_fresh(it, now));
        ClusterTraffic::new(live.map(|(id, it)| (*id, it.traffic)).collect())
    }

    /// As of the last tick.
    #[must_use]
    pub fn leader_reasons(&self) -> &LeaderReasons {
        &self.leaders.reasons
    }

    pub(super) fn update_leader_preference(&mut self, now: Monotonic, topology: &Topology) {
        let policy = self.leaders.policy.clone();
        let unfit = self.followers_only(topology, now);
        let live = self.reports.iter().filter(|(_, it)| self.is_fresh(it, now));
        let traffic = self.traffic(now);
        let is_fit = |it: &&Node| !it.draining && !it.suspect && !unfit.contains(&it.id);
        let fit = live
            .filter(|(_, it)| !it.report.load.refuses_writes)
            .filter_map(|(id, _)| topology.nodes.get(id))
            .filter(is_fit);
        let in_zone = (fit.clone()).filter(|it| policy.zone.as_ref() == Some(&it.zone));
        let zone: BTreeSet<NodeId> = in_zone.map(|it| it.id).collect();
        let fit: BTreeSet<NodeId> = fit.map(|it| it.id).collect();

        let eligible = if zone.is_empty() { &fit } else { &zone };
        let follows = policy.follow_writes && topology.nodes.len() > 1;
        let state = &mut self.leaders;
        let may_lead = |node| follows && eligible.contains(&node);
        state.tracker.update(&traffic, may_lead, now);
        match follows && zone.is_empty() && state.tracker.preferred().is_none_or(|it| !it.attracts)
        {
            true => state.cluster_writes.update(&traffic, now),
            false => state.cluster_writes = ClusterWrites::default(),
        }
        let is_by_master = state.cluster_writes.applies
            || topology.layout().is_some_and(|it| it.has_groups_by_master);
        if !is_by_master && !state.cluster_writes.is_likely() {
            state.masters = Default::default();
        } else if state.masters.0 != topology.epoch {
            state.masters = (topology.epoch, masters_of_groups(topology));
        }
        let writer = state.tracker.preferred();
        let masters = match state.cluster_writes.applies
            || is_by_master && zone.is_empty() && writer.is_none()
        {
            true => state.masters.1.clone(),
            false => BTreeMap::new(),
        };
        state.reasons = LeaderReasons {
            follows_masters: state.cluster_writes.applies,
            zone: policy.zone.map(|name| (name, !zone.is_empty())),
            writer: state.tracker.state(),
        };
        state.preference = LeaderPreference {
            zone,
            writer,
            masters,
        };
    }
}

#[cfg(test)]
mod tests;
