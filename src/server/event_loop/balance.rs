//! Decides how many of a worker's threads serve clients. One is best until it is saturated: it
//! batches more per poll and never waits for the lock. If it is saturated and CPUs are idle, half
//! of its connections move to another thread. They move back when the load drops or the threads
//! mostly wait for each other.

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::connection::ClientThread;
use ringfort_node::os::tasks::{sleep_period, worked};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// A thread with this load is saturated. All loads are in percent of one CPU.
const BUSY: u32 = 85;
/// A helper thread must have at least this much less load.
const LOAD_GAP: u32 = 40;
/// The idle CPU that a helper needs. With less, lock contention costs more than the thread gains.
const SPARE: u32 = 75;
/// A thread with at least this load is serving requests.
const SERVING: u32 = 5;
/// An extra thread is useless if it causes this much lock waiting for this many samples: writes are
/// applied by one thread at a time.
const CONTENDED: u32 = 80;
const CONTENDED_SAMPLES: u32 = 4;
/// One thread then serves all clients for this long, with backoff.
const SINGLE_THREAD_BACKOFF: RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(160);
/// Two threads with at most this combined load, for this many samples, merge into one.
const IDLE: u32 = 50;
const IDLE_SAMPLES: u32 = 8;

/// The thread that should take connections from `me`, given each thread's load and the idle CPU.
fn pick_helper(busy: &[u32], me: usize, spare: u32) -> Option<usize> {
    let (helper, least) = (0..).zip(busy).min_by_key(|(_, busy)| **busy)?;
    let is_wanted = busy[me] >= BUSY && spare >= SPARE && busy[me] - least >= LOAD_GAP;
    is_wanted.then_some(helper)
}

/// Whether several threads do no more than one would. `waited` is their total lock waiting.
fn is_contended(busy: &[u32], waited: u32) -> bool {
    let serving = busy.iter().filter(|busy| **busy >= SERVING).count();
    serving > 1 && waited >= CONTENDED * (serving as u32 - 1)
}

/// Balances the load of one thread. A permanent thread keeps its clients at any load.
pub async fn watch(local: Rc<ClientThread>, is_permanent: bool) {
    let mut meter = Meter::new();
    let (mut idle_samples, mut contended_samples) = (0, 0);
    loop {
        sleep_period(SAMPLE_INTERVAL).await;
        let (own, spare, waited) = meter.read(local.worker.waited());
        let busy = local.worker.note_busy(local.thread, own);
        let open = local.connections();
        local.worker.note_clients(local.thread, open);
        let is_idle = !is_permanent && own + busy[0] <= IDLE;
        idle_samples = if is_idle { idle_samples + 1 } else { 0 };
        let contended = !is_permanent && open > 0 && is_contended(&busy, waited);
        contended_samples = if contended { contended_samples + 1 } else { 0 };
        if contended_samples == CONTENDED_SAMPLES {
            local
                .worker
                .backoff
                .begin(Instant::now(), SINGLE_THREAD_BACKOFF);
        }
        if local.worker.backoff.is_active(Instant::now()) {
            local.to_move.set((0, if is_permanent { 0 } else { open }));
        } else if let Some(helper) = pick_helper(&busy, local.thread, spare) {
            local.to_move.set((helper, open / 2));
        } else if idle_samples >= IDLE_SAMPLES {
            local.to_move.set((0, open));
        } else {
            local.to_move.set((0, 0));
        }
    }
}

/// Measures this thread's load.
struct Meter {
    at: Instant,
    worked: Duration,
    waited: Duration,
    /// The machine's total idle time, if it was read.
    spare: Option<Duration>,
}

impl Meter {
    fn new() -> Self {
        Self {
            at: Instant::now(),
            worked: worked(),
            waited: Duration::ZERO,
            spare: None,
        }
    }

    /// Returns percentages since the last call: this thread's load, the idle CPU (only if the
    /// thread was saturated in both samples), and lock waiting. `waited` is the total so far.
    fn read(&mut self, waited: Duration) -> (u32, u32, u32) {
        let (at, worked) = (Instant::now(), worked());
        let passed = at.duration_since(self.at).as_micros().max(1);
        let percent = |time: Duration| (time.as_micros() * 100 / passed) as u32;
        let busy = percent(worked.saturating_sub(self.worked));
        let spare = (busy >= BUSY).then(spare_time).flatten();
        let spared = spare.zip(self.spare);
        let spared = spared.map_or(0, |(now, before)| percent(now.saturating_sub(before)));
        let waiting = percent(waited.saturating_sub(self.waited));
        *self = Self {
            at,
            worked,
            waited,
            spare,
        };
        (busy, spared, waiting)
    }
}

/// The total idle time of all CPUs since boot.
fn spare_time() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/stat").ok()?;
    let idle = text.lines().next()?.split_whitespace().nth(4)?;
    let ticks: u64 = idle.parse().ok()?;
    // The unit is 1/100 s, regardless of the kernel's tick rate.
    Some(Duration::from_millis(ticks * 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saturated_thread_gets_a_helper_if_a_cpu_is_idle() {
        assert_eq!(pick_helper(&[95, 0, 0], 0, 180), Some(1));
        assert_eq!(pick_helper(&[95, 90, 10], 1, 90), Some(2));
        assert_eq!(pick_helper(&[95, 0], 0, 10), None, "all have work");
        assert_eq!(pick_helper(&[60, 0], 0, 130), None, "it has time");
        assert_eq!(pick_helper(&[95, 80], 0, 60), None, "so has the other");
        assert_eq!(pick_helper(&[99], 0, 300), None, "there is no other");
    }

    #[test]
    fn threads_that_wait_for_each_other_are_too_many() {
        assert!(is_contended(&[95, 95], 90));
        assert!(!is_contended(&[95, 95], 40), "each does half as much again");
        assert!(!is_contended(&[95, 95, 95], 90));
        assert!(is_contended(&[95, 95, 95, 0], 170));
        assert!(!is_contended(&[95, 0], 90), "others have waited, not these");
    }

    #[tokio::test]
    async fn a_meter_tells_what_a_thread_does() {
        let mut meter = Meter::new();
        tokio::time::sleep(Duration::from_millis(400)).await;
        assert!(meter.read(Duration::ZERO).0 < 50);
        std::thread::sleep(Duration::from_millis(400));
        // What a task does is counted when the thread has nothing else to do.
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(meter.read(Duration::ZERO).0 > 50);
        assert!(spare_time() <= spare_time());
    }
}
