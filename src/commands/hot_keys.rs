//! A node's HOTKEYS session: adds up, per key, the CPU time and the bytes that sampled requests
//! stand for. The node's workers take the samples.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringfort_store::Timestamp;

use crate::report::{CommandUse, CpuReport};

/// Keys in each ranking, well above the 64 that can be asked for.
const KEYS_MAX: usize = 512;
/// The cost of a command that has not been timed yet.
const UNTIMED_US: f64 = 1.0;

/// What HOTKEYS START has asked for.
#[derive(Clone, Debug, Default)]
pub struct TrackingOptions {
    pub by_cpu: bool,
    pub by_net: bool,
    pub count: usize,
    pub duration_ms: Option<u64>,
    pub sample_ratio: i64,
    /// Sorted. Empty selects all slots.
    pub slots: Vec<u16>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    pub cpu_us: f64,
    pub net_bytes: f64,
}

/// A session that is running or has stopped.
#[derive(Clone, Debug, Default)]
pub struct HotKeySession {
    pub options: TrackingOptions,
    pub started: Timestamp,
    /// The process' CPU time at the start.
    pub cpu_before: CpuReport,
    /// When it stopped, and the process' CPU time then.
    pub stopped: Option<(Timestamp, CpuReport)>,
    pub all_slots: Load,
    pub selected_slots: Load,
    pub by_cpu: Ranking,
    pub by_net: Ranking,
    /// The mean duration of each command, by its full name.
    mean_us: BTreeMap<String, f64>,
}

impl HotKeySession {
    /// Whether its DURATION has passed.
    pub fn is_over(&self, now: Timestamp) -> bool {
        let elapsed_ms = now.0.saturating_sub(self.started.0);
        (self.options.duration_ms).is_some_and(|ms| elapsed_ms >= ms)
    }

    /// Takes the mean durations of the commands from their statistics.
    pub fn learn_costs(&mut self, commands: Vec<CommandUse>) {
        for it in commands.into_iter().filter(|it| it.calls > 0) {
            let mean_us = it.nanoseconds as f64 / 1000.0 / it.calls as f64;
            self.mean_us.insert(it.name, mean_us);
        }
    }

    pub fn mean_us(&self, command: &str) -> f64 {
        self.mean_us.get(command).copied().unwrap_or(UNTIMED_US)
    }

    /// Counts the load of a request, and divides it among its keys, which come with their slots.
    pub fn add(&mut self, keys: &[(&[u8], u16)], load: Load) {
        self.all_slots.add(load);
        let share = Load {
            cpu_us: load.cpu_us / keys.len().max(1) as f64,
            net_bytes: load.net_bytes / keys.len().max(1) as f64,
        };
        let slots = &self.options.slots;
        for (key, slot) in keys {
            if slots.is_empty() || slots.binary_search(slot).is_ok() {
                self.selected_slots.add(share);
                self.by_cpu.add(key, share.cpu_us);
                self.by_net.add(key, share.net_bytes);
            }
        }
    }
}

impl Load {
    fn add(&mut self, other: Load) {
        self.cpu_us += other.cpu_us;
        self.net_bytes += other.net_bytes;
    }
}

/// The heaviest keys in bounded memory (the Space-Saving algorithm).
#[derive(Clone, Debug, Default)]
pub struct Ranking(BTreeMap<Box<[u8]>, Weight>);

#[derive(Clone, Copy, Debug)]
struct Weight {
    own: f64,
    /// The total of the key that it replaced.
    inherited: f64,
}

impl Ranking {
    fn add(&mut self, key: &[u8], own: f64) {
        if let Some(weight) = self.0.get_mut(key) {
            weight.own += own;
        } else if own > 0.0 {
            let inherited = self.make_room().unwrap_or(0.0);
            self.0.insert(key.into(), Weight { own, inherited });
        }
    }

    /// Removes the lightest key if the ranking is full, and returns its total.
    fn make_room(&mut self) -> Option<f64> {
        if self.0.len() < KEYS_MAX {
            return None;
        }
        let totals = self.0.iter().map(|(key, it)| (key, it.own + it.inherited));
        let (lightest, total) = totals.min_by(|a, b| a.1.total_cmp(&b.1))?;
        self.0.remove(&lightest.clone());
        Some(total)
    }

    /// The heaviest keys, in descending order.
    pub fn top(&self, count: usize) -> Vec<(&[u8], f64)> {
        let mut keys: Vec<_> = self.0.iter().map(|(key, it)| (&**key, it.own)).collect();
        keys.sort_by(|a, b| b.1.total_cmp(&a.1));
        keys.truncate(count);
        keys
    }
}

/// The session of a node, if it has one.
#[derive(Debug, Default)]
pub struct HotKeyTracker {
    is_active: AtomicBool,
    session: Mutex<Option<HotKeySession>>,
}

impl HotKeyTracker {
    /// Whether a session is running. Takes no lock.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    pub fn session(&self) -> MutexGuard<'_, Option<HotKeySession>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the last session. Returns false if that is still running.
    pub fn start(&self, options: TrackingOptions, now: Timestamp, cpu: CpuReport) -> bool {
        let mut session = self.session();
        if self.is_active.swap(true, Relaxed) {
            return false;
        }
        *session = Some(HotKeySession {
            options,
            started: now,
            cpu_before: cpu,
            ..HotKeySession::default()
        });
        true
    }

    /// Returns false if no session is running.
    pub fn stop(&self, now: Timestamp, cpu: CpuReport) -> bool {
        let mut session = self.session();
        let was_active = self.is_active.swap(false, Relaxed);
        if let Some(session) = session.as_mut().filter(|_| was_active) {
            session.stopped = Some((now, cpu));
        }
        was_active
    }

    /// Drops the last session. Returns false if that is still running.
    pub fn reset(&self) -> bool {
        let mut session = self.session();
        if !self.is_active() {
            *session = None;
        }
        session.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heavy_key_is_found_among_more_keys_than_fit() {
        let mut ranking = Ranking::default();
        for number in 0..3 * KEYS_MAX {
            ranking.add(&number.to_le_bytes(), 1.0);
            if number > KEYS_MAX && number % 64 == 0 {
                ranking.add(b"heavy", 10.0);
            }
        }
        assert_eq!(ranking.0.len(), KEYS_MAX);
        let top = ranking.top(2);
        assert_eq!((top[0], top[1].1), ((&b"heavy"[..], 150.0), 1.0));
    }

    #[test]
    fn only_keys_of_the_selected_slots_are_ranked() {
        let mut session = HotKeySession::default();
        session.options.slots = vec![7];
        let load = Load {
            cpu_us: 2.0,
            net_bytes: 100.0,
        };
        session.add(&[(b"a", 7), (b"b", 8)], load);
        session.add(&[], load);
        assert_eq!(session.by_net.top(10), [(&b"a"[..], 50.0)]);
        assert_eq!(session.all_slots.net_bytes, 200.0);
        assert_eq!(session.selected_slots.cpu_us, 1.0);
    }
}
