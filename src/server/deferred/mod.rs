//! Commands that outlast a turn.

pub(crate) mod functions;
pub(crate) mod pending;
pub(crate) mod scripts;
pub(crate) mod search;
pub(crate) mod settings;
pub(crate) mod users;
pub(crate) mod wait_replicas;
