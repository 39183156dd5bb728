//! The per-database figures that only the console and the metrics page use. Unlike those of INFO,
//! they add up over the nodes without counting a replica twice.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ringfort_commands::histogram::{bucket_of, Histogram};
use ringfort_commands::report::DatabaseSize;

use crate::os::lock::Lock;

/// One thread's figures. None of them changes with every request, so a lock is cheap enough.
#[derive(Debug, Default)]
pub struct CacheCounters {
    counts: Mutex<BTreeMap<u16, CacheCounts>>,
    led: Mutex<Vec<DatabaseSize>>,
}

/// The counts of one database since the start.
#[derive(Clone, Debug, Default)]
pub struct CacheCounts {
    /// In groups that this node led at the time.
    pub expired_keys: u64,
    pub error_replies: u64,
    /// Each sample is counted as the number of requests that it stands for.
    pub reads: Histogram,
    pub writes: Histogram,
}

/// What is known about a sampled request when it starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SampledRequest {
    pub database: u16,
    pub is_write: bool,
    /// The number of requests that it stands for.
    pub weight: u32,
}

impl CacheCounters {
    pub(crate) fn count_expired(&self, database: u16, keys: u64) {
        if keys > 0 {
            self.change(database, |counts| counts.expired_keys += keys);
        }
    }

    pub(crate) fn count_error(&self, database: u16) {
        self.change(database, |counts| counts.error_replies += 1);
    }

    pub(crate) fn count_latency(&self, request: SampledRequest, nanoseconds: u64) {
        self.change(request.database, |counts| {
            let histogram = match request.is_write {
                true => &mut counts.writes,
                false => &mut counts.reads,
            };
            histogram.record(bucket_of(nanoseconds), request.weight.into());
        });
    }

    /// Publishes the sizes of the databases in the groups that the worker leads.
    pub(crate) fn publish_led(&self, sizes: Vec<DatabaseSize>) {
        *self.led.locked() = sizes;
    }

    pub(crate) fn led(&self) -> Vec<DatabaseSize> {
        self.led.locked().clone()
    }

    /// Adds its counts to those of other threads.
    pub(crate) fn add_to(&self, sums: &mut BTreeMap<u16, CacheCounts>) {
        for (database, counts) in self.counts.locked().iter() {
            sums.entry(*database).or_default().add(counts);
        }
    }

    fn change(&self, database: u16, change: impl FnOnce(&mut CacheCounts)) {
        change(self.counts.locked().entry(database).or_default());
    }
}

impl CacheCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.expired_keys += other.expired_keys;
        self.error_replies += other.error_replies;
        self.reads.add(&other.reads);
        self.writes.add(&other.writes);
    }
}
