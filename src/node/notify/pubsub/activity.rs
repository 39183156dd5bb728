//! When this node last published. PUBLISH only sets a flag, which is turned into a time later.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Mutex;

use ringfort_cluster::Monotonic;

use crate::os::lock::Lock;

#[derive(Default)]
pub struct PublishActivity {
    is_recent: AtomicBool,
    /// No message was published after this, unless `is_recent` is set.
    last: Mutex<Option<Monotonic>>,
}

impl PublishActivity {
    /// To be called before the message's destinations are looked up.
    #[inline]
    pub fn note(&self) {
        if !self.is_recent.load(Relaxed) {
            self.is_recent.store(true, Relaxed);
        }
    }

    /// A time for which nothing was published. It is too short by up to the interval between two calls.
    pub fn quiet_us(&self, now: Monotonic) -> u64 {
        let mut last = self.last.locked();
        if self.is_recent.swap(false, Relaxed) {
            *last = Some(now);
        }
        last.map_or(u64::MAX, |last| now.0.saturating_sub(last.0))
    }
}
