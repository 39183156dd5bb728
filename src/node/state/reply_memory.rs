//! Bounds the memory of replies on a node with `maxmemory`, for all protocols and threads. While it is used up, clients with large
//! replies take turns, and those that have stopped reading are closed. The connections do the waiting and closing.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::Mutex;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::budgets::{MemoryBudgets, SharedGauge};
use crate::os::lock::Lock;
use crate::os::socket::{is_writable, limit_unsent, tcp_info};
use crate::reply::pieces::held_reply_bytes;

/// A client with smaller replies never waits for a turn.
pub const LARGE_REPLY_BYTES: u64 = 16 << 10;
/// The assumed size of a new client's replies, unless the stored values are larger.
const FIRST_REPLY_BYTES: u64 = 64 << 10;
const VALUE_BYTES_MAX: u64 = 1 << 20;
/// The approximate memory of a busy connection, without its replies.
const CONNECTION_BYTES: u64 = 24 << 10;
/// Fewer clients than this cannot make others wait, however large their replies are.
const BLOCKING_CLIENTS_MIN: u64 = 4;
const TURN_POLL: Duration = Duration::from_millis(1);
/// Expected replies may be stuck, so they delay a turn by a limited number of polls, which grows with its reply.
const TURN_POLLS_MIN: u64 = 10;
const TURN_POLLS_MAX: u64 = 100;
/// A client that has transferred no byte for this long is stalled.
const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// The timeout shrinks to this while stalled clients keep blocking the queue.
pub const STALL_TIMEOUT_MIN: Duration = Duration::from_millis(15);

/// The node's accounts of client memory, and the queue of clients that wait for it.
pub struct ReplyMemory {
    /// The estimated replies of the commands in flight.
    pub expected_replies: SharedGauge,
    /// Requests that are read and held back.
    pub held_requests: SharedGauge,
    /// The requests of clients whose sockets are full.
    pub blocked_requests: SharedGauge,
    /// Their replies, each [capped](Self::capped), and counted in full even if they are shared.
    pub blocked_replies: SharedGauge,
    /// HTTP responses that wait for full sockets.
    pub blocked_responses: SharedGauge,
    expected_bytes_max: AtomicU64,
    unsent_bytes_max: AtomicU64,
    socket_bytes_max: AtomicU64,
    value_bytes: AtomicU64,
    queue: Mutex<Queue>,
    waiting: AtomicUsize,
    shortened: Mutex<Option<ShortTimeout>>,
    closed_at: Mutex<Option<Instant>>,
}

/// Each client gets about the same bytes, so one with small replies passes those with large ones.
#[derive(Default)]
struct Queue {
    /// In serving order. The key is the value that `served_bytes` should have at the client's turn, and a serial number.
    waiting: BTreeMap<(u64, u64), Option<Waker>>,
    served_bytes: u64,
    serial: u64,
}

#[derive(Clone, Copy)]
struct ShortTimeout {
    timeout: Duration,
    since: Instant,
}

impl Default for ReplyMemory {
    fn default() -> Self {
        Self {
            expected_replies: SharedGauge::default(),
            held_requests: SharedGauge::default(),
            blocked_requests: SharedGauge::default(),
            blocked_replies: SharedGauge::default(),
            blocked_responses: SharedGauge::default(),
            expected_bytes_max: u64::MAX.into(),
            unsent_bytes_max: u64::MAX.into(),
            socket_bytes_max: u64::MAX.into(),
            value_bytes: LARGE_REPLY_BYTES.into(),
            queue: Mutex::default(),
            waiting: AtomicUsize::new(0),
            shortened: Mutex::default(),
            closed_at: Mutex::default(),
        }
    }
}

