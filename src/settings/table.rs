//! The table of settings, from which flags, environment variables, the file, `CONFIG` and help
//! derive.

use super::choices::{
    AdminScope, DebugCommand, Durability, LogFormat, LogLevel, MaxmemoryPolicy, PasswordHash,
    Profile, RedisDataFormat, TlsAuthClients, TlsAuthClientsUser,
};
use super::kind::SettingKind;
use super::per_database::{POLICY, QUOTA};

/// When a setting may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingScope {
    /// Read once at start.
    Startup,
    /// Read once at start, and an operator must say it anew each time: never from a file or the environment.
    FlagOnly,
    /// Also by `CONFIG SET` while running.
    Live,
    /// Shown because clients ask for it; the answer never changes.
    Fixed,
}

/// The heading under which help lists a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heading {
    Network,
    Cluster,
    Data,
    Memory,
    Clients,
    Security,
    Encodings,
    Watching,
    Compatibility,
}

impl Heading {
    pub fn title(self) -> &'static str {
        match self {
            Heading::Network => "Network",
            Heading::Cluster => "Cluster",
            Heading::Data => "Data and durability",
            Heading::Memory => "Memory and eviction",
            Heading::Clients => "Clients",
            Heading::Security => "Security",
            Heading::Encodings => "Compact encodings",
            Heading::Watching => "Logging and monitoring",
            Heading::Compatibility => "Compatibility",
        }
    }
}

/// One setting.
pub struct Row {
    pub id: Id,
    /// As in files, flags and `CONFIG`.
    pub name: &'static str,
    /// An older name that Redis still knows.
    pub alias: Option<&'static str>,
    pub kind: SettingKind,
    pub default: &'static str,
    pub scope: SettingScope,
    pub heading: Heading,
    pub doc: &'static str,
}

impl Row {
    /// Whether `CONFIG SET` may change it.
    pub fn is_mutable(&self) -> bool {
        self.scope == SettingScope::Live
    }

    /// Whether the topology can store a value for it. `requirepass` is stored as the password of the user `default` instead.
    pub fn has_cluster_value(&self) -> bool {
        self.is_mutable() && self.id != Id::Requirepass && !self.is_tls()
    }

    /// Whether it is a live part of the TLS configuration. Each node has its own, because it must fit that node's files.
    pub fn is_tls(&self) -> bool {
        matches!(
            self.id,
            Id::TlsCertFile
                | Id::TlsKeyFile
                | Id::TlsKeyFilePass
                | Id::TlsCaCertFile
                | Id::TlsClientCertFile
                | Id::TlsClientKeyFile
                | Id::TlsClientKeyFilePass
                | Id::TlsAuthClients
                | Id::TlsAuthClientsUser
                | Id::TlsProtocols
                | Id::TlsCiphersuites
        )
    }

    /// Whether all nodes must have one value, so that `CONFIG SET` stores a cluster value whatever `admin-scope` says.
    pub fn is_shared(&self) -> bool {
        matches!(
            self.id,
            Id::ScriptInstructionsMax
                | Id::AclPasswordHash
                | Id::LeadersFollowWrites
                | Id::ShareGroups
                | Id::LeaderZone
                | Id::AutoSplit
                | Id::ShardMaxBytes
                | Id::HotShardOps
        )
    }

    /// Whether an operator can set it at all.
    pub fn is_operable(&self) -> bool {
        self.scope != SettingScope::Fixed
    }

    /// The environment variable of this setting.
    pub fn variable(&self) -> String {
        format!("RINGFORT_{}", self.name.replace('-', "_").to_uppercase())
    }
}

/// The row of a name or alias, in any case of letters.
pub fn find(name: &str) -> Option<&'static Row> {
    TABLE.iter().find(|row| {
        row.name.eq_ignore_ascii_case(name)
            || row
                .alias
                .is_some_and(|alias| alias.eq_ignore_ascii_case(name))
    })
}

macro_rules! settings {
    ($($id:ident: $name:literal $(or $alias:literal)?, $kind:expr, $default:literal, $scope:ident, $heading:ident, $doc:literal;)+) => {
        /// A setting, as the code names it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Id { $($id),+ }

        /// All settings, in the order of help; `TABLE[id as usize]` is the row of `id`.
        pub static TABLE: &[Row] = &[$(Row {
            id: Id::$id,
            name: $name,
            alias: settings!(@alias $($alias)?),
            kind: $kind,
            default: $default,
            scope: SettingScope::$scope,
            heading: Heading::$heading,
            doc: $doc,
        }),+];
    };
    (@alias) => { None };
    (@alias $alias:literal) => { Some($alias) };
}

const fn int(min: i64, max: i64) -> SettingKind {
    SettingKind::Integer { min, max }
}

const fn bytes(min: i64, max: i64) -> SettingKind {
    SettingKind::Bytes { min, max }
}

const fn seconds(min: i64, max: i64) -> SettingKind {
    SettingKind::Seconds { min, max }
}

const fn word(bytes_max: usize) -> SettingKind {
    SettingKind::Word { bytes_max }
}

/// As long as what the cluster remembers of a node may be.
const HOST_BYTES_MAX: usize = 255;
const ZONE_BYTES_MAX: usize = 64;

const MASTER_NAME_BYTES_MAX: usize = 255;

