//! A packed sequence of integers and byte strings in one allocation. It uses Redis' listpack layout, so snapshots and
//! DUMP payloads can contain it verbatim. Knows nothing of the types built on it.
//!
//! ```text
//! total bytes: u32 | elements: u16 | element ... | 0xFF
//! ```
//! Both numbers are little endian; 65,535 elements means "that many or more, count them".

mod codec;
mod packer;
#[cfg(test)]
mod tests;

/// Only text that round-trips unchanged may be stored as a number.
pub use super::value::canonical_int as parse_int;
pub use codec::{decode_bare, encoded_len, write_bare, Element, Needle};
pub use packer::ListpackPacker;

use super::memory::allocation_bytes;
use crate::Mover;
use codec::{backlen_bytes, backlen_is, checked_entry_len, decode, read_backlen, END};

const HEADER_BYTES: usize = 6;
const COUNT_UNKNOWN: u16 = u16::MAX;

/// The maximum size of a listpack. Check [`Listpack::has_room_for`] before adding to one that could exceed it.
pub const LISTPACK_BYTES_MAX: usize = 1 << 30;

/// The maximum encoding overhead of one element, in bytes.
pub const ELEMENT_OVERHEAD_MAX: usize = 10;

/// A sequence packed into one buffer.
///
/// Lookups are linear, so keep it short. A [`Position`] is valid until the next change.
#[derive(Clone)]
pub struct Listpack {
    /// The listpack and, after it, unused bytes up to the allocator's size class.
    buf: Box<[u8]>,
}

/// The position of an element in a listpack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(usize);

/// The bytes given are not a listpack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid listpack")]
pub struct BadListpack;

impl Default for Listpack {
    fn default() -> Self {
        Self::new()
    }
}

impl Listpack {
    pub const EMPTY_BYTES: usize = HEADER_BYTES + 1;

    pub fn new() -> Self {
        Self::with_capacity(Self::EMPTY_BYTES)
    }

    /// An empty listpack with a capacity of `bytes`, including the header.
    pub fn with_capacity(bytes: usize) -> Self {
        let capacity = allocation_bytes(bytes.clamp(Self::EMPTY_BYTES, LISTPACK_BYTES_MAX));
        let mut buf = vec![0; capacity].into_boxed_slice();
        buf[..4].copy_from_slice(&(Self::EMPTY_BYTES as u32).to_le_bytes());
        buf[HEADER_BYTES] = END;
        Self { buf }
    }

