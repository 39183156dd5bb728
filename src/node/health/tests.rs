//! The monitor, the log and readiness on made-up samples.

use std::time::Duration;

use ringfort_commands::scripting::busy::{LongScript, SCRIPT_RUNS};

use super::log::{ProblemEvent, ProblemLog};
use super::sample::HealthSample;
use super::*;
use crate::metrics::report::{DiskReport, Identity};

const STEP: Duration = Duration::from_millis(250);
const MIB: u64 = 1 << 20;

/// A node with one worker.
#[derive(Default)]
struct Watched {
    monitor: HealthMonitor,
    sample: HealthSample,
    is_stalled: bool,
}

impl Watched {
    /// Lets time pass, with one error of a kind before each sample. Returns the problems at the
    /// end.
    fn run(&mut self, seconds: u64, error: Option<ServerError>) -> Vec<NodeProblem> {
        self.sample.cycles.resize(1, 0);
        let mut problems = Vec::new();
        for _ in 0..seconds * 4 {
            self.sample.cycles[0] += u64::from(!self.is_stalled);
            if let Some(error) = error {
                self.sample.errors[error as usize] += 1;
            }
            problems = self.monitor.assess(&self.sample, STEP);
        }
        problems
    }

    #[track_caller]
    fn expect(
        &mut self,
        seconds: u64,
        error: Option<ServerError>,
        class: (&str, Severity),
    ) -> String {
        let problems = self.run(seconds, error);
        let classes: Vec<_> = problems.iter().map(|it| (&*it.kind, it.severity)).collect();
        assert_eq!(classes, [class]);
        assert!(!problems[0].advice.is_empty());
        problems[0].cause.clone()
    }
}

#[test]
fn only_the_servers_own_errors_are_counted() {
    let settings = ringfort_settings::Builder::new().build();
    let shared = crate::Shared::new(settings.into(), Identity::default());
    let stats = &shared.stats.workers()[0];
    for text in [
        "WRONGTYPE a",
        "ERR syntax",
        "BUSYKEY a",
        "BUSY lock held",
        "NOAUTH a",
    ] {
        stats.error_reply(text.as_bytes());
    }
    assert_eq!(HealthSample::of(&shared, 0).errors, [0; 7]);
    let own = [
        crate::txn::multi::OOM.as_bytes(),
        crate::txn::multi::EXEC_OOM.as_bytes(),
        crate::membership::topology::REMOVED.as_bytes(),
        &crate::group::LEADER_LOST[1..],
        SCRIPT_RUNS.as_bytes(),
    ];
    own.into_iter().for_each(|text| stats.error_reply(text));
    assert_eq!(HealthSample::of(&shared, 0).errors, [2, 0, 0, 1, 0, 1, 1]);
}

#[test]
fn memory_is_a_problem_only_if_eviction_cannot_free_it() {
    let mut node = Watched::default();
    (node.sample.maxmemory_bytes, node.sample.unevictable_bytes) = (20 * MIB, MIB);
    assert_eq!(
        node.run(5, Some(ServerError::Oom)),
        [],
        "another node's replies"
    );
    node.run(10, None);
    node.sample.unevictable_bytes = 19 * MIB;
    node.expect(1, None, (kind::MEMORY, Severity::Warning));
    node.sample.unevictable_bytes = 21 * MIB;
    node.expect(1, None, (kind::MEMORY, Severity::Critical));
    let cause = node.expect(
        1,
        Some(ServerError::Oom),
        (kind::MEMORY, Severity::Critical),
    );
    assert!(cause.contains("OOM (4 in the last 10 s)") && cause.contains("maxmemory (20.0 MiB)"));
    node.sample.maxmemory_bytes = 40 * MIB;
    assert_eq!(node.run(1, None), []);
}

#[test]
fn a_database_at_its_quota_is_named() {
    let mut node = Watched::default();
    (node.sample.has_quotas, node.sample.full_database) = (true, Some((3, MIB)));
    let cause = node.expect(1, Some(ServerError::Oom), (kind::QUOTA, Severity::Error));
    assert!(cause.contains("database 3 "), "{cause}");
    node.sample.full_database = None;
    assert_eq!(node.run(6, None), []);
}

#[test]
fn a_disk_is_low_then_full_and_then_refuses_writes() {
    let mut node = Watched::default();
    let disk = |free_bytes| DiskReport {
        size_bytes: 1000 * MIB,
        free_bytes,
    };
    node.sample.disk = disk(10 * MIB);
    node.expect(1, None, (kind::DISK, Severity::Warning));
    node.sample.disk = disk(0);
    node.expect(1, None, (kind::DISK, Severity::Error));
    node.sample.is_replication_paused = true;
    let cause = node.expect(1, None, (kind::DISK, Severity::Critical));
    assert!(cause.contains("stopped replicating"), "{cause}");
    node.sample.is_replication_paused = false;
    node.expect(
        1,
        Some(ServerError::DiskFull),
        (kind::DISK, Severity::Critical),
    );
    node.sample.disk = disk(500 * MIB);
    assert_eq!(node.run(6, None), []);
}

