//! The members of a large container: a sequence of slots in a counted, copy-on-write B-tree.
//!
//! A leaf is either a run of small members as text, each followed by [`END`], or one large member.
//! A slot with no text is a tombstone, which keeps the later slots of an object in place.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{arc_heap_bytes, enter, text, text_heap_bytes, Json, JsonRef, Node, TEXT_BYTES_MAX};
use crate::memory::allocation_bytes;
use crate::sharing::own;
use crate::Mover;

/// Canonical text never contains it, so slots are found without parsing.
const END: u8 = b'\n';
/// With its reference counts, a full run fills an allocation of 2 KiB.
const RUN_BYTES_MAX: usize = 2032;
const CHILDREN_MAX: usize = 32;
/// A search in a run counts the slots in this many bytes at once.
const SKIPPED_BYTES: usize = 128;

/// A subtree and its totals.
#[derive(Clone, Debug, Default)]
pub(super) struct Rope {
    part: Part,
    slots: u32,
    /// The text of the slots, and one byte after each.
    text_bytes: u32,
    heap_bytes: usize,
}

#[derive(Clone, Debug, Default)]
enum Part {
    #[default]
    Empty,
    Run(Arc<[u8]>),
    Member(Arc<Member>),
    Branch(Arc<Vec<Rope>>),
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    /// `"key":`, or empty in an array.
    label: Box<[u8]>,
    value: Json,
}

/// Adjacent subtrees of the same height.
type Ropes = SmallVec<[Rope; 2]>;

