//! The value of every setting in the table, and the typed views that the rest of the program reads.

use super::choices::{
    AdminScope, DebugCommand, Durability, LogFormat, LogLevel, MaxmemoryPolicy, PasswordHash,
    Profile,
};
use super::cluster::ClusterSettings;
use super::defrag::DefragSettings;
use super::forms::{
    parse_bind, parse_mode, parse_networks, parse_percentiles, parse_server, BindAddress, HostPort,
    OutputLimits,
};
use super::kind::{SettingKind, SettingValue};
use super::memory::bytes_or_part;
use super::memory::{clients_bytes_by_default, data_bytes_by_default, ClientsLimit};
use super::per_database::{PerDatabase, POLICY, QUOTA};
use super::redis_data::RedisDataSettings;
use super::renames::{parse_renames, RenamedCommand};
use super::sentinel::SentinelSettings;
use super::table::{Id, Row, TABLE};
use super::tls::TlsSettings;
use ipnet::IpNet;
use std::path::PathBuf;
use std::time::Duration;

/// What `CONFIG GET` answers in place of a sealed secret.
pub const HIDDEN: &str = "(hidden)";

/// How far the other ports lie above `port`, so that several nodes on one machine need no more than ports of their own.
const CLUSTER_PORT_ABOVE: i64 = 1_000;
const HTTP_PORT_ABOVE: i64 = 2_000;
const PEER_PORT_ABOVE: i64 = 10_000;

/// More would wait for each other.
const THREADS_OF_A_WORKER: usize = 8;

/// The port that lies `above` a port, or that far below where there is none above. Without a port (0) there is none either.
fn port_above(port: i64, above: i64) -> i64 {
    match port {
        0 => 0,
        port if port + above <= i64::from(u16::MAX) => port + above,
        port => port - above,
    }
}

/// One value for each row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Values(Vec<SettingValue>);

impl Values {
    pub fn defaults() -> Self {
        let default = |row: &Row| match row.kind.parse(row.default, None) {
            Ok(value) => value,
            Err(reason) => unreachable!("the default of {} is invalid: {reason}", row.name),
        };
        Self(TABLE.iter().map(default).collect())
    }

    pub fn get(&self, id: Id) -> &SettingValue {
        &self.0[id as usize]
    }

    pub fn put(&mut self, id: Id, value: SettingValue) {
        self.0[id as usize] = value;
    }

    /// As `CONFIG GET` shows the row's value.
    pub fn shown(&self, row: &Row) -> String {
        match self.text(row) {
            text if matches!(row.kind, SettingKind::Secret) && !text.is_empty() => HIDDEN.into(),
            text => text,
        }
    }

    /// The row's value as an operator would write it.
    pub fn text(&self, row: &Row) -> String {
        row.kind.format(self.get(row.id))
    }

    /// Fills in what follows from other values or from the machine: threads, ports, the profile's defaults and compatibility rows.
    pub fn resolve(&mut self, is_given: impl Fn(Id) -> bool) {
        let port = self.number(Id::Port);
        for (id, above) in [
            (Id::ClusterPort, CLUSTER_PORT_ABOVE),
            (Id::PeerPort, PEER_PORT_ABOVE),
        ] {
            if !is_given(id) {
                self.put(id, SettingValue::Number(port_above(port, above)));
            }
        }
        if !is_given(Id::HttpPort) {
            self.put(Id::HttpPort, SettingValue::Number(self.http_port()));
        }
        if self.number(Id::Threads) == 0 {
            let cores = std::thread::available_parallelism().map_or(1, |n| n.get());
            self.put(Id::Threads, SettingValue::Number(cores as i64));
        }
        let threads = self.number(Id::Threads);
        match self.number(Id::Workers) {
            0 => {
                let workers = (threads as usize).div_ceil(THREADS_OF_A_WORKER);
                self.put(Id::Workers, SettingValue::Number(workers as i64));
            }
            // Each has one at least.
            workers => self.put(Id::Threads, SettingValue::Number(threads.max(workers))),
        }
        if !is_given(Id::MaxmemoryClients) {
            let bytes = clients_bytes_by_default();
            self.put(Id::MaxmemoryClients, SettingValue::Number(bytes));
        }
        if !is_given(Id::Maxmemory) {
            self.put(Id::Maxmemory, SettingValue::Number(data_bytes_by_default()));
        }
        for (id, text) in self.profile().defaults() {
            match TABLE[id as usize].kind.parse(&text, None) {
                Ok(_) if is_given(id) => {}
                Ok(value) => self.put(id, value),
                Err(reason) => unreachable!("the profile's {id:?} is invalid: {reason}"),
            }
        }
        let (appendonly, appendfsync) = match Durability::from_position(self.number(Id::Durability))
        {
            Durability::Everysec => (1, 0),
            Durability::Always => (1, 1),
            Durability::None => (0, 2),
        };
        self.put(Id::Appendonly, SettingValue::Number(appendonly));
        self.put(Id::Appendfsync, SettingValue::Number(appendfsync));
    }

