//! The server commands: state, configuration, memory, latency and lifecycle.

mod about;
mod acl;
mod by_hand;
mod command;
mod config;
mod debug;
mod doctor;
mod external_replicas;
mod hot_keys;
mod info;
mod latency;
mod memory;
mod persistence;
mod replicaof;
mod slowlog;
mod table;
#[cfg(test)]
mod tests;

pub use crate::report::{FollowedLink, FollowedServer};
pub use crate::state::orders::{PsyncRequest, ReplconfOptions};
pub use by_hand::{put_modules, COMMANDS as BY_HAND};
pub use config::{new_password, set_here};
pub use external_replicas::COMMANDS as REPLICATION_COMMANDS;
pub use hot_keys::COMMANDS as HOT_KEYS;
pub use info::info_sections;
pub use memory::contents_usage;
pub use replicaof::followed;
pub use table::COMMANDS;
