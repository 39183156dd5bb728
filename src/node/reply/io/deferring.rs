//! Tracks the connections that have deferred commands. One that is closed keeps its sequencer until they are all released.

use super::ReplyRouter;
use crate::clients::OpenConn;
use crate::reply::outbox::Outbox;
use crate::reply::sequencer::{Deferred, Queue};
use crate::request::invocation::Invocation;
use crate::request::target::{ConnKey, Seq};

impl ReplyRouter {
    /// Adds a command to its connection's queue. Returns the weight of that queue.
    #[inline]
    pub(crate) fn defer(&mut self, conn: &OpenConn, command: Deferred, call: &Invocation) -> usize {
        self.deferred_weight += command.weight;
        let sequencer = &mut self.connections.of(conn).outbox.sequencer;
        let queue = sequencer.queue.get_or_insert_with(|| {
            self.deferring.push(conn.key());
            Queue::new(call.caller.is_last)
        });
        queue.push(command, call);
        queue.weight()
    }

    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferring.is_empty()
    }

    fn is_due(&self, conn: ConnKey) -> bool {
        let outbox = self.outbox_of(conn).or_else(|| self.lingering.get(&conn));
        outbox.is_some_and(|it| it.sequencer.has_due(it.replies()))
    }

    /// Whether the next run of any connection may start.
    pub(crate) fn has_due(&self) -> bool {
        self.deferring.iter().any(|it| self.is_due(*it))
    }

    /// Those connections, each at least once. Also stops tracking the ones that have nothing left to release.
    pub(crate) fn due_connections(&mut self) -> Vec<ConnKey> {
        self.lingering.retain(|_, it| it.sequencer.has_deferred());
        let mut all = std::mem::take(&mut self.deferring);
        self.deferred_weight = 0;
        all.sort_unstable();
        all.dedup();
        all.retain(|conn| {
            let sequencer = self.open_or_lingering(*conn).map(|it| &it.sequencer);
            let queue = sequencer.and_then(|it| it.queue.as_ref().filter(|_| !it.is_abandoned));
            let weight = queue.map(|it| it.weight());
            self.deferred_weight += weight.unwrap_or(0);
            weight.is_some()
        });
        self.deferring = all;
        let all = self.deferring.iter().copied();
        all.filter(|it| self.is_due(*it)).collect()
    }

    /// Takes a connection's queue, which [`ReplyRouter::put_queue`] must return before another of its commands is admitted.
    pub(crate) fn take_queue(&mut self, conn: ConnKey) -> Option<Box<Queue>> {
        self.open_or_lingering(conn)?.sequencer.queue.take()
    }

    pub(crate) fn put_queue(&mut self, conn: ConnKey, queue: Box<Queue>) {
        if let Some(outbox) = self.open_or_lingering(conn).filter(|_| queue.len() > 0) {
            outbox.sequencer.queue = Some(queue);
        }
    }

    pub(crate) fn open_or_lingering(&mut self, conn: ConnKey) -> Option<&mut Outbox> {
        match self.connections.get_mut(conn) {
            Some(open) => Some(&mut open.outbox),
            None => self.lingering.get_mut(&conn),
        }
    }

    /// Handles a reply for a closed connection.
    #[cold]
    pub(super) fn drop_reply(&mut self, conn: ConnKey, seq: Seq) {
        if let Some(outbox) = self.lingering.get_mut(&conn) {
            outbox.fill(seq, b"");
        }
    }
}
