//! What cargo asks of the packages in this repository before it installs from it, or packages them.

use std::path::Path;

use toml::{Table, Value};

use super::source::{files, root};

/// The manifests that describe a package, with their directories.
fn packages() -> Vec<(String, Table)> {
    let manifests = files(Path::new(""), "toml").into_iter().filter_map(|path| {
        let directory = path.strip_suffix("Cargo.toml")?.to_string();
        let text = std::fs::read_to_string(root().join(&path)).expect("readable");
        let manifest: Table = text.parse().expect("cargo reads it too");
        manifest
            .contains_key("package")
            .then_some((directory, manifest))
    });
    manifests.collect()
}

/// The packages of this repository that one in src/ uses, beside its tests.
pub fn used_by(package: &str) -> Vec<String> {
    let directory = format!("src/{package}/");
    let mut packages = packages().into_iter();
    let found = packages.find(|(of, _)| *of == directory);
    let (_, manifest) = found.unwrap_or_else(|| panic!("no package in {directory}"));
    let used = manifest["dependencies"].as_table().expect("a table").keys();
    let ours = used.filter_map(|name| name.strip_prefix("ringfort-"));
    ours.map(str::to_string).collect()
}

fn has_program(directory: &str, manifest: &Table) -> bool {
    let finds_programs = manifest["package"].get("autobins") != Some(&Value::Boolean(false));
    let is_there = |path: &str| root().join(directory).join(path).exists();
    manifest.contains_key("bin")
        || finds_programs && (is_there("src/main.rs") || is_there("src/bin"))
}

/// `cargo install --git` looks through all directories, whatever the workspace says, and refuses a choice.
#[test]
fn one_package_alone_has_a_program() {
    let packages = packages();
    let with_program = packages
        .iter()
        .filter(|(directory, manifest)| has_program(directory, manifest));
    let names: Vec<&str> = with_program
        .filter_map(|(_, manifest)| manifest["package"]["name"].as_str())
        .collect();
    assert_eq!(names, ["ringfort"]);
}

#[test]
fn packages_name_the_versions_of_each_other() {
    let mut complaints = Vec::new();
    for (directory, manifest) in packages() {
        let dependencies = manifest.get("dependencies").and_then(Value::as_table);
        for (name, dependency) in dependencies.into_iter().flatten() {
            if dependency.get("path").is_some() && dependency.get("version").is_none() {
                complaints.push(format!("{directory}Cargo.toml: {name}"));
            }
        }
    }
    super::assert_none(complaints, "`cargo package` wants a version beside a path");
}

/// The major and minor number of a version such as `1.90.0`.
fn minor_version(text: &str) -> Vec<u32> {
    let numbers = text.split('.').take(2);
    numbers.map(|it| it.parse().expect("a number")).collect()
}

/// Regression: the README promised Rust 1.86, and a locked dependency needed 1.90. Clippy's `incompatible_msrv` checks our own code.
#[test]
fn the_stated_rust_version_builds_all_locked_dependencies() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).expect("readable");
    let manifest: Table = read("Cargo.toml").parse().expect("cargo reads it too");
    let stated = manifest["workspace"]["package"]["rust-version"]
        .as_str()
        .expect("a version");
    for page in ["README.md", "docs/contributing.md"] {
        assert!(
            read(page).contains(&format!("Rust {stated} or newer")),
            "{page}"
        );
    }
    let platform = format!(
        "--filter-platform={}-unknown-linux-gnu",
        std::env::consts::ARCH
    );
    let output = std::process::Command::new(env!("CARGO"))
        .args(["metadata", "--format-version=1", "--locked", &platform])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let packages = metadata["packages"].as_array().expect("a list");
    assert!(packages.len() > 100, "only {} packages", packages.len());
    let too_new = packages.iter().filter_map(|it| {
        let needed = it["rust_version"].as_str()?;
        (minor_version(needed) > minor_version(stated))
            .then(|| format!("{} needs {needed}", it["name"]))
    });
    super::assert_none(
        too_new.collect(),
        "raise `rust-version` and the docs, or lock an older version",
    );
}
