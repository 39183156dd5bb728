//! A deque whose clones share most of their memory. A clone and one change cost about the square
//! root of its length, so a transaction can try a command on a copy of a large value.

use std::collections::VecDeque;
use std::ops::{Index, IndexMut, Range};
use std::sync::Arc;

use crate::memory::allocation_bytes;
use crate::sharing::{own, ARC_BYTES};
use crate::Mover;

/// A chunk with more elements is split.
const CHUNK_MAX: usize = 64;
/// A chunk with a smaller capacity never frees memory.
const SHRINK_CAPACITY_MIN: usize = 16;

/// Elements at either end are found in constant time, others by walking over the chunks.
#[derive(Clone, Debug)]
pub struct SharedDeque<T> {
    /// The first chunk, which is never shared. It is empty only if the deque is.
    head: VecDeque<T>,
    rest: Option<Box<Rest<T>>>,
}

/// The chunks after the first. There is at least one, and none is empty.
#[derive(Clone, Debug)]
struct Rest<T> {
    chunks: VecDeque<Chunk<T>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Chunk<T> {
    /// The length of `elements`, cached so that a walk need not load the chunk.
    len: usize,
    elements: Arc<VecDeque<T>>,
}

/// The number of a chunk, where the head is 0, and an offset in it.
type Position = (usize, usize);

impl<T> Default for SharedDeque<T> {
    fn default() -> Self {
        let (head, rest) = (VecDeque::new(), None);
        Self { head, rest }
    }
}

impl<T> SharedDeque<T> {
    #[inline]
    pub fn len(&self) -> usize {
        self.head.len() + self.rest.as_ref().map_or(0, |rest| rest.len)
    }

    #[inline]
    pub fn get(&self, index: usize) -> Option<&T> {
        if let Some(element) = self.head.get(index) {
            return Some(element);
        }
        let (chunk, offset) = (index < self.len()).then(|| self.locate(index))?;
        self.chunk(chunk).get(offset)
    }

    pub fn front(&self) -> Option<&T> {
        self.head.front()
    }

    pub fn back(&self) -> Option<&T> {
        self.chunk(self.chunk_count() - 1).back()
    }

    pub fn iter(&self) -> Iter<'_, T> {
        self.range(0..self.len())
    }

    /// `range` must be in bounds.
    pub fn range(&self, range: Range<usize>) -> Iter<'_, T> {
        let (front, back) = match range.is_empty() {
            true => ((0, 0), (0, 0)),
            false => (self.locate(range.start), self.locate(range.end - 1)),
        };
        Iter {
            deque: self,
            front,
            back: (back.0, back.1 + 1),
            left: range.len(),
        }
    }

    /// The number of leading elements for which `is_before` holds.
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let in_head = self.head.partition_point(&is_before);
        let Some(rest) = self.rest.as_ref().filter(|_| in_head == self.head.len()) else {
            return in_head;
        };
        let chunks = &rest.chunks;
        let whole = chunks.partition_point(|it| it.elements.back().is_some_and(&is_before));
        let passed: usize = chunks.range(..whole).map(|chunk| chunk.len).sum();
        let partly = chunks.get(whole);
        in_head + passed + partly.map_or(0, |it| it.elements.partition_point(&is_before))
    }

    /// Heap bytes allocated, excluding what the elements own. The spare capacity of later chunks is ignored, because in
    /// a queue they are full.
    pub fn heap_bytes(&self) -> usize {
        let chunk = allocation_bytes(ARC_BYTES + size_of::<VecDeque<T>>()) + size_of::<Chunk<T>>();
        let rest = self.rest.as_ref();
        allocation_bytes(self.head.capacity() * size_of::<T>())
            + rest.map_or(0, |rest| {
                rest.chunks.len() * chunk + rest.len * size_of::<T>()
            })
    }

    /// `element` defragments the allocations that an element owns. Elements of shared chunks are skipped.
    pub fn defrag<'m>(
        &mut self,
        mover: &mut Mover<'m>,
        mut element: impl FnMut(&mut Mover<'m>, &mut T),
    ) {
        mover.each(self.len(), |mover, index| {
            let (number, offset) = self.locate(index);
            let chunk = match (number, &mut self.rest) {
                (1.., Some(rest)) if offset == 0 => {
                    mover.arc(&mut rest.chunks[number - 1].elements)
                }
                (1.., Some(rest)) => Arc::get_mut(&mut rest.chunks[number - 1].elements),
                _ => Some(&mut self.head),
            };
            if let Some(chunk) = chunk {
                if offset == 0 {
                    mover.deque(chunk);
                }
                element(mover, &mut chunk[offset]);
            }
        });
    }

    fn chunk_count(&self) -> usize {
        1 + self.rest.as_ref().map_or(0, |rest| rest.chunks.len())
    }

    #[inline]
    fn chunk(&self, number: usize) -> &VecDeque<T> {
        match (number, &self.rest) {
            (1.., Some(rest)) => &rest.chunks[number - 1].elements,
            _ => &self.head,
        }
    }

    /// The position of an element, or of the end for an `index` equal to the length.
    #[inline]
    fn locate(&self, index: usize) -> Position {
        match &self.rest {
            Some(rest) if index >= self.head.len() => rest.locate(index - self.head.len()),
            _ => (0, index),
        }
    }
}

