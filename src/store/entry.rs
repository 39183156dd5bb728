//! One key with its value in one allocation. The only place that knows the bytes of an entry.
//!
//! ```text
//! 0        1         3         8                                                                       (offset in bytes)
//! +--------+---------+---------+-------------+-----------------------+--------------+-------------+-----+-------+
//! | kind   | key len | access  | deadline    | int | *Value | len    | long key len | item flags  | key | bytes |
//! | +flags | u16     | 40 bits | u64, if any | i64 | 8      | u32    | u64, if any  | u64, if any |     |       |
//! +--------+---------+---------+-------------+-----------------------+--------------+-------------+-----+-------+
//! ```
//! A string of at most [`INLINE_MAX`] bytes lies behind its key; an integer takes eight bytes before the
//! key; everything else is a pointer to a boxed [`Value`]. The allocation is always a whole size class of
//! the allocator, so that a value may change in place while the class stays the same.

mod defrag;

use std::alloc::{alloc, dealloc, handle_alloc_error, Layout};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::access::AccessHistory;
use super::edited_str::PlacedStr;
use super::freeing::free_value;
use super::memory::allocation_bytes;
use super::prefetch::{prefetch, prefetch_range};
use super::value::{StrRef, Value, ValueRef};
use super::Timestamp;

/// Longest string kept beside its key; a longer one has a growable buffer of its own.
pub const INLINE_MAX: usize = 4096;

/// Of a string that lies beside its key, what [`KeyEntry::prefetch_further_lines`] brings.
const FURTHER_BYTES: usize = 4 * 64;

const KIND_MASK: u8 = 0b11;
const KIND_BYTES: u8 = 0;
const KIND_INT: u8 = 1;
const KIND_BOXED: u8 = 2;
/// The entry has a deadline.
const FLAG_DEADLINE: u8 = 0b100;
/// The string was edited in place: OBJECT ENCODING says `raw` whatever its length.
const FLAG_RAW: u8 = 0b1000;
/// A client of memcached's protocol keeps a number beside the string.
const FLAG_ITEM_FLAGS: u8 = 0b1_0000;
const ITEM_FLAGS_BYTES: usize = 8;
/// The length of the key does not fit into the header.
const FLAG_LONG_KEY: u8 = 0b10_0000;

const KEY_LEN_SHIFT: u32 = 8;
const ACCESS_SHIFT: u32 = 24;

const HEADER_BYTES: usize = 8;

/// What stands beside the value of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMarks {
    pub deadline: Option<Timestamp>,
    /// What memcached's protocol keeps with a string: the 32 bits that its clients choose, and above them [`ITEM_STALE`] and [`ITEM_WON`]. 0 with
    /// all others.
    pub item_flags: u64,
}

/// The item is out of date: who reads it may be asked to renew it.
pub const ITEM_STALE: u64 = 1 << 32;
/// Somebody has been asked to.
pub const ITEM_WON: u64 = 1 << 33;

impl KeyMarks {
    /// The same without one of those marks.
    #[must_use]
    pub fn without(self, mark: u64) -> Self {
        Self {
            item_flags: self.item_flags & !mark,
            ..self
        }
    }
}

impl From<Option<Timestamp>> for KeyMarks {
    #[inline(always)]
    fn from(deadline: Option<Timestamp>) -> Self {
        Self {
            deadline,
            item_flags: 0,
        }
    }
}

/// What an entry is made from.
pub enum KeyEntryContent<'a> {
    Int(i64),
    /// At most [`INLINE_MAX`] bytes.
    Bytes {
        bytes: &'a [u8],
        raw: bool,
    },
    Boxed(Box<Value>),
}

/// An owning, untagged pointer to one entry. `Copy` so that the table can hold it in an array: whoever
/// removes it from the table calls [`KeyEntry::free`], once.
#[derive(Clone, Copy)]
pub struct KeyEntry(NonNull<u8>);

// An entry has no ties to a thread: its bytes and its boxed value are plain owned data.
unsafe impl Send for KeyEntry {}

