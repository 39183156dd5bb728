//! The set type: its three encodings, the conversions between them, and a common interface. Knows nothing of commands.
//!
//! | encoding | while |
//! |---|---|
//! | intset | all members are integers, at most `set_max_intset_entries` |
//! | listpack | at most `set_max_listpack_entries`, none longer than `set_max_listpack_value` bytes |
//! | hashtable | always |
//!
//! As in Redis, a set is never converted back to a smaller encoding.

#[cfg(test)]
mod tests;

use super::intset::IntSet;
use super::listpack::{Element, Listpack, ELEMENT_OVERHEAD_MAX};
use super::member_table::{self, MemberTable, AHEAD};
use super::memory::allocation_bytes;
use super::prefetch::prefetch;
use super::{canonical_int, Limits, Rng};
use crate::Mover;

/// An unordered collection of unique members; see the module documentation for its encodings.
#[derive(Clone)]
pub struct Set(Encoded);

#[derive(Clone)]
enum Encoded {
    IntSet(IntSet),
    Listpack(Listpack),
    /// Boxed, because most sets are small and every key pays for this enum's size.
    Table(Box<MemberTable<()>>),
}

/// The parts of a set that a snapshot or DUMP needs to restore it exactly.
pub enum SetView<'a> {
    IntSet(&'a IntSet),
    Listpack(&'a Listpack),
    /// Serialize the members in the order of [`Set::iter`].
    Table,
}

/// The listpack is not a valid set: it is empty or has a duplicate element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the listpack of a set")]
pub struct BadSetListpack;

impl Set {
    /// An empty set, whose encoding changes as members are added.
    pub fn new() -> Self {
        Self(Encoded::IntSet(IntSet::new()))
    }

    /// An empty set sized for `expected` members, starting with `first`. It starts as a hash table if they cannot fit a
    /// compact encoding.
    pub fn expecting(first: &[u8], expected: usize, limits: &Limits) -> Self {
        if canonical_int(first).is_some() && expected <= limits.set_max_intset_entries as usize {
            Self::new()
        } else if expected <= limits.set_max_listpack_entries as usize {
            Self(Encoded::Listpack(Listpack::new()))
        } else {
            Self(Encoded::Table(Box::default()))
        }
    }

    /// Call it before adding `expected` members at once. Converts a compact set to a hash table if that number alone
    /// exceeds its limit.
    pub fn expect(&mut self, expected: usize, limits: &Limits) {
        let most = match self.0 {
            Encoded::IntSet(_) => limits.set_max_intset_entries,
            Encoded::Listpack(_) => limits.set_max_listpack_entries,
            Encoded::Table(_) => return,
        };
        if expected > most as usize {
            self.become_table();
        }
    }

    /// A set in the intset encoding, however many members it has.
    pub fn from_intset(intset: IntSet) -> Self {
        Self(Encoded::IntSet(intset))
    }

    /// A set in the listpack encoding, in the listpack's order.
    pub fn from_listpack(listpack: Listpack) -> Result<Self, BadSetListpack> {
        let mut seen = MemberTable::with_capacity(listpack.len());
        let unique = listpack
            .iter()
            .all(|member| member.with_bytes(|bytes| seen.insert(bytes, ())).is_ok());
        if !unique || listpack.is_empty() {
            return Err(BadSetListpack);
        }
        Ok(Self(Encoded::Listpack(listpack)))
    }

    /// A set in the hashtable encoding with its members in the given order. Duplicates are skipped.
    pub fn from_members(members: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut table = Box::<MemberTable<()>>::default();
        for member in members {
            let _repeat = table.insert(member.as_ref(), ());
        }
        Self(Encoded::Table(table))
    }

    pub fn view(&self) -> SetView<'_> {
        match &self.0 {
            Encoded::IntSet(intset) => SetView::IntSet(intset),
            Encoded::Listpack(listpack) => SetView::Listpack(listpack),
            Encoded::Table(_) => SetView::Table,
        }
    }

    /// The name that OBJECT ENCODING shows.
    pub fn encoding(&self) -> &'static str {
        match self.0 {
            Encoded::IntSet(_) => "intset",
            Encoded::Listpack(_) => "listpack",
            Encoded::Table(_) => "hashtable",
        }
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Encoded::IntSet(intset) => intset.len(),
            Encoded::Listpack(listpack) => listpack.len(),
            Encoded::Table(table) => table.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes allocated for this set. O(1).
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Encoded::IntSet(intset) => intset.heap_bytes(),
            Encoded::Listpack(listpack) => listpack.heap_bytes(),
            Encoded::Table(table) => {
                allocation_bytes(size_of::<MemberTable<()>>()) + table.heap_bytes()
            }
        }
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        match &self.0 {
            Encoded::IntSet(intset) => {
                canonical_int(member).is_some_and(|value| intset.contains(value))
            }
            Encoded::Listpack(listpack) => listpack.find(listpack.first(), member, 0).is_some(),
            Encoded::Table(table) => table.find(member).is_some(),
        }
    }

    /// As [`Set::contains`], for a member of another set.
    pub fn has(&self, member: Element<'_>) -> bool {
        match (&self.0, member) {
            (Encoded::IntSet(intset), Element::Int(value)) => intset.contains(value),
            _ => member.with_bytes(|bytes| self.contains(bytes)),
        }
    }

    /// Returns false if the member was already present. May change the encoding.
    pub fn add(&mut self, member: &[u8], limits: &Limits) -> bool {
        match &mut self.0 {
            Encoded::IntSet(_) => self.add_to_intset(member, limits),
            Encoded::Listpack(listpack) => {
                if listpack.find(listpack.first(), member, 0).is_some() {
                    return false;
                }
                if listpack_takes(listpack.len(), member.len(), limits)
                    && listpack.has_room_for(member.len() + ELEMENT_OVERHEAD_MAX)
                {
                    listpack.push_back(member);
                } else {
                    self.become_table().insert(member, ()).ok();
                }
                true
            }
            Encoded::Table(table) => table.insert(member, ()).is_ok(),
        }
    }

    /// Returns false if the member was not present.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match &mut self.0 {
            Encoded::IntSet(intset) => {
                canonical_int(member).is_some_and(|value| intset.remove(value))
            }
            Encoded::Listpack(listpack) => {
                let found = listpack.find(listpack.first(), member, 0);
                found.map(|at| listpack.remove(at)).is_some()
            }
            Encoded::Table(table) => table.find(member).map(|at| table.swap_remove(at)).is_some(),
        }
    }

    /// The members in the order in which [`Set::at`] counts them.
    pub fn iter(&self) -> SetMembers<'_> {
        SetMembers(match &self.0 {
            Encoded::IntSet(intset) => Walk::IntSet(intset, 0),
            Encoded::Listpack(listpack) => Walk::Listpack(listpack.iter()),
            Encoded::Table(table) => Walk::Table(table.iter()),
        })
    }

    /// The member at `index`, which must be below [`Set::len`]. O(n) for a listpack, otherwise O(1).
    pub fn at(&self, index: usize) -> Element<'_> {
        let found = match &self.0 {
            Encoded::IntSet(intset) => intset.get(index).map(Element::Int),
            Encoded::Listpack(listpack) => listpack.get_index(index as i64),
            Encoded::Table(table) => Some(Element::Bytes(table.at(index).0)),
        };
        found.unwrap_or_else(|| panic!("member {index} of {}", self.len()))
    }

    /// A uniformly random member; `None` if the set is empty.
    pub fn random(&self, rng: &mut Rng) -> Option<Element<'_>> {
        let len = self.len();
        (len > 0).then(|| self.at(rng.below(len)))
    }

    /// Removes and returns a member chosen as by [`Set::random`].
    pub fn pop_random(&mut self, rng: &mut Rng) -> Option<Box<[u8]>> {
        let len = self.len();
        (len > 0).then(|| self.take(rng.below(len)))
    }

    /// Removes and returns the member at `index`, which must be below [`Set::len`].
    pub fn take(&mut self, index: usize) -> Box<[u8]> {
        let member = match &mut self.0 {
            Encoded::Table(table) => return table.swap_remove(index).0,
            _ => self.at(index).to_box(),
        };
        self.remove(&member);
        member
    }

    /// Visits about `count` members and returns the next cursor. A scan starts and ends with cursor 0. As in Redis,
    /// compact encodings are visited in one step. A member that exists throughout the scan is never missed.
    pub fn scan<'a>(&'a self, cursor: u64, count: usize, mut show: impl FnMut(Element<'a>)) -> u64 {
        match &self.0 {
            Encoded::Table(table) => {
                table.scan(cursor, count, |member, ()| show(Element::Bytes(member)))
            }
            _ => {
                self.iter().for_each(show);
                0
            }
        }
    }

    fn add_to_intset(&mut self, member: &[u8], limits: &Limits) -> bool {
        let Encoded::IntSet(intset) = &mut self.0 else {
            unreachable!("the caller looked")
        };
        if let Some(value) = canonical_int(member) {
            let added = intset.add(value);
            if added && intset.len() > limits.set_max_intset_entries as usize {
                self.become_table();
            }
            return added;
        }
        let longest = digits(intset.get(0)).max(digits(intset.get(intset.len().wrapping_sub(1))));
        if listpack_takes(intset.len(), member.len().max(longest), limits) {
            let mut listpack = Listpack::new();
            intset
                .iter()
                .for_each(|value| listpack.push_element_back(Element::Int(value)));
            listpack.push_back(member);
            self.0 = Encoded::Listpack(listpack);
        } else {
            self.become_table().insert(member, ()).ok();
        }
        true
    }

    /// Converts to the hashtable encoding, preserving the order of the members.
    fn become_table(&mut self) -> &mut MemberTable<()> {
        if !matches!(self.0, Encoded::Table(_)) {
            let mut table = Box::new(MemberTable::with_capacity(self.len() + 1));
            for member in self.iter() {
                let _repeat = member.with_bytes(|bytes| table.insert(bytes, ()));
            }
            self.0 = Encoded::Table(table);
        }
        match &mut self.0 {
            Encoded::Table(table) => table,
            _ => unreachable!("it was just made one"),
        }
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        match &mut self.0 {
            Encoded::IntSet(intset) => intset.defrag(mover),
            Encoded::Listpack(listpack) => listpack.defrag(mover),
            Encoded::Table(table) => {
                mover.boxed(table);
                table.defrag(mover, |_, ()| {});
            }
        }
    }
}

