//! Checks the rules that docs/ states about the source: which part may use which, what the sans-IO
//! parts must not touch, that no file is dead and no command undocumented. Reads sources as text.

mod cycles;
mod docs;
mod layers;
mod manual;
mod packages;
mod semantics;
mod source;

use std::path::Path;

use ringfort::commands::{registry, Run};
use source::{SourceFile, SourceTree};

/// Which packages of this repository each one may use (docs/architecture.md, "The map"). The tests in them may reach further.
const EDGES: &[(&str, &[&str])] = &[
    ("copy", &[]),
    ("protocol", &["copy"]),
    ("store", &["copy"]),
    ("settings", &[]),
    (
        "import",
        &["cluster", "commands", "protocol", "settings", "store"],
    ),
    ("api", &["settings"]),
    ("controller", &["cluster"]),
    (
        "control_plane",
        &["cluster", "controller", "node", "protocol", "settings"],
    ),
    (
        "commands",
        &["cluster", "copy", "protocol", "settings", "store"],
    ),
    (
        "search",
        &["cluster", "commands", "protocol", "settings", "store"],
    ),
    ("durability", &["cluster", "settings"]),
    (
        "node",
        &[
            "cluster",
            "commands",
            "controller",
            "copy",
            "durability",
            "api",
            "protocol",
            "search",
            "settings",
            "store",
        ],
    ),
    (
        "psync",
        &[
            "backup", "cluster", "commands", "node", "api", "protocol", "store",
        ],
    ),
    (
        "server",
        &[
            "cluster",
            "control-plane",
            "copy",
            "psync",
            "node",
            "protocol",
            "search",
            "settings",
        ],
    ),
    ("http", &["copy", "node", "protocol", "settings"]),
    ("backup", &["cluster", "durability", "node", "api", "store"]),
    ("object_store", &["backup", "settings"]),
    (
        "cli",
        &["http", "backup", "import", "object-store", "settings"],
    ),
    (
        "daemon",
        &[
            "backup",
            "cli",
            "cluster",
            "commands",
            "control-plane",
            "controller",
            "durability",
            "http",
            "import",
            "node",
            "object-store",
            "server",
            "settings",
        ],
    ),
];

/// Reads the world, which a sans-IO crate does not.
const WORLD: &[&str] = &[
    "std::net",
    "std::fs",
    "std::thread",
    "std::process",
    "std::env",
    "Instant::now",
    "SystemTime",
    "RandomState",
    "rand::",
    "getrandom",
    "quanta",
    "tokio",
];

/// Reads a clock or draws by chance, which the store does not (invariant 2).
const CLOCK_AND_RNG: &[&str] = &[
    "Instant",
    "SystemTime",
    "quanta",
    "chrono",
    "rand::",
    "getrandom",
    "RandomState",
    "std::net",
    "std::fs",
    "std::thread",
    "tokio",
];

/// Uses of a forbidden word that are sound, each with its reason.
const ALLOWED: &[(&str, &str, &str)] = &[
    (
        "src/store/member_table.rs",
        "RandomState",
        "keys the hash against crafted members; nothing that leaves the table depends on the hash",
    ),
    (
        "src/store/json/index.rs",
        "RandomState",
        "keys the hash against crafted keys; nothing that leaves the index depends on the hash",
    ),
];

/// Left undone, in any spelling. Put together so that this file does not hold them itself.
fn unfinished() -> Vec<String> {
    [
        ["to", "do!("],
        ["unimple", "mented!("],
        ["#[ign", "ore"],
        ["FIX", "ME"],
        ["TO", "DO"],
    ]
    .map(|parts| parts.concat())
    .to_vec()
}

fn assert_none(complaints: Vec<String>, rule: &str) {
    assert!(
        complaints.is_empty(),
        "{rule}:\n  {}",
        complaints.join("\n  ")
    );
}