#[test]
fn the_errors_of_one_failover_are_no_problem_and_lasting_ones_are() {
    let mut node = Watched::default();
    assert_eq!(node.run(1, Some(ServerError::Unknown)), []);
    let cause = node.expect(
        4,
        Some(ServerError::ClusterDown),
        (kind::ERRORS, Severity::Error),
    );
    assert!(cause.contains("CLUSTERDOWN (16 in"), "{cause}");
    assert_eq!(node.run(6, None), []);
}

#[test]
fn a_stalled_worker_is_reported_with_its_script_and_a_paused_process_is_not() {
    let mut node = Watched::default();
    node.run(1, None);
    assert_eq!(
        node.monitor.assess(&node.sample, Duration::from_secs(60)),
        []
    );
    node.is_stalled = true;
    node.expect(3, None, (kind::STALL, Severity::Critical));
    node.sample.scripts = vec![LongScript {
        name: "function 'f'".into(),
        elapsed: Duration::from_secs(4),
        worker: Some(0),
        ..LongScript::default()
    }];
    let cause = node.expect(1, None, (kind::STALL, Severity::Critical));
    assert!(cause.contains("function 'f' for 4 s"), "{cause}");
    (node.is_stalled, node.sample.scripts) = (false, Vec::new());
    assert_eq!(node.run(1, None), []);
}

fn problem(kind: &str, severity: Severity) -> NodeProblem {
    NodeProblem {
        kind: kind.into(),
        severity,
        ..NodeProblem::default()
    }
}

#[test]
fn a_problem_that_comes_and_goes_is_logged_once() {
    let (mut log, mut events) = (ProblemLog::default(), Vec::new());
    let full = problem(kind::MEMORY, Severity::Critical);
    for second in 0..80 {
        let problems = match second < 60 && second % 2 == 0 {
            true => vec![full.clone()],
            false => Vec::new(),
        };
        events.extend(log.update(&problems, second * 1000));
    }
    let ended = ProblemEvent::Ended {
        kind: kind::MEMORY.into(),
        cause: String::new(),
        lasted_s: 58,
    };
    assert_eq!(events, [ProblemEvent::Began(full), ended]);
}

#[test]
fn a_node_is_not_ready_only_if_others_are_healthier() {
    let is_ready = |own: &str, peers: &[Option<Severity>]| {
        let health = NodeHealth::default();
        health.publish(vec![problem(own, Severity::Critical)]);
        let report = |severity: &Option<Severity>| HealthReport {
            is_serving: true,
            problems: severity.iter().map(|it| problem(own, *it)).collect(),
            ..HealthReport::default()
        };
        health.compare_with(&peers.iter().map(report).collect::<Vec<_>>());
        let state = match own {
            kind::DISK => ServingState::WritesRefused("full".into()),
            _ => ServingState::Ready,
        };
        let is_ready = health.ready_answer(&state).is_ready;
        health.publish(Vec::new());
        assert!(health.ready_answer(&ServingState::Ready).is_ready);
        is_ready
    };
    let (critical, warning) = (Some(Severity::Critical), Some(Severity::Warning));
    for own in [kind::MEMORY, kind::DISK, kind::STALL, kind::CLIENTS] {
        assert!(!is_ready(own, &[None, None]) && !is_ready(own, &[None]));
        assert!(is_ready(own, &[critical, critical]) && is_ready(own, &[critical, None]));
        assert!(is_ready(own, &[warning, warning]));
    }
    assert!(is_ready(kind::MEMORY, &[]) && !is_ready(kind::DISK, &[]));
}

#[test]
fn a_noeviction_database_is_a_warning_only_if_shards_can_restart_empty() {
    let class = (kind::NOEVICTION, Severity::Warning);
    let mut node = Watched::default();
    node.sample.noeviction_databases = vec![1];
    assert_eq!(node.run(1, None), []);
    node.sample.resets_lost_shards = true;
    assert_eq!(
        node.expect(1, None, class),
        "may lose all keys of database 1 despite the policy noeviction: with reset-lost-shards-after, shards can restart empty"
    );
    (node.sample.is_diskless, node.sample.resets_lost_shards) = (true, false);
    node.sample.noeviction_databases = (0..16).collect();
    assert_eq!(
        node.expect(1, None, class),
        "may lose all keys of database 0 and 15 more despite the policy noeviction: with durability none, shards can restart empty"
    );
    node.sample.noeviction_databases.clear();
    assert_eq!(node.run(1, None), []);
}

#[test]
fn a_maxmemory_that_is_tiny_or_above_the_machines_memory_is_a_warning() {
    let (mut node, class) = (
        Watched::default(),
        (kind::MEMORY_SETTING, Severity::Warning),
    );
    node.sample.maxmemory_bytes = 100;
    assert_eq!(
        node.expect(1, None, class),
        "has a maxmemory of only 100 bytes"
    );
    node.sample.maxmemory_bytes = 2048 * MIB;
    assert_eq!(node.run(1, None), [], "the machine's memory is unknown");
    node.sample.available_memory_bytes = 1024 * MIB;
    assert!(node.expect(1, None, class).ends_with("has only 1024.0 MiB"));
    for limit in [0, MIB, 1024 * MIB] {
        node.sample.maxmemory_bytes = limit;
        assert_eq!(node.run(1, None), []);
    }
}
