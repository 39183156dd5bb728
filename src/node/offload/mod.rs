//! Keeps large reads and writes from stalling a worker. Large replies are built, and large writes
//! applied, on background threads; large requests reach the log in parts, or without a copy.

pub(crate) mod large_applies;
pub(crate) mod large_reads;
pub mod large_writes;
mod uploads;

use ringfort_cluster::GroupId;

use crate::context::{Context, Dispatcher};
use crate::group::large_write::LargeWrite;
use crate::reply::io::{Message, Task};
use crate::request::invocation::Invocation;
use large_applies::ApplyJob;

/// The offloaded work of one worker.
#[derive(Default)]
pub struct Offload {
    /// The number of replies that background threads are building.
    running_replies: usize,
    /// Writes that wait for a log entry of their own.
    writes: Vec<LargeWrite>,
    uploads: uploads::Uploads,
    applies: Vec<ApplyJob>,
}

/// What offloading needs from the worker.
pub trait OffloadHost: Dispatcher {
    fn offload(&self) -> &Offload;

    fn offload_mut(&mut self) -> &mut Offload;

    /// Whether a write can join the turn of the group at `place` directly: this node leads the
    /// group, and no lock, queued command or blocked client is involved.
    fn accepts_plain_write(&self, invocation: &Invocation, place: usize, group: GroupId) -> bool;

    /// Reserves log space for `write`, proposes it, and drives the replica.
    fn propose_large_write(&mut self, place: usize, write: LargeWrite);

    /// Applies the entries in `turn.outputs.committed` to the group at `place`.
    fn resume_applying(&mut self, place: usize);
}

impl Offload {
    /// Whether earlier writes can still be unapplied after the turn has ended, because a log record
    /// or a large write is with a background thread.
    #[inline]
    pub(crate) fn is_behind(&self, cx: &Context) -> bool {
        cx.log.is_writing_async() || !self.applies.is_empty()
    }
}

/// Runs `work` in the node's offload pool, and then the closure that it returns on this worker.
pub(crate) fn spawn<D: Dispatcher, F: FnOnce(&mut D) + Send + 'static>(
    host: &D,
    work: impl FnOnce() -> F + Send + 'static,
) {
    let (shared, worker) = (host.cx().shared.clone(), usize::from(host.cx().number));
    let job = move || shared.inboxes[worker].send(&mut vec![Message::Task(Task::new(work()))]);
    host.cx().shared.readers.submit(Box::new(job));
}
