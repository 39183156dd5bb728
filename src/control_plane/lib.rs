//! The I/O of cluster management: bootstrap, reports, the controller's loop, admin requests and
//! shutdown. No command on keys passes through it, so it is optimized less than the data path.
//!
//! A module imports only from those before it: `wire`, `feed_client`, `held_reads`, `script_copies`,
//! `replica_search`, `lifecycle`, `metadata`, `service`.

#![forbid(unsafe_code)]

mod calls;
mod feed_client;
pub mod held_reads;
pub mod lifecycle;
pub mod metadata;
pub mod redirects;
pub mod replica_search;
pub mod replica_sizes;
pub mod script_copies;
mod script_kill;
pub mod service;
pub mod wire;

pub use feed_client::send_feed_request;
pub use lifecycle::announce::announce;
pub use lifecycle::links::await_links;
pub use lifecycle::restart::{await_safe_stop, catch_up, report_lost_replicas};
pub use lifecycle::shutdown::hand_over;
pub use metadata::functions::sync_with_leader;
pub use metadata::users::{configured_login, configured_users, load_initial_users};
pub use service::{serve_status, watch_health, MetaService};
