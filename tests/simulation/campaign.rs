//! Runs many seeds on all cores and adds up their reports.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};

use crate::bugs::Bug;
use crate::plan::{Fault, Plan};
use crate::simulation::{run_on_this_thread, RunReport};

const RUN_THREAD: &str = "run";

thread_local! {
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// The message of this thread's last panic.
pub fn last_panic() -> String {
    LAST_PANIC.take()
}

/// Runs one seed on a new thread: the node keeps state in thread-locals, and a run must not see
/// what an earlier one has left there.
pub fn run(plan: Plan, keeps_story: bool) -> RunReport {
    let seed = plan.seed;
    static PREPARED: Once = Once::new();
    PREPARED.call_once(|| {
        capture_panics();
        // Whoever initializes a global advances the hash keys of its thread: no run may be that.
        ringfort::commands::registry();
        crate::clients::corpus();
    });
    let thread = std::thread::Builder::new().name(RUN_THREAD.into());
    let thread = thread.stack_size(ringfort::node::STACK_BYTES);
    let thread = thread.spawn(move || run_on_this_thread(plan, keeps_story));
    let report = thread.expect("a thread").join();
    report.unwrap_or_else(|_| panic!("the simulator itself has panicked with seed {seed}"))
}

/// A panic in a run is reported as its failure, and not printed: deliberate bugs cause many.
fn capture_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| match std::thread::current().name() {
        Some(RUN_THREAD) if std::env::var_os("RINGFORT_SIM_PANICS").is_none() => {
            LAST_PANIC.set(format!("panic: {info}"))
        }
        _ => print(info),
    }));
}

#[derive(Default)]
pub struct Summary {
    pub seeds: u64,
    took: Duration,
    pub failures: Vec<(u64, String)>,
    pub faults: BTreeMap<Fault, u64>,
    pub totals: BTreeMap<&'static str, u64>,
}

impl Summary {
    fn add(&mut self, report: RunReport) {
        self.seeds += 1;
        for (name, count) in report.totals {
            *self.totals.entry(name).or_default() += count;
        }
        for (fault, count) in report.faults {
            *self.faults.entry(fault).or_default() += count;
            *self.totals.entry("faults").or_default() += count;
        }
        self.failures
            .extend(report.failure.map(|it| (report.seed, it)));
    }

    pub fn print(&self) {
        let (seeds, seconds) = (self.seeds, self.took.as_secs_f64());
        println!(
            "{seeds} seeds in {seconds:.1} s: {:.1} seeds/s",
            seeds as f64 / seconds
        );
        for (name, total) in &self.totals {
            println!("  {name:<22} {total:>12}");
        }
        for (fault, count) in &self.faults {
            println!("  {:<22} {count:>12}", format!("{fault:?}"));
        }
        for (seed, failure) in &self.failures {
            println!("FAILED seed {seed}: {failure}");
            println!("  again: scripts/sim.sh 1 {seed}");
        }
        println!("{} failures", self.failures.len());
    }
}

/// Runs `seeds` seeds from `first` on, or until `failures_max` of them have failed.
pub fn campaign(first: u64, seeds: u64, bug: Option<Bug>, failures_max: usize) -> Summary {
    let (next, summary) = (AtomicU64::new(first), Mutex::new(Summary::default()));
    let lock = || summary.lock().expect("no thread panics with the lock");
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= first + seeds || lock().failures.len() >= failures_max {
            return;
        }
        let report = run(Plan::new(seed, bug), false);
        lock().add(report);
    };
    let began = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    std::thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
    let mut summary = std::mem::take(&mut *lock());
    summary.took = began.elapsed();
    summary.failures.sort();
    summary
}