impl KeyEntry {
    pub fn new(
        key: &[u8],
        content: KeyEntryContent<'_>,
        KeyMarks {
            deadline,
            item_flags,
        }: KeyMarks,
        access: AccessHistory,
    ) -> KeyEntry {
        let (kind, body) = match &content {
            KeyEntryContent::Int(_) => (KIND_INT, 8),
            KeyEntryContent::Boxed(_) => (KIND_BOXED, 8),
            KeyEntryContent::Bytes { bytes, raw } => {
                assert!(bytes.len() <= INLINE_MAX);
                (
                    KIND_BYTES | if *raw { FLAG_RAW } else { 0 },
                    4 + bytes.len(),
                )
            }
        };
        let (short_key_len, long_key, long_key_bytes) = match u16::try_from(key.len()) {
            Ok(len) => (len, 0, 0),
            Err(_) => (0, FLAG_LONG_KEY, 8),
        };
        let flags = kind | long_key | optional_parts(deadline, item_flags);
        let deadline_bytes = if deadline.is_some() { 8 } else { 0 };
        let item_flags_bytes = if item_flags != 0 { ITEM_FLAGS_BYTES } else { 0 };
        let before_key = long_key_bytes + item_flags_bytes;
        let size = HEADER_BYTES + deadline_bytes + body + before_key + key.len();
        let layout = layout_for(size);
        // SAFETY: the layout has a size above 0; every write below stays within `size` bytes.
        unsafe {
            let Some(ptr) = NonNull::new(alloc(layout)) else {
                handle_alloc_error(layout)
            };
            let entry = KeyEntry(ptr);
            let base = ptr.as_ptr();
            let key_len = u64::from(short_key_len) << KEY_LEN_SHIFT;
            (base as *mut u64).write(u64::from(flags) | key_len | access.bits() << ACCESS_SHIFT);
            if let Some(Timestamp(at)) = deadline {
                (base.add(HEADER_BYTES) as *mut u64).write(at);
            }
            let body = base.add(HEADER_BYTES + deadline_bytes);
            let key_at = match content {
                KeyEntryContent::Int(value) => {
                    (body as *mut i64).write(value);
                    body.add(8)
                }
                KeyEntryContent::Boxed(value) => {
                    (body as *mut *mut Value).write(Box::into_raw(value));
                    body.add(8)
                }
                KeyEntryContent::Bytes { bytes, .. } => {
                    (body as *mut u32).write(bytes.len() as u32);
                    let to = body.add(4 + before_key + key.len());
                    to.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
                    body.add(4)
                }
            };
            if long_key != 0 {
                (key_at as *mut u64).write_unaligned(key.len() as u64);
            }
            let key_at = key_at.add(long_key_bytes);
            if item_flags != 0 {
                (key_at as *mut u64).write_unaligned(item_flags);
            }
            let key_at = key_at.add(item_flags_bytes);
            key_at.copy_from_nonoverlapping(key.as_ptr(), key.len());
            entry
        }
    }

    /// Frees the entry and its value; a large value goes on another thread. The pointer must not be used afterwards.
    ///
    /// # Safety
    /// The entry was made by [`KeyEntry::new`], is no longer reachable, and is freed once.
    pub unsafe fn free(self) {
        if self.kind() == KIND_BOXED {
            free_value(Box::from_raw(self.boxed_ptr()));
        }
        self.free_shell();
    }

    /// As [`KeyEntry::free`], all on this thread.
    ///
    /// # Safety
    /// As there.
    pub unsafe fn free_here(self) {
        drop(self.into_boxed());
    }

    /// Frees the entry and hands its boxed value out, if it has one.
    ///
    /// # Safety
    /// As [`KeyEntry::free`].
    pub unsafe fn into_boxed(self) -> Option<Box<Value>> {
        let value = (self.kind() == KIND_BOXED).then(|| Box::from_raw(self.boxed_ptr()));
        self.free_shell();
        value
    }

    unsafe fn free_shell(self) {
        dealloc(self.0.as_ptr(), layout_for(self.size()));
    }

    /// The first two cache lines of the entry, for prefetching.
    #[inline]
    pub fn lines(&self) -> (*const u8, *const u8) {
        let start = self.0.as_ptr();
        (start, start.wrapping_add(64))
    }

