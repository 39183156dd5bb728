//! The state that a connection keeps between commands: plain data, no sockets.

use std::sync::Arc;

use ringfort_cluster::{GroupId, MapVersion};
use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_settings::{AdminScope, Settings};

use super::host::Pending;
use crate::acl::{User, Users, DEFAULT_USER};
use crate::state::exec_steps::Steps;
use crate::state::orders::ReplconfOptions;
use crate::state::queue::Queue;
use crate::state::tracking::Tracking;
use crate::state::watched::WatchedKeys;

/// The low bits of a client id, which count the connections of one node. In a cluster the bits above them tell the nodes apart.
pub const CLIENT_COUNTER_BITS: u32 = 36;

/// The state of one client connection that commands can see and change.
#[derive(Clone, Debug)]
pub struct Session {
    /// Unique in the cluster, ascending on each node (CLIENT ID).
    pub id: u64,
    pub database: u16,
    pub proto: Proto,
    pub authenticated: bool,
    /// The current user. `None` means `default` with full permissions.
    pub user: Option<Arc<User>>,
    /// The user has restricted permissions, so each command is checked.
    pub is_limited: bool,
    /// The node's own internal session. It bypasses ACLs and `rename-command`.
    pub is_own: bool,
    /// It belongs to a live import.
    pub is_importer: bool,
    /// A live import has made the cluster read-only for it.
    pub refuses_writes: bool,
    /// The session serves HTTP requests, so no command may leave state on it.
    pub is_by_http: bool,
    /// The result of a deferred login, which the command consumes when it runs again.
    pub login: Option<Result<(), LoginRefusal>>,
    /// The version of the user table when the session's user was last looked up.
    pub users_version: u64,
    /// The users by which it was let in while its node could not confirm that they are current.
    pub unconfirmed: Option<Arc<Users>>,
    pub name: Vec<u8>,
    pub lib_name: Vec<u8>,
    pub lib_version: Vec<u8>,
    /// `ip:port` of the peer and of our end.
    pub address: String,
    pub local_address: String,
    pub no_evict: bool,
    pub no_touch: bool,
    /// CLIENT CAPA redirect. Only the CAPA filter reads it.
    pub handles_redirects: bool,
    /// The connection came in by the cluster port.
    pub is_cluster: bool,
    /// It came in by a cluster port at which the node is listed as a replica.
    pub is_on_replica_port: bool,
    pub slot_map: KnownSlotMap,
    /// What its last command on all keys had to cover on the cluster port.
    pub coverage: Coverage,
    /// The connection came in by a Sentinel port.
    pub is_sentinel: bool,
    /// The client uses the memcached protocol. Its requests are translated into dedicated commands.
    pub is_items: bool,
    /// The client speaks TLS.
    pub is_tls: bool,
    /// READONLY: replicas may answer its reads.
    pub is_readonly: bool,
    pub replies: ReplyMode,
    /// Set by QUIT and by a CLIENT KILL of the connection itself: close once the reply is sent.
    pub close_after_reply: bool,
    /// Deferred work that the node takes from here and completes before it replies.
    pub pending: Option<Pending>,
    /// Whether the reply to `pending` is sent (CLIENT REPLY).
    pub wants_pending: bool,
    /// The commands queued since MULTI.
    pub queue: Option<Box<Queue>>,
    /// The watched keys and their state at the time of WATCH.
    pub watched: Option<Box<WatchedKeys>>,
    /// The remaining steps of EXEC.
    pub steps: Option<Box<Steps>>,
    /// Set by a command that must be answered before the connection's next command runs, because it may take long or is
    /// in progress in several places at once. The connection clears the flag.
    pub waits_for_reply: bool,
    /// Set together with `waits_for_reply` by a command that did not run. It is retried once all earlier commands are
    /// answered.
    pub runs_again: bool,
    /// Its next PING or UNSUBSCRIBE has already waited for the messages on their way (`node/notify/catch_up.rs`).
    pub has_caught_up: bool,
    /// Its next commands may have to wait for earlier ones (`node/txn/pipeline.rs`).
    pub is_ordered: bool,
    /// Subscription counts. The node keeps the names.
    pub subscribed: Subscribed,
    /// CLIENT TRACKING: the client caches what it reads and receives invalidation messages.
    pub tracking: Option<Box<Tracking>>,
    /// The options that it sent with REPLCONF.
    pub replconf: Option<Box<ReplconfOptions>>,
    /// The groups that it may have written to since it was opened: bit `s % 64` stands for group `s`. For WAIT.
    pub wrote: u64,
    /// The group to which all its commands in flight have gone, if that is known, by a map of this version.
    pub lane: Option<(MapVersion, GroupId)>,
    /// Id of the last command, `usize::MAX` before the first.
    pub last_command: usize,
    /// Set when a command may have changed the session. The connection clears the flag.
    pub is_changed: bool,
}

