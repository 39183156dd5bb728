//! A chunked vector whose clones share all pieces but the first, so that cloning or growing a million elements causes
//! no stall. A shared piece is copied on its first write. A short vector is a single plain piece.

use std::sync::Arc;

use crate::memory::allocation_bytes;
use crate::sharing::{own, ARC_BYTES};
use crate::Mover;

/// Elements per piece. Copying a piece takes well under a millisecond, including what its elements own.
pub(super) const PIECE: usize = 1024;

#[derive(Clone)]
pub struct ChunkedVec<T> {
    first: Vec<T>,
    /// All are full except the last, and none is empty.
    rest: Vec<Arc<Vec<T>>>,
}

impl<T> Default for ChunkedVec<T> {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl<T> ChunkedVec<T> {
    pub fn with_capacity(elements: usize) -> Self {
        Self {
            first: Vec::with_capacity(elements.min(PIECE)),
            rest: Vec::new(),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self.rest.last() {
            None => self.first.len(),
            Some(last) => self.rest.len() * PIECE + last.len(),
        }
    }

    /// Panics when `index` is not below [`ChunkedVec::len`].
    #[inline]
    pub fn at(&self, index: usize) -> &T {
        match index < PIECE {
            true => &self.first[index],
            false => &self.rest[index / PIECE - 1][index % PIECE],
        }
    }

    pub fn iter(&self) -> ChunkedVecIter<'_, T> {
        ChunkedVecIter {
            piece: self.first.iter(),
            rest: self.rest.iter(),
        }
    }

    /// Heap bytes allocated for the vector, excluding what the elements own.
    pub fn heap_bytes(&self) -> usize {
        let bytes_of = |capacity: usize| allocation_bytes(capacity * size_of::<T>());
        let Some(last) = self.rest.last() else {
            return bytes_of(self.first.capacity());
        };
        bytes_of(self.first.capacity())
            + allocation_bytes(self.rest.capacity() * size_of::<usize>())
            + self.rest.len() * allocation_bytes(ARC_BYTES + size_of::<Vec<T>>())
            + (self.rest.len() - 1) * bytes_of(PIECE)
            + bytes_of(last.capacity())
    }

    /// `element` defragments the allocations that an element owns. Elements of shared pieces are skipped.
    pub fn defrag<'m>(
        &mut self,
        mover: &mut Mover<'m>,
        mut element: impl FnMut(&mut Mover<'m>, &mut T),
    ) {
        mover.each(1 + self.rest.len(), |mover, number| {
            if number == 0 {
                mover.vec(&mut self.first);
                mover.vec(&mut self.rest);
            } else if let Some(piece) = mover.arc(&mut self.rest[number - 1]) {
                mover.vec(piece);
            }
        });
        mover.each(self.len(), |mover, index| {
            let piece = match index / PIECE {
                0 => Some(&mut self.first),
                number => Arc::get_mut(&mut self.rest[number - 1]),
            };
            if let Some(piece) = piece {
                element(mover, &mut piece[index % PIECE]);
            }
        });
    }
}

impl<T: Clone> ChunkedVec<T> {
    /// Panics when `index` is not below [`ChunkedVec::len`].
    #[inline]
    pub fn at_mut(&mut self, index: usize) -> &mut T {
        match index < PIECE {
            true => &mut self.first[index],
            false => &mut own(&mut self.rest[index / PIECE - 1])[index % PIECE],
        }
    }

    pub fn push(&mut self, element: T) {
        if self.first.len() < PIECE {
            if self.first.len() == self.first.capacity() {
                // Grow by half instead of doubling, to waste less memory.
                let more = (self.first.len() / 2).max(4);
                self.first.reserve_exact(more.min(PIECE - self.first.len()));
            }
            return self.first.push(element);
        }
        if self.rest.last().is_none_or(|last| last.len() == PIECE) {
            self.rest.push(Arc::new(Vec::with_capacity(PIECE)));
        }
        let last = own(self.rest.last_mut().expect("there is one now"));
        // A cloned piece has no spare capacity.
        last.reserve_exact(PIECE - last.len());
        last.push(element);
    }

    fn pop(&mut self) -> Option<T> {
        let Some(last) = self.rest.last_mut() else {
            return self.first.pop();
        };
        let last = own(last);
        let element = last.pop();
        if last.is_empty() {
            self.rest.pop();
        }
        element
    }

    /// Removes the element at `index` and moves the last one into its place. Panics when `index` is not below
    /// [`ChunkedVec::len`].
    pub fn swap_remove(&mut self, index: usize) -> T {
        let last = self.pop().expect("an index that exists");
        match index == self.len() {
            true => last,
            false => std::mem::replace(self.at_mut(index), last),
        }
    }

    /// Shrinks the allocation if more than seven eighths of it are unused.
    pub fn shrink_when_sparse(&mut self, capacity_min: usize) {
        let (len, capacity) = (self.first.len(), self.first.capacity());
        if capacity > capacity_min && len < capacity / 8 {
            self.first.shrink_to(len * 2);
        }
    }
}

/// The elements in order.
pub struct ChunkedVecIter<'a, T> {
    piece: std::slice::Iter<'a, T>,
    rest: std::slice::Iter<'a, Arc<Vec<T>>>,
}

impl<T> Clone for ChunkedVecIter<'_, T> {
    fn clone(&self) -> Self {
        Self {
            piece: self.piece.clone(),
            rest: self.rest.clone(),
        }
    }
}

impl<'a, T> ChunkedVecIter<'a, T> {
    /// The element `places` positions after the next one, if it is in the same piece. For prefetching.
    #[inline]
    pub fn ahead(&self, places: usize) -> Option<&'a T> {
        self.piece.as_slice().get(places)
    }
}

impl<'a, T> Iterator for ChunkedVecIter<'a, T> {
    type Item = &'a T;

    #[inline]
    fn next(&mut self) -> Option<&'a T> {
        loop {
            match self.piece.next() {
                None => self.piece = self.rest.next()?.iter(),
                element => return element,
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let last = self.rest.as_slice().last().map_or(0, |last| last.len());
        let whole = self.rest.len().saturating_sub(1) * PIECE;
        let left = self.piece.len() + whole + last;
        (left, Some(left))
    }
}

impl<T> ExactSizeIterator for ChunkedVecIter<'_, T> {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn pieces_behave_as_one_vector_and_copies_stay_as_they_were() {
        let mut rng = Rng::new(3);
        let (mut pieces, mut model) = (ChunkedVec::default(), Vec::new());
        let mut copies = Vec::new();
        for round in 0..60_000u32 {
            // First it grows, then it shrinks.
            let grows = rng.below(100) < if round < 30_000 { 70 } else { 25 };
            if grows || model.is_empty() {
                pieces.push(Box::new(round));
                model.push(round);
            } else {
                let at = rng.below(model.len());
                assert_eq!(*pieces.swap_remove(at), model.swap_remove(at));
                pieces.shrink_when_sparse(64);
            }
            if !model.is_empty() {
                let at = rng.below(model.len());
                **pieces.at_mut(at) += 1;
                model[at] += 1;
                assert_eq!(**pieces.at(at), model[at]);
            }
            if round % 10_000 == 0 {
                copies.push((pieces.clone(), model.clone()));
            }
        }
        copies.push((pieces, model));
        for (pieces, model) in copies {
            assert_eq!(pieces.len(), model.len());
            assert_eq!(pieces.iter().len(), model.len());
            assert!(pieces.iter().map(|element| **element).eq(model));
        }
    }
}
