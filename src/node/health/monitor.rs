//! Turns a series of samples into the node's current problems. All thresholds and all wording are
//! here.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringfort_commands::scripting::busy::LongScript;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::log::ProblemLog;
use super::sample::HealthSample;
use crate::api::{NodeProblem, Severity};
use crate::membership::impairment::Impairment;
use crate::metrics::worker_health::{ErrorCounts, ServerError};
use crate::peer::PeerWarning;
use crate::state::NodeState;

/// The kinds of problem: the values of the label of `ringfort_problem`.
pub mod kind {
    pub const MEMORY: &str = "maxmemory";
    pub const QUOTA: &str = "database_quota";
    pub const DISK: &str = "disk";
    pub const CLIENTS: &str = "maxclients";
    pub const STALL: &str = "worker_stalled";
    pub const SCRIPT: &str = "long_script";
    pub const ERRORS: &str = "error_replies";
    pub const NODE_DOWN: &str = "node_down";
    pub const NO_LEADER: &str = "no_leader";
    /// Only ever a warning, so it is not a label.
    pub const NOEVICTION: &str = "noeviction_may_restart_empty";
    /// The same.
    pub const MEMORY_SETTING: &str = "maxmemory_implausible";
    /// Also only a warning: other nodes do its work.
    pub const IMPAIRED: &str = "impaired";
    /// The same: a third node carries the traffic.
    pub const RELAYED: &str = "relayed_link";
    /// The same: the node goes on with the credentials and the cluster that it has.
    pub const PEER_SETTINGS: &str = "peer_settings";
    /// Only in the report for `status`, because clients are not affected. Not a label either.
    pub const REFILLING: &str = "refilling";

    pub const ALL: [&str; 9] = [
        MEMORY, QUOTA, DISK, CLIENTS, STALL, SCRIPT, ERRORS, NODE_DOWN, NO_LEADER,
    ];
}

/// Errors are counted over this many seconds, and end being a problem this long after the last one.
const WINDOW_S: u64 = 10;
const QUIET_S: u64 = 5;
/// Errors in this many different seconds of the window are more than one failover explains.
const SUSTAINED_S: usize = 3;
/// A state must last this long to be a problem.
const DEBOUNCE_MS: u64 = 500;
/// Longer than an election takes.
const LEADERLESS_MS: u64 = 3_000;
/// A worker without a heartbeat for this long is stalled.
const STALL_MS: u64 = 2_000;
/// A script on a thread of its own is more than a warning from then on.
const SCRIPT_FAILS: Duration = Duration::from_secs(5);
/// A longer gap between samples means that the whole process was paused, which is no worker's
/// fault.
const STEP_MS_MAX: u64 = 500;
/// A warning: less than this part of `maxmemory` is left.
const MEMORY_LOW_PART: u64 = 10;
/// A warning: `maxmemory` is below this, so its unit was probably forgotten.
const MAXMEMORY_BYTES_MIN: u64 = 1 << 20;
/// A warning: less than this part of the disk is free, and less than this many bytes.
const DISK_LOW_PART: u64 = 20;
const DISK_LOW_BYTES: u64 = 1 << 30;
/// With less the disk is full, even if the log has not yet needed more.
const DISK_FULL_BYTES: u64 = 64 << 10;

/// Error replies that have no cause on this node, and what to do if they go on.
const SYMPTOMS: [(ServerError, &str, &str, &str); 4] = [
    (
        ServerError::ClusterDown,
        "CLUSTERDOWN",
        "it reaches no leader of their shards",
        "Start the nodes that are down, and check the network between the nodes.",
    ),
    (
        ServerError::TryAgain,
        "TRYAGAIN",
        "group leaders keep changing",
        "Look for a node that is overloaded or restarts, and check the network between the nodes.",
    ),
    (
        ServerError::Unknown,
        "UNKNOWN",
        "group leaders are lost while commands are in flight",
        "Look for a node that is overloaded or restarts, and check the network between the nodes.",
    ),
    (
        ServerError::Busy,
        "BUSY",
        "a script blocks their keys, or too many commands are queued",
        "Look for the cause in SLOWLOG, and reduce the load.",
    ),
];

#[derive(Default)]
pub struct HealthMonitor {
    /// The time that the monitor has been running.
    now_ms: u64,
    errors: ErrorWindow,
    /// By worker: its heartbeat, and when that last changed.
    heartbeats: Vec<(u64, u64)>,
    /// Since when each of the states that are debounced has lasted.
    since_ms: BTreeMap<String, u64>,
    log: ProblemLog,
    available_memory_bytes: Option<u64>,
}

