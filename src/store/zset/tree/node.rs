//! The nodes of the counted B+ tree, and the operations below the root. Knows nothing of the set's length.

use super::{ScoredId, Seek};
use crate::sharing::own;
use crate::Mover;
use std::cmp::Ordering;
use std::sync::Arc;

/// 62 entries make a leaf of 752 bytes, which with its reference counts fills the allocator's 768-byte size class.
pub(super) const LEAF_ENTRIES: usize = 62;
/// 64 children of 32 bytes: an allocation of 2048 bytes.
pub(super) const INNER_CHILDREN: usize = 64;
/// When a removal leaves a node with at most this many entries or children, it tries to merge with a neighbour.
const SPARSE_AT_MOST: usize = 16;
/// Two neighbours merge only if the result is at most this large, which leaves room for insertions.
const JOINED_AT_MOST: usize = 48;

/// Nodes are shared with clones of the tree, so a change copies only its path.
#[derive(Clone)]
pub(super) enum TreeNode {
    Leaf(Arc<TreeLeaf>),
    Inner(Arc<Children>),
}

/// Always with capacity [`INNER_CHILDREN`], so that memory can be counted in nodes.
pub(super) struct Children(Vec<Child>);

#[derive(Clone)]
pub(super) struct TreeLeaf {
    scores: [f64; LEAF_ENTRIES],
    ids: [u32; LEAF_ENTRIES],
    len: u32,
}

#[derive(Clone)]
pub(super) struct Child {
    /// The first entry of this subtree. Storing its fields separately saves eight bytes of padding.
    first_score: f64,
    first_id: u32,
    /// Entries in this subtree; members are numbered with `u32`, so it fits.
    count: u32,
    node: TreeNode,
}

/// Counts a tree's nodes. Every node is created and dropped through it.
#[derive(Clone, Copy, Default, Debug, PartialEq)]
pub(super) struct NodeCount {
    pub leaves: usize,
    pub inners: usize,
}

impl NodeCount {
    pub fn new_leaf(&mut self) -> Arc<TreeLeaf> {
        self.leaves += 1;
        Arc::new(TreeLeaf {
            scores: [0.0; LEAF_ENTRIES],
            ids: [0; LEAF_ENTRIES],
            len: 0,
        })
    }

    pub fn new_inner(&mut self) -> Arc<Children> {
        self.inners += 1;
        Arc::new(Children(Vec::with_capacity(INNER_CHILDREN)))
    }

    fn dropped(&mut self, node: &TreeNode) {
        match node {
            TreeNode::Leaf(_) => self.leaves -= 1,
            TreeNode::Inner(_) => self.inners -= 1,
        }
    }
}

impl TreeNode {
    /// Inserts `entry` into this subtree. Returns the new right sibling if this node was split.
    ///
    /// When appending to a full node, only the new item goes to the sibling, so a set filled in ascending order has
    /// full nodes.
    pub fn insert(
        &mut self,
        entry: ScoredId,
        seek: &impl Seek,
        nodes: &mut NodeCount,
    ) -> Option<Child> {
        match self {
            TreeNode::Leaf(leaf) => own(leaf).insert(entry, seek, nodes),
            TreeNode::Inner(children) => {
                let children = &mut own(children).0;
                let at = child_for(children, seek);
                let child = &mut children[at];
                let split = child.node.insert(entry, seek, nodes);
                match split {
                    None => {
                        child.count += 1;
                        child.refresh_first();
                        None
                    }
                    Some(sibling) => {
                        child.count = child.node.count();
                        child.refresh_first();
                        insert_child(children, at + 1, sibling, nodes)
                    }
                }
            }
        }
    }

    /// Removes the entry that `seek` matches from this subtree. Returns false if there is none. A descendant node that
    /// becomes sparse merges with a neighbour, and an empty one is removed.
    pub fn remove(&mut self, seek: &impl Seek, nodes: &mut NodeCount) -> bool {
        match self {
            TreeNode::Leaf(leaf) => own(leaf).remove(seek),
            TreeNode::Inner(children) => {
                let children = &mut own(children).0;
                let at = child_for(children, seek);
                let child = &mut children[at];
                if !child.node.remove(seek, nodes) {
                    return false;
                }
                child.count -= 1;
                if child.count == 0 {
                    nodes.dropped(&children.remove(at).node);
                } else {
                    child.refresh_first();
                    if child.node.width() <= SPARSE_AT_MOST {
                        join_neighbour(children, at, nodes);
                    }
                }
                true
            }
        }
    }

    pub fn renumber(&mut self, id: u32, seek: &impl Seek) {
        match self {
            TreeNode::Leaf(leaf) => {
                let at = leaf.position(|entry| seek(entry) == Ordering::Less);
                assert!(at < leaf.len(), "table and tree hold the same members");
                own(leaf).ids[at] = id;
            }
            TreeNode::Inner(children) => {
                let children = &mut own(children).0;
                let at = child_for(children, seek);
                let child = &mut children[at];
                child.node.renumber(id, seek);
                child.refresh_first();
            }
        }
    }

