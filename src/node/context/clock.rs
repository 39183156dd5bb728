//! The node's clocks, as a worker last read them.

use ringfort_cluster::Monotonic;
use ringfort_store::Timestamp;

use crate::group::time::SettledWall;
use crate::os::clock::{monotonic_clock, steady_at};

/// The most that a cached reading may lag, well below the millisecond resolution of TTLs.
const CLOCK_STEP_NS: u64 = 200_000;

pub struct WorkerClock {
    /// The steady clock at the start of the current step.
    pub now: Timestamp,
    /// The monotonic clock at that time or later.
    pub monotonic: Monotonic,
    /// The reading of `ReplyRouter::ticks` when the system clock was last read.
    read_at: u64,
    /// When the groups' clocks were last adjusted to the wall clock.
    pub followed_at: Timestamp,
    /// How far the wall clock was ahead of the steady one then.
    pub followed_ahead_ms: i64,
    pub(crate) settled_wall: SettledWall,
    /// What that gave the followers then.
    pub settled_ahead_ms: i64,
    /// The same, unless the wall clock may differ from those of the other nodes.
    pub trusted_ahead_ms: Option<i64>,
    /// The number of cycles so far.
    pub cycles: u32,
}

impl WorkerClock {
    pub fn new() -> Self {
        let monotonic = monotonic_clock();
        Self {
            now: steady_at(monotonic),
            monotonic,
            read_at: 0,
            followed_at: Timestamp(0),
            followed_ahead_ms: 0,
            settled_wall: SettledWall::default(),
            settled_ahead_ms: 0,
            trusted_ahead_ms: None,
            cycles: 0,
        }
    }

    /// An upper bound on the start of the current step, for checking leases.
    #[inline]
    pub fn bound(&self) -> Monotonic {
        self.monotonic.plus_us(CLOCK_STEP_NS / 1000)
    }

    /// Reads the system clock if the cached time is stale. `ticks` is a reading of `counter`, which
    /// costs a third as much.
    #[inline]
    pub fn refresh(&mut self, ticks: u64, counter: &quanta::Clock) -> Timestamp {
        if counter.delta_as_nanos(self.read_at, ticks) > CLOCK_STEP_NS {
            self.monotonic = monotonic_clock();
            self.now = steady_at(self.monotonic);
            self.read_at = ticks;
        }
        self.now
    }
}
