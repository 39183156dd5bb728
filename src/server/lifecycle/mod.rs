//! Bootstrap, announcing the node to its cluster, rolling restarts, and graceful shutdown.

pub(crate) mod announce;
pub mod bootstrap;
pub(crate) mod restart;
pub(crate) mod shutdown;
pub mod survey;
