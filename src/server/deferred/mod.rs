//! Commands that outlast a turn.

pub(crate) mod pending;
pub(crate) mod search;
pub(crate) mod wait_replicas;
