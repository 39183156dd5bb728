//! A set of slots as one word of a log entry: the first and the last slot of each range, as four hexadecimal digits each. It is
//! searched without being parsed.

use ringfort_cluster::{slot_of, SlotSet};

use crate::state::cluster_view::SLOTS;

const DIGITS: usize = 4;

/// An encoded set of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotList<'a>(pub &'a [u8]);

impl SlotList<'_> {
    /// The first semantics version whose entries have such lists.
    pub const SEMANTICS: u16 = 12;

    /// Encodes inclusive ranges, which must ascend.
    pub fn encode(ranges: impl IntoIterator<Item = (u16, u16)>) -> Vec<u8> {
        let bounds = ranges.into_iter().flat_map(<[u16; 2]>::from);
        bounds.flat_map(digits).collect()
    }

    pub fn of(slots: &SlotSet) -> Vec<u8> {
        Self::encode(slots.ranges().iter().copied())
    }

    /// Malformed ranges are left out.
    pub fn decode(self) -> SlotSet {
        let slot = |digits| u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        let ranges = self.0.chunks_exact(2 * DIGITS);
        let ranges = ranges.filter_map(|it| slot(&it[..DIGITS]).zip(slot(&it[DIGITS..])));
        ranges.filter(|it| it.0 <= it.1 && it.1 < SLOTS).collect()
    }

    pub fn contains_key(self, key: &[u8]) -> bool {
        let (slot, ranges) = (
            digits(slot_of(key).0),
            self.0.as_chunks::<{ 2 * DIGITS }>().0,
        );
        let at = ranges.partition_point(|it| it[DIGITS..] < slot[..]);
        ranges.get(at).is_some_and(|it| it[..DIGITS] <= slot[..])
    }
}

fn digits(slot: u16) -> [u8; DIGITS] {
    [12, 8, 4, 0].map(|shift| b"0123456789abcdef"[usize::from(slot >> shift & 15)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_the_keys_of_its_ranges_and_their_bounds() {
        // The slot of `foo` is 12182.
        let has_foo = |ranges: &[(u16, u16)]| {
            SlotList(&SlotList::encode(ranges.iter().copied())).contains_key(b"foo")
        };
        assert!(has_foo(&[(0, 9), (12_182, 12_182), (16_000, 16_383)]));
        assert!(has_foo(&[(0, 16_383)]));
        assert!(!has_foo(&[(0, 12_181), (12_183, 16_383)]));
        assert!(!has_foo(&[]));
        let slots = SlotSet::from_iter([(0, 9), (16_000, 16_383)]);
        assert_eq!(SlotList(&SlotList::of(&slots)).decode(), slots);
        assert!(SlotList(b"00024000000200010x").decode().is_empty());
    }
}
