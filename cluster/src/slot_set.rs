//! A set of slots, as sorted ranges.

use crate::slot::{slot_of, SLOTS};
use crate::types::Slot;
use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use std::fmt;

/// The first and the last slot of a range.
pub type SlotBounds = (u16, u16);

/// A set of slots. Its ranges are sorted and never touch, so equal sets have equal encodings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode)]
pub struct SlotSet(Vec<SlotBounds>);

impl SlotSet {
    pub const EMPTY: Self = Self(Vec::new());

    /// Every slot.
    #[must_use]
    pub fn all() -> Self {
        Self(vec![(0, SLOTS - 1)])
    }

    #[must_use]
    pub fn ranges(&self) -> &[SlotBounds] {
        &self.0
    }

    /// Its bounds, if it is one range.
    #[must_use]
    pub fn as_range(&self) -> Option<SlotBounds> {
        (self.0.len() == 1).then(|| self.0[0])
    }

    /// Its slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        self.0
            .iter()
            .flat_map(|&(first, last)| (first..=last).map(Slot))
    }

    /// The number of slots.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0
            .iter()
            .map(|&(first, last)| usize::from(last - first) + 1)
            .sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    #[must_use]
    pub fn contains(&self, slot: Slot) -> bool {
        let at = self.0.partition_point(|&(_, last)| last < slot.0);
        self.0.get(at).is_some_and(|&(first, _)| first <= slot.0)
    }

    #[inline]
    #[must_use]
    pub fn contains_key(&self, key: &[u8]) -> bool {
        self.contains(slot_of(key))
    }

    /// Whether it has every slot of `other`.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|&(first, last)| {
            let at = self.0.partition_point(|own| own.1 < last);
            self.0.get(at).is_some_and(|own| own.0 <= first)
        })
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.0.iter().chain(&other.0).copied().collect()
    }

    /// Its slots that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        self.complement().union(other).complement()
    }

    /// Whether the two have a slot in common.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        other.0.iter().any(|&(first, last)| {
            let at = self.0.partition_point(|own| own.1 < first);
            self.0.get(at).is_some_and(|own| own.0 <= last)
        })
    }

    fn complement(&self) -> Self {
        let starts = std::iter::once(0).chain(self.0.iter().map(|it| it.1 + 1));
        let ends = self.0.iter().map(|it| it.0).chain([SLOTS]);
        let gaps = starts.zip(ends).filter(|(start, end)| start < end);
        Self(gaps.map(|(start, end)| (start, end - 1)).collect())
    }
}

/// Ranges may overlap and come in any order. Slots that do not exist are left out.
impl FromIterator<SlotBounds> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotBounds>>(ranges: I) -> Self {
        let clamped = ranges
            .into_iter()
            .map(|(first, last)| (first, last.min(SLOTS - 1)));
        let mut ranges: Vec<SlotBounds> = clamped.filter(|(first, last)| first <= last).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, before| {
            let touches = next.0 <= before.1 + 1;
            if touches {
                before.1 = before.1.max(next.1);
            }
            touches
        });
        Self(ranges)
    }
}

impl From<SlotBounds> for SlotSet {
    fn from(bounds: SlotBounds) -> Self {
        std::iter::once(bounds).collect()
    }
}

impl<Context> Decode<Context> for SlotSet {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Vec::<SlotBounds>::decode(decoder)?.into_iter().collect())
    }
}

bincode::impl_borrow_decode!(SlotSet);

/// As in `0-99,200-299`.
impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.0.iter().map(|(first, last)| format!("{first}-{last}"));
        match self.is_empty() {
            true => f.write_str("none"),
            false => f.write_str(&ranges.collect::<Vec<_>>().join(",")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn ranges() -> impl Strategy<Value = Vec<SlotBounds>> {
        let slot = || prop_oneof![0..20u16, SLOTS - 3..SLOTS + 3];
        prop::collection::vec((slot(), slot()), 0..5)
    }

    fn model(ranges: &[SlotBounds]) -> BTreeSet<u16> {
        let slots = ranges.iter().flat_map(|&(first, last)| first..=last);
        slots.filter(|slot| *slot < SLOTS).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn it_behaves_as_a_set_of_numbers(a in ranges(), b in ranges()) {
            let (one, other) = (SlotSet::from_iter(a.clone()), SlotSet::from_iter(b.clone()));
            let (encoded, a, b) = (codec::encode(&a).unwrap(), model(&a), model(&b));
            prop_assert_eq!(&codec::decode::<SlotSet>(&encoded).unwrap(), &one);
            prop_assert_eq!(one.len(), a.len());
            prop_assert_eq!(one.includes(&other), a.is_superset(&b));
            prop_assert_eq!(model(one.union(&other).ranges()), &a | &b);
            prop_assert_eq!(model(one.without(&other).ranges()), &a - &b);
            prop_assert!((0..SLOTS).all(|slot| one.contains(Slot(slot)) == a.contains(&slot)));
            prop_assert!(one.ranges().windows(2).all(|pair| pair[0].1 + 1 < pair[1].0));
        }
    }
}
