//! Routing of EVAL and FCALL, and the cluster's function libraries. The interpreter is in
//! `commands/scripting`.

pub(crate) mod denial_wire;
pub(crate) mod denials;
pub mod functions;
pub(crate) mod listing;
pub mod scripts;
pub mod sharing;
pub(crate) mod speculation;

use std::sync::Arc;

use ringfort_commands::scripting::Functions;

use crate::txn::TxnHost;

/// What scripts need from the worker.
pub trait ScriptHost: TxnHost {
    /// The function libraries of the newest topology.
    fn functions(&self) -> Arc<Functions>;
}
