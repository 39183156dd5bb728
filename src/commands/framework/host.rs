//! The interface through which commands query or change their node. The node depends on the command table; this trait
//! keeps the table from depending on the node.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_settings::{Named, Settings};
use ringfort_store::Timestamp;

use super::session::{ClientReach, LoginRefusal, Session, Subscribed, Topic};
use crate::acl::{DeniedWhat, Users};
use crate::acl_log::AclLog;
use crate::hot_keys::HotKeyTracker;
use crate::latency::LatencyLog;
use crate::report::{CommandUse, ExternalReplicaReport, FollowedServer, InfoReport};
use crate::slowlog::SlowLog;
use crate::state::cluster_view::RedisClusterView;
use crate::state::functions::Functions;
use crate::state::orders::{
    Acknowledged, ClusterClientCall, MigrateOrder, PsyncRequest, ScriptTask, SlotStatsQuery,
};
use crate::state::scripts::Scripts;
use crate::state::tracking::Tracking;

/// The services of a node. No method blocks, except [`Host::sleep`].
pub trait Host {
    /// The node's wall clock.
    fn now(&self) -> Timestamp;

    /// Microseconds since the Unix epoch.
    fn now_us(&self) -> u64;

    fn settings(&self) -> &Settings;

    /// The data for INFO.
    fn report(&self) -> InfoReport;

    /// [`InfoReport::external_replicas`] alone.
    fn external_replicas(&self) -> Vec<ExternalReplicaReport> {
        Vec::new()
    }

    /// [`InfoReport::commands`] alone.
    fn command_use(&self) -> Vec<CommandUse>;

    /// Resets the counters (CONFIG RESETSTAT). Gauges are not affected.
    fn reset_statistics(&self);

    /// Counts a failed login or, if `what` is set, an ACL denial.
    fn count_denied(&self, what: Option<DeniedWhat>);

    /// Authenticates a login from `ip:port` if that is possible without blocking. Otherwise returns `None`, and the
    /// login is left to the node ([`Pending::Login`]).
    fn decide_login(
        &self,
        from: &str,
        name: &[u8],
        password: &[u8],
    ) -> Option<Result<(), LoginRefusal>>;

    /// The users of the cluster, as this node knows them.
    fn users(&self) -> Arc<Users>;

    fn slowlog(&self) -> &Mutex<SlowLog>;

    fn hot_keys(&self) -> &HotKeyTracker;

    fn latency(&self) -> &Mutex<LatencyLog>;

    fn acl_log(&self) -> &Mutex<AclLog>;

    /// The scripts that clients can run by their digest.
    fn scripts(&self) -> &Scripts;

    /// Whether there are other nodes that share their scripts with this one.
    fn shares_scripts(&self) -> bool {
        false
    }

    /// The functions of the cluster, as this node knows them.
    fn functions(&self) -> Arc<Functions>;

    /// Fills `bytes` with cryptographically secure random data.
    ///
    /// # Errors
    /// If the operating system provides no random data.
    fn fill_random(&self, bytes: &mut [u8]) -> std::io::Result<()>;

    /// All connections of this node, in no particular order.
    fn clients(&self) -> Vec<ClientReport>;

    /// One connection of this node.
    fn client(&self, id: u64) -> Option<ClientReport>;

    /// Closes a connection; returns false if the id is unknown. Commands that it has already sent are still applied,
    /// but their replies are dropped.
    fn kill_client(&self, id: u64) -> bool;

    /// Unblocks a client, as if it had timed out or, with `is_error`, with an error. Returns false if no client with
    /// this id is blocked.
    fn unblock_client(&self, id: u64, is_error: bool) -> bool;

    /// Suspends client commands until the pause ends. A pause replaces the previous one unless that one is stricter or
    /// longer.
    fn pause_clients(&self, pause: Pause);

    fn unpause_clients(&self);

    /// Starts a snapshot of all shards; returns false if one is already running.
    fn begin_snapshot(&self) -> bool;

    /// Blocks the calling worker (DEBUG SLEEP).
    fn sleep(&self, duration: Duration);

    /// Enables or disables active expiry, which removes expired keys before they are accessed.
    fn set_active_expire(&self, on: bool);

    /// Enables or disables a shortcut of the request path. Returns false if there is none of this name.
    fn set_shortcut(&self, name: &[u8], on: bool) -> bool;

    /// Generates a new `master_replid`.
    fn change_replication_id(&self);

    /// Returns free memory to the operating system (MEMORY PURGE).
    fn purge_memory(&self);

