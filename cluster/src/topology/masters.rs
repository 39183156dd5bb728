//! The node that cluster clients see as the master of each slot (docs/design/requests.md, "The slot map"). The layout names it. Without one it
//! follows from the desired placements, as in semantics version 10. Neither an election nor a division or join changes it.

use super::Topology;
use crate::slot::{ShardMap, SLOTS};
use crate::slot_set::{SlotBounds, SlotSet};
use crate::{NodeId, Slot};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Ranges are not cut into more parts than this for each node.
const RANGES_PER_NODE_MAX: usize = 16;

/// The slots that belong on the same voters.
struct Class {
    /// Of about equal width, in ascending order.
    ranges: Vec<SlotBounds>,
    /// Each voter, and how many of the ranges it gets.
    shares: Vec<(NodeId, usize)>,
}

/// The nodes that can be the master of a range.
struct Candidates {
    slots: SlotBounds,
    master: NodeId,
    /// In order of preference.
    voters: Vec<NodeId>,
    quorum: usize,
}

/// In how many ranges a node votes, and of how many it is the master.
#[derive(Default)]
struct Load {
    classes: Vec<usize>,
    held: usize,
    mastered: usize,
}

impl Topology {
    /// All slots in ascending ranges, each with its master while all nodes are up and all moves are complete.
    #[must_use]
    pub fn masters(&self) -> Vec<(SlotBounds, NodeId)> {
        let ranges = self.masters_and_former().into_iter();
        ranges.map(|(range, [master, _])| (range, master)).collect()
    }

    /// The master of each shard's first slot, in the order of the shards' ids.
    #[must_use]
    pub fn masters_by_shard(&self) -> Vec<NodeId> {
        let masters = self.masters();
        let master =
            |Slot(slot)| Some(masters.get(masters.partition_point(|it| it.0 .1 < slot))?.1);
        self.first_slots().into_iter().filter_map(master).collect()
    }

    fn masters_and_former(&self) -> Vec<(SlotBounds, [NodeId; 2])> {
        let (Some(layout), Some(map)) = (
            self.layout().filter(|_| self.has_shards_for_masters()),
            self.shard_map(),
        ) else {
            let ranges = self.masters_by_placement().into_iter();
            return ranges.map(|(range, master)| (range, [master; 2])).collect();
        };
        let places = map.iter().zip(layout.places(self));
        let mut masters =
            Vec::from_iter(places.filter_map(|(shard, it)| {
                Some((map.bounds(shard)?, [it.master, it.former_master]))
            }));
        masters.sort_unstable();
        masters
    }

    /// Every node is the master of an equal share of the slots that it votes for, in few pieces.
    fn masters_by_placement(&self) -> Vec<(SlotBounds, NodeId)> {
        let mut classes = self.classes().unwrap_or_default();
        share_out(&mut classes);
        let masters = classes.iter().flat_map(|class| {
            let nodes = class
                .shares
                .iter()
                .flat_map(|it| std::iter::repeat_n(it.0, it.1));
            class.ranges.iter().copied().zip(nodes)
        });
        let mut masters = Vec::from_iter(masters);
        masters.sort_unstable();
        masters
    }

    /// Like [`Topology::masters`], but other voters stand in for `standbys` and for a master that is unavailable. One standby
    /// is called in for each such master, so the masters never become more, and none of them loses a slot by a failure. All
    /// nodes try the voters in the same order, so redirections cannot form a cycle even if they disagree on which are available.
    pub fn acting_masters(
        &self,
        standbys: &[NodeId],
        is_available: impl Fn(NodeId) -> bool,
    ) -> Vec<(SlotBounds, NodeId)> {
        let mut ranges = self.candidates();
        for range in &mut ranges {
            if let Some(at) = range.voters.iter().position(|it| !standbys.contains(it)) {
                range.voters[..=at].rotate_right(1);
            }
        }
        let masters = ranges.iter().filter_map(|it| it.voters.first());
        let failed = BTreeSet::from_iter(masters.filter(|it| !is_available(**it)));
        let available = standbys.iter().filter(|it| is_available(**it));
        let called = Vec::from_iter(available.take(failed.len()));
        let acting = |range: Candidates| {
            let first = range.voters.first().copied().unwrap_or(range.master);
            let available = range.voters.iter().copied().filter(|it| is_available(*it));
            // A node that is cut off must not claim all slots: clients would forget the other nodes.
            let has_quorum = available.clone().count() >= range.quorum;
            let best = available
                .min_by_key(|it| (*it != first, !called.contains(&it), standbys.contains(it)));
            (range.slots, best.filter(|_| has_quorum).unwrap_or(first))
        };
        ranges.into_iter().map(acting).collect()
    }

    /// The former master stands in for one that has no vote yet.
    fn candidates(&self) -> Vec<Candidates> {
        let Some(map) = self.group_map() else {
            return Vec::new();
        };
        let candidates = |(turn, (slots, [master, former])): (usize, (SlotBounds, [NodeId; 2]))| {
            let place = &self.groups[map.group_of(Slot(slots.0))];
            let replicas = place
                .members
                .voters
                .iter()
                .filter_map(|it| place.replicas.get(it));
            let mut voters = Vec::from_iter(
                replicas
                    .filter(|it| !it.lost && self.nodes.contains_key(&it.node))
                    .map(|it| it.node),
            );
            let master = if voters.contains(&master) || !voters.contains(&former) {
                master
            } else {
                former
            };
            voters.sort_unstable_by_key(|it| (*it != master, *it));
            let first = usize::from(voters.first() == Some(&master));
            let others = voters.len() - first;
            voters[first..].rotate_left(turn % others.max(1));
            Candidates {
                slots,
                master,
                voters,
                quorum: place.members.voters.len() / 2 + 1,
            }
        };
        let ranges = self.masters_and_former().into_iter();
        ranges.enumerate().map(candidates).collect()
    }

