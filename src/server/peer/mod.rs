//! Drives the links and snapshot transfers between nodes.

pub(crate) mod catch_up;
pub(crate) mod links;
