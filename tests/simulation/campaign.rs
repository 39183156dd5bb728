//! Runs many seeds on all cores and adds up their reports.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::{from_value, json};

use crate::bugs::Bug;
use crate::isolation::Isolated;
use crate::plan::Plan;
use crate::simulation::{RunReport, Simulation};

/// How a seed becomes a plan.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Kind {
    Ordinary,
    SingleFailures,
    With(Bug),
    /// The plan that provokes a bug, without the bug.
    Without(Bug),
}

impl Kind {
    pub fn plan(self, seed: u64) -> Plan {
        match self {
            Self::Ordinary => Plan::ordinary(seed),
            Self::SingleFailures => Plan::with_single_failures(seed),
            Self::With(bug) if bug.is_found_by_single_failures() => Plan {
                bug: Some(bug),
                ..bug.single_failure_plan(seed)
            },
            Self::With(bug) => Plan::new(seed, Some(bug)),
            Self::Without(bug) => Plan {
                bug: None,
                ..Self::With(bug).plan(seed)
            },
        }
    }
}

pub struct Runner(Isolated);

impl Runner {
    /// Must be the first call of a test: see [`Isolated::new`].
    pub fn new() -> Self {
        Self(Isolated::new(|input| {
            let (kind, seed, is_verbose): (Kind, u64, bool) = from_value(input).expect("a run");
            json!(Simulation::boot(kind.plan(seed), is_verbose).run())
        }))
    }

    /// A verbose run prints all events to standard error.
    pub fn run(&self, kind: Kind, seed: u64, is_verbose: bool, core: usize) -> RunReport {
        match self.0.run(json!((kind, seed, is_verbose)), Some(core)) {
            Ok(report) => from_value(report).expect("a report"),
            Err(failure) => RunReport {
                failure: Some(failure),
                ..RunReport::default()
            },
        }
    }

    /// Runs the seeds, or stops once `failures_max` of them have failed.
    pub fn campaign(
        &self,
        kind: Kind,
        seeds: impl Iterator<Item = u64> + Send,
        failures_max: usize,
    ) -> Summary {
        let (began, summary) = (Instant::now(), Mutex::new(Summary::default()));
        let lock = || summary.lock().expect("no thread panics with the lock");
        let seeds = seeds.take_while(|_| lock().failures.len() < failures_max);
        on_all_cores(seeds, |seed, core| {
            let report = self.run(kind, seed, false, core);
            lock().add(seed, report);
        });
        let mut summary = std::mem::take(&mut *lock());
        summary.took = began.elapsed();
        summary.failures.sort();
        summary
    }
}

/// Calls `work` with each item and the number of the core that has taken it.
pub fn on_all_cores<T>(items: impl Iterator<Item = T> + Send, work: impl Fn(T, usize) + Sync) {
    let (items, work) = (Mutex::new(items), &work);
    let next = || items.lock().expect("no thread panics with the lock").next();
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    std::thread::scope(|scope| {
        for core in 0..cores {
            scope.spawn(move || std::iter::from_fn(next).for_each(|item| work(item, core)));
        }
    });
}

#[derive(Default)]
pub struct Summary {
    seeds: u64,
    took: Duration,
    pub failures: Vec<(u64, String)>,
    /// What has happened how often. A fault is counted under its name.
    pub totals: BTreeMap<String, u64>,
}

impl Summary {
    fn add(&mut self, seed: u64, report: RunReport) {
        self.seeds += 1;
        for (name, count) in report.totals {
            *self.totals.entry(name).or_default() += count;
        }
        self.failures.extend(report.failure.map(|it| (seed, it)));
    }

    /// `command` repeats the seed that follows it.
    pub fn print(&self, command: &str) {
        let (seeds, seconds) = (self.seeds, self.took.as_secs_f64());
        println!(
            "{seeds} seeds in {seconds:.1} s: {:.1} seeds/s",
            seeds as f64 / seconds
        );
        for (name, total) in &self.totals {
            println!("  {name:<28} {total:>12}");
        }
        for (seed, failure) in &self.failures {
            println!("FAILED seed {seed}: {failure}");
            println!("  again: {command} {seed}");
        }
        println!("{} failures", self.failures.len());
    }
}
