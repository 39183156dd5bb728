//! Limits a script from the cluster port to the slots of the master that has received it, as in Redis Cluster.
//!
//! On copies, its transaction lists, counts and flushes only those slots. In a group that has all keys, this module does.

use ringfort_cluster::SlotSet;
use ringfort_protocol::replies::{strings, ReplyReader};
use ringfort_protocol::{OwnedArgs, Reply};

use super::calls::{run_allowed, run_on_behalf};
use super::running::RunningScript;
use crate::audit::flush_of;
use crate::cluster::{port, SlotList};
use crate::internal::slot_flush::{flush_args, PURGE_SLOTS};
use crate::report::DatabaseSize;
use crate::{for_each_key, registry, Call, CommandError, CommandResult, Flags, Registered};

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

/// The slots whose keys the script may use.
pub fn of(running: &RunningScript) -> SlotSet {
    (running.slots.as_ref()).map_or_else(SlotSet::all, |it| SlotList(it).decode())
}

/// The slots to which a count of its data must be limited.
pub fn counted(running: &RunningScript) -> Option<SlotSet> {
    (running.slots.is_some() && running.data.databases().holds_all_keys()).then(|| of(running))
}

/// Whether [`run`] answers this command for the script.
pub fn covers(running: &RunningScript, command: &Registered) -> bool {
    const ON_ALL_KEYS: [&str; 6] = ["KEYS", "SCAN", "DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL"];
    running.slots.is_some()
        && running.data.databases().holds_all_keys()
        && ON_ALL_KEYS.contains(&command.command.name)
}

/// Runs a command on all keys. It covers only those of the master.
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
        let args = flush_args(name == "FLUSHALL", &slots.decode(), &SlotSet::all());
        let purge = registry()
            .find(PURGE_SLOTS.as_bytes())
            .expect("it is declared");
        let args = args.as_args();
        return run_allowed(running, purge, &Call { args, ..*call }, reply);
    }
    if name == "DBSIZE" {
        let sizes =
            DatabaseSize::at_once(running.data.databases(), Some(&slots.decode()), call.now);
        let size = sizes.iter().find(|it| it.number == call.database.into());
        reply.int(size.map_or(0, |it| it.keys as i64));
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
        "RANDOMKEY" => reply.bulk_or_null(keys.get(call.rng().below(keys.len().max(1))).copied()),
        _ => {
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
    }
    Ok(())
}

/// The reply to `KEYS *`.
pub fn list_all(running: &mut RunningScript, call: &Call) -> Result<Vec<u8>, CommandError> {
    let args = OwnedArgs::new(["KEYS", "*"]);
    let args = args.as_args();
    run_on_behalf(running, &Call { args, ..*call })
}

fn own_keys<'a>(slots: SlotList, listing: &'a [u8]) -> Vec<&'a [u8]> {
    let mut keys = strings(listing).unwrap_or_default();
    keys.retain(|key| slots.contains_key(key));
    keys
}
