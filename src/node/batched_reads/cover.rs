//! Chooses the replica at which a node reads each group that it does not hold: one in its zone if possible, on few nodes in all, and so that
//! all nodes serve a similar share. Every node repeats the choices of those before it, so they need no coordination.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{GroupId, NodeId};

/// Bounds the time that is spent on the choices of other nodes.
const WORK_MAX: usize = 1 << 20;

/// The indexes of the nodes that hold some slots, and the number of these slots.
type Class = (Vec<usize>, i64);

/// `reachable` must be sorted, and include `own`.
pub(super) fn preferred_replicas(
    topology: &Topology,
    own: NodeId,
    reachable: &[NodeId],
) -> Option<BTreeMap<GroupId, NodeId>> {
    let (map, index) = (topology.group_map()?, |node| {
        reachable.binary_search(&node).ok()
    });
    let mut by_voters: BTreeMap<Vec<usize>, (i64, Vec<GroupId>)> = BTreeMap::new();
    for &group in map.serving() {
        let place = topology.place(group)?;
        let mut voters = Vec::from_iter(
            place
                .members
                .voters
                .iter()
                .filter_map(|it| index(place.node_of(*it)?)),
        );
        voters.sort_unstable();
        let (slots, groups) = by_voters.entry(voters).or_default();
        *slots += map.slots(group)?.len() as i64;
        groups.push(group);
    }
    let classes = Vec::from_iter(by_voters.iter().map(|(voters, it)| (voters.clone(), it.0)));
    let zones = Vec::from_iter(
        reachable
            .iter()
            .map(|it| topology.nodes.get(it).map_or("", |it| &it.zone)),
    );
    let (own, mut loads) = (index(own)?, vec![0; zones.len()]);
    for reader in own.saturating_sub(WORK_MAX / (1 + zones.len() * classes.len()))..own {
        choose(&classes, &zones, reader, &mut loads);
    }
    let chosen = choose(&classes, &zones, own, &mut loads)
        .into_iter()
        .zip(by_voters.into_values());
    let groups = chosen.flat_map(|(node, it)| {
        it.1.into_iter()
            .filter_map(move |group| Some((group, reachable[node?])))
    });
    Some(groups.collect())
}

/// A greedy set cover. `loads` has the slots that each node serves for other readers.
fn choose(
    classes: &[Class],
    zones: &[&str],
    reader: usize,
    loads: &mut [i64],
) -> Vec<Option<usize>> {
    let (mut chosen, count) = (vec![None; classes.len()], zones.len());
    let mut open = Vec::from_iter(
        classes
            .iter()
            .enumerate()
            .filter(|it| !it.1 .0.contains(&reader)),
    );
    loop {
        let mut gains = vec![0; count];
        for (_, (nodes, slots)) in &open {
            nodes.iter().for_each(|node| gains[*node] += slots);
        }
        let rank = |&node: &usize| {
            let is_near = !zones[node].is_empty() && zones[node] == zones[reader];
            (
                is_near,
                gains[node] - loads[node],
                Reverse((count + node - reader) % count),
            )
        };
        let Some(best) = (0..count).filter(|it| gains[*it] > 0).max_by_key(rank) else {
            return chosen;
        };
        loads[best] += gains[best];
        for (at, _) in open.extract_if(.., |it| it.1 .0.contains(&best)) {
            chosen[at] = Some(best);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Every three neighbours share a class.
    fn circle(nodes: usize) -> Vec<Class> {
        (0..nodes)
            .map(|first| ((first..first + 3).map(|it| it % nodes).collect(), 100))
            .collect()
    }

    #[test]
    fn readers_use_few_nodes_and_load_all_alike() {
        let disjoint = Vec::from_iter((0..4).map(|it| ((3 * it..3 * it + 3).collect(), 100)));
        for (nodes, classes, asked_max) in [
            (4, circle(4), 1),
            (6, circle(6), 1),
            (12, circle(12), 4),
            (12, disjoint, 3),
        ] {
            let mut loads = vec![0; nodes];
            for reader in 0..nodes {
                let chosen = choose(&classes, &vec![""; nodes], reader, &mut loads);
                assert!(classes
                    .iter()
                    .zip(&chosen)
                    .all(|(class, node)| class.0.contains(&node.unwrap_or(reader))));
                assert!(
                    BTreeSet::from_iter(chosen.iter().flatten()).len() <= asked_max,
                    "{chosen:?}"
                );
            }
            let mean = loads.iter().sum::<i64>() / nodes as i64;
            assert!(loads.iter().all(|it| *it <= mean * 5 / 4), "{loads:?}");
        }
    }

    #[test]
    fn the_zone_counts_more_than_the_load() {
        let (classes, zones) = ([(vec![1, 2, 3], 100), (vec![], 100)], ["a", "b", "a", "c"]);
        assert_eq!(
            choose(&classes, &zones, 0, &mut [0, 0, 900, 0]),
            [Some(2), None]
        );
    }
}
