//! What the nodes of older releases cannot do. The node, its control plane and its server compare no semantics versions: they ask for a
//! capability by its name. [Upgrade and rollback](../../docs/rollback.md) lists the version of each release.

use ringfort_cluster::entry::{SEMANTICS_FIRST, SEMANTICS_VERSION};
use ringfort_cluster::{heal, meta, topology, SPLITS_SINCE};
use ringfort_commands::internal::{self, exclusive, sessions, uploads};
use ringfort_commands::scripting::{supervised, ScriptCaller};
use ringfort_commands::tally::ScriptReader;
use ringfort_commands::transactions::{confined, guards};
use ringfort_commands::{compression, search, SORT_AS_READ_SINCE};

/// A message, command or rule that all nodes know from some semantics version on. If it affects how an entry is applied, or is
/// part of the topology, that version is defined by the crate that implements it.
#[derive(Debug, Clone, Copy)]
pub struct Capability(u16);

impl Capability {
    /// For a version that comes with data, such as that of a command.
    pub const fn since(semantics: u16) -> Self {
        Self(semantics)
    }

    /// Whether a cluster, a group or a log entry with this semantics version has it.
    #[inline(always)]
    pub fn is_in(self, semantics: impl Into<u32>) -> bool {
        semantics.into() >= self.0.into()
    }

    /// The first semantics version that has it.
    pub const fn semantics(self) -> u16 {
        self.0
    }

    /// Whether this node has it.
    pub fn is_supported(self) -> bool {
        self.is_in(SEMANTICS_VERSION)
    }

    /// Everything that this node has.
    pub const ALL: Self = Self::since(SEMANTICS_VERSION);

    // Log entries.

    /// The random numbers of a write do not overlap with those of the previous one.
    pub const INDEPENDENT_SEEDS: Self = Self::since(SEMANTICS_FIRST + 1);
    /// RF.WALL.
    pub const WALL_OFFSET: Self = Self::since(3);
    /// RF.SORT.
    pub const SORT_AS_READ: Self = Self::since(SORT_AS_READ_SINCE);
    /// RF.EVICT, messages about eviction, and access history in snapshots.
    pub const EVICTION: Self = Self::since(6);
    /// Compressed strings.
    pub const COMPRESSION: Self = Self::since(compression::COMPRESSION_SINCE);
    /// Large values are logged in parts.
    pub const UPLOADS: Self = Self::since(uploads::UPLOADS_SINCE);

    // Forwarding and reads.

    /// Forwarded writes have an identity, and their replies are recorded.
    pub const SESSIONS: Self = Self::since(sessions::SESSIONS_SINCE);
    /// RF.ANCHOR.
    pub const ANCHORS: Self = Self::since(sessions::ANCHORS_SINCE);
    /// Followers hold read leases.
    pub const READ_LEASES: Self = Self::since(8);
    /// The refusal of an RF.AFTER says whether it has met a transaction.
    pub const READ_CONFLICTS: Self = Self::since(9);
    /// Nodes answer batches of reads.
    pub const BATCHED_READS: Self = Self::since(10);
    /// A leader remembers the timeout of a blocking command until it takes effect.
    pub const TIMEOUT_IF_EMPTY: Self = Self::since(11);
    /// A hash expires with its last field.
    pub const HASHES_EXPIRE: Self = Self::since(12);
    /// A large reply travels as an outline, and its parts are fetched.
    pub const HELD_READS: Self = Self::since(ringfort_commands::held_reads::HELD_READS_SINCE);
    /// What a blocked command takes for a client that is gone is put back.
    pub const PUT_BACKS: Self = Self::since(internal::put_back::PUT_BACK_SINCE);
    /// RF.XAFTER and RF.HASGROUP.
    pub const CHECKED_STREAM_READS: Self =
        Self::since(ringfort_commands::streams::CHECKED_READS_SINCE);

    // Transactions.

