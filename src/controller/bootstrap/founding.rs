//! The initial topology of a cluster, in which every group already has all its members, and the replicas that a founder
//! starts from it.
//!
//! The initiator computes it once, and stores it before any other node sees it. Every founder starts its replicas from
//! the same bytes with an empty log, so the groups are ordinary Raft groups from their first entry on.

use crate::placement::{consolidate, plan_desired, rebalance, Observed, PlacementLimits};
use ringfort_cluster::meta::{MetaCommand, MetaError};
use ringfort_cluster::slot_set::SlotBounds;
use ringfort_cluster::topology::{
    ClusterId, DesiredPlacement, GroupPlacement, Members, Node, PlacedReplica, Sharing, Topology,
    META_GROUP,
};
use ringfort_cluster::types::{Epoch, GroupId, ReplicaId};
use ringfort_cluster::NodeId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The epoch of an initial topology. Every change raises it.
pub const INITIAL_EPOCH: Epoch = Epoch(1);

/// What a node must store, durably, to become a founder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Founding {
    /// The [`initial_topology`] of this node and these others. There are none for a cluster of one.
    Create(Vec<Node>),
    /// This topology, with its [`initial_replicas`]. The node has never run a replica.
    Adopt(Box<Topology>),
}

/// The topology with which `initiator` and `others` begin a cluster.
///
/// # Errors
/// An invalid node, or an invalid number of shards or replicas.
pub fn initial_topology(
    cluster_id: ClusterId,
    shards: u32,
    replicas: u8,
    initiator: Node,
    others: &[Node],
) -> Result<Topology, MetaError> {
    let mut topology = Topology::default();
    topology.apply(&MetaCommand::Init {
        cluster_id,
        shards,
        replicas,
        node: initiator,
    })?;
    for node in others {
        topology.semantics = topology.semantics.min(node.semantics);
        topology.apply(&MetaCommand::Join {
            cluster_id: None,
            node: node.clone(),
        })?;
    }
    if !others.is_empty() {
        place_groups(&mut topology)?;
    }
    topology.epoch = INITIAL_EPOCH;
    Ok(topology)
}

/// Lets the shards of an initial topology share groups. Shards with the same nodes get one
/// group for each of the `workers`.
pub fn share_groups(topology: &mut Topology, workers: u16) {
    let Some(shards) = topology.shard_map() else {
        return;
    };
    let mut sets: Vec<(DesiredPlacement, Vec<SlotBounds>)> = Vec::new();
    for (desired, bounds) in consolidate(topology)
        .into_iter()
        .zip(shards.iter().filter_map(|it| shards.bounds(it)))
    {
        match sets.iter_mut().find(|it| it.0 == desired) {
            Some(set) => set.1.push(bounds),
            None => sets.push((desired, vec![bounds])),
        }
    }
    let (mut founding_groups, mut places) = (Vec::new(), Vec::new());
    for (desired, bounds) in sets {
        // Consecutive ids are on different workers.
        let parts = bounds.len().min(workers.max(1).into());
        for part in 0..parts {
            let bounds = &bounds[part * bounds.len() / parts..(part + 1) * bounds.len() / parts];
            founding_groups.push(bounds.iter().copied().collect());
            places.push(GroupPlacement {
                desired: desired.clone(),
                ..GroupPlacement::default()
            });
        }
    }
    topology.groups = places.into_iter().collect();
    topology.sharing = Some(Sharing {
        founding_shards: shards.shards(),
        founding_groups,
        ..Sharing::default()
    });
    place_all_replicas(topology);
}

/// The replicas that a node which has never run any starts with an empty log.
///
/// `topology` is normally the initial one. A later one still shows the initial membership of shards that have not changed, but not the
/// initial state of the meta group. Replicas that are left out count as lost, and are replaced.
#[must_use]
pub fn initial_replicas(topology: &Topology, node: NodeId) -> BTreeMap<GroupId, ReplicaId> {
    let places = topology.places();
    places
        .filter(|(group, _)| *group != META_GROUP || topology.epoch == INITIAL_EPOCH)
        .filter_map(|(group, place)| {
            let id = place.replica_on(node)?;
            place.is_initial_member(id).then_some((group, id))
        })
        .collect()
}