    /// The allocator's own report, as text.
    fn allocator_report(&self) -> String;

    /// The cluster as this node knows it now.
    fn cluster_view(&self) -> Arc<RedisClusterView>;

    /// The newest semantics version that all nodes of the cluster support.
    fn semantics(&self) -> u16;

    /// The number of replicas per shard, once the node belongs to a cluster.
    fn replicas(&self) -> Option<u8> {
        None
    }

    /// The figures of this node's search indexes, by their names in INFO without `search_`.
    fn search_figures(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Signals that a client is sent this slot map.
    fn note_map_shown(&self, _view: &RedisClusterView) {}

    /// Signals that a connection intends to read from followers.
    fn want_follower_reads(&self) {}

    /// The slot of a key, below [`crate::state::cluster_view::SLOTS`].
    fn slot_of(&self, key: &[u8]) -> u16;

    /// Subscribes a connection of the calling worker; false if it was subscribed already.
    fn subscribe(&self, session: &Session, topic: Topic, name: &[u8]) -> bool;

    /// Ends a subscription of a connection of the calling worker; false if there was none.
    fn unsubscribe(&self, client: u64, topic: Topic, name: &[u8]) -> bool;

    /// Ends all subscriptions of a connection of the calling worker.
    fn unsubscribe_all(&self, client: u64);

    /// The subscriptions of a connection of the calling worker, in no particular order.
    fn subscriptions(&self, client: u64, topic: Topic) -> Vec<Arc<[u8]>>;

    /// Records that a subscriber has switched to another protocol version.
    fn subscriber_speaks(&self, client: u64, proto: Proto);

    /// Applies the client-side caching state of a connection of the calling worker: [`Session::tracking`] and its
    /// protocol version.
    fn track(&self, session: &Session);

    /// Delivers a message to the channel's subscribers on all nodes. Returns the number of subscribers within `reach`.
    fn publish(&self, reach: ClientReach, topic: Topic, channel: &[u8], message: &[u8]) -> u64;

    /// The number of subscribers to `name`.
    fn subscribers(&self, reach: ClientReach, topic: Topic, name: &[u8]) -> u64;

    /// Names with subscribers: all, or those that match a pattern.
    fn topics(&self, reach: ClientReach, topic: Topic, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>>;

    /// The number of names with subscribers.
    fn count_topics(&self, reach: ClientReach, topic: Topic) -> u64;

    /// The master that Sentinel reports, if this node has a Sentinel port and does not act as that master.
    fn sentinel_master(&self, _is_tls: bool) -> Option<FollowedServer> {
        None
    }

    /// The replicas that Sentinel lists as up, if this node is its master.
    fn sentinel_replicas(&self, _is_tls: bool) -> Vec<ExternalReplicaReport> {
        Vec::new()
    }

    /// The server that this node replicates from, if any (REPLICAOF).
    fn followed(&self) -> Option<FollowedServer> {
        None
    }

    /// Cancels a pending shutdown; returns false if there is none.
    fn abort_shutdown(&self) -> bool;
}

/// CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    pub until: Timestamp,
    /// If set, reads are not paused.
    pub writes_only: bool,
    /// It also applies to nodes that start or join before its end.
    pub covers_cluster: bool,
}

/// Slow work that a handler defers to the node. The handler writes no reply. The node writes it when the work is done,
/// and runs no further command from the connection until then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pending {
    /// SAVE: `+OK` once all shards have a new snapshot, an error when that fails.
    Save,
    /// DEBUG RELOAD: `+OK` once all shards were read back from a fresh snapshot.
    Reload,
    /// INFO: replies once all workers have reported their current stats.
    Info(OwnedArgs),
    /// CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT: the number of keys, or at most `keys_max` of them.
    SlotKeys {
        slot: u16,
        database: u16,
        keys_max: Option<usize>,
    },
    /// Lists the links to and from other nodes.
    Links(Proto),
    /// PSYNC and SYNC: the connection becomes a replication stream and runs no further commands.
    Psync(Box<PsyncRequest>),
    /// MIGRATE: moves keys to another server.
    Migrate(Box<MigrateOrder>),
    /// CLUSTER SLOT-STATS: how many keys each slot has.
    SlotStats(SlotStatsQuery),
    /// WAIT and WAITAOF: WAIT returns the number of replicas, WAITAOF the numbers of synced local and replica logs.
    Acknowledged(Acknowledged),
    /// SHUTDOWN: the process exits without a reply, or the client gets an error.
    Shutdown(Shutdown),
    /// WATCH: looks up the keys in [`Session::watched`](super::Session) whose state is not known yet.
    Watch,
    /// EXEC: runs the steps that it left in the session, in order.
    Steps,
    /// FUNCTION LOAD, DELETE, FLUSH and RESTORE: changes the cluster's functions.
    Functions(OwnedArgs),
    /// AUTH and HELLO: verifies the password, then runs the command again.
    Login(OwnedArgs),
    /// The same after MULTI: verifies the password of the command that was queued last.
    QueuedLogin(OwnedArgs),
    /// ACL SETUSER and similar commands: changes the cluster's users.
    Users(OwnedArgs),
    /// CLIENT LIST and similar commands in a cluster: runs the command on the other nodes too, and waits until it has taken effect.
    Clients(Box<ClusterClientCall>),
    /// CLIENT TRACKING with a REDIRECT to a client that only another node can have: finds that node, then turns tracking on.
    Redirect(Box<Tracking>),
    /// CONFIG SET of cluster-wide settings: the cluster stores `shared` and any new password of the `default` user,
    /// then this node applies the remaining settings.
    SharedSettings { shared: Vec<Named>, args: OwnedArgs },
    /// REPLICAOF: the cluster starts to replicate from `server`. With `None`, it stops once it has caught up. `args` is
    /// the original call.
    Follow {
        server: Option<(String, u16)>,
        args: OwnedArgs,
    },
    /// RF.EVICTED: a line for each node, with its run ID and the number of keys that it has evicted.
    Evicted,
    /// RF.IMPORT: makes the cluster read-only for all clients but a live import, or writable again.
    Importing(bool),
    /// FLUSHALL in such a cluster: abandons the import, if that has stopped.
    AbandonImport(OwnedArgs),
    /// EVALSHA of a script that this node does not have: requests it from the other nodes, then runs the command.
    UnknownScript(OwnedArgs),
    /// An FT.* command, with its database.
    Search(u16, OwnedArgs),
    /// FLUSHALL or FLUSHDB of a database that has search indexes: drops them, then runs the command.
    FlushWithIndexes(u16, OwnedArgs),
    /// memcached's `flush_all`: orders a flush at this Unix time in milliseconds. 0 cancels that order.
    FlushAt(u64),
    /// memcached's `config get cluster`: resolves the names of the nodes.
    ItemServers { is_tls: bool },
    /// SCRIPT LOAD, EXISTS and FLUSH in a cluster.
    Scripts(ScriptTask),
}

