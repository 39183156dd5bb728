//! Queues the invalidations of a client whose REDIRECT names a client of another node. A task of its connection sends them there.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

use super::table::Invalidation;
use crate::os::lock::Lock;

/// If the keys that wait are larger in total, everything is invalidated instead.
const QUEUED_BYTES_MAX: usize = 256 << 10;

/// The worker's end.
pub struct Relay {
    pub(super) target: u64,
    queued: Arc<Mutex<Invalidation>>,
    wake: mpsc::Sender<()>,
}

/// The task's end.
pub struct Relayed {
    queued: Arc<Mutex<Invalidation>>,
    wake: mpsc::Receiver<()>,
}

impl Relay {
    pub fn to(target: u64) -> (Self, Relayed) {
        let (queued, (sender, wake)) = (Arc::<Mutex<_>>::default(), mpsc::channel(1));
        let relay = Self {
            target,
            queued: queued.clone(),
            wake: sender,
        };
        (relay, Relayed { queued, wake })
    }

    /// Returns false if the task has ended, because the target is gone.
    pub(super) fn push(&self, invalidation: &Invalidation) -> bool {
        let mut queued = self.queued.locked();
        queued.merge(invalidation);
        if queued.keys.iter().map(|it| it.len()).sum::<usize>() > QUEUED_BYTES_MAX {
            *queued = Invalidation::ALL;
        }
        // If the channel is full, the task has been woken already.
        _ = self.wake.try_send(());
        !self.wake.is_closed()
    }
}

impl Relayed {
    /// Waits for the next invalidation. `None` once the client no longer redirects to this target, and all have been taken.
    pub async fn next(&mut self) -> Option<Invalidation> {
        loop {
            self.wake.recv().await?;
            let next = std::mem::take(&mut *self.queued.locked());
            if !next.is_empty() {
                return Some(next);
            }
        }
    }
}