/// Whether every group has as many voters as a cluster of `nodes` nodes gives to a shard.
#[must_use]
pub fn has_voters_for(topology: &Topology, nodes: usize) -> bool {
    let copies = nodes.min(topology.replicas.into());
    // The number of voters is odd.
    let voters = copies.saturating_sub(1) / 2 * 2 + 1;
    let mut places = topology.places();
    places.all(|(_, place)| place.members.voters.len() >= voters)
}

/// Puts every group at its desired placement.
fn place_groups(topology: &mut Topology) -> Result<(), MetaError> {
    let observed = Observed {
        silent_ticks: topology.nodes.keys().map(|id| (*id, 0)).collect(),
        ..Observed::default()
    };
    // With two nodes, all voters stay on one, so that the other may fail.
    let decide = match topology.nodes.len() {
        2 => plan_desired,
        _ => rebalance,
    };
    for command in decide(topology, &observed, &PlacementLimits::default()) {
        topology.apply(&command)?;
    }
    place_all_replicas(topology);
    Ok(())
}

/// Gives every group the replicas of its desired placement, and spreads the first leaders.
fn place_all_replicas(topology: &mut Topology) {
    let mut quotas = leader_quotas(topology);
    for place in topology.groups.iter_mut().chain([&mut topology.meta]) {
        let mut voters = place.desired.voters.clone();
        voters.sort_by_key(|node| Reverse(quotas[node].missing / quotas[node].chances));
        for (rank, node) in voters.iter().enumerate() {
            let quota = quotas.get_mut(node).expect("all voters are nodes");
            quota.chances -= 1;
            quota.missing -= if rank == 0 { ONE_GROUP } else { 0 };
        }
        place_replicas(place, &voters);
    }
}

/// The fixed-point unit of [`LeaderQuota::missing`].
const ONE_GROUP: i64 = 1 << 20;

/// A group's first leader is the voter with the highest ratio of `missing` to `chances`.
struct LeaderQuota {
    /// The node's share of all groups by weight, minus those that it leads so far.
    missing: i64,
    /// The number of groups without a leader so far in which it is a voter.
    chances: i64,
}

fn leader_quotas(topology: &Topology) -> BTreeMap<NodeId, LeaderQuota> {
    let weight = |node: &Node| i64::from(node.weight.max(1));
    let weights: i64 = topology.nodes.values().map(weight).sum();
    let groups = topology.places().count() as i64;
    let quota = |node: &Node| {
        let places = topology.places();
        let voting = places.filter(|(_, place)| place.desired.voters.contains(&node.id));
        LeaderQuota {
            missing: groups * ONE_GROUP * weight(node) / weights,
            chances: voting.count() as i64,
        }
    };
    let nodes = topology.nodes.values();
    nodes.map(|node| (node.id, quota(node))).collect()
}

