//! The order of a sorted set: a counted B+ tree of (score, member id). The members themselves stay in the table; the
//! tree compares them, through the caller's `seek`, only when scores are equal. Knows nothing of commands or encodings.
//! It is a custom tree because `BTreeMap` does not support ranks.
//!
//! Leaves hold scores and ids in two arrays, 12 bytes per entry, and fill one allocation of 768 bytes. Inner nodes hold
//! each child's first entry and entry count, so rank, select and each bound of a range take one descent. All leaves
//! have the same depth.

mod node;
mod range;
#[cfg(test)]
mod tests;

use crate::memory::allocation_bytes;
use crate::sharing::ARC_BYTES;
use crate::Mover;
use node::{Child, NodeCount, TreeLeaf, TreeNode};
pub(super) use range::Range;
use std::cmp::Ordering;

/// One entry as the tree holds it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ScoredId {
    pub score: f64,
    pub id: u32,
}

/// Compares an entry of the tree with the target of a search.
pub(super) trait Seek: Fn(ScoredId) -> Ordering {}
impl<F: Fn(ScoredId) -> Ordering> Seek for F {}

/// See the module documentation.
#[derive(Clone)]
pub(super) struct ScoreTree {
    root: TreeNode,
    len: usize,
    nodes: NodeCount,
}

impl ScoreTree {
    pub fn new() -> Self {
        let mut nodes = NodeCount::default();
        Self {
            root: TreeNode::Leaf(nodes.new_leaf()),
            len: 0,
            nodes,
        }
    }

    /// Inserts `entry` at the position that `seek` finds. An equal entry must not exist.
    pub fn insert(&mut self, entry: ScoredId, seek: impl Seek) {
        self.len += 1;
        if let Some(sibling) = self.root.insert(entry, &seek, &mut self.nodes) {
            let root = TreeNode::Inner(self.nodes.new_inner());
            let lower = std::mem::replace(&mut self.root, root);
            self.root.adopt(Child::of(lower));
            self.root.adopt(sibling);
        }
    }

    /// Removes the entry that `seek` matches. Returns false if there is none.
    pub fn remove(&mut self, seek: impl Seek) -> bool {
        if !self.root.remove(&seek, &mut self.nodes) {
            return false;
        }
        self.len -= 1;
        while let Some(only) = self.root.take_only_child() {
            self.root = only;
            self.nodes.inners -= 1;
        }
        if self.len == 0 {
            *self = Self::new();
        }
        true
    }

    /// Changes the id of the entry that `seek` matches, which must exist.
    pub fn renumber(&mut self, id: u32, seek: impl Seek) {
        self.root.renumber(id, &seek);
    }

    /// How many entries come before the first for which `before` is false; `before` must hold for a prefix.
    pub fn rank(&self, before: impl Fn(ScoredId) -> bool) -> usize {
        self.root.rank(&before)
    }

    /// The entry at `rank`. Panics if it is out of bounds.
    pub fn at(&self, rank: usize) -> ScoredId {
        let (leaf, at) = self.leaf_at(rank);
        leaf.get(at)
    }

    /// A double-ended iterator over the entries with ranks in `start..end`.
    pub fn range(&self, start: usize, end: usize) -> Range<'_> {
        let end = end.min(self.len);
        Range::new(self, start.min(end), end)
    }

    /// Heap bytes allocated for all nodes.
    pub fn heap_bytes(&self) -> usize {
        let inner = allocation_bytes(ARC_BYTES + size_of::<node::Children>())
            + allocation_bytes(node::INNER_CHILDREN * size_of::<Child>());
        self.nodes.leaves * allocation_bytes(ARC_BYTES + size_of::<TreeLeaf>())
            + self.nodes.inners * inner
    }

    fn leaf_at(&self, rank: usize) -> (&TreeLeaf, usize) {
        assert!(rank < self.len, "rank {rank} of {}", self.len);
        self.root.leaf_at(rank)
    }

    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        // The number of ranks whose nodes are defragmented together.
        const RANKS: usize = 256;
        mover.each(self.len.div_ceil(RANKS), |mover, index| {
            self.root
                .defrag(0, &(index * RANKS..(index + 1) * RANKS), mover);
        });
    }
}
