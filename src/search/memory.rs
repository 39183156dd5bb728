//! The memory that all running searches and cursors of a node share: a fixed budget, and what the data leaves free of `maxmemory`.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_commands::CommandError;

use crate::Result;

/// The limit for one search, whatever the node's is.
pub(crate) const SEARCH_BYTES_MAX: usize = 512 << 20;

/// A search needs more than it can ever get.
pub const TOO_LARGE: &str = "ERR the results exceed the memory for searches; use LIMIT or WITHCURSOR, load fewer fields, or raise maxmemory";
/// It may succeed when others have ended.
pub const CROWDED: &str = "TRYAGAIN other searches and cursors use the memory for searches";

#[derive(Clone, Default)]
pub struct SearchMemory(Arc<Gauges>);

#[derive(Default)]
struct Gauges {
    /// The sum of the node's accounts.
    used: AtomicUsize,
    /// What counts against `maxmemory`.
    data: AtomicUsize,
}

/// What one search holds, on any number of threads. It is returned when this is dropped.
pub struct Account {
    node: Arc<Gauges>,
    budget_bytes: usize,
    maxmemory_bytes: usize,
    /// What earlier passes of the same search still hold.
    earlier_bytes: usize,
    bytes: AtomicUsize,
}

impl SearchMemory {
    pub fn used_bytes(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Notes what the node counts against `maxmemory`.
    pub fn set_data_bytes(&self, bytes: usize) {
        self.0.data.store(bytes, Relaxed);
    }

    /// All accounts together may hold `budget_bytes`, and what is free below `maxmemory_bytes`.
    pub fn account(&self, budget_bytes: usize, maxmemory_bytes: usize) -> Arc<Account> {
        Arc::new(Account {
            node: self.0.clone(),
            budget_bytes,
            maxmemory_bytes,
            earlier_bytes: 0,
            bytes: AtomicUsize::new(0),
        })
    }
}

impl Account {
    /// This many quarters of the budget, and all free memory.
    fn share(&self, quarters: usize) -> usize {
        let free = (self.maxmemory_bytes).saturating_sub(self.node.data.load(Relaxed));
        (self.budget_bytes / 4 * quarters).saturating_add(free)
    }

    fn bytes_max(&self) -> usize {
        // With all of it, a search that is too large would keep waiting for the small ones beside it.
        let bytes_max = (self.share(4) / 4 * 3).min(SEARCH_BYTES_MAX);
        bytes_max.saturating_sub(self.earlier_bytes)
    }

    /// For a further pass of the same search, while this one keeps what it holds.
    pub fn remainder(&self) -> Arc<Self> {
        Arc::new(Self {
            node: self.node.clone(),
            earlier_bytes: self.earlier_bytes + self.bytes(),
            bytes: AtomicUsize::new(0),
            ..*self
        })
    }

    /// Cursors leave half of the budget to running searches.
    pub(crate) fn cursor_bytes_max(&self) -> usize {
        self.share(2).min(SEARCH_BYTES_MAX)
    }

    /// Open cursors may keep this much when the data grows. The margin spares those of a cache whose size fluctuates.
    pub(crate) fn open_cursor_bytes_max(&self) -> usize {
        self.share(3)
    }

    /// Cursors copy fields only while they hold less than this. It excludes free memory, which they might have to return.
    pub(crate) fn copied_bytes_max(&self) -> usize {
        self.budget_bytes.min(SEARCH_BYTES_MAX) / 4
    }

    /// # Errors
    /// [`TOO_LARGE`] or [`CROWDED`]. The bytes are counted all the same.
    pub fn hold(&self, bytes: usize) -> Result<()> {
        let [own, all] =
            [&self.bytes, &self.node.used].map(|it| it.fetch_add(bytes, Relaxed) + bytes);
        self.check(own)?;
        (all <= self.share(4))
            .then_some(())
            .ok_or(CommandError::Fixed(&CROWDED))
    }

    /// Checks the size of something that is dropped or held right afterwards.
    pub(crate) fn check(&self, bytes: usize) -> Result<()> {
        (bytes <= self.bytes_max())
            .then_some(())
            .ok_or(CommandError::Fixed(&TOO_LARGE))
    }

    /// Returns up to this much of what it holds.
    pub fn release(&self, bytes: usize) {
        let (Ok(before) | Err(before)) = self
            .bytes
            .fetch_update(Relaxed, Relaxed, |it| Some(it.saturating_sub(bytes)));
        self.node.used.fetch_sub(before.min(bytes), Relaxed);
    }

    /// Counts memory that is already in use, instead of what it has held so far.
    pub fn set(&self, bytes: usize) {
        self.node.used.fetch_add(bytes, Relaxed);
        self.node
            .used
            .fetch_sub(self.bytes.swap(bytes, Relaxed), Relaxed);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0);
    }
}
