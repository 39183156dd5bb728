//! The bit array of a layer, in copy-on-write pages: a write during a snapshot copies a few pages,
//! not the filter.

use std::sync::Arc;

use crate::defrag::Mover;
use crate::memory::allocation_bytes;
use crate::sharing::{own, ARC_BYTES};

const PAGE_BYTES: usize = 32 << 10;

/// Bit `n` is bit `n % 8` of byte `n / 8`, counted from the lowest.
#[derive(Clone, Debug, PartialEq)]
pub struct BloomBits {
    /// All but the last have [`PAGE_BYTES`].
    pages: Vec<Arc<Vec<u8>>>,
    len: usize,
}

impl BloomBits {
    pub(crate) const PAGE_BYTES: usize = PAGE_BYTES;

    pub fn zeroed(len: usize) -> Self {
        let page = |start: usize| Arc::new(vec![0; PAGE_BYTES.min(len - start)]);
        let pages = (0..len).step_by(PAGE_BYTES).map(page).collect();
        Self { pages, len }
    }

    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self::from_pages(bytes.chunks(PAGE_BYTES).map(<[u8]>::to_vec).collect())
    }

    /// All but the last must have [`BloomBits::PAGE_BYTES`].
    pub(crate) fn from_pages(pages: Vec<Vec<u8>>) -> Self {
        Self {
            len: pages.iter().map(Vec::len).sum(),
            pages: pages.into_iter().map(Arc::new).collect(),
        }
    }

    /// In bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends the bytes from `offset` on, at most `len`.
    pub fn read(&self, offset: usize, len: usize, out: &mut Vec<u8>) {
        let (mut at, end) = (offset, offset.saturating_add(len).min(self.len));
        out.reserve(end.saturating_sub(at));
        while at < end {
            let rest = &self.pages[at / PAGE_BYTES][at % PAGE_BYTES..];
            let taken = rest.len().min(end - at);
            out.extend_from_slice(&rest[..taken]);
            at += taken;
        }
    }

    pub(super) fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let rest = &mut own(&mut self.pages[offset / PAGE_BYTES])[offset % PAGE_BYTES..];
            let taken = rest.len().min(bytes.len());
            rest[..taken].copy_from_slice(&bytes[..taken]);
            (offset, bytes) = (offset + taken, &bytes[taken..]);
        }
    }

    #[inline]
    pub(super) fn is_set(&self, bit: usize) -> bool {
        let byte = bit / 8;
        self.pages[byte / PAGE_BYTES][byte % PAGE_BYTES] >> (bit % 8) & 1 == 1
    }

    #[inline]
    pub(super) fn set(&mut self, bit: usize) {
        let byte = bit / 8;
        own(&mut self.pages[byte / PAGE_BYTES])[byte % PAGE_BYTES] |= 1 << (bit % 8);
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let pages = self.pages.len();
        allocation_bytes(pages * size_of::<usize>())
            + pages * allocation_bytes(ARC_BYTES + size_of::<Vec<u8>>())
            + self.len / PAGE_BYTES * PAGE_BYTES
            + allocation_bytes(self.len % PAGE_BYTES)
    }

    /// Full pages are too large for slabs, so only the last one benefits from being moved.
    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.vec(&mut self.pages);
        if let Some(page) = self.pages.last_mut().and_then(|page| mover.arc(page)) {
            mover.vec(page);
        }
    }
}
