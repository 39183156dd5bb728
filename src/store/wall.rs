//! The offset of the wall clock from the group's time, by which keys expire. It is stored in an internal keyspace, so
//! it is replicated like any key, as transaction records are. Nothing is stored unless the wall clock has been
//! corrected. That keyspace also records the last flush that was ordered by the wall clock.

use super::value::{StrRef, ValueRef};
use super::{Databases, Deadline, Keyspace, Timestamp};

/// Nothing here expires, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp(0);
/// The key of the offset. Another key in this keyspace holds the [limits](super::limits).
pub(super) const AHEAD: &[u8] = b"ahead";
/// The key of the number of the last delayed flush.
const FLUSHED: &[u8] = b"flushed";

impl Databases {
    /// How far the wall clock is ahead of the group's time, in milliseconds.
    pub fn wall_ahead_ms(&self) -> i64 {
        self.wall_ahead_ms
    }

    /// Converts the group's time to wall-clock time.
    pub fn wall_at(&self, at: Timestamp) -> Timestamp {
        Timestamp(at.0.saturating_add_signed(self.wall_ahead_ms))
    }

    pub fn set_wall_ahead_ms(&mut self, ahead_ms: i64) {
        if ahead_ms == 0 {
            self.wall.remove(AHEAD, ANY_TIME);
        } else {
            let wall = &mut self.wall;
            wall.set_int(AHEAD, ahead_ms, Deadline::None, ANY_TIME);
        }
        self.recall_wall();
    }

    /// Empties database 0, unless a flush with this number or a higher one has.
    pub fn flush_once(&mut self, number: u64) {
        if number > self.number(FLUSHED) {
            (self.wall).set_int(FLUSHED, number as i64, Deadline::None, ANY_TIME);
            self.keyspace_mut(0).clear();
        }
    }

    /// Rebuilds the derived state. Call it after loading the records of a snapshot.
    pub fn recall(&mut self) {
        self.recall_wall();
        self.recall_limits();
        self.recall_versions();
        self.recall_pins();
        self.recall_sessions();
    }

    fn recall_wall(&mut self) {
        let ahead_ms = match self.wall.peek(AHEAD, ANY_TIME) {
            Some(ValueRef::Str(StrRef::Int(ahead))) => ahead,
            _ => 0,
        };
        self.wall_ahead_ms = ahead_ms;
        self.iter_mut()
            .for_each(|keyspace| keyspace.wall_ahead_ms = ahead_ms);
    }
}

impl Keyspace {
    /// Converts the group's time to wall-clock time, in milliseconds.
    pub fn wall_ms(&self, at: Timestamp) -> u64 {
        at.0.saturating_add_signed(self.wall_ahead_ms)
    }

    /// Converts wall-clock time to the group's time, in milliseconds. The result may be negative.
    pub fn at_wall_ms(&self, ms: i64) -> i64 {
        ms.saturating_sub(self.wall_ahead_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn a_delayed_flush_that_arrives_again_or_late_removes_nothing() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        for (number, left) in [(7, 0), (7, 1), (6, 1), (8, 0)] {
            (databases.keyspace_mut(0)).set_str(b"k", b"v", Deadline::None, ANY_TIME);
            databases.flush_once(number);
            assert_eq!(databases.keyspace(0).len(), left);
        }
    }

    #[test]
    fn what_the_wall_clock_is_ahead_is_part_of_the_data_and_nothing_where_it_is_not() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let before = databases.digest();
        databases.set_wall_ahead_ms(-3_600_000);
        assert!(databases.digest() != before);
        databases.clear();
        databases.recall_wall();
        assert_eq!(databases.wall_ahead_ms(), -3_600_000);
        assert_eq!(databases.keyspace(1).wall_ms(Timestamp(3_600_005)), 5);
        assert_eq!(databases.keyspace(1).at_wall_ms(5), 3_600_005);
        databases.set_wall_ahead_ms(0);
        assert!(databases.digest() == before);
    }
}
