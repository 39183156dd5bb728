//! Assembles a node from the other crates, and runs it from its first port to its shutdown. The
//! allocator, the panic hook and logging belong to the process, so the caller sets them up.

mod continuous_backup;
mod delayed_flush;
mod durability_change;
mod first_load;
mod founder;
mod ports;
pub mod preflight;
mod replicaof;
mod service_manager;
mod signals;
mod standalone;
mod start;

pub use durability_change::beside_a_store;
pub use signals::StopSignals;
pub use start::{is_rejection, serve};

/// An error with a message for the operator.
pub type AnyError = Box<dyn std::error::Error>;
