//! Newtypes for the ids and counters of replication, so that they cannot be mixed up.

use crate::slot::SLOTS;
use crate::wide;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Declares an integer newtype with `Display` and the shared helpers.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        number!($(#[$doc])* $name($int), bincode::Encode::encode, bincode::Decode::decode);
    };
    ($(#[$doc:meta])* $name:ident($int:ty), $encode:path, $decode:path) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub $int);

        impl $name {
            /// The lowest value, which often means "none yet".
            pub const ZERO: Self = Self(0);

            /// The raw number, for arithmetic and for files.
            #[must_use]
            pub const fn get(self) -> $int {
                self.0
            }

            /// The next value. Saturates at the type's maximum, which is never reached in practice.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }

            /// The previous value. Saturates at zero.
            #[must_use]
            pub const fn previous(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl bincode::Encode for $name {
            fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
                $encode(&self.0, encoder)
            }
        }

        impl<C> bincode::Decode<C> for $name {
            fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
                $decode(decoder).map(Self)
            }
        }

        bincode::impl_borrow_decode!($name);

        impl From<$name> for $int {
            #[inline]
            fn from(number: $name) -> Self {
                number.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// A contiguous range of slots: the unit of placement.
    ShardId(u16)
);
number!(
    /// One Raft group, which replicates one or more shards in one log.
    GroupId(u32), wide::encode, wide::decode
);
number!(
    /// A group's number in the WAL, in snapshots and in backups. It differs from the [`GroupId`] for the meta group, and for
    /// the first group that was divided off.
    GroupNumber(u32), wide::encode, wide::decode
);
number!(
    /// A version of the group map: the number of founding groups plus the number of divisions and joins.
    MapVersion(u32), wide::encode, wide::decode
);
number!(
    /// One of the 16,384 key buckets of Redis Cluster.
    Slot(u16)
);
number!(
    /// A Raft term. It never decreases.
    Term(u64)
);
number!(
    /// A position in a group's log. The first entry has index 1; 0 is the position before it.
    Index(u64)
);
number!(
    /// Identifies a node's replica of a group. Never reused (invariant 7), never 0.
    ReplicaId(u64)
);
number!(
    /// A version of the topology.
    Epoch(u64)
);

number!(
    /// Microseconds on a node's own monotonic clock, which keeps counting during suspend (`CLOCK_BOOTTIME`).
    /// Meaningless on any other node, or after this one restarts.
    Monotonic(u64)
);

impl Monotonic {
    /// The time `us` microseconds later.
    #[must_use]
    pub const fn plus_us(self, us: u64) -> Self {
        Self(self.0.saturating_add(us))
    }

    /// The time `duration` later.
    #[must_use]
    pub const fn plus(self, duration: Duration) -> Self {
        self.plus_us(crate::timers::us(duration))
    }

    /// The time since `earlier`; zero if that is in fact later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.since_us(earlier))
    }

    /// The microseconds since `earlier`; 0 if that is in fact later.
    #[must_use]
    pub const fn since_us(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl ShardId {
    /// The shard's number as an offset into a table of all shards.
    #[must_use]
    pub const fn as_usize(self) -> usize {
        self.0 as usize
    }
}

impl GroupId {
    /// Its short name, below 16,384. The groups that one map remembers have different tags.
    #[must_use]
    pub const fn tag(self) -> u16 {
        self.0 as u16 % SLOTS
    }

    /// The group's bit in a set of 64, in which several groups may share one.
    #[must_use]
    pub const fn bit(self) -> u64 {
        1 << (self.0 % 64)
    }
}

impl Slot {
    /// The slot's number as an offset into a table of all slots.
    #[must_use]
    pub const fn as_usize(self) -> usize {
        self.0 as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_order_count_and_print_as_numbers() {
        assert!(Index(9) < Index(10));
        assert_eq!(Index(9).next(), Index(10));
        assert_eq!(Index::ZERO.previous(), Index::ZERO);
        assert_eq!(format!("{:>4}|{}", Term(7), GroupId(63)), "   7|63");
        assert_eq!(Slot(16_383).as_usize(), 16_383);
    }

    #[test]
    fn the_last_number_has_itself_as_next() {
        assert_eq!(Epoch(u64::MAX).next(), Epoch(u64::MAX));
        assert_eq!(GroupId(u32::MAX).next(), GroupId(u32::MAX));
    }
}
