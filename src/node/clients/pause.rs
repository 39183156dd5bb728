//! The state of CLIENT PAUSE.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Mutex;

use ringfort_commands::Pause;
use ringfort_store::Timestamp;

use crate::os::lock::Lock;

#[derive(Default)]
pub struct ClientPause {
    pause: Mutex<Option<Pause>>,
    is_set: AtomicBool,
    /// This node has run CLIENT UNPAUSE since it started.
    has_unpaused: AtomicBool,
}

impl ClientPause {
    /// The lock-free check for the request path. The pause may have expired; see [`Self::active`].
    #[inline]
    pub fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    /// The pause that is in effect. Clears one that has expired.
    pub fn active(&self, now: Timestamp) -> Option<Pause> {
        let mut pause = self.pause.locked();
        if pause.take_if(|pause| pause.until <= now).is_some() {
            self.is_set.store(false, Relaxed);
        }
        *pause
    }

    /// Starts a pause. Combined with a running one, the later end and the stricter mode apply.
    pub fn extend(&self, mut pause: Pause, now: Timestamp) {
        let mut current = self.pause.locked();
        if let Some(running) = current.filter(|running| running.until > now) {
            pause.until = pause.until.max(running.until);
            pause.writes_only &= running.writes_only;
            pause.covers_cluster |= running.covers_cluster;
        }
        *current = Some(pause);
        self.is_set.store(true, Relaxed);
    }

    /// Another node is in a pause that this one may have started too late for. One that has ended a pause is notified of all by itself,
    /// and may be ahead of the other.
    pub(crate) fn adopt(&self, left_ms: u64, writes_only: bool, now: Timestamp) {
        let pause = Pause {
            until: Timestamp(now.0.saturating_add(left_ms)),
            writes_only,
            covers_cluster: true,
        };
        if !self.has_unpaused.load(Relaxed) {
            self.extend(pause, now);
        }
    }

    pub fn clear(&self) {
        self.has_unpaused.store(true, Relaxed);
        let mut pause = self.pause.locked();
        *pause = None;
        self.is_set.store(false, Relaxed);
    }
}
