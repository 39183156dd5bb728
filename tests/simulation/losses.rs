//! Tracks which replicas have forgotten what they acknowledged, so that faults never take more from
//! a group than Raft can tolerate.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::{GroupId, Membership, ReplicaId, Topology};

type GroupReplica = (GroupId, ReplicaId);

/// A request for an exclusion shows in the topology within this time.
const CALM_TICKS_MIN: u64 = 12;

#[derive(Default)]
pub struct Losses {
    machines: BTreeMap<GroupReplica, usize>,
    unsound: BTreeSet<GroupReplica>,
    memberships: BTreeMap<GroupId, Membership>,
    retired: BTreeSet<GroupId>,
    /// For how many ticks no voter of a pair can have had a reason to exclude the other one.
    calm_ticks: u64,
    /// Any group may be about to give up voters.
    pub may_shrink: bool,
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

    pub fn tick(&mut self, is_calm: bool) {
        self.calm_ticks = if is_calm { self.calm_ticks + 1 } else { 0 };
    }

    /// Whether a group with fewer than three voters has lost the one that it depends on.
    pub fn has_lost_only_copy(&self, topology: &Topology) -> bool {
        let exclusions = topology.exclusions();
        self.memberships.iter().any(|(group, it)| {
            let excluded = exclusions
                .get(group)
                .filter(|known| known.binds(it.epoch))
                .map(|known| known.replica);
            let is_gone =
                |id: &ReplicaId| Some(*id) == excluded || self.unsound.contains(&(*group, *id));
            let is_lost = |half: &[ReplicaId]| !half.is_empty() && half.iter().all(is_gone);
            !self.retired.contains(group) && (is_lost(&it.voters) || is_lost(&it.outgoing))
        })
    }

    /// The groups whose voters on the `present` machines have all that they acknowledged, and can elect a leader.
    pub fn groups_with_quorum(
        &self,
        topology: &Topology,
        present: impl Fn(usize) -> bool,
    ) -> BTreeSet<GroupId> {
        let exclusions = topology.exclusions();
        let has_quorum = |(&group, membership): &(&GroupId, &Membership)| {
            let excluded = exclusions
                .get(&group)
                .filter(|it| it.binds(membership.epoch));
            let counts = |id: &&ReplicaId| {
                self.machines
                    .get(&(group, **id))
                    .is_some_and(|it| present(*it))
                    && !self.unsound.contains(&(group, **id))
                    && excluded.is_none_or(|it| it.replica != **id)
            };
            // A pair can do without one voter, which must be the same in both halves of a joint membership (invariant 15).
            let halves = [&membership.voters, &membership.outgoing];
            halves.into_iter().flatten().any(|spared| {
                halves.iter().all(|half| {
                    let agrees = |id: &&ReplicaId| counts(id) || half.len() == 2 && *id == spared;
                    half.is_empty() || half.iter().filter(agrees).count() > half.len() / 2
                })
            })
        };
        self.memberships
            .iter()
            .filter(has_quorum)
            .map(|it| *it.0)
            .collect()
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
        !self.may_shrink
            && groups.all(|(&group, membership)| {
                let (voters, outgoing) = (&membership.voters, &membership.outgoing);
                let lists = [voters, outgoing, &membership.learners];
                let all: BTreeSet<ReplicaId> = lists.into_iter().flatten().copied().collect();
                let missing = all.iter().filter(|&&id| !is_left(group, id));
                if voters.len() == 2
                    && matches!(outgoing.len(), 0 | 2)
                    && self.calm_ticks >= CALM_TICKS_MIN
                {
                    return missing.count() <= 1;
                }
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
