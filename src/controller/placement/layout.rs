//! The layout of a new cluster, which has at most one replica set for each node, and the cheapest way to give it to one that has grown.

use std::collections::BTreeMap;

/// A set of nodes, one bit for each.
pub(super) type NodeSet = u32;

/// The number of node orders that are compared.
const ORDERS_MAX: usize = 1000;

/// Lays out the replicas in rows, with a column for each shard, and returns one column. If they are sorted by zone and node, a zone
/// with no more replicas than there are shards appears at most once in it.
pub(super) fn column<T: Copy>(
    replicas: &[T],
    shards: usize,
    at: usize,
) -> impl Iterator<Item = T> + '_ {
    replicas.iter().copied().skip(at).step_by(shards)
}

/// New nodes for each shard. Every node keeps its number of replicas. `zones` has the zone of each node, and must be sorted.
pub(super) fn nearest_layout(sets: &[NodeSet], zones: &[&str]) -> Vec<NodeSet> {
    let (present, nodes) = (tally(sets.iter().copied()), zones.len());
    let held = Vec::from_iter(
        (0..nodes).map(|node| sets.iter().filter(|it| *it >> node & 1 == 1).count()),
    );
    let plan = |order: &[usize]| {
        let replicas = Vec::from_iter(
            order
                .iter()
                .flat_map(|it| std::iter::repeat_n(1 << it, held[*it])),
        );
        let moves = pair(
            present.clone(),
            tally((0..sets.len()).map(|at| column::<NodeSet>(&replicas, sets.len(), at).sum())),
        );
        (
            moves
                .iter()
                .map(|(from, to, count)| (to & !from).count_ones() as usize * count)
                .sum::<usize>(),
            moves,
        )
    };
    let mut order = Vec::from_iter(0..nodes);
    let mut best = plan(&order);
    let swaps = (0..nodes).flat_map(|one| (0..one).map(move |other| (one, other)));
    let tries = ORDERS_MAX
        .min(4 * nodes * nodes)
        .min(128 * ORDERS_MAX / sets.len());
    for (one, other) in swaps
        .filter(|it| zones[it.0] == zones[it.1])
        .cycle()
        .take(tries)
    {
        order.swap(one, other);
        match plan(&order) {
            next if next.0 <= best.0 => best = next,
            _ => order.swap(one, other),
        }
    }
    let target = |set: &NodeSet| {
        let step = best
            .1
            .iter_mut()
            .find(|it| it.0 == *set && it.2 > 0)
            .expect("every shard has a column");
        step.2 -= 1;
        step.1
    };
    sets.iter().map(target).collect()
}

fn tally(sets: impl Iterator<Item = NodeSet>) -> Vec<(NodeSet, usize)> {
    let mut counts = BTreeMap::new();
    sets.for_each(|set| *counts.entry(set).or_default() += 1);
    counts.into_iter().collect()
}

/// How many shards go from each set to each other one. The most similar sets are paired first.
fn pair(
    mut from: Vec<(NodeSet, usize)>,
    mut to: Vec<(NodeSet, usize)>,
) -> Vec<(NodeSet, NodeSet, usize)> {
    let mut moves = Vec::new();
    for copies in 0..=NodeSet::BITS {
        for (old, left) in &mut from {
            for (new, room) in to
                .iter_mut()
                .filter(|it| (it.0 & !*old).count_ones() == copies)
            {
                let count = (*left).min(*room);
                (*left, *room) = (*left - count, *room - count);
                moves.extend((count > 0).then_some((*old, *new, count)));
            }
        }
        from.retain(|it| it.1 > 0);
    }
    moves
}
