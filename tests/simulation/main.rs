//! The deterministic simulation of a cluster: whole nodes on a simulated operating system,
//! with injected faults. `README.md` says what it covers and how to run it.

mod bug_search;
mod bug_seeds;
mod bugs;
mod campaign;
mod clients;
mod cluster;
mod context;
mod disk;
mod end;
mod every_command;
mod fault_kinds;
mod faults;
mod isolation;
mod kernel;
mod leftovers;
mod long_commands;
mod losses;
mod migration_target;
mod mishaps;
mod network;
mod node;
mod operator;
mod oracle;
mod plan;
mod probe;
mod process;
mod requests;
mod resets;
mod scenarios;
mod simulation;
mod single_failures;
mod subscribers;
mod swarm_settings;
mod users;

use bugs::Bug;
use campaign::{Kind, Runner, Summary};
use plan::Fault;
use ringfort_node::metrics::paths::Path;

/// Seeds of an ordinary test run.
const SEEDS: u64 = 100;
const SINGLE_FAILURE_SEEDS: u64 = 8;
/// A campaign stops after this many failures: more would say little more.
const FAILURES_MAX: usize = 20;
/// Every deliberate bug must be found within this many seeds.
const BUG_SEEDS_MAX: u64 = 1000;

/// What must happen in an ordinary test run, or the checks would pass for lack of work.
const MUST_HAPPEN: &[&str] = &[
    "LongCommand",
    "snapshots",
    "snapshots received",
    "replicas started",
    "unknown",
    "refused",
    "fast-path reads",
    "ticks with a read lease",
    "ticks of idle leaders",
    "ticks of idle lease holders",
    "expiries seen",
    "fast-path writes",
    "uploads assembled",
    "entries restored",
    "reads held",
    "replies sent in parts",
    "commands without keys in MULTI",
    "listings in MULTI compared",
    "rounds of every command",
    "settled rounds of every command",
    "reads beside every command",
    "effects committed",
    "effects aborted",
    "frames reassembled",
    "scripts applied by their effects",
    "stored scripts run",
    "confined scripts run",
    "confined scripts undone",
    "scripts that waited for a verdict",
    "scripts skipped",
    "exclusions requested",
    "relays used",
    "changes of replicas",
    "clean stops",
    "sessions settled",
    "reads logged",
    "transactions",
    "RF.COMMIT sent",
    "RF.STAGE sent",
    "RF.RESOLVE sent",
    "RF.DELEGATE sent",
    "values omitted",
    "twins compared",
    "searches checked",
    "searches in MULTI checked",
    "searches that have locked",
    "cursors read to their end",
    "searches at a follower",
    "searches at the leader",
    "indexes kept through a division or join",
    "swarm replies compared",
    "swarm keys compared",
    "compressed writes",
    "shards split",
    "watched transfers",
    "undone changes seen",
    "quiet watches",
    "watched streams consumed",
    "pipelines in order",
    "reads in order",
    "jobs with data",
    "announced data read",
    "whole histories in order",
    "runs in transactions",
    "stalled batches aborted",
    "votes withdrawn",
    "reads repeated at the leaders",
    "acknowledged messages in order",
    "messages in one order",
    "crossed pipelines",
    "keys rescued",
    "keys expired first",
    "increments in order",
    "elements consumed",
    "changes of users",
    "denied",
    "evictions",
    "memcached replies",
    "memcached listings",
    "shards reset",
    "sentinels asked",
    "messages in order",
    "durability changes",
    "Division",
    "GroupJoin",
    "reused places",
    "batched reads refused",
    "keys listed by slot map",
    "flushes of a master in MULTI",
    "keys spared by a master's flush",
    "histories checked",
    "seeds of three nodes in one group",
    "EVALSHA answered",
    "FCALL answered",
    "scripts in MULTI answered",
    "RESP3 replies compared",
    "scans checked",
    "FLUSHALL answered",
    "SWAPDB answered",
    "transactions on databases",
    "keys moved",
    "evictions at maxmemory",
    "client resets",
    "client exits",
    "client half-closes",
    "client stalls",
    "reads of closed connections",
    "requests cut",
    "cut requests checked",
    "replies after a half-close",
    "short writes to clients",
    "failed writes to clients",
    "runs without leftovers",
    "scripts on their own thread",
    "faults at slow scripts",
    "NameOutage",
    "Firewall",
    "slow scripts checked",
    "slow scripts in MULTI",
    "slow scripts on two shards",
];

fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    let number = value.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number, not {value:?}")))
}

/// The bugs that `RINGFORT_SIM_BUG` names, separated by commas.
fn chosen_bugs() -> Option<Vec<Bug>> {
    let find = |name: &str| {
        let bug = Bug::ALL.iter().find(|bug| bug.name() == name);
        *bug.unwrap_or_else(|| panic!("there is no deliberate bug {name:?}"))
    };
    let names = std::env::var("RINGFORT_SIM_BUG").ok()?;
    Some(names.split(',').map(find).collect())
}

/// Runs the seeds that `scripts/sim.sh` has chosen, or the first `count`. A single seed is verbose.
/// Returns the summary if at least `count` have run.
fn run_seeds(kind: Kind, count: u64, command: &str) -> Option<Summary> {
    let runner = Runner::new();
    let seeds = number("RINGFORT_SIM_SEEDS").unwrap_or(count);
    let first = number("RINGFORT_SIM_FIRST").unwrap_or(1);
    if seeds == 1 {
        let report = runner.run(kind, first, true, 0);
        println!("seed {first}: trace {:016x}", report.trace);
        assert_eq!(report.failure, None, "seed {first}");
        return None;
    }
    let summary = runner.campaign(kind, first..first + seeds, FAILURES_MAX);
    summary.print(command);
    assert!(summary.failures.is_empty(), "see above");
    let total = |name: &str| summary.totals.get(name).copied().unwrap_or(0);
    let (undecided, checked) = (total("histories undecided"), total("histories checked"));
    assert!(
        undecided * 100 <= undecided + checked,
        "{undecided} histories are undecided, and only {checked} were checked"
    );
    (seeds >= count).then_some(summary)
}

#[test]
fn no_seed_loses_an_acknowledged_write_or_shows_a_stale_one() {
    let kind = chosen_bugs().map_or(Kind::Ordinary, |bugs| Kind::With(bugs[0]));
    if let Some(summary) = run_seeds(kind, SEEDS, "scripts/sim.sh 1") {
        let faults = Fault::DRAWN.iter().map(|fault| format!("{fault:?}"));
        // A simulated node always has peers, and only a scenario has transactions that are wide enough.
        let others = [Path::UnpackedExec, Path::Queued];
        let paths = Path::ALL.iter().filter(|it| !others.contains(it));
        let names = MUST_HAPPEN.iter().copied().chain(paths.map(|it| it.name()));
        for name in faults.chain(names.map(String::from)) {
            assert!(summary.totals.get(&name) > Some(&0), "{name}: none");
        }
    }
}

#[test]
fn the_clients_of_other_machines_get_no_error_when_one_fails() {
    run_seeds(
        Kind::SingleFailures,
        SINGLE_FAILURE_SEEDS,
        "scripts/sim.sh --single-failures 1",
    );
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let runner = Runner::new();
    let traces = [3, 14].map(|seed| {
        let [one, two] = [0, 1].map(|core| runner.run(Kind::Ordinary, seed, false, core));
        assert_eq!(one.trace, two.trace, "seed {seed}");
        assert_eq!(one.totals, two.totals, "seed {seed}");
        one.trace
    });
    assert_ne!(traces[0], traces[1]);
}

#[test]
#[ignore = "scripts/sim.sh --bugs runs it"]
fn each_deliberate_bug_is_found() {
    let runner = Runner::new();
    let bugs = chosen_bugs().unwrap_or(Bug::ALL.to_vec());
    let seeds = number("RINGFORT_SIM_SEEDS").unwrap_or(BUG_SEEDS_MAX);
    let problems = bug_search::find_all(&runner, bugs, seeds);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
