//! The folders of `node`, `control_plane` and `server` are layers: each may use only the ones before it
//! (docs/architecture.md, "The map").

use super::source::{SourceFile, SourceTree};

const NODE: &str =
    "os capability tls peer metrics clients membership auth request reply group state health context \
    recovery snapshot raft forward memory changefeed notify offload multikey batched_reads txn scripting \
    blocking search shared host dispatch worker handle";
const CONTROL_PLANE: &str =
    "wire calls feed_client held_reads redirects replica_sizes script_copies script_kill replica_search lifecycle metadata service";
const SERVER: &str = "arrival accept peer deferred connection sentinel event_loop";

/// Another crate under its short name, and the hooks for tests.
const EXEMPT: &[&str] = &["api", "testing"];

#[test]
fn folders_use_only_lower_layers() {
    let (tree, mut complaints) = (SourceTree::read(), Vec::new());
    for (root, layers) in [
        ("src/node/", NODE),
        ("src/control_plane/", CONTROL_PLANE),
        ("src/server/", SERVER),
    ] {
        let rank = |name: &str| layers.split_whitespace().position(|layer| layer == name);
        for source in tree.sources.iter().filter(|source| !source.is_test) {
            let Some(path) = source.path.strip_prefix(root) else {
                continue;
            };
            let path = path.trim_end_matches(".rs").trim_end_matches("/mod");
            let module: Vec<&str> = path.split('/').collect();
            if path == "lib" || EXEMPT.contains(&module[0]) {
                continue;
            }
            let own = rank(module[0]).unwrap_or_else(|| panic!("{root}{path} is in no layer"));
            for used in root_items(source, module.len()) {
                if !EXEMPT.contains(&&*used) && rank(&used).is_none_or(|rank| rank > own) {
                    complaints.push(format!("{}: uses crate::{used}", source.path));
                }
            }
        }
    }
    super::assert_none(complaints, "import from a lower folder, not from above");
}

/// The items of the crate root that a module at this depth names.
fn root_items(source: &SourceFile, depth: usize) -> Vec<String> {
    let lines: Vec<&str> = source.product_lines().iter().map(|line| line.1).collect();
    let code = lines.join(" ").replace(&"super::".repeat(depth), "crate::");
    code.split("crate::").skip(1).flat_map(heads).collect()
}

/// The first segment of a path, or of each path in a `{...}` list.
fn heads(path: &str) -> Vec<String> {
    let head = |path: &str| -> String {
        let letters = path.trim_start().chars();
        let name = letters.take_while(|c| c.is_alphanumeric() || *c == '_');
        name.collect()
    };
    let (mut heads, mut nesting) = (vec![head(path)], 0);
    for (at, c) in path.char_indices() {
        nesting += i32::from(c == '{') - i32::from(c == '}');
        match (nesting, c) {
            (0, _) => break,
            (1, '{' | ',') => heads.push(head(&path[at + 1..])),
            _ => {}
        }
    }
    heads.retain(|head| !head.is_empty());
    heads
}

#[test]
fn every_path_of_a_list_is_found() {
    assert_eq!(heads("worker::{a, b}; use x"), ["worker"]);
    assert_eq!(heads("{ os::{a, b}, raft, }; {c}"), ["os", "raft"]);
}

#[test]
fn only_the_worker_folder_adds_methods_to_the_worker() {
    let tree = SourceTree::read();
    let outside = tree.sources.iter().filter(|source| {
        source.text.contains("\nimpl Worker {") && !source.path.starts_with("src/node/worker")
    });
    let outside = outside.map(|source| source.path.clone()).collect();
    super::assert_none(outside, "a subsystem is a struct that owns its state");
}
