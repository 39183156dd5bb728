//! From a key to its slot and from a slot to its shard. Pure arithmetic: knows nothing of who holds a shard.
//!
//! Slots are those of Redis Cluster: CRC16 in its XMODEM form (polynomial 0x1021, start 0, not reflected)
//! of the key, or of its hash tag, modulo 16,384.

use crate::crc16::crc16;
use crate::types::{ShardId, Slot};
use bincode::{Decode, Encode};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// How many slots there are, as in Redis Cluster.
pub const SLOTS: u16 = 16_384;

/// The part of a key that determines its slot: the text between the first `{` and the next `}` if that is not empty,
/// and otherwise the whole key.
#[inline]
#[must_use]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    if !may_hold_brace(key) {
        return key;
    }
    let Some(open) = key.iter().position(|&byte| byte == b'{') else {
        return key;
    };
    let inner = &key[open + 1..];
    match inner.iter().position(|&byte| byte == b'}') {
        None | Some(0) => key,
        Some(close) => &inner[..close],
    }
}

/// Checks for a `{`, eight bytes at a time. This runs for every key, and almost none has one.
#[inline]
fn may_hold_brace(key: &[u8]) -> bool {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGHS: u64 = ONES << 7;
    let braces = |word: &[u8; 8]| {
        // A byte that is zero after the XOR is a brace; only such a byte borrows into its high bit.
        let word = u64::from_le_bytes(*word) ^ (ONES * b'{' as u64);
        word.wrapping_sub(ONES) & !word & HIGHS
    };
    // A final partial word is covered by a read that overlaps the previous bytes.
    let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk()) else {
        return key.contains(&b'{');
    };
    let mut found = braces(first) | braces(last);
    if key.len() > 16 {
        let words = key.chunks_exact(8).filter_map(|word| word.first_chunk());
        found |= words.fold(0, |found, word| found | braces(word));
    }
    found != 0
}

/// The slot of a key.
#[inline]
#[must_use]
pub fn slot_of(key: &[u8]) -> Slot {
    Slot(crc16(hash_tag(key)) % SLOTS)
}

/// The division of one shard. The parent keeps its slots below `at`, and a new shard gets the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Split {
    pub parent: ShardId,
    pub at: Slot,
}

/// Which shard owns which slots: the even division with which the cluster was founded, and then its splits in order.
///
/// Each split adds the next shard id, so ids are dense but not in slot order. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardMap {
    founding: u16,
    shards: u16,
    /// `None` until the first split.
    divided: Option<Arc<Divided>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Divided {
    splits: Vec<Split>,
    /// By slot.
    owners: Vec<ShardId>,
    /// By shard.
    shards: Vec<ShardSlots>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ShardSlots {
    first: u16,
    last: u16,
}

/// An invalid number of shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} shards: there must be at least 1 and at most 16384")]
pub struct ShardCountError(pub u32);

/// Why a split is impossible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    #[error("no shard {0}")]
    NoSuchShard(ShardId),
    #[error("shard {0} has only one slot and cannot be split")]
    OneSlot(ShardId),
    #[error("shard {} cannot be split at slot {}: the new shard's first slot must be from {} to {last}", .split.parent, .split.at, .first + 1)]
    Outside { split: Split, first: u16, last: u16 },
}

impl ShardMap {
    /// A map over `shards` shards of nearly equal length, from 1 to 16,384.
    ///
    /// # Errors
    /// When the number is outside that range.
    pub fn new(shards: u32) -> Result<Self, ShardCountError> {
        match u16::try_from(shards) {
            Ok(shards) if (1..=SLOTS).contains(&shards) => Ok(Self {
                founding: shards,
                shards,
                divided: None,
            }),
            _ => Err(ShardCountError(shards)),
        }
    }

    /// This map after one more split.
    ///
    /// # Errors
    /// The split would leave one side without slots.
    pub fn with_split(&self, split: Split) -> Result<Self, SplitError> {
        self.with_splits(&[split])
    }

