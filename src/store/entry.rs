//! One key with its value in one allocation. No other module knows the layout of an entry.
//!
//! ```text
//! kind and flags: u8 | key length: u16 | access history: 40 bits | deadline: u64, if any
//! | integer: i64, or *Value, or string length: u32 | version: u32
//! | long key length: u64, if any | item flags: u64, if any | key | string
//! ```
//! A string of at most [`INLINE_MAX`] bytes is stored inline, after the key. An integer takes eight
//! bytes before the key, and any other value is a pointer to a boxed [`Value`]. The allocation is
//! always a whole size class of the allocator, so a value can change in place within its class.
//! A string that would waste much of its class is stored in two parts (`split.rs`).

mod defrag;
pub(crate) mod split;

use std::alloc::{alloc, dealloc, handle_alloc_error, Layout};
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::access::AccessHistory;
use super::freeing::free_value;
use super::memory::allocation_bytes;
use super::prefetch::{prefetch, prefetch_range};
use super::value::{StrRef, Value, ValueRef};
use super::Timestamp;

/// The longest string that is stored inline. A longer one has its own growable buffer.
pub const INLINE_MAX: usize = 4096;

/// How much of an inline string [`KeyEntry::prefetch_further_lines`] fetches.
const FURTHER_BYTES: usize = 4 * 64;

const KIND_MASK: u8 = 0b11;
const KIND_BYTES: u8 = 0;
const KIND_INT: u8 = 1;
const KIND_BOXED: u8 = 2;
const KIND_SPLIT: u8 = 3;
/// The entry has a deadline.
const FLAG_DEADLINE: u8 = 0b100;
/// The string was edited in place: OBJECT ENCODING says `raw` whatever its length.
const FLAG_RAW: u8 = 0b1000;
/// The entry has memcached item flags.
const FLAG_ITEM_FLAGS: u8 = 0b1_0000;
const ITEM_FLAGS_BYTES: usize = 8;
/// The length of the key does not fit into the header.
const FLAG_LONG_KEY: u8 = 0b10_0000;
/// A memcached client has read the value. Like the access history, this is not replicated.
const FLAG_FETCHED: u8 = 0b1000_0000;

const KEY_LEN_SHIFT: u32 = 8;
const ACCESS_SHIFT: u32 = 24;

const HEADER_BYTES: usize = 8;
const VERSION_BYTES: usize = 4;

/// The metadata of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyMarks {
    pub deadline: Option<Timestamp>,
    /// The 32 flag bits that a memcached client chose, with [`ITEM_STALE`] and [`ITEM_WON`] above
    /// them. 0 for all other keys.
    pub item_flags: u64,
    /// The version of the write that last changed the key (`keyspace/versions.rs`).
    pub version: u32,
}

/// The item is stale: a client that reads it may be asked to refresh it.
pub const ITEM_STALE: u64 = 1 << 32;
/// A client has been asked to refresh the item.
pub const ITEM_WON: u64 = 1 << 33;

