//! The settings of a node. Flags, environment variables, the file and `CONFIG` all derive from one
//! table.

#![forbid(unsafe_code)]

mod choices;
mod cluster;
mod defrag;
mod environment;
mod error;
mod events;
mod file;
mod forms;
pub mod glob;
mod kind;
mod listing;
mod memory;
mod per_database;
mod profile;
mod redis;
mod redis_data;
mod renames;
mod rewrite;
mod runtime;
pub mod sanitize;
mod sentinel;
mod sources;
mod table;
mod text;
mod tls;
mod units;
mod values;

pub use choices::{
    AdminScope, DebugCommand, Durability, LogFormat, LogLevel, MaxmemoryPolicy, PasswordHash,
    Profile, RedisDataFormat, TlsAuthClients, TlsAuthClientsUser,
};
pub use cluster::ClusterSettings;
pub use defrag::DefragSettings;
pub use environment::CONFIG_VARIABLE;
pub use error::{RewriteError, SetError, SettingOrigin, SettingsError};
pub use events::{event_kind, event_letters};
pub use file::{read_file, read_input};
pub use forms::{BindAddress, HostPort, OutputLimit, OutputLimits};
pub use kind::{SettingKind, SettingValue};
pub use memory::{available_memory_bytes, cache_bytes, physical_memory_bytes, ClientsLimit};
pub use per_database::PerDatabase;
pub use redis::{is_redis_directive, redis_line, redis_words};
pub use redis_data::RedisDataSettings;
pub use renames::RenamedCommand;
pub use runtime::{find_live, revision_name, LiveView, Named, Settings, ValueSource};
pub use sentinel::{SentinelPorts, SentinelSettings};
pub use sources::{read_secret, Builder};
pub use table::{find, Heading, Id, Row, SettingScope, TABLE};
pub use text::{read_pem, read_text, secret_spellings, secret_warning, SecretLine};
pub use tls::{TlsIdentity, TlsLoader, TlsSettings, TlsSwitch};
pub use units::parse_bytes;
pub use values::{BackupLogSettings, Live, Startup, HIDDEN};
