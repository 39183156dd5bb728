//! The values of one NUMERIC field, in order and by document.

use std::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::TREE_ENTRY_BYTES;
use crate::DocId;

#[derive(Default)]
pub struct Numbers {
    sorted: BTreeSet<(i64, DocId)>,
    /// By document: its first value, or NaN.
    first: Vec<f64>,
    with_several: RoaringBitmap,
}

/// An integer that sorts as the number does.
fn ordinal(number: f64) -> i64 {
    let bits = (number + 0.0).to_bits() as i64;
    bits ^ ((bits >> 63) as u64 >> 1) as i64
}

impl Numbers {
    pub fn bytes(&self) -> usize {
        self.sorted.len() * TREE_ENTRY_BYTES + self.first.capacity() * size_of::<f64>()
    }

    pub fn records(&self) -> usize {
        self.sorted.len()
    }

    pub fn change(&mut self, id: DocId, values: &[f64], adds: bool) {
        for entry in values.iter().map(|it| (ordinal(*it), id)) {
            _ = if adds {
                self.sorted.insert(entry)
            } else {
                self.sorted.remove(&entry)
            };
        }
        if values.len() > 1 {
            _ = if adds {
                self.with_several.insert(id)
            } else {
                self.with_several.remove(id)
            };
        }
        self.first
            .resize(self.first.len().max(id as usize + 1), f64::NAN);
        self.first[id as usize] = values.first().copied().filter(|_| adds).unwrap_or(f64::NAN);
    }

    pub fn first(&self, id: DocId) -> Option<f64> {
        self.first
            .get(id as usize)
            .copied()
            .filter(|it| !it.is_nan())
    }

    /// The document of each value from `min` to `max`, inclusive.
    pub fn between(&self, min: f64, max: f64) -> impl Iterator<Item = DocId> + '_ {
        let range = (min <= max).then(|| {
            self.sorted
                .range((ordinal(min), 0)..=(ordinal(max), DocId::MAX))
        });
        range.into_iter().flatten().map(|it| it.1)
    }

    /// The documents in `within` that have such a value. The cost follows the smaller of the two sets.
    pub fn among(&self, min: f64, max: f64, within: &RoaringBitmap) -> RoaringBitmap {
        let candidates = within.len() as usize;
        let steps_max = if within.is_disjoint(&self.with_several) {
            candidates / 4 + 16
        } else {
            usize::MAX
        };
        let mut ids: Vec<DocId> = self.between(min, max).take(steps_max).collect();
        if ids.len() == steps_max {
            let is_between = |id: &DocId| self.first(*id).is_some_and(|it| min <= it && it <= max);
            return within.iter().filter(is_between).collect();
        }
        ids.sort_unstable();
        ids.into_iter().filter(|id| within.contains(*id)).collect()
    }
}
