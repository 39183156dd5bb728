//! An array or object that is too large to be kept as one text.

use std::ops::Range;
use std::sync::Arc;

use super::index::KeyIndex;
use super::rope::{Packer, Rope, Slots};
use super::{arc_heap_bytes, enter, text, Edit, Json, JsonRef, Step, TEXT_BYTES_MAX};
use crate::sharing::own;
use crate::Mover;

/// An object that exceeds both limits gets an index. In a smaller one, the index would add half the size of the text.
const UNINDEXED_MEMBERS_MAX: usize = 32;
const UNINDEXED_BYTES_MAX: usize = 4096;
/// An object is rebuilt when it has more slots than this for each member.
const SLOTS_PER_MEMBER_MAX: usize = 8;
/// Index entries for every four keys: in an object that was parsed, and in one that has been growing.
const TIGHT: usize = 5;
const ROOMY: usize = 7;

#[derive(Clone, Debug)]
pub(super) struct Large {
    rope: Rope,
    index: Option<Arc<KeyIndex>>,
    /// Always 0 for an array.
    tombstones: u32,
    is_object: bool,
}

impl Large {
    /// Builds the container with which canonical `text` starts, and returns the length of its text.
    pub fn build(text: &[u8]) -> (Self, usize) {
        let (is_object, mut packer, mut at) = (text[0] == b'{', Packer::default(), 0);
        while !matches!(text[at], b']' | b'}') {
            let member = &text[at + 1..];
            let (label, rest) = member.split_at(text::label_len(member, is_object));
            // Searching only a prefix for the end of a container keeps the work linear.
            let searched = match text::is_container(rest) {
                true => &rest[..rest.len().min(TEXT_BYTES_MAX)],
                false => rest,
            };
            let len = if let Some(len) = text::value_len(searched) {
                packer.push_text(label, &rest[..len]);
                len
            } else {
                let (child, len) = Self::build(rest);
                packer.push(label, Json::from_large(child));
                len
            };
            at += 1 + label.len() + len;
        }
        let mut large = Self {
            rope: packer.finish(),
            index: None,
            tombstones: 0,
            is_object,
        };
        if is_object {
            large.rebuild(TIGHT);
        }
        (large, at + 1)
    }

    #[inline]
    pub fn is_object(&self) -> bool {
        self.is_object
    }

    pub fn len(&self) -> usize {
        self.rope.slots() - self.tombstones as usize
    }

    /// The byte after the last member stands for the closing bracket.
    #[inline]
    pub fn text_len(&self) -> usize {
        1 + (self.rope.text_bytes() - self.tombstones as usize).max(1)
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        let index = self.index.as_ref();
        self.rope.heap_bytes()
            + index.map_or(0, |it| arc_heap_bytes::<KeyIndex>() + it.heap_bytes())
    }

    /// Whether the next new key makes the object rebuild its index.
    pub fn is_index_full(&self) -> bool {
        (self.index.as_ref()).is_some_and(|it| self.rope.slots() >= it.slots_max())
    }

    pub fn get(&self, step: Step<'_>) -> Option<JsonRef<'_>> {
        self.find(step).map(|(_, value)| value)
    }

    pub fn slots_from(&self, slot: usize) -> Slots<'_> {
        self.rope.slots_from(slot)
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let [open, close] = *if self.is_object { b"{}" } else { b"[]" };
        out.push(open);
        self.rope.write(self.tombstones > 0, out);
        if self.len() > 0 {
            out.pop();
        }
        out.push(close);
    }

    /// Changes the value of a member that exists.
    pub fn update(&mut self, step: Step<'_>, change: impl FnOnce(&mut Json)) {
        let slot = match step {
            Step::Index(index) => index,
            Step::Key(_) => self.find(step).expect("the location exists").0,
        };
        self.rope.update(slot, self.is_object, change);
        self.index_if_needed();
    }

