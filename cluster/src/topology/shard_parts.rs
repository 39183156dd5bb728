//! Views of a topology by shard, for shards that share groups.

use super::Topology;
use crate::{GroupId, ShardId, Slot, SlotSet};

/// A shard's part of its group, by slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardPart {
    pub group: GroupId,
    /// Its range among the group's slots, and their number.
    before: u64,
    slots: u64,
    all: u64,
}

impl ShardPart {
    /// Its part of an amount of its group. The parts of a group's shards add up to the amount.
    #[must_use]
    pub fn of(self, amount: u64) -> u64 {
        let up_to =
            |slots: u64| (u128::from(amount) * u128::from(slots) / u128::from(self.all)) as u64;
        up_to(self.before + self.slots) - up_to(self.before)
    }
}

impl ShardId {
    /// Its group in [`Topology::by_shard`].
    #[must_use]
    pub const fn own_group(self) -> GroupId {
        GroupId(self.0 as u32)
    }
}

impl GroupId {
    /// The shard of a group of [`Topology::by_shard`].
    #[must_use]
    pub const fn only_shard(self) -> ShardId {
        ShardId(self.0 as u16)
    }
}

impl Topology {
    /// The shards of these groups, in the order of their ids.
    #[must_use]
    pub fn shards_of(&self, groups: &[GroupId]) -> Vec<ShardId> {
        let shards = (0..).map(ShardId).zip(self.groups_of_shards());
        shards
            .filter(|it| groups.contains(&it.1))
            .map(|it| it.0)
            .collect()
    }

    /// The part of each shard, in the order of their ids.
    #[must_use]
    pub fn shard_parts(&self) -> Vec<ShardPart> {
        let Some((shards, groups)) = self.shard_map().zip(self.group_map()) else {
            return Vec::new();
        };
        let mut seen = self.groups.map(|_, _| 0);
        let part = |(first, last): (u16, u16)| {
            let (group, slots) = (groups.group_of(Slot(first)), u64::from(last - first) + 1);
            seen[group] += slots;
            let all = groups.slots(group).map_or(1, SlotSet::len) as u64;
            ShardPart {
                group,
                before: seen[group] - slots,
                slots,
                all,
            }
        };
        shards
            .iter()
            .filter_map(|it| shards.bounds(it))
            .map(part)
            .collect()
    }

    /// This cluster as if every shard had a group of its own, on the nodes of its present group.
    #[must_use]
    pub fn by_shard(&self) -> Self {
        let place = |group: GroupId| self.groups[group].clone();
        Self {
            groups: self.groups_of_shards().into_iter().map(place).collect(),
            sharing: None,
            map_base: None,
            layout: None,
            ..self.clone()
        }
    }
}
