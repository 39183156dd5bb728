//! Point-in-time captures of groups: writing snapshots, sending them to followers, and digests.

pub mod catch_up;
mod codec;
pub mod digests;
pub mod move_pace;
pub(crate) mod replica_gc;
mod unread;
pub(crate) mod writer;