/// Gives a group replicas on `voters` and on its target learners. The first voter gets the lowest id, and with it the first chance to lead
/// ([`Replica::begin_first_election`](ringfort_cluster::Replica::begin_first_election)).
fn place_replicas(place: &mut GroupPlacement, voters: &[NodeId]) {
    let placed = |&node| PlacedReplica {
        node,
        based_on: Epoch::ZERO,
        lost: false,
    };
    let nodes = voters.iter().chain(&place.desired.learners);
    place.replicas = (1..).map(ReplicaId).zip(nodes.map(placed)).collect();
    let ids: Vec<ReplicaId> = place.replicas.keys().copied().collect();
    let (voting, learning) = ids.split_at(voters.len());
    place.members = Members::new(voting, learning);
    place.next_replica = ReplicaId(ids.len() as u64 + 1);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::node;
    use std::collections::BTreeSet;

    fn founded(shards: u32, replicas: u8, nodes: &[Node]) -> Topology {
        let (initiator, others) = (nodes[0].clone(), &nodes[1..]);
        let topology = initial_topology(ClusterId(9), shards, replicas, initiator, others).unwrap();
        let decoded = Topology::decode(&topology.encode().unwrap());
        assert_eq!(decoded.as_ref(), Ok(&topology));
        assert_eq!(topology.epoch, INITIAL_EPOCH);
        topology
    }

    fn nodes(count: u128) -> Vec<Node> {
        (1..=count).map(node).collect()
    }

    fn first_leaders(topology: &Topology, node: NodeId) -> usize {
        let places = topology.groups.iter();
        places
            .filter(|place| place.node_of(ReplicaId(1)) == Some(node))
            .count()
    }

    #[test]
    fn groups_begin_where_the_placement_wants_them_with_leaders_spread() {
        for (count, replicas, voters) in [(3, 3, 3), (4, 3, 3), (5, 3, 3), (5, 5, 5), (5, 4, 3)]
            .into_iter()
            .chain([(3, 1, 1), (3, 2, 2), (3, 7, 3), (50, 3, 3)])
        {
            let what = format!("{count} nodes, {replicas} replicas");
            let topology = founded(1024, replicas, &nodes(count));
            let limits = PlacementLimits::default();
            let moves = plan_desired(&topology, &Observed::default(), &limits);
            assert_eq!(moves, [], "{what}");
            assert!(has_voters_for(&topology, count as usize), "{what}");
            assert!(topology.meta.members.voters.len() >= 3, "{what}");
            for place in topology.groups.iter() {
                assert_eq!(place.members.voters.len(), voters, "{what}");
                assert_eq!(
                    place.replicas.len(),
                    place.desired.nodes().count(),
                    "{what}"
                );
            }
            let share = 1024 / count as usize;
            for id in topology.nodes.keys() {
                let leads = first_leaders(&topology, *id);
                assert!(leads.abs_diff(share) <= share / 10 + 3, "{what}: {leads}");
            }
        }
    }

    #[test]
    fn replicas_begin_in_distinct_zones() {
        let mut six = nodes(6);
        for (node, zone) in six.iter_mut().zip(["a", "a", "b", "b", "c", "c"]) {
            node.zone = zone.into();
        }
        let topology = founded(64, 3, &six);
        for (group, place) in topology.places() {
            let voters = place.members.voters.iter();
            let zones: BTreeSet<&str> = voters
                .map(|id| topology.nodes[&place.node_of(*id).unwrap()].zone.as_str())
                .collect();
            assert_eq!(zones.len(), 3, "{}", group.name());
        }
    }

    #[test]
    fn of_two_founders_the_initiator_votes_and_the_other_learns() {
        let topology = founded(8, 3, &[node(2), node(1)]);
        for (_, place) in topology.places() {
            let expected = Members::new(&[ReplicaId(1)], &[ReplicaId(2)]);
            assert_eq!(place.members, expected);
            assert_eq!(place.node_of(ReplicaId(1)), Some(NodeId(2)));
        }
        assert!(has_voters_for(&topology, 2) && !has_voters_for(&topology, 3));
        assert_eq!(initial_replicas(&topology, NodeId(1)).len(), 9);
    }

    #[test]
    fn a_later_topology_starts_only_unchanged_shards() {
        let mut topology = founded(3, 3, &nodes(3));
        let me = NodeId(3);
        assert_eq!(initial_replicas(&topology, me).len(), 4);
        let group = GroupId(0);
        let replica = topology.groups[0].replica_on(me).unwrap();
        let lost = MetaCommand::MarkLost { group, replica };
        topology.apply(&lost).unwrap();
        topology.groups[1].changed = Epoch(1);
        let started = initial_replicas(&topology, me);
        assert_eq!(Vec::from_iter(started.into_keys()), [GroupId(2)]);
    }
}
