//! Tests of clusters whose nodes run in one process, on real sockets.

mod admin;
mod blocking;
mod bootstrap;
mod control_plane;
mod disconnects;
mod events;
mod follower_reads;
pub(crate) mod harness;
mod load;
mod monitor;
mod multi;
mod peers;
mod pubsub;
mod random_reads;
mod recover;
mod revival;
mod shutdown;
mod sort;
mod tracking;
mod txn;
mod verify;
