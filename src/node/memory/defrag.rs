//! Schedules active defragmentation of a worker's groups; the store moves the data.
//!
//! It runs on every replica and writes nothing to the log. A pass visits keys in hash order, so a
//! slab is emptied only when its last key is reached, and most pages become free near the end.
//! Effort therefore has to rise well before memory runs out.

use std::time::{Duration, Instant};

use ringfort_settings::{DefragSettings, Live};
use ringfort_store::{DefragCursor, MoveCounts, Mover, SlabUsage};

use super::resident::{Fragmentation, RESIDENT_MEMORY};
use crate::group::GroupReplica;
use crate::metrics::stats::DefragStats;
use crate::os::allocator::with_slab_usage;

/// How long clients wait for a slice.
const SLICE: Duration = Duration::from_millis(1);
/// The same under full memory pressure: slices must be longer than the turns of a write flood to
/// outpace it.
const SLICE_MAX: Duration = Duration::from_millis(20);
/// Pressure rises from 0 to 1 as the allocator's pages exceed `maxmemory` by these fractions. Only
/// fragmentation counts: buffers alone can exceed a small limit, and no effort would change that.
const PRESSURE_FROM: f64 = 0.05;
const PRESSURE_TO: f64 = 0.2;
/// A pass that moves less than this fraction of the fragmented bytes was futile: they belong to
/// buffers or shared values.
const FUTILE_BELOW: u64 = 8;
/// After a futile pass the next one waits this long, unless fragmentation grows.
const BACKOFF: Duration = Duration::from_secs(30);

/// The defragmentation of one worker.
#[derive(Default)]
pub(crate) struct Defragmenter {
    pass: Option<Pass>,
    /// When the last pass ended, and the fragmented bytes that it left, if it was futile.
    futile: Option<(Instant, u64)>,
}

struct Pass {
    started: Instant,
    /// The end of the last call of [`Defragmenter::step`].
    stepped: Instant,
    /// Seconds of work that it has earned. Negative after a slice has overrun.
    credit: f64,
    place: usize,
    cursor: DefragCursor,
    moved_bytes: u64,
}

impl Defragmenter {
    /// Runs a slice if the pass has earned one. Returns the time after which to call again.
    pub fn step(
        &mut self,
        groups: &mut [GroupReplica],
        live: &Live,
        stats: &DefragStats,
    ) -> Duration {
        let (settings, maxmemory, now) = (&live.defrag, live.maxmemory_bytes, Instant::now());
        let (fragmentation, next_poll) = RESIDENT_MEMORY.poll(maxmemory, now);
        if !settings.is_enabled {
            *self = Self::default();
        } else if self.pass.is_none() && self.is_due(settings, fragmentation, now) {
            self.pass = Some(Pass::new(now));
        }
        let Some(pass) = &mut self.pass else {
            stats.show_idle();
            return next_poll;
        };
        let (pace, before) = (Pace::of(settings, fragmentation, maxmemory), pass.stepped);
        let mut is_done = false;
        if let Some(slice) = pass.earn(pace, now) {
            let run = |slabs: &dyn SlabUsage| pass.run(groups, slabs, settings, now + slice);
            let (counts, done) = with_slab_usage(run).unwrap_or((MoveCounts::default(), true));
            stats.add(counts);
            is_done = done;
        }
        let pause = pass.spend(pace, now, Instant::now());
        (stats.total_us).add((pass.stepped - before).as_micros() as u64);
        (stats.current_ms).set((pass.stepped - pass.started).as_millis() as u64);
        stats.effort_percent.set(pace.percent.into());
        if is_done {
            let (moved_bytes, now) = (pass.moved_bytes, pass.stepped);
            self.end_pass(moved_bytes, RESIDENT_MEMORY.sample(maxmemory, now), now);
        }
        pause.min(next_poll)
    }

    fn is_due(
        &mut self,
        settings: &DefragSettings,
        fragmentation: Fragmentation,
        now: Instant,
    ) -> bool {
        let bytes = fragmentation.bytes();
        if let Some((ended, left)) = &mut self.futile {
            *left = bytes.min(*left);
            let growth_min = settings.ignore_bytes.max(*left / FUTILE_BELOW);
            if now < *ended + BACKOFF && bytes - *left <= growth_min {
                return false;
            }
        }
        bytes >= settings.ignore_bytes
            && fragmentation.percent() >= f64::from(settings.threshold_lower_percent)
    }