impl ReplyMemory {
    /// `closes_clients` is false if `maxmemory-clients` limits the unsent replies instead.
    pub fn set_limits(&self, maxmemory_bytes: u64, closes_clients: bool, connections: u64) {
        let budgets = MemoryBudgets::of(maxmemory_bytes);
        let (unsent, socket) = match closes_clients && maxmemory_bytes > 0 {
            true => (
                (budgets.stalled_replies).saturating_sub(connections * CONNECTION_BYTES),
                maxmemory_bytes,
            ),
            false => (u64::MAX, u64::MAX),
        };
        self.expected_bytes_max.store(budgets.replies, Relaxed);
        // The memory of connections that were just closed is still resident.
        let is_closing =
            (self.closed_at.locked()).is_some_and(|at| at.elapsed() < STALL_TIMEOUT_MAX);
        let unsent = if is_closing {
            unsent.min(self.limit_bytes())
        } else {
            unsent
        };
        (self.unsent_bytes_max).store(unsent.max(budgets.replies), Relaxed);
        self.socket_bytes_max.store(socket, Relaxed);
    }

    /// Gives a new client its share of socket buffers, which count towards a container's memory limit.
    pub fn limit_socket(&self, socket: &impl AsFd, connections: usize) {
        limit_unsent(
            socket,
            self.socket_bytes_max.load(Relaxed) / connections.max(1) as u64,
        );
    }

    pub(crate) fn set_mean_value_bytes(&self, bytes: u64) {
        (self.value_bytes).store(bytes.clamp(LARGE_REPLY_BYTES, VALUE_BYTES_MAX), Relaxed);
    }

    /// The size to assume for one value.
    pub fn value_bytes(&self) -> u64 {
        self.value_bytes.load(Relaxed)
    }

    /// The size to assume for a client's first reply with this many values.
    pub fn first_reply_bytes(&self, values: usize) -> u64 {
        (values as u64 * self.value_bytes()).max(FIRST_REPLY_BYTES)
    }

    /// The limit for [`Self::used_bytes`].
    pub fn limit_bytes(&self) -> u64 {
        self.unsent_bytes_max.load(Relaxed)
    }

    /// The unsent replies of all clients, and the requests that wait behind them.
    pub fn used_bytes(&self) -> u64 {
        held_reply_bytes() + self.blocked_responses.get() + self.blocked_requests.get()
    }

    /// What a client with this much unsent data adds to `blocked_replies`.
    pub fn capped(&self, bytes: u64) -> u64 {
        bytes.min(self.limit_bytes() / BLOCKING_CLIENTS_MIN)
    }

    /// What the commands in flight may expect in total. `None` while unsent replies leave no room.
    #[inline]
    pub fn room_bytes(&self) -> Option<u64> {
        let unsent = self.blocked_replies.get().min(self.used_bytes());
        let budget = self.expected_bytes_max.load(Relaxed);
        Some((self.limit_bytes().checked_sub(unsent)?).clamp(budget / 4, budget))
    }

    /// Whether a client with large replies must [wait](Self::turn) before it runs a command.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.waiting.load(Relaxed) > 0
            || (self.room_bytes()).is_none_or(|room| self.expected_replies.get() > room)
    }

    /// Waits until there is room for a reply. Calls `close_stalled` while it is first in the queue and there is none.
    pub async fn turn(&self, reply_bytes: u64, close_stalled: impl Fn()) {
        let place = Place::take(self, reply_bytes);
        let mut polls = (reply_bytes / LARGE_REPLY_BYTES).clamp(TURN_POLLS_MIN, TURN_POLLS_MAX);
        loop {
            place.until_first().await;
            match self.room_bytes() {
                None => close_stalled(),
                Some(room) if self.expected_replies.get() <= room => return,
                Some(_) if polls == 0 => return,
                Some(_) => polls -= 1,
            }
            tokio::time::sleep(TURN_POLL).await;
        }
    }

    /// How long a client may now go without reading.
    pub fn stall_timeout(&self, now: Instant) -> Duration {
        let recent = |it: &ShortTimeout| now - it.since < STALL_TIMEOUT_MAX;
        let shortened = self.shortened.locked().filter(recent);
        shortened.map_or(STALL_TIMEOUT_MAX, |it| it.timeout)
    }

    /// Whether stalled clients are to be closed. For clients in the queue, most of the memory is freed at once.
    pub fn is_short(&self, now: Instant) -> bool {
        let (used, limit) = (self.used_bytes(), self.limit_bytes());
        used > limit || used > limit / 4 && self.stall_timeout(now) < STALL_TIMEOUT_MAX
    }

    /// To be called when a stalled client is closed. At a second per round, a queue of such clients would last for minutes.
    pub fn note_closed(&self, now: Instant) {
        *self.closed_at.locked() = Some(now);
        let timeout = (self.stall_timeout(now) / 4).max(STALL_TIMEOUT_MIN);
        let mut shortened = self.shortened.locked();
        let is_new_round = shortened.is_none_or(|it| now - it.since >= it.timeout);
        if is_new_round && self.waiting.load(Relaxed) > 0 {
            *shortened = Some(ShortTimeout {
                timeout,
                since: now,
            });
        }
    }
}