    /// `RF.LOCK ... MORE`.
    pub const LOCK_MORE: Self = Self::since(3);
    /// Key versions, parallel commit and RF.AT.
    pub const KEY_VERSIONS: Self = Self::since(guards::VERSIONS_SINCE);
    /// RF.NAMES, and bounds on the values that a lock returns.
    pub const KEY_NAMES: Self = Self::since(internal::NAMES_SINCE);
    /// Places in the lock queues can be reserved, and the reply to RF.LOCK has the group's fence.
    pub const RESERVATIONS: Self = Self::since(10);
    /// Transactions that lock all groups.
    pub const EXCLUSIVE_TRANSACTIONS: Self = Self::since(exclusive::EXCLUSIVE_SINCE);
    /// The watch of a missing key outlasts a join.
    pub const WATCH_ACROSS_JOINS: Self = Self::since(guards::BRANCHES_SINCE);
    /// RF.TOMBSTONE.
    pub const TOMBSTONES: Self = Self::since(guards::TOMBSTONES_SINCE);
    /// A transaction's copies can come with their access history, instead of counting as uses.
    pub const UNTOUCHED_COPIES: Self = Self::since(12);
    /// A coordinator renews its locks.
    pub const LOCK_RENEWALS: Self = Self::since(11);
    /// The groups can list a part of their keys for a transaction, for SCAN and RANDOMKEY.
    pub const PARTIAL_LISTINGS: Self = Self::since(exclusive::PARTIAL_LISTINGS_SINCE);
    /// The groups answer a search for the transaction that has locked them.
    pub const SEARCH_IN_TRANSACTIONS: Self = Self::since(12);

    // Scripts.

    /// A script's entry names its caller.
    pub const SCRIPT_CALLERS: Self = Self::since(ScriptCaller::SEMANTICS);
    /// Nodes share their script caches.
    pub const SHARED_SCRIPTS: Self = Self::since(8);
    /// Followers receive the effects of a script.
    pub const SCRIPT_EFFECTS: Self = Self::since(10);
    /// RF.EXECCONFINED.
    pub const CONFINED_SCRIPTS: Self = Self::since(confined::CONFINED_SINCE);
    /// A script's entry names the databases that are at their quotas.
    pub const SCRIPT_QUOTAS: Self = Self::since(12);
    /// A coordinator knows the reply of a full leader to that command.
    pub const NO_ROOM_REPLIES: Self = Self::since(12);
    /// A long script takes effect only after a verdict.
    pub const VERDICTS: Self = Self::since(supervised::VERDICTS_SINCE);
    /// Scripts can call commands about the node.
    pub const SCRIPT_ANSWERS: Self = Self::since(supervised::answers::ANSWERS_SINCE);
    /// The node that runs a script reports its reads to a caller that tracks them.
    pub const SCRIPT_READS: Self = Self::since(ScriptReader::SEMANTICS);

    // Replication.

    /// Followers promise their support to a leader, so that idle groups need no heartbeats.
    pub const SUPPORTS: Self = Self::since(8);
    /// Nodes report their impairments.
    pub const IMPAIRMENTS: Self = Self::since(9);
    /// Both of two replicas vote.
    pub const PAIRS: Self = Self::since(meta::PAIRS_SINCE as u16);
    /// Large entries cross a link in fragments.
    pub const FRAGMENTS: Self = Self::since(10);
    /// Followers sync their logs on request, for WAITAOF.
    pub const SYNC_ON_REQUEST: Self = Self::since(internal::SYNC_SINCE);

    // Settings, ports and notifications.

