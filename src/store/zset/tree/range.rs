//! A double-ended iterator over a range of the tree. It descends once per leaf, not once per entry.

use super::{node::TreeLeaf, ScoreTree, ScoredId};
use std::iter::FusedIterator;

/// The entries between two ranks, in order.
#[derive(Clone)]
pub(in crate::zset) struct Range<'a> {
    tree: &'a ScoreTree,
    start: usize,
    end: usize,
    /// The leaf that holds `start`, and the index in it.
    front: Option<(&'a TreeLeaf, usize)>,
    /// The leaf and index of the entry last returned from the back.
    back: Option<(&'a TreeLeaf, usize)>,
}

impl<'a> Range<'a> {
    pub(super) fn new(tree: &'a ScoreTree, start: usize, end: usize) -> Self {
        Self {
            tree,
            start,
            end,
            front: None,
            back: None,
        }
    }
}

impl Iterator for Range<'_> {
    type Item = ScoredId;

    fn next(&mut self) -> Option<ScoredId> {
        if self.start == self.end {
            return None;
        }
        let (leaf, at) = match self.front {
            Some((leaf, at)) if at < leaf.len() => (leaf, at),
            _ => self.tree.leaf_at(self.start),
        };
        self.front = Some((leaf, at + 1));
        self.start += 1;
        Some(leaf.get(at))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.end - self.start;
        (left, Some(left))
    }

    fn nth(&mut self, n: usize) -> Option<ScoredId> {
        self.start = self.end.min(self.start.saturating_add(n));
        self.front = None;
        self.next()
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<ScoredId> {
        if self.start == self.end {
            return None;
        }
        self.end -= 1;
        let (leaf, at) = match self.back {
            Some((leaf, at)) if at > 0 => (leaf, at - 1),
            _ => self.tree.leaf_at(self.end),
        };
        self.back = Some((leaf, at));
        Some(leaf.get(at))
    }

    fn nth_back(&mut self, n: usize) -> Option<ScoredId> {
        self.end = self.start.max(self.end.saturating_sub(n));
        self.back = None;
        self.next_back()
    }
}

impl ExactSizeIterator for Range<'_> {}
impl FusedIterator for Range<'_> {}