/// Whether a client that has made no progress for `idle` has stopped reading. With data in flight it waits for the network, and
/// gets the full time.
pub fn is_stalled(socket: &impl AsFd, idle: Duration, timeout: Duration) -> bool {
    let is_window_closed = || tcp_info(socket).is_some_and(|it| it.tcpi_unacked == 0);
    (idle >= STALL_TIMEOUT_MAX || idle >= timeout && is_window_closed()) && !is_writable(socket)
}

/// A client's place in the queue, until it is dropped.
struct Place<'a> {
    memory: &'a ReplyMemory,
    key: (u64, u64),
    reply_bytes: u64,
}

impl<'a> Place<'a> {
    fn take(memory: &'a ReplyMemory, reply_bytes: u64) -> Self {
        let mut queue = memory.queue.locked();
        let round_bytes = reply_bytes * memory.waiting.fetch_add(1, Relaxed) as u64;
        queue.serial += 1;
        let key = (queue.served_bytes + round_bytes, queue.serial);
        queue.waiting.insert(key, None);
        Self {
            memory,
            key,
            reply_bytes,
        }
    }

    async fn until_first(&self) {
        poll_fn(|cx| {
            let waiting = &mut self.memory.queue.locked().waiting;
            if waiting.keys().next() == Some(&self.key) {
                return Poll::Ready(());
            }
            waiting.insert(self.key, Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queue = self.memory.queue.locked();
        queue.waiting.remove(&self.key);
        queue.served_bytes += self.reply_bytes;
        self.memory.waiting.fetch_sub(1, Relaxed);
        let next = queue.waiting.values_mut().next().and_then(Option::take);
        drop(queue);
        next.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_reply_makes_nobody_wait_and_many_do() {
        let memory = ReplyMemory::default();
        memory.set_limits(100 << 20, true, 10);
        let (replies, responses) = (
            memory.blocked_replies.charge(),
            memory.blocked_responses.charge(),
        );
        responses.set(1 << 30);
        replies.set(memory.capped(1 << 30));
        assert!(!memory.is_crowded() && memory.is_short(Instant::now()));
        replies.set(10 * memory.capped(100 << 20));
        assert!(memory.is_crowded());
    }

    #[test]
    fn the_timeout_shrinks_only_while_stalled_clients_hold_up_others() {
        let (memory, start) = (ReplyMemory::default(), Instant::now());
        let after_closing_at = |ms| {
            let now = start + Duration::from_millis(ms);
            memory.note_closed(now);
            memory.stall_timeout(now).as_millis()
        };
        assert_eq!(after_closing_at(0), 1000);
        let _place = Place::take(&memory, 1);
        assert_eq!(
            [0, 1, 250, 320, 340].map(after_closing_at),
            [250, 250, 62, 15, 15]
        );
        assert_eq!(
            memory.stall_timeout(start + Duration::from_secs(2)),
            STALL_TIMEOUT_MAX
        );
    }
}
