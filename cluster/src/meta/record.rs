//! The commands about groups: their desired placement, the allocation of replica ids, and their membership.

use super::apply::ApplyResult;
use super::{MetaError, DESIRED_PLACEMENTS_MAX};
use crate::topology::{
    DesiredPlacement, GroupPlacement, Layout, Members, PlacedReplica, Topology, META_GROUP,
    NODES_MAX, REPLICAS_MAX, REPLICAS_OF_GROUP_MAX,
};
use crate::types::{Epoch, GroupId, ReplicaId};
use crate::NodeId;
use std::collections::BTreeSet;

impl Topology {
    pub(super) fn set_desired_placements(
        &mut self,
        placements: &[(GroupId, DesiredPlacement)],
    ) -> ApplyResult {
        let groups: BTreeSet<GroupId> = placements.iter().map(|(group, _)| *group).collect();
        if placements.is_empty()
            || placements.len() > DESIRED_PLACEMENTS_MAX
            || groups.len() < placements.len()
        {
            return Err(MetaError::DesiredPlacementCount(placements.len()));
        }
        for (group, desired) in placements {
            self.known_place(*group)?;
            let nodes_max = match *group {
                META_GROUP => NODES_MAX,
                _ => usize::from(REPLICAS_MAX),
            };
            let voters_max = usize::from(REPLICAS_MAX);
            let count = desired.nodes().count();
            if !desired.is_sound() || count > nodes_max || desired.voters.len() > voters_max {
                return Err(MetaError::InvalidDesiredPlacement(*group));
            }
            for node in desired.nodes() {
                self.node(node)?;
            }
        }
        let mut changed = false;
        for (group, desired) in placements {
            if let Some(place) = self
                .place_mut(*group)
                .filter(|place| place.desired != *desired)
            {
                place.desired = desired.clone();
                changed = true;
            }
        }
        Ok(changed)
    }

    pub(super) fn set_layout(&mut self, layout: &Layout) -> ApplyResult {
        if !layout.is_sound() {
            return Err(MetaError::InvalidLayout);
        }
        Ok(self.layout.replace(layout.clone()).as_ref() != Some(layout))
    }

    pub(super) fn allot(
        &mut self,
        group: GroupId,
        node: NodeId,
        replica: ReplicaId,
    ) -> ApplyResult {
        self.node(node)?;
        let place = self.known_place(group)?;
        let next = place.next_replica;
        match place.replica_on(node) {
            Some(there) if there == replica => return Ok(false),
            Some(there) => {
                return Err(MetaError::AlreadyThere {
                    group,
                    node,
                    replica: there,
                })
            }
            None => {}
        }
        if !place.desired.nodes().any(|it| it == node) {
            return Err(MetaError::NotDesired(group, node));
        }
        if replica != next {
            return Err(MetaError::NotNext {
                group,
                next,
                asked: replica,
            });
        }
        if place.replicas.len() >= replicas_max(group) {
            return Err(MetaError::TooManyReplicas(group));
        }
        let given = PlacedReplica {
            node,
            based_on: place.changed,
            lost: false,
        };
        if let Some(place) = self.place_mut(group) {
            place.replicas.insert(replica, given);
            place.next_replica = next.next();
            assert!(place.next_replica > replica); // Invariant 7: an id is given out once.
        }
        Ok(true)
    }

    pub(super) fn record_membership(
        &mut self,
        group: GroupId,
        members: &Members,
        changed: Epoch,
    ) -> ApplyResult {
        let place = self.known_place(group)?;
        if changed == place.changed && *members == place.members {
            return Ok(false);
        }
        if changed <= place.changed {
            return Err(MetaError::StaleMembership {
                group,
                reported: changed,
                known: place.changed,
            });
        }
        let all = members.all();
        if let Some(&stranger) = all.iter().find(|id| !place.replicas.contains_key(id)) {
            return Err(MetaError::NoSuchReplica(group, stranger));
        }
        if !members.is_sound() || members.voters.len() > 2 * usize::from(REPLICAS_MAX) {
            return Err(MetaError::UnsoundMembership(group));
        }
        if let Some(place) = self.place_mut(group) {
            place.members = members.clone();
            place.changed = changed;
            // Drop the ids that can no longer become members: the steps that would add them are based on an older
            // membership.
            place
                .replicas
                .retain(|id, replica| all.contains(id) || replica.based_on >= changed);
        }
        Ok(true)
    }

    pub(super) fn mark_lost(&mut self, group: GroupId, replica: ReplicaId) -> ApplyResult {
        self.known_place(group)?;
        let held = (self.place_mut(group)).and_then(|place| place.replicas.get_mut(&replica));
        match held {
            Some(held) => Ok(!std::mem::replace(&mut held.lost, true)),
            None => Err(MetaError::NoSuchReplica(group, replica)),
        }
    }

    /// The number of groups with a member on the node. Learners count too: a learner in the last recorded membership
    /// may be a voter by now, and a removed node can no longer vote.
    #[must_use]
    pub fn groups_that_need(&self, node: NodeId) -> usize {
        let needing = self.places().filter(|(_, place)| place.has_member_on(node));
        needing.count()
    }

    /// Whether a node has a replica of any group, not counting the meta group.
    #[must_use]
    pub fn holds_data(&self, node: NodeId) -> bool {
        self.groups.iter().any(|place| place.has_member_on(node))
    }

    fn known_place(&self, group: GroupId) -> Result<&GroupPlacement, MetaError> {
        self.place(group)
            .filter(|it| !it.is_retired())
            .ok_or(MetaError::NoSuchGroup(group))
    }
}

/// How many replicas a group may have at one time.
fn replicas_max(group: GroupId) -> usize {
    match group {
        META_GROUP => 2 * NODES_MAX,
        _ => REPLICAS_OF_GROUP_MAX,
    }
}
