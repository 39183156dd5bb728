//! What a node offers to the commands that ask or change it: the seam between the command table, which knows
//! no node, and the node, which knows the table.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_settings::{Named, Settings};
use ringfort_store::Timestamp;

use super::session::{ClientReach, Session, Subscribed, Topic};
use crate::acl::{DeniedWhat, Users};
use crate::acl_log::AclLog;
use crate::cluster::{RedisClusterView, SlotStatsQuestion};
use crate::connection::{ClusterClientCall, LoginRefusal, Tracking};
use crate::generic::MigrateOrder;
use crate::hot_keys::HotKeyTracker;
use crate::latency::LatencyLog;
use crate::report::{CommandUse, InfoReport, MirrorReport};
use crate::scripting::{Functions, Scripts};
use crate::server::{FollowedServer, MirrorOrder};
use crate::slowlog::SlowLog;
use crate::wait::Acknowledged;

/// Services of a node. Every call returns at once, but for [`Host::sleep`].
pub trait Host {
    /// The node's wall clock.
    fn now(&self) -> Timestamp;

    /// Microseconds since the Unix epoch.
    fn now_us(&self) -> u64;

    fn settings(&self) -> &Settings;

    /// All that INFO shows.
    fn report(&self) -> InfoReport;

    /// [`InfoReport::mirrors`] alone.
    fn mirrors(&self) -> Vec<MirrorReport> {
        Vec::new()
    }

    /// [`InfoReport::commands`] alone.
    fn command_use(&self) -> Vec<CommandUse>;

    /// Sets the counters to nothing (CONFIG RESETSTAT); gauges stay.
    fn reset_statistics(&self);

    /// Counts a failed attempt to log in, or (`what`) to do what a user has no right to.
    fn count_denied(&self, what: Option<DeniedWhat>);

    /// Decides a login from an address (`ip:port`), if that can be done at once; else it is left to the node ([`Pending::Login`]).
    fn decide_login(
        &self,
        from: &str,
        name: &[u8],
        password: &[u8],
    ) -> Option<Result<(), LoginRefusal>>;

    /// Whether this node knows what has changed in the cluster up to a few seconds ago.
    fn hears_cluster(&self) -> bool;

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

    /// Fills `bytes` with what nobody can guess.
    ///
    /// # Errors
    /// When the system gives none.
    fn fill_random(&self, bytes: &mut [u8]) -> std::io::Result<()>;

    /// All connections of this node, in no promised order.
    fn clients(&self) -> Vec<ClientReport>;

    /// One connection of this node.
    fn client(&self, id: u64) -> Option<ClientReport>;

    /// Closes a connection; false if there is none of this number. Commands that it sent before are still
    /// applied; their replies are dropped.
    fn kill_client(&self, id: u64) -> bool;

    /// Ends the wait of a connection whose command waits, as if its time were over or (`is_error`) with an error; false if none of this
    /// number waits.
    fn unblock_client(&self, id: u64, is_error: bool) -> bool;

    /// Holds clients' commands back until the pause is over. A pause replaces the one before unless that one
    /// is stricter or longer.
    fn pause_clients(&self, pause: Pause);

    fn unpause_clients(&self);

    /// Begins a snapshot of all shards; false if one is running.
    fn begin_snapshot(&self) -> bool;

    /// Stops the calling worker (DEBUG SLEEP).
    fn sleep(&self, duration: Duration);

    /// Whether keys that are due are removed before anybody asks for them.
    fn set_active_expire(&self, on: bool);

    /// A new `master_replid`.
    fn change_replication_id(&self);

    /// Gives memory that is free back to the system (MEMORY PURGE).
    fn purge_memory(&self);

    /// The allocator's own report, as text.
    fn allocator_report(&self) -> String;

    /// The cluster as this node knows it now.
    fn cluster_view(&self) -> Arc<RedisClusterView>;

    /// The version of the semantics that all nodes of the cluster know.
    fn semantics(&self) -> u16;

    /// A connection will read at followers.
    fn want_follower_reads(&self) {}

    /// The slot of a key, below [`crate::cluster::view::SLOTS`].
    fn slot_of(&self, key: &[u8]) -> u16;

    /// Subscribes a connection of the calling worker; false if it was subscribed already.
    fn subscribe(&self, session: &Session, topic: Topic, name: &[u8]) -> bool;

    /// Ends a subscription of a connection of the calling worker; false if there was none.
    fn unsubscribe(&self, client: u64, topic: Topic, name: &[u8]) -> bool;

    /// Ends all subscriptions of a connection of the calling worker.
    fn unsubscribe_all(&self, client: u64);

    /// What a connection of the calling worker is subscribed to, in no promised order.
    fn subscriptions(&self, client: u64, topic: Topic) -> Vec<Arc<[u8]>>;

    /// A subscriber goes on in another version of the protocol.
    fn subscriber_speaks(&self, client: u64, proto: Proto);

    /// Takes up what a connection of the calling worker says of its cache: [`Session::tracking`], and the protocol that it speaks.
    fn track(&self, session: &Session);

