//! The shortcuts by which a client's command needs no log entry, and the checks of the cluster port.

pub(crate) mod cluster_port;
pub(crate) mod fast_path;
pub(crate) mod local_read;
pub(crate) mod noop_writes;
pub(crate) mod observe;
pub(crate) mod shared_reads;
pub mod startup_commands;
