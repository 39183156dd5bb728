//! Connects [`crate::batched_reads`] to the worker.

use super::Worker;
use crate::batched_reads::{BatchHost, BatchedReads};
use crate::context::Context;
use crate::request::reader::PreparedCommand;

impl BatchHost for Worker {
    #[inline(always)]
    fn batched_reads(&mut self) -> (&mut BatchedReads, &mut Context) {
        (&mut self.batched_reads, &mut self.cx)
    }
}

impl Worker {
    /// Whether a command reads a group of this worker that has no replica here.
    #[inline(always)]
    pub(super) fn is_remote_read(&self, prepared: &PreparedCommand) -> bool {
        prepared.is_here
            && prepared.command.is_some_and(|it| it.reads_named_keys)
            && !self.cx.groups[usize::from(prepared.group_place)]
                .standing
                .is_held
    }
}