    pub(super) fn profile(&self) -> Profile {
        Profile::from_position(self.number(Id::Profile))
    }

    /// The HTTP port of a node that was told none. Health is asked for whatever other ports there are: where no port follows from `port`,
    /// or one that the node has given away already, it is the default.
    fn http_port(&self) -> i64 {
        let others = [Id::Port, Id::ClusterPort, Id::PeerPort].map(|id| self.number(id));
        match port_above(others[0], HTTP_PORT_ABOVE) {
            port if others.contains(&port) => self.number(Id::HttpPort),
            port => port,
        }
    }

    /// Clients of other machines are served, and HTTP there would be as well.
    pub(super) fn serves_others_without_http(&self) -> bool {
        let is_open = |address: &BindAddress| !address.ip.is_loopback();
        self.number(Id::HttpPort) > 0
            && self.addresses(Id::Bind).iter().any(is_open)
            && !self.addresses(Id::HttpBind).iter().any(is_open)
    }

    /// The cluster port has no more databases than there are.
    pub(super) fn cluster_databases(&self) -> i64 {
        self.number(Id::ClusterDatabases)
            .min(self.number(Id::Databases))
    }

    pub(super) fn number(&self, id: Id) -> i64 {
        match self.get(id) {
            SettingValue::Number(number) => *number,
            SettingValue::Text(text) => unreachable!("{id:?} holds the text {text:?}"),
        }
    }

    pub(super) fn string(&self, id: Id) -> &str {
        match self.get(id) {
            SettingValue::Text(text) => text,
            SettingValue::Number(number) => unreachable!("{id:?} holds the number {number}"),
        }
    }

    pub(super) fn addresses(&self, id: Id) -> Vec<BindAddress> {
        // The table let only addresses in.
        parse_bind(self.string(id)).unwrap_or_default()
    }
}

/// What holds from start to end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Startup {
    pub port: u16,
    pub bind: Vec<BindAddress>,
    pub unix_socket: Option<PathBuf>,
    /// 0: as the umask allows.
    pub unix_socket_mode: u32,
    /// 0: no HTTP port.
    pub http_port: u16,
    pub http_bind: Vec<BindAddress>,
    /// Load balancers whose PROXY protocol headers are trusted.
    pub proxy_protocol_from: Vec<IpNet>,
    pub cluster: ClusterSettings,
    pub tls: TlsSettings,
    pub tcp_backlog: u32,
    /// 0: none.
    pub memcached_port: u16,
    pub sentinel: SentinelSettings,
    /// At least as many as `workers`.
    pub threads: usize,
    /// Of each worker, so many at least have clients.
    pub threads_min: usize,
    /// At least 1.
    pub workers: usize,
    pub profile: Profile,
    pub dir: PathBuf,
    pub redis_data: RedisDataSettings,
    pub shards: u16,
    pub databases: u32,
    pub durability: Durability,
    pub wal_segment_bytes: u64,
    pub accept_data_loss: bool,
    pub enable_debug_command: DebugCommand,
    /// Path of the file of users; empty: none.
    pub acl_file: String,
    /// Users for a cluster that has none yet, a line each.
    pub users: String,
    pub log_format: LogFormat,
    /// Empty: standard error.
    pub log_file: String,
    /// In the order in which they were given.
    pub renamed_commands: Vec<RenamedCommand>,
    /// The server that is followed from the first start on: its host and port.
    pub replicaof: Option<HostPort>,
    /// Where the cluster keeps a backup of itself.
    pub backup_log: Option<BackupLogSettings>,
}

/// A backup with every change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupLogSettings {
    pub place: String,
    /// Between two whole backups.
    pub every: Duration,
    pub keep: Duration,
}