    /// This map after these splits, in order.
    ///
    /// # Errors
    /// One of them would leave a side without slots.
    pub fn with_splits(&self, splits: &[Split]) -> Result<Self, SplitError> {
        if splits.is_empty() {
            return Ok(self.clone());
        }
        let mut divided = self.divided.as_deref().cloned().unwrap_or_else(|| Divided {
            splits: Vec::new(),
            owners: (0..SLOTS).map(|slot| self.shard_of(Slot(slot))).collect(),
            shards: self.iter().map(|it| self.founding_slots(it)).collect(),
        });
        splits.iter().try_for_each(|split| divided.add(*split))?;
        Ok(Self {
            founding: self.founding,
            shards: divided.shards.len() as u16,
            divided: Some(Arc::new(divided)),
        })
    }

    /// The map with only its first `splits` splits.
    #[must_use]
    pub fn after_splits(&self, splits: usize) -> Self {
        let founded = Self {
            founding: self.founding,
            shards: self.founding,
            divided: None,
        };
        let splits = &self.splits()[..splits.min(self.splits().len())];
        founded.with_splits(splits).expect("they were valid")
    }

    /// How many shards there are.
    #[inline]
    #[must_use]
    pub const fn shards(&self) -> u16 {
        self.shards
    }

    /// How many shards the cluster was founded with.
    #[must_use]
    pub const fn founding(&self) -> u16 {
        self.founding
    }

    /// The splits so far. The one at position `n` created shard `founding() + n`.
    #[must_use]
    pub fn splits(&self) -> &[Split] {
        self.divided.as_ref().map_or(&[], |it| &it.splits)
    }

    /// The shard that owns a slot.
    #[inline]
    #[must_use]
    pub fn shard_of(&self, slot: Slot) -> ShardId {
        match &self.divided {
            None => ShardId((u32::from(slot.0) * u32::from(self.shards) / u32::from(SLOTS)) as u16),
            Some(divided) => divided.owners[slot.as_usize()],
        }
    }

    /// The shard that owns a key.
    #[inline]
    #[must_use]
    pub fn shard_of_key(&self, key: &[u8]) -> ShardId {
        self.shard_of(slot_of(key))
    }

    /// The slots of a shard, first and last included; `None` when there is no such shard.
    #[must_use]
    pub fn range(&self, shard: ShardId) -> Option<RangeInclusive<u16>> {
        self.slots(shard).map(|it| it.first..=it.last)
    }

    /// The first and the last slot of a shard.
    #[must_use]
    pub fn bounds(&self, shard: ShardId) -> Option<(u16, u16)> {
        self.slots(shard).map(|it| (it.first, it.last))
    }

    /// All shards in the order of their ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = ShardId> {
        (0..self.shards).map(ShardId)
    }

    fn slots(&self, shard: ShardId) -> Option<ShardSlots> {
        match &self.divided {
            None => (shard.0 < self.shards).then(|| self.founding_slots(shard)),
            Some(divided) => divided.shards.get(shard.as_usize()).copied(),
        }
    }

    fn founding_slots(&self, shard: ShardId) -> ShardSlots {
        // `shard_of` rounds down, so its inverse rounds up.
        let first = |of: u16| (u32::from(of) * u32::from(SLOTS)).div_ceil(self.founding.into());
        ShardSlots {
            first: first(shard.0) as u16,
            last: first(shard.0 + 1) as u16 - 1,
        }
    }
}