impl<T> Rest<T> {
    fn locate(&self, mut index: usize) -> Position {
        let chunks = self.chunks.iter().enumerate();
        if index < self.len / 2 {
            for (number, chunk) in chunks {
                if index < chunk.len {
                    return (number + 1, index);
                }
                index -= chunk.len;
            }
        } else {
            let mut start = self.len;
            for (number, chunk) in chunks.rev() {
                start -= chunk.len;
                if index >= start {
                    return (number + 1, index - start);
                }
            }
        }
        unreachable!("the chunks hold `len` elements")
    }
}

impl<T: Clone> SharedDeque<T> {
    pub fn push_back(&mut self, element: T) {
        self.insert(self.len(), element);
    }

    pub fn insert(&mut self, index: usize, element: T) {
        let (number, offset) = self.locate(index);
        if self.chunk(number).len() < CHUNK_MAX {
            return self.change(number, |chunk| chunk.insert(offset, element));
        }
        // At either end the full chunk stays whole, so a queue consists of full chunks.
        let kept = match offset {
            0 | CHUNK_MAX => offset,
            _ => CHUNK_MAX / 2,
        };
        let elements = self.change(number, |chunk| {
            let mut second = chunk.split_off(kept);
            match offset <= kept && kept < CHUNK_MAX {
                true => chunk.insert(offset, element),
                false => second.insert(offset - kept, element),
            }
            second
        });
        let rest = self.rest.get_or_insert_with(|| {
            let (chunks, len) = (VecDeque::new(), 0);
            Box::new(Rest { chunks, len })
        });
        let (len, elements) = (elements.len(), Arc::new(elements));
        rest.len += len;
        rest.chunks.insert(number, Chunk { len, elements });
        self.tidy(number);
    }

    /// Removes an element, which must exist.
    pub fn remove(&mut self, index: usize) -> T {
        let (number, offset) = self.locate(index);
        let element = self.change(number, |chunk| chunk.remove(offset));
        self.tidy(number);
        element.expect("an index that exists")
    }

    /// Removes the elements of `range`, and calls `removed` for each.
    pub fn remove_range(&mut self, range: Range<usize>, mut removed: impl FnMut(&T)) {
        let mut left = range.len();
        while left > 0 {
            let (number, offset) = self.locate(range.start);
            let count = left.min(self.chunk(number).len() - offset);
            self.change(number, |chunk| {
                (chunk.drain(offset..offset + count)).for_each(|it| removed(&it));
            });
            self.tidy(number);
            left -= count;
        }
    }

    /// Changes a chunk, which stops being shared, and updates the lengths.
    #[inline]
    fn change<R>(&mut self, number: usize, change: impl FnOnce(&mut VecDeque<T>) -> R) -> R {
        let (1.., Some(rest)) = (number, &mut self.rest) else {
            return change(&mut self.head);
        };
        let chunk = &mut rest.chunks[number - 1];
        let result = change(own(&mut chunk.elements));
        let before = std::mem::replace(&mut chunk.len, chunk.elements.len());
        rest.len = rest.len + chunk.len - before;
        result
    }