/// The contents of a slot.
#[derive(Clone, Copy)]
pub(super) enum Slot<'a> {
    Text(&'a [u8]),
    Large(&'a Member),
}

impl<'a> Slot<'a> {
    /// Its label and value; `None` for a tombstone.
    #[inline]
    pub fn member(self, is_object: bool) -> Option<(&'a [u8], JsonRef<'a>)> {
        match self {
            Slot::Text([]) => None,
            Slot::Text(text) => {
                let (label, value) = text.split_at(text::label_len(text, is_object));
                Some((label, JsonRef::of_text(value)))
            }
            Slot::Large(member) => Some((&member.label, member.value.root())),
        }
    }
}

impl Rope {
    pub fn slots(&self) -> usize {
        self.slots as usize
    }

    pub fn text_bytes(&self) -> usize {
        self.text_bytes as usize
    }

    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    pub fn get(&self, slot: usize) -> Option<Slot<'_>> {
        self.slots_from(slot).next()
    }

    pub fn slots_from(&self, next: usize) -> Slots<'_> {
        let (rope, run) = (self, &[][..]);
        Slots { rope, run, next }
    }

    /// Appends the members, each followed by a comma.
    pub fn write(&self, has_tombstones: bool, out: &mut Vec<u8>) {
        match &self.part {
            Part::Empty => {}
            Part::Run(run) if has_tombstones => {
                for text in run.split(|byte| *byte == END).filter(|it| !it.is_empty()) {
                    out.extend_from_slice(text);
                    out.push(b',');
                }
            }
            Part::Run(run) => out.extend(run.iter().map(|&it| if it == END { b',' } else { it })),
            Part::Member(member) => {
                out.extend_from_slice(&member.label);
                member.value.root().write(out);
                out.push(b',');
            }
            Part::Branch(children) => children.iter().for_each(|it| it.write(has_tombstones, out)),
        }
    }

    /// Replaces a range of slots with those that `insert` adds.
    pub fn splice(&mut self, range: Range<usize>, insert: impl FnOnce(&mut Packer)) {
        assert!(range.start <= range.end && range.end <= self.slots());
        let mut insert = Some(insert);
        self.rework(range, |_, packer| {
            if let Some(insert) = insert.take() {
                insert(packer);
            }
        });
    }

    /// Changes the value in a slot, which must not be a tombstone.
    pub fn update(&mut self, slot: usize, is_object: bool, change: impl FnOnce(&mut Json)) {
        assert!(slot < self.slots());
        let mut change = Some(change);
        self.rework(slot..slot + 1, |removed, packer| {
            let change = change.take().expect("a slot is stored in one leaf");
            match removed {
                Removed::Text(text) => {
                    let (label, value) = text.split_at(text::label_len(text, is_object));
                    let mut value = Json::from_text(&value[..value.len() - 1]);
                    change(&mut value);
                    packer.push(label, value);
                }
                Removed::Large(member) => {
                    let Member { label, mut value } = Arc::unwrap_or_clone(member);
                    change(&mut value);
                    packer.push(&label, value);
                }
            }
        });
    }

    /// See [`Json::defrag_window`].
    pub fn defrag_window(&mut self, mut start: usize, window: &Range<usize>, mover: &mut Mover) {
        let is_due = window.contains(&start);
        match &mut self.part {
            Part::Run(run) if is_due => mover.arc_slice(run),
            Part::Empty | Part::Run(_) => {}
            Part::Member(member) => {
                if let Some(member) = enter(member, is_due, mover) {
                    if is_due {
                        mover.slice(&mut member.label);
                    }
                    member.value.defrag_window(start, window, mover);
                }
            }
            Part::Branch(children) => {
                let Some(children) = enter(children, is_due, mover) else {
                    return;
                };
                if is_due {
                    mover.vec(children);
                }
                for child in children {
                    if start < window.end && start + child.heap_bytes > window.start {
                        child.defrag_window(start, window, mover);
                    }
                    start += child.heap_bytes;
                }
            }
        }
    }

    /// Removes a range of slots. `replace` is called in their place for the first leaf that had some,
    /// and again for the last one.
    fn rework(&mut self, range: Range<usize>, mut replace: impl FnMut(Removed, &mut Packer)) {
        let mut ropes = Ropes::new();
        std::mem::take(self).rework_into(range, &mut replace, &mut ropes);
        *self = Self::join(ropes);
    }

    /// Appends the subtrees that replace this one to `out`.
    fn rework_into(
        self,
        range: Range<usize>,
        replace: &mut dyn FnMut(Removed, &mut Packer),
        out: &mut Ropes,
    ) {
        let Part::Branch(mut branch) = self.part else {
            let mut packer = Packer::default();
            self.rework_leaf(range, replace, &mut packer);
            return out.extend(packer.into_leaves());
        };
        let children = own(&mut branch);
        let (first, start) = locate(children, range.start);
        let (last, end) = match range.len() {
            0 | 1 => (first, start + range.len()),
            _ => {
                let (last, slot) = locate(children, range.end - 1);
                (last, slot + 1)
            }
        };
        let mut new = Ropes::new();
        let child = std::mem::take(&mut children[first]);
        if first == last {
            child.rework_into(start..end, replace, &mut new);
        } else {
            let rest = start..child.slots();
            child.rework_into(rest, replace, &mut new);
            std::mem::take(&mut children[last]).rework_into(0..end, replace, &mut new);
        }
        let count = new.len();
        children.splice(first..=last, new);
        merge_runs(children, first + count);
        merge_runs(children, first);
        match children.len() {
            0 => {}
            1..=CHILDREN_MAX => out.push(Self::branch(branch)),
            _ => Self::group(std::mem::take(children), out),
        }
    }

    fn rework_leaf(
        self,
        range: Range<usize>,
        replace: &mut dyn FnMut(Removed, &mut Packer),
        packer: &mut Packer,
    ) {
        match self.part {
            Part::Run(run) => {
                let start = offset(&run, range.start);
                let end = start + offset(&run[start..], range.len());
                packer.run.reserve(run.len() + SKIPPED_BYTES);
                packer.push_run(&run[..start]);
                replace(Removed::Text(&run[start..end]), packer);
                packer.push_run(&run[end..]);
            }
            Part::Member(member) if !range.is_empty() => replace(Removed::Large(member), packer),
            Part::Member(_) if range.start == 0 => {
                replace(Removed::Text(&[]), packer);
                packer.push_leaf(self);
            }
            Part::Member(_) => {
                packer.push_leaf(self);
                replace(Removed::Text(&[]), packer);
            }
            Part::Empty | Part::Branch(_) => replace(Removed::Text(&[]), packer),
        }
    }

    /// Joins adjacent subtrees into one tree.
    fn join(mut ropes: Ropes) -> Self {
        while ropes.len() > 1 {
            Self::group(std::mem::take(&mut ropes).into_vec(), &mut ropes);
        }
        let mut root = ropes.pop().unwrap_or_default();
        while let Part::Branch(children) = &root.part {
            let [only] = &children[..] else { break };
            root = only.clone();
        }
        root
    }

    /// Divides subtrees evenly among as few branches as possible.
    fn group(children: Vec<Rope>, out: &mut Ropes) {
        let each = (children.len()).div_ceil(children.len().div_ceil(CHILDREN_MAX));
        let mut children = children.into_iter();
        while children.len() > 0 {
            let mut group = Vec::with_capacity(each.min(children.len()));
            group.extend(children.by_ref().take(each));
            out.push(Self::branch(Arc::new(group)));
        }
    }

    fn branch(children: Arc<Vec<Rope>>) -> Self {
        let table_bytes = allocation_bytes(children.capacity() * size_of::<Rope>());
        let mut rope = Self {
            heap_bytes: arc_heap_bytes::<Vec<Rope>>() + table_bytes,
            ..Self::default()
        };
        for child in children.iter() {
            rope.slots += child.slots;
            rope.text_bytes += child.text_bytes;
            rope.heap_bytes += child.heap_bytes;
        }
        rope.part = Part::Branch(children);
        rope
    }

    fn run(run: &[u8]) -> Self {
        Self {
            slots: memchr::memchr_iter(END, run).count() as u32,
            text_bytes: run.len() as u32,
            heap_bytes: text_heap_bytes(run),
            part: Part::Run(run.into()),
        }
    }

    fn member(label: &[u8], value: Json) -> Self {
        let own_bytes = arc_heap_bytes::<Member>() + allocation_bytes(label.len());
        Self {
            slots: 1,
            text_bytes: (label.len() + value.root().text_len() + 1) as u32,
            heap_bytes: own_bytes + value.heap_bytes(),
            part: Part::Member(Arc::new(Member {
                label: label.into(),
                value,
            })),
        }
    }
}

