//! No crate has a large import cycle, and the framework of `src/commands` imports no family (docs/architecture.md, "The map").
//!
//! A file imports the module in which one of its paths ends. Its ancestors do not count: a module and its parts are one unit, and the
//! root of a crate passes on the names that all use.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{SourceFile, SourceTree};

const CYCLE_FILES_MAX: usize = 10;

/// The modules of `src/commands` on which the families rest.
const BELOW_FAMILIES: &str = "framework state acl acl_log blocking events histogram hot_keys latency per_group propagation report slowlog steps";

type Path = Vec<String>;

/// The directory of a file's crate, and its module there.
fn module_of(source: &SourceFile) -> Option<(&str, Path)> {
    let depth = 1 + source.path.match_indices('/').nth(1)?.0;
    let (root, rest) = source.path.split_at(depth);
    let names = rest.trim_end_matches(".rs").split('/');
    let module = names.filter(|it| !["lib", "mod"].contains(it));
    Some((root, module.map(String::from).collect()))
}

/// The paths at the start of `text`. With lists in braces, there are several.
fn expand(text: &mut &str, mut path: Path, paths: &mut Vec<Path>) {
    loop {
        *text = text.trim_start();
        if let Some(list) = text.strip_prefix('{') {
            *text = list;
            while !text.trim_start().starts_with('}') {
                expand(text, path.clone(), paths);
                let end = text.find([',', '}']).expect("the list ends");
                *text = text[end..].trim_start_matches(',');
            }
            *text = &text.trim_start()[1..];
            return;
        }
        let end = text.find(|it: char| !it.is_alphanumeric() && it != '_');
        let (name, rest) = text.split_at(end.unwrap_or(text.len()));
        path.push(name.into());
        *text = rest.strip_prefix("::").unwrap_or(rest);
        if !rest.starts_with("::") {
            return paths.push(path);
        }
    }
}

/// The paths in a file's imports, and those in its code that begin with `crate` or `super`. They start at the root of the crate.
fn paths_in(source: &SourceFile, module: &Path) -> Vec<Path> {
    let code = Vec::from_iter(source.product_lines().iter().map(|it| it.1)).join(" ");
    let imports = code.match_indices(" use ").map(|it| it.0 + it.1.len());
    let starts = ["crate::", "super::"]
        .into_iter()
        .flat_map(|it| code.match_indices(it));
    let starts = starts
        .map(|it| it.0)
        .filter(|at| !code[..*at].ends_with(':'));
    let mut paths = Vec::new();
    for start in BTreeSet::from_iter(imports.chain(starts)) {
        expand(&mut &code[start..], Path::new(), &mut paths);
    }
    let absolute = |path: Path| {
        path.into_iter().fold(module.clone(), |mut all, name| {
            match &*name {
                "crate" => all.clear(),
                "super" => _ = all.pop(),
                "self" => {}
                _ => all.push(name),
            }
            all
        })
    };
    paths.into_iter().map(absolute).collect()
}

/// For each crate, the paths in each of its modules.
fn crates(tree: &SourceTree) -> BTreeMap<&str, BTreeMap<Path, Vec<Path>>> {
    let mut crates = BTreeMap::<_, BTreeMap<_, _>>::new();
    for source in tree.sources.iter().filter(|it| !it.is_test) {
        if let Some((root, module)) = module_of(source) {
            let paths = paths_in(source, &module);
            crates.entry(root).or_default().insert(module, paths);
        }
    }
    crates
}

/// The modules that `start` imports, directly or not.
fn reached<'a>(
    modules: &'a BTreeMap<Path, Vec<Path>>,
    start: &'a [String],
) -> BTreeSet<&'a [String]> {
    let (mut seen, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(module) = open.pop() {
        for path in &modules[module] {
            let mut prefixes = (1..=path.len()).rev().map(|len| &path[..len]);
            let used = prefixes.find(|it| modules.contains_key(*it));
            open.extend(used.filter(|it| !module.starts_with(it) && seen.insert(*it)));
        }
    }
    seen
}

#[test]
fn no_import_cycle_has_more_than_ten_files() {
    let (tree, mut complaints, mut largest) = (SourceTree::read(), BTreeSet::new(), 0);
    for (root, modules) in crates(tree) {
        let reaches =
            BTreeMap::from_iter(modules.keys().map(|it| (&it[..], reached(&modules, it))));
        for (module, others) in &reaches {
            let cycle = others.iter().filter(|it| reaches[*it].contains(module));
            let cycle = Vec::from_iter(cycle.map(|it| it.join("/")));
            largest = largest.max(cycle.len());
            if cycle.len() > CYCLE_FILES_MAX {
                complaints.insert(format!("{root}: {}", cycle.join(" ")));
            }
        }
    }
    assert!(largest > 1, "no import was recognized");
    super::assert_none(
        Vec::from_iter(complaints),
        "move what both sides need into a file below them",
    );
}

#[test]
fn the_framework_of_the_commands_imports_no_family() {
    let (tree, mut complaints) = (SourceTree::read(), Vec::new());
    let modules = &crates(tree)["src/commands/"];
    let is_below = |name: &String| BELOW_FAMILIES.split(' ').any(|it| it == name);
    let is_family =
        |name: &String| modules.contains_key(std::slice::from_ref(name)) && !is_below(name);
    let of_root = &modules[&Path::new()];
    let is_passed_on = |name| {
        of_root
            .iter()
            .any(|it| it.last() == Some(name) && is_family(&it[0]))
    };
    for (module, paths) in modules
        .iter()
        .filter(|it| it.0.first().is_some_and(is_below))
    {
        let names = paths.iter().filter_map(|it| it.first());
        let above = names.filter(|it| is_family(it) || is_passed_on(it));
        complaints.extend(above.map(|it| format!("{}: uses crate::{it}", module.join("/"))));
    }
    super::assert_none(complaints, "move the type into src/commands/state");
}
