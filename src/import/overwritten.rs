//! Finds the keys that the commands of append-only files write.

use std::path::PathBuf;

use ringfort_commands::{for_each_key, registry, KeyFlags};
use ringfort_protocol::{Args, OwnedArgs};

use crate::send::ImportError;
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
        let args = OwnedArgs::new(command.arguments());
        let args = args.as_args();
        for (other, at) in written_keys(&args) {
            visit(other.unwrap_or(database), args.at(at))?;
        }
    }
    Ok(())
}

/// The positions of the keys, each with its database if that is not the selected one.
fn written_keys(args: &Args) -> Vec<(Option<u64>, usize)> {
    let Some(command) = registry().called(args, None) else {
        return Vec::new();
    };
    let number = |at: usize| std::str::from_utf8(args.get(at)?).ok()?.parse().ok();
    match command.command.name {
        "MOVE" if args.len() == 3 => return vec![(None, 1), (number(2), 1)],
        "COPY" if args.len() >= 3 => {
            let option = (3..args.len()).find(|at| args.at(*at).eq_ignore_ascii_case(b"DB"));
            return vec![(option.and_then(|at| number(at + 1)), 2)];
        }
        _ => {}
    }
    let mut keys = Vec::new();
    for_each_key(command.command, args, |at, flags| {
        if !flags.has(KeyFlags::RO) {
            keys.push((None, at));
        }
    });
    keys
}
