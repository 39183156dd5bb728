//! The log of applied changes, read by backups and external replicas.

pub mod backups;
pub mod feed;
pub(crate) mod feed_memory;
pub mod feed_rpc;
pub mod feed_wire;
pub mod image;
pub mod psync;
pub mod replicaof;
pub mod saved_config;
pub mod snapshot_keys;
pub mod split_record;
