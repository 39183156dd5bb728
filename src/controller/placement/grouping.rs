//! Placement of shards that share groups. Shards are placed as if each had its own group. A group whose shards belong on
//! different nodes or masters is then divided, and groups that agree in those and in their worker are joined.

use super::{Footprint, GroupSeen, GroupStats, LoadRange, Usage};
use ringfort_cluster::group_map::{GroupMap, Regroup};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{DesiredPlacement, GroupPlacement, ShardPart, Topology};
use ringfort_cluster::types::{GroupId, ShardId};
use ringfort_cluster::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

impl Usage {
    /// The usage that goes with [`Topology::by_shard`].
    #[must_use]
    pub fn by_shard(&self, parts: &[ShardPart]) -> Self {
        let mut sampled = BTreeMap::<GroupId, u64>::new();
        for (part, bytes) in parts
            .iter()
            .zip(&self.shard_bytes)
            .filter(|_| parts.len() == self.shard_bytes.len())
        {
            *sampled.entry(part.group).or_default() += bytes;
        }
        let stats = |(at, part): (usize, &ShardPart)| {
            let whole = self.groups.of(part.group).cloned().unwrap_or_default();
            let size = |bytes: u64| match sampled.get(&part.group) {
                Some(&all @ 1..) => {
                    (u128::from(bytes) * u128::from(self.shard_bytes[at]) / u128::from(all)) as u64
                }
                _ => part.of(bytes),
            };
            let data = |it: Footprint| Footprint {
                bytes: size(it.bytes),
                pinned_bytes: size(it.pinned_bytes).min(size(it.bytes)),
            };
            GroupStats {
                data: data(whole.data),
                databases: whole
                    .databases
                    .iter()
                    .map(|it| (it.0, data(it.1)))
                    .collect(),
                peak_bytes: size(whole.peak_bytes),
                load: LoadRange {
                    low: part.of(whole.load.low).min(part.of(whole.load.high)),
                    high: part.of(whole.load.high),
                },
            }
        };
        let mut usage = Self {
            groups: parts.iter().enumerate().map(stats).collect(),
            shard_bytes: Vec::new(),
            ..self.clone()
        };
        for node in usage.nodes.values_mut() {
            let shards = (0..).map(GroupId).zip(parts);
            let awaited = shards.filter(|(_, part)| node.awaited.contains(&part.group));
            node.awaited = awaited.map(|it| it.0).collect();
        }
        usage
    }
}

/// The master of most of each group's shards.
#[must_use]
pub fn masters_of_groups(topology: &Topology) -> BTreeMap<GroupId, NodeId> {
    let mut counts = BTreeMap::<_, usize>::new();
    for pair in topology
        .groups_of_shards()
        .into_iter()
        .zip(topology.masters_by_shard())
    {
        *counts.entry(pair).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|it| it.1);
    // Later pairs replace earlier ones.
    counts.into_iter().map(|it| it.0).collect()
}

/// Turns the desired placements of shards into those of groups, and into the next division. `wishes` are by the ids of
/// [`Topology::by_shard`]; a shard without one stays. Shards also part if they differ in `masters`, which may be empty.
pub(super) fn follow_shards(
    topology: &Topology,
    wishes: Vec<(GroupId, DesiredPlacement)>,
    masters: &[NodeId],
    may_divide: impl Fn(GroupId) -> bool,
) -> (Vec<(GroupId, DesiredPlacement)>, Option<MetaCommand>) {
    let (Some(shards), mut wishes) = (topology.shard_map(), BTreeMap::from_iter(wishes)) else {
        return Default::default();
    };
    let mut classes: BTreeMap<GroupId, Vec<(_, Vec<ShardId>)>> = BTreeMap::new();
    for (shard, group) in shards.iter().zip(topology.groups_of_shards()) {
        let wish = wishes.remove(&shard.own_group());
        let wish = (
            wish.unwrap_or_else(|| topology.groups[group].desired.clone()),
            masters.get(shard.as_usize()),
        );
        let classes = classes.entry(group).or_default();
        match classes.iter_mut().find(|it| it.0 == wish) {
            Some(class) => class.1.push(shard),
            None => classes.push((wish, vec![shard])),
        }
    }
    let has_ids = topology.next_group_id().is_some();
    let (mut desired, mut division) = (Vec::new(), None);
    for (group, mut classes) in classes {
        // The parent keeps the shards that stay, or else the most.
        let present = &topology.groups[group].desired;
        classes.sort_by_key(|((wish, _), shards)| (wish != present, Reverse(shards.len())));
        if classes.len() == 1 || !has_ids {
            desired.push((group, classes.swap_remove(0).0 .0));
        } else if division.is_none() && !topology.is_regrouping() && may_divide(group) {
            let ((wish, _), leaving) = classes.swap_remove(1);
            let slots = leaving
                .into_iter()
                .filter_map(|it| shards.bounds(it))
                .collect();
            division = Some(MetaCommand::BeginRegroup {
                based_on: topology.map_version(),
                change: Regroup::Divide {
                    parent: group,
                    slots,
                },
                destination: Some(wish),
            });
        }
    }
    (desired, division)
}