    /// The settings that all nodes must agree on are in the topology. Before, scripts have a fixed limit.
    pub const SHARED_SETTINGS: Self = Self::since(3);
    /// Any live setting can have a cluster value, and nodes answer requests about settings and clients.
    pub const CLUSTER_VALUES: Self = Self::since(8);
    /// Nodes know each other's Sentinel ports. Before, each names itself as the master.
    pub const SHARED_SENTINEL: Self = Self::since(8);
    /// A node can be told that its subscribers have missed messages.
    pub const GAP_REPORTS: Self = Self::since(9);
    /// The ack of a barrier says when its node last published.
    pub const PUBLISH_TIMES: Self = Self::since(12);
    /// Nodes know which of each other's subscribers came by a replica port.
    pub const REPLICA_PORT_INTERESTS: Self = Self::since(12);
    /// RF.SIZES. Before, INFO counts the keys of the node's own replicas.
    pub const KEYSPACE_SIZES: Self = Self::since(internal::sizes::SIZES_SINCE);
    /// A node tells those that connect to it of a CLIENT PAUSE.
    pub const SHARED_PAUSE: Self = Self::since(12);
    /// The slot map follows the placement. Before, it shows the leaders.
    pub const SLOT_MASTERS: Self = Self::since(topology::MASTERS_SINCE);
    /// An aggregation merges its parts as they arrive. Before, it needs all its matches.
    pub const STREAMED_SEARCH: Self = Self::since(search::EXTENDED_SINCE);
    /// The topology has the nodes' replica ports.
    pub const REPLICA_PORTS: Self = Self::since(11);
    /// A node that was missing from a client's slot map returns as a replica.
    pub const STANDBYS: Self = Self::since(12);
    /// Scripts and flushes can be limited to the slots of a master.
    pub const SLOT_LISTS: Self = Self::since(ringfort_commands::cluster::SlotList::SEMANTICS);
    /// The topology has the nodes' memcached ports.
    pub const MEMCACHED_PORTS: Self = Self::since(11);
    /// The topology says which nodes with such a port are down.
    pub const MEMCACHED_LIVENESS: Self = Self::since(12);
    /// Users who may read all keys can read each other's search cursors.
    pub const SHARED_CURSORS: Self = Self::since(12);
    /// A follower on another node answers its part of a search.
    pub const REPLICA_SEARCH: Self = Self::since(10);

    // The control plane.

    /// Nodes check in with the meta leader, and hold node leases.
    pub const NODE_LEASES: Self = Self::since(heal::HEAL_SEMANTICS as u16);
    /// The meta leader tells the time.
    pub const CLOCK_READINGS: Self = Self::since(3);
    /// Nodes answer the requests of the dashboard.
    pub const DASHBOARD: Self = Self::since(3);
    /// Nodes report the figures and the keys of their caches.
    pub const CACHE_FIGURES: Self = Self::since(8);
    /// Nodes serve a health report.
    pub const HEALTH_REPORTS: Self = Self::since(8);
    /// Shards can be split, and nodes sample their requests for that.
    pub const SHARD_SPLITS: Self = Self::since(SPLITS_SINCE);
    /// A node's report has its clients' traffic.
    pub const TRAFFIC_REPORTS: Self = Self::since(ringfort_controller::LEADER_POLICY_SINCE as u16);
    /// A node's report has the sizes and loads of its groups.
    pub const USAGE_REPORTS: Self = Self::since(ringfort_controller::USAGE_SINCE as u16);
    /// A node's report may list only the groups that have changed.
    pub const DELTA_REPORTS: Self = Self::since(ringfort_controller::DELTAS_SINCE as u16);
    /// A change of metadata leaves a receipt, so that it can be retried.
    pub const RECEIPTS: Self = Self::since(topology::RECEIPTS_SINCE as u16);
    /// Nodes refuse the writes of other clients during a live import.
    pub const READ_ONLY_IMPORTS: Self = Self::since(12);
    /// A node acts on users and functions only under a lease.
    pub const METADATA_LEASES: Self = Self::since(topology::METADATA_LEASES_SINCE);
    /// Members prove the cluster key, so a password can close the peer port to others.
    pub const CLUSTER_KEY: Self = Self::since(12);
    /// A delayed flush has a number, by which groups apply it once.
    pub const NUMBERED_FLUSHES: Self = Self::since(ringfort_commands::items::FLUSH_ONCE_SINCE);
    /// Nodes confirm the log positions of their groups.
    pub const POSITIONS: Self = Self::since(11);
}