impl KeyMarks {
    /// Clears [`ITEM_STALE`] or [`ITEM_WON`].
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
            version: 0,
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
    /// The result of [`split::parts_of`].
    Split([&'a [u8]; 2]),
    Boxed(Box<Value>),
}

/// Owns one entry, like a `Box`: references into the entry borrow from it, and every change except
/// that of the access history takes `&mut self`.
///
/// It has no destructor, which keeps drop checks out of the table's hot paths. The caller that
/// takes it out of the table calls [`KeyEntry::free`], or the entry leaks.
#[must_use]
pub struct KeyEntry(NonNull<u8>);

// SAFETY: the entry is the only owner of its allocation, which holds plain bytes and at most one
// `Box<Value>` or `Box<[u8]>`.
unsafe impl Send for KeyEntry where Value: Send {}

// SAFETY: the only write through `&self` is that of the header word, which is atomic, as are all
// reads of it. Concurrent writes differ only in the access bits and `FLAG_FETCHED`.
unsafe impl Sync for KeyEntry where Value: Sync {}

impl KeyEntry {
    pub fn new(
        key: &[u8],
        content: KeyEntryContent<'_>,
        KeyMarks {
            deadline,
            item_flags,
            version,
        }: KeyMarks,
        access: AccessHistory,
    ) -> KeyEntry {
        let (kind, body) = match &content {
            KeyEntryContent::Int(_) => (KIND_INT, 8),
            KeyEntryContent::Boxed(_) => (KIND_BOXED, 8),
            KeyEntryContent::Split([_, rest]) => (KIND_SPLIT, 8 + split::LENGTH_BYTES + rest.len()),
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
        let before_key = VERSION_BYTES + long_key_bytes + item_flags_bytes;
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
                KeyEntryContent::Split(parts) => {
                    split::write(body, body.add(8 + before_key + key.len()), parts);
                    body.add(8)
                }
                KeyEntryContent::Bytes { bytes, .. } => {
                    (body as *mut u32).write(bytes.len() as u32);
                    let to = body.add(4 + before_key + key.len());
                    to.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
                    body.add(4)
                }
            };
            (key_at as *mut u32).write(version);
            let key_at = key_at.add(VERSION_BYTES);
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

    /// Frees the entry and its value. A large value is freed on the background thread.
    pub fn free(self) {
        if let Some(value) = self.into_boxed() {
            free_value(value);
        }
    }

    /// Frees the entry and its value on this thread.
    pub fn free_here(self) {
        drop(self.into_boxed());
    }

    /// Frees the entry and returns its boxed value, if it has one.
    #[inline]
    pub fn into_boxed(self) -> Option<Box<Value>> {
        // SAFETY: the pointer came from `Box::into_raw`, and its only owner is consumed here.
        let value = self.boxed_ptr().map(|ptr| unsafe { Box::from_raw(ptr) });
        // SAFETY: the entry is freed next.
        drop(unsafe { self.take_block() });
        self.free_shell();
        value
    }

    /// Frees the allocation, but not a boxed value or the block of a split string.
    fn free_shell(self) {
        // SAFETY: `self` owns the allocation. In-place changes keep the size class, so this is the
        // layout that it was allocated with.
        unsafe { dealloc(self.0.as_ptr(), layout_for(self.size())) };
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

    /// Prefetches the lines after those, for a command that scans a string from its start. Whether
    /// the entry is that long is unknown until its first line has arrived.
    #[inline]
    pub fn prefetch_further_lines(&self) {
        prefetch_range(self.0.as_ptr().wrapping_add(2 * 64), FURTHER_BYTES);
    }

    /// Bytes of the entry, without what a boxed value holds.
    #[inline]
    pub fn shell_bytes(&self) -> usize {
        allocation_bytes(self.size()) + self.split().map_or(0, |it| it.parts()[0].len())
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

    /// The header word. Concurrent readers update the access history in it.
    #[inline]
    fn shared_word(&self) -> &AtomicU64 {
        // SAFETY: the header is initialized and aligned. Non-atomic writes to it take `&mut self`.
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
        // SAFETY: the flag says that the length follows the version.
        unsafe { (self.0.as_ptr().add(at) as *const u64).read_unaligned() as usize }
    }

    /// The offset of the first byte after the key.
    #[inline(always)]
    fn key_end(&self) -> usize {
        let (at, len) = self.key_span();
        at + len
    }

    /// The first byte, which determines all offsets. Read it once if you need several of them.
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

    /// See [`KeyMarks::item_flags`].
    #[inline]
    pub fn item_flags(&self) -> u64 {
        if self.word() as u8 & FLAG_ITEM_FLAGS == 0 {
            return 0;
        }
        let at = self.key_offset() - ITEM_FLAGS_BYTES;
        // SAFETY: the flag says that the item flags precede the key.
        unsafe { (self.0.as_ptr().add(at) as *const u64).read_unaligned() }
    }

    pub fn marks(&self) -> KeyMarks {
        KeyMarks {
            deadline: self.deadline(),
            item_flags: self.item_flags(),
            version: self.version(),
        }
    }

    #[inline(always)]
    fn version_ptr(&self) -> *mut u32 {
        let at = key_offset(self.flags() & !(FLAG_LONG_KEY | FLAG_ITEM_FLAGS)) - VERSION_BYTES;
        self.0.as_ptr().wrapping_add(at).cast()
    }

    #[inline(always)]
    pub fn version(&self) -> u32 {
        // SAFETY: every entry has an aligned version after its body.
        unsafe { self.version_ptr().read() }
    }

    #[inline(always)]
    pub fn set_version(&mut self, version: u32) {
        // SAFETY: as in `version`, and the entry is borrowed exclusively.
        unsafe { self.version_ptr().write(version) };
    }

    /// The length of an inline string.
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
            _ => (self.split()).map_or(0, |it| split::LENGTH_BYTES + it.parts()[1].len()),
        };
        self.key_end() + bytes
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        let (at, len) = self.key_span();
        // SAFETY: `new` wrote the key there, and it never changes.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(at), len) }
    }

    #[inline]
    pub fn deadline(&self) -> Option<Timestamp> {
        // SAFETY: the flag says that the field is there.
        let read = || unsafe { Timestamp(self.0.add(HEADER_BYTES).cast().read()) };
        self.has_deadline().then(read)
    }

    /// Changes the deadline in place. Returns false if the field would have to be added or removed.
    #[inline]
    pub fn set_deadline_in_place(&mut self, deadline: Option<Timestamp>) -> bool {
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

    /// Takes `&self` because reads call it: the history is in no digest or log entry. Of two
    /// concurrent updates one may be lost, which only affects the choice of eviction victims.
    #[inline]
    pub fn set_access(&self, access: AccessHistory) {
        let old = self.word();
        let new = old & ((1 << ACCESS_SHIFT) - 1) | access.bits() << ACCESS_SHIFT;
        // Skip a redundant store, so that the cache line of a hot key stays clean within a tick.
        if new != old {
            self.shared_word().store(new, Relaxed);
        }
    }

    #[inline]
    pub fn is_fetched(&self) -> bool {
        self.flags() & FLAG_FETCHED != 0
    }

    /// Takes `&self` like [`KeyEntry::set_access`].
    #[inline]
    pub fn set_fetched(&self, is_fetched: bool) {
        if self.is_fetched() != is_fetched {
            let word = self.word() ^ u64::from(FLAG_FETCHED);
            self.shared_word().store(word, Relaxed);
        }
    }

    #[inline]
    pub fn value(&self) -> ValueRef<'_> {
        match self.boxed() {
            Some(value) => value.as_value_ref(),
            None => ValueRef::Str(self.unboxed()),
        }
    }

    /// The value, if it is a string.
    #[inline(always)]
    pub fn string(&self) -> Option<StrRef<'_>> {
        match self.boxed().map(Value::as_value_ref) {
            None => Some(self.unboxed()),
            Some(ValueRef::Str(string)) => Some(string),
            Some(_) => None,
        }
    }

    /// What another entry with the same value is made from, unless that is boxed.
    pub fn unboxed_content(&self) -> Option<KeyEntryContent<'_>> {
        let raw = self.is_raw();
        match self.boxed().is_none().then(|| self.unboxed())? {
            StrRef::Int(value) => Some(KeyEntryContent::Int(value)),
            StrRef::Bytes(bytes) => Some(KeyEntryContent::Bytes { bytes, raw }),
            StrRef::Split(string) => Some(KeyEntryContent::Split(string.parts())),
            StrRef::Compressed(_) => None,
        }
    }

    /// The integer or string. The entry must not be boxed.
    #[inline(always)]
    fn unboxed(&self) -> StrRef<'_> {
        if let Some(string) = self.split() {
            return StrRef::Split(string);
        }
        let flags = self.flags();
        // SAFETY: the entry is neither boxed nor split, so its body is an integer or the length of the
        // initialized bytes after the key.
        unsafe {
            if flags & KIND_MASK == KIND_INT {
                return StrRef::Int((self.0.as_ptr().add(body_offset(flags)) as *const i64).read());
            }
            let start = self.0.as_ptr().add(self.key_end());
            StrRef::Bytes(std::slice::from_raw_parts(start, self.inline_len(flags)))
        }
    }

