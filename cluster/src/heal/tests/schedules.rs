//! Random schedules of restarts of the meta group: crashes, competing proposers, lost and late messages, and voters that move to other
//! nodes. Raft is reduced to this: a group commits while a majority of its voters runs, and those that acknowledge store the result.

use super::*;
use crate::sim::SimRng;
use std::collections::{BTreeMap, BTreeSet};

struct ModelNode {
    stored: Topology,
    promised: Epoch,
    /// The ballot of the group whose replica runs here; zero for the first group.
    runs: Option<Epoch>,
    lost_up_to: ReplicaId,
}

/// A restart that is under way.
struct Attempt {
    base: Topology,
    ballot: Epoch,
    promised: BTreeSet<NodeId>,
}

struct World {
    nodes: BTreeMap<NodeId, ModelNode>,
    /// What each group has committed.
    groups: BTreeMap<Epoch, Topology>,
    attempts: Vec<Attempt>,
    /// The group that has committed last.
    newest: Epoch,
}

impl World {
    fn new() -> Self {
        let topology = cluster(place(&[1], &[]));
        let node = |id: &NodeId| {
            let node = ModelNode {
                stored: topology.clone(),
                promised: Epoch::ZERO,
                runs: Some(Epoch::ZERO),
                lost_up_to: ReplicaId::ZERO,
            };
            (*id, node)
        };
        Self {
            nodes: topology.nodes.keys().map(node).collect(),
            groups: [(Epoch::ZERO, topology)].into(),
            attempts: Vec::new(),
            newest: Epoch::ZERO,
        }
    }

    fn node(&mut self, id: NodeId) -> &mut ModelNode {
        self.nodes.get_mut(&id).unwrap()
    }

    fn store(&mut self, id: NodeId, topology: &Topology) {
        let node = self.node(id);
        node.stored = meta::newest(node.stored.clone(), topology.clone());
    }

    fn crash(&mut self, id: NodeId) {
        let node = self.node(id);
        node.runs = None;
        node.lost_up_to = node.stored.meta.next_replica.previous();
    }

    fn survey(&mut self, reached: &BTreeSet<NodeId>) {
        let stored = reached.iter().map(|id| self.nodes[id].stored.clone());
        let Some(base) = stored.reduce(meta::newest) else {
            return;
        };
        let status = |id: &NodeId| {
            let node = &self.nodes[id];
            let status = MetaStatus {
                is_diskless: true,
                replica: node.runs.and(node.stored.meta.replica_on(*id)),
                lost_up_to: node.lost_up_to,
                promised: node.promised,
                ..MetaStatus::default()
            };
            (*id, status)
        };
        let answers = reached.iter().map(status).collect();
        if let MetaVerdict::Restart { ballot, .. } = meta::decide(&base, &answers, true) {
            self.attempts.push(Attempt {
                base,
                ballot,
                promised: BTreeSet::new(),
            });
        }
    }

    fn promise(&mut self, attempt: usize, id: NodeId) {
        let (base, ballot) = (
            self.attempts[attempt].base.clone(),
            self.attempts[attempt].ballot,
        );
        let node = self.node(id);
        if !meta::may_promise(&node.stored, node.promised, &base, ballot) {
            return;
        }
        node.promised = ballot;
        self.store(id, &base);
        self.crash(id);
        self.attempts[attempt].promised.insert(id);
    }

    /// The restarted topology reaches a node, however late.
    fn offer(&mut self, attempt: usize, id: NodeId) {
        let attempt = &self.attempts[attempt];
        if !meta::has_quorum(&attempt.base, &attempt.promised) {
            return;
        }
        let (ballot, next) = (
            attempt.ballot,
            meta::restarted(&attempt.base, attempt.ballot),
        );
        let group = self.groups.entry(ballot).or_insert_with(|| next.clone());
        assert!(
            !meta::is_initial(group) || *group == next,
            "two of one ballot"
        );
        if self.node(id).stored.epoch < ballot {
            self.store(id, &next);
            let node = self.node(id);
            let is_voter = next.meta.replica_on(id).is_some();
            node.runs = (is_voter && ballot >= node.promised).then_some(ballot);
        }
    }

    /// A group adds a learner, or takes a step of a change of its voters, if the nodes that it reaches are its quorum.
    fn commit(&mut self, ballot: Epoch, reached: &BTreeSet<NodeId>, other: NodeId) {
        let mut next = self.groups[&ballot].clone();
        let runs = |id: &&NodeId| self.nodes[*id].runs == Some(ballot);
        let mut acknowledge: BTreeSet<NodeId> = reached.iter().filter(runs).copied().collect();
        let meta = &mut next.meta;
        let counts = |id: &ReplicaId| acknowledge.contains(&meta.node_of(*id).unwrap());
        if !crate::suspects::is_majority(&meta.members, counts) {
            return;
        }
        assert!(
            ballot >= self.newest,
            "invariant 12: an older group commits"
        );
        self.newest = ballot;
        let members = &mut meta.members;
        match meta.replicas.iter().find(|(_, it)| it.node == other) {
            _ if members.is_joint() => members.outgoing.clear(),
            Some((id, _)) if !members.voters.contains(id) => {
                members.outgoing.clone_from(&members.voters);
                members.voters.remove(0);
                members.voters.push(*id);
                members.voters.sort_unstable();
            }
            None if self.nodes[&other].stored.epoch <= next.epoch => {
                let learner = PlacedReplica {
                    node: other,
                    based_on: meta.changed,
                    lost: false,
                };
                meta.replicas.insert(meta.next_replica, learner);
                meta.next_replica = meta.next_replica.next();
                self.node(other).runs = Some(ballot);
                acknowledge.insert(other);
            }
            _ => {}
        }
        next.meta.changed = next.meta.changed.next();
        next.epoch = Epoch(next.epoch.0 + 2);
        acknowledge.iter().for_each(|id| self.store(*id, &next));
        self.groups.insert(ballot, next);
    }
}

#[test]
fn no_schedule_has_two_meta_groups_and_each_ends_with_one() {
    let mut restarts = 0;
    for seed in 0..300 {
        println!("seed {seed}");
        let (mut rng, mut world) = (SimRng::new(seed), World::new());
        let all: BTreeSet<NodeId> = world.nodes.keys().copied().collect();
        for _ in 0..300 {
            let id = NodeId(rng.between(1, 5).into());
            let reached = all.iter().copied().filter(|_| !rng.one_in(3)).collect();
            let attempts = world.attempts.len();
            let attempt = attempts.checked_sub(1 + rng.index(3));
            match (rng.below(20), attempt) {
                (0, _) => world.crash(id),
                (1, _) => world.survey(&reached),
                (2..=8, Some(attempt)) => world.promise(attempt, id),
                (9..=15, Some(attempt)) => world.offer(attempt, id),
                _ => {
                    for ballot in Vec::from_iter(world.groups.keys().copied()) {
                        world.commit(ballot, &reached, id);
                    }
                }
            }
        }
        restarts += usize::from(world.newest > Epoch::ZERO);
        all.iter().for_each(|id| world.crash(*id));
        world.attempts.clear();
        world.survey(&all);
        all.iter().for_each(|id| world.promise(0, *id));
        all.iter().for_each(|id| world.offer(0, *id));
        let ballot = world.attempts[0].ballot;
        world.commit(ballot, &all, NodeId(1));
        assert_eq!(world.newest, ballot);
    }
    assert!(restarts > 150, "only {restarts} schedules had a restart");
}
