//! The command table and the handlers: one file per family, one entry per command. Depends on the store and the
//! protocol, but not on sockets or the node.

pub mod acl;
pub mod acl_log;
mod arrays;
pub mod audit;
mod bitmaps;
pub mod blocking;
mod bloom;
pub mod by_http;
pub mod cluster;
pub mod compression;
mod connection;
mod element;
pub mod events;
pub mod framework;
pub mod gate;
mod generic;
mod geo;
pub mod growth;
mod hashes;
pub mod held_reads;
mod help;
pub mod histogram;
pub mod hot_keys;
mod hyperloglog;
pub mod internal;
pub mod items;
mod json;
mod large_work;
pub mod latency;
mod lists;
pub mod monitor;
mod names;
#[cfg(test)]
mod old_entries;
pub mod per_group;
pub mod propagation;
mod pubsub;
mod random;
pub mod report;
mod run_on;
pub mod scan;
pub mod scripting;
pub mod search;
mod server;
mod sets;
mod several;
pub mod slowlog;
pub mod state;
pub mod steps;
pub mod streams;
mod strings;
pub mod tally;
pub mod testing;
#[cfg(test)]
mod testing_host;
pub mod transactions;
mod vectors;
mod wait;
mod zsets;

pub use crate::names::CommandNames;
pub use crate::run_on::run_on;
pub use crate::state::orders::Acknowledged;
pub use connection::{
    info_of, login_in, protocol_in, ClusterClientCall, LoginRefusal, Mode as TrackingMode,
    Tracking, CLUSTER_CLIENT_COMMANDS,
};
pub use framework::call::Call;
pub use framework::error::{CommandError, CommandResult};
pub use framework::host::{ClientReport, Host, Pause, Pending, Shutdown};
pub use framework::registry::{for_each_key, registry, wrong_arity, Registered, Registry};
pub use framework::session::{
    ClientReach, Coverage, KnownSlotMap, ReplyMode, Session, Subscribed, Topic, CLIENT_COUNTER_BITS,
};
pub use framework::session_checks::{SessionCheck, SessionChecks};
pub use framework::spec::{
    Acl, Arg, ArgKind, Arity, Begin, Command, CommandFamily, Find, Flags, Further, KeyFlags,
    KeySpec, KeysWithin, Merge, MoreKeys, Run, Spread,
};
pub use generic::{sort_as_read, sort_as_sent, MigrateOrder};
pub use geo::distance_m;
pub use internal::{evict_args, limits_args, put_args, wall_args, FIELDS_SWEPT, PUT};
pub use json::JsonPath;
pub use server::{
    info_sections, new_password, set_here, FollowedLink, FollowedServer, PsyncRequest,
    ReplconfOptions,
};

/// What the registry is built from. The framework knows the families only through this.
fn declared_commands() -> impl Iterator<Item = &'static Command> {
    FAMILIES
        .iter()
        .copied()
        .flatten()
        .chain(compression::commands())
}

/// Every family's commands.
// One family per line.
static FAMILIES: &[&[Command]] = &[
    arrays::COMMANDS,
    bitmaps::COMMANDS,
    bloom::COMMANDS,
    cluster::COMMANDS,
    connection::COMMANDS,
    generic::DATABASES,
    generic::DEADLINES,
    generic::KEYS,
    generic::MIGRATE,
    generic::OBJECT,
    generic::SORT,
    geo::COMMANDS,
    hashes::COMMANDS,
    hashes::DEADLINES,
    hyperloglog::COMMANDS,
    internal::COMMANDS,
    json::COMMANDS,
    lists::COMMANDS,
    pubsub::COMMANDS,
    scripting::COMMANDS,
    scripting::FUNCTIONS,
    search::COMMANDS,
    server::BY_HAND,
    server::COMMANDS,
    server::REPLICATION_COMMANDS,
    server::HOT_KEYS,
    sets::COMMANDS,
    internal::two_phase::COMMANDS,
    internal::staged::COMMANDS,
    internal::redo::COMMANDS,
    internal::sessions::COMMANDS,
    internal::uploads::COMMANDS,
    streams::ENTRIES,
    streams::GROUPS,
    streams::WAITING,
    internal::put_back::COMMANDS,
    strings::COMMANDS,
    strings::COMPARING,
    strings::INCREX,
    transactions::COMMANDS,
    transactions::guards::COMMANDS,
    transactions::migration::COMMANDS,
    transactions::messages::COMMANDS,
    transactions::packed::COMMANDS,
    vectors::COMMANDS,
    wait::COMMANDS,
    zsets::MEMBERS,
    zsets::RANGES,
    // Must come after the commands that they stand for.
    items::COMMANDS,
];
