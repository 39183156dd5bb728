//! When transactions have last written a group's keys, as far as a replica knows. Reads over
//! several groups need this (`multikey/snapshot_reads.rs`).

use ringfort_cluster::Index;

/// Keys share this many records, which only makes a read run again.
pub(super) const BUCKETS: usize = 256;

#[derive(Default)]
pub(super) struct RecentCommits {
    /// Nothing is known about the entries up to this one.
    floor: Index,
    /// The applied index after the last transaction on the keys of each bucket.
    buckets: Option<Box<[Index; BUCKETS]>>,
}

impl RecentCommits {
    /// For a replica that starts to serve after `applied`.
    pub fn since(applied: Index) -> Self {
        Self {
            floor: applied,
            buckets: None,
        }
    }

    pub fn floor(&self) -> Index {
        self.floor
    }

    pub fn note(&mut self, hash: u64, applied: Index) {
        let new = || Box::new([Index::ZERO; BUCKETS]);
        let last = &mut self.buckets.get_or_insert_with(new)[hash as usize % BUCKETS];
        *last = applied.max(*last);
    }

    /// No transaction has written these keys after the returned index.
    pub fn last_of(&self, hashes: impl Iterator<Item = u64>) -> Index {
        let Some(buckets) = &self.buckets else {
            return self.floor;
        };
        let indexes = hashes.map(|hash| buckets[hash as usize % BUCKETS]);
        indexes.fold(self.floor, Index::max)
    }
}
