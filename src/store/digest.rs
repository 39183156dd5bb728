//! The digest by which replicas are compared (invariant 4). It covers everything that two replicas of a group share at
//! the same index, which is what a snapshot carries: keys, values in their exact encoding and element order, expiry
//! times and limits. It does not depend on the table's layout. It excludes the access history, and the string forms
//! that snapshots do not preserve.
//!
//! DEBUG DIGEST has another purpose: it checks that two servers have the same content, whatever their history, so it
//! ignores the order of a set's members. Here the order counts, because SPOP and similar commands depend on it.

use std::fmt;
use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use super::rdb::put_record;
use super::versions::is_counted;
use super::{KeyMarks, Keyspace, Limits, Timestamp, ValueRef};

/// A record's buffer is reused for the next one if it is not larger than this.
const BUFFER_BYTES_KEPT: usize = 64 << 10;

/// The digest of a group's state, or of a part of it. Parts can be joined in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    pub sum: u128,
    pub keys: u64,
}

/// Formats it as 40 hexadecimal digits, like DEBUG DIGEST.
impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:040x}", self.sum)
    }
}

impl Digest {
    /// The digest of a group without keys.
    pub(super) fn of_limits(limits: &Limits) -> Self {
        // The other limits are stored as data, and covered that way.
        let numbers = limits.always_held();
        let bytes: Vec<u8> = numbers.iter().flat_map(|n| n.to_le_bytes()).collect();
        Self {
            sum: sum_of(&bytes, b'l'),
            keys: 0,
        }
    }

    pub fn join(&mut self, other: Self) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.keys += other.keys;
    }
}

impl Keyspace {
    /// A hash of a key's value and expiry time, which distinguishes its states. `None` if there is no such key. The
    /// same on every replica of a group.
    pub fn fingerprint(&self, key: &[u8], now: Timestamp) -> Option<u128> {
        let record = self.record(key, now)?;
        Some(sum_of(&record, b'f'))
    }

    /// The size of a key's snapshot record, with its value and expiry time. `None` if there is no such key. The same on
    /// every replica of a group.
    pub fn contents_bytes(&self, key: &[u8], now: Timestamp) -> Option<usize> {
        self.record(key, now).map(|record| record.len())
    }

    fn record(&self, key: &[u8], now: Timestamp) -> Option<Vec<u8>> {
        let value = self.peek(key, now)?;
        let mut record = Vec::new();
        let marks = KeyMarks {
            version: 0,
            ..self.marks(key, now)
        };
        put_record(0, key, marks, value, &mut record);
        Some(record)
    }
}

/// Accumulates the digest of keys.
#[derive(Default)]
pub(super) struct Summing {
    /// The digest of the keys since the last [`Summing::take`].
    digest: Digest,
    /// Bytes of their records.
    bytes: usize,
    record: Vec<u8>,
}

impl Summing {
    /// Adds a key. Like an [`Encode`](super::Encode), but keeps only the record's hash.
    pub fn add(&mut self, database: u16, key: &[u8], marks: KeyMarks, value: ValueRef<'_>) {
        self.record.clear();
        put_record(database, key, marks, value, &mut self.record);
        self.digest.join(Digest {
            sum: sum_of(&self.record, b'k'),
            keys: u64::from(is_counted(database, key)),
        });
        self.bytes += self.record.len();
        if self.record.capacity() > BUFFER_BYTES_KEPT {
            self.record = Vec::new();
        }
    }

    /// Bytes added since the last [`Summing::take`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the digest accumulated since the last call.
    pub fn take(&mut self) -> Digest {
        self.bytes = 0;
        std::mem::take(&mut self.digest)
    }
}

fn sum_of(bytes: &[u8], kind: u8) -> u128 {
    // The hash key is fixed, because the digests of different nodes are compared.
    let mut hasher = SipHasher13::new_with_keys(0x7269_6e67_666f_7274, u64::from(kind));
    hasher.write(bytes);
    hasher.finish128().as_u128()
}
