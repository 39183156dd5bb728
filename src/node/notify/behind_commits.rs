//! Keeps what a command publishes behind the messages and keyspace events of the commits that its client may have seen
//! (docs/design/order.md, "Messages of commits").
//!
//! Those leave as their commit becomes visible, and may still be on their way. So the connection first waits for a
//! [catch-up](super::catch_up), which covers all commands that it has received. The connections of a worker share it.

use std::sync::atomic::Ordering::Relaxed;

use super::catch_up::{self, Asker};
use super::wire::NotifyRecord;
use super::{broadcast, NotifyHost};
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::request::caller::Caller;
use crate::request::target::ReplyTo;

#[derive(Default)]
pub(crate) struct WaitingPublishers {
    /// Those that have come after the last catch-up began.
    queued: Vec<ReplyTo>,
    is_catching_up: bool,
    /// This worker has told the other nodes that commits publish.
    has_announced: bool,
    /// A catch-up has shown that they know.
    pub is_announced: bool,
}

impl WaitingPublishers {
    #[inline]
    pub fn is_due(&self) -> bool {
        !self.queued.is_empty() && !self.is_catching_up
    }
}

/// Tells all nodes that scripts or transactions publish. Until then a PUBLISH need not catch up.
pub(crate) fn announce(worker: &mut impl NotifyHost) {
    let (notifier, links) = worker.notifier();
    if !notifier.publishers.has_announced && links.cx.has(Capability::CATCH_UPS) {
        notifier.publishers.has_announced = true;
        notifier.interests.commits_publish.store(true, Relaxed);
        broadcast(links, &NotifyRecord::CommitsPublish);
    }
}

fn received_bytes(cx: &Context, conn: &OpenConn) -> u64 {
    (cx.io.client(conn.key())).map_or(0, |it| it.input_bytes.get())
}

/// Whether a connection would have to catch up before its next command publishes.
pub(crate) fn is_behind(cx: &mut Context, conn: &OpenConn) -> bool {
    cx.turn.is_distributed
        && cx.has(Capability::CATCH_UPS)
        && received_bytes(cx, conn) >= cx.io.outbox(conn).sequencer.caught_up_below
        && !planted!(PublishPassesCommits)
}

/// Makes the connection wait for a reply that it does not send.
pub(crate) fn wait(worker: &mut impl NotifyHost, conn: &OpenConn, caller: Caller) {
    let (notifier, links) = worker.notifier();
    let cx = links.cx;
    cx.io.outbox(conn).sequencer.caught_up_below = received_bytes(cx, conn) + 1;
    (notifier.publishers.queued).push(cx.io.target(conn, caller, false));
    cx.flush_wanted = true;
}

/// To be called at the end of a turn, if connections are queued and no catch-up is in progress.
#[cold]
pub(crate) fn begin_catch_up(worker: &mut impl NotifyHost) {
    let publishers = &mut worker.notifier().0.publishers;
    let (waiting, has_announced) = (
        std::mem::take(&mut publishers.queued),
        publishers.has_announced,
    );
    publishers.is_catching_up = true;
    let target = worker.call_back_later(move |worker, _| {
        let (notifier, links) = worker.notifier();
        (
            notifier.publishers.is_catching_up,
            notifier.publishers.is_announced,
        ) = (false, has_announced);
        (waiting.into_iter()).for_each(|it| links.cx.io.complete(it, b""));
    });
    catch_up::ask(worker, Asker::Publisher, target);
}