    pub fn edit(&mut self, edit: &Edit<'_>) {
        match *edit {
            Edit::Elements(ref range, values) => self.rope.splice(range.clone(), |packer| {
                values.iter().for_each(|it| packer.push(&[], it.clone()));
            }),
            Edit::Member(key, value) => match (self.find(Step::Key(key)), value) {
                (Some((slot, _)), Some(value)) => self.put(slot..slot + 1, key, value),
                (Some((slot, _)), None) => self.remove(key, slot),
                (None, Some(value)) => self.append(key, value),
                (None, None) => {}
            },
        }
        self.index_if_needed();
    }

    /// See [`Json::defrag_window`].
    pub fn defrag_window(&mut self, start: usize, window: &Range<usize>, mover: &mut Mover<'_>) {
        self.rope.defrag_window(start, window, mover);
        let start = start + self.rope.heap_bytes();
        let index = self.index.as_mut();
        if let Some(index) = index.and_then(|it| enter(it, window.contains(&start), mover)) {
            index.defrag_window(start, window, mover);
        }
    }

    /// The slot and value of a member.
    fn find(&self, step: Step<'_>) -> Option<(usize, JsonRef<'_>)> {
        let key = match step {
            Step::Index(slot) if !self.is_object => {
                return Some((slot, self.rope.get(slot)?.member(false)?.1));
            }
            Step::Key(key) if self.is_object => key,
            _ => return None,
        };
        let confirm = |slot, member: Option<(&[u8], _)>| {
            let (_, value) = member.filter(|(label, _)| text::key_of(label) == key)?;
            Some((slot, value))
        };
        match &self.index {
            Some(index) => index.find(key, |slot| confirm(slot, self.rope.get(slot)?.member(true))),
            None => (self.slots_from(0).enumerate())
                .find_map(|(slot, contents)| confirm(slot, contents.member(true))),
        }
    }

    fn put(&mut self, slots: Range<usize>, key: &[u8], value: &Json) {
        let label = text::label_of(key);
        (self.rope).splice(slots, |packer| packer.push(&label, value.clone()));
    }

    fn append(&mut self, key: &[u8], value: &Json) {
        let (slot, is_full) = (self.rope.slots(), self.is_index_full());
        self.put(slot..slot, key, value);
        match &mut self.index {
            _ if is_full => self.rebuild(ROOMY),
            Some(index) => own(index).insert(key, slot),
            None => {}
        }
    }

    fn remove(&mut self, key: &[u8], slot: usize) {
        self.rope.splice(slot..slot + 1, Packer::push_tombstone);
        self.tombstones += 1;
        if self.rope.slots() > self.len() * SLOTS_PER_MEMBER_MAX {
            self.rebuild(TIGHT);
        } else if let Some(index) = &mut self.index {
            own(index).remove(key, slot);
        }
    }

    fn needs_index(&self) -> bool {
        self.is_object
            && self.len() > UNINDEXED_MEMBERS_MAX
            && self.text_len() > UNINDEXED_BYTES_MAX
    }

    fn index_if_needed(&mut self) {
        if self.index.is_none() && self.needs_index() {
            self.rebuild(ROOMY);
        }
    }

    /// Drops an object's tombstones and indexes its keys again.
    fn rebuild(&mut self, entries_per_four_keys: usize) {
        if std::mem::take(&mut self.tombstones) > 0 {
            let mut packer = Packer::default();
            self.slots_from(0).for_each(|slot| packer.push_live(slot));
            self.rope = packer.finish();
        }
        self.index = self.needs_index().then(|| {
            let mut index = KeyIndex::with_capacity(self.len() * entries_per_four_keys / 4 + 16);
            let members = self.slots_from(0).filter_map(|slot| slot.member(true));
            for (slot, (label, _)) in members.enumerate() {
                index.insert(text::key_of(label), slot);
            }
            Arc::new(index)
        });
    }
}