/// What a connection can be subscribed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A separate namespace of channels that are assigned to slots.
    ShardChannel,
    /// The feed of executed commands (MONITOR). It has no names.
    Commands,
}

impl Topic {
    /// What a command publishes to, if `name` is PUBLISH or SPUBLISH.
    pub fn published_by(name: &[u8]) -> Option<Self> {
        let is = |known: &[u8]| name.eq_ignore_ascii_case(known);
        (is(b"PUBLISH").then_some(Self::Channel)).or(is(b"SPUBLISH").then_some(Self::ShardChannel))
    }

    pub const ALL: [Topic; 4] = [
        Topic::Channel,
        Topic::Pattern,
        Topic::ShardChannel,
        Topic::Commands,
    ];
}

/// How much of the cluster a connection sees. On the plain port the cluster appears as one Redis server; on the cluster
/// port each node does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientReach {
    Cluster,
    /// The clients of this node, except those of its replica port.
    Node,
    /// Cluster clients take that port for another node.
    ReplicaPort,
}

/// What the node knows of the slot map that a cluster client holds, by the generations of its own maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownSlotMap {
    /// It connected in this generation, and may have an earlier map.
    Connected(u64),
    /// It was sent the map of this generation.
    Shown(u64),
    /// It was refused in this generation, because the node is a standby.
    Warned(u64),
    /// It was told that its map is outdated.
    Outdated,
}

/// The slots that a command on all keys covers on the cluster port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Coverage {
    #[default]
    Own,
    /// For SCAN: also those that the node had in earlier maps.
    Former,
    /// For SCAN at a standby.
    All,
}

/// Counts subscriptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Subscribed {
    pub channels: u32,
    pub patterns: u32,
    pub shard_channels: u32,
    /// MONITOR: 1, or 0.
    pub commands: u32,
}

impl Subscribed {
    /// Whether there is any subscription.
    #[inline]
    pub fn is_any(&self) -> bool {
        self.channels | self.patterns | self.shard_channels | self.commands != 0
    }

    /// Whether there is any pub/sub subscription, as opposed to MONITOR.
    pub fn is_to_channels(&self) -> bool {
        self.channels | self.patterns | self.shard_channels != 0
    }

    /// Whether the connection runs MONITOR.
    pub fn is_monitor(&self) -> bool {
        self.commands != 0
    }

    pub fn to(&mut self, topic: Topic) -> &mut u32 {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::ShardChannel => &mut self.shard_channels,
            Topic::Commands => &mut self.commands,
        }
    }

    /// The count in the reply to a subscribe or unsubscribe command. Shard channels are counted separately.
    pub fn reported_count(&self, topic: Topic) -> u32 {
        match topic {
            Topic::Channel | Topic::Pattern => self.channels + self.patterns,
            Topic::ShardChannel => self.shard_channels,
            Topic::Commands => self.commands,
        }
    }
}

/// CLIENT REPLY.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// The next command's reply is dropped; set by CLIENT REPLY SKIP.
    SkipNext,
}

impl Session {
    /// A new connection. `authenticated` is true if no password is required.
    pub fn new(id: u64, address: String, local_address: String, authenticated: bool) -> Self {
        Self {
            id,
            database: 0,
            proto: Proto::Resp2,
            authenticated,
            user: None,
            is_limited: false,
            is_own: false,
            is_importer: false,
            refuses_writes: false,
            is_by_http: false,
            login: None,
            users_version: 0,
            unconfirmed: None,
            name: Vec::new(),
            lib_name: Vec::new(),
            lib_version: Vec::new(),
            address,
            local_address,
            no_evict: false,
            no_touch: false,
            handles_redirects: false,
            is_cluster: false,
            is_on_replica_port: false,
            slot_map: KnownSlotMap::Connected(0),
            coverage: Coverage::Own,
            is_sentinel: false,
            is_items: false,
            is_tls: false,
            is_readonly: false,
            replies: ReplyMode::On,
            close_after_reply: false,
            pending: None,
            wants_pending: true,
            queue: None,
            watched: None,
            steps: None,
            waits_for_reply: false,
            has_caught_up: false,
            runs_again: false,
            is_ordered: false,
            subscribed: Subscribed::default(),
            tracking: None,
            replconf: None,
            wrote: 0,
            lane: None,
            last_command: usize::MAX,
            is_changed: false,
        }
    }