impl Divided {
    fn add(&mut self, split: Split) -> Result<(), SplitError> {
        let child = ShardId(self.shards.len() as u16);
        let parent = self.shards.get_mut(split.parent.as_usize());
        let parent = parent.ok_or(SplitError::NoSuchShard(split.parent))?;
        let (ShardSlots { first, last }, at) = (*parent, split.at.0);
        if first == last {
            return Err(SplitError::OneSlot(split.parent));
        }
        if at <= first || at > last {
            return Err(SplitError::Outside { split, first, last });
        }
        parent.last = at - 1;
        let first = at;
        self.shards.push(ShardSlots { first, last });
        self.owners[usize::from(at)..=usize::from(last)].fill(child);
        self.splits.push(split);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(slot_of(b"foo"), Slot(12182));
        assert_eq!(slot_of(b"bar"), Slot(5061));
        assert_eq!(slot_of(b"hello"), Slot(866));
        assert_eq!(slot_of(b""), Slot(0));
    }

    #[test]
    fn only_the_first_complete_tag_counts() {
        assert_eq!(hash_tag(b"{user1000}.following"), b"user1000");
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
        assert_eq!(hash_tag(b"}foo{a}"), b"a");
    }

    #[test]
    fn impossible_shard_counts_are_refused() {
        for count in [0, 16_385, 65_536 + 64] {
            assert_eq!(ShardMap::new(count), Err(ShardCountError(count)));
        }
    }

    #[test]
    fn every_slot_has_exactly_the_shard_whose_range_holds_it() {
        for count in [1u32, 2, 3, 7, 64, 100, 1000, 16_383, 16_384] {
            let map = ShardMap::new(count).unwrap();
            let mut next = 0u32;
            for shard in map.iter() {
                let range = map.range(shard).unwrap();
                assert_eq!(u32::from(*range.start()), next, "{count} shards, {shard}");
                for slot in range.clone() {
                    assert_eq!(map.shard_of(Slot(slot)), shard);
                }
                let (small, length) = (16_384 / count, range.len() as u32);
                assert!(length == small || length == small + 1);
                next = u32::from(*range.end()) + 1;
            }
            assert_eq!(next, 16_384);
            assert_eq!(map.range(ShardId(map.shards())), None);
        }
    }

    fn split(parent: u16, at: u16) -> Split {
        let (parent, at) = (ShardId(parent), Slot(at));
        Split { parent, at }
    }

    #[test]
    fn a_split_gives_the_upper_slots_to_the_next_id() {
        let splits = [split(0, 4096), split(1, 9000), split(2, 5000)];
        let map = ShardMap::new(2).unwrap().with_splits(&splits).unwrap();
        let ranges: Vec<_> = map.iter().map(|it| map.range(it).unwrap()).collect();
        let expected = [
            0..=4095,
            8192..=8999,
            4096..=4999,
            9000..=16383,
            5000..=8191,
        ];
        assert_eq!(ranges, expected);
        for (shard, range) in map.iter().zip(ranges) {
            assert!(range.map(Slot).all(|slot| map.shard_of(slot) == shard));
        }
        assert_eq!((map.founding(), map.splits()), (2, &splits[..]));
        assert_eq!(map.after_splits(1).splits(), &splits[..1]);
    }

    #[test]
    fn both_sides_of_a_split_need_a_slot() {
        let map = ShardMap::new(2).unwrap();
        for at in [0, 8192, 16_384, u16::MAX] {
            let error = map.with_split(split(0, at)).unwrap_err();
            assert!(error.to_string().ends_with("from 1 to 8191"), "{error}");
        }
        let error = SplitError::NoSuchShard(ShardId(2));
        assert_eq!(map.with_split(split(2, 1)), Err(error));
        let error = SplitError::OneSlot(ShardId(0));
        assert_eq!(map.with_splits(&[split(0, 1), split(0, 1)]), Err(error));
    }

    proptest! {
        #[test]
        fn keys_with_one_tag_share_a_slot(tag in "[a-z]{1,9}", a in "[a-z]{0,9}", b in "[a-z]{0,9}") {
            prop_assert_eq!(
                slot_of(format!("{a}{{{tag}}}{b}").as_bytes()),
                slot_of(tag.as_bytes())
            );
        }
    }
}
