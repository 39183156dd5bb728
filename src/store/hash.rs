//! The hash type: a listpack of fields and values while small, a hash table once it grows. Stores the pairs and their
//! order; knows nothing of keys or replies.

mod deadlines;
#[cfg(test)]
mod tests;

use super::listpack::{Element, Listpack, Position, ELEMENT_OVERHEAD_MAX};
use super::member_table::{self, MemberTable, AHEAD};
use super::memory::allocation_bytes;
use super::prefetch::prefetch;
use super::types::Rng;
use super::Limits;
use crate::Mover;
use deadlines::HashDeadlines;
use std::collections::HashSet;

/// Field-value pairs.
///
/// The order of the pairs depends only on the history of operations: a listpack keeps insertion order, and a table
/// moves its last pair into the position of a removed one. A table is never converted back to a listpack.
#[derive(Clone)]
pub struct Hash {
    repr: Repr,
    /// The expiry times of the fields that have one.
    deadlines: Option<Box<HashDeadlines>>,
}

#[derive(Clone)]
enum Repr {
    /// Field, value, field, value ...
    Packed(Listpack),
    Table(Box<Table>),
}

#[derive(Clone, Default)]
struct Table {
    fields: MemberTable<Box<[u8]>>,
    /// Bytes allocated for the values.
    values_bytes: usize,
}

/// The pairs do not form a valid hash: a field has no value, or appears twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the fields and values of a hash")]
pub struct BadPairs;

impl From<Repr> for Hash {
    fn from(repr: Repr) -> Self {
        Self {
            repr,
            deadlines: None,
        }
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Hash {
    pub fn new() -> Self {
        Repr::Packed(Listpack::new()).into()
    }

    /// Builds a hash in the encoding that suits these pairs. For a repeated field, the last value wins.
    pub fn from_pairs<B: AsRef<[u8]>>(
        pairs: impl IntoIterator<Item = (B, B)>,
        limits: &Limits,
    ) -> Self {
        let mut hash = Self::new();
        for (field, value) in pairs {
            hash.set(field.as_ref(), value.as_ref(), limits);
        }
        hash
    }

    /// Builds a hash from a listpack, keeping the `listpack` encoding regardless of size.
    pub fn from_listpack(listpack: Listpack) -> Result<Self, BadPairs> {
        let mut fields = HashSet::new();
        let mut elements = listpack.iter();
        while let Some(field) = elements.next() {
            if elements.next().is_none() || !fields.insert(field.to_box()) {
                return Err(BadPairs);
            }
        }
        Ok(Repr::Packed(listpack).into())
    }

    /// Builds a hash with the pairs in this order, encoded as `hashtable` regardless of size.
    pub fn from_pairs_as_hashtable<B: AsRef<[u8]>>(
        pairs: impl IntoIterator<Item = (B, B)>,
    ) -> Result<Self, BadPairs> {
        let pairs = pairs.into_iter();
        let mut table = Table {
            fields: MemberTable::with_capacity(pairs.size_hint().0),
            values_bytes: 0,
        };
        for (field, value) in pairs {
            if !table.set(field.as_ref(), value.as_ref()) {
                return Err(BadPairs);
            }
        }
        Ok(Repr::Table(Box::new(table)).into())
    }

    /// The underlying listpack, if the hash has that encoding.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match &self.repr {
            Repr::Packed(listpack) => Some(listpack),
            Repr::Table(_) => None,
        }
    }

