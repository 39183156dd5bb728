//! The state of a worker's write-ahead log.

use std::sync::mpsc::Receiver;

use ringfort_cluster::Monotonic;
use ringfort_durability::wal::{LargeWalRecord, Wal, WalError};

use crate::membership::impairment::{DelayBudget, Impairment, RECOVERY_US};
use crate::os::clock::monotonic_clock;
use crate::reply::io::Message;
use crate::state::NodeState;

/// A write is slow if it takes this much longer than its size explains.
const SLOW_US_MIN: u64 = 100_000;
const EXPECTED_BYTES_PER_US: u64 = 20;
/// The disk is slow once such delays add up to this.
const DELAYS_US_MAX: u64 = 400_000;
/// On a slow disk, a write that takes this long is stuck.
const STUCK_WRITE_NS: u64 = 100_000_000;

pub struct WorkerLog {
    pub wal: Option<Wal>,
    /// `--durability always`: sync before anything is acknowledged.
    pub sync_always: bool,
    /// The record that is being built must be synced in any case.
    pub(crate) sync_once: bool,
    /// Why writes are being refused, such as a full disk.
    pub write_error: Option<String>,
    /// A large record that another thread is writing.
    pub(crate) async_write: Option<Box<AsyncWrite>>,
    /// Whether there is disk space for entries from leaders.
    pub may_follow: bool,
    delays: DelayBudget,
    /// Until then all records are written in the background, so that the worker keeps forwarding.
    slow_until: Monotonic,
}

impl WorkerLog {
    pub fn new(wal: Option<Wal>, sync_always: bool) -> Self {
        Self {
            wal,
            sync_always,
            sync_once: false,
            write_error: None,
            async_write: None,
            may_follow: true,
            delays: DelayBudget::default(),
            slow_until: Monotonic::ZERO,
        }
    }

    /// `--durability everysec`: a power cut can lose what was acknowledged.
    pub(crate) fn syncs_later(&self) -> bool {
        self.wal.is_some() && !self.sync_always
    }

    /// Records how long replicas have waited for a record.
    #[inline]
    pub(crate) fn note_duration(&mut self, node: &NodeState, bytes: usize, nanos: u64) {
        let delay_us = (nanos / 1000).saturating_sub(bytes as u64 / EXPECTED_BYTES_PER_US);
        if delay_us >= SLOW_US_MIN {
            self.note_delay(node, delay_us);
        }
    }

    #[cold]
    fn note_delay(&mut self, node: &NodeState, delay_us: u64) {
        let now = monotonic_clock();
        if self.delays.is_spent_by(delay_us, DELAYS_US_MAX, now) {
            node.impairments.note(Impairment::SlowDisk, now);
            if node.yields_for().is_some() {
                self.slow_until = now.plus_us(RECOVERY_US);
            }
        }
    }

    /// Whether the disk has recently been slow, and other nodes can take over.
    #[inline]
    pub(crate) fn is_slow(&self, now: Monotonic) -> bool {
        now < self.slow_until
    }

    /// Whether a write that has taken `nanos` shows that the disk is still slow.
    #[inline]
    pub(crate) fn is_stuck(&self, nanos: u64, now: Monotonic) -> bool {
        nanos > STUCK_WRITE_NS && self.is_slow(now)
    }

    /// While another thread writes a record, nothing else can be written.
    #[inline]
    pub fn is_writing_async(&self) -> bool {
        self.async_write.is_some()
    }
}

pub(crate) type Written = Result<LargeWalRecord, WalError>;

/// What waits for the record that is being written.
pub(crate) struct AsyncWrite {
    /// The places of the groups with entries in it.
    pub places: Vec<usize>,
    /// Those with entries in the next record.
    pub behind: Vec<usize>,
    pub ended: Receiver<Written>,
    /// A reading of `ReplyRouter::ticks`.
    pub begun: u64,
    pub bytes: usize,
    /// Messages to process once it is written.
    pub then: Vec<Message>,
}