    fn end_pass(&mut self, moved_bytes: u64, left: Fragmentation, now: Instant) {
        self.pass = None;
        self.futile = (moved_bytes <= left.bytes() / FUTILE_BELOW).then_some((now, left.bytes()));
    }
}

impl Pass {
    fn new(now: Instant) -> Self {
        Self {
            started: now,
            stepped: now,
            credit: 0.0,
            place: 0,
            cursor: DefragCursor::default(),
            moved_bytes: 0,
        }
    }

    /// Credits the time since the last step. Returns the length of the slice to run now, if any.
    fn earn(&mut self, pace: Pace, now: Instant) -> Option<Duration> {
        let earned = (now - self.stepped).as_secs_f64() * pace.work_per_pause();
        self.credit = (self.credit + earned).min(pace.slice_max.as_secs_f64());
        // Every slice costs a flush of the thread's allocator cache: very short ones are not worth
        // it.
        (self.credit >= SLICE.as_secs_f64() / 2.0).then(|| Duration::from_secs_f64(self.credit))
    }

    /// Debits a step. Returns the pause that earns the next slice.
    fn spend(&mut self, pace: Pace, started: Instant, ended: Instant) -> Duration {
        self.credit -= (ended - started).as_secs_f64();
        self.stepped = ended;
        let missing = (SLICE.as_secs_f64() - self.credit).max(0.0);
        Duration::from_secs_f64(missing / pace.work_per_pause())
    }

    /// Moves data until `until`. Returns what was done, and whether the pass is complete.
    fn run(
        &mut self,
        groups: &mut [GroupReplica],
        slabs: &dyn SlabUsage,
        settings: &DefragSettings,
        until: Instant,
    ) -> (MoveCounts, bool) {
        let mut mover = Mover::new(slabs, settings.max_scan_fields);
        while let Some(group) = groups.get_mut(self.place) {
            if !group.databases.defrag_step(&mut self.cursor, &mut mover) {
                self.place += 1;
            }
            if Instant::now() >= until {
                break;
            }
        }
        self.moved_bytes += mover.counts.moved_bytes;
        (mover.counts, self.place >= groups.len())
    }
}

/// How hard a pass works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pace {
    /// Of the worker's time, from 1 to 99.
    percent: u32,
    slice_max: Duration,
}

impl Pace {
    /// Effort rises from `cycle-min` to `cycle-max` with fragmentation, as in Redis, or with memory
    /// pressure if that is higher.
    fn of(settings: &DefragSettings, fragmentation: Fragmentation, maxmemory: u64) -> Self {
        let lower = f64::from(settings.threshold_lower_percent);
        let upper = f64::from(settings.threshold_upper_percent);
        let by_fragmentation = position(fragmentation.percent(), lower, upper);
        let excess = (fragmentation.active.saturating_sub(maxmemory)).min(fragmentation.bytes());
        let pressure = match maxmemory {
            0 => 0.0,
            _ => position(excess as f64 / maxmemory as f64, PRESSURE_FROM, PRESSURE_TO),
        };
        let most = settings.cycle_max_percent;
        let least = settings.cycle_min_percent.min(most);
        Self {
            percent: least + (f64::from(most - least) * by_fragmentation.max(pressure)) as u32,
            slice_max: SLICE + (SLICE_MAX - SLICE).mul_f64(pressure * pressure),
        }
    }

    fn work_per_pause(self) -> f64 {
        f64::from(self.percent) / f64::from(100 - self.percent)
    }
}

/// Where `value` lies between `from` (0) and `to` (1). The two may be equal or swapped.
fn position(value: f64, from: f64, to: f64) -> f64 {
    if value >= to {
        1.0
    } else if value <= from {
        0.0
    } else {
        (value - from) / (to - from)
    }
}

