//! Restarts the meta group of a cluster without a disk from the stored topology. Pure; there is no leader, so the nodes ask each other.
//!
//! 1. **Survey.** A node collects the [`MetaStatus`] of all members, merges their stored topologies ([`newest`]) and calls [`decide`].
//! 2. **Promise.** It asks the voters to give up their replicas for a ballot ([`may_promise`]). With a quorum of promises
//!    ([`has_quorum`]) the old group, and every restart under a lower ballot, can never commit again.
//! 3. **Restart.** It publishes [`restarted`]: the same topology with new voters on the same nodes. The ballot is its epoch and the
//!    first replica id, so the new group too needs a majority of these nodes.

use super::wire::BALLOT_MAX;
use super::MetaStatus;
use crate::meta::{EPOCHS_PASSED_OVER, IDS_PASSED_OVER};
use crate::replica::Membership;
use crate::suspects::is_majority;
use crate::topology::{Members, Topology};
use crate::types::{Epoch, ReplicaId};
use crate::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Ballots are multiples of this: more epochs than the old group can have committed without any of the promising nodes storing one.
const BALLOT_STEP: u64 = 4 * EPOCHS_PASSED_OVER;

/// What to do about a meta group whose leader this node cannot reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetaVerdict {
    /// It has a leader, or may still elect one.
    GoesOn,
    /// Too few diskless voters have responded. These nodes have not responded, or have a disk.
    Waits(BTreeSet<NodeId>),
    /// The first of these nodes asks all of them for a promise.
    Restart {
        ballot: Epoch,
        nodes: BTreeSet<NodeId>,
    },
}

/// Decides from the responses to a survey. `base` has the newest of their topologies. `is_overdue` means that there has
/// been no leader for long enough to stop waiting for unresponsive voters.
#[must_use]
pub fn decide(
    base: &Topology,
    answers: &BTreeMap<NodeId, MetaStatus>,
    is_overdue: bool,
) -> MetaVerdict {
    let status = |id: &ReplicaId| answers.get(&base.meta.node_of(*id)?);
    let runs = |id: &ReplicaId| status(id).is_some_and(|status| status.replica == Some(*id));
    let may_run = |id: &ReplicaId| status(id).is_none_or(|status| *id > status.lost_up_to);
    let members = &base.meta.members;
    if answers.values().any(|status| status.has_leader)
        || is_majority(members, runs)
        || (is_majority(members, may_run) && !is_overdue)
    {
        return MetaVerdict::GoesOn;
    }
    let voters = members.voters.iter().chain(&members.outgoing);
    let (nodes, missing): (BTreeSet<NodeId>, _) = nodes_of(base, voters)
        .into_iter()
        .partition(|node| answers.get(node).is_some_and(|status| status.is_diskless));
    let promised = answers.values().map(|status| status.promised.0);
    let highest = promised.chain([base.epoch.0, base.meta.next_replica.0]);
    let steps = highest.max().unwrap_or_default() / BALLOT_STEP + 2;
    let ballot = Epoch(steps.saturating_mul(BALLOT_STEP));
    match has_quorum(base, &nodes) && ballot <= BALLOT_MAX {
        true => MetaVerdict::Restart { ballot, nodes },
        false => MetaVerdict::Waits(missing),
    }
}

/// Whether a node with this stored topology, which has promised `promised` so far, may promise a ballot. It refuses if it knows more
/// than the proposer: the group may have moved to other nodes.
#[must_use]
pub fn may_promise(stored: &Topology, promised: Epoch, base: &Topology, ballot: Epoch) -> bool {
    stored.cluster_id == base.cluster_id
        && ballot > promised
        && !has_newer(stored, (base.epoch, base.meta.changed))
}

/// Whether these nodes are a majority of the old voters, in both halves of a joint membership, and of the new ones.
#[must_use]
pub fn has_quorum(base: &Topology, nodes: &BTreeSet<NodeId>) -> bool {
    let is_among = |id: &ReplicaId| base.meta.node_of(*id).is_some_and(|on| nodes.contains(&on));
    let new = nodes_of(base, &base.meta.members.voters);
    is_majority(&base.meta.members, is_among) && new.intersection(nodes).count() > new.len() / 2
}

/// The topology with which the meta group restarts once a quorum has promised this ballot.
#[must_use]
pub fn restarted(base: &Topology, ballot: Epoch) -> Topology {
    let nodes = Vec::from_iter(nodes_of(base, &base.meta.members.voters));
    let mut next = base.clone();
    next.epoch = ballot;
    next.meta.restart(&nodes, ReplicaId(ballot.0), ballot);
    // Invariant 7: the old group may have allocated ids that none of these nodes has stored.
    for place in next.groups.iter_mut() {
        place.next_replica = ReplicaId(place.next_replica.0.saturating_add(IDS_PASSED_OVER));
    }
    next
}

/// Whether this is exactly the topology with which the meta group restarted: the state before the first entry of its
/// log.
#[must_use]
pub fn is_initial(topology: &Topology) -> bool {
    topology.epoch == topology.meta.changed
}

/// Whether a topology has a newer epoch than `epoch`, or a newer membership of the meta group than `changed`.
#[must_use]
pub fn has_newer(topology: &Topology, (epoch, changed): (Epoch, Epoch)) -> bool {
    topology.epoch > epoch || topology.meta.changed > changed
}

/// The newer of two topologies, with the newer of their memberships of the meta group: see [`with_membership`].
#[must_use]
pub fn newest(one: Topology, other: Topology) -> Topology {
    let (mut newer, older) = match other.epoch > one.epoch {
        true => (other, one),
        false => (one, other),
    };
    if older.meta.changed > newer.meta.changed {
        newer.meta = older.meta;
    }
    newer
}

/// A topology as a node without a disk stores it: with the membership that its replica of the meta group has applied. The topology
/// records a membership only later, and a restart must not count on voters that have been replaced.
#[must_use]
pub fn with_membership(topology: &Topology, membership: &Membership) -> Topology {
    let mut stored = topology.clone();
    let members = Members::from(membership);
    let is_placed = |id: &ReplicaId| stored.meta.replicas.contains_key(id);
    if membership.epoch > stored.meta.changed && members.all().iter().all(is_placed) {
        (stored.meta.members, stored.meta.changed) = (members, membership.epoch);
    }
    stored
}

/// The nodes of these replicas of the meta group, without removed ones.
fn nodes_of<'a>(
    topology: &Topology,
    ids: impl IntoIterator<Item = &'a ReplicaId>,
) -> BTreeSet<NodeId> {
    let nodes = ids.into_iter().filter_map(|id| topology.meta.node_of(*id));
    nodes.filter(|id| topology.nodes.contains_key(id)).collect()
}
