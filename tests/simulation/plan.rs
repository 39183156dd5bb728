//! What a seed decides before the run begins: the size of the cluster, the length of the run, the
//! workloads, and which faults occur how often.

use ringfort::durability::DurabilityMode;
use ringfort_cluster::sim::{Micros, NetworkSettings, SimRng};

use crate::bugs::Bug;
pub use crate::fault_kinds::Fault;
use crate::kernel::KernelSettings;
use crate::single_failures::{FAILURES_PER_RUN, INTERVAL_US};
use crate::swarm_settings::DrawnSettings;

/// Voters of a group, unless [`Plan::replicas`] is higher.
pub const VOTERS: usize = 3;
pub const MILLISECOND: Micros = 1000;
pub const SECOND: Micros = 1000 * MILLISECOND;
/// The Raft tick of production.
pub const TICK_US: Micros = 50 * MILLISECOND;
/// Two clocks may differ by twice this, which is just within the 10 % margin of a lease.
pub const DRIFT_PPM_MAX: u64 = 45_000;

/// The clients work in the first part of such a period, and may rest in the second.
pub const IDLE_PERIOD_US: Micros = 5 * SECOND;

const CACHE_POLICIES: [&str; 5] = [
    "allkeys-lru",
    "allkeys-s3fifo",
    "allkeys-lfu",
    "volatile-lru",
    "allkeys-random",
];