    /// Number of fields.
    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Packed(listpack) => listpack.len() / 2,
            Repr::Table(table) => table.fields.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        match &self.repr {
            Repr::Packed(listpack) => listpack.is_empty(),
            Repr::Table(table) => table.fields.len() == 0,
        }
    }

    /// The name that OBJECT ENCODING returns.
    pub fn encoding(&self) -> &'static str {
        match &self.repr {
            Repr::Packed(_) if self.deadlines.is_some() => "listpackex",
            Repr::Packed(_) => "listpack",
            Repr::Table(_) => "hashtable",
        }
    }

    /// Heap bytes allocated, excluding the struct itself.
    pub fn heap_bytes(&self) -> usize {
        let pairs_bytes = match &self.repr {
            Repr::Packed(listpack) => listpack.heap_bytes(),
            Repr::Table(table) => {
                allocation_bytes(std::mem::size_of::<Table>())
                    + table.fields.heap_bytes()
                    + table.values_bytes
            }
        };
        pairs_bytes + self.deadlines_bytes()
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8]) -> Option<Element<'_>> {
        match &self.repr {
            Repr::Packed(listpack) => {
                let value = listpack.next(field_position(listpack, field)?)?;
                Some(listpack.get(value))
            }
            Repr::Table(table) => {
                let (_, value) = table.fields.at(table.fields.find(field)?);
                Some(Element::Bytes(value))
            }
        }
    }

    pub fn contains(&self, field: &[u8]) -> bool {
        match &self.repr {
            Repr::Packed(listpack) => field_position(listpack, field).is_some(),
            Repr::Table(table) => table.fields.find(field).is_some(),
        }
    }

    /// Sets a field and clears its TTL. Returns true if the field is new.
    #[inline]
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        self.forget_deadline(field);
        self.change(field, value, limits)
    }

    /// Sets a field and keeps its TTL. Returns true if the field is new.
    pub fn change(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        self.make_room(std::iter::once((field, value)), limits);
        match &mut self.repr {
            Repr::Packed(listpack) => {
                if let Some(at) = field_position(listpack, field) {
                    if let Some(at) = listpack.next(at) {
                        listpack.replace(at, value);
                    }
                    return false;
                }
                listpack.push_elements_back(&[field, value].map(Element::of));
                if self.len() > limits.hash_max_listpack_entries as usize {
                    self.table_mut();
                }
                true
            }
            Repr::Table(table) => table.set(field, value),
        }
    }

    /// Sets several fields and returns how many are new. The encoding is chosen for the whole batch before the first
    /// field is set.
    pub fn extend<'p, I>(&mut self, pairs: I, limits: &Limits) -> usize
    where
        I: Iterator<Item = (&'p [u8], &'p [u8])> + Clone,
    {
        self.make_room(pairs.clone(), limits);
        pairs
            .filter(|(field, value)| self.set(field, value, limits))
            .count()
    }

    /// Removes a field. Returns false if it does not exist.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        self.forget_field(field);
        match &mut self.repr {
            Repr::Packed(listpack) => match field_position(listpack, field) {
                Some(at) => listpack.remove_range(at, 2) > 0,
                None => false,
            },
            Repr::Table(table) => match table.fields.find(field) {
                Some(index) => {
                    let (_, value) = table.fields.swap_remove(index);
                    table.values_bytes -= allocation_bytes(value.len());
                    true
                }
                None => false,
            },
        }
    }

    /// Fields and values in order.
    pub fn iter(&self) -> HashIter<'_> {
        match &self.repr {
            Repr::Packed(listpack) => HashIter::Packed(listpack.iter()),
            Repr::Table(table) => HashIter::Table(table.fields.iter()),
        }
    }

    /// The pair at `index`. O(n) in a listpack, O(1) in a table.
    pub fn pair_at(&self, index: usize) -> Option<(Element<'_>, Element<'_>)> {
        match &self.repr {
            Repr::Packed(listpack) => {
                let field = listpack.seek(2 * i64::try_from(index).ok()?)?;
                Some((listpack.get(field), listpack.get(listpack.next(field)?)))
            }
            Repr::Table(table) => {
                let is_there = index < table.fields.len();
                let (field, value) = is_there.then(|| table.fields.at(index))?;
                Some((Element::Bytes(field), Element::Bytes(value)))
            }
        }
    }

    /// A uniformly random pair; `None` if the hash is empty.
    pub fn random(&self, rng: &mut Rng) -> Option<(Element<'_>, Element<'_>)> {
        match self.len() {
            0 => None,
            len => self.pair_at(rng.below(len)),
        }
    }

    /// One step of HSCAN: visits about `count` pairs and returns the next cursor. A scan starts and ends with cursor 0.
    /// A listpack is visited in one step. A pair that exists throughout the scan is visited at least once; see
    /// [`MemberTable::scan`].
    pub fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        mut show: impl FnMut(Element<'a>, Element<'a>),
    ) -> u64 {
        match &self.repr {
            Repr::Packed(_) => {
                self.iter().for_each(|(field, value)| show(field, value));
                0
            }
            Repr::Table(table) => table.fields.scan(cursor, count, |field, value| {
                show(Element::Bytes(field), Element::Bytes(value))
            }),
        }
    }

    /// Converts a listpack to a table if the incoming pairs exceed its limits: too many pairs, a field or value that is
    /// too long, or too many bytes in total.
    fn make_room<'p>(
        &mut self,
        pairs: impl Iterator<Item = (&'p [u8], &'p [u8])>,
        limits: &Limits,
    ) {
        let Repr::Packed(listpack) = &self.repr else {
            return;
        };
        let long = limits.hash_max_listpack_value as usize;
        let (mut count, mut bytes) = (0, 0usize);
        let mut fits = true;
        for (field, value) in pairs {
            count += 1;
            bytes += field.len() + value.len() + 2 * ELEMENT_OVERHEAD_MAX;
            fits &= field.len() <= long && value.len() <= long;
        }
        fits &= count <= limits.hash_max_listpack_entries as usize;
        if !fits || !listpack.has_room_for(bytes) {
            self.table_mut();
        }
    }

    /// Returns the table, converting the listpack first if necessary.
    fn table_mut(&mut self) -> &mut Table {
        if let Repr::Packed(_) = &self.repr {
            self.unpack_deadlines();
            let mut table = Table::default();
            for (field, value) in self.iter() {
                field.with_bytes(|field| value.with_bytes(|value| table.set(field, value)));
            }
            self.repr = Repr::Table(Box::new(table));
        }
        match &mut self.repr {
            Repr::Table(table) => table,
            Repr::Packed(_) => unreachable!("just made a table"),
        }
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        match &mut self.repr {
            Repr::Packed(listpack) => listpack.defrag(mover),
            Repr::Table(table) => {
                mover.boxed(table);
                table.fields.defrag(mover, Mover::slice);
            }
        }
        if let Some(deadlines) = &mut self.deadlines {
            mover.boxed(deadlines);
            deadlines.defrag(mover);
        }
    }
}