    /// How many entries of this subtree come before the first for which `before` is false.
    pub fn rank(&self, before: &impl Fn(ScoredId) -> bool) -> usize {
        match self {
            TreeNode::Leaf(leaf) => leaf.position(before),
            TreeNode::Inner(children) => {
                let at = children
                    .partition_point(|child| before(child.first()))
                    .saturating_sub(1);
                let passed: usize = children[..at].iter().map(|c| c.count as usize).sum();
                passed + children[at].node.rank(before)
            }
        }
    }

    /// The leaf that holds the entry at `rank`, and its index there. `rank` must be within this subtree.
    pub fn leaf_at(&self, mut rank: usize) -> (&TreeLeaf, usize) {
        let mut node = self;
        loop {
            match node {
                TreeNode::Leaf(leaf) => return (leaf, rank),
                TreeNode::Inner(children) => {
                    let mut at = 0;
                    while rank >= children[at].count as usize {
                        rank -= children[at].count as usize;
                        at += 1;
                    }
                    node = &children[at].node;
                }
            }
        }
    }

    /// Appends a child; the node must be an inner one with room.
    pub fn adopt(&mut self, child: Child) {
        match self {
            TreeNode::Inner(children) => own(children).0.push(child),
            TreeNode::Leaf(_) => unreachable!("a leaf has no children"),
        }
    }

    /// Removes and returns the child of an inner node that has exactly one.
    pub fn take_only_child(&mut self) -> Option<TreeNode> {
        match self {
            TreeNode::Inner(children) if children.len() == 1 => {
                own(children).0.pop().map(|child| child.node)
            }
            _ => None,
        }
    }

    /// The first entry; the node must not be empty.
    fn first(&self) -> ScoredId {
        match self {
            TreeNode::Leaf(leaf) => leaf.get(0),
            TreeNode::Inner(children) => children[0].first(),
        }
    }

    fn count(&self) -> u32 {
        match self {
            TreeNode::Leaf(leaf) => leaf.len,
            TreeNode::Inner(children) => children.iter().map(|child| child.count).sum(),
        }
    }

    /// The number of entries in a leaf, or of children in an inner node.
    fn width(&self) -> usize {
        match self {
            TreeNode::Leaf(leaf) => leaf.len(),
            TreeNode::Inner(children) => children.len(),
        }
    }

    /// Moves everything from `right`, the next node at the same depth, to the end of this one.
    fn absorb(&mut self, right: TreeNode) {
        match (self, right) {
            (TreeNode::Leaf(left), TreeNode::Leaf(right)) => own(left).extend(&right, 0),
            (TreeNode::Inner(left), TreeNode::Inner(mut right)) => {
                own(left).0.append(&mut own(&mut right).0);
            }
            _ => unreachable!("neighbours have the same depth"),
        }
    }

    /// Defragments the nodes of this subtree whose first entry has one of `ranks`. `first` is the rank of this node's first entry.
    pub fn defrag(
        &mut self,
        mut first: usize,
        ranks: &std::ops::Range<usize>,
        mover: &mut Mover<'_>,
    ) {
        let is_due = ranks.contains(&first);
        match self {
            TreeNode::Leaf(leaf) => {
                if is_due {
                    mover.arc(leaf);
                }
            }
            TreeNode::Inner(children) => {
                let unshared = match is_due {
                    true => mover.arc(children),
                    false => Arc::get_mut(children),
                };
                let Some(Children(children)) = unshared else {
                    return;
                };
                if is_due {
                    mover.vec(children);
                }
                for child in children {
                    let end = first + child.count as usize;
                    if first < ranks.end && ranks.start < end {
                        child.node.defrag(first, ranks, mover);
                    }
                    first = end;
                }
            }
        }
    }
}

impl Clone for Children {
    fn clone(&self) -> Self {
        let mut copy = Vec::with_capacity(INNER_CHILDREN);
        copy.extend_from_slice(&self.0);
        Self(copy)
    }
}

impl std::ops::Deref for Children {
    type Target = [Child];

    fn deref(&self) -> &[Child] {
        &self.0
    }
}

impl Child {
    /// `node` must not be empty.
    pub fn of(node: TreeNode) -> Self {
        let first = node.first();
        Self {
            first_score: first.score,
            first_id: first.id,
            count: node.count(),
            node,
        }
    }

    fn first(&self) -> ScoredId {
        ScoredId {
            score: self.first_score,
            id: self.first_id,
        }
    }

    /// Call it after every change to the subtree.
    fn refresh_first(&mut self) {
        let first = self.node.first();
        self.first_score = first.score;
        self.first_id = first.id;
    }
}

