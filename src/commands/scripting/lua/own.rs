//! Commands whose replies depend on node-local state: key order, memory usage, encodings and access statistics. A
//! script that may write runs on all replicas and must behave identically, so it gets a deterministic reply, or its
//! leader's.

use crate::generic::{
    cursor_in_order, keys_in_order, randomkey_in_order, scan_in_order, shared_encoding,
    shared_refcount, CURSOR_END,
};
use crate::server::contents_usage;
use crate::{Call, CommandError, Registered, Run, Spread};
use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::Databases;

use super::super::supervised::answers::{self, ANSWERS_SINCE};
use super::limits::cost;
use super::running::RunningScript;

/// Whether a call is answered by [`inspect`].
pub fn is_inspection(command: &Registered, call: &Call) -> bool {
    command.is_subcommand
        && call.semantics >= ANSWERS_SINCE
        && command.runs_on_groups
        && (command.full_name.starts_with("object|") || command.full_name == "memory|usage")
}

/// Answers OBJECT or MEMORY USAGE for any script.
pub fn inspect(
    running: &mut RunningScript,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    let (Run::Read(run), databases) = (command.command.run, running.data.databases()) else {
        unreachable!("{} only reads", command.full_name)
    };
    let keyspace = databases.keyspace(call.database);
    let needs_history = ["object|freq", "object|idletime"].contains(&command.full_name.as_str());
    let is_answered = answers::ask(running.is_short(), reply, |node, reply| {
        // Older nodes send their copies without it.
        if needs_history && running.works_on_copies() {
            node.require_upgrade(command)?;
        }
        run(keyspace, call, reply)
    });
    match is_answered {
        true => Ok(()),
        false => Err(running.await_verdict()),
    }
}

/// Answers any other such command for a script that may write, and returns the cost in instructions. `None` if the command is
/// already deterministic.
pub fn run(
    databases: &Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> Option<Result<i64, CommandError>> {
    let keyspace = databases.keyspace(call.database);
    match command.full_name.as_str() {
        "keys" => {
            keys_in_order(keyspace, call, reply);
            Some(Ok(keyspace.len() as i64))
        }
        "memory|usage" => Some(contents_usage(keyspace, call, reply).map(cost)),
        "object|encoding" => {
            shared_encoding(keyspace, call, reply);
            Some(Ok(0))
        }
        "object|refcount" => {
            shared_refcount(keyspace, call, reply);
            Some(Ok(0))
        }
        "object|freq" | "object|idletime" => Some(Err(CommandError::new(format!(
            "ERR '{}' tells how one node has used the key, and all replicas run a script that may write: call it outside of the script, or in one that only reads",
            command.full_name
        )))),
        _ => None,
    }
}

/// Before this semantics version, a SCAN with a cursor from outside of scripts started again.
const LAST_PAGES_SINCE: u16 = 12;

/// Whether a call is a SCAN or RANDOMKEY that [`walk`] answers.
pub fn is_walk(databases: &Databases, command: &Registered, call: &Call) -> bool {
    matches!(command.command.spread, Spread::Cursor | Spread::Draw)
        && databases.holds_all_keys()
        && !call.has(Old::ScriptsCannotScan)
}

/// Answers it, and returns the cost in instructions. Scripts that only read get the same cursors as those that write.
pub fn walk(
    databases: &Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> Result<i64, CommandError> {
    let keyspace = databases.keyspace(call.database);
    if command.command.spread == Spread::Cursor {
        let restart = (call.semantics < LAST_PAGES_SINCE).then_some(0);
        let range = (cursor_in_order(call)?.or(restart), CURSOR_END);
        return scan_in_order(keyspace, range, |next| next, call, reply)
            .map(|(keys, _)| keys as i64);
    }
    randomkey_in_order(keyspace, call, reply);
    Ok(0)
}
