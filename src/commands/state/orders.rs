//! What handlers ask of their node, as the contents of a [`Pending`](crate::Pending). Their families parse and answer them.

use super::scripts::Sha;
use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_settings::AdminScope;

/// A request to move keys to another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrateOrder {
    pub host: String,
    pub port: String,
    /// The source database.
    pub from: u16,
    pub keys: Vec<Vec<u8>>,
    /// The database on the target server.
    pub database: i64,
    /// The timeout for each reply of the target server.
    pub timeout_ms: u64,
    /// COPY: keep the local keys.
    pub is_copy: bool,
    pub replaces: bool,
    /// The arguments for AUTH: a password, or a user and a password.
    pub login: Vec<Vec<u8>>,
}

/// The slots to report, and their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotStatsQuery {
    pub database: u16,
    pub first: u16,
    pub last: u16,
    pub(crate) order: Option<SlotOrder>,
    pub(crate) proto: Proto,
}

/// Orders by key count, then by slot number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotOrder {
    pub(crate) is_ascending: bool,
    pub(crate) limit: usize,
}

/// A CLIENT command that has run on this node, and whose reply has to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterClientCall {
    pub args: OwnedArgs,
    /// This node's reply, in RESP2.
    pub(crate) own: String,
    pub(crate) proto: Proto,
    pub(crate) scope: AdminScope,
}

/// The part of a command that involves the scripts of other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptTask {
    /// SCRIPT LOAD of a new script: send it to the other nodes.
    Share(Sha),
    /// SCRIPT EXISTS with these arguments: fetch the scripts that this node lacks.
    Exists(OwnedArgs),
    /// SCRIPT SHOW of a script that this node lacks: fetch it.
    Show(Sha),
    /// EVALSHA was queued in MULTI: fetch its script, and reply QUEUED.
    Queued(Sha),
    /// SCRIPT FLUSH.
    Flush,
    /// SCRIPT KILL or FUNCTION KILL has found nothing to kill on this node.
    Kill { functions: bool },
}

/// SYNC or PSYNC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PsyncRequest {
    pub of: ReplconfOptions,
    /// For PSYNC: the replication id that it knows, and the 1-based offset of the next byte that it wants. They may not
    /// match any stream here.
    pub place: Option<(Vec<u8>, i64)>,
}

/// The options that a connection has sent with REPLCONF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplconfOptions {
    /// Its listening port; 0 if it has not reported one.
    pub port: u16,
    /// Its announced address. If empty, the connection's source address is used.
    pub host: String,
    /// Whether its capabilities show a replica of Redis 4.0 or later, and of Redis 8.
    pub(crate) is_replica: bool,
    pub(crate) is_of_redis_8: bool,
    /// It is an import into ringfort, which takes memcached flags.
    pub is_ringfort: bool,
    /// RDB-ONLY: it takes the snapshot and disconnects.
    pub takes_data_alone: bool,
    /// Omit the keys from the snapshot.
    pub leaves_keys: bool,
    /// Omit the functions too.
    pub leaves_functions: bool,
    /// It has sent PSYNC or SYNC, and is receiving the stream.
    pub follows: bool,
}

/// The acknowledgements that a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledged {
    /// The client id.
    pub client: u64,
    /// The groups that it wrote to: bit `s % 64` stands for group `s`.
    pub wrote: u64,
    pub replicas: u64,
    /// Set for WAITAOF: `numlocal`, 0 or 1, for the leaders' logs. The logs of `replicas` replicas must then be synced
    /// too.
    pub synced: Option<u64>,
    /// `None` means no timeout.
    pub timeout_ms: Option<u64>,
}