impl TreeLeaf {
    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn get(&self, at: usize) -> ScoredId {
        ScoredId {
            score: self.scores[at],
            id: self.ids[at],
        }
    }

    /// How many entries come before the first for which `before` is false.
    fn position(&self, before: impl Fn(ScoredId) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = (low + high) / 2;
            if before(self.get(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    fn insert(
        &mut self,
        entry: ScoredId,
        seek: &impl Seek,
        nodes: &mut NodeCount,
    ) -> Option<Child> {
        let at = self.position(|other| seek(other) == Ordering::Less);
        if self.len() < LEAF_ENTRIES {
            self.insert_at(at, entry);
            return None;
        }
        let mut new = nodes.new_leaf();
        let right = own(&mut new);
        if at == LEAF_ENTRIES {
            right.insert_at(0, entry);
        } else {
            let half = LEAF_ENTRIES / 2 + 1;
            right.extend(self, half);
            self.len = half as u32;
            if at <= half {
                self.insert_at(at, entry);
            } else {
                right.insert_at(at - half, entry);
            }
        }
        Some(Child::of(TreeNode::Leaf(new)))
    }

    /// There must be room.
    fn insert_at(&mut self, at: usize, entry: ScoredId) {
        let len = self.len();
        self.scores.copy_within(at..len, at + 1);
        self.ids.copy_within(at..len, at + 1);
        self.scores[at] = entry.score;
        self.ids[at] = entry.id;
        self.len += 1;
    }

    fn remove(&mut self, seek: &impl Seek) -> bool {
        let at = self.position(|other| seek(other) == Ordering::Less);
        let len = self.len();
        if at == len || seek(self.get(at)) != Ordering::Equal {
            return false;
        }
        self.scores.copy_within(at + 1..len, at);
        self.ids.copy_within(at + 1..len, at);
        self.len -= 1;
        true
    }

    /// Appends the entries of `other` from `start` on.
    fn extend(&mut self, other: &TreeLeaf, start: usize) {
        let (len, more) = (self.len(), other.len() - start);
        self.scores[len..len + more].copy_from_slice(&other.scores[start..start + more]);
        self.ids[len..len + more].copy_from_slice(&other.ids[start..start + more]);
        self.len += more as u32;
    }
}

/// The child whose subtree holds, or would hold, the entry that `seek` matches.
fn child_for(children: &[Child], seek: &impl Seek) -> usize {
    children
        .partition_point(|child| seek(child.first()) != Ordering::Greater)
        .saturating_sub(1)
}

fn insert_child(
    children: &mut Vec<Child>,
    at: usize,
    child: Child,
    nodes: &mut NodeCount,
) -> Option<Child> {
    if children.len() < INNER_CHILDREN {
        children.insert(at, child);
        return None;
    }
    let mut sibling = nodes.new_inner();
    let right = &mut own(&mut sibling).0;
    if at == INNER_CHILDREN {
        right.push(child);
    } else {
        let half = INNER_CHILDREN / 2;
        right.extend(children.drain(half..));
        if at <= half {
            children.insert(at, child);
        } else {
            right.insert(at - half, child);
        }
    }
    Some(Child::of(TreeNode::Inner(sibling)))
}

/// Merges the sparse child at `at` with its smaller neighbour, if the result is small enough.
fn join_neighbour(children: &mut Vec<Child>, at: usize, nodes: &mut NodeCount) {
    let width = |at: usize| children.get(at).map_or(usize::MAX, |c| c.node.width());
    let before = width(at.wrapping_sub(1));
    let after = width(at + 1);
    if width(at).saturating_add(before.min(after)) > JOINED_AT_MOST {
        return;
    }
    let left = if before <= after { at - 1 } else { at };
    let right = children.remove(left + 1);
    nodes.dropped(&right.node);
    children[left].count += right.count;
    children[left].node.absorb(right.node);
}

#[cfg(test)]
impl TreeNode {
    /// Recounts the nodes and checks all invariants between a node and its children.
    pub fn check(&self, depth_below: usize, nodes: &mut NodeCount) {
        match self {
            TreeNode::Leaf(leaf) => {
                nodes.leaves += 1;
                assert_eq!(depth_below, 0, "all leaves have the same depth");
                assert!(leaf.len() <= LEAF_ENTRIES);
            }
            TreeNode::Inner(children) => {
                nodes.inners += 1;
                assert!(!children.is_empty());
                assert_eq!(children.0.capacity(), INNER_CHILDREN);
                for child in children.iter() {
                    assert_eq!(child.first(), child.node.first());
                    assert_eq!(child.count, child.node.count());
                    child.node.check(depth_below - 1, nodes);
                }
            }
        }
    }

    pub fn depth(&self) -> usize {
        match self {
            TreeNode::Leaf(_) => 0,
            TreeNode::Inner(children) => 1 + children[0].node.depth(),
        }
    }
}