impl Startup {
    /// How many databases clients have, by the port at which they came.
    pub fn databases_of(&self, is_cluster: bool) -> u32 {
        match is_cluster {
            true => self.cluster.databases,
            false => self.databases,
        }
    }

    pub(super) fn from_values(values: &Values) -> Self {
        Self {
            port: values.number(Id::Port) as u16,
            bind: values.addresses(Id::Bind),
            unix_socket: match values.string(Id::Unixsocket) {
                "" => None,
                path => Some(path.into()),
            },
            unix_socket_mode: parse_mode(values.string(Id::Unixsocketperm)).unwrap_or_default(),
            http_port: values.number(Id::HttpPort) as u16,
            http_bind: values.addresses(Id::HttpBind),
            proxy_protocol_from: parse_networks(values.string(Id::ProxyProtocolFrom))
                .unwrap_or_default(),
            cluster: ClusterSettings::from_values(values),
            tls: TlsSettings::from_values(values),
            tcp_backlog: values.number(Id::TcpBacklog) as u32,
            memcached_port: values.number(Id::MemcachedPort) as u16,
            sentinel: SentinelSettings::from_values(values),
            threads: values.number(Id::Threads) as usize,
            threads_min: values.number(Id::ThreadsMin) as usize,
            workers: values.number(Id::Workers) as usize,
            profile: values.profile(),
            dir: PathBuf::from(values.string(Id::Dir)),
            redis_data: RedisDataSettings::from_values(values),
            shards: values.number(Id::Shards) as u16,
            databases: values.number(Id::Databases) as u32,
            durability: Durability::from_position(values.number(Id::Durability)),
            wal_segment_bytes: values.number(Id::WalSegmentBytes) as u64,
            accept_data_loss: values.number(Id::AcceptDataLoss) != 0,
            enable_debug_command: DebugCommand::from_position(
                values.number(Id::EnableDebugCommand),
            ),
            acl_file: values.string(Id::Aclfile).to_string(),
            users: values.string(Id::User).to_string(),
            log_format: LogFormat::from_position(values.number(Id::LogFormat)),
            log_file: values.string(Id::Logfile).to_string(),
            // The table let only such in.
            renamed_commands: parse_renames(values.string(Id::RenameCommand)).unwrap_or_default(),
            replicaof: parse_server(values.string(Id::Replicaof)).unwrap_or_default(),
            backup_log: match values.string(Id::BackupLog) {
                "" => None,
                place => Some(BackupLogSettings {
                    place: place.into(),
                    every: Duration::from_secs(values.number(Id::BackupLogEvery) as u64),
                    keep: Duration::from_secs(values.number(Id::BackupLogKeep) as u64),
                }),
            },
        }
    }
}

