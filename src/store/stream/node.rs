//! A block of consecutive stream entries. Its in-memory format is more compact than Redis' listpack, to which it is
//! converted for snapshots and DUMP payloads.
//!
//! ```text
//! here:      field ... | entry ...
//! listpack:  live entries | deleted ones | fields | field ... | 0 | entry, elements of it ...
//!
//! entry:     flags | ms | seq | value ...                          (the fields are those in front)
//!            flags | ms | seq | fields | field | value ...
//! ```
//! Elements are encoded as in a listpack, but without backlens, so reverse iteration first scans forward for the entry
//! offsets. Both parts of an entry's id are stored as deltas from the node's master id.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use smallvec::SmallVec;

use super::StreamId;
use crate::listpack::{decode_bare, encoded_len, write_bare, Element, Listpack, ListpackPacker};
use crate::memory::allocation_bytes;
use crate::prefetch::prefetch;
use crate::Mover;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The number of elements in an entry's header: the flags and the two parts of the id.
const ENTRY_HEAD: usize = 3;

/// A larger node reserves only a little spare capacity when it grows.
const GROWN_FASTER_BYTES_MAX: usize = 8 << 10;

/// A field, and its value.
pub type StreamPair<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Default)]
pub struct StreamNode {
    bytes: Vec<u8>,
    /// The number of master fields at the start of the node.
    fields: u32,
    /// The offsets of the first entry, the last entry, and the most recently sought one. The latter speeds up
    /// sequential readers, which seek the following entry next.
    first_at: u32,
    last_at: u32,
    sought_at: AtomicU32,
    live: u32,
    deleted: u32,
    /// The size of the contents as listpack elements, excluding the two entry counts.
    packed_bytes: u32,
}

impl Clone for StreamNode {
    /// Preserves the capacity, so that memory accounting need not know which nodes were copied.
    fn clone(&self) -> Self {
        let mut bytes = Vec::with_capacity(self.bytes.capacity());
        bytes.extend_from_slice(&self.bytes);
        Self {
            bytes,
            sought_at: self.sought_at.load(Relaxed).into(),
            ..*self
        }
    }
}

/// A view of an entry in its node.
#[derive(Clone)]
pub struct StreamEntry<'a> {
    pub id: StreamId,
    at: usize,
    flags: i64,
    /// The node's master fields, used if the entry has the same fields.
    fields: Elements<'a>,
    /// The values, or alternating fields and values.
    rest: Elements<'a>,
    /// How many fields it has.
    count: usize,
}

impl<'a> StreamEntry<'a> {
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn is_live(&self) -> bool {
        self.flags & DELETED == 0
    }

    /// Its fields and their values.
    pub fn pairs(&self) -> impl Iterator<Item = (Element<'a>, Element<'a>)> + use<'a> {
        let (mut fields, mut rest) = (self.fields, self.rest);
        let has_same = self.flags & SAME_FIELDS != 0;
        (0..self.count).map_while(move |_| {
            let field = if has_same { fields.next() } else { rest.next() };
            Some((field?, rest.next()?))
        })
    }
}

/// Elements that are appended to a node together.
type Added<'a> = SmallVec<[Element<'a>; 16]>;

/// Iterates over the elements, starting at an offset.
#[derive(Clone, Copy)]
struct Elements<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let (element, next) = decode_bare(self.bytes, self.at);
        self.at = next;
        Some(element)
    }
}

fn int(element: Option<Element<'_>>) -> Option<i64> {
    match element? {
        Element::Int(number) => Some(number),
        Element::Bytes(_) => None,
    }
}

