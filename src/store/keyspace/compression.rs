//! Counts the compressed strings of a keyspace.

use super::Keyspace;
use crate::table::Side;
use crate::{CompressedTotals, StrRef, Value, ValueRef};

/// The totals on each side of the table.
#[derive(Default)]
pub(super) struct CompressedBySide([CompressedTotals; 2]);

impl CompressedBySide {
    #[inline(always)]
    pub fn note(&mut self, side: Side, boxed: Option<&Value>) {
        if let Some(totals) = boxed.and_then(totals_of) {
            self.0[side as usize].add(totals);
        }
    }

    #[inline(always)]
    pub fn forget(&mut self, side: Side, boxed: Option<&Value>) {
        if let Some(totals) = boxed.and_then(totals_of) {
            self.0[side as usize].subtract(totals);
        }
    }

    pub fn attach(&mut self, other: &Self) {
        self.0[Side::Child as usize] = other.0[Side::Parent as usize];
    }

    pub fn split_off(&mut self) -> Self {
        let mut child = Self::default();
        child.0[Side::Parent as usize] = std::mem::take(&mut self.0[Side::Child as usize]);
        child
    }
}

fn totals_of(value: &Value) -> Option<CompressedTotals> {
    match value.as_value_ref() {
        ValueRef::Str(StrRef::Compressed(string)) => Some(CompressedTotals::of(string)),
        _ => None,
    }
}

impl Keyspace {
    pub fn compressed_totals(&self) -> CompressedTotals {
        let [mut totals, child] = self.compressed.0;
        totals.add(child);
        totals
    }
}
