//! Settings that decide about data: when compact encodings give way to full ones, and how long a string may get. Each is declared here, once;
//! what log entries, snapshots and digests hold of them follows from the list.

use super::value::{StrRef, ValueRef};
use super::{Databases, Deadline, Timestamp};

/// So many limits stand in every log entry that sets them, and in front of every snapshot.
pub const LIMITS_ALWAYS_HELD: usize = 9;

macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr, since $semantics:literal;)*) => {
        /// Redis' settings of the same names. They change by log entries only.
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

            /// The reverse of [`Limits::to_numbers`]; `None` where there are too few or more than this program knows.
            pub fn from_numbers(numbers: &[i64]) -> Option<Self> {
                let mut left = numbers.iter();
                let mut limits = Self::default();
                $(if let Some(number) = left.next() {
                    limits.$name = *number as $type;
                })*
                (numbers.len() >= LIMITS_ALWAYS_HELD && left.next().is_none()).then_some(limits)
            }

            /// Those that nodes do not know under a version of the semantics have their defaults.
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

// Their order is that of log entries and snapshots: a new one comes last. `since`: the first version of the semantics whose nodes know it.
limits! {
    hash_max_listpack_entries: u32 = 128, since 1;
    hash_max_listpack_value: u32 = 64, since 1;
    /// Positive: entries a list node; negative: -1 to -5 for 4, 8, 16, 32, 64 KiB a node.
    list_max_listpack_size: i32 = -2, since 1;
    set_max_intset_entries: u32 = 512, since 1;
    set_max_listpack_entries: u32 = 128, since 1;
    set_max_listpack_value: u32 = 64, since 1;
    zset_max_listpack_entries: u32 = 128, since 1;
    zset_max_listpack_value: u32 = 64, since 1;
    /// Longest string that a command may build (`proto-max-bulk-len`): part of the data's rules, since
    /// replicas must agree on which APPEND is refused.
    bulk_len_max: u64 = 512 << 20, since 1;
    /// Bytes of the largest sparse HyperLogLog.
    hll_sparse_max_bytes: u64 = 3000, since 2;
    stream_node_max_bytes: u64 = 4096, since 3;
    stream_node_max_entries: u64 = 100, since 3;
    stream_idmp_duration_seconds: u64 = 100, since 8;
    stream_idmp_maxsize: u64 = 100, since 8;
}

impl Limits {
    /// For log entries: the first [`LIMITS_ALWAYS_HELD`], and those behind them up to the last one that has not its default. So nodes that know fewer are
    /// told of no more.
    pub fn to_numbers(self) -> Vec<i64> {
        let (mut numbers, defaults) = (self.all_numbers(), Self::default().all_numbers());
        while numbers.len() > LIMITS_ALWAYS_HELD
            && numbers.last() == defaults.get(numbers.len() - 1)
        {
            numbers.pop();
        }
        numbers
    }

    /// The first ones, for snapshots. The others lie beside the databases.
    pub fn always_held(self) -> [i64; LIMITS_ALWAYS_HELD] {
        let numbers = self.all_numbers();
        std::array::from_fn(|at| numbers[at])
    }
}

/// Nothing here has a deadline, so any time will do.
const ANY_TIME: Timestamp = Timestamp(0);
/// The key that holds the limits behind the first ones, 8 bytes each.
const FURTHER: &[u8] = b"limits";

impl Databases {
    #[inline]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// They decide about encodings and the order of elements, so they change by log entries only.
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

    /// To be called when the records of a snapshot have been put back.
    pub(super) fn recall_limits(&mut self) {
        let mut numbers = self.limits.always_held().to_vec();
        if let Some(ValueRef::Str(StrRef::Bytes(further))) = self.wall.peek(FURTHER, ANY_TIME) {
            let further = further.chunks_exact(8);
            numbers.extend(further.map(|eight| i64::from_le_bytes(eight.try_into().expect("8"))));
        }
        // A cluster's semantics see to it that nobody gets more than it knows.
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
