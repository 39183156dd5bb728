//! Commands with several keys or none. [`planner`] decides how they run. [`spread`] splits a command into one part per group;
//! [`gather`] runs it on copies of its keys; `scan`, `random_key`, [`key_walks`] and `slots` cover the whole keyspace.
//! [`many_keys`] has the shortcut for local keys.

pub(crate) mod copy_run;
pub(crate) mod cost;
pub(crate) mod exec_parts;
pub(crate) mod gather;
pub mod gathered;
pub(crate) mod joined;
pub mod key_walks;
pub mod many_keys;
pub(crate) mod own_slots;
pub(crate) mod planner;
pub(crate) mod random_key;
pub(crate) mod scan;
pub(crate) mod scratch;
pub(crate) mod slots;
pub(crate) mod snapshot_reads;
pub(crate) mod spread;
pub(crate) mod stream_reads;
#[cfg(test)]
mod tests;

use ringfort_cluster::GroupId;
use ringfort_commands::scripting::KeyPredictor;
use ringfort_protocol::OwnedArgs;

use crate::context::Context;
use crate::memory::eviction::driver::ReadOfCopy;
use crate::notify::NotifyHost;
use crate::offload::OffloadHost;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
pub use many_keys::BatchedCommands;

/// What multi-group commands need from the layers above them.
pub trait MultiKeyHost: OffloadHost + NotifyHost {
    fn batched_commands(&mut self) -> &mut BatchedCommands;

    fn run_as_transaction(&mut self, invocation: &Invocation, target: ReplyTo);

    /// Ends the turn, and runs `task` once this worker's earlier writes are applied.
    fn after_writes(&mut self, task: impl FnOnce(&mut Self) + Send + 'static);

    /// Sends a command to its group's leader, and holds it until the next retry if that is here.
    fn forward(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo);

    /// Adds to a script's arguments the results of the KEYS and SCAN calls that it needs. `then`
    /// gets the new arguments, or an error reply.
    fn resolve_key_listings(
        &mut self,
        args: OwnedArgs,
        target: ReplyTo,
        then: impl FnOnce(&mut Self, Result<OwnedArgs, Vec<u8>>) + Send + 'static,
    );

    /// Runs a slow script without keys on its own thread.
    fn offload_keyless_script(&mut self, invocation: &Invocation, target: ReplyTo);

    /// See [`record_reads`](crate::memory::eviction::driver::record_reads).
    fn record_reads(&mut self, reads: Vec<ReadOfCopy>, tells_leaders: bool);

    fn cx_and_key_predictor(&mut self) -> (&mut Context, &mut KeyPredictor);
}
