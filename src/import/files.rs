//! Finds a server's persistence files and the order in which to read them. Parses only the AOF
//! manifest.

use std::fs;
use std::path::{Path, PathBuf};

use ringfort_settings::{read_text, RedisDataFormat, RedisDataSettings};

/// The default names of a server's files.
const DUMP: &str = "dump.rdb";
const APPEND_ONLY_DIRECTORY: &str = "appendonlydir";
const APPEND_ONLY_FILE: &str = "appendonly.aof";

/// Why nothing can be read at a path.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("{}: {error}", path.display())]
    Io {
        path: PathBuf,
        error: std::io::Error,
    },
    #[error("{}: line {line} of the manifest is damaged", path.display())]
    Manifest { path: PathBuf, line: usize },
    #[error("{}: found no {DUMP}, {APPEND_ONLY_DIRECTORY} or AOF manifest. If the files have other names, give the path of the dump or the manifest", .0.display())]
    Nothing(PathBuf),
    #[error("{}: contains the manifests of several servers; give the path of one manifest, or set appendfilename", .0.display())]
    Ambiguous(PathBuf),
    #[error("{}: the manifest lists no files", .0.display())]
    EmptyManifest(PathBuf),
}

/// The files at a path, in the order to read them. The path may be a data file, a manifest, an append-only directory,
/// or a server's data directory. In the last case append-only files take precedence over the dump, as in a server that
/// has both.
///
/// # Errors
/// If there are no files, or the manifest cannot be read.
pub fn data_files(path: &Path) -> Result<Vec<PathBuf>, FilesError> {
    let failed = |error| FilesError::Io {
        path: path.to_path_buf(),
        error,
    };
    if !fs::metadata(path).map_err(failed)?.is_dir() {
        return match is_manifest(path) {
            true => read_manifest(path),
            false => Ok(vec![path.to_path_buf()]),
        };
    }
    if let Some(manifest) = manifest_in(path)? {
        return read_manifest(&manifest);
    }
    let defaults = RedisDataSettings {
        dir: path.to_path_buf(),
        dbfilename: None,
        appenddirname: None,
        appendfilename: None,
        format: RedisDataFormat::Aof,
    };
    match data_of_server(&defaults).first() {
        Some(found) => data_files(found),
        None => Err(FilesError::Nothing(path.to_path_buf())),
    }
}

/// The data sets that exist under the configured names, each as a path for [`data_files`]. The first is the one to load.
pub fn data_of_server(settings: &RedisDataSettings) -> Vec<PathBuf> {
    let path =
        |name: &Option<String>, default| settings.dir.join(name.as_deref().unwrap_or(default));
    let mut multi_part = path(&settings.appenddirname, APPEND_ONLY_DIRECTORY);
    // Several servers may share the directory. Without any manifest it stays a candidate, so that the damage is reported.
    let has_manifest = !matches!(manifest_in(&multi_part), Ok(None));
    if let Some(name) = settings.appendfilename.as_ref().filter(|_| has_manifest) {
        multi_part.push(format!("{name}.manifest"));
    }
    let single = path(&settings.appendfilename, APPEND_ONLY_FILE);
    let dump = path(&settings.dbfilename, DUMP);
    let candidates = match settings.format {
        RedisDataFormat::Aof => [multi_part, single, dump],
        RedisDataFormat::Rdb => [dump, multi_part, single],
    };
    let found = candidates.into_iter().filter(|path| path.exists());
    found.collect()
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "manifest")
}

fn manifest_in(directory: &Path) -> Result<Option<PathBuf>, FilesError> {
    let entries = fs::read_dir(directory).map_err(|error| FilesError::Io {
        path: directory.to_path_buf(),
        error,
    })?;
    // A server writes a new manifest under such a name, and then renames it.
    let is_temporary =
        |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with("temp-");
    let entries = entries.flatten().filter(|entry| !is_temporary(entry));
    let mut manifests = entries
        .map(|entry| entry.path())
        .filter(|path| is_manifest(path));
    match (manifests.next(), manifests.next()) {
        (_, Some(_)) => Err(FilesError::Ambiguous(directory.to_path_buf())),
        (manifest, None) => Ok(manifest),
    }
}

/// Parses lines like `file appendonly.aof.2.incr.aof seq 2 type i`: one base file, then the incremental files. History
/// files (type h) are ignored.
fn read_manifest(path: &Path) -> Result<Vec<PathBuf>, FilesError> {
    let text = read_text(path).map_err(|error| FilesError::Io {
        path: path.to_path_buf(),
        error,
    })?;
    let text = String::from_utf8_lossy(&text);
    let directory = path.parent().unwrap_or(Path::new("."));
    let (mut base, mut later) = (None, Vec::new());
    for (number, line) in text.lines().enumerate() {
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let damaged = || FilesError::Manifest {
            path: path.to_path_buf(),
            line: number + 1,
        };
        let (name, sequence, kind) = manifest_line(line).ok_or_else(damaged)?;
        let file = directory.join(name);
        match kind {
            'b' if base.is_none() => base = Some(file),
            'i' => later.push((sequence, file)),
            'h' => {}
            _ => return Err(damaged()),
        }
    }
    if base.is_none() && later.is_empty() {
        return Err(FilesError::EmptyManifest(path.to_path_buf()));
    }
    later.sort_by_key(|(sequence, _)| *sequence);
    let later = later.into_iter().map(|(_, file)| file);
    Ok(base.into_iter().chain(later).collect())
}

