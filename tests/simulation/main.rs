//! The deterministic simulation of a cluster: real workers on simulated clocks, networks and disks,
//! with injected faults. `README.md` says what it covers and how to run it.

mod bugs;
mod campaign;
mod clients;
mod cluster;
mod context;
mod control_plane;
mod disk;
mod driver;
mod end;
mod faults;
mod links;
mod losses;
mod node;
mod oracle;
mod plan;
mod simulation;
mod swarm_settings;
mod system;
mod users;

use bugs::Bug;
use campaign::{campaign, run};
use plan::{Fault, Plan};

/// Seeds of an ordinary test run.
const SEEDS: u64 = 44;
const SINGLE_FAILURE_SEEDS: u64 = 4;
/// A campaign stops after this many failures: more would say little more.
const FAILURES_MAX: usize = 20;
/// Every deliberate bug must be found within this many seeds.
const BUG_SEEDS_MAX: u64 = 1000;

/// What must happen in an ordinary test run, or the checks would pass for lack of work.
const MUST_HAPPEN: &[&str] = &[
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
    "forward frames",
    "sessions settled",
    "reads logged",
    "transactions",
    "RF.COMMIT sent",
    "RF.STAGE sent",
    "RF.RESOLVE sent",
    "RF.DELEGATE sent",
    "values omitted",
    "twins compared",
    "swarm replies compared",
    "swarm keys compared",
    "compressed writes",
    "shards split",
    "watched transfers",
    "undone changes seen",
    "quiet watches",
    "pipelines in order",
    "reads in order",
    "jobs with data",
    "strict reads",
    "keys rescued",
    "keys expired first",
    "increments in order",
    "elements consumed",
    "changes of users",
    "denied",
    "evictions",
];

fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    let number = value.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number, not {value:?}")))
}

/// The bug that `RINGFORT_SIM_BUG` names.
fn chosen_bug() -> Option<Bug> {
    let name = std::env::var("RINGFORT_SIM_BUG").ok()?;
    let bug = Bug::ALL.iter().find(|bug| bug.name() == name);
    Some(*bug.unwrap_or_else(|| panic!("there is no deliberate bug {name:?}")))
}

/// `scripts/sim.sh` chooses other seeds through `RINGFORT_SIM_SEEDS` and `RINGFORT_SIM_FIRST`.
#[test]
fn no_seed_loses_an_acknowledged_write_or_shows_a_stale_one() {
    let seeds = number("RINGFORT_SIM_SEEDS").unwrap_or(SEEDS);
    let first = number("RINGFORT_SIM_FIRST").unwrap_or(1);
    if seeds == 1 {
        return print_story(Plan::new(first, chosen_bug()));
    }
    let summary = campaign(first, seeds, None, FAILURES_MAX);
    summary.print();
    assert!(summary.failures.is_empty(), "see above");
    if seeds >= SEEDS {
        for fault in Fault::DRAWN {
            assert!(
                summary.faults.contains_key(fault),
                "{fault:?} never occurred"
            );
        }
        for name in MUST_HAPPEN {
            assert!(summary.totals.get(name) > Some(&0), "{name}: none");
        }
    }
}

#[test]
fn the_clients_of_other_machines_get_no_error_when_one_fails() {
    let seeds = number("RINGFORT_SIM_SEEDS").unwrap_or(SINGLE_FAILURE_SEEDS);
    let first = number("RINGFORT_SIM_FIRST").unwrap_or(1);
    if seeds == 1 {
        return print_story(Plan::with_single_failures(first));
    }
    let failure = |seed| {
        let failure = run(Plan::with_single_failures(seed), false).failure?;
        Some(format!(
            "{failure}\n    scripts/sim.sh --single-failures 1 {seed}"
        ))
    };
    let failures = (first..first + seeds).filter_map(failure);
    let failures: Vec<String> = failures.take(FAILURES_MAX).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn print_story(plan: Plan) {
    let seed = plan.seed;
    println!("{plan:?}");
    let report = run(plan, true);
    report.story.iter().for_each(|line| println!("{line}"));
    println!("seed {seed}: trace {:016x}", report.trace);
    if let Some(failure) = report.failure {
        panic!("seed {seed}: {failure}");
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let traces = [3, 14].map(|seed| {
        // Keeping the story must not change the run.
        let [one, two] = [false, seed == 3].map(|story| run(Plan::new(seed, None), story));
        assert_eq!(one.trace, two.trace, "seed {seed}");
        assert_eq!(one.totals, two.totals, "seed {seed}");
        one.trace
    });
    assert_ne!(traces[0], traces[1]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "scripts/sim.sh --bugs runs it, optimized")]
fn each_deliberate_bug_is_found() {
    let mut missed = Vec::new();
    let mut bugs = chosen_bug().map_or(Bug::ALL.to_vec(), |bug| vec![bug]);
    if number("RINGFORT_SIM_SHORT").is_some() {
        // These take more seeds than all others together.
        bugs.retain(|bug| !matches!(bug, Bug::ReadNotLogged | Bug::LostVoteTakenForRefusal));
    }
    for bug in bugs {
        let summary = campaign(
            1,
            number("RINGFORT_SIM_SEEDS").unwrap_or(BUG_SEEDS_MAX),
            Some(bug),
            1,
        );
        match summary.failures.first() {
            Some((seed, failure)) => {
                let what = failure.lines().next().unwrap_or_default();
                println!("found {bug:?} with seed {seed}: {what}");
                // The bug must be the cause, not the plan that provokes it.
                let mut plan = Plan::new(*seed, Some(bug));
                plan.bug = None;
                assert_eq!(
                    run(plan, false).failure,
                    None,
                    "seed {seed} without {bug:?}"
                );
            }
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