const MIB: i64 = 1 << 20;
const GIB: i64 = 1 << 30;
const ANY: i64 = i64::MAX;
const I32: i64 = i32::MAX as i64;
const U32: i64 = u32::MAX as i64;

settings! {
    Port: "port", int(0, 65535), "6379", Startup, Network, "Port for clients; 0 disables it.";
    Bind: "bind", SettingKind::Addresses, "127.0.0.1", Startup, Network, "Addresses to listen on for clients.";
    Unixsocket: "unixsocket", SettingKind::Text, "", Startup, Network, "Path of a Unix socket for local clients; empty: disabled.";
    Unixsocketperm: "unixsocketperm", SettingKind::Text, "0", Startup, Network, "Permissions of the Unix socket in octal, for example 770; 0: use the umask.";
    MemcachedPort: "memcached-port", int(0, 65535), "0", Startup, Network, "Port for memcached clients, on the bind addresses; 0: disabled.";
    MemcachedItemSizeMax: "memcached-item-size-max", bytes(1024, GIB / 2), "1mb", Live, Network, "Maximum size of a value set by a memcached client.";
    SentinelPort: "sentinel-port", int(0, 65535), "0", Startup, Network, "Port for Sentinel clients, on the bind addresses; 0: disabled.";
    SentinelMasterName: "sentinel-master-name", word(MASTER_NAME_BYTES_MAX), "mymaster", Startup, Network, "Name under which Sentinel clients find the cluster.";
    HttpPort: "http-port", int(0, 65535), "8379", Startup, Network, "Port for health checks, metrics and the admin API; 0: disabled. Defaults to port + 2000.";
    HttpBind: "http-bind", SettingKind::Addresses, "127.0.0.1", Startup, Network, "Addresses to listen on for health checks, metrics and the admin API, independent of bind.";
    TlsPort: "tls-port", int(0, 65535), "0", Startup, Network, "Port for TLS clients, on the bind addresses; 0: disabled.";
    TlsMemcachedPort: "tls-memcached-port", int(0, 65535), "0", Startup, Network, "Port for memcached clients that use TLS, on the bind addresses; 0: disabled.";
    TlsSentinelPort: "tls-sentinel-port", int(0, 65535), "0", Startup, Network, "Port for Sentinel clients that use TLS, which are sent to tls-port; 0: disabled.";
    TlsHttpPort: "tls-http-port", int(0, 65535), "0", Startup, Network, "HTTPS equivalent of http-port; 0: disabled.";
    TcpBacklog: "tcp-backlog", int(1, I32), "511", Startup, Network, "Maximum number of connections waiting to be accepted.";
    TcpKeepalive: "tcp-keepalive", int(0, I32), "300", Live, Network, "Idle seconds before TCP keepalive probes are sent; 0: disabled.";
    CoalesceUs: "coalesce-us", int(0, 1000), "50", Live, Network, "Microseconds that a busy worker delays polling while many clients are active, to batch their requests; 0: no delay.";
    IoUring: "io-uring", SettingKind::Bool, "yes", Live, Network, "Send replies to many clients with one system call, if io_uring is available (Linux 6.1 and newer).";
    Threads: "threads", int(0, 1024), "0", Startup, Network, "Maximum number of threads that serve clients, used as load requires; 0: one per core.";
    ThreadsMin: "threads-min", int(1, 1024), "1", Startup, Network, "Threads per worker that always serve clients. More are used when these are busy and CPUs are idle.";
    Workers: "workers", int(0, 1024), "0", Startup, Network, "Number of workers among which a node divides its Raft groups. Each has its own log and share of the threads, and a slow command blocks only its worker; 0: one per 8 threads.";

    ClusterPort: "cluster-port", int(0, 65535), "7379", Startup, Cluster, "Port for cluster-aware clients, on the bind addresses; 0: disabled. Defaults to port + 1000.";
    TlsClusterPort: "tls-cluster-port", int(0, 65535), "0", Startup, Cluster, "Port for cluster-aware TLS clients, on the bind addresses; 0: disabled.";
    ClusterReplicaPort: "cluster-replica-port", int(0, 65535), "0", Startup, Cluster, "Port at which the node is listed as a replica, for cluster-aware clients that must read from one; 0: disabled.";
    TlsClusterReplicaPort: "tls-cluster-replica-port", int(0, 65535), "0", Startup, Cluster, "TLS equivalent of cluster-replica-port; 0: disabled.";
    ClusterDatabases: "cluster-databases", int(1, 65536), "1", Startup, Cluster, "Number of databases available on cluster-port, at most databases.";
    PeerPort: "peer-port", int(1, 65535), "16379", Startup, Cluster, "Port for other nodes. Defaults to port + 10000.";
    PeerBind: "peer-bind", SettingKind::Addresses, "127.0.0.1", Startup, Cluster, "Addresses to listen on for other nodes.";
    AnnounceHost: "announce-host", word(HOST_BYTES_MAX), "", Startup, Cluster, "Host name or address advertised to clients and other nodes; none: an address on which the node listens for both.";
    AnnouncePort: "announce-port", int(0, 65535), "0", Startup, Cluster, "Port advertised to plain clients; 0: port.";
    AnnounceClusterPort: "announce-cluster-port", int(0, 65535), "0", Startup, Cluster, "Port advertised to cluster-aware clients; 0: cluster-port.";
    AnnounceTlsClusterPort: "announce-tls-cluster-port", int(0, 65535), "0", Startup, Cluster, "Port advertised to cluster-aware TLS clients; 0: tls-cluster-port.";
    AnnounceClusterReplicaPort: "announce-cluster-replica-port", int(0, 65535), "0", Startup, Cluster, "Replica port advertised to cluster-aware clients; 0: cluster-replica-port.";
    AnnounceTlsClusterReplicaPort: "announce-tls-cluster-replica-port", int(0, 65535), "0", Startup, Cluster, "Replica port advertised to cluster-aware TLS clients; 0: tls-cluster-replica-port.";
    AnnounceTlsPort: "announce-tls-port", int(0, 65535), "0", Startup, Cluster, "Data port advertised to Sentinel clients that use TLS; 0: tls-port.";
    AnnounceSentinelPort: "announce-sentinel-port", int(0, 65535), "0", Startup, Cluster, "Sentinel port advertised to Sentinel clients; 0: sentinel-port.";
    AnnounceTlsSentinelPort: "announce-tls-sentinel-port", int(0, 65535), "0", Startup, Cluster, "Sentinel port advertised to Sentinel clients that use TLS; 0: tls-sentinel-port.";
    AnnouncePeerPort: "announce-peer-port", int(0, 65535), "0", Startup, Cluster, "Port advertised to other nodes; 0: peer-port.";
    Join: "join", SettingKind::HostPorts, "", Startup, Cluster, "Peer addresses of nodes in the cluster to join. All nodes can use the same list.";
    BootstrapExpect: "bootstrap-expect", int(0, 1024), "0", Startup, Cluster, "Number of nodes in join, including this one, that bootstrap a new cluster together; 0: bootstrap only if join is empty.";
    ClusterSecret: "cluster-secret", SettingKind::Secret, "", Startup, Cluster, "Secret shared by all nodes; none: the peer port must use TLS or listen only on loopback.";
    ClusterSecretFile: "cluster-secret-file", SettingKind::Text, "", Startup, Cluster, "File whose first line is cluster-secret. A new secret in it takes effect once all nodes have it.";
    PeerTlsCertFile: "peer-tls-cert-file", SettingKind::Text, "", Startup, Cluster, "Certificate (PEM) that this node presents to other nodes.";
    PeerTlsKeyFile: "peer-tls-key-file", SettingKind::Text, "", Startup, Cluster, "Private key (PEM) of that certificate.";
    PeerTlsKeyFilePass: "peer-tls-key-file-pass", SettingKind::Secret, "", Startup, Cluster, "Passphrase of that key; empty: unencrypted.";
    PeerTlsKeyFilePassFile: "peer-tls-key-file-pass-file", SettingKind::Text, "", Startup, Cluster, "File whose first line is peer-tls-key-file-pass. Read at start-up.";
    PeerTlsCaFile: "peer-tls-ca-file", SettingKind::Text, "", Startup, Cluster, "CA certificates (PEM) used to verify other nodes.";
    Replicas: "replicas", int(1, 7), "3", Startup, Cluster, "Replicas per shard, limited by the number of nodes. Applies when the cluster is bootstrapped; `ringfort config set replicas` changes it later.";
    Replicaof: "replicaof" or "slaveof", SettingKind::Server, "", Startup, Cluster, "Host and port of a Redis server to replicate from, beginning at the cluster's first start, as with REPLICAOF; none: disabled.";
    Masteruser: "masteruser", SettingKind::Text, "", Live, Cluster, "User for authenticating to the replication source; none: default.";
    Masterauth: "masterauth", SettingKind::Secret, "", Live, Cluster, "Password for the replication source; empty: none.";
    Zone: "zone", word(ZONE_BYTES_MAX), "", Startup, Cluster, "Failure domain of this node. Replicas are spread across zones; none: the node is its own failure domain.";
    Weight: "weight", int(1, 65535), "100", Startup, Cluster, "Capacity of this node relative to the others. If it is not set, and the cluster was created by this version or a later one, it follows maxmemory.";
    LeadersFollowWrites: "leaders-follow-writes", SettingKind::Bool, "yes", Live, Cluster, "Move the leaders to a node that receives nearly all writes, so that it need not forward them. CONFIG SET applies to all nodes.";
    LeaderZone: "leader-zone", word(ZONE_BYTES_MAX), "", Live, Cluster, "Zone in which the leaders stay while one of its nodes is up; none: any zone. CONFIG SET applies to all nodes.";
    ShareGroups: "share-groups", SettingKind::Bool, "yes", Live, Cluster, "Let shards with the same replicas share one Raft group, which makes replicated writes cheaper. Groups that are shared stay so when this is turned off. CONFIG SET applies to all nodes.";
    AutoSplit: "auto-split", SettingKind::Bool, "yes", Live, Cluster, "Split shards that are too large or too busy, or too few for the nodes. A cluster with one shard is split only by `ringfort shard split`. CONFIG SET applies to all nodes.";
    ShardMaxBytes: "shard-max-bytes", bytes(MIB, ANY), "1gb", Live, Cluster, "Size above which a shard is oversized and is split. A smaller shard is too if it keeps the nodes from being balanced. CONFIG SET applies to all nodes.";
    HotShardOps: "hot-shard-ops", int(1, I32), "2500", Live, Cluster, "Commands per second above which a shard is hot and is split, if it also has more than half of a node's share of the load. CONFIG SET applies to all nodes.";
    ReplaceAfter: "replace-after", seconds(5, 30 * 86_400), "5m", Live, Cluster, "How long a node must be down before its replicas are rebuilt on other nodes, if there is room. The value on the meta group leader applies.";
    ResetLostShardsAfter: "reset-lost-shards-after", seconds(0, 30 * 86_400), "0", Live, Cluster, "How long a Raft group must be without a quorum before it restarts empty on the other nodes, at least 8s; 0: never. While this is set, a node that cannot reach the meta group stops serving. The value on the meta group leader applies.";
    AdminScope: "admin-scope", SettingKind::Choice(AdminScope::NAMES), "cluster", Live, Cluster, "Whether CONFIG SET and CLIENT LIST, KILL, PAUSE, UNPAUSE and UNBLOCK on the plain port cover this node or the whole cluster.";
    PipelineOrder: "pipeline-order", SettingKind::Choice(&["default", "strict"]), "default", Live, Cluster, "Has no effect: the commands of a connection always take effect in order.";
    CloseOnUnknown: "close-on-unknown", SettingKind::Bool, "no", Live, Cluster, "Close the connection instead of returning an error when a command's outcome is unknown, as if a Redis server had crashed.";
    UnavailableWaitMs: "unavailable-wait-ms", int(0, 600_000), "2000", Live, Cluster, "Milliseconds that a command waits for a Raft group that has no leader.";
    SearchDefaultDialect: "search-default-dialect", int(1, 2), "1", Live, Cluster, "The dialect of FT.SEARCH and FT.AGGREGATE without DIALECT.";
    SearchTimeoutMs: "search-timeout", int(1, 3_600_000), "10000", Live, Cluster, "Milliseconds after which FT.SEARCH and FT.AGGREGATE fail, including the wait for an index that is being built.";
    LocalReads: "local-reads", SettingKind::Bool, "yes", Live, Cluster, "Answer linearizable reads from this node's follower replicas, under read leases. Writes then also wait for this node.";
    FollowerReadStalenessMs: "follower-read-staleness-ms", int(0, 3_600_000), "1000", Live, Cluster, "Maximum staleness, in milliseconds, of reads on a READONLY connection.";

    Profile: "profile", SettingKind::Choice(Profile::NAMES), "none", Startup, Data, "Preset of defaults. cache: maxmemory-policy allkeys-s3fifo, reset-lost-shards-after 10s, durability none, value-compression yes, and maxmemory derived from system memory. Explicit settings override it.";
    Dir: "dir", SettingKind::Text, "./ringfort-data", Startup, Data, "Data directory of this node.";
    Shards: "shards", int(1, 16384), "64", Startup, Data, "Initial number of shards. Applies when the cluster is created; shards split as it grows.";
    Databases: "databases", int(1, 65536), "16", Startup, Data, "Number of databases. Can be increased at a later start, but not decreased.";
    Durability: "durability", SettingKind::Choice(Durability::NAMES), "everysec", Startup, Data, "When a write is synced to disk: before it is acknowledged, within a second, or never.";
    WalSegmentBytes: "wal-segment-bytes", bytes(64 << 10, GIB), "16mb", Startup, Data, "Size of a write-ahead log segment. A segment can grow to 16 times this size while the disk is too busy to create the next.";
    WalMaxBytes: "wal-max-bytes", bytes(MIB, ANY), "256mb", Live, Data, "Log size that triggers compaction: a worker writes snapshots and truncates its log once the log exceeds both its share of this value and the size of its data.";
    SnapshotSliceUs: "snapshot-slice-us", int(50, 5000), "1000", Live, Data, "Maximum microseconds that a worker spends on writing a snapshot per event loop iteration.";
    SnapshotSendBytesPerSec: "snapshot-send-bytes-per-sec", bytes(MIB, ANY), "256mb", Live, Data, "Rate limit, in bytes per second, for each snapshot sent to another node.";
    MoveBytesPerSec: "move-bytes-per-sec", bytes(0, ANY), "64mb", Live, Data, "Rate limit, in bytes per second, for all snapshots that this node sends; reduced while write latency is high. A snapshot that writes are waiting for has this rate to itself. 0: no limit.";
    BackupLog: "backup-log", SettingKind::Text, "", Startup, Data, "Location for continuous backup, which lags by at most a few seconds: a directory shared by all nodes, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; none: disabled.";
    BackupLogEvery: "backup-log-every", seconds(60, 365 * 86_400), "1d", Startup, Data, "Interval between full backups in backup-log.";
    BackupLogKeep: "backup-log-keep", seconds(60, 3_650 * 86_400), "7d", Startup, Data, "Retention period for point-in-time recovery from backup-log.";
    RedisDataDir: "redis-data-dir", SettingKind::Text, "", Startup, Data, "Directory with Redis data files that a single node loads at its first start; empty: dir, or the working directory if a redis.conf does not set dir.";
    RedisDataFormat: "redis-data-format", SettingKind::Choice(RedisDataFormat::NAMES), "aof", Startup, Data, "Which files to load if that directory has both a dump and append-only files. `appendonly no` in a redis.conf selects rdb.";
    Dbfilename: "dbfilename", SettingKind::Text, "", Startup, Data, "Name of the dump in that directory; empty: dump.rdb. The node never writes it.";
    Appenddirname: "appenddirname", SettingKind::Text, "", Startup, Data, "Name of the append-only directory there; empty: appendonlydir.";
    Appendfilename: "appendfilename", SettingKind::Text, "", Startup, Data, "Base name of the append-only files; empty: appendonly.aof.";
    AcceptDataLoss: "accept-data-loss", SettingKind::Bool, "no", FlagOnly, Data, "Start even though acknowledged writes have been lost.";

    Maxmemory: "maxmemory", bytes(0, ANY), "0", Live, Memory, "Memory limit of this node in bytes; 0: no limit. Defaults to 60 % of the container's memory limit, if there is one.";
    MaxmemoryPolicy: "maxmemory-policy", SettingKind::Choice(MaxmemoryPolicy::NAMES), "noeviction", Live, Memory, "Eviction policy applied when maxmemory is reached.";
    DatabaseMaxmemory: "database-maxmemory", SettingKind::PerDatabase(&QUOTA), "", Live, Memory, "Per-database quotas on this node, in bytes or as a percentage of maxmemory, for example 0=1gb,2=10%; none: no quotas.";
    DatabaseMaxmemoryPolicy: "database-maxmemory-policy", SettingKind::PerDatabase(&POLICY), "", Live, Memory, "Per-database eviction policies, for example 0=allkeys-lru,1=noeviction. Other databases use maxmemory-policy.";
    MaxmemorySamples: "maxmemory-samples", int(1, 64), "5", Live, Memory, "Approximate number of keys sampled per eviction.";
    LfuLogFactor: "lfu-log-factor", int(0, I32), "10", Live, Memory, "Logarithmic factor of the LFU counter: higher values need more hits per increment.";
    LfuDecayTime: "lfu-decay-time", int(0, I32), "1", Live, Memory, "Idle minutes after which a key's LFU counter is decremented.";
    ValueCompression: "value-compression", SettingKind::Bool, "no", Live, Memory, "Compress the strings that this node's clients set. They stay compressed in memory, in the log and between nodes.";
    ValueCompressionMinBytes: "value-compression-min-bytes", bytes(64, 1 << 20), "1kb", Live, Memory, "Length of the shortest string that is compressed.";
    Activedefrag: "activedefrag", SettingKind::Bool, "yes", Live, Memory, "Move data out of partly used pages in the background, so that resident memory follows the size of the data.";
    ActiveDefragIgnoreBytes: "active-defrag-ignore-bytes", bytes(1, ANY), "4mb", Live, Memory, "Bytes of fragmentation below which defragmentation does not start.";
    ActiveDefragThresholdLower: "active-defrag-threshold-lower", int(0, 1000), "5", Live, Memory, "Fragmentation, as a percentage of allocated memory, at which defragmentation starts.";
    ActiveDefragThresholdUpper: "active-defrag-threshold-upper", int(0, 1000), "400", Live, Memory, "Fragmentation, as a percentage of allocated memory, at which it works with maximum effort.";
    ActiveDefragCycleMin: "active-defrag-cycle-min", int(1, 99), "1", Live, Memory, "Minimum effort: the percentage of a worker's time that defragmentation takes at the lower threshold.";
    ActiveDefragCycleMax: "active-defrag-cycle-max", int(1, 99), "90", Live, Memory, "Maximum effort: the percentage that it takes at the upper threshold, or when fragmentation takes memory a fifth above maxmemory.";
    ActiveDefragMaxScanFields: "active-defrag-max-scan-fields", int(1, ANY), "1000", Live, Memory, "Allocations of a large value that defragmentation examines before it checks whether its time slice is over.";

    ScriptInstructionsMax: "script-instructions-max", int(1_000_000, ANY), "5000000000", Live, Clients, "Lua instructions after which a script is aborted; a command call counts as 100. CONFIG SET applies to all nodes.";
    BusyReplyThreshold: "busy-reply-threshold" or "lua-time-limit", int(0, ANY), "5000", Live, Clients, "Milliseconds that commands wait for a worker that is running a script before they fail with BUSY; 0: no limit.";
    Maxclients: "maxclients", int(1, U32), "10000", Live, Clients, "Maximum number of client connections, including HTTP connections that access keys or run commands.";
    Timeout: "timeout", int(0, I32), "0", Live, Clients, "Seconds until an idle client is disconnected; 0: never.";
    ProtoMaxBulkLen: "proto-max-bulk-len", bytes(MIB, GIB), "512mb", Live, Clients, "Maximum length of an argument.";
    ClientQueryBufferLimit: "client-query-buffer-limit", bytes(MIB, 4 * GIB - 1), "1gb", Live, Clients, "Maximum size of a client's query buffer.";
    ClientOutputBufferLimit: "client-output-buffer-limit", SettingKind::OutputLimits, "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60", Live, Clients, "Output buffer limits at which a slow client is disconnected.";
    MaxmemoryClients: "maxmemory-clients", SettingKind::BytesOrPart, "", Live, Clients, "Limit on the buffers of all clients together, in bytes or as a percentage of maxmemory; above it the largest clients are disconnected; 0: no limit. Defaults to a quarter of system memory.";
    ServeReplicas: "serve-replicas", SettingKind::Bool, "yes", Live, Clients, "Allow a Redis server or tool to replicate the whole cluster from this node (SYNC, PSYNC).";
    ReplBacklogSize: "repl-backlog-size", bytes(0, ANY), "1mb", Live, Clients, "Size of the backlog kept for each external replica, for partial resynchronization after a disconnect.";
    Hz: "hz", SettingKind::Clamped { min: 1, max: 500 }, "10", Live, Clients, "Frequency of background tasks per second: expiry, idle clients, statistics.";
    NotifyKeyspaceEvents: "notify-keyspace-events", SettingKind::Events, "", Live, Clients, "Keyspace events to publish, using the flags of Redis; none: disabled. CONFIG SET applies to all nodes.";
    TrackingTableMaxKeys: "tracking-table-max-keys", int(0, ANY), "1000000", Live, Clients, "Maximum number of keys tracked for client-side caching; 0: no limit.";

    Requirepass: "requirepass", SettingKind::Secret, "", Live, Security, "Password that clients must supply; empty: none. Start all nodes of a cluster with the same value.";
    RequirepassFile: "requirepass-file", SettingKind::Text, "", Startup, Security, "File whose first line is requirepass. Read at start-up.";
    Aclfile: "aclfile", SettingKind::Text, "", Startup, Security, "ACL file with the initial users of a cluster, also used by ACL LOAD and ACL SAVE; empty: none.";
    User: "user", SettingKind::Secret, "", Startup, Security, "Initial users of a cluster: a list of strings, each a name followed by ACL SETUSER rules.";
    AclPasswordHash: "acl-password-hash", SettingKind::Choice(PasswordHash::NAMES), "argon2id", Live, Security, "Hash function for new user passwords. Use sha256 for ACL files that Redis also reads. Applies to the whole cluster.";
    RenameCommand: "rename-command", SettingKind::Secret, "", Startup, Security, "Renames commands on this node: a list of strings, each a command name and its new name, or \"\" to disable it.";
    ProtectedMode: "protected-mode", SettingKind::Bool, "yes", Live, Security, "Accept only local clients if no password is set.";
    ProxyProtocolFrom: "proxy-protocol-from", SettingKind::Networks, "", Startup, Security, "Load balancers trusted to send a PROXY protocol header on the client and HTTP ports; empty: none.";
    MetricsAuth: "metrics-auth", SettingKind::Bool, "no", Live, Security, "Check /metrics like the REST API even if the user default has no password. With one, /metrics always needs a user with +@status.";
    SentinelAuth: "sentinel-auth", SettingKind::Bool, "yes", Startup, Security, "Require the same login on the Sentinel ports as on port. With no, any client can read the nodes' addresses there.";
    TlsCertFile: "tls-cert-file", SettingKind::Text, "", Live, Security, "Server certificate chain (PEM) presented to clients. Reloaded when the file changes.";
    TlsKeyFile: "tls-key-file", SettingKind::Text, "", Live, Security, "Private key (PEM) of that certificate.";
    TlsKeyFilePass: "tls-key-file-pass", SettingKind::Secret, "", Live, Security, "Passphrase of that key; empty: unencrypted.";
    TlsKeyFilePassFile: "tls-key-file-pass-file", SettingKind::Text, "", Startup, Security, "File whose first line is tls-key-file-pass. Read at start-up.";
    TlsCaCertFile: "tls-ca-cert-file", SettingKind::Text, "", Live, Security, "CA certificates (PEM) used to verify clients.";
    TlsClientCertFile: "tls-client-cert-file", SettingKind::Text, "", Live, Security, "Certificate (PEM) that this node presents to other servers (MIGRATE); none: tls-cert-file.";
    TlsClientKeyFile: "tls-client-key-file", SettingKind::Text, "", Live, Security, "Private key (PEM) of that certificate.";
    TlsClientKeyFilePass: "tls-client-key-file-pass", SettingKind::Secret, "", Live, Security, "Passphrase of that key; empty: unencrypted.";
    TlsClientKeyFilePassFile: "tls-client-key-file-pass-file", SettingKind::Text, "", Startup, Security, "File whose first line is tls-client-key-file-pass. Read at start-up.";
    TlsAuthClients: "tls-auth-clients", SettingKind::Choice(TlsAuthClients::NAMES), "yes", Live, Security, "Require a client certificate on the TLS ports. By itself it permits only the connection.";
    TlsAuthClientsUser: "tls-auth-clients-user", SettingKind::Choice(TlsAuthClientsUser::NAMES), "off", Live, Security, "Client certificate field that selects the ACL user: CN, the common name; URI, the first URI that is a user name; off: none.";
    TlsReplication: "tls-replication", SettingKind::Bool, "no", Live, Security, "Use TLS for outgoing connections to other servers: MIGRATE and the replication source.";
    TlsCluster: "tls-cluster", SettingKind::Bool, "no", Live, Security, "Same as tls-replication: TLS is used if either is yes.";
    TlsProtocols: "tls-protocols", SettingKind::Text, "TLSv1.2 TLSv1.3", Live, Security, "TLS versions that clients may use.";
    TlsCiphersuites: "tls-ciphersuites", SettingKind::Text, "", Live, Security, "Cipher suites that clients may use, as colon-separated TLS names; none: all secure suites.";
    EnableDebugCommand: "enable-debug-command", SettingKind::Choice(DebugCommand::NAMES), "no", Startup, Security, "Who may run DEBUG: no clients, all clients, or local connections.";

    HashMaxListpackEntries: "hash-max-listpack-entries" or "hash-max-ziplist-entries", int(0, U32), "512", Live, Encodings, "Maximum number of fields in a compactly encoded hash.";
    HashMaxListpackValue: "hash-max-listpack-value" or "hash-max-ziplist-value", int(0, U32), "64", Live, Encodings, "Maximum size of a field or value in a compactly encoded hash.";
    ListMaxListpackSize: "list-max-listpack-size" or "list-max-ziplist-size", int(i32::MIN as i64, I32), "-2", Live, Encodings, "Entries per list node, or -1 to -5 for 4, 8, 16, 32 or 64 KiB per node.";
    SetMaxIntsetEntries: "set-max-intset-entries", int(0, U32), "512", Live, Encodings, "Maximum number of members in a set encoded as an intset.";
    SetMaxListpackEntries: "set-max-listpack-entries", int(0, U32), "128", Live, Encodings, "Maximum number of members in a compactly encoded set.";
    SetMaxListpackValue: "set-max-listpack-value", int(0, U32), "64", Live, Encodings, "Maximum size of a member in a compactly encoded set.";
    ZsetMaxListpackEntries: "zset-max-listpack-entries" or "zset-max-ziplist-entries", int(0, U32), "128", Live, Encodings, "Maximum number of members in a compactly encoded sorted set.";
    ZsetMaxListpackValue: "zset-max-listpack-value" or "zset-max-ziplist-value", int(0, U32), "64", Live, Encodings, "Maximum size of a member in a compactly encoded sorted set.";
    StreamNodeMaxBytes: "stream-node-max-bytes", bytes(0, ANY), "4096", Live, Encodings, "Maximum size of a stream node in bytes; 0: no limit.";
    StreamNodeMaxEntries: "stream-node-max-entries", int(0, ANY), "100", Live, Encodings, "Maximum number of entries in a stream node; 0: no limit.";
    StreamIdmpDuration: "stream-idmp-duration", int(1, 86_400), "100", Live, Encodings, "Seconds for which a stream remembers an idempotent ID, unless XCFGSET has changed that.";
    StreamIdmpMaxsize: "stream-idmp-maxsize", int(1, 10_000), "100", Live, Encodings, "Idempotent IDs that a stream remembers per producer, unless XCFGSET has changed that.";
    HllSparseMaxBytes: "hll-sparse-max-bytes", bytes(0, ANY), "3000", Live, Encodings, "Maximum size of a HyperLogLog in the sparse encoding.";

    LogLevel: "log-level", SettingKind::Choice(LogLevel::NAMES), "info", Live, Watching, "Minimum severity of logged messages.";
    Logfile: "logfile", SettingKind::Text, "", Startup, Watching, "File to which the log is appended; none: standard error.";
    LogFormat: "log-format", SettingKind::Choice(LogFormat::NAMES), "text", Startup, Watching, "Format of log lines.";
    SlowlogLogSlowerThan: "slowlog-log-slower-than" or "commandlog-execution-slower-than", int(-1, ANY), "10000", Live, Watching, "Minimum duration, in microseconds, of commands recorded in SLOWLOG; -1: disabled, 0: all commands.";
    SlowlogMaxLen: "slowlog-max-len" or "commandlog-slow-execution-max-len", int(0, 65536), "128", Live, Watching, "Maximum number of SLOWLOG entries.";
    LatencyMonitorThreshold: "latency-monitor-threshold", int(0, ANY), "0", Live, Watching, "Minimum duration, in milliseconds, of events recorded by LATENCY; 0: disabled.";
    LatencyTracking: "latency-tracking", SettingKind::Bool, "yes", Live, Watching, "Track per-command latency for INFO latencystats and LATENCY HISTOGRAM.";
    LatencyTrackingInfoPercentiles: "latency-tracking-info-percentiles", SettingKind::Percentiles, "50 99 99.9", Live, Watching, "Percentiles in INFO latencystats.";

    // What follows is read-only and stands here because clients, dashboards and test suites ask for it.
    // Where this server works otherwise than Redis, the answer is the one that misleads a client least.
    Save: "save", SettingKind::Text, "", Fixed, Compatibility, "No periodic dumps: data is persisted by the log and its snapshots.";
    Appendonly: "appendonly", SettingKind::Bool, "yes", Fixed, Compatibility, "Derived from durability: no for none, otherwise yes.";
    Appendfsync: "appendfsync", SettingKind::Choice(&["everysec", "always", "no"]), "everysec", Fixed, Compatibility, "Derived from durability.";
    AofUseRdbPreamble: "aof-use-rdb-preamble", SettingKind::Bool, "no", Fixed, Compatibility, "ringfort does not write this file.";
    AutoAofRewritePercentage: "auto-aof-rewrite-percentage", int(0, I32), "0", Fixed, Compatibility, "See wal-max-bytes.";
    AutoAofRewriteMinSize: "auto-aof-rewrite-min-size", bytes(0, ANY), "0", Fixed, Compatibility, "See wal-max-bytes.";
    Rdbcompression: "rdbcompression", SettingKind::Bool, "no", Fixed, Compatibility, "ringfort does not write this file.";
    Rdbchecksum: "rdbchecksum", SettingKind::Bool, "yes", Fixed, Compatibility, "Everything on disk is checksummed.";
    StopWritesOnBgsaveError: "stop-writes-on-bgsave-error", SettingKind::Bool, "yes", Fixed, Compatibility, "Writes are refused while the log cannot be written.";
    LazyfreeLazyEviction: "lazyfree-lazy-eviction", SettingKind::Bool, "no", Fixed, Compatibility, "Large values are always freed on a background thread.";
    LazyfreeLazyExpire: "lazyfree-lazy-expire", SettingKind::Bool, "no", Fixed, Compatibility, "Large values are always freed on a background thread.";
    LazyfreeLazyServerDel: "lazyfree-lazy-server-del", SettingKind::Bool, "no", Fixed, Compatibility, "Large values are always freed on a background thread.";
    LazyfreeLazyUserDel: "lazyfree-lazy-user-del", SettingKind::Bool, "no", Fixed, Compatibility, "Large values are always freed on a background thread.";
    LazyfreeLazyUserFlush: "lazyfree-lazy-user-flush", SettingKind::Bool, "no", Fixed, Compatibility, "Large values are always freed on a background thread.";
    ReplicaLazyFlush: "replica-lazy-flush" or "slave-lazy-flush", SettingKind::Bool, "no", Fixed, Compatibility, "Large values are always freed on a background thread.";
    Activerehashing: "activerehashing", SettingKind::Bool, "yes", Fixed, Compatibility, "Hash tables grow incrementally as they are used.";
    DynamicHz: "dynamic-hz", SettingKind::Bool, "no", Fixed, Compatibility, "hz is not adjusted automatically.";
    ActiveExpireEffort: "active-expire-effort", int(1, 10), "1", Fixed, Compatibility, "Expiry effort is not configurable.";
    MaxmemoryEvictionTenacity: "maxmemory-eviction-tenacity", int(0, 100), "10", Fixed, Compatibility, "Eviction effort is not configurable.";
    ListCompressDepth: "list-compress-depth", int(0, I32), "0", Fixed, Compatibility, "Lists are not compressed.";
    ClusterEnabled: "cluster-enabled", SettingKind::Bool, "no", Fixed, Compatibility, "Yes on the cluster port, which serves cluster-aware clients.";
    ClusterSlotStatsEnabled: "cluster-slot-stats-enabled", SettingKind::Bool, "no", Fixed, Compatibility, "CLUSTER SLOT-STATS reports only key counts.";
    ReplicaReadOnly: "replica-read-only" or "slave-read-only", SettingKind::Bool, "yes", Fixed, Compatibility, "Clients see leaders only.";
    ReplicaServeStaleData: "replica-serve-stale-data" or "slave-serve-stale-data", SettingKind::Bool, "no", Fixed, Compatibility, "Clients see leaders only.";
    MinReplicasToWrite: "min-replicas-to-write" or "min-slaves-to-write", int(0, I32), "0", Fixed, Compatibility, "A quorum acknowledges each write.";
    MinReplicasMaxLag: "min-replicas-max-lag" or "min-slaves-max-lag", int(0, I32), "10", Fixed, Compatibility, "A quorum acknowledges each write.";
    IoThreads: "io-threads", int(1, 128), "1", Fixed, Compatibility, "See threads.";
    IoThreadsDoReads: "io-threads-do-reads", SettingKind::Bool, "no", Fixed, Compatibility, "See threads.";
    AcllogMaxLen: "acllog-max-len", int(0, ANY), "128", Fixed, Compatibility, "As in Redis.";
    Loglevel: "loglevel", SettingKind::Choice(&["debug", "verbose", "notice", "warning"]), "notice", Fixed, Compatibility, "See log-level.";
    Daemonize: "daemonize", SettingKind::Bool, "no", Fixed, Compatibility, "ringfort always runs in the foreground.";
    Supervised: "supervised", SettingKind::Choice(&["no"]), "no", Fixed, Compatibility, "ringfort always runs in the foreground.";
    Pidfile: "pidfile", SettingKind::Text, "", Fixed, Compatibility, "ringfort does not write this file.";
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn each_row_stands_at_its_id() {
        for (position, row) in TABLE.iter().enumerate() {
            assert_eq!(row.id as usize, position, "{}", row.name);
        }
    }

    #[test]
    fn names_and_aliases_are_kebab_case_and_unique() {
        let mut seen = HashSet::new();
        for name in TABLE.iter().flat_map(|row| [Some(row.name), row.alias]) {
            let Some(name) = name else { continue };
            assert!(seen.insert(name), "{name} stands twice");
            assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b == b'-'));
        }
    }

    #[test]
    fn every_default_is_a_value_its_kind_allows() {
        for row in TABLE {
            let parsed = row.kind.parse(row.default, None);
            assert!(parsed.is_ok(), "{}: {parsed:?}", row.name);
        }
    }

    #[test]
    fn documentation_is_a_sentence() {
        for row in TABLE {
            assert!(row.doc.ends_with('.') && row.doc.len() > 8, "{}", row.name);
        }
    }

    #[test]
    fn names_are_found_in_any_case_and_by_alias() {
        assert_eq!(find("MaxMemory").map(|row| row.id), Some(Id::Maxmemory));
        assert_eq!(
            find("hash-max-ziplist-value").map(|row| row.id),
            Some(Id::HashMaxListpackValue)
        );
        assert!(find("max-memory").is_none());
    }
}