/// The errors of the last [`WINDOW_S`] seconds.
#[derive(Default)]
struct ErrorWindow {
    totals: ErrorCounts,
    /// The second, and the errors in it. Oldest first.
    seconds: VecDeque<(u64, ErrorCounts)>,
}

/// Errors of one kind that have not ended.
#[derive(Clone, Copy)]
struct RecentErrors {
    count: u64,
    is_sustained: bool,
}

impl ErrorWindow {
    fn add(&mut self, now_s: u64, totals: ErrorCounts) {
        self.seconds.retain(|(at, _)| at + WINDOW_S > now_s);
        if self.seconds.back().is_none_or(|(at, _)| *at != now_s) {
            self.seconds.push_back((now_s, ErrorCounts::default()));
        }
        if let Some((_, counts)) = self.seconds.back_mut() {
            for (at, count) in counts.iter_mut().enumerate() {
                *count += totals[at] - self.totals[at];
            }
        }
        self.totals = totals;
    }

    fn recent(&self, error: ServerError) -> Option<RecentErrors> {
        let now_s = self.seconds.back()?.0;
        let counts = self
            .seconds
            .iter()
            .map(|(at, of)| (*at, of[error as usize]));
        let counts = counts.filter(|(_, count)| *count > 0);
        let (last_s, _) = counts.clone().next_back()?;
        (last_s + QUIET_S > now_s).then(|| RecentErrors {
            count: counts.clone().map(|(_, count)| count).sum(),
            is_sustained: counts.count() >= SUSTAINED_S,
        })
    }
}

impl HealthMonitor {
    /// Samples the node, `elapsed` after the last call; publishes its problems and logs the
    /// changes.
    pub fn run(&mut self, shared: &NodeState, health: &super::NodeHealth, elapsed: Duration) {
        let available = self
            .available_memory_bytes
            .get_or_insert_with(ringfort_settings::available_memory_bytes);
        let sample = HealthSample::of(shared, *available);
        let problems = self.assess(&sample, elapsed);
        self.log
            .update(&problems, self.now_ms)
            .for_each(|it| it.write());
        health.publish(problems);
    }

    pub(super) fn assess(&mut self, sample: &HealthSample, elapsed: Duration) -> Vec<NodeProblem> {
        self.now_ms += (elapsed.as_millis() as u64).min(STEP_MS_MAX);
        self.errors.add(self.now_ms / 1000, sample.errors);
        self.note_states(sample);
        let mut problems = self.of_workers(sample);
        problems.extend(self.of_disk(sample));
        problems.extend(self.of_memory(sample));
        problems.extend(self.of_quota(sample));
        problems.extend(self.of_clients(sample));
        problems.extend(self.of_error_replies());
        problems.extend(self.of_cluster(sample));
        problems.extend(of_noeviction(sample));
        problems.extend(of_memory_setting(sample));
        problems.extend(sample.yields_for.map(of_impairment));
        problems.extend(sample.snapshot_error.as_deref().map(of_snapshot_error));
        problems.extend(of_relays(&sample.relayed_peers));
        problems.extend(sample.peer_warnings.iter().map(of_peer_warning));
        problems
    }

    fn note_states(&mut self, sample: &HealthSample) {
        let limit = sample.maxmemory_bytes;
        let states = [
            (kind::DISK, sample.write_error.is_some()),
            (kind::MEMORY, limit > 0 && sample.unevictable_bytes > limit),
            (kind::QUOTA, sample.full_database.is_some()),
            (kind::NO_LEADER, sample.shards_without_leader > 0),
        ];
        let states = states.into_iter().filter(|(_, holds)| *holds);
        let states = states.map(|(state, _)| state.to_owned());
        let since = |state: String| {
            let since_ms = self.since_ms.get(&state).copied();
            (state, since_ms.unwrap_or(self.now_ms))
        };
        let states = states.chain(sample.nodes_down.iter().cloned());
        self.since_ms = states.map(since).collect();
    }

    fn has_lasted(&self, state: &str, ms: u64) -> bool {
        let since_ms = self.since_ms.get(state);
        since_ms.is_some_and(|since_ms| self.now_ms - since_ms >= ms)
    }