/// What may change while the node runs: one consistent view of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Live {
    pub tcp_keepalive_seconds: u32,
    pub memcached_item_size_max_bytes: u64,
    /// 0: no wait.
    pub coalesce_us: u64,
    pub io_uring: bool,
    pub wal_max_bytes: u64,
    pub snapshot_slice_us: u64,
    pub snapshot_send_bytes_per_sec: u64,
    /// 0: no limit.
    pub move_bytes_per_sec: u64,
    /// 0: no limit.
    pub maxmemory_bytes: u64,
    pub maxmemory_policy: MaxmemoryPolicy,
    /// See [`Live::quota_bytes_of`] and [`Live::policy_of`].
    pub database_quotas: PerDatabase,
    pub database_policies: PerDatabase,
    pub maxmemory_samples: u32,
    /// The shortest string that is compressed; None if compression is off.
    pub compression_bytes_min: Option<usize>,
    pub defrag: DefragSettings,
    pub lfu_log_factor: u32,
    pub lfu_decay_time_minutes: u32,
    pub script_instructions_max: u64,
    /// 0: never.
    pub busy_reply_threshold_ms: u64,
    pub maxclients: u32,
    /// 0: never.
    pub timeout_seconds: u32,
    pub proto_max_bulk_len_bytes: u64,
    pub client_query_buffer_limit_bytes: u64,
    pub client_output_buffer_limit: OutputLimits,
    pub maxmemory_clients: ClientsLimit,
    pub serve_replicas: bool,
    pub repl_backlog_size_bytes: u64,
    pub hz: u32,
    /// Empty: no password.
    pub requirepass: String,
    pub acl_password_hash: PasswordHash,
    pub protected_mode: bool,
    pub metrics_auth: bool,
    /// For the server that is followed; empty: none.
    pub masteruser: String,
    pub masterauth: String,
    /// Whether TLS is spoken to other servers.
    pub migrates_by_tls: bool,
    pub leaders_follow_writes: bool,
    pub share_groups: bool,
    /// Empty: any zone.
    pub leader_zone: String,
    pub auto_split: bool,
    pub shard_max_bytes: u64,
    pub hot_shard_ops: u64,
    pub replace_after_seconds: u64,
    /// 0: never.
    pub reset_lost_shards_after_seconds: u64,
    pub admin_scope: AdminScope,
    pub close_on_unknown: bool,
    pub unavailable_wait_ms: u64,
    pub search_timeout_ms: u64,
    pub search_default_dialect: u64,
    pub local_reads: bool,
    pub follower_read_staleness_ms: u64,
    pub hash_max_listpack_entries: u32,
    pub hash_max_listpack_value: u32,
    pub list_max_listpack_size: i32,
    pub set_max_intset_entries: u32,
    pub set_max_listpack_entries: u32,
    pub set_max_listpack_value: u32,
    pub zset_max_listpack_entries: u32,
    pub zset_max_listpack_value: u32,
    pub hll_sparse_max_bytes: u64,
    pub stream_node_max_bytes: u64,
    pub stream_node_max_entries: u64,
    pub stream_idmp_duration_seconds: u64,
    pub stream_idmp_maxsize: u64,
    pub log_level: LogLevel,
    /// Microseconds; negative: never.
    pub slowlog_log_slower_than_us: i64,
    pub slowlog_max_len: usize,
    /// 0: never.
    pub latency_monitor_threshold_ms: u64,
    pub latency_tracking: bool,
    pub latency_tracking_info_percentiles: Vec<f64>,
    /// Bits of [`event_kind`](super::event_kind).
    pub notify_keyspace_events: u32,
    /// 0: no limit.
    pub tracking_table_max_keys: u64,
}

impl Live {
    /// The eviction policy of a database.
    pub fn policy_of(&self, database: u16) -> MaxmemoryPolicy {
        let own = self.database_policies.get(database);
        own.map_or(self.maxmemory_policy, MaxmemoryPolicy::from_position)
    }

    /// The quota of a database on this node, if it has one. A percentage is none without `maxmemory`.
    pub fn quota_bytes_of(&self, database: u16) -> Option<u64> {
        let quota = self.database_quotas.get(database)?;
        Some(bytes_or_part(quota, self.maxmemory_bytes)).filter(|&bytes| bytes > 0)
    }

    /// What all clients may hold together; none where that has no bound.
    pub fn maxmemory_clients_bytes(&self) -> Option<u64> {
        self.maxmemory_clients.bytes(self.maxmemory_bytes)
    }

