//! The entries that change a group's slots. Each has a single command, `RF.REGROUP` or the older `RF.SPLIT`. Neither is
//! in the command table, so no client can send it.

use super::{Batch, BatchBuilder, Stamp, HEADER_BYTES};
use crate::slot_set::{SlotBounds, SlotSet};
use crate::types::{GroupId, MapVersion, ReplicaId};
use crate::{codec, Old};
use bincode::{Decode, Encode};
use bytes::Bytes;

const SPLIT: &[u8] = b"RF.SPLIT";
const REGROUP: &[u8] = b"RF.REGROUP";
/// How the commands begin: database 0, two arguments, and the name.
const SPLIT_PREFIX: &[u8] = b"\x00\x02\x08RF.SPLIT";
const REGROUP_PREFIX: &[u8] = b"\x00\x02\x0aRF.REGROUP";

/// The argument of `RF.SPLIT`: the slots that stay, and the child's id, slots and first leader.
type SplitWire = (SlotBounds, Option<(GroupId, SlotBounds, ReplicaId)>);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RegroupEntry {
    /// The version of the group map in which the group has `slots`. It is 0 while every shard has its own group.
    pub version: MapVersion,
    pub slots: SlotSet,
    pub step: RegroupStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RegroupStep {
    /// Other keys are deleted, and no key arrives: the group was restarted with the slots of an older map.
    Assign,
    Divide(ChildGroup),
    /// The group has no more slots. It keeps its keys unchanged until `target` takes them.
    Freeze {
        target: GroupId,
    },
    /// The group takes the frozen keys of `source`, and adds `shift_ms` to their deadlines.
    Join {
        source: GroupId,
        shift_ms: i64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChildGroup {
    pub id: GroupId,
    pub slots: SlotSet,
    /// The replica that leads its first term without an election.
    pub leader: ReplicaId,
}

/// The replicated result of a group's last [`RegroupEntry`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Ownership {
    /// See [`RegroupEntry::version`].
    pub version: MapVersion,
    pub slots: SlotSet,
    /// The target of a join, while this replica has the frozen keys.
    pub frozen_for: Option<GroupId>,
}

impl Ownership {
    /// Of a group that has these slots from its founding or from `RF.SPLIT`.
    #[must_use]
    pub fn unversioned(slots: SlotSet) -> Self {
        Self {
            version: MapVersion::ZERO,
            slots,
            frozen_for: None,
        }
    }

    /// Whether applying this entry would change nothing.
    #[must_use]
    pub fn covers(&self, entry: &RegroupEntry) -> bool {
        match entry.version {
            MapVersion::ZERO => {
                self.version > MapVersion::ZERO || entry.slots.includes(&self.slots)
            }
            version => version <= self.version,
        }
    }
}

impl RegroupEntry {
    /// The child of a division.
    #[must_use]
    pub fn child(&self) -> Option<&ChildGroup> {
        match &self.step {
            RegroupStep::Divide(child) => Some(child),
            _ => None,
        }
    }

    /// The source of a join.
    #[must_use]
    pub fn source(&self) -> Option<GroupId> {
        match self.step {
            RegroupStep::Join { source, .. } => Some(source),
            _ => None,
        }
    }

    /// # Panics
    /// If it has version 0, and is not the split of one range.
    #[must_use]
    pub fn encode(&self, stamp: Stamp, semantics: u16) -> Bytes {
        let range = |slots: &SlotSet| slots.as_range().expect("a shard is one range");
        let (name, since, argument) = match self.version {
            MapVersion::ZERO => {
                let child = self.child().map(|it| (it.id, range(&it.slots), it.leader));
                (
                    SPLIT,
                    Old::ShardsAreNotSplit.end(),
                    codec::encode::<SplitWire>(&(range(&self.slots), child)),
                )
            }
            _ => (REGROUP, Old::GroupsAreNotShared.end(), codec::encode(self)),
        };
        let bytes = [
            name,
            &argument.expect("it has a few thousand numbers at most"),
        ]
        .concat();
        let (name, end) = (name.len() as u32, bytes.len() as u32);
        let mut entry = BatchBuilder::new();
        let added = entry.push(0, &bytes, &[(0, name), (name, end)], &mut Vec::new());
        added.expect("it is small");
        entry.finish(stamp, semantics.max(since))
    }

    /// `None` for any other entry.
    #[inline]
    #[must_use]
    pub fn of(data: &[u8]) -> Option<Self> {
        let command = data.get(HEADER_BYTES..)?;
        let is_split = command.starts_with(SPLIT_PREFIX);
        (is_split || command.starts_with(REGROUP_PREFIX)).then(|| Self::read(data, is_split))?
    }

    #[cold]
    fn read(data: &[u8], is_split: bool) -> Option<Self> {
        let mut spans = Vec::new();
        let mut cursor = Batch::decode(data).ok()?.cursor();
        cursor.next_into(&mut spans).ok()??;
        let &(start, end) = spans.get(1)?;
        let argument = &data[start as usize..end as usize];
        if !is_split {
            return codec::decode(argument).ok();
        }
        let (slots, child): SplitWire = codec::decode(argument).ok()?;
        let divide = |(id, slots, leader): (_, SlotBounds, _)| {
            RegroupStep::Divide(ChildGroup {
                id,
                slots: slots.into(),
                leader,
            })
        };
        Some(Self {
            version: MapVersion::ZERO,
            slots: slots.into(),
            step: child.map_or(RegroupStep::Assign, divide),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::mark;

    #[test]
    fn a_change_is_read_back_and_other_entries_are_none() {
        let child = ChildGroup {
            id: GroupId(300),
            slots: (9_000, 16_383).into(),
            leader: ReplicaId(7),
        };
        let (source, target) = (GroupId(1), GroupId(2));
        for (version, step, since) in [
            (0, RegroupStep::Assign, Old::ShardsAreNotSplit.end()),
            (
                0,
                RegroupStep::Divide(child.clone()),
                Old::ShardsAreNotSplit.end(),
            ),
            (5, RegroupStep::Divide(child), Old::GroupsAreNotShared.end()),
            (
                5,
                RegroupStep::Freeze { target },
                Old::GroupsAreNotShared.end(),
            ),
            (
                5,
                RegroupStep::Join {
                    source,
                    shift_ms: -3,
                },
                Old::GroupsAreNotShared.end(),
            ),
        ] {
            let entry = RegroupEntry {
                version: MapVersion(version),
                slots: (0, 8_999).into(),
                step,
            };
            let data = entry.encode(Stamp::default(), 1);
            assert_eq!(RegroupEntry::of(&data), Some(entry));
            assert_eq!(Batch::decode(&data).unwrap().semantics(), since);
        }
        let mut get = BatchBuilder::new();
        let spans = [(0, 3), (3, 11)];
        get.push(0, b"GETRF.SPLIT", &spans, &mut Vec::new())
            .unwrap();
        assert_eq!(RegroupEntry::of(&get.finish(Stamp::default(), 1)), None);
        assert_eq!(RegroupEntry::of(&mark(Stamp::default())), None);
    }
}
