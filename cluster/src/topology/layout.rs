//! The stored layout: the nodes and the master that every slot is to have (docs/design/groups.md, "One layout"). A group has only one
//! desired placement, so the groups follow the layout one division at a time.

use super::{DesiredPlacement, Topology, REPLICAS_MAX};
use crate::slot_set::SlotSet;
use crate::{NodeId, Old, Slot, SLOTS};
use bincode::{Decode, Encode};
use std::fmt;

/// The layout of more shards might not fit into one command.
const SHARDS_MAX: usize = 8192;

/// With fewer shards for each node, whole shards cannot balance the masters.
const SHARDS_PER_MASTER_MIN: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Layout {
    /// They cover every slot once, and cut no shard.
    pub parts: Vec<LayoutPart>,
    /// The nodes for which it was made, sorted.
    pub nodes: Vec<NodeId>,
    /// Whether each master has groups of its own, and leads them.
    pub has_groups_by_master: bool,
    pub reason: LayoutReason,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LayoutPart {
    pub slots: SlotSet,
    pub place: ShardPlace,
}

/// Where a shard belongs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ShardPlace {
    pub desired: DesiredPlacement,
    /// One of the desired voters.
    pub master: NodeId,
    /// The master until `master` has its vote.
    pub former_master: NodeId,
}

/// Why a layout differs from the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum LayoutReason {
    NewNode,
    Drain,
    Repair,
    Replicas,
    Balance,
}

impl fmt::Display for LayoutReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NewNode => "a node is to get its share",
            Self::Drain => "a node is draining",
            Self::Repair => "the replicas of a failed node are replaced",
            Self::Replicas => "the number of replicas changes",
            Self::Balance => "the nodes are out of balance in size, load or zones",
        })
    }
}

impl Layout {
    /// Whether it covers every slot once, with valid placements.
    pub(crate) fn is_sound(&self) -> bool {
        let ranges = self.parts.iter().flat_map(|it| it.slots.ranges());
        let is_valid = |ShardPlace {
                            desired, master, ..
                        }: &ShardPlace| {
            desired.is_sound()
                && desired.voters.contains(master)
                && desired.nodes().count() <= REPLICAS_MAX.into()
        };
        self.parts.iter().map(|it| it.slots.len()).sum::<usize>() == SLOTS.into()
            && ranges.copied().collect::<SlotSet>() == SlotSet::all()
            && self.parts.iter().all(|it| is_valid(&it.place))
    }

    /// The place of each shard of a topology, in the order of the shards' ids.
    #[must_use]
    pub fn places(&self, topology: &Topology) -> Vec<&ShardPlace> {
        let starts = self
            .parts
            .iter()
            .flat_map(|part| part.slots.ranges().iter().map(|it| (it.0, &part.place)));
        let mut starts = Vec::from_iter(starts);
        starts.sort_unstable_by_key(|it| it.0);
        let place = |Slot(slot)| starts[starts.partition_point(|it| it.0 <= slot) - 1].1;
        topology.first_slots().into_iter().map(place).collect()
    }
}

impl Topology {
    /// Whether placement stores a layout. If not, it either plans again after each division or never divides a group.
    #[must_use]
    pub fn takes_layout(&self) -> bool {
        self.sharing.is_some()
            && !Old::LayoutsAreIgnored.is_in(self.semantics)
            && self.shard_count() <= SHARDS_MAX
    }

    /// The stored layout, if it is in effect.
    #[must_use]
    pub fn layout(&self) -> Option<&Layout> {
        self.layout.as_ref().filter(|_| self.takes_layout())
    }

    /// Whether the masters are those of the layout.
    #[must_use]
    pub fn has_shards_for_masters(&self) -> bool {
        self.shard_count() >= SHARDS_PER_MASTER_MIN * self.nodes.len()
    }

    /// Where each shard is to end up, in the order of the shards' ids.
    #[must_use]
    pub fn desired_by_shard(&self) -> Vec<&DesiredPlacement> {
        match self.layout() {
            Some(layout) => layout
                .places(self)
                .into_iter()
                .map(|it| &it.desired)
                .collect(),
            None => self
                .groups_of_shards()
                .into_iter()
                .map(|it| &self.groups[it].desired)
                .collect(),
        }
    }

    /// The first slot of each shard, in the order of the shards' ids.
    pub(super) fn first_slots(&self) -> Vec<Slot> {
        let map = self.shard_map();
        let bounds = map
            .iter()
            .flat_map(|map| map.iter().filter_map(|it| map.bounds(it)));
        bounds.map(|it| Slot(it.0)).collect()
    }
}