impl DefragStats {
    fn add(&self, counts: MoveCounts) {
        self.hits.add(counts.hits);
        self.misses.add(counts.misses);
        self.key_hits.add(counts.key_hits);
        self.key_misses.add(counts.key_misses);
    }

    fn show_idle(&self) {
        self.current_ms.set(0);
        self.effort_percent.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SETTINGS: DefragSettings = DefragSettings {
        is_enabled: true,
        ignore_bytes: 4 * MIB,
        threshold_lower_percent: 10,
        threshold_upper_percent: 110,
        cycle_min_percent: 10,
        cycle_max_percent: 90,
        max_scan_fields: 1000,
    };

    fn mib(allocated: u64, active: u64) -> Fragmentation {
        Fragmentation {
            allocated: allocated * MIB,
            active: active * MIB,
        }
    }

    #[test]
    fn a_pass_starts_when_both_thresholds_are_reached() {
        let is_due = |measured| Defragmenter::default().is_due(&SETTINGS, measured, Instant::now());
        assert!(is_due(mib(100, 110)) && is_due(mib(10, 14)));
        assert!(!is_due(mib(100, 109)) && !is_due(mib(10, 13)) && !is_due(mib(0, 0)));
    }

    #[test]
    fn a_futile_pass_is_not_repeated_until_fragmentation_grows_or_time_passes() {
        let (mut defragmenter, now) = (Defragmenter::default(), Instant::now());
        defragmenter.end_pass(10 * MIB, mib(100, 120), now);
        assert!(defragmenter.is_due(&SETTINGS, mib(100, 120), now));
        defragmenter.end_pass(MIB, mib(100, 120), now);
        assert!(!defragmenter.is_due(&SETTINGS, mib(100, 124), now));
        assert!(defragmenter.is_due(&SETTINGS, mib(100, 125), now));
        assert!(defragmenter.is_due(&SETTINGS, mib(100, 120), now + BACKOFF));
        // What could not be moved has been freed: new fragmentation counts from there.
        assert!(!defragmenter.is_due(&SETTINGS, mib(100, 101), now));
        assert!(defragmenter.is_due(&SETTINGS, mib(100, 115), now));
    }

    #[test]
    fn effort_rises_with_fragmentation_and_with_pressure() {
        let pace = |active, maxmemory| Pace::of(&SETTINGS, mib(100, active), maxmemory * MIB);
        let percents = [110, 160, 210, 900].map(|active| pace(active, 0).percent);
        assert_eq!(percents, [10, 50, 90, 90]);
        assert_eq!(pace(900, 1000).slice_max, SLICE);
        assert!((45..55).contains(&pace(112, 100).percent));
        assert_eq!(pace(102, 50), pace(102, 0), "the excess is live memory");
        let full = pace(125, 100);
        assert_eq!((full.percent, full.slice_max), (90, SLICE_MAX));
    }

    #[test]
    fn cycle_max_holds_whatever_the_other_settings_say() {
        for (lower, upper) in [(10, 10), (50, 10), (0, 0)] {
            let settings = DefragSettings {
                threshold_lower_percent: lower,
                threshold_upper_percent: upper,
                cycle_min_percent: 99,
                cycle_max_percent: 5,
                ..SETTINGS
            };
            assert_eq!(Pace::of(&settings, mib(100, 110), MIB).percent, 5);
        }
    }

    #[test]
    fn a_pass_gets_its_share_of_the_time_even_when_slices_overrun() {
        for (percent, overrun) in [(1, 1), (25, 1), (25, 3), (90, 1)] {
            let slice_max = SLICE_MAX;
            let (pace, start) = (Pace { percent, slice_max }, Instant::now());
            let (mut pass, mut now, mut worked) = (Pass::new(start), start, Duration::ZERO);
            while now < start + Duration::from_secs(20) {
                let slice = pass.earn(pace, now).unwrap_or_default() * overrun;
                // Timers have a resolution of a millisecond.
                let pause = pass.spend(pace, now, now + slice).max(SLICE);
                (now, worked) = (now + slice + pause, worked + slice);
            }
            let share = 100.0 * worked.div_duration_f64(now - start);
            assert!((share / f64::from(percent) - 1.0).abs() < 0.02, "{share}");
        }
    }
}
