//! Defragmentation: moves data out of the allocator's sparsely used slabs, so that they can be freed. Does not decide
//! when to run.
//!
//! A move allocates a block of the same size, copies, and frees the old block. Contents, order, capacities and access bits stay as they are,
//! so a replica may do it at any time, and a running snapshot, digest or scan does not notice. Parts that are shared with a reader or a
//! snapshot are left in place.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashTable;

use super::sharing::ARC_BYTES;
use super::table::Side;
use super::{Databases, Value};

/// The largest size class that jemalloc keeps in slabs. Larger blocks have pages of their own, and gain nothing by a move.
const SLAB_BLOCK_BYTES_MAX: usize = 14 << 10;
/// Copying this many bytes takes about as long as examining one block.
const BYTES_PER_WORK: usize = 1024;

/// What the allocator knows about its slabs.
pub trait SlabUsage {
    /// Whether moving this block helps to empty its slab.
    ///
    /// # Safety
    /// `address` must point into a live block of the global allocator of at most 14 KiB.
    unsafe fn is_sparse(&self, address: *const u8) -> bool;
}

/// What a [`Mover`] has done. Hits and misses mean what they do in Redis' INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveCounts {
    /// Blocks that were moved.
    pub hits: u64,
    /// Blocks that were examined and left in place.
    pub misses: u64,
    /// Keys with at least one moved block, and keys with none.
    pub key_hits: u64,
    pub key_misses: u64,
    pub moved_bytes: u64,
}

/// Where a pass over the databases of a group continues. Writes between two steps can make it skip or repeat some data, which is harmless.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefragCursor {
    database: usize,
    side: Side,
    /// A hash in the current segment.
    hash: u64,
    /// The number of keys in that segment that are done.
    keys: usize,
    /// The number of items in the next key's value that are done; see [`Mover::each`].
    items: usize,
    /// Whether any block of that key was moved.
    is_key_hit: bool,
}

impl Databases {
    /// Defragments one segment of a key table with its keys, or as much of it as one step of `mover` allows. Returns false, and rewinds
    /// the cursor, when the last database is done.
    pub fn defrag_step(&mut self, cursor: &mut DefragCursor, mover: &mut Mover<'_>) -> bool {
        if cursor.database >= self.in_use().len() {
            *cursor = DefragCursor::default();
            return false;
        }
        let table = &mut self.keyspace_mut(cursor.database as u16).table;
        mover.work_left = mover.step_work;
        let mut next = None;
        if let Some(segment) = table.segment_for(cursor.side, cursor.hash) {
            next = segment.end(cursor.hash);
            segment.expect_entries();
            for entry in segment.entries_mut().skip(cursor.keys) {
                let hits = mover.counts.hits;
                mover.begin_value(cursor.items);
                entry.defrag(mover);
                cursor.is_key_hit |= mover.counts.hits > hits;
                if mover.is_interrupted {
                    cursor.items += mover.items_done;
                    return true;
                }
                match std::mem::take(&mut cursor.is_key_hit) {
                    true => mover.counts.key_hits += 1,
                    false => mover.counts.key_misses += 1,
                }
                (cursor.keys, cursor.items) = (cursor.keys + 1, 0);
                if mover.work_left == 0 {
                    return true;
                }
            }
        }
        table.defrag_segment(cursor.side, cursor.hash, mover);
        let has_child = table.segment_for(Side::Child, 0).is_some();
        let (database, side) = match (next, cursor.side) {
            (Some(_), side) => (cursor.database, side),
            (None, Side::Parent) if has_child => (cursor.database, Side::Child),
            (None, _) => (cursor.database + 1, Side::Parent),
        };
        *cursor = DefragCursor {
            database,
            side,
            hash: next.unwrap_or(0),
            ..DefragCursor::default()
        };
        true
    }
}

impl Value {
    pub(super) fn defrag(&mut self, mover: &mut Mover<'_>) {
        of_container!(Value, self, container => container.defrag(mover),
            Value::Str(bytes) => mover.vec(bytes),
            Value::ZeroCopy(bytes) => mover.boxed(bytes),
            Value::Compressed(string) => string.defrag(mover),
            Value::Shared(shared) => {
                if let Some(value) = mover.arc(shared) {
                    value.defrag(mover);
                }
            },
        )
    }
}

/// Moves the blocks passed to it if their slabs are sparse, and bounds the work of one step.
///
/// The thread's allocator cache must be off while it is used: a cached block would be handed out again by the next move.
pub struct Mover<'a> {
    slabs: &'a dyn SlabUsage,
    pub counts: MoveCounts,
    step_work: usize,
    work_left: usize,
    /// Items of the current value that earlier steps have done, and that [`Mover::each`] has not passed yet.
    items_to_skip: usize,
    items_done: usize,
    /// The step has ended within the current value.
    is_interrupted: bool,
}

impl<'a> Mover<'a> {
    /// One step examines about `step_work` blocks at most.
    pub fn new(slabs: &'a dyn SlabUsage, step_work: usize) -> Self {
        Self {
            slabs,
            counts: MoveCounts::default(),
            step_work,
            work_left: 0,
            items_to_skip: 0,
            items_done: 0,
            is_interrupted: false,
        }
    }