/// The manifests say who may use whom, and cargo sees to it.
#[test]
fn packages_use_only_those_that_they_may() {
    let mut complaints = Vec::new();
    for (package, allowed) in EDGES {
        for used in packages::used_by(package) {
            if !allowed.contains(&used.as_str()) {
                complaints.push(format!(
                    "src/{package}/Cargo.toml: {package} must not use {used}"
                ));
            }
        }
    }
    assert_none(
        complaints,
        "the last column of the map in docs/architecture.md",
    );
}

#[test]
fn the_cluster_and_controller_crates_do_no_io() {
    assert_without(|source| source.path.starts_with("src/controller/"), WORLD);
    assert_without(|source| source.path.starts_with("cluster/src/"), WORLD);
}

#[test]
fn the_store_reads_no_clock_and_no_chance() {
    assert_without(
        |source| source.path.starts_with("src/store/"),
        CLOCK_AND_RNG,
    );
}

#[test]
fn the_cluster_crate_does_not_know_the_server() {
    assert_without(
        |source| source.path.starts_with("cluster/src/"),
        &["ringfort::"],
    );
}

fn assert_without(concerned: fn(&SourceFile) -> bool, words: &[&str]) {
    let mut complaints = Vec::new();
    for source in SourceTree::read()
        .sources
        .iter()
        .filter(|source| !source.is_test && concerned(source))
    {
        for (number, line) in source.product_lines() {
            for word in words {
                let allowed = ALLOWED
                    .iter()
                    .any(|(path, held, _)| *path == source.path && held == word);
                if line.contains(word) && !allowed {
                    complaints.push(format!("{}:{number}: {word}", source.path));
                }
            }
        }
    }
    assert_none(complaints, "time, chance and input come in as arguments");
}

#[test]
fn every_file_opens_with_its_job() {
    let tree = SourceTree::read();
    let silent = tree
        .sources
        .iter()
        .filter(|source| !source.text.starts_with("//!"));
    let silent: Vec<String> = silent.map(|source| source.path.clone()).collect();
    assert_none(silent, "each file opens with //!, its job and its boundary");
}

#[test]
fn nothing_is_left_undone() {
    let mut complaints = Vec::new();
    for source in &SourceTree::read().sources {
        for (number, line) in source.text.lines().enumerate() {
            // `scripts/slow_tests.sh` and `scripts/sim.sh` run these.
            let is_run = ["= \"slow\"]", "= \"scripts/sim.sh --bugs runs it\"]"]
                .iter()
                .any(|it| line.ends_with(it));
            for word in unfinished() {
                if line.contains(&word) && !is_run {
                    complaints.push(format!("{}:{}: {word}", source.path, number + 1));
                }
            }
        }
    }
    assert_none(complaints, "no stubs, no ignored tests");
}

#[test]
fn no_file_is_dead() {
    let tree = SourceTree::read();
    let mut dead = tree.unreachable.clone();
    for path in source::files(Path::new(""), "resp") {
        if !path.starts_with("tests/conformance/") {
            dead.push(format!("{path}: not where the conformance runner looks"));
        }
    }
    assert_none(
        dead,
        "every source file belongs to a module tree, every .resp to the conformance test",
    );
}

#[test]
fn every_command_is_documented() {
    let mut complaints = Vec::new();
    for registered in &registry().by_id {
        let command = registered.command;
        let mut complain =
            |what: &str| complaints.push(format!("{}: {what}", registered.full_name));
        if command.name.is_empty() || command.name != command.name.to_ascii_uppercase() {
            complain("the name is not in capitals");
        }
        if command.summary.is_empty() {
            complain("no summary");
        } else if !command.summary.ends_with('.') {
            complain("the summary is no sentence");
        }
        let numbers: Vec<_> = command.since.split('.').map(str::parse::<u32>).collect();
        if numbers.len() != 3 || numbers.iter().any(Result::is_err) {
            complain("`since` is no version");
        }
        if command.complexity.is_empty() {
            complain("no complexity");
        }
        if matches!(command.run, Run::Container) && command.subcommands.is_empty() {
            complain("neither runs nor has subcommands");
        }
    }
    assert_none(complaints, "each command is declared in full");
}
