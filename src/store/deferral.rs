//! Expiry during a live import. Only the source may expire keys, so the import stores each expiry time a thousand years later. As on a
//! Redis replica, the source's commands still find a key whose time has passed, while clients do not, and see the true times.

use std::cell::Cell;

use crate::{Limits, Timestamp, Value, ValueRef};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reader {
    Client,
    Source,
}

thread_local! {
    /// On whose behalf this thread reads. Without one, it is the node, which sees what is stored.
    static READER: Cell<Option<Reader>> = const { Cell::new(None) };
}

/// Applies to this thread's reads until it is dropped.
#[must_use]
pub struct ReadScope {
    outer: Option<Reader>,
}

impl ReadScope {
    #[cold]
    fn enter(reader: impl FnOnce(Option<Reader>) -> Reader) -> Self {
        let outer = READER.get();
        READER.set(Some(reader(outer)));
        Self { outer }
    }
}

impl Drop for ReadScope {
    #[cold]
    fn drop(&mut self) {
        READER.set(self.outer);
    }
}

impl Limits {
    /// A thousand years.
    pub const DEFERRAL_MS: u64 = 31_556_952_000_000;

    /// Hides the keys and fields whose deferred expiry time has passed, unless a command of the source is running. Nothing may be
    /// written meanwhile.
    #[inline(always)]
    pub fn read_as_client(&self) -> Option<ReadScope> {
        (self.defers_expiry != 0).then(|| ReadScope::enter(|outer| outer.unwrap_or(Reader::Client)))
    }

    /// Shows them, also to the read commands that run meanwhile.
    #[inline(always)]
    pub fn read_as_source(&self) -> Option<ReadScope> {
        (self.defers_expiry != 0).then(|| ReadScope::enter(|_| Reader::Source))
    }

    /// The expiry time that clients see for a stored one.
    #[inline]
    pub fn shown_deadline(&self, stored: Timestamp) -> Timestamp {
        match self.defers_expiry != 0 && stored.0 > Self::DEFERRAL_MS {
            true => Timestamp(stored.0 - Self::DEFERRAL_MS),
            false => stored,
        }
    }

    /// A copy of a hash with the expiry times that clients see. `None` if the value has no others.
    pub fn shown_value(&self, stored: ValueRef<'_>) -> Option<Value> {
        let (ValueRef::Hash(stored), 1..) = (stored, self.defers_expiry) else {
            return None;
        };
        let mut shown = None;
        for (field, at) in stored.deadlines() {
            if at.0 > Self::DEFERRAL_MS {
                let hash = shown.get_or_insert_with(|| stored.clone());
                hash.set_deadline(&field.to_vec(), Some(self.shown_deadline(at)), self);
            }
        }
        shown.map(Value::Hash)
    }
}

/// Whether this thread reads for a client during an import.
#[inline]
pub(crate) fn is_hiding() -> bool {
    READER.get() == Some(Reader::Client)
}

/// Whether a stored expiry time has passed for this thread's reader.
#[inline(always)]
pub(crate) fn has_passed(at: Timestamp, now: Timestamp) -> bool {
    at < now || at.0 > Limits::DEFERRAL_MS && is_hidden(at, now)
}

#[cold]
fn is_hidden(at: Timestamp, now: Timestamp) -> bool {
    is_hiding() && at.0 - Limits::DEFERRAL_MS < now.0
}
