//! Finds the keys that the commands of a source write.

use std::path::PathBuf;

use ringfort_commands::{for_each_key, registry, KeyFlags};
use ringfort_protocol::{Args, OwnedArgs};

use crate::error::ImportError;
use crate::walk::{selected, FileItem, FilesReader};

/// Takes a database and a key.
type Visit<'a> = dyn FnMut(u64, &[u8]) -> Result<(), ImportError> + 'a;

/// Visits the keys of each command, up to any damage in the files. The import itself reports that.
pub fn for_each(
    files: &[PathBuf],
    last_ends: Option<u64>,
    visit: &mut Visit<'_>,
) -> Result<(), ImportError> {
    let mut reader = FilesReader::new(files.to_vec(), last_ends);
    let (mut file, mut database) = (None, 0);
    while reader.advance().unwrap_or(false) {
        let Some(FileItem::Command(command)) = reader.item() else {
            continue;
        };
        if file.replace(reader.files_left()) != Some(reader.files_left()) {
            database = 0;
        }
        database = selected(command).unwrap_or(database);
        for key in named_keys(database, command.arguments()) {
            if key.is_written {
                visit(key.database, key.name)?;
            }
        }
    }
    Ok(())
}

/// A key that a command names.
pub struct NamedKey<'a> {
    pub database: u64,
    pub name: &'a [u8],
    pub is_written: bool,
}

/// The keys of a command that runs in `database`.
pub fn named_keys<'a>(database: u64, words: impl Iterator<Item = &'a [u8]>) -> Vec<NamedKey<'a>> {
    let words: Vec<_> = words.collect();
    let keys = key_positions(&OwnedArgs::new(words.iter()).as_args()).into_iter();
    keys.map(|(other, at, is_written)| NamedKey {
        database: other.unwrap_or(database),
        name: words[at],
        is_written,
    })
    .collect()
}

/// The positions of the keys, each with its database if that is not the selected one, and whether it is written.
fn key_positions(args: &Args) -> Vec<(Option<u64>, usize, bool)> {
    let Some(command) = registry().called(args, None) else {
        return Vec::new();
    };
    let number = |at: usize| std::str::from_utf8(args.get(at)?).ok()?.parse().ok();
    match command.command.name {
        "MOVE" if args.len() == 3 => return vec![(None, 1, true), (number(2), 1, true)],
        "COPY" if args.len() >= 3 => {
            let option = (3..args.len()).find(|at| args.at(*at).eq_ignore_ascii_case(b"DB"));
            return vec![(option.and_then(|at| number(at + 1)), 2, true)];
        }
        _ => {}
    }
    let mut keys = Vec::new();
    for_each_key(command.command, args, |at, flags| {
        keys.push((None, at, !flags.has(KeyFlags::RO)));
    });
    keys
}
