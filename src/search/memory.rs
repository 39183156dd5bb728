//! The memory that all running searches and cursors of a node share.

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

/// The sum of a node's accounts.
#[derive(Clone, Default)]
pub struct SearchMemory(Arc<AtomicUsize>);

/// What one search holds, on any number of threads. It is returned when this is dropped.
pub struct Account {
    node: SearchMemory,
    node_bytes_max: usize,
    bytes_max: usize,
    bytes: AtomicUsize,
}

impl SearchMemory {
    pub fn used_bytes(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// `node_bytes_max` is the limit for all accounts.
    pub fn account(&self, node_bytes_max: usize) -> Arc<Account> {
        Arc::new(Account {
            node: self.clone(),
            node_bytes_max,
            // With all of it, a search that is too large would keep waiting for the small ones beside it.
            bytes_max: (node_bytes_max / 4 * 3).min(SEARCH_BYTES_MAX),
            bytes: AtomicUsize::new(0),
        })
    }
}

impl Account {
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// For a further pass of the same search, while this one keeps what it holds.
    pub fn remainder(&self) -> Arc<Self> {
        Arc::new(Self {
            node: self.node.clone(),
            bytes_max: self.bytes_max.saturating_sub(self.bytes()),
            bytes: AtomicUsize::new(0),
            ..*self
        })
    }

    /// Cursors leave half of the node's memory to running searches.
    pub(crate) fn cursor_bytes_max(&self) -> usize {
        (self.node_bytes_max / 2).min(SEARCH_BYTES_MAX)
    }

    /// # Errors
    /// [`TOO_LARGE`] or [`CROWDED`]. The bytes are counted all the same.
    pub fn hold(&self, bytes: usize) -> Result<()> {
        let [own, all] =
            [&self.bytes, &*self.node.0].map(|it| it.fetch_add(bytes, Relaxed) + bytes);
        self.check(own)?;
        (all <= self.node_bytes_max)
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
        self.node.0.fetch_sub(before.min(bytes), Relaxed);
    }

    /// Counts memory that is already in use, instead of what it has held so far.
    pub fn set(&self, bytes: usize) {
        self.node.0.fetch_add(bytes, Relaxed);
        self.node
            .0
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
