//! Moves leaders to preferred nodes, and balances them among equally preferred ones. The
//! controller decides which nodes are preferred.

use super::leader_load::spread_load;
use super::leaders::{balance, takers, LeaderCounts};
use super::steps::ObservedGroup;
use super::{Observed, PlacementLimits, PlacementStep};
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that should lead. The default prefers none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaderPreference {
    /// The nodes of the zone that leaders are pinned to.
    pub zone: BTreeSet<NodeId>,
    /// A node in `zone`, unless that is empty.
    pub writer: Option<PreferredWriter>,
    /// The leader of each group, while each master has groups of its own. Empty if there is a zone or a writer.
    pub masters: BTreeMap<GroupId, NodeId>,
}

/// The node that receives the writes. Balancing takes no leadership from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreferredWriter {
    pub node: NodeId,
    /// Whether it also takes every leadership that it can.
    pub attracts: bool,
}

/// A node's preference as a leader, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Writer,
    InZone,
    Other,
}

impl LeaderPreference {
    pub(super) fn rank(&self, node: NodeId) -> Rank {
        match self.writer {
            Some(writer) if writer.node == node && writer.attracts => Rank::Writer,
            _ if self.zone.contains(&node) => Rank::InZone,
            _ => Rank::Other,
        }
    }
}

/// Transfers for groups that need nothing else. None goes to a node of a worse rank, so attraction
/// and balancing cannot undo each other.
pub(super) fn place_leaders(
    idle: &[&ObservedGroup],
    observed: &Observed,
    led: &mut LeaderCounts,
    is_at_rest: bool,
    limits: &PlacementLimits,
) -> Vec<PlacementStep> {
    let (preference, held) = (&observed.preference, &observed.held_leaders);
    if !preference.masters.is_empty() {
        return lead_by_masters(idle, observed, led, limits);
    }
    let writer = preference.writer.map(|it| it.node);
    let mut steps = Vec::new();
    if writer.is_some() || !preference.zone.is_empty() {
        let movable =
            (idle.iter()).filter(|it| it.group != META_GROUP && !held.contains(&it.group));
        let attracted = movable.filter_map(|group| attract(group, preference, led));
        steps.extend(attracted.take(limits.transfers_max));
    }
    for rank in [Rank::InZone, Rank::Other] {
        let peers = led.among(|node| Some(node) != writer && preference.rank(node) == rank);
        if let Some(mut peers) = peers.filter(|_| steps.is_empty()) {
            steps = balance(idle, held, &mut peers, is_at_rest, limits);
        }
    }
    steps
}

/// Transfers to the groups' masters. Unless cluster clients gain from it, a master gets no more than it can bear.
fn lead_by_masters(
    idle: &[&ObservedGroup],
    observed: &Observed,
    led: &mut LeaderCounts,
    limits: &PlacementLimits,
) -> Vec<PlacementStep> {
    let (masters, is_strict) = (
        &observed.preference.masters,
        observed.wants_groups_by_master,
    );
    let movable = idle
        .iter()
        .copied()
        .filter(|it| masters.contains_key(&it.group) && !observed.held_leaders.contains(&it.group));
    if !is_strict && led.has_overload() {
        let steps = spread_load(movable.clone().collect(), led, limits.transfers_max);
        if !steps.is_empty() {
            return steps;
        }
    }
    let to_master = |it: &ObservedGroup| {
        let (group, from) = (it.group, it.sender()?);
        let (master, to) = takers(it).into_iter().find(|it| it.0 == masters[&group])?;
        (is_strict || led.can_bear(master, group, None, from)).then(|| {
            led.moved(group, Some(from), Some(master));
            PlacementStep::TransferLeader { group, to }
        })
    };
    movable
        .filter_map(to_master)
        .take(limits.transfers_max)
        .collect()
}

/// The transfer to a voter that ranks better than the leader, if there is one.
fn attract(
    group: &ObservedGroup,
    preference: &LeaderPreference,
    led: &mut LeaderCounts,
) -> Option<PlacementStep> {
    let from = group.sender()?;
    let (node, to) = (takers(group).into_iter())
        .filter(|&(node, _)| preference.rank(node) < preference.rank(from))
        .min_by_key(|&(node, id)| (preference.rank(node), led.fullness(node), id))?;
    let group_id = group.group;
    led.moved(group_id, Some(from), Some(node));
    Some(PlacementStep::TransferLeader {
        group: group_id,
        to,
    })
}
