//! CLIENT TRACKING with a REDIRECT to a client of another node.

use std::future::Future;
use std::pin::Pin;

use ringfort_control_plane::redirects::{self, Tracker};
use ringfort_node::notify::track_through;
use ringfort_node::{OpenConn, Session, Tracking, Worker};

use super::Connection;

impl Connection {
    /// Turns tracking on, if another node has the target. The future is boxed, because it would contain itself.
    pub(super) fn redirect(
        &mut self,
        tracking: Box<Tracking>,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + '_>> {
        Box::pin(async move {
            let (id, conn) = (self.session.id, self.conn.key());
            let target = tracking.redirect.expect("it has a REDIRECT");
            let Some(relay) = redirects::open(&self.local, Tracker { id, conn }, target).await
            else {
                return format!("-{}\r\n", Tracking::NO_TARGET).into_bytes();
            };
            let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
                (session.tracking, session.is_changed) = (Some(tracking), true);
                track_through(worker, session, conn, relay);
            };
            self.capture_blocked(ask).await
        })
    }
}
