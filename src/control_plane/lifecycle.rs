//! Bootstrap, announcing the node to its cluster, rolling restarts, and graceful shutdown.

pub mod announce;
pub mod bootstrap;
pub mod links;
pub mod old_data;
pub mod restart;
pub mod shutdown;
pub mod survey;