    fn begin_value(&mut self, items_to_skip: usize) {
        (self.items_to_skip, self.items_done) = (items_to_skip, 0);
        self.is_interrupted = false;
    }

    /// Visits items `0..len` of a large value. The items of all calls for one value form one sequence: a step may end between any two,
    /// and the next step skips those that are done. `visit` must not call this again.
    pub(crate) fn each(&mut self, len: usize, mut visit: impl FnMut(&mut Self, usize)) {
        let skipped = self.items_to_skip.min(len);
        self.items_to_skip -= skipped;
        for index in skipped..len {
            if self.work_left == 0 && self.items_done > 0 {
                self.is_interrupted = true;
                return;
            }
            let before = self.work_left;
            visit(self, index);
            // An item without a block to examine takes time too.
            self.work_left = self.work_left.min(before.saturating_sub(1));
            self.items_done += 1;
        }
    }

    /// Decides whether to move a block. If it returns true, the caller must move it.
    ///
    /// # Safety
    /// Unless `bytes` is 0, `address` must point into a live block of the global allocator of that size.
    pub(crate) unsafe fn should_move<T>(&mut self, address: *const T, bytes: usize) -> bool {
        if bytes == 0 || bytes > SLAB_BLOCK_BYTES_MAX {
            return false;
        }
        self.work_left = self.work_left.saturating_sub(1);
        if !self.slabs.is_sparse(address.cast()) {
            self.counts.misses += 1;
            return false;
        }
        self.work_left = self.work_left.saturating_sub(bytes / BYTES_PER_WORK);
        self.counts.hits += 1;
        self.counts.moved_bytes += bytes as u64;
        true
    }

    pub(crate) fn boxed<T>(&mut self, boxed: &mut Box<T>) {
        // SAFETY: a box points to its block. The old box is read once and overwritten; a failed
        // allocation aborts and does not unwind.
        unsafe {
            if self.should_move(&raw const **boxed, size_of::<T>()) {
                let old = std::ptr::read(boxed);
                std::ptr::write(boxed, Box::new(*old));
            }
        }
    }

    pub(crate) fn slice<T: Copy>(&mut self, slice: &mut Box<[T]>) {
        // SAFETY: a box points to its block.
        if unsafe { self.should_move(slice.as_ptr(), size_of_val(&**slice)) } {
            *slice = Box::from(&**slice);
        }
    }

    pub(crate) fn vec<T>(&mut self, vec: &mut Vec<T>) {
        // SAFETY: a vector with a capacity points to its block.
        if unsafe { self.should_move(vec.as_ptr(), vec.capacity() * size_of::<T>()) } {
            let mut moved = Vec::with_capacity(vec.capacity());
            moved.append(vec);
            *vec = moved;
        }
    }

    pub(crate) fn deque<T>(&mut self, deque: &mut VecDeque<T>) {
        let bytes = deque.capacity() * size_of::<T>();
        // SAFETY: a reference to an element points into the block.
        if (deque.front()).is_some_and(|front| unsafe { self.should_move(front, bytes) }) {
            let mut moved = VecDeque::with_capacity(deque.capacity());
            moved.append(deque);
            *deque = moved;
        }
    }

    pub(crate) fn hash_table<T: Copy>(&mut self, table: &mut HashTable<T>) {
        let (first, bytes) = (table.iter().next(), table.allocation_size());
        // SAFETY: a reference to an element points into the block.
        if first.is_some_and(|first| unsafe { self.should_move(first, bytes) }) {
            // A clone has the same buckets.
            *table = table.clone();
        }
    }

    /// Returns the contents, so that their own blocks can be moved; `None` if they are shared.
    pub(crate) fn arc<'v, T>(&mut self, arc: &'v mut Arc<T>) -> Option<&'v mut T> {
        let contents: *const T = Arc::get_mut(arc)?;
        // SAFETY: `contents` points into the block. The old `Arc` is read once and overwritten, and nothing in between
        // unwinds, because it has a single owner.
        unsafe {
            if self.should_move(contents, ARC_BYTES + size_of::<T>()) {
                // Keep the old block allocated until the new one exists.
                let old_block = Arc::downgrade(arc);
                let contents = Arc::into_inner(std::ptr::read(arc)).unwrap_unchecked();
                std::ptr::write(arc, Arc::new(contents));
                drop(old_block);
            }
        }
        Arc::get_mut(arc)
    }

    pub(crate) fn arc_slice<T: Copy>(&mut self, arc: &mut Arc<[T]>) {
        let bytes = ARC_BYTES + size_of_val(&**arc);
        let is_own = !arc.is_empty() && Arc::strong_count(arc) == 1;
        // SAFETY: the pointer to the first element points into the block.
        if is_own && unsafe { self.should_move(arc.as_ptr(), bytes) } {
            *arc = Arc::from(&**arc);
        }
    }
}

#[cfg(test)]
mod tests;
