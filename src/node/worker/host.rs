//! Connects [`NodeHost`](crate::host::NodeHost), notifications and blocking commands to the worker.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

use ringfort_cluster::GroupId;
use ringfort_commands::acl::Users;
use ringfort_commands::Host;
use ringfort_durability::DiskWorker;

use super::Worker;
use crate::blocking::{self, Blocking, BlockingHost};
use crate::context::{Context, Dispatcher};
use crate::forward::LinkContext;
use crate::host::Deferred;
use crate::notify::{Notifier, NotifyHost};
use crate::request::invocation::Invocation;
use crate::request::target::{ConnKey, ReplyTo, Seq};

/// How long a killed connection may stay open for its commands in flight.
const KILL_WAIT_US: u64 = 2_000_000;

/// The commands that a worker's connections had in flight at one moment: for each connection, those before a number.
#[derive(Clone)]
pub struct InFlight(Vec<(ConnKey, Seq)>);

/// Does the work that the last command has deferred.
#[inline]
pub(crate) fn run_deferred(worker: &mut Worker) {
    for deferred in worker.host.deferred.take() {
        match deferred {
            Deferred::Kill(owner, conn) => worker.task(owner, move |there| there.kill(conn)),
            Deferred::Unblock(owner, conn, reason) => worker.task(owner, move |there| {
                blocking::unblock_client(there, conn, reason);
            }),
            Deferred::Snapshot => {
                worker.task_everywhere(|there| there.snapshots.queue_all(&there.cx))
            }
            Deferred::FollowerReads => {
                worker.task_everywhere(|there| there.follower_reads.enable(&mut there.cx));
            }
        }
    }
}

impl Worker {
    /// CLIENT KILL. Its reply has to wait for what the connection has sent to other nodes, and only an open one learns the end of that.
    pub(super) fn kill(&mut self, conn: ConnKey) {
        blocking::on_disconnect(self, conn);
        let wait_us = match self.shared.settings.has_others() {
            true => KILL_WAIT_US,
            false => 0,
        };
        let deadline = self.cx.monotonic().plus_us(wait_us);
        self.host.killed.push((conn, deadline));
        self.close_killed();
    }

    /// Closes the killed connections that have nothing in flight any more, or have waited long enough.
    pub fn close_killed(&mut self) {
        let (cx, clients) = (&mut self.cx, &self.shared.clients);
        self.host.killed.retain(|&(conn, deadline)| {
            let stays = cx.io.is_waiting(conn) && cx.monotonic() < deadline;
            if !stays {
                cx.io.hang_up(conn);
                cx.flush_wanted = true;
                clients.being_killed.fetch_sub(1, Relaxed);
            }
            stays
        });
    }

    /// The commands in flight now, except for blocking ones.
    pub fn in_flight(&self) -> InFlight {
        let without_blocked = |(conn, next): (ConnKey, Seq)| {
            let is_blocked = self.blocking.timeout_ms(conn).is_some();
            (conn, Seq(next.0 - u64::from(is_blocked)))
        };
        let waiting = self.cx.io.waiting_connections();
        InFlight(waiting.map(without_blocked).collect())
    }

    /// Whether all these commands are answered, or their connections closed.
    pub fn has_answered(&self, commands: &InFlight) -> bool {
        commands.0.iter().all(|(conn, before)| {
            let outbox = self.cx.io.outbox_of(*conn);
            outbox.is_none_or(|it| it.first_unanswered() >= before.0)
        })
    }
}

impl NotifyHost for Worker {
    #[inline]
    fn notifier(&mut self) -> (&mut Notifier, LinkContext<'_>) {
        let (cx, peers) = (&mut self.cx, self.peers.as_mut());
        (&mut self.host.notifier, LinkContext { cx, peers })
    }
}

impl BlockingHost for Worker {
    #[inline]
    fn blocking(&mut self) -> (&mut Blocking, &mut Context) {
        (&mut self.blocking, &mut self.cx)
    }

    fn users(&self) -> Arc<Users> {
        self.host.users()
    }

    fn disk_worker(&self) -> &DiskWorker {
        &self.snapshots.disk_worker
    }

    fn run_on_leader(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo) {
        self.join_when_free(invocation, group, target);
    }
}
