//! Checks that the data of a script has what a command needs, and asks for the rest.

use ringfort_cluster::Old;
use ringfort_store::{Databases, ValueRef};

use super::super::listing::{lists_keys, missing_listing};
use super::running::RunningScript;
use crate::internal::effects::covers_databases;
use crate::streams::runs_on_bare;
use crate::{for_each_key, Call, CommandError, Registered, Spread};

/// A script can access only the keys stored where it runs. Any other key must be fetched or reported as an error,
/// because treating it as empty would give a wrong result.
pub fn check_keys(
    running: &mut RunningScript,
    command: &Registered,
    call: &Call,
) -> Result<(), CommandError> {
    let databases = running.data.databases();
    // Copies always have a scope. Any script may be run on copies, whatever its terms are.
    let ignores_values = IGNORE_VALUES.contains(&command.command.name);
    if !databases.holds_all_keys() && !ignores_values {
        if any_value(databases, command, call, |it| it.is_placeholder()) {
            return Err(running.want_values());
        }
        if needs_entries(databases, command, call) {
            running.needs_entries = true;
            return Err(running.want_values());
        }
    }
    let is_scattered = match command.command.spread {
        Spread::Everywhere(_) => !databases.holds_all_keys(),

        Spread::Cursor | Spread::Draw => !super::own::is_walk(databases, command, call),
        Spread::Together | Spread::ByKey(_) | Spread::EachStream => false,
    };
    if is_scattered && running.is_confined {
        return Err(running.want_all_groups());
    }
    if is_scattered && covers_databases(command.command) && running.found_keys.is_some() {
        if databases.has_key_totals() {
            return Ok(());
        }
        // During an upgrade, DBSIZE falls back on listing the keys.
        if !command.is_write {
            let Some(listing) = missing_listing(databases, call) else {
                return Ok(());
            };
            running.want(vec![listing], true)?;
        }
        return Err(running.want_all_groups());
    }
    if is_scattered && lists_keys(command.command) && running.found_keys.is_some() {
        return match command.command.spread {
            Spread::Cursor => Ok(()),
            _ => running.want(missing_listing(databases, call).into_iter().collect(), true),
        };
    }
    if is_scattered {
        return Err(sees_one_group(command, call));
    }
    if databases.holds_all_keys() {
        return Ok(());
    }
    let mut missing: Vec<Vec<u8>> = Vec::new();
    for_each_key(command.command, &call.args, |at, _| {
        if !databases.may_hold(call.arg(at)) {
            missing.push(call.arg(at).to_vec());
        }
    });
    if let Some(more_keys) = command.command.more_keys {
        // If the call is invalid, its handler reports the error.
        let more = more_keys(databases.keyspace(call.database), call).unwrap_or_default();
        let keyspace = databases.keyspace(call.database);
        let is_placeholder = |key: &Vec<u8>| {
            keyspace
                .peek(key, call.now)
                .is_some_and(|it| it.is_placeholder())
        };
        if more.keys.iter().any(is_placeholder) {
            return Err(running.want_values());
        }
        let more = more.keys.into_iter();
        missing.extend(more.filter(|key| !databases.may_hold(key)));
    }
    if running.found_keys.is_some() {
        // A script that tests a few keys usually reads them next.
        let is_enough = command.is_write || running.wanted.len() >= TESTED_KEYS_MIN;
        return running.want(missing, !(ignores_values && is_enough));
    }
    match missing.first() {
        None => Ok(()),
        Some(key) => Err(CommandError::new(format!(
            "ERR the script uses the key '{}', which lives in another {}: declare it in KEYS",
            String::from_utf8_lossy(key),
            group_in_errors(call)
        ))),
    }
}

pub fn sees_one_group(command: &Registered, call: &Call) -> CommandError {
    CommandError::new(format!(
        "ERR '{}' works on the keys of all {}s, of which a script sees one: call it outside of the script",
        command.full_name,
        group_in_errors(call)
    ))
}

/// A script can store an error's text, so that depends on the semantics version.
fn group_in_errors(call: &Call) -> &'static str {
    match !call.has(Old::ErrorsSayShard) {
        true => "Raft group",
        false => "shard",
    }
}

/// Commands for which a key's existence and expiry time are enough.
const IGNORE_VALUES: [&str; 7] = [
    "DEL",
    "UNLINK",
    "EXISTS",
    "TTL",
    "PTTL",
    "EXPIRETIME",
    "PEXPIRETIME",
];
/// A script gets the values of this many keys, even if it has only tested them.
const TESTED_KEYS_MIN: usize = 64;

/// Whether the value of one of a command's keys satisfies `is_it`.
fn any_value(
    databases: &Databases,
    command: &Registered,
    call: &Call,
    is_it: impl Fn(ValueRef) -> bool,
) -> bool {
    let (keyspace, mut is_any) = (databases.keyspace(call.database), false);
    for_each_key(command.command, &call.args, |at, _| {
        is_any |= keyspace.peek(call.arg(at), call.now).is_some_and(&is_it);
    });
    is_any
}

/// Whether a command needs the entries of a stream that was copied without them.
fn needs_entries(databases: &Databases, command: &Registered, call: &Call) -> bool {
    any_value(databases, command, call, |it| it.is_bare())
        && match command.command.name {
            "XLEN" => false,
            "XADD" => !runs_on_bare(call, true),
            "XTRIM" => !runs_on_bare(call, false),
            _ => true,
        }
}
