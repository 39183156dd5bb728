//! Tests of transactions over several groups.

pub(crate) mod bare_streams;
pub(crate) mod confined;
mod every_path;
mod exclusive;
mod model;
mod pipelines;
mod restarts;
pub(crate) mod worker;