    #[inline]
    fn boxed_ptr(&self) -> Option<*mut Value> {
        // SAFETY: the body of a boxed entry is an aligned pointer.
        let read = || unsafe { self.0.add(self.body_offset()).cast::<*mut Value>().read() };
        (self.kind() == KIND_BOXED).then(read)
    }

    #[inline]
    pub fn boxed(&self) -> Option<&Value> {
        // SAFETY: the entry owns the value, and is borrowed for as long as the result.
        self.boxed_ptr().map(|ptr| unsafe { &*ptr })
    }

    #[inline]
    pub fn boxed_mut(&mut self) -> Option<&mut Value> {
        // SAFETY: the entry owns the value, and is borrowed exclusively for as long as the result.
        self.boxed_ptr().map(|ptr| unsafe { &mut *ptr })
    }

    /// Opens an inline string for editing in place.
    #[inline]
    pub fn inline_str(&mut self) -> Option<InlineStr<'_>> {
        let flags = self.flags();
        if flags & KIND_MASK != KIND_BYTES {
            return None;
        }
        let (at, len) = (self.key_end(), self.inline_len(flags));
        Some(InlineStr {
            // SAFETY: the offset is within the allocation, or at its end.
            start: unsafe { self.0.add(at) },
            len,
            capacity: (allocation_bytes(at + len) - at).min(INLINE_MAX),
            entry: self,
        })
    }

    /// Records a new length of the inline string and returns the address of its bytes. Returns
    /// `None`, and changes nothing, if that length belongs to another size class.
    ///
    /// # Safety
    /// The entry holds an inline string. On success, `len` bytes must be initialized before they
    /// are read. `has_room` may be true only if the allocation has room for them.
    #[inline(always)]
    unsafe fn set_inline_len(
        &mut self,
        len: usize,
        raw: bool,
        has_room: bool,
    ) -> Option<NonNull<u8>> {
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
        // SAFETY: an inline string has its length at the start of its body. `&mut self` excludes
        // atomic accesses to the header.
        unsafe {
            (base.add(body_offset(flags)) as *mut u32).write(len as u32);
            // Write the whole word, and only if it changes: it is read again at once, and a load
            // that spans a one-byte store defeats store forwarding.
            let raw = if raw { u64::from(FLAG_RAW) } else { 0 };
            let new = word & !u64::from(FLAG_RAW) | raw;
            if new != word {
                base.cast::<u64>().write(new);
            }
            Some(self.0.add(key_end))
        }
    }

    /// Overwrites an integer or unboxed string with another of the same kind. Returns false if that
    /// would change the size class, or the set of optional fields.
    #[inline(always)]
    pub fn overwrite_in_place(
        &mut self,
        content: &KeyEntryContent<'_>,
        KeyMarks {
            deadline,
            item_flags,
            version,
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
                // SAFETY: the kind was checked, and the bytes are written next.
                let Some(place) = (unsafe { self.set_inline_len(bytes.len(), *raw, false) }) else {
                    return false;
                };
                // SAFETY: the size class has room for them, and `&mut self` rules out overlap.
                unsafe { (place.as_ptr()).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
            }
            KeyEntryContent::Split(parts) if self.overwrite_split(*parts) => {}
            _ => return false,
        }
        if item_flags != 0 {
            let at = self.key_offset() - ITEM_FLAGS_BYTES;
            // SAFETY: the entry has this field, as checked above.
            unsafe { (self.0.as_ptr().add(at) as *mut u64).write_unaligned(item_flags) };
        }
        self.set_fetched(false);
        self.set_version(version);
        self.set_deadline_in_place(deadline)
    }
}