    #[inline]
    pub fn prefetch_lines(&self) {
        let (first, second) = self.lines();
        prefetch(first);
        prefetch(second);
    }

    /// The next ones, as many as a command may read that begins in front; whether there are any cannot be known before the first one has come.
    #[inline]
    pub fn prefetch_further_lines(&self) {
        prefetch_range(self.0.as_ptr().wrapping_add(2 * 64), FURTHER_BYTES);
    }

    /// Bytes of the allocation, without what a boxed value holds.
    #[inline]
    pub fn shell_bytes(&self) -> usize {
        allocation_bytes(self.size())
    }

    /// Bytes of everything the entry owns.
    #[inline]
    pub fn total_bytes(&self) -> usize {
        self.shell_bytes() + self.boxed().map_or(0, Value::total_bytes)
    }

    #[inline]
    fn word(&self) -> u64 {
        self.shared_word().load(Relaxed)
    }

    /// Several threads that read may leave their marks of use at a time.
    #[inline]
    fn shared_word(&self) -> &AtomicU64 {
        // SAFETY: the header is always there and aligned, and whoever writes to it otherwise is alone.
        unsafe { AtomicU64::from_ptr(self.0.as_ptr() as *mut u64) }
    }

    #[inline]
    fn kind(&self) -> u8 {
        self.word() as u8 & KIND_MASK
    }

    #[inline]
    fn has_deadline(&self) -> bool {
        self.word() as u8 & FLAG_DEADLINE != 0
    }

    pub fn is_raw(&self) -> bool {
        self.word() as u8 & FLAG_RAW != 0
    }

    /// The offset and the length of the key, from one read of the header.
    #[inline(always)]
    fn key_span(&self) -> (usize, usize) {
        let word = self.word();
        let len = match word as u8 & FLAG_LONG_KEY {
            0 => usize::from((word >> KEY_LEN_SHIFT) as u16),
            _ => self.long_key_len(),
        };
        (key_offset(word as u8), len)
    }

    #[cold]
    fn long_key_len(&self) -> usize {
        let at = key_offset(self.flags() & !(FLAG_LONG_KEY | FLAG_ITEM_FLAGS));
        // SAFETY: the flag says that the length follows the body.
        unsafe { (self.0.as_ptr().add(at) as *const u64).read_unaligned() as usize }
    }

    /// The offset of the first byte after the key.
    #[inline(always)]
    fn key_end(&self) -> usize {
        let (at, len) = self.key_span();
        at + len
    }

    /// The first byte, from which all places follow: whoever needs several asks for it once.
    #[inline(always)]
    fn flags(&self) -> u8 {
        self.word() as u8
    }

    #[inline]
    fn body_offset(&self) -> usize {
        body_offset(self.flags())
    }

    #[inline]
    fn key_offset(&self) -> usize {
        key_offset(self.flags())
    }

    /// What a client of memcached's protocol keeps beside the string; mostly 0.
    #[inline]
    pub fn item_flags(&self) -> u64 {
        if self.word() as u8 & FLAG_ITEM_FLAGS == 0 {
            return 0;
        }
        let at = self.key_offset() - ITEM_FLAGS_BYTES;
        // SAFETY: the flag says that they stand before the key.
        unsafe { (self.0.as_ptr().add(at) as *const u64).read_unaligned() }
    }

    /// What stands beside the value.
    pub fn marks(&self) -> KeyMarks {
        KeyMarks {
            deadline: self.deadline(),
            item_flags: self.item_flags(),
        }
    }

    /// The length of a string that lies behind its key.
    #[inline(always)]
    fn inline_len(&self, flags: u8) -> usize {
        debug_assert!(flags & KIND_MASK == KIND_BYTES);
        // SAFETY: an inline string has its length at the start of its body.
        unsafe { (self.0.as_ptr().add(body_offset(flags)) as *const u32).read() as usize }
    }

    #[inline]
    fn size(&self) -> usize {
        let flags = self.flags();
        let bytes = match flags & KIND_MASK {
            KIND_BYTES => self.inline_len(flags),
            _ => 0,
        };
        self.key_end() + bytes
    }

