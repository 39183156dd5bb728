//! Tests that drive a whole worker.

pub(crate) mod forward_link;
pub(crate) mod offloaded_reads;
mod shortcuts;
mod start;
