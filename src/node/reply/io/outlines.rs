//! Hands [outlines](ringfort_commands::held_reads) to the server, which fetches what they refer to, and takes the results.

use ringfort_protocol::ReplyLimit;

use super::ReplyRouter;
use crate::reply::backlog::ComingReply;
use crate::reply::pieces::WaitingReply;
use crate::request::target::{ReplyTo, Waiter};

impl ReplyRouter {
    /// Lets a callback that only splits its reply get an outline as it is.
    pub(crate) fn pass_outline_to(&mut self, target: &ReplyTo) {
        if let Waiter::Callback(number) = target.waiter {
            self.callbacks[number as usize].takes_outline = true;
        }
    }

    /// Returns false if the waiter only passes the outline on.
    #[cold]
    pub(super) fn queue_outline(&mut self, waiter: Waiter, outline: &[u8]) -> bool {
        let thread = match waiter {
            Waiter::Callback(number)
                if self
                    .callbacks
                    .get(number as usize)
                    .is_some_and(|it| !it.takes_outline) =>
            {
                0
            }
            Waiter::Client { .. } => {
                match waiter.client().and_then(|it| self.connections.get(it.0)) {
                    Some(connection) if connection.outbox.is_collecting() => return false,
                    connection => connection.map_or(0, |it| it.thread),
                }
            }
            _ => return false,
        };
        (self.pending_io[usize::from(thread)].outlines).push((waiter, outline.to_vec()));
        true
    }

    /// The limit for the replies that use no keys, also for all those of one transaction.
    pub fn own_reply_limit(&self) -> ReplyLimit {
        self.reply_limits.of_transaction(0)
    }

    /// Whether the waiter of an outline needs its reply in one piece.
    pub fn needs_whole(&self, waiter: Waiter) -> bool {
        (waiter.client()).is_none_or(|it| self.outbox_of(it.0).is_some_and(|it| it.is_translated))
    }

    /// The error for an outline whose reply has `bytes`, of which one read has `largest_bytes`, if it is too large for its waiter.
    pub fn refusal(&self, waiter: Waiter, bytes: usize, largest_bytes: usize) -> Option<Vec<u8>> {
        let of_client = waiter.client().map(|_| self.reply_limits.of_parts());
        let of_node =
            (self.needs_whole(waiter)).then(|| self.reply_limits.of_transaction(largest_bytes));
        (of_client.into_iter().chain(of_node)).find_map(|it| it.refusal(bytes))
    }

    /// Delivers the reply that an outline stood for, or an error.
    pub fn complete_whole(&mut self, waiter: Waiter, reply: Vec<u8>) {
        self.complete_waiting_here(waiter, WaitingReply::of(reply));
    }

    /// The same for a waiter that does not [need it whole](ReplyRouter::needs_whole).
    pub fn complete_in_parts(&mut self, waiter: Waiter, reply: ComingReply) {
        let (conn, seq) = waiter.client().expect("only clients take parts");
        match self.outbox_if_open(conn) {
            Some(outbox) => outbox.fill_in_parts(seq, reply),
            None => self.drop_reply(conn, seq),
        }
        self.touch(conn);
    }
}