/// The name, sequence number and type of a file.
fn manifest_line(line: &str) -> Option<(String, u64, char)> {
    let words = words(line)?;
    let value = |name: &str| {
        let mut pairs = words.chunks_exact(2);
        pairs.find(|pair| pair[0] == name).map(|pair| &pair[1])
    };
    let name = value("file")?;
    // The file must be in the same directory as the manifest.
    if name.is_empty() || name.contains('/') {
        return None;
    }
    let kind = value("type")?.chars().next()?;
    Some((name.clone(), value("seq")?.parse().ok()?, kind))
}

/// Splits a line into words. A quoted word may contain spaces.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, behind) = match rest.strip_prefix('"') {
            Some(quoted) => quoted_word(quoted)?,
            None => {
                let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
                (rest[..end].to_string(), &rest[end..])
            }
        };
        words.push(word);
        rest = behind.trim_start();
    }
    Some(words)
}

fn quoted_word(text: &str) -> Option<(String, &str)> {
    let mut word = String::new();
    let mut letters = text.char_indices();
    loop {
        match letters.next()? {
            (at, '"') => return Some((word, &text[at + 1..])),
            (_, '\\') => word.push(letters.next()?.1),
            (_, letter) => word.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(files: &[PathBuf]) -> Vec<&str> {
        let names = files.iter().map(|file| file.file_name().unwrap());
        names.map(|name| name.to_str().unwrap()).collect()
    }

    #[test]
    fn the_manifest_says_what_is_read_and_in_which_order() {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path().join(APPEND_ONLY_DIRECTORY);
        std::fs::create_dir(&own).unwrap();
        let manifest = own.join("appendonly.aof.manifest");
        let text = "file a.2.base.rdb seq 2 type b\nfile a.1.incr.aof seq 1 type h\n\
                    file a.3.incr.aof seq 3 type i startoffset 7\nfile \"a b.2.incr.aof\" seq 2 type i\n";
        std::fs::write(&manifest, text).unwrap();
        std::fs::write(dir.path().join(DUMP), "").unwrap();
        let wanted = ["a.2.base.rdb", "a b.2.incr.aof", "a.3.incr.aof"];
        assert_eq!(names(&data_files(&own).unwrap()), wanted);
        assert_eq!(names(&data_files(dir.path()).unwrap()), wanted);
        for damaged in [
            "file a seq x type i",
            "file ../a seq 1 type i",
            "seq 1 type b",
            "file \"a seq 1 type b",
        ] {
            std::fs::write(&manifest, damaged).unwrap();
            let error = data_files(&own).unwrap_err().to_string();
            assert!(error.contains("line 1"), "{error}");
        }
    }

    #[test]
    fn the_settings_choose_among_the_files_of_several_servers() {
        let dir = tempfile::tempdir().unwrap();
        let shared = dir.path().join("aofs");
        std::fs::create_dir(&shared).unwrap();
        for name in ["a", "b"] {
            let line = format!("\u{feff}file {name}.1.base.rdb seq 1 type b\r\n");
            std::fs::write(shared.join(format!("{name}.manifest")), line).unwrap();
            std::fs::write(dir.path().join(format!("{name}.rdb")), "").unwrap();
        }
        let mut settings = RedisDataSettings {
            dir: dir.path().to_path_buf(),
            dbfilename: Some("b.rdb".into()),
            appenddirname: Some("aofs".into()),
            appendfilename: Some("b".into()),
            format: RedisDataFormat::Aof,
        };
        let found = data_of_server(&settings);
        assert_eq!(names(&found), ["b.manifest", "b.rdb"]);
        assert_eq!(names(&data_files(&found[0]).unwrap()), ["b.1.base.rdb"]);
        settings.format = RedisDataFormat::Rdb;
        assert_eq!(names(&data_of_server(&settings)), ["b.rdb", "b.manifest"]);
        assert!(matches!(data_files(&shared), Err(FilesError::Ambiguous(_))));
        std::fs::write(&found[0], "").unwrap();
        let empty = data_files(&found[0]);
        assert!(matches!(empty, Err(FilesError::EmptyManifest(_))));
    }

    #[test]
    fn a_dump_is_found_where_there_is_nothing_newer() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(
            data_files(dir.path()),
            Err(FilesError::Nothing(_))
        ));
        std::fs::write(dir.path().join(DUMP), "").unwrap();
        assert_eq!(names(&data_files(dir.path()).unwrap()), [DUMP]);
        assert_eq!(names(&data_files(&dir.path().join(DUMP)).unwrap()), [DUMP]);
        assert!(data_files(&dir.path().join("none")).is_err());
    }
}
