//! Commands that outlast a turn.

mod discovery;
pub(crate) mod info;
pub(crate) mod outlines;
pub(crate) mod pending;
pub(crate) mod search;
mod slot_walks;
pub(crate) mod wait_replicas;
