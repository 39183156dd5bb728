//! ringfort: a Redis-protocol-compatible cache and key-value tier. `docs/architecture.md` maps the code. Each part of it is a package of its own, so
//! that a change is compiled where it matters. Tests and tools find all of them here.

#![forbid(unsafe_code)]

pub use ringfort_backup as backup;
pub use ringfort_cli as cli;
pub use ringfort_commands as commands;
pub use ringfort_daemon as daemon;
pub use ringfort_durability as durability;
pub use ringfort_http as http;
pub use ringfort_import as import;
pub use ringfort_node as node;
pub use ringfort_object_store as object_store;
pub use ringfort_protocol as protocol;
pub use ringfort_server as server;
pub use ringfort_settings as settings;
pub use ringfort_store as store;