    /// Parses untrusted bytes. Validates every length, every backlen, the count and the terminator, so that no later
    /// operation can fail.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, BadListpack> {
        if bytes.len() < Self::EMPTY_BYTES || bytes.len() > LISTPACK_BYTES_MAX {
            return Err(BadListpack);
        }
        if read_total(bytes) != bytes.len() || bytes[bytes.len() - 1] != END {
            return Err(BadListpack);
        }
        let end = bytes.len() - 1;
        let mut at = HEADER_BYTES;
        let mut count = 0usize;
        while at < end {
            let entry = checked_entry_len(&bytes[..=end], at).ok_or(BadListpack)?;
            if !backlen_is(&bytes[..end], at + entry, entry) {
                return Err(BadListpack);
            }
            at += entry + backlen_bytes(entry);
            count += 1;
        }
        let declared = u16::from_le_bytes([bytes[4], bytes[5]]);
        if declared != COUNT_UNKNOWN && usize::from(declared) != count {
            return Err(BadListpack);
        }
        let mut buf = Vec::with_capacity(allocation_bytes(bytes.len()));
        buf.extend_from_slice(bytes);
        buf.resize(buf.capacity(), 0);
        let mut listpack = Self {
            buf: buf.into_boxed_slice(),
        };
        listpack.set_count(count.min(usize::from(COUNT_UNKNOWN)) as u16);
        Ok(listpack)
    }

    /// The encoded listpack.
    pub fn as_bytes(&self) -> &[u8] {
        &self.buf[..self.bytes()]
    }

    pub fn as_ptr(&self) -> *const u8 {
        self.buf.as_ptr()
    }

    /// The encoded length in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        read_total(&self.buf)
    }

    /// Heap bytes allocated.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(self.buf.len())
    }

    /// The number of elements. O(n) if there are 65,535 or more.
    #[inline]
    pub fn len(&self) -> usize {
        match self.count() {
            COUNT_UNKNOWN => self.iter().count(),
            count => usize::from(count),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.bytes() == Self::EMPTY_BYTES
    }

    /// Whether `added` more bytes (including [`ELEMENT_OVERHEAD_MAX`] per element) still fit within
    /// [`LISTPACK_BYTES_MAX`]. Adding beyond that is a bug in the caller, and panics.
    pub fn has_room_for(&self, added: usize) -> bool {
        self.bytes()
            .checked_add(added)
            .is_some_and(|sum| sum <= LISTPACK_BYTES_MAX)
    }

    pub fn push_back(&mut self, value: &[u8]) {
        self.push_element_back(Element::of(value));
    }

    pub fn push_front(&mut self, value: &[u8]) {
        self.splice(HEADER_BYTES, 0, Element::of(value));
    }

    /// Appends an element without checking whether its bytes parse as a number. Use it for integers and for elements
    /// taken from another listpack.
    pub fn push_element_back(&mut self, element: Element<'_>) {
        self.splice(self.end(), 0, element);
    }

    /// Appends elements without re-parsing them, reserving space for all at once.
    pub fn push_elements_back(&mut self, elements: &[Element<'_>]) {
        let mut at = self.end();
        let lengths = elements.iter().map(|element| encoded_len(*element));
        self.open(at, 0, lengths.sum());
        for element in elements {
            at += codec::write(*element, &mut self.buf[at..]);
        }
        if self.count() != COUNT_UNKNOWN {
            let count = usize::from(self.count()) + elements.len();
            self.set_count(count.min(usize::from(COUNT_UNKNOWN)) as u16);
        }
    }

    pub fn insert_before(&mut self, at: Position, value: &[u8]) {
        self.splice(at.0, 0, Element::of(value));
    }

    pub fn insert_after(&mut self, at: Position, value: &[u8]) {
        let next = decode(&self.buf, at.0).1;
        self.splice(next, 0, Element::of(value));
    }

    /// Replaces an element with `value`. Its position stays valid.
    pub fn replace(&mut self, at: Position, value: &[u8]) {
        let old = decode(&self.buf, at.0).1 - at.0;
        self.splice(at.0, old, Element::of(value));
    }

    /// Like [`Listpack::replace`], for an element that is already parsed.
    pub fn replace_element(&mut self, at: Position, element: Element<'_>) {
        let old = decode(&self.buf, at.0).1 - at.0;
        self.splice(at.0, old, element);
    }

    /// Removes an element and returns the position of its successor, if any.
    pub fn remove(&mut self, at: Position) -> Option<Position> {
        self.remove_range(at, 1);
        self.position_at(at.0)
    }

    /// Removes up to `count` elements starting at `at`. Returns how many were removed.
    pub fn remove_range(&mut self, at: Position, count: usize) -> usize {
        let end = self.end();
        let mut stop = at.0;
        let mut removed = 0;
        while removed < count && stop < end {
            stop = decode(&self.buf, stop).1;
            removed += 1;
        }
        self.cut(at.0, stop - at.0, removed);
        removed
    }

    /// Removes up to `max` elements equal to `value`, in one pass. Returns how many were removed.
    pub fn remove_matching(&mut self, value: &[u8], max: usize) -> usize {
        let needle = Needle::new(value);
        let end = self.end();
        let (mut read, mut write, mut removed) = (HEADER_BYTES, HEADER_BYTES, 0);
        while read < end && removed < max {
            let (element, next) = decode(&self.buf, read);
            if needle.matches(element) {
                removed += 1;
            } else {
                if write != read {
                    self.buf.copy_within(read..next, write);
                }
                write += next - read;
            }
            read = next;
        }
        self.cut(write, read - write, removed);
        removed
    }

    /// Like [`Listpack::remove_matching`], but starts at the end.
    pub fn remove_matching_back(&mut self, value: &[u8], max: usize) -> usize {
        let needle = Needle::new(value);
        let end = self.end();
        let (mut read, mut write, mut removed) = (end, end, 0);
        while read > HEADER_BYTES && removed < max {
            let start = previous(&self.buf, read);
            if needle.matches(decode(&self.buf, start).0) {
                removed += 1;
            } else {
                write -= read - start;
                if write != start {
                    self.buf.copy_within(start..read, write);
                }
            }
            read = start;
        }
        self.cut(read, write - read, removed);
        removed
    }

    #[inline]
    pub fn first(&self) -> Option<Position> {
        self.position_at(HEADER_BYTES)
    }

    pub fn last(&self) -> Option<Position> {
        self.prev_of(self.end())
    }

    #[inline]
    pub fn next(&self, at: Position) -> Option<Position> {
        self.position_at(decode(&self.buf, at.0).1)
    }

    pub fn prev(&self, at: Position) -> Option<Position> {
        self.prev_of(at.0)
    }

    /// The element at an index; -1 is the last one.
    pub fn seek(&self, index: i64) -> Option<Position> {
        let count = match self.count() {
            COUNT_UNKNOWN => None,
            count => Some(i64::from(count)),
        };
        if count.is_some_and(|count| index >= count || index < -count) {
            return None;
        }
        // If the count is known, walk from the nearer end.
        let index = match count {
            Some(count) if index >= 0 && index > count / 2 => index - count,
            Some(count) if index < 0 && -index > count / 2 + 1 => index + count,
            _ => index,
        };
        let mut at = if index >= 0 {
            self.first()
        } else {
            self.last()
        };
        let steps = if index >= 0 { index } else { -(index + 1) };
        for _ in 0..steps {
            at = match index >= 0 {
                true => self.next(at?),
                false => self.prev(at?),
            };
        }
        at
    }

    #[inline]
    pub fn get(&self, at: Position) -> Element<'_> {
        decode(&self.buf, at.0).0
    }

    /// The element at an index. Negative indexes count from the end.
    pub fn get_index(&self, index: i64) -> Option<Element<'_>> {
        self.seek(index).map(|at| self.get(at))
    }

    /// Finds the first element equal to `value`, starting at `from` and skipping `skip` elements after each comparison.
    /// With a `skip` of 1, only the fields of field-value pairs are compared.
    pub fn find(&self, from: Option<Position>, value: &[u8], skip: usize) -> Option<Position> {
        let needle = Needle::new(value);
        let end = self.end();
        let mut at = from?.0;
        while at < end {
            let (element, mut next) = decode(&self.buf, at);
            if needle.matches(element) {
                return Some(Position(at));
            }
            for _ in 0..skip {
                if next < end {
                    next = decode(&self.buf, next).1;
                }
            }
            at = next;
        }
        None
    }

    pub fn iter(&self) -> ListpackIter<'_> {
        self.iter_from(Position(HEADER_BYTES))
    }

    /// Iterates from `at` to the end; backwards it yields the last one first and `at` last.
    pub fn iter_from(&self, at: Position) -> ListpackIter<'_> {
        ListpackIter {
            bytes: &self.buf,
            front: at.0,
            back: self.end(),
        }
    }

    /// Iterates over the elements before `at`, and `at` itself.
    pub fn iter_to(&self, at: Position) -> ListpackIter<'_> {
        ListpackIter {
            bytes: &self.buf,
            front: HEADER_BYTES,
            back: decode(&self.buf, at.0).1,
        }
    }

    /// Splits off everything from `at` on into a listpack of its own.
    pub fn split_off(&mut self, at: Position) -> Listpack {
        let mut tail = Listpack::with_capacity(Self::EMPTY_BYTES + self.end() - at.0);
        for element in self.iter_from(at) {
            tail.push_element_back(element);
        }
        self.cut(at.0, self.end() - at.0, tail.len());
        tail
    }

    /// Appends all elements of `other`.
    pub fn append(&mut self, other: &Listpack) {
        let at = self.end();
        let added = other.end() - HEADER_BYTES;
        let count = self.len() + other.len();
        self.open(at, 0, added);
        self.buf[at..at + added].copy_from_slice(&other.buf[HEADER_BYTES..other.end()]);
        self.set_count(count.min(usize::from(COUNT_UNKNOWN)) as u16);
    }

    fn position_at(&self, offset: usize) -> Option<Position> {
        (offset < self.end()).then_some(Position(offset))
    }

    fn prev_of(&self, offset: usize) -> Option<Position> {
        (offset > HEADER_BYTES).then(|| Position(previous(&self.buf, offset)))
    }

    /// The offset of the terminator byte.
    #[inline]
    fn end(&self) -> usize {
        self.bytes() - 1
    }

    fn count(&self) -> u16 {
        u16::from_le_bytes([self.buf[4], self.buf[5]])
    }

    fn set_count(&mut self, count: u16) {
        self.buf[4..6].copy_from_slice(&count.to_le_bytes());
    }

    /// Writes `element` at `at`, replacing `removed` bytes, which must be one whole element or 0.
    fn splice(&mut self, at: usize, removed: usize, element: Element<'_>) {
        self.open(at, removed, encoded_len(element));
        codec::write(element, &mut self.buf[at..]);
        if removed == 0 && self.count() != COUNT_UNKNOWN {
            self.set_count(self.count() + 1);
        }
    }

    /// Replaces the `removed` bytes at `at` with a gap of `added` bytes, growing the buffer if necessary.
    fn open(&mut self, at: usize, removed: usize, added: usize) {
        if removed == added {
            return;
        }
        let total = self.bytes();
        let new_total = total - removed + added;
        assert!(
            new_total <= LISTPACK_BYTES_MAX,
            "a listpack of {new_total} bytes: its owner must convert before"
        );
        if new_total > self.buf.len() {
            let capacity = allocation_bytes(new_total + headroom(new_total));
            let mut buf = std::mem::take(&mut self.buf).into_vec();
            buf.reserve_exact(capacity - buf.len());
            buf.resize(capacity, 0);
            self.buf = buf.into_boxed_slice();
        }
        self.buf.copy_within(at + removed..total, at + added);
        self.buf[..4].copy_from_slice(&(new_total as u32).to_le_bytes());
        if added < removed {
            self.release_slack();
        }
    }

    /// Removes `bytes` at `at` that hold `count` elements.
    fn cut(&mut self, at: usize, bytes: usize, count: usize) {
        if count == 0 {
            return;
        }
        if self.count() != COUNT_UNKNOWN {
            self.set_count(self.count() - count as u16);
        }
        self.open(at, bytes, 0);
    }

    /// Shrinks the buffer once the unused space exceeds an eighth of the used space. The margin prevents a reallocation
    /// each time a listpack grows and shrinks by one element.
    fn release_slack(&mut self) {
        let total = self.bytes();
        if allocation_bytes(total + total / 8) < self.buf.len() {
            let mut buf = std::mem::take(&mut self.buf).into_vec();
            buf.truncate(allocation_bytes(total));
            self.buf = buf.into_boxed_slice();
        }
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.slice(&mut self.buf);
    }
}