impl StreamNode {
    /// An empty node, with the fields of `pairs` as its master fields.
    pub fn new(pairs: &[StreamPair<'_>]) -> Self {
        let fields = pairs.iter().map(|(field, _)| Element::of(field));
        Self::of_fields(&fields.collect::<Added>())
    }

    fn of_fields(fields: &[Element<'_>]) -> Self {
        let mut node = Self::default();
        node.write(fields);
        node.fields = fields.len() as u32;
        node.first_at = node.bytes.len() as u32;
        let further = [Element::Int(fields.len() as i64), Element::Int(0)];
        node.packed_bytes += further.map(encoded_len).iter().sum::<usize>() as u32;
        node
    }

    /// A placeholder node that has an entry count but no contents.
    pub fn of_count(live: usize) -> Self {
        Self {
            live: live as u32,
            ..Self::of_fields(&[])
        }
    }

    /// Parses and validates an untrusted node. `None` if it is invalid.
    pub fn checked(pack: &Listpack, master: StreamId) -> Option<Self> {
        let mut all = pack.iter();
        let counted = (int(all.next())?, int(all.next())?);
        let count = usize::try_from(int(all.next())?).ok()?;
        let fields: Added = all.by_ref().take(count).collect();
        if fields.len() != count || int(all.next()) != Some(0) {
            return None;
        }
        let (mut node, mut last) = (Self::of_fields(&fields), None);
        while let Some(flags) = all.next() {
            let mut entry: Added = [flags].into_iter().collect();
            entry.extend(all.by_ref().take(ENTRY_HEAD - 1));
            let flags = int(Some(flags))?;
            let elements = match flags & SAME_FIELDS != 0 {
                true => count,
                false => {
                    let count = all.next()?;
                    entry.push(count);
                    usize::try_from(int(Some(count))?).ok()?.checked_mul(2)?
                }
            };
            let head = entry.len();
            entry.extend(all.by_ref().take(elements));
            let is_whole = entry.len() == head.checked_add(elements)?;
            let id = master.plus(int(entry.get(1).copied())?, int(entry.get(2).copied())?);
            let is_sound = flags & !(DELETED | SAME_FIELDS) == 0
                && is_whole
                && id >= master
                && last.is_none_or(|last| last < id)
                && int(all.next()) == i64::try_from(entry.len()).ok();
            if !is_sound {
                return None;
            }
            last = Some(id);
            node.add(&entry);
            if flags & DELETED != 0 {
                (node.live, node.deleted) = (node.live - 1, node.deleted + 1);
            }
        }
        let found = (i64::from(node.live), i64::from(node.deleted));
        node.finish();
        (counted == found && node.live > 0).then_some(node)
    }

    /// Appends the node in Redis' listpack format, which takes [`StreamNode::bytes`]. A snapshot runs this over every
    /// entry.
    pub fn pack_into(&self, out: &mut Vec<u8>) {
        let mut pack = ListpackPacker::begin(out, self.bytes());
        let numbers = [self.live, self.deleted, self.fields];
        for number in numbers {
            pack.push(Element::Int(number.into()));
        }
        let fields = self.fields as usize;
        let mut at = pack.push_bare(&self.bytes, 0, fields);
        pack.push(Element::Int(0));
        while at < self.bytes.len() {
            let flags = int(self.elements_at(at).next()).unwrap_or_default();
            at = pack.push_bare(&self.bytes, at, ENTRY_HEAD);
            let rest = match flags & SAME_FIELDS != 0 {
                true => fields,
                // The field count, followed by the fields and values.
                false => 1 + 2 * int(self.elements_at(at).next()).unwrap_or_default() as usize,
            };
            at = pack.push_bare(&self.bytes, at, rest);
            pack.push(Element::Int((ENTRY_HEAD + rest) as i64));
        }
        pack.end();
    }

    /// Length of its listpack.
    pub fn bytes(&self) -> usize {
        let counts = [self.live, self.deleted].map(|it| encoded_len(Element::Int(it.into())));
        Listpack::EMPTY_BYTES + self.packed_bytes as usize + counts.iter().sum::<usize>()
    }

    pub fn heap_bytes(&self) -> usize {
        allocation_bytes(self.bytes.capacity())
    }

    /// Prefetches the master fields, which the next entry is compared with, and the position where it will be written.
    pub(super) fn reach(&self) {
        prefetch(self.bytes.as_ptr());
        prefetch(self.bytes.as_ptr().wrapping_add(self.bytes.len()));
    }

    /// The numbers of live and of deleted entries.
    pub fn counts(&self) -> (usize, usize) {
        (self.live as usize, self.deleted as usize)
    }

    /// Releases spare capacity, once no more entries will be added.
    pub fn finish(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Appends an entry.
    pub fn push(&mut self, master: StreamId, id: StreamId, pairs: &[StreamPair<'_>]) {
        let has_same = self.fields as usize == pairs.len() && {
            let mut same = self.elements_at(0).zip(pairs);
            same.all(|(a, (b, _))| a.eq_bytes(b))
        };
        let flags = if has_same { SAME_FIELDS } else { 0 };
        let (ms, seq) = (
            id.ms.wrapping_sub(master.ms),
            id.seq.wrapping_sub(master.seq),
        );
        let mut elements = Added::new();
        elements.extend([flags, ms as i64, seq as i64].map(Element::Int));
        if !has_same {
            elements.push(Element::Int(pairs.len() as i64));
        }
        for (field, value) in pairs {
            if !has_same {
                elements.push(Element::of(field));
            }
            elements.push(Element::of(value));
        }
        self.add(&elements);
    }

    /// Appends a live entry, given all of its elements.
    fn add(&mut self, entry: &[Element<'_>]) {
        self.last_at = self.bytes.len() as u32;
        self.write(entry);
        self.packed_bytes += encoded_len(Element::Int(entry.len() as i64)) as u32;
        self.live += 1;
    }

    fn write(&mut self, elements: &[Element<'_>]) {
        let packed: usize = elements.iter().map(|element| encoded_len(*element)).sum();
        let mut at = self.bytes.len();
        let needed = at + packed;
        if needed > self.bytes.capacity() {
            let spare = match needed {
                ..=GROWN_FASTER_BYTES_MAX => needed / 2,
                _ => needed / 16,
            };
            self.bytes
                .reserve_exact(allocation_bytes(needed + spare) - at);
        }
        self.bytes.resize(needed, 0);
        for element in elements {
            at += write_bare(*element, &mut self.bytes[at..]);
        }
        self.bytes.truncate(at);
        self.packed_bytes += packed as u32;
    }

    fn elements_at(&self, at: usize) -> Elements<'_> {
        let bytes = &self.bytes;
        Elements { bytes, at }
    }

    /// Decodes the entry at `from` and advances past it.
    fn entry<'a>(&'a self, master: StreamId, from: &mut Elements<'a>) -> Option<StreamEntry<'a>> {
        let at = from.at;
        let flags = int(from.next())?;
        let id = master.plus(int(from.next())?, int(from.next())?);
        let (count, elements) = match flags & SAME_FIELDS != 0 {
            true => (self.fields as usize, self.fields as usize),
            false => {
                let count = int(from.next())? as usize;
                (count, 2 * count)
            }
        };
        let rest = *from;
        from.take(elements).for_each(drop);
        Some(StreamEntry {
            id,
            at,
            flags,
            fields: self.elements_at(0),
            rest,
            count,
        })
    }

    /// The live entries in ascending order.
    pub fn entries(&self, master: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.entries_from(master, StreamId::MIN)
    }

    /// The live entries, starting at `id`.
    pub fn entries_from(
        &self,
        master: StreamId,
        id: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let mut all = match id > master {
            true => self.seek(master, id),
            false => self.elements_at(self.first_at as usize),
        };
        let entries = std::iter::from_fn(move || self.entry(master, &mut all));
        entries.filter(StreamEntry::is_live)
    }

    /// Seeks to the first entry whose id is at least `id`.
    fn seek(&self, master: StreamId, id: StreamId) -> Elements<'_> {
        let mut here = self.elements_at(self.sought_at.load(Relaxed).max(self.first_at) as usize);
        let sought = self.entry(master, &mut here.clone());
        if sought.is_none_or(|entry| entry.id > id) {
            here = self.elements_at(self.first_at as usize);
        }
        let mut next = here;
        while self
            .entry(master, &mut next)
            .is_some_and(|entry| entry.id < id)
        {
            here = next;
        }
        self.sought_at.store(here.at as u32, Relaxed);
        here
    }

    /// The live entries in descending order.
    pub fn entries_back(&self, master: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let is_there = self.last_at >= self.first_at && !self.bytes.is_empty();
        let mut next = is_there.then_some(self.last_at as usize);
        // The offsets of the earlier entries are computed lazily, because often only the last entry is needed.
        let mut before: Option<Vec<usize>> = None;
        let entries = std::iter::from_fn(move || {
            let at = match next.take() {
                Some(last) => last,
                None => before.get_or_insert_with(|| self.places()).pop()?,
            };
            self.entry(master, &mut self.elements_at(at))
        });
        entries.filter(StreamEntry::is_live)
    }

    /// The offsets of all entries except the last.
    fn places(&self) -> Vec<usize> {
        let mut all = self.elements_at(self.first_at as usize);
        let entries = std::iter::from_fn(|| self.entry(StreamId::MIN, &mut all));
        let places = entries.map(|entry| entry.at);
        places
            .take_while(|at| *at < self.last_at as usize)
            .collect()
    }

    /// Marks leading entries as deleted while `goes` returns true. Returns how many.
    pub fn delete_first(
        &mut self,
        master: StreamId,
        mut goes: impl FnMut(StreamId) -> bool,
    ) -> usize {
        let entries = self.entries(master).take_while(|entry| goes(entry.id));
        let going: Vec<_> = entries.map(|entry| entry.at).collect();
        going.iter().for_each(|at| self.mark_deleted(*at));
        going.len()
    }

    /// Marks the entry with this id as deleted. Returns false if it does not exist.
    pub fn delete(&mut self, master: StreamId, id: StreamId) -> bool {
        let found = self.entries_from(master, id).next();
        let found = found.filter(|entry| entry.id == id).map(|entry| entry.at);
        found.inspect(|at| self.mark_deleted(*at)).is_some()
    }

    /// The flags always take one byte, so they can be changed in place.
    fn mark_deleted(&mut self, at: usize) {
        self.bytes[at] |= DELETED as u8;
        (self.live, self.deleted) = (self.live - 1, self.deleted + 1);
    }

    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.vec(&mut self.bytes);
    }
}
