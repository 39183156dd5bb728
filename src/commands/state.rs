//! What a connection or a node keeps for commands, and the work that handlers leave to the node. [`Session`](crate::Session) and
//! [`Host`](crate::Host) hold these types, so they lie below the families that use them.

pub mod cluster_view;
pub mod exec_steps;
pub(crate) mod functions;
pub(crate) mod orders;
pub mod queue;
pub(crate) mod script_callers;
pub mod scripts;
pub(crate) mod shebang;
pub(crate) mod tracking;
pub mod watched;