/// Listpacks are equal if they have the same elements in the same order.
impl PartialEq for Listpack {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes() || self.iter().eq(other.iter())
    }
}

impl Eq for Listpack {}

impl std::fmt::Debug for Listpack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Listpack({} bytes)", self.bytes())
    }
}

impl<'a> FromIterator<&'a [u8]> for Listpack {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(values: I) -> Self {
        let mut listpack = Self::new();
        for value in values {
            listpack.push_back(value);
        }
        listpack
    }
}

/// A double-ended iterator over the elements of a listpack.
#[derive(Clone)]
pub struct ListpackIter<'a> {
    bytes: &'a [u8],
    front: usize,
    back: usize,
}

impl<'a> Iterator for ListpackIter<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        if self.front >= self.back {
            return None;
        }
        let (element, next) = decode(self.bytes, self.front);
        self.front = next;
        Some(element)
    }
}

impl DoubleEndedIterator for ListpackIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        self.back = previous(self.bytes, self.back);
        Some(decode(self.bytes, self.back).0)
    }
}

/// The extra capacity to reserve when a listpack grows. Up to 16 KiB, the allocator's size classes are far enough apart
/// to make reallocation rare. Above that they are pages, and growing page by page would copy too often.
fn headroom(bytes: usize) -> usize {
    const CLASSES_APART_BYTES_MAX: usize = 16 << 10;
    if bytes <= CLASSES_APART_BYTES_MAX {
        0
    } else {
        bytes / 16
    }
}

/// The start of the element that ends just before `offset`.
fn previous(bytes: &[u8], offset: usize) -> usize {
    let (entry, backlen) = read_backlen(bytes, offset);
    offset - backlen - entry
}

#[inline]
fn read_total(bytes: &[u8]) -> usize {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize
}
