//! SORT and SORT_RO: the handlers, which return or store the sorted elements.

mod options;
mod pattern;
mod run;
mod table;

pub use options::refusal;
pub use table::COMMANDS;

use crate::events::LIST;
use crate::{Call, CommandResult, Registered};
use options::SortOptions;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{Deadline, Keyspace, List, Value};

/// The call of RF.SORT that replaces a SORT without STORE, which needs no log entry.
pub fn sort_as_read(command: &Registered, args: &Args) -> Option<OwnedArgs> {
    let is_read = command.command.name == "SORT" && stored_key_at(args).is_none();
    is_read.then(|| args.renamed("RF.SORT"))
}

/// The call that an RF.SORT was made from, for SLOWLOG.
pub fn sort_as_sent(args: &Args) -> Option<OwnedArgs> {
    (args.at(0) == b"RF.SORT").then(|| args.renamed("SORT"))
}

fn sort(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = SortOptions::parse(call, true)?;
    let rows = run::sorted(keyspace, call, &options, reply)?;
    let Some(target) = options.store else {
        show(&rows, reply);
        return Ok(());
    };
    let values = rows.iter().map(|row| row.as_deref().unwrap_or_default());
    let list = List::from_values(values, keyspace.limits());
    // An empty list removes the key.
    keyspace.set(target, Value::List(list), Deadline::None, call.now);
    if !rows.is_empty() {
        keyspace.notify(LIST, "sortstore", target);
    }
    reply.int(rows.len() as i64);
    Ok(())
}

fn sort_ro(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = SortOptions::parse(call, false)?;
    let rows = run::sorted(keyspace, call, &options, reply)?;
    show(&rows, reply);
    Ok(())
}

fn show(rows: &[Option<Vec<u8>>], reply: &mut Reply) {
    reply.array(rows.len());
    for row in rows {
        reply.bulk_or_null(row.as_deref());
    }
}

/// The index of the last STORE's argument, skipping the values of other options.
fn stored_key_at(args: &Args) -> Option<usize> {
    let mut found = None;
    let mut index = 2;
    while index < args.len() {
        let is = |word: &[u8]| args.at(index).eq_ignore_ascii_case(word);
        if is(b"STORE") {
            found = Some(index + 1);
        }
        index += match () {
            _ if is(b"LIMIT") => 3,
            _ if is(b"GET") || is(b"BY") || is(b"STORE") => 2,
            _ => 1,
        };
    }
    found
}
