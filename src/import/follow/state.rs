//! State shared between the threads of a live import and its progress display.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::spool::StreamSpool;
use crate::error::ImportError;
use crate::link::Duplex;
use crate::tally::ImportTally;

/// Opens an authenticated connection with a read timeout.
pub type ConnectTo = Arc<dyn Fn() -> Result<Box<dyn Duplex>, String> + Send + Sync>;

/// Why a live import ended.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The import was asked to stop.
    #[error("stopped")]
    Stopped,
    #[error("{0}")]
    Refused(String),
    /// The import did not start, because the source or the cluster does not respond properly.
    #[error("{0}")]
    Unreachable(String),
    #[error("another import has taken over following the old server; stopping this one")]
    Overtaken,
    /// The import must start from scratch, with a full dump into an empty cluster.
    #[error("{0}")]
    NeedsFullSync(String),
}

impl From<ImportError> for FollowError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Connection(error) => Self::NeedsFullSync(error.to_string()),
            error => Self::Refused(error.to_string()),
        }
    }
}

/// The replication state of one source server.
#[derive(Default)]
pub struct StreamState {
    pub is_stopped: AtomicBool,
    /// The offsets of the last byte received and of the last byte applied.
    pub received: AtomicU64,
    pub applied: AtomicU64,
    /// Whether the server has requested an acknowledgement.
    pub wants_answer: AtomicBool,
    /// Whether the server has accepted this connection as a replica.
    pub has_begun: AtomicBool,
    pub is_loading: AtomicBool,
    /// Streams that the server has started and the applier has not reached yet. `applied` belongs to an earlier one meanwhile.
    pub streams_pending: AtomicU64,
    /// The bytes of the dump received so far, and its total size.
    pub dump_received: AtomicU64,
    pub dump_bytes: AtomicU64,
    heard: Mutex<Option<Instant>>,
    /// The number of spool bytes processed.
    spool_done: AtomicU64,
    spool: Mutex<Option<Arc<StreamSpool>>>,
    id: Mutex<String>,
    source_trouble: Mutex<Option<String>>,
    cluster_trouble: Mutex<Option<String>>,
    tally: Mutex<ImportTally>,
}

pub fn lock<T>(what: &Mutex<T>) -> MutexGuard<'_, T> {
    what.lock().unwrap_or_else(PoisonError::into_inner)
}

impl StreamState {
    pub fn id(&self) -> String {
        lock(&self.id).clone()
    }

    pub fn set_id(&self, id: &str) {
        *lock(&self.id) = id.to_string();
    }

    pub fn source_trouble(&self, trouble: Option<String>) {
        *lock(&self.source_trouble) = trouble;
    }

    /// Records that data arrived from the server.
    pub fn note_heard(&self) {
        *lock(&self.heard) = Some(Instant::now());
    }

    /// The time since the server last sent data; `None` if it has sent nothing yet.
    pub fn silence(&self) -> Option<Duration> {
        lock(&self.heard).map(|at| at.elapsed())
    }

    pub fn is_source_gone(&self) -> bool {
        lock(&self.source_trouble).is_some()
    }

    pub fn cluster_trouble(&self, trouble: Option<String>) {
        *lock(&self.cluster_trouble) = trouble;
    }

    pub fn set_spool(&self, spool: &Arc<StreamSpool>) {
        *lock(&self.spool) = Some(spool.clone());
        self.spool_done.store(0, Relaxed);
    }

    /// Records that everything up to `offset` has been applied. `in_spool` is the corresponding spool offset.
    pub fn set_applied(&self, offset: u64, in_spool: u64) {
        self.spool_done.store(in_spool, Relaxed);
        self.applied.store(offset, SeqCst);
    }

    /// Whether the dump has been loaded and the current stream is being applied.
    pub fn is_following(&self) -> bool {
        self.streams_pending.load(SeqCst) == 0
            && self.has_begun.load(Relaxed)
            && !self.is_loading.load(Relaxed)
    }

    pub fn applied_offset(&self) -> u64 {
        self.applied.load(SeqCst)
    }

    /// Whether the current stream has been applied up to this offset.
    pub fn has_applied(&self, offset: u64) -> bool {
        self.is_following() && self.applied_offset() >= offset
    }

    /// The age of the oldest data that was received but not yet applied.
    pub fn behind(&self) -> Duration {
        let spool = lock(&self.spool).clone();
        let done = self.spool_done.load(Relaxed);
        spool.map_or(Duration::ZERO, |spool| spool.waiting_since(done))
    }

    /// The problem that currently blocks progress, if any.
    pub fn trouble(&self) -> Option<String> {
        let source = lock(&self.source_trouble).clone();
        let source = source.map(|text| format!("the old server: {text}"));
        source.or_else(|| {
            let cluster = lock(&self.cluster_trouble).clone();
            cluster.map(|text| format!("the cluster: {text}"))
        })
    }

    pub fn tally(&self) -> MutexGuard<'_, ImportTally> {
        lock(&self.tally)
    }
}
