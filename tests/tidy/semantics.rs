//! Feature gates name only semantics versions that a cluster can have. A gate in between would be
//! a combination of features that no cluster runs and no test covers.

use ringfort::commands::registry;
use ringfort_cluster::entry::{RELEASED_SEMANTICS, SEMANTICS_TRANSITIONAL, SEMANTICS_VERSION};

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

#[test]
fn the_manual_lists_every_release() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/rollback.md");
    let manual = std::fs::read_to_string(path).expect("the manual");
    for (commit, version) in RELEASED_SEMANTICS {
        let row = format!("| {commit} | {version} |");
        assert!(manual.contains(&row), "docs/rollback.md lacks {row}");
    }
}