    /// Brings a message to all subscribers of a channel, on whatever node; gives how many there are within `reach`.
    fn publish(&self, reach: ClientReach, topic: Topic, channel: &[u8], message: &[u8]) -> u64;

    /// The subscribers of one name.
    fn subscribers(&self, reach: ClientReach, topic: Topic, name: &[u8]) -> u64;

    /// Names with subscribers: all, or those that match a pattern.
    fn topics(&self, reach: ClientReach, topic: Topic, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>>;

    /// The number of names with subscribers.
    fn count_topics(&self, reach: ClientReach, topic: Topic) -> u64;

    /// The address of the node that Sentinel names, if this node has a Sentinel port and is another.
    fn sentinel_master(&self, _is_tls: bool) -> Option<(String, u16)> {
        None
    }

    /// The server that this node follows, if it does (REPLICAOF).
    fn followed(&self) -> Option<FollowedServer> {
        None
    }

    /// Revokes a shutdown that waits for something; false if there is none.
    fn abort_shutdown(&self) -> bool;
}

/// CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    pub until: Timestamp,
    /// Reads go on.
    pub writes_only: bool,
}

/// What a handler leaves to the node because it takes time. The handler has written no reply: the node writes it when
/// the work is done, and until then takes no further command from the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pending {
    /// SAVE: `+OK` once all shards have a new snapshot, an error when that fails.
    Save,
    /// DEBUG RELOAD: `+OK` once all shards were read back from a fresh snapshot.
    Reload,
    /// INFO: when all workers have told their figures of now.
    Info(OwnedArgs),
    /// CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT: the number of keys, or at most `keys_max` of them.
    SlotKeys {
        slot: u16,
        database: u16,
        keys_max: Option<usize>,
    },
    /// The connections to and from other nodes.
    Links(Proto),
    /// PSYNC and SYNC: the connection sends what its client is to follow, and runs no further command.
    Mirror(Box<MirrorOrder>),
    /// MIGRATE: the keys go to another server.
    Migrate(Box<MigrateOrder>),
    /// CLUSTER SLOT-STATS: how many keys each slot has.
    SlotStats(SlotStatsQuestion),
    /// WAIT and WAITAOF: the number of replicas, or that of synced logs and that of replicas' synced logs.
    Acknowledged(Acknowledged),
    /// SHUTDOWN: no reply, the process ends; or an error.
    Shutdown(Shutdown),
    /// WATCH: the keys that [`Session::watched`](super::Session) does not know the state of are looked at.
    Watch,
    /// EXEC: the steps that it has left in the session are run, one after the other.
    Steps,
    /// FUNCTION LOAD, DELETE, FLUSH and RESTORE: the cluster changes its functions.
    Functions(OwnedArgs),
    /// AUTH and HELLO: when it is known whether the password is right, the command is run again.
    Login(OwnedArgs),
    /// ACL SETUSER and its like: the cluster changes its users.
    Users(OwnedArgs),
    /// CLIENT LIST and its like with `admin-scope cluster`: the other nodes run it too.
    Clients(Box<ClusterClientCall>),
    /// CONFIG SET that concerns all nodes: the cluster stores `shared`, and the password of the user `default` if there is a new one; then this node sets the rest.
    SharedSettings { shared: Vec<Named>, args: OwnedArgs },
    /// REPLICAOF: the cluster follows this server from now on; with none it ends that, when nothing is missing. `args`: the call.
    Follow {
        server: Option<(String, u16)>,
        args: OwnedArgs,
    },
    /// FCALL of a function that this node does not know: it learns what is new, and runs the command after that.
    UnknownFunction(OwnedArgs),
    /// EVALSHA of a script that this node does not have: it asks the other nodes, and then runs the command.
    UnknownScript(OwnedArgs),
    /// SCRIPT LOAD, EXISTS and FLUSH in a cluster.
    Scripts(crate::scripting::ScriptTask),
}

/// SHUTDOWN's options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Shutdown {
    /// `Some(false)`: without a last snapshot (NOSAVE); the log is synced in any case.
    pub save: Option<bool>,
    /// Wait for nothing.
    pub now: bool,
    /// Go down even if the last snapshot fails.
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
    /// Waits in a blocking command.
    pub blocked: bool,
    /// Unread bytes of commands, and room for more.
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
    /// READONLY.
    pub readonly: bool,
    /// It follows as a replica would.
    pub is_mirror: bool,
    /// CLIENT TRACKING.
    pub tracking: Option<Box<Tracking>>,
    /// The client is gone that was to hear of changes in its place.
    pub has_broken_redirect: bool,
    /// Commands since MULTI.
    pub queued: Option<usize>,
    /// Keys that it watches.
    pub watched: usize,
    /// The number of the worker that serves it.
    pub worker: u16,
    /// Since it came: bytes read from it, bytes sent to it, and commands.
    pub input_bytes: u64,
    pub sent_bytes: u64,
    pub commands: u64,
    /// Will be closed once its replies are out.
    pub closing: bool,
}
