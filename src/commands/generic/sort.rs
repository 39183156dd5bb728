//! SORT and SORT_RO: the handlers, which return or store the sorted elements.

mod options;
mod pattern;
mod run;
mod table;

pub use options::refusal;
pub use table::COMMANDS;

use crate::events::LIST;
use crate::internal::recording::is_on_copies;
use crate::{Call, CommandError, CommandResult, Registered};
use options::SortOptions;
use pattern::Text;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{Deadline, Keyspace, List, Value};

const TOO_LARGE: CommandError = CommandError::Fixed(
    &"OOM the result would be larger than the stored data and the memory for replies",
);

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
    let elements = run::sorted(keyspace, call, &options, reply)?;
    let rows = run::rows(keyspace, call, &options, &elements);
    let Some(target) = options.store else {
        show(options.row_count(&elements), rows, reply);
        return Ok(());
    };
    // Patterns can repeat a large value. They are resolved on copies, so only this node has to decide.
    let mut room = Some(match is_on_copies() {
        true => reply.room(),
        false => usize::MAX,
    });
    let values = rows.map(Option::unwrap_or_default).take_while(|value| {
        room = room.and_then(|it| it.checked_sub(value.len()));
        room.is_some()
    });
    let list = List::from_values(values, keyspace.limits());
    room.ok_or(TOO_LARGE)?;
    let count = list.len();
    // An empty list removes the key.
    keyspace.set(target, Value::List(list), Deadline::None, call.now);
    if count > 0 {
        keyspace.notify(LIST, "sortstore", target);
    }
    reply.int(count as i64);
    Ok(())
}

fn sort_ro(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = SortOptions::parse(call, false)?;
    let elements = run::sorted(keyspace, call, &options, reply)?;
    let rows = run::rows(keyspace, call, &options, &elements);
    show(options.row_count(&elements), rows, reply);
    Ok(())
}

fn show<'a>(count: usize, rows: impl Iterator<Item = Option<Text<'a>>>, reply: &mut Reply) {
    reply.array(count);
    for row in rows {
        reply.bulk_or_null(row.as_deref());
        reply.check_size();
        if reply.is_too_large() {
            return;
        }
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
