//! Runs generated Lua scripts in two processes with different heaps and histories. Neither may crash, and both must get the same
//! replies and the same data.
//!
//! `RINGFORT_FUZZ_SECONDS` (default 3) bounds the run, and `RINGFORT_FUZZ_SEED` repeats one. `scripts/fuzz.sh` adds a sanitizer.

mod generator;

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ringfort_commands::testing::TestGroup;
use ringfort_store::Rng;

const SCRIPTS_PER_ROUND: usize = 100;
/// High enough for a garbage collection within a script.
const INSTRUCTIONS_MAX: &str = "12000000";
/// The name of the test that runs a round, and the prefix of its results.
const REPLICA: &str = "replica";

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn scripts(seed: u64) -> impl Iterator<Item = String> {
    let mut rng = Rng::new(seed);
    (0..SCRIPTS_PER_ROUND).map(move |_| generator::script(&mut rng))
}

fn run(group: &mut TestGroup, script: &str) -> String {
    group.run_args([
        "RF.EVAL",
        script,
        "2",
        "a",
        "b",
        "1.5",
        "",
        INSTRUCTIONS_MAX,
    ])
}

#[test]
#[ignore = "started by the other test"]
fn replica() {
    let Some(seed) = number("RINGFORT_FUZZ_ROUND") else {
        return;
    };
    let has_history = number("RINGFORT_FUZZ_HISTORY") == Some(1);
    let round = move || {
        let (mut group, mut other) = (TestGroup::new(), TestGroup::new());
        let (mut rng, mut blocks) = (Rng::new(!seed), Vec::new());
        for script in scripts(seed) {
            if has_history {
                blocks.extend((0..20).map(|_| vec![0u8; 1 + rng.below(200)]));
                blocks.retain(|_| rng.below(10) > 0);
                run(&mut other, &generator::script(&mut rng));
            }
            let reply = run(&mut group, &script);
            println!("\n{REPLICA}: {reply:?} {:?}", group.databases.digest());
        }
    };
    // A sanitizer's frames are larger than a worker's.
    let thread = std::thread::Builder::new().stack_size(128 << 20);
    thread.spawn(round).unwrap().join().unwrap();
}

/// The results of the round's scripts in both processes.
fn results(seed: u64) -> [Vec<String>; 2] {
    let children = ["0", "1"].map(|history| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([REPLICA, "--exact", "--ignored", "--nocapture"]);
        command.env("RINGFORT_FUZZ_ROUND", seed.to_string());
        command.env("RINGFORT_FUZZ_HISTORY", history);
        command.stdout(Stdio::piped()).spawn().unwrap()
    });
    children.map(|child| {
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "seed {seed}: {}", output.status);
        let text = String::from_utf8_lossy(&output.stdout);
        let lines = text.lines().filter_map(|it| it.strip_prefix(REPLICA));
        lines.map(String::from).collect()
    })
}

#[test]
fn generated_scripts_have_the_same_results_in_every_process() {
    let seconds = Duration::from_secs(number("RINGFORT_FUZZ_SECONDS").unwrap_or(3));
    let first = number("RINGFORT_FUZZ_SEED").unwrap_or_else(|| std::process::id().into());
    let (began, mut count, mut errors) = (Instant::now(), 0, 0);
    for seed in first.. {
        let [one, other] = results(seed);
        assert_eq!([one.len(), other.len()], [SCRIPTS_PER_ROUND; 2]);
        for ((one, other), script) in one.iter().zip(&other).zip(scripts(seed)) {
            assert_eq!(one, other, "seed {seed}:\n{script}");
            assert!(!one.contains("Error compiling"), "{one}:\n{script}");
            errors += usize::from(one.starts_with(": \"-"));
        }
        count += SCRIPTS_PER_ROUND;
        if began.elapsed() >= seconds {
            break;
        }
    }
    println!("{count} scripts from seed {first}; {errors} ended with an error");
    assert!(errors < count / 2, "too few scripts run to their end");
}
