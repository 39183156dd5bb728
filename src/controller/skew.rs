//! Summarizes how a shard's bytes or requests are spread over its slots, from a weighted sample.

use ringfort_cluster::types::Slot;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A shard's best split point, and its heaviest slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Skew {
    /// The split point that leaves the most weight on the lighter side. `None` if one slot has all the weight.
    pub halving: Option<SlotShare>,
    /// The slot with the most weight.
    pub heaviest: SlotShare,
}

/// A slot, and a fraction of the shard's weight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotShare {
    pub slot: Slot,
    pub per_mille: u16,
}

impl Skew {
    /// `None` if the sample has no weight within `range`.
    ///
    /// The split point is next to the slot that contains the median. So two splits isolate a slot that has most of the weight.
    #[must_use]
    pub fn of(
        range: &RangeInclusive<u16>,
        sample: impl IntoIterator<Item = (Slot, u64)>,
    ) -> Option<Self> {
        let mut weights: BTreeMap<Slot, u128> = BTreeMap::new();
        for (slot, weight) in sample {
            if weight > 0 && range.contains(&slot.0) {
                *weights.entry(slot).or_default() += u128::from(weight);
            }
        }
        let total: u128 = weights.values().sum();
        let share = |slot, weight: u128| SlotShare {
            slot,
            per_mille: (weight * 1000 / total) as u16,
        };
        let (&slot, &weight) = weights.iter().max_by_key(|(_, weight)| **weight)?;
        let heaviest = share(slot, weight);

        let mut below = 0;
        let (&median, &weight) = weights.iter().find(|(_, weight)| {
            let is_median = 2 * (below + **weight) >= total;
            below += if is_median { 0 } else { **weight };
            is_median
        })?;
        let above = total - below - weight;
        let halving = match below >= above {
            true => (below > 0).then(|| share(median, below)),
            false => Some(share(Slot(median.0 + 1), above)),
        };
        Some(Self { halving, heaviest })
    }
}

/// The split point that gives both sides equally many slots. `None` for a single slot.
#[must_use]
pub fn middle_slot(range: &RangeInclusive<u16>) -> Option<Slot> {
    let (first, last) = (*range.start(), *range.end());
    (first < last).then(|| Slot(first + (last - first).div_ceil(2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn halving(range: RangeInclusive<u16>, heavy: u16) -> Option<(u16, u16)> {
        let sample = (0..100).map(|slot| (Slot(slot), if slot == heavy { 901 } else { 1 }));
        let halving = Skew::of(&range, sample)?.halving?;
        Some((halving.slot.0, halving.per_mille))
    }

    #[test]
    fn even_weights_are_halved_in_the_middle() {
        assert_eq!(halving(0..=99, u16::MAX), Some((50, 500)));
        assert_eq!(middle_slot(&(0..=99)), Some(Slot(50)));
        assert_eq!(middle_slot(&(7..=8)), Some(Slot(8)));
        assert_eq!(middle_slot(&(7..=7)), None);
    }

    #[test]
    fn a_dominant_slot_is_isolated_in_two_steps() {
        assert_eq!(halving(0..=99, 30), Some((31, 69)));
        assert_eq!(halving(0..=30, 30), Some((30, 32)));
        assert_eq!(halving(30..=30, 30), None);
    }

    #[test]
    fn a_sample_may_be_empty_foreign_or_huge() {
        assert_eq!(Skew::of(&(0..=9), [(Slot(3), 0), (Slot(10), 5)]), None);
        let skew = Skew::of(&(0..=9), [(Slot(9), u64::MAX); 3]).unwrap();
        assert_eq!((skew.halving, skew.heaviest.per_mille), (None, 1000));
    }
}
