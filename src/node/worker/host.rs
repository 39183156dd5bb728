//! Connects [`NodeHost`](crate::host::NodeHost), notifications and blocking commands to the worker.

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
use crate::request::target::ReplyTo;

/// Does the work that the last command has deferred.
#[inline]
pub(crate) fn run_deferred(worker: &mut Worker) {
    for deferred in worker.host.deferred.take() {
        match deferred {
            Deferred::HangUp(owner, conn) => worker.task(owner, move |there| {
                there.cx.io.hang_up(conn);
                there.cx.flush_wanted = true;
            }),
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
