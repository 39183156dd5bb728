//! The reply path of a worker: per-connection buffers that keep replies in request order, and the
//! routing of each reply to its waiter. Imports no subsystem and knows no sockets.

pub(crate) mod anchored;
pub mod backlog;
pub(crate) mod collector;
pub mod deferred;
pub mod held;
pub(crate) mod inbox;
pub(crate) mod io;
pub mod limits;
pub mod outbox;
pub mod pieces;
pub(crate) mod sequencer;
