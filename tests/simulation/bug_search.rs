//! Finds a seed that exposes each deliberate bug. The recorded seeds run first, one bug per core. All cores then
//! search for each bug whose seed has missed.

use std::sync::Mutex;
use std::time::Instant;

use crate::bug_seeds;
use crate::bugs::Bug;
use crate::campaign::{on_all_cores, Kind, Runner};

#[derive(Default)]
struct Results {
    found: bug_seeds::Seeds,
    missed: Vec<Bug>,
    problems: Vec<String>,
}

/// Tries the seeds up to `last_seed`. Returns the problems.
pub fn find_all(runner: &Runner, bugs: Vec<Bug>, last_seed: u64) -> Vec<String> {
    let (recorded, results) = (bug_seeds::read(), Mutex::new(Results::default()));
    let lock = || results.lock().expect("no thread panics with the lock");
    let confirm = |bug: Bug, seed, failure: &str, began: Instant, core| {
        let symptom = failure.lines().next().unwrap_or_default();
        println!(
            "found {bug:?} with seed {seed} in {:.0?}: {symptom}",
            began.elapsed()
        );
        // The bug must be the cause, not the plan that provokes it.
        let failure = runner.run(Kind::Without(bug), seed, false, core).failure;
        let mut results = lock();
        results.found.insert(bug.name().into(), seed);
        (results.problems)
            .extend(failure.map(|it| format!("seed {seed} fails without {bug:?}: {it}")));
    };
    on_all_cores(bugs.into_iter(), |bug, core| {
        let began = Instant::now();
        let run = |seed: &u64| {
            Some((
                *seed,
                runner.run(Kind::With(bug), *seed, false, core).failure?,
            ))
        };
        match recorded.get(bug.name()).and_then(run) {
            Some((seed, failure)) => confirm(bug, seed, &failure, began, core),
            None => lock().missed.push(bug),
        }
    });
    let missed = std::mem::take(&mut lock().missed);
    for bug in missed {
        let (began, kind) = (Instant::now(), Kind::With(bug));
        let seeds = (1..=last_seed).filter(|seed| bug.can_show_in(&kind.plan(*seed)));
        match runner.campaign(kind, seeds, 1).failures.first() {
            Some((seed, failure)) => confirm(bug, *seed, failure, began, 0),
            None => lock().problems.push(format!("{bug:?} was not found")),
        }
    }
    let Results {
        found, problems, ..
    } = std::mem::take(&mut *lock());
    bug_seeds::update(
        &recorded,
        recorded.clone().into_iter().chain(found).collect(),
    );
    problems
}