    /// Cuts at the founding shards, which a split does not change.
    fn classes(&self) -> Option<Vec<Class>> {
        let (map, shards) = (
            self.group_map()?,
            ShardMap::new(self.founding_shards().into()).ok()?,
        );
        let mut by_voters: BTreeMap<&[NodeId], Vec<SlotBounds>> = BTreeMap::new();
        for &group in map.serving() {
            // A group without a desired placement still needs a master.
            let voters = match &self.groups[group].desired.voters[..] {
                [] => std::slice::from_ref(self.nodes.keys().next()?),
                voters => voters,
            };
            by_voters
                .entry(voters)
                .or_default()
                .extend(map.slots(group)?.ranges());
        }
        let pieces = |&(first, last): &SlotBounds| {
            let ids = shards.shard_of(Slot(first)).0..=shards.shard_of(Slot(last)).0;
            let bounds = ids.filter_map(|it| shards.bounds(crate::ShardId(it)));
            bounds.map(move |it| (it.0.max(first), it.1.min(last)))
        };
        let class = |(voters, ranges): (&[NodeId], _)| Class {
            ranges: SlotSet::from_iter(ranges)
                .ranges()
                .iter()
                .flat_map(pieces)
                .collect(),
            shares: voters.iter().map(|it| (*it, 0)).collect(),
        };
        let mut classes = Vec::from_iter(by_voters.into_iter().map(class));
        let narrowest = classes.iter().flat_map(|it| &it.ranges).map(width).min()?;
        let share = usize::from(SLOTS) / self.nodes.len().max(1);
        let step = narrowest.clamp(share / RANGES_PER_NODE_MAX, share).max(1);
        for class in &mut classes {
            class.ranges = class.ranges.iter().flat_map(|it| cut(*it, step)).collect();
        }
        Some(classes)
    }
}

fn width(range: &SlotBounds) -> usize {
    usize::from(range.1 - range.0) + 1
}

/// Cuts a range into equal parts of about `step` slots.
fn cut(range: SlotBounds, step: usize) -> impl Iterator<Item = SlotBounds> {
    let parts = ((width(&range) + step / 2) / step).max(1);
    let start = move |part| range.0 + (width(&range) * part / parts) as u16;
    (0..parts).map(move |part| (start(part), start(part + 1) - 1))
}

impl Load {
    /// The share of its ranges of which it is the master, with `more` further ones.
    fn share(&self, more: usize) -> u64 {
        (((self.mastered + more) as u64) << 32) / self.held as u64
    }
}

/// Gives each class to one node, and then passes single ranges on until the shares are even.
fn share_out(classes: &mut [Class]) {
    classes.sort_by_key(|it| (Reverse(it.ranges.len()), it.ranges[0]));
    let mut loads: BTreeMap<NodeId, Load> = BTreeMap::new();
    for (at, class) in classes.iter().enumerate() {
        for (node, _) in &class.shares {
            let load = loads.entry(*node).or_default();
            load.classes.push(at);
            load.held += class.ranges.len();
        }
    }
    for class in classes.iter_mut() {
        let count = class.ranges.len();
        if let Some(share) = class
            .shares
            .iter_mut()
            .min_by_key(|it| loads[&it.0].share(count))
        {
            share.1 = count;
            loads.entry(share.0).or_default().mastered += count;
        }
    }
    // If the fullest node can pass nothing on, neither can those that it reaches.
    while let Some(&fullest) = loads.iter().max_by_key(|it| it.1.share(0)).map(|it| it.0) {
        if let Err(reached) = pass_on(fullest, classes, &mut loads) {
            reached.iter().for_each(|node| _ = loads.remove(node));
        }
    }
}

/// Moves one range along the shortest chain of nodes to one that then has a smaller share than `from` has now.
///
/// # Errors
/// The nodes that it has reached, if none of them qualifies.
fn pass_on(
    from: NodeId,
    classes: &mut [Class],
    loads: &mut BTreeMap<NodeId, Load>,
) -> Result<(), Vec<NodeId>> {
    let (mut came, mut queue) = (BTreeMap::from([(from, None)]), VecDeque::from([from]));
    let mut taker = loop {
        let Some(node) = queue.pop_front() else {
            return Err(came.into_keys().collect());
        };
        if loads[&node].share(1) < loads[&from].share(0) {
            break node;
        }
        for &at in &loads[&node].classes {
            let shares = &classes[at].shares;
            let has_some = shares.iter().any(|it| it.0 == node && it.1 > 0);
            for &(next, _) in shares
                .iter()
                .filter(|it| has_some && loads.contains_key(&it.0))
            {
                came.entry(next).or_insert_with(|| {
                    queue.push_back(next);
                    Some((node, at))
                });
            }
        }
    };
    loads.entry(from).or_default().mastered -= 1;
    loads.entry(taker).or_default().mastered += 1;
    while let Some((giver, at)) = came[&taker] {
        for (node, count) in &mut classes[at].shares {
            *count = *count + usize::from(*node == taker) - usize::from(*node == giver);
        }
        taker = giver;
    }
    Ok(())
}
