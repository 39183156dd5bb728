//! Tracks which replicas have forgotten what they acknowledged, so that faults never take more from
//! a group than Raft can tolerate.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::{GroupId, Membership, ReplicaId, Topology};

type GroupReplica = (GroupId, ReplicaId);

#[derive(Default)]
pub struct Losses {
    machines: BTreeMap<GroupReplica, usize>,
    unsound: BTreeSet<GroupReplica>,
    memberships: BTreeMap<GroupId, Membership>,
    retired: BTreeSet<GroupId>,
}

impl Losses {
    pub fn started(&mut self, replica: GroupReplica, machine: usize) {
        self.machines.insert(replica, machine);
    }

    pub fn dropped(&mut self, replica: GroupReplica) {
        self.machines.remove(&replica);
        self.unsound.insert(replica);
    }

    pub fn note_retired(&mut self, topology: &Topology) {
        let groups = self.memberships.keys();
        self.retired
            .extend(groups.filter(|it| topology.place(**it).is_some_and(|it| it.is_retired())));
    }

    /// Records a membership, unless a newer one is known.
    pub fn note_membership(&mut self, group: GroupId, membership: &Membership) {
        let known = self.memberships.entry(group).or_default();
        if known.is_unknown() || known.epoch < membership.epoch {
            known.clone_from(membership);
        }
    }

    /// The first members of a child are where the parent's are, and have lost what those have.
    /// Returns whether this is the first time that it has members.
    pub fn split(&mut self, parent: GroupId, child: GroupId, membership: &Membership) -> bool {
        let is_known = self
            .memberships
            .get(&child)
            .is_some_and(|it| !it.is_unknown());
        if is_known || membership.is_unknown() {
            return false;
        }
        for &id in membership.voters.iter().chain(&membership.learners) {
            if let Some(&machine) = self.machines.get(&(parent, id)) {
                self.machines.insert((child, id), machine);
            }
            if self.unsound.contains(&(parent, id)) {
                self.unsound.insert((child, id));
            }
        }
        self.note_membership(child, membership);
        true
    }

    /// Whether a machine may lose all its data: every group keeps a quorum of sound voters, even if
    /// a learner takes a sound voter's place just now.
    pub fn may_lose(&self, machine: usize) -> bool {
        let is_here = |group, id| self.machines.get(&(group, id)) == Some(&machine);
        // A founder may have lost its replicas before it started them.
        let is_left = |group, id| {
            let is_elsewhere = self
                .machines
                .get(&(group, id))
                .is_some_and(|it| *it != machine);
            is_elsewhere && !self.unsound.contains(&(group, id))
        };
        let has_quorum = |group: GroupId, voters: &[ReplicaId]| {
            let left = voters.iter().filter(|&&id| is_left(group, id));
            voters.is_empty() || left.count() > voters.len() / 2
        };
        let mut groups = self
            .memberships
            .iter()
            .filter(|it| !self.retired.contains(it.0));
        groups.all(|(&group, membership)| {
            let (voters, outgoing) = (&membership.voters, &membership.outgoing);
            let lists = [voters, outgoing, &membership.learners];
            let all: BTreeSet<ReplicaId> = lists.into_iter().flatten().copied().collect();
            let missing = all.iter().filter(|&&id| !is_left(group, id));
            // A promotion that is under way shows only when it is applied.
            let survives_promotion = !all.iter().any(|&id| is_here(group, id))
                || missing.count() <= voters.len().saturating_sub(1) / 2;
            survives_promotion && has_quorum(group, voters) && has_quorum(group, outgoing)
        })
    }

    /// All replicas of a machine have forgotten something, or everything.
    pub fn loses(&mut self, machine: usize) {
        let lost = self.machines.iter().filter(|(_, at)| **at == machine);
        self.unsound.extend(lost.map(|(&replica, _)| replica));
    }
}
