//! The settings that affect the data: when compact encodings convert to full ones, and the maximum length of a string.
//! Each is declared once, here, and its representation in log entries, snapshots and digests is derived from that list.

use super::value::{StrRef, ValueRef};
use super::{Databases, Deadline, Timestamp};

/// The number of limits that are in every log entry that sets them, and at the start of every snapshot.
pub const LIMITS_ALWAYS_HELD: usize = 9;

macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr, since $semantics:literal;)*) => {
        /// The Redis settings of the same names. They change only through log entries.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct Limits {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Limits {
            fn all_numbers(self) -> Vec<i64> {
                vec![$(self.$name as i64,)*]
            }

            /// The inverse of [`Limits::to_numbers`]. `None` if there are too few numbers, or more than this program
            /// knows.
            pub fn from_numbers(numbers: &[i64]) -> Option<Self> {
                let mut left = numbers.iter();
                let mut limits = Self::default();
                $(if let Some(number) = left.next() {
                    limits.$name = *number as $type;
                })*
                (numbers.len() >= LIMITS_ALWAYS_HELD && left.next().is_none()).then_some(limits)
            }

            /// Resets the limits that do not exist in this semantics version to their defaults.
            #[must_use]
            pub fn known_under(mut self, semantics: u16) -> Self {
                let defaults = Self::default();
                $(if semantics < $semantics {
                    self.$name = defaults.$name;
                })*
                self
            }
        }
    };
}

// Log entries and snapshots use this order, so add new limits at the end. `since` is the first semantics version that
// has the limit.
limits! {
    hash_max_listpack_entries: u32 = 128, since 1;
    hash_max_listpack_value: u32 = 64, since 1;
    /// If positive, the entries per list node. If negative, -1 to -5 for 4, 8, 16, 32 or 64 KiB per node.
    list_max_listpack_size: i32 = -2, since 1;
    set_max_intset_entries: u32 = 512, since 1;
    set_max_listpack_entries: u32 = 128, since 1;
    set_max_listpack_value: u32 = 64, since 1;
    zset_max_listpack_entries: u32 = 128, since 1;
    zset_max_listpack_value: u32 = 64, since 1;
    /// The longest string that a command may build (`proto-max-bulk-len`). It is replicated, because replicas must
    /// agree on which APPEND is refused.
    bulk_len_max: u64 = 512 << 20, since 1;
    /// Bytes of the largest sparse HyperLogLog.
    hll_sparse_max_bytes: u64 = 3000, since 2;
    stream_node_max_bytes: u64 = 4096, since 3;
    stream_node_max_entries: u64 = 100, since 3;
    stream_idmp_duration_seconds: u64 = 100, since 8;
    stream_idmp_maxsize: u64 = 100, since 8;
    /// 1 while a live import has added [`Limits::DEFERRAL_MS`] to the expiry times of its keys.
    defers_expiry: u8 = 0, since 12;
}

impl Limits {
    /// The encoding for log entries: the first [`LIMITS_ALWAYS_HELD`] limits, and further ones up to the last that
    /// differs from its default. Older nodes thus never receive a limit that they do not know.
    pub fn to_numbers(self) -> Vec<i64> {
        let (mut numbers, defaults) = (self.all_numbers(), Self::default().all_numbers());
        while numbers.len() > LIMITS_ALWAYS_HELD
            && numbers.last() == defaults.get(numbers.len() - 1)
        {
            numbers.pop();
        }
        numbers
    }

    /// The first limits, for the start of a snapshot. The others are stored in an internal keyspace.
    pub fn always_held(self) -> [i64; LIMITS_ALWAYS_HELD] {
        let numbers = self.all_numbers();
        std::array::from_fn(|at| numbers[at])
    }
}

/// Nothing here expires, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp(0);
/// The key that holds the limits after the first ones, 8 bytes each.
pub(super) const FURTHER: &[u8] = b"limits";

impl Databases {
    #[inline]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Sets the limits. They determine encodings and the order of elements, so only log entries may change them.
    pub fn set_limits(&mut self, limits: Limits) {
        let numbers = limits.to_numbers();
        match &numbers[LIMITS_ALWAYS_HELD..] {
            [] => drop(self.wall.remove(FURTHER, ANY_TIME)),
            further => {
                let bytes = further.iter().flat_map(|number| number.to_le_bytes());
                let bytes = bytes.collect();
                self.wall
                    .set_bytes(FURTHER, bytes, true, Deadline::None, ANY_TIME);
            }
        }
        self.use_limits(limits);
    }

    /// Call this after loading the records of a snapshot.
    pub(super) fn recall_limits(&mut self) {
        let mut numbers = self.limits.always_held().to_vec();
        if let Some(ValueRef::Str(StrRef::Bytes(further))) = self.wall.peek(FURTHER, ANY_TIME) {
            let further = further.chunks_exact(8);
            numbers.extend(further.map(|eight| i64::from_le_bytes(eight.try_into().expect("8"))));
        }
        // The cluster's semantics version ensures that no node receives more limits than it knows.
        if let Some(limits) = Limits::from_numbers(&numbers) {
            self.use_limits(limits);
        }
    }

    fn use_limits(&mut self, limits: Limits) {
        self.limits = limits;
        self.iter_mut()
            .for_each(|keyspace| keyspace.set_limits(limits));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_nodes_are_told_of_what_they_know() {
        let limits = Limits {
            hash_max_listpack_entries: 7,
            ..Limits::default()
        };
        let numbers = [7, 64, -2, 512, 128, 64, 128, 64, 512 << 20];
        assert_eq!(limits.to_numbers(), numbers);
        assert_eq!(limits.always_held(), numbers);
        assert_eq!(Limits::from_numbers(&numbers), Some(limits));
    }

    #[test]
    fn further_limits_come_behind_and_too_many_are_refused() {
        let limits = Limits {
            hll_sparse_max_bytes: 0,
            ..Limits::default()
        };
        let mut numbers = limits.to_numbers();
        assert_eq!(numbers[LIMITS_ALWAYS_HELD..], [0]);
        assert_eq!(Limits::from_numbers(&numbers), Some(limits));
        assert_eq!(limits.known_under(1), Limits::default());
        assert_eq!(limits.known_under(2), limits);
        assert_eq!(
            Limits::from_numbers(&numbers[..LIMITS_ALWAYS_HELD - 1]),
            None
        );
        numbers.resize(limits.all_numbers().len() + 1, 0);
        assert_eq!(Limits::from_numbers(&numbers), None);
    }

    #[test]
    fn further_limits_are_part_of_the_data() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let before = databases.digest();
        let limits = Limits {
            hll_sparse_max_bytes: 500,
            ..Limits::default()
        };
        databases.set_limits(limits);
        assert!(databases.digest() != before);
        databases.use_limits(Limits::default());
        databases.recall_limits();
        assert_eq!(*databases.limits(), limits);
        assert_eq!(*databases.keyspace(1).limits(), limits);
        databases.set_limits(Limits::default());
        assert!(databases.digest() == before);
    }
}
