//! Tests of transactions over several shards.

pub(crate) mod bare_streams;
pub(crate) mod model;
mod pipelines;
pub(crate) mod worker;