impl Table {
    fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        if let Some(index) = self.fields.find(field) {
            let old = self.fields.value_mut(index);
            if old.len() == value.len() {
                old.copy_from_slice(value);
                return false;
            }
            self.values_bytes -= allocation_bytes(old.len());
            *old = value.into();
            self.values_bytes += allocation_bytes(value.len());
            return false;
        }
        let new = self.fields.insert(field, value.into()).is_ok();
        self.values_bytes += allocation_bytes(value.len());
        new
    }
}

/// The position of a field in a listpack of pairs.
fn field_position(listpack: &Listpack, field: &[u8]) -> Option<Position> {
    listpack.find(listpack.first(), field, 1)
}

/// Hashes are equal if they have the same pairs in the same order with the same expiry times, regardless of encoding.
impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len()
            && self.iter().eq(other.iter())
            && self.deadlines() == other.deadlines()
    }
}

impl Eq for Hash {}

impl std::fmt::Debug for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Hash({}, {} fields)", self.encoding(), self.len())
    }
}

/// Fields and values of a hash in order.
#[derive(Clone)]
pub enum HashIter<'a> {
    Packed(super::listpack::ListpackIter<'a>),
    Table(member_table::MemberIter<'a, Box<[u8]>>),
}

impl<'a> Iterator for HashIter<'a> {
    type Item = (Element<'a>, Element<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            HashIter::Packed(elements) => Some((elements.next()?, elements.next()?)),
            HashIter::Table(pairs) => {
                // The pairs are scattered in memory, so prefetch them.
                if let Some((field, value)) = pairs.ahead(AHEAD) {
                    prefetch(field.as_ptr());
                    prefetch(value.as_ptr());
                }
                let (field, value) = pairs.next()?;
                Some((Element::Bytes(field), Element::Bytes(value)))
            }
        }
    }
}