/// The division that gives the upper half of a group's shards a new group on the same nodes, if one can begin.
#[must_use]
pub fn halve(topology: &Topology, group: GroupId) -> Option<MetaCommand> {
    let has_ids = topology.next_group_id().is_some();
    let shards = topology
        .shard_map()
        .filter(|_| topology.sharing.is_some() && has_ids && !topology.is_regrouping())?;
    let own = shards
        .iter()
        .zip(topology.groups_of_shards())
        .filter(|it| it.1 == group);
    let mut own = Vec::from_iter(own.filter_map(|it| shards.bounds(it.0)));
    own.sort_unstable();
    (own.len() > 1).then(|| MetaCommand::BeginRegroup {
        based_on: topology.map_version(),
        change: Regroup::Divide {
            parent: group,
            slots: own.drain(own.len() - own.len().div_ceil(2)..).collect(),
        },
        destination: None,
    })
}

/// The next two groups to join: they are in sync on the same nodes, and on the same worker of every node. `workers` has
/// the numbers of workers that occur in the cluster. Groups for which `fits` is false are not joined.
#[must_use]
pub fn next_join(
    topology: &Topology,
    seen: &BTreeMap<GroupId, GroupSeen>,
    is_up: impl Fn(NodeId) -> bool,
    workers: &BTreeSet<u16>,
    fits: impl Fn(GroupId, GroupId) -> bool,
) -> Option<Regroup> {
    let map = topology
        .group_map()
        .filter(|it| can_spare_an_id(topology, it))?;
    let is_settled = |place: &GroupPlacement, seen: &GroupSeen| {
        let nodes = |ids: &[ringfort_cluster::ReplicaId]| {
            Vec::from_iter(ids.iter().filter_map(|id| place.node_of(*id)))
        };
        seen.is_at_rest(place)
            && DesiredPlacement::new(&nodes(&seen.members.voters), &nodes(&seen.members.learners))
                == place.desired
            && (place.replicas.iter())
                .all(|(id, it)| !it.lost && is_up(it.node) && seen.caught_up.contains(id))
    };
    // The pieces of a group would be joined one by one as they arrive, with a snapshot of the whole each time.
    let is_arriving = |(id, seen): (&GroupId, &GroupSeen)| {
        let replicas = topology.place(*id).into_iter().flat_map(|it| &it.replicas);
        let mut live = replicas
            .filter(|(id, it)| !it.lost && is_up(it.node) && seen.members.all().contains(id));
        !seen.is_small && live.any(|(id, _)| !seen.caught_up.contains(id))
    };
    if seen.iter().any(is_arriving) {
        return None;
    }
    // From the highest id down, so that one group takes in all others, and each key is moved once.
    let mut targets = BTreeMap::new();
    for &source in map.serving().iter().rev() {
        let (place, key) = (&topology.groups[source], map.worker_key(source));
        if seen
            .get(&source)
            .is_some_and(|seen| is_settled(place, seen))
        {
            let workers = Vec::from_iter(workers.iter().map(|count| key.checked_rem(*count)));
            let class = (&place.desired.voters, &place.desired.learners, workers);
            let targets: &mut Vec<GroupId> = targets.entry(class).or_default();
            if let Some(&target) = targets.iter().rfind(|it| fits(source, **it)) {
                return Some(Regroup::Join { source, target });
            }
            targets.push(source);
        }
    }
    None
}

/// Whether enough ids would be left after a join to give every shard a group of its own.
fn can_spare_an_id(topology: &Topology, map: &GroupMap) -> bool {
    map.free_ids() + map.serving().len() > topology.shard_count()
}

/// Rearranges the placements of a new cluster's shards so that there are few distinct ones, and at most one for each node
/// if all replicas vote. Every node keeps its number of replicas.
pub(crate) fn consolidate(topology: &Topology) -> Vec<DesiredPlacement> {
    let desired = || topology.groups.iter().map(|place| &place.desired);
    if desired().any(|it| !it.learners.is_empty()) {
        return desired().cloned().collect();
    }
    let mut replicas: Vec<NodeId> = desired().flat_map(DesiredPlacement::nodes).collect();
    replicas.sort_by_key(|id| (&topology.nodes[id].zone, *id));
    let shards = topology.groups.len();
    // Rows with a column for each shard. A zone with no more replicas than there are shards appears at most once in a column.
    let column = |shard| Vec::from_iter(replicas.iter().copied().skip(shard).step_by(shards));
    (0..shards)
        .map(|shard| DesiredPlacement::new(&column(shard), &[]))
        .collect()
}

#[cfg(test)]
pub(super) mod tests;