    fn of_workers(&mut self, sample: &HealthSample) -> Vec<NodeProblem> {
        let mut problems: Vec<_> = sample.scripts.iter().map(of_script).collect();
        self.heartbeats
            .resize(sample.cycles.len(), (0, self.now_ms));
        for ((worker, heartbeat), cycles) in (0..).zip(&mut self.heartbeats).zip(&sample.cycles) {
            if heartbeat.0 != *cycles {
                *heartbeat = (*cycles, self.now_ms);
            }
            let stalled_ms = self.now_ms - heartbeat.1;
            let runs_script = sample.scripts.iter().any(|it| it.worker == Some(worker));
            if stalled_ms >= STALL_MS && !runs_script {
                let seconds = stalled_ms / 1000;
                problems.push(NodeProblem {
                    subject: worker.to_string(),
                    ..problem(
                        kind::STALL, Severity::Critical,
                        format!("is stalled: worker {worker} has served no client for {seconds} s"),
                        "Check the node's disk and CPU. If a command is the cause, SLOWLOG shows it when it ends.",
                    )
                });
            }
        }
        problems
    }

    fn of_disk(&self, sample: &HealthSample) -> Option<NodeProblem> {
        const ADVICE: &str = "Free space on the disk of its --dir or enlarge it; the node recovers by itself. Or move its shards with `ringfort node drain`.";
        let (free, size) = (sample.disk.free_bytes, sample.disk.size_bytes);
        let space = format!("{} of {} free", size_text(free), size_text(size));
        let refused = self.errors.recent(ServerError::DiskFull);
        let fails = sample.write_error.as_ref();
        let fails = fails.filter(|_| self.has_lasted(kind::DISK, DEBOUNCE_MS));
        let (severity, cause) = match (refused, fails) {
            (_, Some(error)) if !error.starts_with("MISCONF") => {
                let cause = format!("refuses writes because its log fails: {error}");
                let advice = "Check the disk of its --dir; the node recovers by itself.";
                return Some(problem(kind::DISK, Severity::Critical, cause, advice));
            }
            (Some(_), _) | (_, Some(_)) => (
                Severity::Critical,
                format!(
                    "refuses writes with MISCONF{} because its disk is full ({space})",
                    rate(refused)
                ),
            ),
            _ if sample.is_replication_paused => (
                Severity::Critical,
                format!("has stopped replicating because its disk is full ({space})"),
            ),
            _ if size == 0 => return None,
            _ if free < DISK_FULL_BYTES => (Severity::Error, format!("has a full disk ({space})")),
            _ if free < low_disk_bytes(size) => {
                (Severity::Warning, format!("is low on disk space ({space})"))
            }
            _ => return None,
        };
        Some(problem(kind::DISK, severity, cause, ADVICE))
    }

    fn of_memory(&self, sample: &HealthSample) -> Option<NodeProblem> {
        // Other nodes' OOM replies pass through here too: they are not this node's problem.
        if !is_memory_low(sample) {
            return None;
        }
        let refused = self.errors.recent(ServerError::Oom);
        let refused = refused.filter(|_| sample.full_database.is_none());
        let (limit, policy) = (size_text(sample.maxmemory_bytes), sample.policy);
        let (severity, cause) = match refused.is_some() || self.has_lasted(kind::MEMORY, DEBOUNCE_MS) {
            true => (
                Severity::Critical,
                format!("refuses writes with OOM{} because it has reached maxmemory ({limit}) and can evict nothing under maxmemory-policy {policy}", rate(refused)),
            ),
            false => (
                Severity::Warning,
                format!("is close to maxmemory ({limit}), with data that maxmemory-policy {policy} does not evict"),
            ),
        };
        let advice = "Raise maxmemory, delete keys or add a node. For a cache, set a policy such as allkeys-lru.";
        Some(problem(kind::MEMORY, severity, cause, advice))
    }

    fn of_quota(&self, sample: &HealthSample) -> Option<NodeProblem> {
        let refused = self.errors.recent(ServerError::Oom);
        let which = match sample.full_database {
            Some((number, quota)) if self.has_lasted(kind::QUOTA, DEBOUNCE_MS) => format!(
                "database {number} has reached its database-maxmemory ({})",
                size_text(quota)
            ),
            _ if refused.is_some() && sample.has_quotas && !is_memory_low(sample) => {
                "a database has reached its database-maxmemory".into()
            }
            _ => return None,
        };
        Some(problem(
            kind::QUOTA,
            Severity::Error,
            format!("refuses writes with OOM{} because {which}", rate(refused)),
            "Raise that quota, delete keys in that database, or give it a policy that evicts.",
        ))
    }

