//! The entry that splits a shard, or only narrows it to fewer slots. It has the single command
//! `RF.SPLIT`, which is not in the command table, so no client can send it.

use super::{Batch, BatchBuilder, Stamp, HEADER_BYTES};
use crate::codec;
use crate::slot::SPLITS_SINCE;
use crate::types::{GroupId, ReplicaId};
use bincode::{Decode, Encode};
use bytes::Bytes;

const NAME: &[u8] = b"RF.SPLIT";
/// How the command begins: database 0, two arguments, and its name.
const PREFIX: &[u8] = b"\x00\x02\x08RF.SPLIT";

/// The first and the last slot of a shard.
pub type SlotBounds = (u16, u16);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SplitEntry {
    /// The slots that the shard keeps.
    pub slots: SlotBounds,
    /// `None` if the other keys are deleted: the shard was restarted with the slots that it had before a split.
    pub child: Option<ChildShard>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ChildShard {
    pub id: GroupId,
    pub slots: SlotBounds,
    /// The replica that leads its first term without an election.
    pub leader: ReplicaId,
}

impl SplitEntry {
    #[must_use]
    pub fn encode(&self, stamp: Stamp, semantics: u16) -> Bytes {
        let mut bytes = NAME.to_vec();
        codec::encode_into(self, &mut bytes).expect("a few numbers");
        let (name, end) = (NAME.len() as u32, bytes.len() as u32);
        let mut entry = BatchBuilder::new();
        let added = entry.push(0, &bytes, &[(0, name), (name, end)], &mut Vec::new());
        added.expect("it is small");
        entry.finish(stamp, semantics.max(SPLITS_SINCE))
    }

    /// `None` for any other entry.
    #[inline]
    #[must_use]
    pub fn of(data: &[u8]) -> Option<Self> {
        let is_split = data.get(HEADER_BYTES..)?.starts_with(PREFIX);
        is_split.then(|| Self::decode(data))?
    }

    #[cold]
    fn decode(data: &[u8]) -> Option<Self> {
        let mut spans = Vec::new();
        let mut cursor = Batch::decode(data).ok()?.cursor();
        cursor.next_into(&mut spans).ok()??;
        let &(start, end) = spans.get(1)?;
        codec::decode(&data[start as usize..end as usize]).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::mark;

    #[test]
    fn a_split_is_read_back_and_other_entries_are_none() {
        let child = ChildShard {
            id: GroupId(300),
            slots: (9_000, 16_383),
            leader: ReplicaId(7),
        };
        for child in [None, Some(child)] {
            let slots = (0, 8_999);
            let split = SplitEntry { slots, child };
            let data = split.encode(Stamp::default(), 1);
            assert_eq!(SplitEntry::of(&data), Some(split));
            assert_eq!(Batch::decode(&data).unwrap().semantics(), SPLITS_SINCE);
        }

        let mut get = BatchBuilder::new();
        let spans = [(0, 3), (3, 11)];
        get.push(0, b"GETRF.SPLIT", &spans, &mut Vec::new())
            .unwrap();
        assert_eq!(SplitEntry::of(&get.finish(Stamp::default(), 1)), None);
        assert_eq!(SplitEntry::of(&mark(Stamp::default())), None);
    }
}