/// SHUTDOWN's options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Shutdown {
    /// `Some(false)` skips the final snapshot (NOSAVE). The log is always synced.
    pub save: Option<bool>,
    /// Shut down without waiting.
    pub now: bool,
    /// Shut down even if the final snapshot fails.
    pub force: bool,
}

/// One connection, as CLIENT LIST shows it.
#[derive(Clone, Debug, Default)]
pub struct ClientReport {
    pub id: u64,
    /// `ip:port` of the peer and of our end.
    pub address: String,
    pub local_address: String,
    pub fd: i32,
    pub name: Vec<u8>,
    pub user: Vec<u8>,
    pub age_seconds: u64,
    pub idle_seconds: u64,
    pub database: u16,
    pub subscribed: Subscribed,
    /// Whether it is waiting in a blocking command.
    pub blocked: bool,
    /// Used and free bytes of the query buffer.
    pub query_bytes: u64,
    pub query_free_bytes: u64,
    pub argument_bytes: u64,
    /// Unsent bytes of replies.
    pub output_bytes: u64,
    pub memory_bytes: u64,
    /// Its last command: `get`, `client|list`.
    pub command: &'static str,
    pub resp: u8,
    pub lib_name: Vec<u8>,
    pub lib_version: Vec<u8>,
    pub no_evict: bool,
    pub no_touch: bool,
    /// CLIENT CAPA redirect.
    pub handles_redirects: bool,
    /// READONLY.
    pub readonly: bool,
    /// Whether it is an external replica.
    pub is_external_replica: bool,
    /// CLIENT TRACKING.
    pub tracking: Option<Box<Tracking>>,
    /// The client that its invalidation messages are redirected to has disconnected.
    pub has_broken_redirect: bool,
    /// The number of commands queued since MULTI.
    pub queued: Option<usize>,
    /// The number of watched keys.
    pub watched: usize,
    /// The number of the worker that serves it.
    pub worker: u16,
    /// Totals since it connected: bytes read, bytes sent and commands.
    pub input_bytes: u64,
    pub sent_bytes: u64,
    pub commands: u64,
    /// Will be closed once its replies are sent.
    pub closing: bool,
}