    fn of_clients(&self, sample: &HealthSample) -> Option<NodeProblem> {
        let refused = self.errors.recent(ServerError::MaxClients)?;
        let severity = match refused.is_sustained {
            true => Severity::Critical,
            false => Severity::Error,
        };
        let (rate, limit) = (rate(Some(refused)), sample.maxclients);
        Some(problem(
            kind::CLIENTS, severity,
            format!("refuses connections{rate} because it has reached maxclients ({limit}) or its limit of open files"),
            "Find the client with too many connections in CLIENT LIST, or raise the limit.",
        ))
    }

    fn of_error_replies(&self) -> impl Iterator<Item = NodeProblem> + '_ {
        SYMPTOMS.iter().filter_map(|&(error, name, why, advice)| {
            let errors = self.errors.recent(error).filter(|it| it.is_sustained)?;
            let rate = rate(Some(errors));
            let cause = format!("answers commands with {name}{rate} because {why}");
            Some(NodeProblem {
                subject: name.into(),
                ..problem(kind::ERRORS, Severity::Error, cause, advice)
            })
        })
    }

    fn of_cluster(&self, sample: &HealthSample) -> Vec<NodeProblem> {
        let down = sample.nodes_down.iter();
        let down = down.filter(|node| self.has_lasted(node, DEBOUNCE_MS));
        let of_node = |node: &String| NodeProblem {
            subject: node.clone(),
            ..problem(
                kind::NODE_DOWN,
                Severity::Error,
                format!("sees node {node} as down: it is stopped, paused, stalled or unreachable"),
                "`ringfort status` tells which, and what to do.",
            )
        };
        let mut problems: Vec<_> = down.map(of_node).collect();
        if self.has_lasted(kind::NO_LEADER, LEADERLESS_MS) {
            let shards = sample.shards_without_leader;
            problems.push(problem(
                kind::NO_LEADER,
                Severity::Error,
                format!("reaches no leader for {shards} of the shards"),
                "Start the nodes that are down, and check the network between the nodes.",
            ));
        }
        problems
    }
}

fn of_snapshot_error(error: &str) -> NodeProblem {
    let advice =
        "Check that its --dir exists and is writable. Its log grows until a snapshot succeeds.";
    NodeProblem {
        subject: "snapshot".into(),
        ..problem(
            kind::DISK,
            Severity::Warning,
            format!("cannot write a snapshot: {error}"),
            advice,
        )
    }
}

fn of_impairment(impairment: Impairment) -> NodeProblem {
    let cause = format!(
        "leaves its leaderships to other nodes because {}",
        impairment.cause()
    );
    let advice = "Its log has the details. It takes them back after 10 s without a symptom.";
    problem(kind::IMPAIRED, Severity::Warning, cause, advice)
}

fn of_peer_warning((warning, why): (&PeerWarning, &String)) -> NodeProblem {
    let (what, advice) = match warning {
        PeerWarning::Certificate => (
            "keeps its previous peer certificate or CA, because the changed files would cut it off",
            "Put the previous files back, or give the other nodes matching ones. Do not restart it until then.",
        ),
        PeerWarning::Secret => (
            "keeps its previous cluster secret, because the one in its file would cut it off",
            "Put the previous secret back, or give the new one to all nodes. Do not restart it until then.",
        ),
        PeerWarning::OtherCluster => (
            "has an address of another cluster in --join",
            "Correct --join. To move this node there, remove it from its cluster and start it with an empty --dir.",
        ),
        PeerWarning::AnnouncedAddress => (
            "announces an address that leads to another node",
            "Correct --announce-host and the announced ports, and restart it. Until then cluster clients are redirected wrongly.",
        ),
        PeerWarning::PeerMoved => (
            "sees a peer at a new address",
            "This is normal after a restart on another machine. If the peer kept running, its links recover within seconds.",
        ),
    };
    NodeProblem {
        subject: format!("{warning:?}"),
        ..problem(
            kind::PEER_SETTINGS,
            Severity::Warning,
            format!("{what} ({why})"),
            advice,
        )
    }
}

fn of_relays(peers: &[String]) -> Option<NodeProblem> {
    (!peers.is_empty()).then(|| {
        let cause = format!("reaches node {} only through a relay", peers.join(" and node "));
        let advice = "Check the network between them. The direct link is used again after 10 s without packet loss.";
        problem(kind::RELAYED, Severity::Warning, cause, advice)
    })
}

