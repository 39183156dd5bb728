//! Makes connections with large replies take turns while the budget for expected replies is full. Each gets about the same bytes.

use std::collections::BTreeMap;
use std::future::{poll_fn, Future};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use ringfort_node::state::budgets::MemoryBudgets;

use super::{ClientThread, Connection, Handle};

/// The first connection gets its turn after this many polls at the latest, because the expected replies may be stuck.
const TURN_POLL: Duration = Duration::from_millis(1);
const TURN_POLLS_MAX: u32 = 10;

/// The waiting connections of one thread.
#[derive(Default)]
pub(super) struct ReplyQueue {
    /// In serving order. The key is the value that `served_bytes` should have at a connection's turn, and its client id.
    waiting: BTreeMap<(u64, u64), Rc<Handle>>,
    served_bytes: u64,
}

impl ReplyQueue {
    fn add(&mut self, handle: &Rc<Handle>) -> (u64, u64) {
        let round_bytes = handle.window.reply_bytes() * self.waiting.len() as u64;
        let place = (self.served_bytes + round_bytes, handle.client.id);
        self.waiting.insert(place, handle.clone());
        place
    }

    fn remove(&mut self, place: (u64, u64)) {
        self.served_bytes += self
            .waiting
            .remove(&place)
            .map_or(0, |it| it.window.reply_bytes());
        if let Some(next) = self.waiting.values().next() {
            next.wake();
        }
    }
}

impl Connection {
    /// Whether the connection must [wait](Connection::wait_for_turn) before it runs more.
    #[inline]
    pub(super) fn needs_turn(&mut self) -> bool {
        !std::mem::take(&mut self.has_turn)
            && self.handle.window.has_large_replies()
            && !self.has_region
            && (is_budget_full(&self.local) || !self.local.reply_queue.borrow().waiting.is_empty())
    }

    /// Waits for room in the budget, and keeps sending replies meanwhile. Returns false if the connection is closed.
    pub(super) async fn wait_for_turn(&mut self) -> bool {
        let local = self.local.clone();
        let place = local.reply_queue.borrow_mut().add(&self.handle);
        let mut room = pin!(async {
            for _ in (0..TURN_POLLS_MAX).take_while(|_| is_budget_full(&local)) {
                tokio::time::sleep(TURN_POLL).await;
            }
        });
        self.has_turn = poll_fn(|cx| {
            self.handle.remember(cx.waker());
            if self.handle.is_blocked.get() && !self.handle.is_broken.get() {
                self.resume_write(cx);
            }
            if self.handle.is_broken.get() {
                return Poll::Ready(false);
            }
            if local.reply_queue.borrow().waiting.keys().next() != Some(&place) {
                return Poll::Pending;
            }
            room.as_mut().poll(cx).map(|()| true)
        })
        .await;
        local.reply_queue.borrow_mut().remove(place);
        self.has_turn
    }
}

fn is_budget_full(local: &ClientThread) -> bool {
    let budget = MemoryBudgets::of(local.live.borrow().maxmemory_bytes).replies;
    local.shared.overhead.clients.expected_replies.get() > budget
}