/// An inline string that is edited in place. The entry keeps its old length until
/// [`InlineStr::commit`].
pub(crate) struct InlineStr<'a> {
    entry: &'a mut KeyEntry,
    start: NonNull<u8>,
    /// This many bytes at `start` are initialized.
    len: usize,
    /// The allocation has room for this many bytes at `start`.
    capacity: usize,
}

impl InlineStr<'_> {
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: `len` bytes are initialized, and the entry is borrowed.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }

    #[inline]
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: `len` bytes are initialized, and the entry is borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Truncates, or extends with zeros. Returns false if there is no room.
    #[inline]
    pub fn resize(&mut self, len: usize) -> bool {
        if len > self.capacity {
            return false;
        }
        if len > self.len {
            // SAFETY: the range ends within the capacity.
            unsafe { self.start.add(self.len).write_bytes(0, len - self.len) };
        }
        self.len = len;
        true
    }

    /// Replaces `range` with `others`. Returns false if there is no room.
    #[inline]
    pub fn splice(&mut self, range: Range<usize>, others: &[u8]) -> bool {
        assert!(range.start <= range.end && range.end <= self.len);
        let len = self.len - range.len() + others.len();
        if len > self.capacity {
            return false;
        }
        // SAFETY: the old and the new end are within the capacity, and `&mut self` rules out
        // overlap with `others`.
        unsafe {
            let at = self.start.as_ptr().add(range.start);
            let tail = at.add(others.len());
            tail.copy_from(at.add(range.len()), self.len - range.end);
            at.copy_from_nonoverlapping(others.as_ptr(), others.len());
        }
        self.len = len;
        true
    }

    /// Stores the new length, and the encoding `raw`. Returns false if the string has shrunk out of
    /// its size class: the caller must then replace the entry.
    #[inline]
    pub fn commit(&mut self) -> bool {
        // SAFETY: the entry holds an inline string, and `len` bytes of it are initialized.
        unsafe { self.entry.set_inline_len(self.len, true, true).is_some() }
    }
}

/// Where the body begins in an entry with these flags.
#[inline(always)]
fn body_offset(flags: u8) -> usize {
    // Branch-free, like `key_offset`: the shifted flag is 8 if it is set.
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
    body_offset(flags) + body + VERSION_BYTES + usize::from(before_key)
}

/// The flags of the optional fields.
#[inline(always)]
fn optional_parts(deadline: Option<Timestamp>, item_flags: u64) -> u8 {
    let deadline = if deadline.is_some() { FLAG_DEADLINE } else { 0 };
    deadline | if item_flags != 0 { FLAG_ITEM_FLAGS } else { 0 }
}

fn layout_for(size: usize) -> Layout {
    Layout::from_size_align(allocation_bytes(size), 8).expect("an entry is far below isize::MAX")
}
