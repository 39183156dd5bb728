//! What the topology says about restarting a node: whether its groups have recovered from its last restart, and whether they can do
//! without it now. Pure; the node decides how long it waits.

use crate::meta::MetaCommand;
use crate::suspects::is_majority;
use crate::topology::{GroupPlacement, PlacedReplica, Topology};
use crate::types::{GroupId, ReplicaId};
use crate::NodeId;
use std::collections::{BTreeMap, BTreeSet};

impl GroupPlacement {
    /// Whether the recorded membership still counts on the vote of a replica that is lost.
    #[must_use]
    pub fn has_lost_voter(&self) -> bool {
        self.voters().any(|(_, replica)| replica.lost)
    }

    /// The voters of both halves of a joint membership.
    fn voters(&self) -> impl Iterator<Item = (ReplicaId, &PlacedReplica)> {
        let ids = self.members.voters.iter().chain(&self.members.outgoing);
        ids.filter_map(|id| Some((*id, self.replicas.get(id)?)))
    }

    /// The voters, and the learners that may vote already, because the recorded membership can be behind the group's own. A
    /// promotion stays in the group's log even if the desired placement changes. Only the permanent learner of a sole voter is left
    /// out, or a cluster of two could never restart it.
    fn possible_voters(&self) -> impl Iterator<Item = (ReplicaId, &PlacedReplica)> {
        let learners = self.members.learners.iter();
        let learners = learners.filter_map(|id| Some((*id, self.replicas.get(id)?)));
        let promotable = learners.filter(|(_, it)| {
            self.members.voters.len() > 1 || self.desired.voters.contains(&it.node)
        });
        self.voters().chain(promotable)
    }

    /// Whether a promotion that is not recorded yet would leave the group without a quorum if `node` lost its replica.
    fn may_depend_on(&self, node: NodeId) -> bool {
        let missing = (self.possible_voters()).filter(|(_, it)| it.lost || it.node == node);
        let missing: BTreeSet<NodeId> = missing.map(|(_, it)| it.node).collect();
        let is_promoting = self.possible_voters().count() > self.voters().count();
        is_promoting && missing.len() > self.members.voters.len().saturating_sub(1) / 2
    }

    /// Whether the voters on these nodes that are not lost are a quorum.
    fn has_quorum_on(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        is_majority(&self.members, |id| {
            (self.replicas.get(id)).is_some_and(|replica| !replica.lost && counts(replica.node))
        })
    }
}

/// A copy of `topology` in which the replicas that `is_lost` names are lost too. The topology records a loss only after the node has
/// restarted and reported it.
#[must_use]
pub fn with_losses(
    topology: &Topology,
    is_lost: impl Fn(GroupId, ReplicaId, NodeId) -> bool,
) -> Topology {
    let mut marked = topology.clone();
    for (group, place) in topology.places() {
        for (&replica, placed) in &place.replicas {
            if is_lost(group, replica, placed.node) {
                // It cannot fail: the replica is in this topology.
                let _ = marked.apply(&MetaCommand::MarkLost { group, replica });
            }
        }
    }
    marked
}

/// The groups that have not yet replaced a voter that `node` has lost. `lost` is what the node itself knows to be lost, so the result
/// is also right for a topology from before its restart.
#[must_use]
pub fn groups_to_refill(
    topology: &Topology,
    node: NodeId,
    lost: &[(GroupId, ReplicaId)],
) -> BTreeSet<GroupId> {
    let lost: BTreeSet<_> = lost.iter().collect();
    let groups = topology.places().filter(|(group, place)| {
        let mut own = (place.possible_voters()).filter(|(_, replica)| replica.node == node);
        own.any(|(id, replica)| replica.lost || lost.contains(&(*group, id)))
    });
    groups.map(|(group, _)| group).collect()
}

/// The groups that should have two voters and have one current copy, each with the node of that copy.
pub fn pairs_with_one_copy(topology: &Topology) -> impl Iterator<Item = (GroupId, NodeId)> + '_ {
    let exclusions = topology.exclusions();
    let pairs = topology
        .data_groups()
        .filter(|it| it.1.desired.voters.len() == 2);
    pairs.filter_map(move |(group, place)| {
        Some((
            group,
            place.node_of(place.only_copy(exclusions.get(&group))?)?,
        ))
    })
}

/// The groups that would lose their quorum if `node` stopped now, but not if it waits: they are replacing a lost or demoted voter on a node that
/// is up.
#[must_use]
pub fn groups_that_delay_a_stop(
    topology: &Topology,
    node: NodeId,
    is_up: impl Fn(NodeId) -> bool,
) -> Vec<GroupId> {
    let is_other = |other: NodeId| other != node && is_up(other);
    let pairs = BTreeMap::from_iter(pairs_with_one_copy(topology));
    let groups = topology.places().filter(|(group, place)| {
        if pairs.get(group) == Some(&node) {
            return place.desired.voters.iter().any(|on| is_other(*on));
        }
        let votes_on = |on| place.voters().any(|(_, it)| it.node == on && !it.lost);
        place.has_lost_voter()
            && (place.desired.voters.iter()).any(|on| is_other(*on) && !votes_on(*on))
            && place.has_quorum_on(|on| on == node || is_up(on))
            && !place.has_quorum_on(is_other)
    });
    groups.map(|(group, _)| group).collect()
}

/// The groups in which `node` may vote, and which may have no quorum without it.
#[must_use]
pub fn groups_that_depend_on(topology: &Topology, node: NodeId) -> Vec<GroupId> {
    let only_copies = BTreeMap::from_iter(pairs_with_one_copy(topology));
    let groups = topology.places().filter(|(group, place)| {
        // The other voter of a pair can exclude this one, whether or not a promotion is under way.
        let stays = |on: &NodeId| *on != node && place.desired.voters.contains(on);
        if only_copies.get(group).is_some_and(stays) && !place.members.is_joint() {
            return false;
        }
        let votes = place.voters().any(|(_, it)| it.node == node);
        let may_vote = place.possible_voters().any(|(_, it)| it.node == node);
        votes && !place.has_quorum_on(|on| on != node) || may_vote && place.may_depend_on(node)
    });
    groups.map(|(group, _)| group).collect()
}
