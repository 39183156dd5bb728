//! The placement of one group (a shard or the meta group): its replicas, its membership and its desired placement.

use crate::types::{Epoch, ReplicaId};
use crate::NodeId;
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// The maximum number of replicas of a group at one time, including those being added or removed.
pub const REPLICAS_OF_GROUP_MAX: usize = 24;

/// A node's replica of a group.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PlacedReplica {
    pub node: NodeId,
    /// The group's membership epoch when the id was allocated. The step that adds the replica is based on this epoch,
    /// so an id that is missing from a later membership can never be added, and is dropped.
    pub based_on: Epoch,
    /// The node has permanently lost this replica. It counts as dead, and does not prevent a new replica on the same
    /// node.
    pub lost: bool,
}

/// A group's Raft membership. Each list is sorted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Members {
    pub voters: Vec<ReplicaId>,
    /// The previous voters during a joint change; otherwise empty.
    pub outgoing: Vec<ReplicaId>,
    pub learners: Vec<ReplicaId>,
    /// The `outgoing` voters that become learners when the joint change ends.
    pub learners_next: Vec<ReplicaId>,
}

/// The nodes on which a group should be. Each list is sorted, and no node is in both.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct DesiredPlacement {
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

/// The state of a replica id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaIdState {
    /// It is allocated to this node, and is or may become a member.
    Held(NodeId),
    /// It has been permanently removed. A node that still uses the id must be notified.
    Removed,
    /// It has not been allocated yet, as far as this copy of the topology knows.
    Unknown,
}

/// A group's actual and desired placement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupPlacement {
    /// The next id to allocate. Ids are never reused (invariant 7).
    pub next_replica: ReplicaId,
    pub replicas: BTreeMap<ReplicaId, PlacedReplica>,
    /// The last recorded membership.
    pub members: Members,
    /// The epoch of `members`: how many changes have led to them.
    pub changed: Epoch,
    pub desired: DesiredPlacement,
}

impl Members {
    /// Creates a membership with sorted lists.
    #[must_use]
    pub fn new(voters: &[ReplicaId], learners: &[ReplicaId]) -> Self {
        let mut members = Self {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            ..Self::default()
        };
        members.voters.sort_unstable();
        members.learners.sort_unstable();
        members
    }

    /// Whether a joint change is under way.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// All members, without duplicates.
    #[must_use]
    pub fn all(&self) -> BTreeSet<ReplicaId> {
        let lists = [
            &self.voters,
            &self.outgoing,
            &self.learners,
            &self.learners_next,
        ];
        lists.into_iter().flatten().copied().collect()
    }

    /// Whether the lists are sorted and form a valid membership.
    pub fn is_sound(&self) -> bool {
        let lists = [
            &self.voters,
            &self.outgoing,
            &self.learners,
            &self.learners_next,
        ];
        let in_order = |list: &Vec<ReplicaId>| list.windows(2).all(|pair| pair[0] < pair[1]);
        let voters: BTreeSet<_> = self.voters.iter().chain(&self.outgoing).collect();
        !self.voters.is_empty()
            && lists.into_iter().all(in_order)
            && !self.learners.iter().any(|id| voters.contains(id))
            && self.learners_next.iter().all(|id| {
                self.outgoing.binary_search(id).is_ok() && self.voters.binary_search(id).is_err()
            })
    }
}

impl DesiredPlacement {
    /// Creates a placement with sorted lists.
    #[must_use]
    pub fn new(voters: &[NodeId], learners: &[NodeId]) -> Self {
        let (mut voters, mut learners) = (voters.to_vec(), learners.to_vec());
        voters.sort_unstable();
        learners.sort_unstable();
        Self { voters, learners }
    }

    /// The nodes of all voters and learners.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Whether there is a voter, the lists are sorted and no node appears twice.
    pub(crate) fn is_sound(&self) -> bool {
        let in_order = |list: &[NodeId]| list.windows(2).all(|pair| pair[0] < pair[1]);
        !self.voters.is_empty()
            && in_order(&self.voters)
            && in_order(&self.learners)
            && !self
                .learners
                .iter()
                .any(|id| self.voters.binary_search(id).is_ok())
    }
}

/// That of a forgotten group: it is retired, and all its replica ids count as removed.
pub(super) static FORGOTTEN: LazyLock<GroupPlacement> = LazyLock::new(|| GroupPlacement {
    next_replica: ReplicaId(u64::MAX),
    ..GroupPlacement::default()
});

impl GroupPlacement {
    /// A new group with a single voter on `node`.
    #[must_use]
    pub fn beginning_on(node: NodeId) -> Self {
        let first = PlacedReplica {
            node,
            based_on: Epoch::ZERO,
            lost: false,
        };
        Self {
            next_replica: ReplicaId(2),
            replicas: BTreeMap::from([(ReplicaId(1), first)]),
            members: Members::new(&[ReplicaId(1)], &[]),
            changed: Epoch::ZERO,
            desired: DesiredPlacement::new(&[node], &[]),
        }
    }

    /// Whether the group has joined another one, and has been dissolved. All its replica ids count as removed.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.replicas.is_empty() && self.members.voters.is_empty() && self.desired.voters.is_empty()
    }

    /// Whether the membership is still the one with which the cluster was formed, and includes this replica.
    #[must_use]
    pub fn is_initial_member(&self, replica: ReplicaId) -> bool {
        self.changed == Epoch::ZERO && self.members.all().contains(&replica)
    }

    /// The state of a replica id.
    #[must_use]
    pub fn replica_state(&self, replica: ReplicaId) -> ReplicaIdState {
        match self.replicas.get(&replica) {
            Some(held) => ReplicaIdState::Held(held.node),
            None if replica >= self.next_replica => ReplicaIdState::Unknown,
            None => ReplicaIdState::Removed,
        }
    }

    /// The replica that a node holds or has been allocated, ignoring lost ones.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        (self.replicas.iter())
            .find(|(_, replica)| replica.node == node && !replica.lost)
            .map(|(&id, _)| id)
    }

    /// Whether a node has lost its replica, which is still to be replaced.
    #[must_use]
    pub fn has_lost_on(&self, node: NodeId) -> bool {
        self.replicas.values().any(|it| it.node == node && it.lost)
    }

    /// Whether a member, as last recorded, is on a node.
    pub(crate) fn has_member_on(&self, node: NodeId) -> bool {
        let members = self.members.all();
        members.into_iter().any(|id| self.node_of(id) == Some(node))
    }

    /// The node of a replica.
    #[must_use]
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.replicas.get(&replica).map(|replica| replica.node)
    }
}
