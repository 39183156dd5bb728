//! A backup that lacked a log file passed `verify` and restored 1 key of 501. Whatever happens to any one file, a restore must be right or fail.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::TestRunner;
use ringfort::backup::{restore, survey, BackupStore, RestorePoint};

/// The test data has one generation of keys after another, `key:GENERATION:NUMBER`, with this many in each.
pub const KEYS_PER_GENERATION: usize = 4;

/// The files of a backup, in memory.
#[derive(Clone, Default)]
struct Files(BTreeMap<String, Vec<u8>>);

impl Files {
    fn add(&mut self, root: &Path, directory: &Path) {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                self.add(root, &path);
                continue;
            }
            let name = path.strip_prefix(root).unwrap().to_str().unwrap();
            self.0.insert(name.into(), std::fs::read(&path).unwrap());
        }
    }

    /// Each kind of damage to one file, with its description.
    fn damaged(&self, name: &str, choice: Index) -> Vec<(String, Self)> {
        let with = |changes: &[(&str, &[u8])]| {
            let mut files = self.clone();
            for (name, bytes) in changes {
                files.0.insert(name.to_string(), bytes.to_vec());
            }
            files
        };
        let (bytes, mut removed) = (&self.0[name], self.clone());
        removed.0.remove(name);
        let len = choice.index(bytes.len());
        let mut all = vec![
            ("removed".into(), removed),
            (format!("cut to {len}"), with(&[(name, &bytes[..len])])),
        ];
        let kind = |name: &str| name.split('/').next().map(str::to_string);
        let others = self.0.keys().filter(|other| *other != name);
        let (mut others, foreign): (Vec<_>, Vec<_>) = others.partition(|it| kind(it) == kind(name));
        if others.is_empty() {
            others = foreign;
        }
        let other = *choice.get(&others);
        let replaced = (name, &self.0[other][..]);
        all.push((format!("replaced by {other}"), with(&[replaced])));
        let swapped = with(&[replaced, (other, bytes)]);
        all.push((format!("swapped with {other}"), swapped));
        all
    }

    fn keys_at(&self, point: RestorePoint) -> Result<BTreeSet<String>, String> {
        let point_in_time = restore(self, point, None).map_err(|error| error.to_string())?;
        assert_eq!(point_in_time.unproven, None);
        let mut keys = BTreeSet::new();
        let shown = point_in_time.for_each_key(|_, key, _, _| {
            keys.insert(String::from_utf8_lossy(key).into_owned());
            Ok(())
        });
        shown.map_err(|error| error.to_string())?;
        Ok(keys)
    }
}

impl BackupStore for Files {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(name).cloned())
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        Ok(self.0.contains_key(name))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let prefix = format!("{directory}/");
        let names = self.0.keys().filter_map(|name| name.strip_prefix(&prefix));
        Ok(names.map(str::to_string).collect())
    }

    fn write(&self, name: &str, _: &[u8]) -> io::Result<()> {
        panic!("a reader writes {name}")
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        panic!("a reader removes {name}")
    }

    fn settle(&self) -> io::Result<()> {
        Ok(())
    }

    fn place(&self, name: &str) -> String {
        name.into()
    }
}

fn keys_until(generation: usize) -> BTreeSet<String> {
    let of = |generation| (0..KEYS_PER_GENERATION).map(move |it| format!("key:{generation}:{it}"));
    (0..=generation).flat_map(of).collect()
}

/// Damages every file of the backup in `place` in turn. `timestamps`: when generation 1, 2 and so on had been written.
pub fn any_one_file(place: &Path, timestamps: &[u64]) {
    let mut whole = Files::default();
    whole.add(place, place);
    let log_files = whole.list("log").unwrap().len();
    assert!(log_files >= 3, "there is a first, a middle and a last one");
    let points = timestamps.iter().map(|at_ms| RestorePoint::At(*at_ms));
    let mut expected: Vec<_> = points.zip((1..).map(keys_until)).collect();
    expected.push((RestorePoint::Latest, keys_until(timestamps.len())));
    for (point, keys) in &expected {
        assert_eq!(whole.keys_at(*point).as_ref(), Ok(keys), "{point:?}");
    }
    let sound = survey(&whole, true).unwrap();
    assert!(
        sound.problems.is_empty() && sound.warnings.is_empty() && sound.spans.len() == 1,
        "{sound:?}"
    );

    let check = |name: &str, what: &str, files: &Files| {
        let found = survey(files, true);
        let has_problem = found.as_ref().map_or(true, |it| !it.problems.is_empty());
        let spans = found.map(|found| found.spans).unwrap_or_default();
        // The listing looks only at the names of pieces.
        let has_bad_piece = name.starts_with("pieces/") || what.starts_with("swapped with pieces/");
        let is_visible = !has_bad_piece || what == "removed";
        for (point, keys) in &expected {
            let error = match files.keys_at(*point) {
                Ok(restored) => {
                    assert_eq!(&restored, keys, "{name} {what}, at {point:?}");
                    continue;
                }
                Err(error) => error,
            };
            if let (RestorePoint::At(at_ms), true) = (point, is_visible) {
                let is_listed = spans
                    .iter()
                    .any(|it| (it.from_ms..=it.until_ms).contains(at_ms));
                assert!(!is_listed, "{name} {what}: {at_ms} is listed, but {error}");
            }
        }
        if name.starts_with("log/") || name.starts_with("pieces/") && is_visible {
            assert!(has_problem, "{name} {what} is not reported");
        }
    };
    let config = ProptestConfig {
        cases: 2,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let ran = TestRunner::new(config).run(&any::<Index>(), |choice| {
        for name in whole.0.keys() {
            for (what, files) in whole.damaged(name, choice) {
                check(name, &what, &files);
            }
        }
        Ok(())
    });
    ran.unwrap();
}