/// What [`Rope::rework`] has taken out of a leaf.
enum Removed<'a> {
    /// Whole slots of a run.
    Text(&'a [u8]),
    Large(Arc<Member>),
}

/// Packs a sequence of slots into leaves.
#[derive(Default)]
pub(super) struct Packer {
    leaves: Ropes,
    run: Vec<u8>,
}

impl Packer {
    pub fn push(&mut self, label: &[u8], value: Json) {
        match &value.0 {
            Node::Text(text) if label.len() + text.len() <= TEXT_BYTES_MAX => {
                self.push_text(label, text);
            }
            _ => self.push_leaf(Rope::member(label, value)),
        }
    }

    /// Like [`Packer::push`], for a value's canonical text.
    pub fn push_text(&mut self, label: &[u8], value: &[u8]) {
        if label.len() + value.len() > TEXT_BYTES_MAX {
            return self.push_leaf(Rope::member(label, Json::from_text(value)));
        }
        if self.run.len() + label.len() + value.len() >= RUN_BYTES_MAX {
            self.end_run();
        }
        self.run.extend_from_slice(label);
        self.run.extend_from_slice(value);
        self.run.push(END);
    }

    pub fn push_tombstone(&mut self) {
        self.push_text(&[], &[]);
    }

    /// Copies a slot, unless it is a tombstone.
    pub fn push_live(&mut self, slot: Slot<'_>) {
        match slot {
            Slot::Text([]) => {}
            Slot::Text(text) => self.push_text(&[], text),
            Slot::Large(member) => self.push(&member.label, member.value.clone()),
        }
    }

    pub fn finish(self) -> Rope {
        Rope::join(self.into_leaves())
    }

    /// Adds part of a run.
    fn push_run(&mut self, slots: &[u8]) {
        if self.run.len() + slots.len() > RUN_BYTES_MAX {
            self.end_run();
        }
        self.run.extend_from_slice(slots);
    }

    fn push_leaf(&mut self, leaf: Rope) {
        self.end_run();
        self.leaves.push(leaf);
    }

    fn end_run(&mut self) {
        if !self.run.is_empty() {
            self.leaves.push(Rope::run(&self.run));
            self.run.clear();
        }
    }

    fn into_leaves(mut self) -> Ropes {
        self.end_run();
        self.leaves
    }
}

/// Iterates over the slots in order, descending from the root once per leaf.
pub(super) struct Slots<'a> {
    rope: &'a Rope,
    /// The unread part of the current run.
    run: &'a [u8],
    next: usize,
}

impl<'a> Iterator for Slots<'a> {
    type Item = Slot<'a>;

    #[inline]
    fn next(&mut self) -> Option<Slot<'a>> {
        let (mut rope, mut slot) = (self.rope, self.next);
        self.next = (slot < rope.slots()).then_some(slot + 1)?;
        while self.run.is_empty() {
            match &rope.part {
                Part::Empty => return None,
                Part::Run(run) => self.run = &run[offset(run, slot)..],
                Part::Member(member) => return Some(Slot::Large(member)),
                Part::Branch(children) => {
                    let child;
                    (child, slot) = locate(children, slot);
                    rope = &children[child];
                }
            }
        }
        let text = &self.run[..memchr::memchr(END, self.run)?];
        self.run = &self.run[text.len() + 1..];
        Some(Slot::Text(text))
    }
}

/// The child that holds a slot, and the slot's number within it. The end belongs to the last child.
#[inline]
fn locate(children: &[Rope], mut slot: usize) -> (usize, usize) {
    let mut number = 0;
    while number + 1 < children.len() && slot >= children[number].slots() {
        slot -= children[number].slots();
        number += 1;
    }
    (number, slot)
}

/// Where a slot of a run starts; its length for the slot after the last.
fn offset(run: &[u8], mut slot: usize) -> usize {
    for (number, block) in run.chunks(SKIPPED_BYTES).enumerate() {
        let ends = memchr::memchr_iter(END, block).count();
        if slot <= ends {
            let end = memchr::memchr_iter(END, block).take(slot).last();
            return number * SKIPPED_BYTES + end.map_or(0, |end| end + 1);
        }
        slot -= ends;
    }
    run.len()
}

/// Joins `children[second]` with the child before it, if they are runs that fit into one.
fn merge_runs(children: &mut Vec<Rope>, second: usize) {
    let Some([a, b]) = (second.checked_sub(1)).and_then(|first| children.get(first..=second))
    else {
        return;
    };
    if let (Part::Run(a), Part::Run(b)) = (&a.part, &b.part) {
        if a.len() + b.len() <= RUN_BYTES_MAX {
            children[second - 1] = Rope::run(&[&a[..], &b[..]].concat());
            children.remove(second);
        }
    }
}