    pub(super) fn from_values(values: &Values) -> Self {
        let u32 = |id| values.number(id) as u32;
        let u64 = |id| values.number(id) as u64;
        let per_database =
            |id, kind| PerDatabase::parse(values.string(id), kind).unwrap_or_default();
        Self {
            tcp_keepalive_seconds: u32(Id::TcpKeepalive),
            memcached_item_size_max_bytes: values.number(Id::MemcachedItemSizeMax) as u64,
            coalesce_us: u64(Id::CoalesceUs),
            io_uring: values.number(Id::IoUring) != 0,
            wal_max_bytes: u64(Id::WalMaxBytes),
            snapshot_slice_us: u64(Id::SnapshotSliceUs),
            snapshot_send_bytes_per_sec: u64(Id::SnapshotSendBytesPerSec),
            move_bytes_per_sec: u64(Id::MoveBytesPerSec),
            maxmemory_bytes: u64(Id::Maxmemory),
            maxmemory_policy: MaxmemoryPolicy::from_position(values.number(Id::MaxmemoryPolicy)),
            database_quotas: per_database(Id::DatabaseMaxmemory, &QUOTA),
            database_policies: per_database(Id::DatabaseMaxmemoryPolicy, &POLICY),
            maxmemory_samples: u32(Id::MaxmemorySamples),
            compression_bytes_min: (values.number(Id::ValueCompression) != 0)
                .then(|| values.number(Id::ValueCompressionMinBytes) as usize),
            defrag: DefragSettings::from_values(values),
            lfu_log_factor: u32(Id::LfuLogFactor),
            lfu_decay_time_minutes: u32(Id::LfuDecayTime),
            script_instructions_max: u64(Id::ScriptInstructionsMax),
            busy_reply_threshold_ms: u64(Id::BusyReplyThreshold),
            maxclients: u32(Id::Maxclients),
            timeout_seconds: u32(Id::Timeout),
            proto_max_bulk_len_bytes: u64(Id::ProtoMaxBulkLen),
            client_query_buffer_limit_bytes: u64(Id::ClientQueryBufferLimit),
            client_output_buffer_limit: OutputLimits::default()
                .merged(values.string(Id::ClientOutputBufferLimit))
                .unwrap_or_default(),
            maxmemory_clients: ClientsLimit(values.number(Id::MaxmemoryClients)),
            serve_replicas: values.number(Id::ServeReplicas) != 0,
            repl_backlog_size_bytes: u64(Id::ReplBacklogSize),
            hz: u32(Id::Hz),
            requirepass: values.string(Id::Requirepass).to_string(),
            acl_password_hash: PasswordHash::from_position(values.number(Id::AclPasswordHash)),
            protected_mode: values.number(Id::ProtectedMode) != 0,
            metrics_auth: values.number(Id::MetricsAuth) != 0,
            masteruser: values.string(Id::Masteruser).to_string(),
            masterauth: values.string(Id::Masterauth).to_string(),
            migrates_by_tls: values.number(Id::TlsReplication) + values.number(Id::TlsCluster) != 0,
            leaders_follow_writes: values.number(Id::LeadersFollowWrites) != 0,
            share_groups: values.number(Id::ShareGroups) != 0,
            leader_zone: values.string(Id::LeaderZone).to_string(),
            auto_split: values.number(Id::AutoSplit) != 0,
            shard_max_bytes: u64(Id::ShardMaxBytes),
            hot_shard_ops: u64(Id::HotShardOps),
            replace_after_seconds: u64(Id::ReplaceAfter),
            reset_lost_shards_after_seconds: u64(Id::ResetLostShardsAfter),
            admin_scope: AdminScope::from_position(values.number(Id::AdminScope)),
            close_on_unknown: values.number(Id::CloseOnUnknown) != 0,
            unavailable_wait_ms: u64(Id::UnavailableWaitMs),
            search_timeout_ms: u64(Id::SearchTimeoutMs),
            search_default_dialect: u64(Id::SearchDefaultDialect),
            local_reads: values.number(Id::LocalReads) != 0,
            follower_read_staleness_ms: u64(Id::FollowerReadStalenessMs),
            hash_max_listpack_entries: u32(Id::HashMaxListpackEntries),
            hash_max_listpack_value: u32(Id::HashMaxListpackValue),
            list_max_listpack_size: values.number(Id::ListMaxListpackSize) as i32,
            set_max_intset_entries: u32(Id::SetMaxIntsetEntries),
            set_max_listpack_entries: u32(Id::SetMaxListpackEntries),
            set_max_listpack_value: u32(Id::SetMaxListpackValue),
            zset_max_listpack_entries: u32(Id::ZsetMaxListpackEntries),
            zset_max_listpack_value: u32(Id::ZsetMaxListpackValue),
            hll_sparse_max_bytes: u64(Id::HllSparseMaxBytes),
            stream_node_max_bytes: u64(Id::StreamNodeMaxBytes),
            stream_node_max_entries: u64(Id::StreamNodeMaxEntries),
            stream_idmp_duration_seconds: u64(Id::StreamIdmpDuration),
            stream_idmp_maxsize: u64(Id::StreamIdmpMaxsize),
            log_level: LogLevel::from_position(values.number(Id::LogLevel)),
            slowlog_log_slower_than_us: values.number(Id::SlowlogLogSlowerThan),
            slowlog_max_len: values.number(Id::SlowlogMaxLen) as usize,
            latency_monitor_threshold_ms: u64(Id::LatencyMonitorThreshold),
            latency_tracking: values.number(Id::LatencyTracking) != 0,
            latency_tracking_info_percentiles: parse_percentiles(
                values.string(Id::LatencyTrackingInfoPercentiles),
            )
            .unwrap_or_default(),
            notify_keyspace_events: u32(Id::NotifyKeyspaceEvents),
            tracking_table_max_keys: u64(Id::TrackingTableMaxKeys),
        }
    }
}
