//! Drives the links, RPCs and snapshot transfers between nodes.

pub(crate) mod catch_up;
pub(crate) mod control;
pub(crate) mod feed_client;
pub(crate) mod links;
pub(crate) mod scripts;
