//! Feature gates name only semantics versions that a cluster can have. A gate in between would be
//! a combination of features that no cluster runs and no test covers.

use ringfort::commands::registry;
use ringfort_cluster::entry::{
    RELEASED_SEMANTICS, SEMANTICS_SERVED_MIN, SEMANTICS_TRANSITIONAL, SEMANTICS_VERSION,
};
use ringfort_cluster::Old;

use crate::assert_none;
use crate::source::SourceTree;

fn exists(version: u16) -> bool {
    [SEMANTICS_VERSION, SEMANTICS_TRANSITIONAL].contains(&version)
        || RELEASED_SEMANTICS.iter().any(|it| it.1 == version)
}

/// The version in `const NAME_SINCE: u16 = 8;`, in `Self::since(8)` or in `semantics >= 8`.
fn gate_in(line: &str) -> Option<u16> {
    let version = match line
        .split_once("const ")
        .and_then(|it| it.1.split_once(':'))
    {
        Some((name, rest)) if name.contains("SINCE") || name.contains("SEMANTICS") => {
            rest.split_once(" = ")?.1
        }
        Some((_, rest)) => rest.split_once("Self::since(")?.1,
        None => line.split_once("semantics >= ")?.1,
    };
    version.split([';', ' ', ')']).next()?.parse().ok()
}

#[test]
fn every_gate_names_a_released_version_or_the_next_one() {
    let (mut complaints, mut gates) = (Vec::new(), 0);
    for source in SourceTree::read().sources.iter().filter(|it| !it.is_test) {
        for (number, line) in source.product_lines() {
            let Some(version) = gate_in(line) else {
                continue;
            };
            gates += 1;
            if !exists(version) {
                complaints.push(format!("{}:{number}: {version}", source.path));
            }
        }
    }
    let commands = registry().by_id.iter();
    let unreleased = commands.filter(|it| !exists(it.command.semantics));
    complaints.extend(unreleased.map(|it| it.full_name.clone()));
    assert!(gates > 30, "only {gates} gates were recognized");
    assert_none(complaints, "see docs/rollback.md, \"Semantics versions\"");
}

#[test]
fn one_module_of_the_node_compares_versions() {
    let compares = |line: &str| {
        let line = line.replace(['(', ')'], "");
        let operators = ["<", ">", "<=", ">=", "==", "!="];
        line.contains("_SINCE")
            || (operators.iter())
                .any(|it| line.replace("()", "").contains(&format!("semantics {it} ")))
    };
    let (tree, mut complaints) = (SourceTree::read(), Vec::new());
    let is_checked = |path: &str| {
        let crates = ["src/node/", "src/control_plane/", "src/server/"];
        crates.iter().any(|it| path.starts_with(it)) && path != "src/node/capability.rs"
    };
    for source in tree
        .sources
        .iter()
        .filter(|it| !it.is_test && is_checked(&it.path))
    {
        let lines = source
            .product_lines()
            .into_iter()
            .filter(|it| compares(it.1));
        complaints.extend(lines.map(|it| format!("{}:{}", source.path, it.0)));
    }
    assert_none(complaints, "name a capability in src/node/capability.rs");
}

/// Whether a line compares a semantics version with a number up to that of 0.6.0, or with one of these constants.
fn compares_with_old(line: &str, constants: &[&str]) -> bool {
    let words = Vec::from_iter(line.split(|it: char| !it.is_alphanumeric() && it != '_'));
    let is_old = |word: &&str| constants.contains(word);
    let operators = [" < ", " > ", " <= ", " >= ", " == ", " != "];
    let number_after = |operator: &&str| {
        let rest = line
            .replace("()", "")
            .split_once(&format!("semantics{operator}"))?
            .1
            .to_owned();
        rest.split(|it: char| !it.is_ascii_digit())
            .next()?
            .parse::<u16>()
            .ok()
    };
    line.contains("match semantics {")
        || operators.iter().any(|it| line.contains(it)) && words.iter().any(is_old)
        || (operators.iter().filter_map(number_after)).any(|it| it <= SEMANTICS_SERVED_MIN)
}

#[test]
fn only_the_table_of_old_behaviors_compares_with_old_versions() {
    let tree = SourceTree::read();
    let sources = tree.sources.iter().filter(|it| !it.is_test);
    let lines = sources.flat_map(|it| it.product_lines().into_iter().map(move |line| (it, line)));
    let lines = Vec::from_iter(lines);
    let constants = lines.iter().filter_map(|(_, (_, line))| {
        gate_in(line).filter(|it| *it <= SEMANTICS_SERVED_MIN)?;
        Some(line.split_once("const ")?.1.split_once(':')?.0)
    });
    // These two bound what is served, and what a command needs at least.
    let is_limit = |it: &&str| ["SEMANTICS_SERVED_MIN", "SEMANTICS_FIRST"].contains(it);
    let constants = Vec::from_iter(constants.filter(|it| !is_limit(it)));
    for line in [
        "if call.semantics >= 9 {",
        "host.semantics() < VERSIONS_SINCE",
    ] {
        assert!(compares_with_old(line, &constants), "{line}");
    }
    let found = lines
        .iter()
        .filter(|(_, (_, line))| compares_with_old(line, &constants));
    let found = found.map(|(source, (number, _))| format!("{}:{number}", source.path));
    assert_none(found.collect(), "add a row to cluster/src/old.rs");
}

#[test]
fn every_old_behavior_is_used_and_has_a_recorded_entry() {
    let (tree, recorded) = (
        SourceTree::read(),
        include_str!("../../src/commands/old_entries.txt"),
    );
    let is_named = |old: &Old, is_test| {
        let mut sources = tree.sources.iter().filter(|it| it.is_test == is_test);
        sources.any(|it| it.text.contains(&format!("Old::{old:?}")))
    };
    let is_tested = |old: &Old| is_named(old, true) || recorded.contains(&format!("\n\n{old:?}\n"));
    let is_sound = |old: &&Old| is_named(old, false) && is_tested(old) && exists(old.end());
    let unsound = Old::ALL.iter().filter(|it| !is_sound(it));
    assert_none(
        unsound.map(|it| format!("{it:?}")).collect(),
        "see cluster/src/old.rs",
    );
}

#[test]
fn the_manual_lists_every_release() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/rollback.md");
    let manual = std::fs::read_to_string(path).expect("the manual");
    for (commit, version) in RELEASED_SEMANTICS {
        let row = format!("| {commit} | {version} |");
        assert!(manual.contains(&row), "docs/rollback.md lacks {row}");
    }
}
