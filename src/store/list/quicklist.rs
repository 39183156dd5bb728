//! A chain of nodes: listpacks of bounded size, and plain nodes for elements too large for a listpack. Keeps running
//! totals of its length and memory. Does not decide when a list is converted to a quicklist.

use super::super::listpack::{self, Element, Listpack, Needle, ELEMENT_OVERHEAD_MAX};
use super::node::{
    NodeIter, NodeLimit, NodeRef, OwnedNode, QuicklistNode, ELEMENT_OVERHEAD_ESTIMATE,
};
use super::Side;
use crate::shared_deque::{self, SharedDeque};
use crate::sharing::own;
use crate::Mover;
use std::sync::Arc;

/// Merging two listpacks saves one header and one terminator.
const MERGE_SAVES: usize = 7;

/// The chain. No node in it is empty.
#[derive(Clone, Default)]
pub struct Quicklist {
    nodes: SharedDeque<QuicklistNode>,
    len: usize,
    /// Sum of the nodes' own allocations.
    nodes_heap_bytes: usize,
}

impl Quicklist {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.nodes.heap_bytes() + self.nodes_heap_bytes
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeRef<'_>> {
        self.nodes.iter().map(|node| match node {
            QuicklistNode::Packed(listpack, _) => NodeRef::Packed(listpack),
            QuicklistNode::Plain(bytes) => NodeRef::Plain(bytes),
        })
    }

    pub(super) fn push_node(&mut self, node: OwnedNode) {
        let node = match node {
            OwnedNode::Packed(listpack) => {
                let count = listpack.len() as u32;
                QuicklistNode::Packed(Arc::new(listpack), count)
            }
            OwnedNode::Plain(bytes) => QuicklistNode::Plain(bytes.into()),
        };
        if node.count() > 0 {
            self.add(self.nodes.len(), node);
        }
    }

    /// If there is exactly one node and `fits` accepts it, removes it and returns it as a listpack.
    pub(super) fn take_as_listpack(
        &mut self,
        fits: impl Fn(usize, usize) -> bool,
    ) -> Option<Listpack> {
        if self.nodes.len() != 1 {
            return None;
        }
        let bytes = match &self.nodes[0] {
            QuicklistNode::Packed(listpack, _) => listpack.bytes(),
            QuicklistNode::Plain(bytes) => bytes.len() + ELEMENT_OVERHEAD_MAX + MERGE_SAVES,
        };
        if !fits(bytes, self.len) || bytes > listpack::LISTPACK_BYTES_MAX {
            return None;
        }
        Some(match self.take(0) {
            QuicklistNode::Packed(listpack, _) => Arc::unwrap_or_clone(listpack),
            QuicklistNode::Plain(bytes) => std::iter::once(&*bytes).collect(),
        })
    }

    pub(super) fn push(&mut self, side: Side, value: &[u8], limit: NodeLimit) {
        let (index, end) = match side {
            Side::Head => (0, 0),
            Side::Tail => (self.nodes.len().saturating_sub(1), self.nodes.len()),
        };
        match self.nodes.get(index) {
            Some(node) if node.admits(value, limit) => self.change(index, |node| {
                if let QuicklistNode::Packed(listpack, count) = node {
                    let listpack = own(listpack);
                    match side {
                        Side::Head => listpack.push_front(value),
                        Side::Tail => listpack.push_back(value),
                    }
                    *count += 1;
                }
            }),
            _ => self.add(end, QuicklistNode::new(value, limit)),
        }
    }

    pub(super) fn get(&self, index: usize) -> Option<Element<'_>> {
        let (node, local) = self.locate(index)?;
        match &self.nodes[node] {
            QuicklistNode::Packed(listpack, _) => listpack.get_index(local as i64),
            QuicklistNode::Plain(bytes) => Some(Element::Bytes(bytes)),
        }
    }

    /// The elements from `index` on: the rest of its node, and the nodes after it.
    pub(super) fn iter_from(
        &self,
        index: usize,
    ) -> Option<(NodeIter<'_>, shared_deque::Iter<'_, QuicklistNode>)> {
        let (node, local) = self.locate(index)?;
        let elements = match &self.nodes[node] {
            QuicklistNode::Packed(listpack, _) => {
                NodeIter::Packed(listpack.iter_from(listpack.seek(local as i64)?))
            }
            QuicklistNode::Plain(bytes) => NodeIter::Plain(Some(bytes)),
        };
        Some((elements, self.nodes.range(node + 1..self.nodes.len())))
    }

    /// The elements up to `index`: the beginning of its node, and the nodes before it.
    pub(super) fn iter_to(
        &self,
        index: usize,
    ) -> Option<(NodeIter<'_>, shared_deque::Iter<'_, QuicklistNode>)> {
        let (node, local) = self.locate(index)?;
        let elements = match &self.nodes[node] {
            QuicklistNode::Packed(listpack, _) => {
                NodeIter::Packed(listpack.iter_to(listpack.seek(local as i64)?))
            }
            QuicklistNode::Plain(bytes) => NodeIter::Plain(Some(bytes)),
        };
        Some((elements, self.nodes.range(0..node)))
    }

    /// Replaces the element at `index`, which must exist. If its node would exceed the limit, the node is split around
    /// the element instead.
    pub(super) fn replace(&mut self, index: usize, value: &[u8], limit: NodeLimit) {
        let Some((i, local)) = self.locate(index) else {
            return;
        };
        let fits = match &self.nodes[i] {
            QuicklistNode::Packed(listpack, count) => {
                let bytes = listpack.bytes() + value.len() + ELEMENT_OVERHEAD_ESTIMATE;
                !limit.too_big(value) && !limit.exceeded(bytes, *count as usize)
            }
            QuicklistNode::Plain(_) => false,
        };
        if fits {
            self.change(i, |node| {
                if let QuicklistNode::Packed(listpack, _) = node {
                    if let Some(at) = listpack.seek(local as i64) {
                        own(listpack).replace(at, value);
                    }
                }
            });
        } else if self.nodes[i].count() == 1 {
            self.take(i);
            self.add(i, QuicklistNode::new(value, limit));
        } else {
            self.change(i, |node| node.remove_range(local, 1));
            self.insert_at(i, local, value, true, limit);
        }
    }

    /// Inserts before or after the first element equal to `pivot`. Returns false if there is no such element.
    pub(super) fn insert(
        &mut self,
        pivot: &[u8],
        value: &[u8],
        before: bool,
        limit: NodeLimit,
    ) -> bool {
        let needle = Needle::new(pivot);
        let found = self.nodes.iter().enumerate().find_map(|(i, node)| {
            let local = node.iter().position(|element| needle.matches(element))?;
            Some((i, local))
        });
        let Some((i, local)) = found else {
            return false;
        };
        match before {
            true => self.insert_at(i, local, value, true, limit),
            false => self.insert_at(i, local + 1, value, false, limit),
        }
        true
    }

    /// Removes up to `max` elements equal to `value`, beginning at `side`.
    pub(super) fn remove_matching(&mut self, value: &[u8], max: usize, side: Side) -> usize {
        let mut removed = 0;
        let mut i = match side {
            Side::Head => 0,
            Side::Tail => self.nodes.len(),
        };
        loop {
            match side {
                Side::Head if i >= self.nodes.len() => break,
                Side::Tail if i == 0 => break,
                Side::Tail => i -= 1,
                Side::Head => {}
            }
            if removed == max {
                break;
            }
            let gone = match &self.nodes[i] {
                QuicklistNode::Plain(bytes) => usize::from(**bytes == *value),
                QuicklistNode::Packed(..) => {
                    self.change(i, |node| node.remove_matching(value, max - removed, side))
                }
            };
            removed += gone;
            let emptied = match &self.nodes[i] {
                QuicklistNode::Plain(_) => gone == 1,
                QuicklistNode::Packed(_, count) => *count == 0,
            };
            if emptied {
                self.take(i);
            } else if side == Side::Head {
                i += 1;
            }
        }
        removed
    }

    pub(super) fn remove_range(&mut self, start: usize, count: usize) {
        let Some((mut i, mut local)) = self.locate(start) else {
            return;
        };
        let mut left = count.min(self.len - start);
        // Trim the partial first node. Whole nodes are then removed in one operation, without being decoded.
        if local > 0 {
            let here = left.min(self.nodes[i].count() - local);
            self.change(i, |node| node.remove_range(local, here));
            left -= here;
            i += 1;
            local = 0;
        }
        let mut whole = 0;
        while i + whole < self.nodes.len() && left >= self.nodes[i + whole].count() && left > 0 {
            left -= self.nodes[i + whole].count();
            whole += 1;
        }
        self.take_nodes(i, whole);
        if left > 0 {
            self.change(i, |node| node.remove_range(local, left));
        }
    }

    /// Inserts into node `i` at index `gap`. If the node must be split, `before` selects the half that gets the
    /// element. At the edge of a full node, the element goes to the adjacent node if that has room.
    fn insert_at(&mut self, i: usize, gap: usize, value: &[u8], before: bool, limit: NodeLimit) {
        if self.nodes[i].admits(value, limit) {
            self.change(i, |node| node.insert(gap, value));
        } else if gap == 0 {
            match i.checked_sub(1) {
                Some(prev) if self.nodes[prev].admits(value, limit) => {
                    let end = self.nodes[prev].count();
                    self.change(prev, |node| node.insert(end, value));
                }
                _ => self.add(i, QuicklistNode::new(value, limit)),
            }
        } else if gap == self.nodes[i].count() {
            match self.nodes.get(i + 1) {
                Some(next) if next.admits(value, limit) => {
                    self.change(i + 1, |node| node.insert(0, value));
                }
                _ => self.add(i + 1, QuicklistNode::new(value, limit)),
            }
        } else {
            self.split(i, gap);
            let (half, end) = match before {
                true => (i, gap),
                false => (i + 1, 0),
            };
            if self.nodes[half].admits(value, limit) {
                self.change(half, |node| node.insert(end, value));
                self.merge_around(if before { i + 1 } else { i }, limit);
            } else {
                self.add(i + 1, QuicklistNode::new(value, limit));
            }
        }
    }

    /// Splits a packed node so that its elements from `gap` on become the node after it.
    fn split(&mut self, i: usize, gap: usize) {
        let tail = self.change(i, |node| match node {
            QuicklistNode::Packed(listpack, count) => {
                let at = listpack.seek(gap as i64)?;
                let tail = own(listpack).split_off(at);
                let tail_count = *count - gap as u32;
                *count = gap as u32;
                Some(QuicklistNode::Packed(Arc::new(tail), tail_count))
            }
            QuicklistNode::Plain(_) => None,
        });
        if let Some(tail) = tail {
            self.add(i + 1, tail);
        }
    }

    /// After a split at `center`, merges nodes that have become small with their neighbours.
    fn merge_around(&mut self, mut center: usize, limit: NodeLimit) {
        if center >= 2 && self.merge(center - 2, limit) {
            center -= 1;
        }
        self.merge(center + 1, limit);
        if center >= 1 && self.merge(center - 1, limit) {
            center -= 1;
        }
        self.merge(center, limit);
    }

    /// Merges node `i` with the next one, if both exist and fit into one node.
    fn merge(&mut self, i: usize, limit: NodeLimit) -> bool {
        let (
            Some(QuicklistNode::Packed(left, left_count)),
            Some(QuicklistNode::Packed(right, right_count)),
        ) = (self.nodes.get(i), self.nodes.get(i + 1))
        else {
            return false;
        };
        let bytes = left.bytes() + right.bytes() - MERGE_SAVES;
        if limit.exceeded(bytes, (*left_count + *right_count) as usize) {
            return false;
        }
        let QuicklistNode::Packed(right, right_count) = self.take(i + 1) else {
            return false;
        };
        self.change(i, |node| {
            if let QuicklistNode::Packed(left, left_count) = node {
                own(left).append(&right);
                *left_count += right_count;
            }
        });
        true
    }

    /// The node that holds the element at `index`, and the index within that node. Searches from the nearer end.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index <= self.len / 2 {
            let mut before = 0;
            for (i, node) in self.nodes.iter().enumerate() {
                if index < before + node.count() {
                    return Some((i, index - before));
                }
                before += node.count();
            }
        } else {
            let mut after = self.len;
            for (i, node) in self.nodes.iter().enumerate().rev() {
                after -= node.count();
                if index >= after {
                    return Some((i, index - after));
                }
            }
        }
        None
    }

    /// Modifies a node and updates the running totals.
    #[inline]
    fn change<R>(&mut self, i: usize, change: impl FnOnce(&mut QuicklistNode) -> R) -> R {
        let node = &mut self.nodes[i];
        let (count, heap_bytes) = (node.count(), node.heap_bytes());
        let result = change(node);
        self.len = self.len - count + node.count();
        self.nodes_heap_bytes = self.nodes_heap_bytes - heap_bytes + node.heap_bytes();
        result
    }

    fn add(&mut self, i: usize, node: QuicklistNode) {
        self.len += node.count();
        self.nodes_heap_bytes += node.heap_bytes();
        self.nodes.insert(i, node);
    }

    fn take(&mut self, i: usize) -> QuicklistNode {
        let node = self.nodes.remove(i);
        self.len -= node.count();
        self.nodes_heap_bytes -= node.heap_bytes();
        node
    }

    fn take_nodes(&mut self, start: usize, count: usize) {
        self.nodes.remove_range(start..start + count, |node| {
            self.len -= node.count();
            self.nodes_heap_bytes -= node.heap_bytes();
        });
    }

    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        self.nodes.defrag(mover, |mover, node| match node {
            QuicklistNode::Packed(listpack, _) => {
                if let Some(listpack) = mover.arc(listpack) {
                    listpack.defrag(mover);
                }
            }
            QuicklistNode::Plain(bytes) => mover.arc_slice(bytes),
        });
    }
}