    /// Switches the session to this user, with the user's current permissions.
    pub fn speak_as(&mut self, user: &Arc<User>) {
        self.is_limited = !user.may_all();
        let is_usual = !self.is_limited && user.name() == DEFAULT_USER;
        self.user = (!is_usual).then(|| user.clone());
    }

    /// The node has learned that the users are not those by which it has checked this session `before`. If its user differs,
    /// the session must authenticate again, unless that user needs no password.
    pub fn prove_again(&mut self, before: &Users, users: &Users, login: Option<OwnedArgs>) {
        // An AUTH that has not been answered yet was checked by the earlier users too.
        self.login = None;
        if self.is_own || before.has_same_login(users, self.user_name()) {
            return;
        }
        let is_open = |user: &Arc<User>| user.is_open();
        self.authenticated &= users.find(self.user_name()).is_some_and(is_open);
        if let Some(login) = login.filter(|_| !self.authenticated) {
            self.pending = Some(Pending::Login(login));
            // The client already has the reply to the original login.
            self.wants_pending = false;
        }
    }

    /// Notes that it may be let in by users that are outdated. The node checks it again before each command.
    pub fn distrust_login(&mut self, users: Arc<Users>) {
        self.unconfirmed.get_or_insert(users);
        self.users_version = 0;
    }

    /// The name of its user.
    pub fn user_name(&self) -> &[u8] {
        self.user.as_ref().map_or(DEFAULT_USER, |user| user.name())
    }

    /// Records that a command was rejected after MULTI, so that EXEC aborts.
    #[cold]
    pub fn spoil_queue(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.is_spoiled = true;
        }
    }

    /// Defers the current command until all earlier ones are answered. `wanted` is whether its reply is sent.
    pub fn run_later(&mut self, wanted: bool) {
        (self.waits_for_reply, self.runs_again) = (true, true);
        // CLIENT REPLY SKIP was for this command.
        if !wanted && self.replies == ReplyMode::On {
            self.replies = ReplyMode::SkipNext;
        }
    }

    /// The scope of its queries: the whole cluster or this node.
    pub fn reach(&self) -> ClientReach {
        match self.is_cluster {
            true if self.is_on_replica_port => ClientReach::ReplicaPort,
            true => ClientReach::Node,
            false => ClientReach::Cluster,
        }
    }

    /// With NOLOOP, the counter part of its id; otherwise 0. A counter beyond 32 bits also yields 0, and the client is
    /// then notified of its own changes.
    pub fn author(&self) -> u32 {
        match &self.tracking {
            Some(tracking) if tracking.noloop => {
                u32::try_from(self.id % (1 << CLIENT_COUNTER_BITS)).unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// What its administrative commands cover. Cluster-aware clients send them to each node themselves.
    pub fn admin_scope(&self, settings: &Settings) -> AdminScope {
        match self.is_cluster {
            true => AdminScope::Node,
            false => settings.live().admin_scope,
        }
    }

    /// RESET: restores the state of a new connection, with the user `default`.
    pub fn reset(&mut self, default: &Arc<User>) {
        let address = std::mem::take(&mut self.address);
        let local_address = std::mem::take(&mut self.local_address);
        // The client library and the port have not changed.
        let lib_name = std::mem::take(&mut self.lib_name);
        let lib_version = std::mem::take(&mut self.lib_version);
        *self = Session {
            lib_name,
            lib_version,
            handles_redirects: self.handles_redirects,
            is_cluster: self.is_cluster,
            is_on_replica_port: self.is_on_replica_port,
            slot_map: self.slot_map,
            is_tls: self.is_tls,
            users_version: self.users_version,
            unconfirmed: self.unconfirmed.take(),
            is_importer: self.is_importer,
            refuses_writes: self.refuses_writes,
            ..Session::new(self.id, address, local_address, default.is_open())
        };
        self.speak_as(default);
    }
}

/// Why a login is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginRefusal {
    /// Invalid credentials, for any reason.
    Wrong,
    /// Too many logins are pending, so the credentials were not checked.
    TooMany,
}

impl LoginRefusal {
    /// The error reply.
    pub fn text(self) -> &'static str {
        match self {
            Self::Wrong => "WRONGPASS invalid username-password pair or user is disabled.",
            Self::TooMany => "ERR too many pending logins; try again later",
        }
    }
}
