//! Decides what becomes of an append-only file's commands when only one database is imported.

use std::io::Read;

use crate::commands::CommandReader;
use crate::overwritten::named_keys;

pub enum Filtered<'a> {
    Passes,
    Skipped,
    /// It moves this key to another database.
    Deletes(&'a [u8]),
    /// It brings data from another database.
    NeedsOthers,
}

/// These do the same in any database.
const OF_ALL_DATABASES: [&str; 5] = ["MULTI", "EXEC", "FLUSHALL", "FUNCTION", "SCRIPT"];

/// `selected` is the database in which the command runs.
pub fn filter<R: Read>(wanted: u64, selected: u64, command: &CommandReader<R>) -> Filtered<'_> {
    if OF_ALL_DATABASES.iter().any(|name| command.is_named(name)) {
        return Filtered::Passes;
    }
    if command.is_named("SWAPDB") {
        let wanted = wanted.to_string();
        return match command
            .arguments()
            .filter(|it| *it == wanted.as_bytes())
            .count()
        {
            1 => Filtered::NeedsOthers,
            _ => Filtered::Skipped,
        };
    }
    let is_move = command.is_named("MOVE");
    let target = (is_move || command.is_named("COPY"))
        .then(|| named_keys(selected, command.arguments()).pop());
    match target.flatten() {
        Some(key) if key.database == wanted && selected != wanted => Filtered::NeedsOthers,
        _ if selected != wanted => Filtered::Skipped,
        Some(key) if key.database != wanted && is_move => Filtered::Deletes(key.name),
        Some(key) if key.database != wanted => Filtered::Skipped,
        _ => Filtered::Passes,
    }
}
