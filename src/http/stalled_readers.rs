//! Closes REST clients that do not read their responses, when those take too much of a node with `maxmemory`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// A client that has accepted no byte for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// This many clients always get the full time, however large their responses are.
const SPARED_CLIENTS: usize = 16;

static BLOCKED: Mutex<Blocked> = Mutex::new(Blocked::new());

/// The memory that a response holds until it is sent, and the limit for all responses that wait.
#[derive(Clone, Copy)]
pub struct ResponseSize {
    pub bytes: u64,
    pub limit_bytes: u64,
}

/// The connections whose sockets are full, from the one that has waited longest.
struct Blocked {
    writers: BTreeMap<u64, (Instant, u64, Arc<Notify>)>,
    bytes: u64,
    last_id: u64,
}

impl Blocked {
    const fn new() -> Self {
        Self {
            writers: BTreeMap::new(),
            bytes: 0,
            last_id: 0,
        }
    }

    /// `None` if there is no room for another one. It must close at once: a notified connection closes only after all others have run.
    fn add(&mut self, size: ResponseSize, eviction: Arc<Notify>, now: Instant) -> Option<u64> {
        while let Some((&id, (since, _, eviction))) = self.writers.first_key_value() {
            let is_stalled = now - *since >= STALLED_AFTER;
            if self.bytes <= size.limit_bytes || !is_stalled && self.writers.len() < SPARED_CLIENTS
            {
                break;
            }
            tracing::warn!("closing HTTP client: unread responses take too much of maxmemory");
            is_stalled.then(|| eviction.notify_one())?;
            self.remove(id);
        }
        self.last_id += 1;
        self.bytes += size.bytes;
        self.writers
            .insert(self.last_id, (now, size.bytes, eviction));
        Some(self.last_id)
    }

    fn remove(&mut self, id: u64) {
        self.bytes -= self.writers.remove(&id).map_or(0, |it| it.1);
    }
}

/// Counts a connection as blocked until it is dropped.
pub struct BlockedWriter(u64);

impl BlockedWriter {
    /// `eviction` is notified if the connection must close later. `None` if it must close now.
    pub fn new(size: ResponseSize, eviction: Arc<Notify>) -> Option<Self> {
        let mut blocked = BLOCKED.lock().unwrap_or_else(PoisonError::into_inner);
        blocked.add(size, eviction, Instant::now()).map(Self)
    }
}

impl Drop for BlockedWriter {
    fn drop(&mut self) {
        BLOCKED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_blocked_are_closed_beyond_the_limit() {
        let (mut blocked, now) = (Blocked::new(), Instant::now());
        let size = ResponseSize {
            bytes: 10,
            limit_bytes: 30,
        };
        for _ in 0..100 {
            blocked.add(size, Arc::default(), now);
        }
        assert_eq!(blocked.writers.len(), SPARED_CLIENTS);
        blocked.add(size, Arc::default(), now + STALLED_AFTER);
        assert!(blocked.writers.keys().eq(&[14, 15, 16, 17]));
        (1..=17).for_each(|id| blocked.remove(id));
        assert_eq!(blocked.bytes, 0);
    }
}