impl Default for Set {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Set {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ", self.encoding())?;
        f.debug_set().entries(self.iter()).finish()
    }
}

/// The members of a set; see [`Set::iter`].
#[derive(Clone)]
pub struct SetMembers<'a>(Walk<'a>);

#[derive(Clone)]
enum Walk<'a> {
    IntSet(&'a IntSet, usize),
    Listpack(super::listpack::ListpackIter<'a>),
    Table(member_table::MemberIter<'a, ()>),
}

impl<'a> Iterator for SetMembers<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        match &mut self.0 {
            Walk::IntSet(intset, index) => {
                let value = intset.get(*index)?;
                *index += 1;
                Some(Element::Int(value))
            }
            Walk::Listpack(elements) => elements.next(),
            Walk::Table(members) => {
                // The members are scattered in memory, so prefetch them.
                if let Some((member, ())) = members.ahead(AHEAD) {
                    prefetch(member.as_ptr());
                }
                members.next().map(|(member, ())| Element::Bytes(member))
            }
        }
    }
}

/// Whether a listpack of `len` members may take one more of `member_bytes`.
fn listpack_takes(len: usize, member_bytes: usize, limits: &Limits) -> bool {
    len < limits.set_max_listpack_entries as usize
        && member_bytes <= limits.set_max_listpack_value as usize
}

/// The length of an integer in decimal; 0 for `None`.
fn digits(value: Option<i64>) -> usize {
    value.map_or(0, |value| Element::Int(value).byte_len())
}
