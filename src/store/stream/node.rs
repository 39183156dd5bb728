//! Entries of a stream that lie together: shorter than Redis packs them, and packed as there for snapshots and DUMP payloads.
//!
//! ```text
//! here:      field ... | entry ...
//! listpack:  live entries | deleted ones | fields | field ... | 0 | entry, elements of it ...
//!
//! entry:     flags | ms | seq | value ...                          (the fields are those in front)
//!            flags | ms | seq | fields | field | value ...
//! ```
//! Elements are written as in a listpack, but none has its length behind it: who comes from behind sees where entries begin first. The two parts of an id count
//! from those of the node's own id.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use smallvec::SmallVec;

use super::StreamId;
use crate::listpack::{decode_bare, encoded_len, write_bare, Element, Listpack, ListpackPacker};
use crate::memory::allocation_bytes;
use crate::prefetch::prefetch;
use crate::Mover;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// Flags and id of an entry.
const ENTRY_HEAD: usize = 3;

/// A longer node grows by what it needs and little more.
const GROWN_FASTER_BYTES_MAX: usize = 8 << 10;

/// A field, and its value.
pub type StreamPair<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Default)]
pub struct StreamNode {
    bytes: Vec<u8>,
    /// How many stand in front.
    fields: u32,
    /// Where entries begin: the first one, the last one, and the one that was looked for last. Who reads a stream looks for the next one then.
    first_at: u32,
    last_at: u32,
    sought_at: AtomicU32,
    live: u32,
    deleted: u32,
    /// What all of this takes in a listpack, but for the numbers of entries.
    packed_bytes: u32,
}

impl Clone for StreamNode {
    /// Takes as much memory: whoever counts that need not know which nodes were copied.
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

/// An entry as it lies in its node.
#[derive(Clone)]
pub struct StreamEntry<'a> {
    pub id: StreamId,
    at: usize,
    flags: i64,
    /// Those of the node, where the entry has the same.
    fields: Elements<'a>,
    /// Values, or fields and values in turn.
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

/// What is added to a node together.
type Added<'a> = SmallVec<[Element<'a>; 16]>;

/// The elements from a place on, one after the other.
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
    /// One without entries, for such as have these fields.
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

    /// One of which is known how many entries it has, and nothing else.
    pub fn of_count(live: usize) -> Self {
        Self {
            live: live as u32,
            ..Self::of_fields(&[])
        }
    }

    /// Takes in a node that nobody vouches for. None where it makes no sense.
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

    /// Appends the listpack that Redis packs it as, which takes [`StreamNode::bytes`]. A snapshot does so for all entries that there are.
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
                // The number of its fields, and these with their values.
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

    /// Brings nearer what the next entry is compared with, and the place where it comes.
    pub(super) fn reach(&self) {
        prefetch(self.bytes.as_ptr());
        prefetch(self.bytes.as_ptr().wrapping_add(self.bytes.len()));
    }

    /// How many entries there are, and how many of them were deleted.
    pub fn counts(&self) -> (usize, usize) {
        (self.live as usize, self.deleted as usize)
    }

    /// No more entries will come.
    pub fn finish(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Adds an entry behind all others.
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

    /// Adds a live entry, whole.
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

    /// The entry that `from` begins with.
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

    /// Its entries, the first one first.
    pub fn entries(&self, master: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.entries_from(master, StreamId::MIN)
    }

    /// Its entries from an id on.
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

    /// Goes to the first entry that has an id, or a greater one.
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

    /// The same, the last one first.
    pub fn entries_back(&self, master: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let is_there = self.last_at >= self.first_at && !self.bytes.is_empty();
        let mut next = is_there.then_some(self.last_at as usize);
        // Where those before the last one begin: often nobody asks for them.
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

    /// Where all entries but the last one begin.
    fn places(&self) -> Vec<usize> {
        let mut all = self.elements_at(self.first_at as usize);
        let entries = std::iter::from_fn(|| self.entry(StreamId::MIN, &mut all));
        let places = entries.map(|entry| entry.at);
        places
            .take_while(|at| *at < self.last_at as usize)
            .collect()
    }

    /// Marks the first entries as deleted, as long as `goes` says so. Gives how many.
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

    /// Marks the entry of an id as deleted; false where there is none.
    pub fn delete(&mut self, master: StreamId, id: StreamId) -> bool {
        let found = self.entries_from(master, id).next();
        let found = found.filter(|entry| entry.id == id).map(|entry| entry.at);
        found.inspect(|at| self.mark_deleted(*at)).is_some()
    }

    /// Flags take one byte whatever they say.
    fn mark_deleted(&mut self, at: usize) {
        self.bytes[at] |= DELETED as u8;
        (self.live, self.deleted) = (self.live - 1, self.deleted + 1);
    }

    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        mover.vec(&mut self.bytes);
    }
}
