//! Tracks the connections that have deferred commands. One that is closed keeps its sequencer until they are all released.

use super::ReplyRouter;
use crate::clients::OpenConn;
use crate::reply::outbox::{DeferredCommand, Outbox};
use crate::reply::sequencer::{Order, Release};
use crate::request::target::{ConnKey, Seq};

impl ReplyRouter {
    /// The outbox of a connection that is about to defer a command.
    pub(crate) fn deferring(&mut self, conn: &OpenConn) -> &mut Outbox {
        self.deferring.insert(conn.key());
        self.outbox(conn)
    }

    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferring.is_empty()
    }

    pub(crate) fn deferring_connections(&self) -> Vec<ConnKey> {
        self.deferring.iter().copied().collect()
    }

    /// Whether any connection has a deferred command that need not wait any longer.
    pub(crate) fn has_due(&self) -> bool {
        let outbox = |conn: &ConnKey| self.outbox_of(*conn).or_else(|| self.lingering.get(conn));
        (self.deferring.iter().filter_map(outbox)).any(|it| it.sequencer.has_due(it.replies()))
    }

    pub(crate) fn release_message(&mut self, conn: ConnKey) -> Option<DeferredCommand> {
        let outbox = self.open_or_lingering(conn)?;
        outbox.sequencer.release_message(outbox.replies())
    }

    pub(crate) fn release(
        &mut self,
        conn: ConnKey,
        order: Order,
    ) -> Option<Release<DeferredCommand>> {
        self.open_or_lingering(conn)?.release(order)
    }

    /// Stops tracking the connections that have nothing left to release.
    pub(crate) fn forget_released(&mut self) {
        self.lingering.retain(|_, it| it.sequencer.has_deferred());
        self.deferring
            .retain(|conn| match self.connections.get(*conn) {
                Some(open) => open.outbox.sequencer.has_deferred(),
                None => self.lingering.contains_key(conn),
            });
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