    /// The key. Its lifetime is the caller's promise that the entry stays in the table.
    #[inline]
    pub fn key<'a>(&self) -> &'a [u8] {
        let (at, len) = self.key_span();
        // SAFETY: the key lies within the allocation.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(at), len) }
    }

    #[inline]
    pub fn deadline(&self) -> Option<Timestamp> {
        // SAFETY: the flag says that the field is there.
        self.has_deadline()
            .then(|| unsafe { Timestamp((self.0.as_ptr().add(HEADER_BYTES) as *const u64).read()) })
    }

    /// Changes the deadline in place; false if the entry has no room for one or would keep a needless one.
    #[inline]
    pub fn set_deadline_in_place(&self, deadline: Option<Timestamp>) -> bool {
        match deadline {
            Some(Timestamp(at)) if self.has_deadline() => {
                // SAFETY: the flag says that the field is there.
                unsafe { (self.0.as_ptr().add(HEADER_BYTES) as *mut u64).write(at) };
                true
            }
            None => !self.has_deadline(),
            Some(_) => false,
        }
    }

    #[inline]
    pub fn access(&self) -> AccessHistory {
        AccessHistory::from_bits(self.word() >> ACCESS_SHIFT)
    }

    /// Not data: never part of a digest or a log entry, hence through a shared reference.
    #[inline]
    pub fn set_access(&self, access: AccessHistory) {
        let old = self.word();
        let new = old & ((1 << ACCESS_SHIFT) - 1) | access.bits() << ACCESS_SHIFT;
        // A hot key is used many times within a tick: its cache line stays clean then.
        if new != old {
            self.shared_word().store(new, Relaxed);
        }
    }

    #[inline]
    pub fn value<'a>(&self) -> ValueRef<'a> {
        match self.boxed() {
            Some(value) => value.as_value_ref(),
            None => ValueRef::Str(self.unboxed()),
        }
    }

    /// The value, if it is a string.
    #[inline(always)]
    pub fn string<'a>(&self) -> Option<StrRef<'a>> {
        match self.boxed().map(Value::as_value_ref) {
            None => Some(self.unboxed()),
            Some(ValueRef::Str(string)) => Some(string),
            Some(_) => None,
        }
    }

    /// The string that lies in the entry itself; only where nothing is boxed.
    #[inline(always)]
    fn unboxed<'a>(&self) -> StrRef<'a> {
        let flags = self.flags();
        // SAFETY: the kind tells what the body holds; lifetimes as in `key`.
        unsafe {
            if flags & KIND_MASK == KIND_INT {
                return StrRef::Int((self.0.as_ptr().add(body_offset(flags)) as *const i64).read());
            }
            let start = self.0.as_ptr().add(self.key_end());
            StrRef::Bytes(std::slice::from_raw_parts(start, self.inline_len(flags)))
        }
    }

    #[inline]
    fn boxed_ptr(&self) -> *mut Value {
        // SAFETY: callers have checked the kind.
        unsafe { (self.0.as_ptr().add(self.body_offset()) as *const *mut Value).read() }
    }

    #[inline]
    pub fn boxed<'a>(&self) -> Option<&'a Value> {
        // SAFETY: the kind says that the pointer is there; lifetime as in `key`.
        (self.kind() == KIND_BOXED).then(|| unsafe { &*self.boxed_ptr() })
    }

    /// The boxed value for change; the caller holds the keyspace exclusively.
    pub fn boxed_mut<'a>(&self) -> Option<&'a mut Value> {
        // SAFETY: as in `boxed`, with the keyspace borrowed mutably by the caller.
        (self.kind() == KIND_BOXED).then(|| unsafe { &mut *self.boxed_ptr() })
    }

    /// The string that lies behind the key, to be edited there; the caller holds the keyspace exclusively.
    #[inline]
    pub fn str_beside_key(&self) -> Option<PlacedStr> {
        let flags = self.flags();
        if flags & KIND_MASK != KIND_BYTES {
            return None;
        }
        let (at, len) = (self.key_end(), self.inline_len(flags));
        Some(PlacedStr {
            // SAFETY: the place lies within the allocation, or at its end.
            start: unsafe { self.0.add(at) },
            len,
            room: (allocation_bytes(at + len) - at).min(INLINE_MAX),
        })
    }

