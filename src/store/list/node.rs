//! A quicklist node and its size limits. A node is either a listpack of bounded size or a single element too large for
//! one. Knows nothing of the chain of nodes.

use super::super::listpack::{self, Element, Listpack, ELEMENT_OVERHEAD_MAX};
use super::super::memory::allocation_bytes;
use super::super::sharing::{own, ARC_BYTES};
use super::super::Limits;
use super::Side;
use std::sync::Arc;

/// The byte limit of a node when `list-max-listpack-size` counts elements. It keeps nodes with many or large elements
/// cheap to modify.
const COUNTED_NODE_BYTES_MAX: usize = 8192;
const NODE_ELEMENTS_MAX: usize = 32_767;
/// The node sizes for the setting values -1 to -5.
const NODE_BYTES: [usize; 5] = [4096, 8192, 16_384, 32_768, 65_536];
/// Redis' estimate of the overhead of an element whose encoding is not known yet.
pub(super) const ELEMENT_OVERHEAD_ESTIMATE: usize = 8;
/// The limits that `list-max-listpack-size` puts on a node, or on a list stored as one listpack.
#[derive(Clone, Copy)]
pub(super) struct NodeLimit {
    bytes: usize,
    /// Set if the setting counts elements.
    count: Option<usize>,
}

impl NodeLimit {
    pub(super) fn new(limits: &Limits) -> Self {
        let setting = limits.list_max_listpack_size;
        if setting >= 0 {
            Self {
                bytes: COUNTED_NODE_BYTES_MAX,
                // 0 would leave no room for anything.
                count: Some((setting as usize).clamp(1, NODE_ELEMENTS_MAX)),
            }
        } else {
            let level = setting.unsigned_abs() as usize - 1;
            Self {
                bytes: NODE_BYTES[level.min(NODE_BYTES.len() - 1)],
                count: None,
            }
        }
    }

    /// Whether a node of this size would exceed the limit.
    pub(super) fn exceeded(&self, bytes: usize, count: usize) -> bool {
        bytes > self.bytes || self.count.is_some_and(|max| count > max)
    }

    /// Whether a quicklist with a single node of this size may become a listpack. As in Redis, bytes are ignored here
    /// if the setting counts elements.
    pub(super) fn fits(&self, bytes: usize, count: usize) -> bool {
        match self.count {
            Some(max) => count <= max,
            None => bytes <= self.bytes,
        }
    }

    /// Like [`NodeLimit::fits`], for use after a removal. Uses half the limit, so that a list whose size hovers around
    /// the limit is not converted back and forth.
    pub(super) fn fits_half(&self, bytes: usize, count: usize) -> bool {
        match self.count {
            Some(max) => count <= max / 2,
            None => bytes <= self.bytes / 2,
        }
    }

    /// Whether an element needs a node of its own.
    pub(super) fn too_big(&self, value: &[u8]) -> bool {
        value.len() + ELEMENT_OVERHEAD_MAX > self.bytes
    }
}

/// A node of a quicklist, for building one.
pub enum OwnedNode {
    Packed(Listpack),
    Plain(Box<[u8]>),
}

/// A node of a quicklist, for reading it.
#[derive(Clone, Copy)]
pub enum NodeRef<'a> {
    Packed(&'a Listpack),
    Plain(&'a [u8]),
}

/// A node with its element count cached, so that reading the count does not touch its bytes. The bytes are shared with
/// clones of the list.
#[derive(Clone)]
pub enum QuicklistNode {
    Packed(Arc<Listpack>, u32),
    Plain(Arc<[u8]>),
}

impl QuicklistNode {
    pub(super) fn new(value: &[u8], limit: NodeLimit) -> Self {
        if limit.too_big(value) {
            return QuicklistNode::Plain(value.into());
        }
        let mut listpack = Listpack::new();
        listpack.push_back(value);
        QuicklistNode::Packed(Arc::new(listpack), 1)
    }

    pub(super) fn count(&self) -> usize {
        match self {
            QuicklistNode::Packed(_, count) => *count as usize,
            QuicklistNode::Plain(_) => 1,
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            QuicklistNode::Packed(listpack, _) => {
                allocation_bytes(ARC_BYTES + size_of::<Listpack>()) + listpack.heap_bytes()
            }
            QuicklistNode::Plain(bytes) => allocation_bytes(ARC_BYTES + bytes.len()),
        }
    }

    /// Whether the node has room for this element.
    pub(super) fn admits(&self, value: &[u8], limit: NodeLimit) -> bool {
        match self {
            QuicklistNode::Packed(listpack, count) => {
                let bytes = listpack.bytes() + value.len() + ELEMENT_OVERHEAD_ESTIMATE;
                !limit.too_big(value) && !limit.exceeded(bytes, *count as usize + 1)
            }
            QuicklistNode::Plain(_) => false,
        }
    }

    /// The elements of the node.
    #[inline]
    pub(super) fn iter(&self) -> NodeIter<'_> {
        match self {
            QuicklistNode::Packed(listpack, _) => NodeIter::Packed(listpack.iter()),
            QuicklistNode::Plain(bytes) => NodeIter::Plain(Some(bytes)),
        }
    }

    /// Inserts `value` at index `gap`. The node must have room for it.
    pub(super) fn insert(&mut self, gap: usize, value: &[u8]) {
        if let QuicklistNode::Packed(listpack, count) = self {
            let listpack = own(listpack);
            match listpack.seek(gap as i64) {
                Some(at) => listpack.insert_before(at, value),
                None => listpack.push_back(value),
            }
            *count += 1;
        }
    }

    pub(super) fn remove_range(&mut self, start: usize, removed: usize) {
        if let QuicklistNode::Packed(listpack, count) = self {
            if let Some(at) = listpack.seek(start as i64) {
                *count -= own(listpack).remove_range(at, removed) as u32;
            }
        }
    }

    pub(super) fn remove_matching(&mut self, value: &[u8], max: usize, side: Side) -> usize {
        let QuicklistNode::Packed(listpack, count) = self else {
            return 0;
        };
        let listpack = own(listpack);
        let removed = match side {
            Side::Head => listpack.remove_matching(value, max),
            Side::Tail => listpack.remove_matching_back(value, max),
        };
        *count -= removed as u32;
        removed
    }
}

/// A double-ended iterator over the elements of one node.
#[derive(Clone)]
pub enum NodeIter<'a> {
    Packed(listpack::ListpackIter<'a>),
    Plain(Option<&'a [u8]>),
}

impl<'a> Iterator for NodeIter<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        match self {
            NodeIter::Packed(elements) => elements.next(),
            NodeIter::Plain(element) => element.take().map(Element::Bytes),
        }
    }
}

impl DoubleEndedIterator for NodeIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            NodeIter::Packed(elements) => elements.next_back(),
            NodeIter::Plain(element) => element.take().map(Element::Bytes),
        }
    }
}