    /// After a removal or a split: drops the chunk if it is empty, or frees memory that it does not use.
    fn tidy(&mut self, number: usize) {
        let (len, capacity) = (self.chunk(number).len(), self.chunk(number).capacity());
        let Some(rest) = self.rest.as_mut().filter(|_| len == 0) else {
            if capacity > SHRINK_CAPACITY_MIN && len < capacity / 4 {
                self.change(number, |chunk| chunk.shrink_to(len * 2));
            }
            return;
        };
        let taken = rest.chunks.remove(number.saturating_sub(1));
        if let Some(next) = taken.filter(|_| number == 0) {
            rest.len -= next.len;
            self.head = Arc::unwrap_or_clone(next.elements);
        }
        if rest.chunks.is_empty() {
            self.rest = None;
        }
        if number == 0 {
            self.tidy(0);
        }
    }
}

impl<T> Index<usize> for SharedDeque<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: usize) -> &T {
        self.get(index).expect("an index that exists")
    }
}

impl<T: Clone> IndexMut<usize> for SharedDeque<T> {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut T {
        match (self.locate(index), &mut self.rest) {
            ((number @ 1.., at), Some(rest)) => &mut own(&mut rest.chunks[number - 1].elements)[at],
            _ => &mut self.head[index],
        }
    }
}

/// A double-ended iterator over a range of elements.
pub struct Iter<'a, T> {
    deque: &'a SharedDeque<T>,
    front: Position,
    /// Just after the last element.
    back: Position,
    left: usize,
}

impl<T> Clone for Iter<'_, T> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'a, T> Iterator for Iter<'a, T> {
    type Item = &'a T;

    #[inline]
    fn next(&mut self) -> Option<&'a T> {
        self.left = self.left.checked_sub(1)?;
        if self.front.1 == self.deque.chunk(self.front.0).len() {
            self.front = (self.front.0 + 1, 0);
        }
        self.front.1 += 1;
        self.deque.chunk(self.front.0).get(self.front.1 - 1)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<'a, T> DoubleEndedIterator for Iter<'a, T> {
    #[inline]
    fn next_back(&mut self) -> Option<&'a T> {
        self.left = self.left.checked_sub(1)?;
        if self.back.1 == 0 {
            self.back = (self.back.0 - 1, self.deque.chunk(self.back.0 - 1).len());
        }
        self.back.1 -= 1;
        self.deque.chunk(self.back.0).get(self.back.1)
    }
}

impl<T> ExactSizeIterator for Iter<'_, T> {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn behaves_as_a_deque_and_clones_stay_unchanged() {
        let mut rng = Rng::new(5);
        let (mut deque, mut model) = (SharedDeque::default(), VecDeque::new());
        let mut clones = Vec::new();
        for round in 0..20_000u32 {
            // It grows first, and then shrinks.
            let grows = model.is_empty() || rng.below(100) < if round < 10_000 { 70 } else { 25 };
            let last = model.len() - usize::from(!grows);
            let at = [0, last, rng.below(last + 1)][rng.below(3)];
            if grows {
                deque.insert(at, round);
                model.insert(at, round);
            } else if round % 200 == 0 {
                let (range, mut removed) = (at..model.len().min(at + 150), Vec::new());
                deque.remove_range(range.clone(), |element| removed.push(*element));
                assert!(model.drain(range).eq(removed));
            } else {
                deque[at] += 1;
                assert_eq!(Some(deque.remove(at) - 1), model.remove(at));
            }
            assert_eq!((deque.front(), deque.back()), (model.front(), model.back()));
            assert_eq!((deque.len(), deque.get(at)), (model.len(), model.get(at)));
            if round % 1_000 == 0 {
                clones.push((deque.clone(), model.clone()));
            }
        }
        for (deque, model) in clones {
            let range = model.len() / 3..model.len() / 2;
            assert!(deque.iter().eq(&model));
            assert!(deque
                .range(range.clone())
                .rev()
                .eq(model.range(range).rev()));
        }
    }

    #[test]
    fn partition_point_crosses_chunks() {
        let mut deque = SharedDeque::default();
        (0..1_000).for_each(|number| deque.push_back(number));
        for bound in [0, 1, 63, 64, 65, 128, 999, 1_000] {
            assert_eq!(deque.partition_point(|number| *number < bound), bound);
        }
    }
}