    /// Notes how long the string behind the key is now, where the allocation keeps its very class, and gives the place of its bytes. None, with nothing
    /// noted, otherwise. `has_room`: the allocation is known to have room for it.
    #[inline(always)]
    pub fn keep_str(&self, len: usize, raw: bool, has_room: bool) -> Option<NonNull<u8>> {
        let word = self.word();
        let (flags, base) = (word as u8, self.0.as_ptr());
        let old = self.inline_len(flags);
        let key_end = self.key_end();
        let is_same_class = len == old
            || has_room && len > old
            || allocation_bytes(key_end + len) == allocation_bytes(key_end + old);
        if !is_same_class {
            return None;
        }
        // SAFETY: an inline string has its length at the start of its body, and the header is always there.
        unsafe {
            (base.add(body_offset(flags)) as *mut u32).write(len as u32);
            // The whole word, and only when it changes: it is read again at once, and a processor must wait where it
            // has to put what it reads together from a write of one byte and what was there before.
            let raw = if raw { u64::from(FLAG_RAW) } else { 0 };
            let new = word & !u64::from(FLAG_RAW) | raw;
            if new != word {
                base.cast::<u64>().write(new);
            }
            Some(self.0.add(key_end))
        }
    }

    /// Overwrites an integer or inline string with another when the allocation has the very same class
    /// and what stands beside it needs no other room; false otherwise.
    #[inline(always)]
    pub fn overwrite_in_place(
        &self,
        content: &KeyEntryContent<'_>,
        KeyMarks {
            deadline,
            item_flags,
        }: KeyMarks,
    ) -> bool {
        let parts = self.word() as u8 & (FLAG_DEADLINE | FLAG_ITEM_FLAGS);
        if parts != optional_parts(deadline, item_flags) {
            return false;
        }
        let body = self.body_offset();
        match content {
            KeyEntryContent::Int(value) if self.kind() == KIND_INT => {
                // SAFETY: the body of an integer entry is eight bytes.
                unsafe { (self.0.as_ptr().add(body) as *mut i64).write(*value) };
            }
            KeyEntryContent::Bytes { bytes, raw } if self.kind() == KIND_BYTES => {
                let Some(place) = self.keep_str(bytes.len(), *raw, false) else {
                    return false;
                };
                // SAFETY: the same class means the same room; the new bytes come from elsewhere.
                unsafe { (place.as_ptr()).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
            }
            _ => return false,
        }
        if item_flags != 0 {
            let at = self.key_offset() - ITEM_FLAGS_BYTES;
            // SAFETY: the entry has room for them, as was seen above.
            unsafe { (self.0.as_ptr().add(at) as *mut u64).write_unaligned(item_flags) };
        }
        self.set_deadline_in_place(deadline)
    }
}

/// Where the body begins in an entry with these flags.
#[inline(always)]
fn body_offset(flags: u8) -> usize {
    // No branch: 8 where the flag is set. So it is below.
    HEADER_BYTES + usize::from((flags & FLAG_DEADLINE) << 1)
}

#[inline(always)]
fn key_offset(flags: u8) -> usize {
    let body = if flags & KIND_MASK == KIND_BYTES {
        4
    } else {
        8
    };
    let before_key = ((flags & FLAG_LONG_KEY) >> 2) + ((flags & FLAG_ITEM_FLAGS) >> 1);
    body_offset(flags) + body + usize::from(before_key)
}

/// The flags of the parts that an entry has only where they are needed.
#[inline(always)]
fn optional_parts(deadline: Option<Timestamp>, item_flags: u64) -> u8 {
    let deadline = if deadline.is_some() { FLAG_DEADLINE } else { 0 };
    deadline | if item_flags != 0 { FLAG_ITEM_FLAGS } else { 0 }
}

fn layout_for(size: usize) -> Layout {
    Layout::from_size_align(allocation_bytes(size), 8).expect("an entry is far below isize::MAX")
}
