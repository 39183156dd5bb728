//! The seed that last found each deliberate bug, in `bug_seeds.txt`. It is tried first. A change to the
//! nodes or the simulator can make it miss, and the search then takes longer.

use std::collections::BTreeMap;

use crate::bugs::Bug;

const PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/simulation/bug_seeds.txt"
);

/// By the name of the bug.
pub type Seeds = BTreeMap<String, u64>;

pub fn read() -> Seeds {
    let text = std::fs::read_to_string(PATH).expect("the recorded seeds");
    let parse = |line: &str| {
        let (name, seed) = line.split_once(' ')?;
        Some((name.to_string(), seed.parse().ok()?))
    };
    let each = |line| parse(line).unwrap_or_else(|| panic!("not a name and a seed: {line:?}"));
    text.lines().map(each).collect()
}

/// Writes the seeds if `RINGFORT_SIM_RECORD` is set. Otherwise it reports how many have changed.
pub fn update(recorded: &Seeds, mut found: Seeds) {
    found.retain(|name, _| Bug::ALL.iter().any(|bug| bug.name() == name));
    let missed = found
        .iter()
        .filter(|(name, seed)| recorded.get(*name) != Some(seed));
    let missed = missed.count();
    if std::env::var_os("RINGFORT_SIM_RECORD").is_some() {
        let lines = found.iter().map(|(name, seed)| format!("{name} {seed}\n"));
        std::fs::write(PATH, lines.collect::<String>()).expect("the file can be written");
    } else if missed > 0 {
        println!(
            "{missed} recorded seeds missed; `scripts/sim.sh --bugs --record` stores the new ones"
        );
    }
}