/// Whether shards share groups, and who divides and joins them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// They share groups, and only the controller changes those.
    Default,
    /// `share-groups no`.
    Never,
    /// The operator also divides and joins groups at random, which the controller would do too rarely.
    FromFounding,
    /// The same, but the cluster is founded with a group for each shard, as by an earlier release.
    Later,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// A scenario starts the nodes, and is the only client and the only source of faults.
    pub is_scripted: bool,
    pub bug: Option<Bug>,
    /// Machines that found the cluster.
    pub founders: usize,
    /// Machines that may join it.
    pub spares: usize,
    pub replicas: usize,
    /// The operator changes that number, between one and three.
    pub changes_replicas: bool,
    /// The machines are in three zones.
    pub has_zones: bool,
    /// The nodes know each other by name.
    pub has_host_names: bool,
    pub splits_automatically: bool,
    /// Each process draws its number of workers, up to this.
    pub workers_max: usize,
    pub threads_per_worker_max: usize,
    pub kernel: KernelSettings,
    /// The workloads spread their keys over this many equal ranges of slots.
    pub shards: u16,
    /// Shards that are split during the run. The cluster is founded with fewer, and the first splits
    /// separate those ranges.
    pub splits: u16,
    pub sharing: Sharing,
    /// Retired groups are forgotten at once. If shards share groups from the start, ids and map versions soon exceed 16 bits.
    pub ages_groups: bool,
    /// Most writes are uploaded in parts, and most entries are sent in fragments.
    pub sends_in_parts: bool,
    /// Unless it is 0, reads with larger replies are held.
    pub reply_part_bytes: usize,
    /// Each process starts without a random quarter of the shortcuts, which must not change any result.
    pub drops_shortcuts: bool,
    /// String keys that are checked for linearizability.
    pub keys: usize,
    /// Clients of those keys and of the transactions. Other workloads have their own.
    pub clients: usize,
    /// Clients of the same string keys on the memcached port.
    pub memcached_clients: usize,
    pub has_sentinel_and_http: bool,
    /// `None` is `profile cache`.
    pub mode: DurabilityMode,
    /// The nodes of a cache may stop although their groups then lose their data.
    pub loses_quorums: bool,
    /// An early fault meets the bootstrap.
    pub first_fault_at: Micros,
    /// Otherwise it is drawn like the later ones.
    pub first_fault: Option<Fault>,
    /// The end of the faults.
    pub calm_at: Micros,
    /// The mean time between faults.
    pub fault_every: Micros,
    /// The longest time that a process stays down.
    pub downtime_ms_max: u64,
    /// The longest pause of one process.
    pub pause_ms_max: u64,
    /// A few kinds in a run reach deeper than all of them at once.
    pub faults: Vec<Fault>,
    /// One machine fails at a time, so the clients of all others must get no errors.
    pub has_single_failures: bool,
    /// A leader and the replicas that it promotes are cut off during the change.
    pub cuts_changes: bool,
    /// Workers are sometimes told that another node's process has ended, whether it has or not.
    pub has_false_alarms: bool,
    /// A partition refuses connections, as a firewall may, so the other side takes a process for dead.
    pub refuses_when_cut: bool,
    /// A pause stops only the workers' main threads, so the process still answers liveness probes.
    pub pauses_only_workers: bool,
    pub has_transactions: bool,
    /// A bit mask of the machines that coordinate all transactions by two-phase commit.
    pub two_phase_machines: u32,
    /// Some lists are so large that leaders do not send them to a coordinator with a replica.
    pub has_large_values: bool,
    /// Clients that use WATCH. They need [`Plan::has_transactions`].
    pub watchers: usize,
    /// Clients that check the order within their pipelines.
    pub pipeliners: usize,
    /// Clients whose whole history is checked.
    pub historians: usize,
    /// A client checks that its pipelined reads of the pipeliners' keys never go back.
    pub has_monotonic_reader: bool,
    /// Clients that write documents and search them.
    pub searchers: usize,
    /// A client moves keys between its own databases, and swaps, flushes and scans them.
    pub has_databases: bool,
    /// It, or the client that draws every command, also sends FLUSHALL, so no other client has keys.
    pub flushes_all: bool,
    /// A client of the cluster port has those databases instead.
    pub has_cluster_client: bool,
    /// Or one whose transactions draw every command that MULTI accepts.
    pub draws_every_command: bool,
    /// Clients whose scripts compute for long before their first write.
    pub slow_scripters: usize,
    /// A client opens connections in all states, and each has a mishap. At the end the nodes must keep nothing for any client.
    pub has_rude_client: bool,
    /// Commands without keys are added to the transactions of all workloads.
    pub has_asides: bool,
    /// One in this many writes of the other clients has a mishap too.
    pub writes_per_mishap: Option<u64>,
    /// Clients that read a key while it expires.
    pub expiry_readers: usize,
    /// The range of that key's TTL. By default it is long enough for followers to answer the first reads.
    pub short_ttl_ms: (u64, u64),
    /// Clients that send commands drawn from the command table.
    pub swarm_clients: usize,
    /// The settings that no workload or check depends on.
    pub settings: DrawnSettings,
    /// A client sends increments without waiting for replies, and checks their order.
    pub has_counter: bool,
    /// Clients that wait in BLPOP.
    pub consumers: usize,
    /// Their producer pauses this many times as long as other clients.
    pub producer_slowness: u64,
    /// They never leave while they wait.
    pub consumers_never_leave: bool,
    pub has_users: bool,
    pub has_subscribers: bool,
    /// The eviction policy, if there is a full cache.
    pub cache_policy: Option<&'static str>,
    /// `maxmemory` limits that cache, and not a quota.
    pub evicts_at_maxmemory: bool,
    pub network: NetworkSettings,
    /// The longest pause between two requests of a client.
    pub think_us: Micros,
    /// All clients rest for this long in each [`IDLE_PERIOD_US`], so that faults meet idle groups.
    pub idle_us: Micros,
    /// How much faster or slower than true time a clock may run.
    pub drift_ppm: u64,
    /// How far apart the wall clocks may be at the start.
    pub clock_skew_us: Micros,
    /// A node that is silent for this long is replaced.
    pub replace_after_seconds: u64,
    pub segment_bytes: u64,
    /// Snapshots are written when a node's log is longer than this.
    pub log_bytes_max: u64,
}

