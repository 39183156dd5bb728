//! Connects [`crate::batched_reads`] to the worker.

use ringfort_cluster::slot_of;

use super::Worker;
use crate::batched_reads::{mgets, BatchHost, BatchedReads};
use crate::context::Context;
use crate::multikey::merged_reads::{may_merge, MergedReads, MERGED_KEYS_MAX};
use crate::request::invocation::ClientCall;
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

    /// Starts an MGET over several groups that is not deferred. Returns false for other commands, and if it has to follow earlier ones.
    pub(super) fn batch_mget(&mut self, call: &ClientCall) -> bool {
        let (cx, args) = (&mut self.cx, &call.invocation.args);
        if !may_merge(cx, &call.invocation) || args.len() > MERGED_KEYS_MAX {
            return false;
        }
        let outbox = cx.io.outbox(call.conn);
        if outbox.expects_large_replies()
            || outbox.is_waiting() && !args.from(1).all(|key| outbox.may_read(slot_of(key).0))
        {
            return false;
        }
        let (seq, target) = (outbox.next_place(), cx.io.target_of(call));
        // Its slots are in the connection's `CommandOrder`.
        cx.io.outbox(call.conn).note_slot(seq, None);
        mgets::start(self, MergedReads::of(&[(call.invocation, target)]));
        true
    }
}
