//! Limits a script from the cluster port to the slots of the master that has received it, as in Redis Cluster.

use ringfort_protocol::replies::{strings, ReplyReader};
use ringfort_protocol::{Args, OwnedArgs, Reply};

use super::redis::run_on_behalf;
use super::running::RunningScript;
use crate::audit::flush_of;
use crate::cluster::{port, SlotList};
use crate::{for_each_key, Call, CommandError, CommandResult, Flags, Registered};

/// A flush removes this many keys with one command.
const KEYS_TOGETHER: usize = 1_000;

/// Refuses a call that uses keys of other masters.
pub fn check(slots: SlotList, command: &Registered, call: &Call) -> CommandResult {
    // A script may select any database.
    let is_limited = command.command.flags.has(Flags::CLUSTER_LIMITED);
    if let Some(Some(text)) = is_limited.then(|| port::refusal(command, &call.args, [u32::MAX; 2]))
    {
        return Err(CommandError::new(text));
    }
    let mut are_local = true;
    for_each_key(command.command, &call.args, |at, _| {
        are_local &= slots.contains_key(call.arg(at));
    });
    match are_local {
        true => Ok(()),
        false => Err(CommandError::new(
            "ERR Script attempted to access a non local key in a cluster node script",
        )),
    }
}

/// Whether [`run`] answers this command for the script.
pub fn covers(running: &RunningScript, command: &Registered) -> bool {
    const ON_ALL_KEYS: [&str; 6] = ["KEYS", "SCAN", "DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL"];
    running.slots.is_some() && ON_ALL_KEYS.contains(&command.command.name)
}

/// Runs a command on all keys. It lists those of the cluster, and keeps the master's.
pub fn run(
    running: &mut RunningScript,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let slots = running.slots.clone().unwrap_or_default();
    let (slots, name) = (SlotList(&slots), command.command.name);
    if command.is_write {
        flush_of(command, &call.args, 0).ok_or(CommandError::Syntax)?;
        let mut databases = match name {
            "FLUSHALL" => 0..=(running.data.databases().count() - 1) as u16,
            _ => call.database..=call.database,
        };
        databases.try_for_each(|database| flush(running, slots, &Call { database, ..*call }))?;
        reply.ok();
        return Ok(());
    }
    let listing = match name {
        "KEYS" | "SCAN" => run_on_behalf(running, call)?,
        _ => list_all(running, call)?,
    };
    let mut reader = ReplyReader::new(&listing);
    if name == "SCAN" {
        reply.array(reader.array().unwrap_or_default());
        reply.bulk(reader.bulk().unwrap_or_default());
    }
    let keys = own_keys(slots, reader.rest());
    match name {
        "DBSIZE" => reply.int(keys.len() as i64),
        "RANDOMKEY" => reply.bulk_or_null(keys.get(call.rng().below(keys.len().max(1))).copied()),
        _ => {
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
    }
    Ok(())
}

fn flush(running: &mut RunningScript, slots: SlotList, call: &Call) -> CommandResult {
    let listing = list_all(running, call)?;
    for keys in own_keys(slots, &listing).chunks(KEYS_TOGETHER) {
        let args = OwnedArgs::new([&b"UNLINK"[..]].iter().chain(keys));
        run_with(running, call, args.as_args())?;
    }
    Ok(())
}

fn list_all(running: &mut RunningScript, call: &Call) -> Result<Vec<u8>, CommandError> {
    run_with(running, call, OwnedArgs::new(["KEYS", "*"]).as_args())
}

fn run_with(running: &mut RunningScript, call: &Call, args: Args) -> Result<Vec<u8>, CommandError> {
    run_on_behalf(running, &Call { args, ..*call })
}

fn own_keys<'a>(slots: SlotList, listing: &'a [u8]) -> Vec<&'a [u8]> {
    let mut keys = strings(listing).unwrap_or_default();
    keys.retain(|key| slots.contains_key(key));
    keys
}