impl Plan {
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = SimRng::new(seed ^ 0x5EED);
        let drawn = Fault::DRAWN.iter().copied();
        let mut faults: Vec<Fault> = drawn.filter(|_| rng.one_in(3)).collect();
        faults.push(Fault::DRAWN[rng.index(Fault::DRAWN.len())]);
        // Many attempts at a fault are not possible. Each kind is frequent in one of any 24
        // consecutive seeds, so that a short run does not depend on luck to see them all.
        faults.extend([Fault::DRAWN[seed as usize % Fault::DRAWN.len()]; 4]);
        if seed % 4 == 3 && bug.is_none() {
            faults.extend([Fault::LongCommand; 2]);
        }
        let mut plan = Self {
            seed,
            bug,
            is_scripted: false,
            founders: VOTERS + [0, 0, 1, 1, 2][rng.index(5)],
            spares: rng.index(2),
            workers_max: 1 + rng.index(2),
            shards: 1 + [0, 0, 1, 1, 2][rng.index(5)],
            keys: 2 + rng.index(4),
            clients: 2 + rng.index(4),
            mode: match rng.one_in(3) {
                true => DurabilityMode::Everysec,
                false => DurabilityMode::Always,
            },
            calm_at: rng.between(6, 15) * SECOND,
            fault_every: rng.between(200, 1500) * MILLISECOND,
            downtime_ms_max: 4000,
            faults,
            has_single_failures: false,
            consumers_never_leave: false,
            cuts_changes: rng.one_in(4),
            has_false_alarms: rng.one_in(2),
            pauses_only_workers: rng.one_in(2),
            has_transactions: rng.one_in(2),
            has_counter: rng.one_in(3),
            consumers: [0, 0, 0, 1, 2, 3][rng.index(6)],
            has_users: rng.one_in(4),
            cache_policy: rng.one_in(4).then_some(CACHE_POLICIES[rng.index(5)]),
            network: NetworkSettings {
                delay_us: (50, rng.between(200, 6000)),
                ..NetworkSettings::default()
            },
            think_us: rng.between(30, 300) * MILLISECOND,
            drift_ppm: [200, 200, DRIFT_PPM_MAX][rng.index(3)],
            replace_after_seconds: [5, 6, 300][rng.index(3)],
            segment_bytes: rng.between(4, 24) * 1024,
            log_bytes_max: rng.between(4, 64) * 1024,
            two_phase_machines: [0, 0, rng.next_u64() as u32, u32::MAX][rng.index(4)],
            has_large_values: rng.one_in(3),
            watchers: rng.index(2),
            pipeliners: [0, 0, 0, 2][rng.index(4)],
            historians: [3, 0, 0, 0][rng.index(4)],
            expiry_readers: [0, 0, 0, 3][rng.index(4)],
            splits: [0, 0, 1, 3][rng.index(4)],
            idle_us: [0, 0, 3 * SECOND][rng.index(3)],
            refuses_when_cut: rng.one_in(6),
            swarm_clients: [0, 1, 2, 3][rng.index(4)],
            settings: DrawnSettings::new(&mut rng.fork()),
            threads_per_worker_max: 1 + rng.index(2),
            kernel: KernelSettings {
                reading_us: [2, 5, 15][rng.index(3)],
                window_bytes: [2 << 10, 64 << 10, 1 << 20][rng.index(3)],
            },
            first_fault_at: [rng.below(SECOND), 2 * SECOND, 2 * SECOND, 2 * SECOND][rng.index(4)],
            first_fault: None,
            clock_skew_us: [MILLISECOND, 100 * MILLISECOND, SECOND, 50 * SECOND][rng.index(4)],
            short_ttl_ms: (300, 700),
            has_monotonic_reader: false,
            searchers: 0,
            slow_scripters: 0,
            has_rude_client: false,
            has_asides: false,
            writes_per_mishap: None,
            has_databases: false,
            flushes_all: false,
            has_cluster_client: false,
            draws_every_command: false,
            evicts_at_maxmemory: false,
            sharing: Sharing::Never,
            ages_groups: false,
            sends_in_parts: false,
            reply_part_bytes: 0,
            drops_shortcuts: false,
            memcached_clients: [0, 0, 1, 2][rng.index(4)],
            has_sentinel_and_http: rng.one_in(4),
            replicas: VOTERS,
            changes_replicas: false,
            has_zones: false,
            has_host_names: false,
            splits_automatically: false,
            has_subscribers: false,
            loses_quorums: false,
            pause_ms_max: [2000, 7000][rng.index(2)],
            producer_slowness: [3, 40][rng.index(2)],
        };
        plan.has_monotonic_reader = plan.pipeliners > 0;
        if plan.has_transactions
            || plan.pipeliners + plan.historians + plan.swarm_clients > 0
            || plan.splits > 0
        {
            plan.shards = plan.shards.max(2);
        }
        if plan.consumers > 0 && plan.producer_slowness > 3 {
            // Commands that stay blocked for long must meet nodes that hang.
            (plan.consumers, plan.pause_ms_max) = (plan.consumers + 2, 7000);
            plan.faults.extend([Fault::Pause; 3]);
        }
        if plan.idle_us > 0 {
            // Supports must last, and with more shards than keys some are never used.
            (plan.fault_every, plan.has_false_alarms) = (plan.fault_every + SECOND / 2, false);
            plan.shards += 2;
        }
        match bug.filter(|it| !it.is_found_by_ordinary_plans()) {
            Some(bug) => bug.provoke(&mut plan),
            None => plan.draw_deployment(&mut rng),
        }
        if bug.is_none() && !plan.loses_quorums {
            plan.draw_further_workloads(&mut SimRng::new(seed ^ 0x5EA2));
        }
        if bug.is_none() {
            plan.draw_age(&mut SimRng::new(seed ^ 0xA6ED));
            plan.draw_replicas(&mut SimRng::new(seed ^ 0x9A12));
            plan.draw_accidents();
            plan.sends_in_parts = SimRng::new(seed ^ 0x9A27).one_in(6)
                || std::env::var_os("RINGFORT_SIM_PARTS").is_some();
            let holds_reads = SimRng::new(seed ^ 0x4E1D).one_in(6)
                || std::env::var_os("RINGFORT_SIM_HELD_READS").is_some();
            plan.reply_part_bytes = usize::from(holds_reads) * 8;
            plan.drops_shortcuts = SimRng::new(seed ^ 0x5C07).one_in(5);
        }
        if bug.is_none_or(Bug::needs_rude_clients_or_slow_scripts) {
            plan.draw_mishaps(&mut SimRng::new(seed ^ 0x2DE0));
            plan.draw_slow_scripts(&mut SimRng::new(seed ^ 0x510E));
        }
        plan
    }

    /// Adds the client that draws every command. No deliberate bug needs it, and any single failure would delay it.
    pub fn ordinary(seed: u64) -> Self {
        let mut plan = Self::new(seed, None);
        // Some workers then have no group.
        if seed % 8 == 7 && plan.workers_max > 1 {
            plan.workers_max = 4;
        }
        // It uses the same databases as these clients. A cache that has outgrown a quota may keep a node from serving.
        let has_room =
            !plan.has_databases && !plan.has_cluster_client && plan.cache_policy.is_none();
        let is_forced = std::env::var_os("RINGFORT_SIM_EVERY_COMMAND").is_some();
        if (has_room || is_forced && !plan.evicts_at_maxmemory) && !plan.loses_quorums {
            (
                plan.has_databases,
                plan.has_cluster_client,
                plan.cache_policy,
            ) = (false, false, None);
            plan.draws_every_command = true;
            plan.settings.add("enable-debug-command", &["yes"]);
            // It then also uses the commands that would disturb other workloads.
            if SimRng::new(seed ^ 0xA10E).one_in(5) {
                plan.keep_only_strings();
                (plan.clients, plan.memcached_clients, plan.slow_scripters) = (0, 0, 0);
                (plan.flushes_all, plan.think_us) = (true, plan.think_us / 4);
            }
        }
        plan
    }

    /// By the seed's remainder, so that a short run has both.
    fn draw_accidents(&mut self) {
        self.has_host_names = self.seed.is_multiple_of(3);
        self.faults.extend(
            self.has_host_names
                .then_some([Fault::NameOutage; 2])
                .into_iter()
                .flatten(),
        );
        self.faults.extend(
            (self.seed % 5 == 1)
                .then_some([Fault::Firewall; 2])
                .into_iter()
                .flatten(),
        );
    }

    fn draw_mishaps(&mut self, rng: &mut SimRng) {
        self.has_rude_client = true;
        // Each leaves outcomes unknown, which weakens the checks of its workload.
        self.writes_per_mishap = [None, Some(100), Some(25)][rng.index(3)];
        self.has_asides = SimRng::new(self.seed ^ 0xA51D).one_in(2);
    }

    fn draw_slow_scripts(&mut self, rng: &mut SimRng) {
        let keeps_keys = !(self.loses_quorums || self.flushes_all || self.evicts_at_maxmemory);
        if keeps_keys && rng.one_in(4) {
            self.slow_scripters = 2;
            self.faults.extend([Fault::Pause; 4]);
            // One would end the scripts. With the other, a MULTI could get BUSY and its commands
            // then run one by one, as in Redis.
            let unfit = ["script-instructions-max", "busy-reply-threshold"];
            self.settings = self.settings.clone().without(&unfit);
        }
    }

    fn draw_replicas(&mut self, rng: &mut SimRng) {
        let is_drawn = rng.one_in(3) && !self.is_three_nodes_in_one_group();
        // A change of durability needs a quorum of the other nodes.
        if (is_drawn || std::env::var_os("RINGFORT_SIM_PAIRS").is_some())
            && !self.faults.contains(&Fault::DurabilityChange)
        {
            self.changes_replicas = rng.one_in(3);
            self.replicas = if self.changes_replicas {
                1 + rng.index(VOTERS)
            } else {
                2
            };
        }
    }

    /// Whether a group may have fewer than three voters.
    pub fn has_few_replicas(&self) -> bool {
        self.replicas < VOTERS || self.changes_replicas
    }

    fn draw_age(&mut self, rng: &mut SimRng) {
        let is_forced = std::env::var_os("RINGFORT_SIM_AGED").is_some();
        self.ages_groups = rng.one_in(2) || is_forced;
        let regroups = matches!(self.sharing, Sharing::FromFounding | Sharing::Later);
        if self.ages_groups && regroups && (rng.one_in(3) || is_forced) {
            // A group is retired 15 seconds after its join, and faults must meet what follows.
            self.calm_at += 35 * SECOND;
            (self.think_us, self.fault_every) = (3 * self.think_us, 3 * self.fault_every);
        }
    }

    /// No deliberate bug needs these.
    fn draw_further_workloads(&mut self, rng: &mut SimRng) {
        self.searchers = if rng.one_in(3) { 3 } else { 0 };
        self.has_databases = rng.one_in(3);
        if self.cache_policy.is_some() && rng.one_in(2) {
            // The keys that are never evicted must be few.
            self.keep_only_strings();
            self.settings = self
                .settings
                .clone()
                .without(&["maxmemory", "value-compression"]);
            self.settings.add("value-compression", &["no"]);
            self.evicts_at_maxmemory = true;
        } else if self.has_databases && rng.one_in(5) {
            self.keep_only_strings();
            (self.clients, self.memcached_clients, self.cache_policy) = (0, 0, None);
            (self.has_databases, self.flushes_all, self.think_us) = (true, true, self.think_us / 4);
        }
        self.has_cluster_client = !self.has_databases && !self.evicts_at_maxmemory && rng.one_in(2);
    }

    fn keep_only_strings(&mut self) {
        (self.has_transactions, self.has_counter, self.has_users) = (false, false, false);
        (self.swarm_clients, self.consumers, self.pipeliners) = (0, 0, 0);
        self.historians = 0;
        (self.searchers, self.expiry_readers) = (0, 0);
        (self.has_monotonic_reader, self.has_databases) = (false, false);
    }

    /// What the plans for deliberate bugs leave at its default.
    fn draw_deployment(&mut self, rng: &mut SimRng) {
        use Fault::{DurabilityChange, LinkReset, Pause, Transfer};
        let mut later = SimRng::new(self.seed ^ 0xF0C5);
        if later.one_in(6) {
            self.concentrate(&mut later);
        }
        if rng.one_in(3) {
            self.make_cache(rng.one_in(3));
        } else if rng.one_in(10) {
            self.faults
                .retain(|it| matches!(it, LinkReset | Pause | Transfer));
            self.faults.extend([DurabilityChange; 8]);
            (self.fault_every, self.downtime_ms_max) = (self.fault_every / 4, 200);
        }
        if rng.one_in(4) {
            self.replicas = self.founders;
        }
        let mut own = SimRng::new(self.seed ^ 0x6209);
        let is_forced = std::env::var_os("RINGFORT_SIM_SHARING").is_some();
        if own.one_in(2) || is_forced {
            self.sharing = [Sharing::FromFounding, Sharing::Later][own.index(2)];
            self.shards = self.shards.max(3 + self.splits.min(1));
        }
        (self.has_zones, self.has_subscribers) = (rng.one_in(4), rng.one_in(4));
        self.has_sentinel_and_http |= self.loses_quorums && later.one_in(2);
        if self.loses_quorums && later.one_in(2) {
            // Later, a cluster that keeps losing its quorums has few requests in flight.
            (self.first_fault, self.first_fault_at) = (Some(Fault::Absence), 3 * SECOND / 2);
        }
        // It gives each node four shards, which makes a run much longer. Their empty tables alone
        // would exceed the quota of the full cache.
        self.splits_automatically = rng.one_in(12) && self.cache_policy.is_none();
        let is_forced = std::env::var_os("RINGFORT_SIM_ONE_GROUP").is_some();
        if (own.one_in(12) || is_forced) && !self.loses_quorums {
            self.keep_one_group();
        }
        if own.one_in(3) {
            self.keep_three_nodes(own.one_in(3));
        } else if self.sharing == Sharing::FromFounding && own.one_in(3) && !self.loses_quorums {
            self.regroup_three_nodes();
        }
    }

    /// What most users run: three nodes with one worker each, whose shards share one group. The controller
    /// divides it only to refill a node, and cannot if there is one shard.
    fn keep_three_nodes(&mut self, has_one_shard: bool) {
        (self.founders, self.spares, self.replicas) = (VOTERS, 0, VOTERS);
        (self.workers_max, self.sharing) = (1, Sharing::Default);
        if has_one_shard && !self.loses_quorums {
            self.keep_one_group();
        }
    }

    /// Every node has every key through all divisions and joins.
    pub fn regroup_three_nodes(&mut self) {
        (self.founders, self.spares, self.replicas) = (VOTERS, 0, VOTERS);
        (self.sharing, self.pipeliners) = (Sharing::FromFounding, self.pipeliners.max(4));
    }

    pub fn is_three_nodes_in_one_group(&self) -> bool {
        self.sharing == Sharing::Default && self.machines() == VOTERS && !self.has_few_replicas()
    }

    /// One group has all keys throughout, so pipelines must keep their full order.
    pub fn keep_one_group(&mut self) {
        (self.shards, self.splits, self.splits_automatically) = (1, 0, false);
        (self.sharing, self.pipeliners) = (Sharing::Default, self.pipeliners.max(4));
    }

    /// One workload with many fast clients reaches states that a mix of slow ones does not.
    fn concentrate(&mut self, rng: &mut SimRng) {
        self.keep_only_strings();
        (self.clients, self.memcached_clients) = (0, 0);
        match rng.below(4) {
            0 => (self.consumers, self.consumers_never_leave) = (6, true),
            1 => (self.pipeliners, self.historians) = (3, 4),
            _ => self.swarm_clients = 6,
        }
        if self.consumers > 0 {
            self.faults.extend([Fault::Pause; 3]);
        } else {
            (self.think_us, self.calm_at) = (self.think_us / 4, self.calm_at / 2);
        }
        self.has_monotonic_reader = self.pipeliners > 0;
        (self.shards, self.cache_policy) = (self.shards.max(2), None);
    }

    fn make_cache(&mut self, loses_quorums: bool) {
        use Fault::*;
        (self.mode, self.loses_quorums) = (DurabilityMode::None, loses_quorums);
        // These would end a process at any time, or need files that a cache does not have.
        self.faults.retain(|it| {
            !matches!(
                it,
                CrashInDiskCall | FailedSync | FailedWrite | FullDisk | FlippedBit
            )
        });
        self.faults.extend([Crash, RollingRestart, PauseOfAll]);
        if loses_quorums {
            // A cluster in which most nodes have lost their directories needs an operator.
            self.faults.retain(|it| *it != Wipe);
            self.faults.extend([Crash, Crash, Pause, Absence, Absence]);
            // Only the string keys and the users are checked across a reset.
            (
                self.has_transactions,
                self.has_counter,
                self.has_monotonic_reader,
            ) = (false, false, false);
            (
                self.consumers,
                self.pipeliners,
                self.swarm_clients,
                self.historians,
                self.expiry_readers,
            ) = (0, 0, 0, 0, 0);
            (self.clients, self.think_us) = (self.clients + 4, self.think_us / 3);
        }
    }

    pub fn is_cache(&self) -> bool {
        self.mode == DurabilityMode::None
    }

    /// The same workloads under the failures of `single_failures.rs`.
    pub fn with_single_failures(seed: u64) -> Self {
        let plan = Self::new(seed, None);
        Self {
            has_single_failures: true,
            // A held read is lost with its node.
            reply_part_bytes: 0,
            replicas: plan.replicas.max(2),
            changes_replicas: false,
            // A cluster client gets MOVED and CLUSTERDOWN errors when the slot map changes.
            has_cluster_client: false,
            loses_quorums: false,
            faults: Vec::new(),
            // Every replica must have started.
            first_fault_at: 3 * SECOND,
            calm_at: FAILURES_PER_RUN * INTERVAL_US + SECOND,
            // A node with a skewed clock does not campaign, which is a second failure.
            clock_skew_us: plan.clock_skew_us.min(100 * MILLISECOND),
            spares: 0,
            replace_after_seconds: 300,
            cuts_changes: false,
            cache_policy: None,
            evicts_at_maxmemory: false,
            has_users: false,
            think_us: plan.think_us / 2,
            // The smallest window limits a link to less than 1 MB/s, which is a second failure.
            kernel: KernelSettings {
                window_bytes: plan.kernel.window_bytes.max(64 << 10),
                ..plan.kernel
            },
            // A failover takes longer than the shortest wait. A slow snapshot can hold back writes
            // for the whole of a split (docs/design/groups.md).
            settings: plan
                .settings
                .clone()
                .without(&["unavailable-wait-ms", "snapshot-send-bytes-per-sec"]),
            ..plan
        }
    }

    pub fn scripted(seed: u64, sharing: Sharing) -> Self {
        Self {
            is_scripted: true,
            has_host_names: false,
            replicas: VOTERS,
            changes_replicas: false,
            ages_groups: false,
            sends_in_parts: false,
            reply_part_bytes: 0,
            drops_shortcuts: false,
            faults: Vec::new(),
            founders: VOTERS,
            spares: 1,
            kernel: KernelSettings {
                reading_us: 2,
                window_bytes: 1 << 20,
            },
            network: NetworkSettings::default(),
            mode: DurabilityMode::Everysec,
            drift_ppm: 0,
            clock_skew_us: MILLISECOND,
            two_phase_machines: 0,
            cuts_changes: false,
            has_false_alarms: false,
            pauses_only_workers: false,
            has_users: false,
            has_subscribers: false,
            swarm_clients: 0,
            slow_scripters: 0,
            has_rude_client: false,
            has_asides: false,
            writes_per_mishap: None,
            sharing,
            ..Self::new(seed, None)
        }
    }

    pub fn founding_shards(&self) -> u16 {
        self.shards.saturating_sub(self.splits).max(1)
    }

    pub fn machines(&self) -> usize {
        self.founders + self.spares
    }
}
