//! What the worker provides to [`crate::multikey`].

use ringfort_cluster::GroupId;
use ringfort_commands::scripting::KeyPredictor;
use ringfort_protocol::OwnedArgs;

use super::Worker;
use crate::context::Context;
use crate::memory::eviction::driver::{record_reads, ReadOfCopy};
use crate::multikey::{BatchedCommands, MultiKeyHost};
use crate::offload::large_applies;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::scripting::{listing, speculation};
use crate::txn;

impl MultiKeyHost for Worker {
    #[inline]
    fn batched_commands(&mut self) -> &mut BatchedCommands {
        &mut self.batched
    }

    fn run_as_transaction(&mut self, invocation: &Invocation, target: ReplyTo) {
        txn::transact(self, invocation, target);
    }

    fn after_writes(&mut self, task: impl FnOnce(&mut Self) + Send + 'static) {
        // Unlike `flush`, this does not wait for offloaded writes or run them on the worker.
        self.end_turn(false);
        large_applies::after_all(self, task);
    }

    fn forward(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo) {
        crate::forward::submit(self, invocation, group, target);
    }

    fn resolve_key_listings(
        &mut self,
        args: OwnedArgs,
        target: ReplyTo,
        then: impl FnOnce(&mut Self, Result<OwnedArgs, Vec<u8>>) + Send + 'static,
    ) {
        listing::with_listed_keys(self, args, target, then);
    }

    fn offload_keyless_script(&mut self, invocation: &Invocation, target: ReplyTo) {
        speculation::start_keyless(self, invocation, target);
    }

    fn record_reads(&mut self, reads: Vec<ReadOfCopy>, tells_leaders: bool) {
        record_reads(self, reads, tells_leaders);
    }

    fn cx_and_key_predictor(&mut self) -> (&mut Context, &mut KeyPredictor) {
        (&mut self.cx, &mut self.transactions.predictor)
    }
}
