//! Search results, ordered by distance.

use std::collections::BinaryHeap;

/// A node and its distance, packed into one sortable integer: 31 bits of distance (never negative), 32 bits of node
/// index, and one bit that is set once the node has been expanded. Ties go to the lower index, on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found(u64);

impl Found {
    #[inline]
    pub fn new(distance: f32, node: usize) -> Self {
        Self(u64::from(distance.to_bits()) << 33 | (node as u64) << 1)
    }

    pub fn distance(self) -> f32 {
        f32::from_bits((self.0 >> 33) as u32)
    }

    pub fn node(self) -> usize {
        (self.0 >> 1) as u32 as usize
    }
}

/// The nearest candidates found so far, and which one to expand next.
pub struct Pool {
    /// The nearest first.
    found: Vec<Found>,
    size: usize,
    /// All candidates before this index have been expanded.
    next: usize,
}

impl Pool {
    pub fn new(size: usize) -> Self {
        Self {
            found: Vec::with_capacity(size + 1),
            size,
            next: 0,
        }
    }

    /// Returns false if the pool is already full of nearer candidates.
    #[inline]
    pub fn add(&mut self, found: Found) -> bool {
        if self.found.len() == self.size {
            match self.found.last() {
                Some(last) if found < *last => self.found.pop(),
                _ => return false,
            };
        }
        let at = self.found.partition_point(|it| *it < found);
        self.found.insert(at, found);
        self.next = self.next.min(at);
        true
    }

    /// Returns the nearest unexpanded candidate and marks it as expanded.
    #[inline]
    pub fn follow(&mut self) -> Option<usize> {
        while let Some(found) = self.found.get_mut(self.next) {
            self.next += 1;
            if found.0 & 1 == 0 {
                found.0 |= 1;
                return Some(found.node());
            }
        }
        None
    }

    pub fn into_found(self) -> Vec<Found> {
        self.found
    }
}

/// Keeps the `size` nearest of the candidates, which may arrive in any order.
pub struct Nearest {
    found: BinaryHeap<Found>,
    size: usize,
}

impl Nearest {
    pub fn new(size: usize) -> Self {
        Self {
            found: BinaryHeap::new(),
            size,
        }
    }

    /// Whether it would be kept.
    #[inline]
    pub fn wants(&self, found: Found) -> bool {
        self.found.len() < self.size || self.found.peek().is_some_and(|worst| found < *worst)
    }

    pub fn add(&mut self, found: Found) {
        if self.found.len() == self.size {
            self.found.pop();
        }
        self.found.push(found);
    }

    pub fn into_found(self) -> Vec<Found> {
        self.found.into_sorted_vec()
    }
}
