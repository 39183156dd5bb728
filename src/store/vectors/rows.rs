//! An array of fixed-width rows, used for a set's vectors and for its graph's links. The rows are stored in
//! copy-on-write pieces that clones share.

use std::sync::Arc;

use crate::memory::allocation_bytes;
use crate::sharing::ARC_BYTES;
use crate::Mover;

/// The maximum size of a piece, unless a single row is larger. Copying one takes a few microseconds.
const PIECE_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub struct Rows<T> {
    /// All pieces are full except the last, which grows.
    pieces: Vec<Arc<[T]>>,
    /// The number of elements per row.
    width: usize,
    /// A piece holds `1 << shift` rows.
    shift: u32,
    len: usize,
}

impl<T: Copy + Default> Rows<T> {
    pub fn new(width: usize) -> Self {
        let rows = (PIECE_BYTES / (width * size_of::<T>()).max(1)).max(1);
        Self {
            pieces: Vec::new(),
            width,
            shift: rows.ilog2(),
            len: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Panics if `row` is out of bounds, as do the other accessors.
    #[inline]
    pub fn at(&self, row: usize) -> &[T] {
        let start = (row & self.mask()) * self.width;
        &self.pieces[row >> self.shift][start..start + self.width]
    }

    pub fn at_mut(&mut self, row: usize) -> &mut [T] {
        let start = (row & self.mask()) * self.width;
        &mut Arc::make_mut(&mut self.pieces[row >> self.shift])[start..start + self.width]
    }

    #[inline]
    fn mask(&self) -> usize {
        (1 << self.shift) - 1
    }

    /// Appends a row of default values.
    pub fn push(&mut self) -> &mut [T] {
        let (row, within) = (self.len, self.len & self.mask());
        if within == 0 {
            // The first piece starts small, because most sets are small.
            let rows = if row == 0 { 1 } else { self.mask() + 1 };
            self.pieces.push(empty(rows * self.width));
        } else if let Some(last) = self.pieces.last_mut() {
            if last.len() == within * self.width {
                let mut grown = empty(last.len() * 2);
                Arc::make_mut(&mut grown)[..last.len()].copy_from_slice(last);
                *last = grown;
            }
        }
        self.len += 1;
        let added = self.at_mut(row);
        added.fill(T::default());
        added
    }

    /// Removes a row and moves the last row into its place.
    pub fn swap_remove(&mut self, row: usize) {
        let last = self.len - 1;
        if row != last {
            let moved = self.at(last).to_vec();
            self.at_mut(row).copy_from_slice(&moved);
        }
        self.len = last;
        if last & self.mask() == 0 {
            self.pieces.pop();
        }
    }

    /// Total heap bytes allocated.
    pub fn heap_bytes(&self) -> usize {
        let of = |piece: &Arc<[T]>| allocation_bytes(ARC_BYTES + size_of_val::<[T]>(piece));
        let list = allocation_bytes(self.pieces.capacity() * size_of::<Arc<[T]>>());
        match &self.pieces[..] {
            [] => list,
            [one] => list + of(one),
            [first, .., last] => list + (self.pieces.len() - 1) * of(first) + of(last),
        }
    }

    pub fn pieces(&self) -> usize {
        self.pieces.len()
    }

    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.vec(&mut self.pieces);
        mover.each(self.pieces.len(), |mover, number| {
            mover.arc_slice(&mut self.pieces[number])
        });
    }
}

fn empty<T: Copy + Default>(elements: usize) -> Arc<[T]> {
    std::iter::repeat_n(T::default(), elements).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn rows_behave_as_a_vector_and_copies_stay_as_they_were() {
        let mut rng = Rng::new(1);
        let (mut rows, mut model) = (Rows::<u32>::new(1000), Vec::new());
        let mut copies = Vec::new();
        for round in 0..400u32 {
            if rng.below(100) < if round < 200 { 70 } else { 30 } || model.is_empty() {
                rows.push()[999] = round;
                model.push(round);
            } else {
                let at = rng.below(model.len());
                rows.swap_remove(at);
                model.swap_remove(at);
            }
            if round % 50 == 0 {
                copies.push((rows.clone(), model.clone()));
            }
        }
        copies.push((rows, model));
        for (rows, model) in copies {
            assert_eq!(rows.len(), model.len());
            let last = (0..rows.len()).map(|row| rows.at(row)[999]);
            assert!(last.eq(model));
            assert!((0..rows.len()).all(|row| rows.at(row)[0] == 0));
        }
    }
}