fn of_memory_setting(sample: &HealthSample) -> Option<NodeProblem> {
    let (limit, available) = (sample.maxmemory_bytes, sample.available_memory_bytes);
    let (cause, advice) = if (1..MAXMEMORY_BYTES_MIN).contains(&limit) {
        (
            format!("has a maxmemory of only {}", size_text(limit)),
            "A number without a unit means bytes. Write 100mb or 2gb, for example.",
        )
    } else if (1..limit).contains(&available) {
        (
            format!(
                "has a maxmemory of {}, but its machine or container has only {}",
                size_text(limit),
                size_text(available)
            ),
            "It would swap or be killed before it evicts keys or refuses writes. Lower maxmemory.",
        )
    } else {
        return None;
    };
    Some(problem(
        kind::MEMORY_SETTING,
        Severity::Warning,
        cause,
        advice,
    ))
}

/// Data that must not be evicted is usually stored nowhere else.
fn of_noeviction(sample: &HealthSample) -> Option<NodeProblem> {
    let settings = match (sample.is_diskless, sample.resets_lost_shards) {
        (true, true) => "durability none and reset-lost-shards-after",
        (true, false) => "durability none",
        (false, true) => "reset-lost-shards-after",
        (false, false) => return None,
    };
    let databases = match sample.noeviction_databases[..] {
        [] => return None,
        [one] => format!("database {one}"),
        [first, ref others @ ..] => format!("database {first} and {} more", others.len()),
    };
    Some(problem(
        kind::NOEVICTION, Severity::Warning,
        format!("may lose all keys of {databases} despite the policy noeviction: with {settings}, shards can restart empty"),
        "Keep queues, locks and other data that is stored nowhere else on a cluster with a disk and without reset-lost-shards-after. For a cache, set a policy such as allkeys-lru.",
    ))
}

/// For a node whose lost voters these many groups have yet to replace.
pub(super) fn of_refill(groups: usize) -> NodeProblem {
    problem(
        kind::REFILLING,
        Severity::Error,
        format!("has lost its replicas in a restart, and {groups} of them are not yet replaced"),
        "They are copied from the other nodes automatically. Until then, stop no other node.",
    )
}

fn of_script(script: &LongScript) -> NodeProblem {
    let (name, seconds) = (&script.name, script.elapsed.as_secs());
    let advice = match script.is_killable {
        true => "End it with SCRIPT KILL or FUNCTION KILL, or wait. The node's log shows how a script's source begins.",
        false => "It cannot be killed, because its writes have to stand: it has finished on its leader, or an older version has logged it. The node's log shows how a script's source begins.",
    };
    let (kind, severity, cause) = match script.worker {
        Some(worker) => {
            let severity = match script.elapsed >= Duration::from_millis(STALL_MS) {
                true => Severity::Critical,
                false => Severity::Error,
            };
            let cause =
                format!("is blocked: worker {worker} has been running the {name} for {seconds} s");
            (kind::STALL, severity, cause)
        }
        None => {
            let severity = match script.elapsed >= SCRIPT_FAILS {
                true => Severity::Error,
                false => Severity::Warning,
            };
            let cause = format!("has been running the {name} for {seconds} s");
            (kind::SCRIPT, severity, cause)
        }
    };
    NodeProblem {
        subject: name.clone(),
        detail: script.excerpt.clone(),
        ..problem(kind, severity, cause, advice)
    }
}

/// The free space below which a disk of this size is low on space.
pub(crate) fn low_disk_bytes(size_bytes: u64) -> u64 {
    DISK_LOW_BYTES.min(size_bytes / DISK_LOW_PART)
}

fn is_memory_low(sample: &HealthSample) -> bool {
    let limit = sample.maxmemory_bytes;
    limit > 0 && sample.unevictable_bytes > limit - limit / MEMORY_LOW_PART
}

fn problem(kind: &str, severity: Severity, cause: String, advice: &str) -> NodeProblem {
    NodeProblem {
        kind: kind.into(),
        severity,
        cause,
        advice: advice.into(),
        ..NodeProblem::default()
    }
}

fn rate(errors: Option<RecentErrors>) -> String {
    let text = |it: RecentErrors| format!(" ({} in the last {WINDOW_S} s)", it.count);
    errors.map(text).unwrap_or_default()
}

/// A size as people read it.
pub fn size_text(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{bytes} bytes"),
        _ => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}

/// A Unix time as people read it, in UTC and whole seconds.
pub fn time_text(unix_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp((unix_ms / 1000) as i64).ok();
    let text = time.and_then(|time| time.format(&Rfc3339).ok());
    text.unwrap_or_else(|| "an invalid time".into())
}
