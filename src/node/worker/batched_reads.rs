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
    /// Whether a command may be batched, or may overtake one that is.
    #[inline(always)]
    pub(super) fn concerns_batches(&self, prepared: &PreparedCommand) -> bool {
        let place = usize::from(prepared.group_place);
        prepared.is_here
            && (!self.cx.groups[place].standing.is_held || self.batched_reads.has_route(place))
    }
}
