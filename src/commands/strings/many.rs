//! Commands on several strings at once.

use ringfort_protocol::Reply;
use ringfort_store::{Deadline, Keyspace, StrRef, ValueRef};

use super::super::events::STRING;
use super::super::{Call, CommandError, CommandResult};
use super::options::{For, Options};
use super::values::{say_set, write};

pub fn mget(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.array(call.len() - 1);
    keyspace.expect_each(call.args.from(1), |key| {
        let string: Option<StrRef> = match keyspace.get(key, call.now) {
            Some(ValueRef::Str(string)) => Some(string),
            // A key of another type is treated as missing.
            _ => None,
        };
        write(string, reply);
    });
    Ok(())
}

pub fn mset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    check_pairs(call, "mset")?;
    set_all(keyspace, call)?;
    reply.ok();
    Ok(())
}

pub fn msetnx(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    check_pairs(call, "msetnx")?;
    let mut all_absent = true;
    keyspace.expect_each(call.args.from(1).step_by(2), |key| {
        all_absent &= !keyspace.contains(key, call.now);
    });
    if all_absent {
        set_all(keyspace, call)?;
    }
    reply.int(all_absent.into());
    Ok(())
}

/// `MSETEX numkeys key value [key value ...]`, followed by SET options that apply to all keys together.
pub fn msetex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let keys = call.int_at_least(1, 1, "ERR invalid numkeys value")?;
    let end = usize::try_from(keys).ok();
    let end = end.and_then(|keys| keys.checked_mul(2)?.checked_add(2));
    let end = end
        .filter(|&end| end <= call.len())
        .ok_or(CommandError::new("ERR wrong number of key-value pairs"))?;
    let options = Options::read(call, end, For::MSetEx)?;
    let deadline = options.deadline(keyspace, call, "msetex")?;
    let pairs = (2..end).step_by(2);
    check_values(call, pairs.clone())?;
    let mut are_there = pairs
        .clone()
        .map(|at| keyspace.contains(call.arg(at), call.now));
    let may_set =
        !options.has_condition() || are_there.all(|is_there| is_there == options.only_existing);
    for at in pairs.filter(|_| may_set) {
        keyspace.store_str(call.arg(at), call.value(at + 1)?, deadline, call.now);
        say_set(keyspace, call.arg(at), deadline);
    }
    reply.int(may_set.into());
    Ok(())
}

fn check_pairs(call: &Call, command: &str) -> CommandResult {
    match call.len() % 2 {
        1 => Ok(()),
        _ => Err(CommandError::new(format!(
            "ERR wrong number of arguments for '{command}' command"
        ))),
    }
}

/// Validates all values first, so that a damaged one fails the command before any key is set.
fn check_values(call: &Call, mut keys: impl Iterator<Item = usize>) -> CommandResult {
    keys.try_for_each(|at| call.value(at + 1).map(drop))
}

fn set_all(keyspace: &mut Keyspace, call: &Call) -> CommandResult {
    let keys = (1..call.len()).step_by(2);
    check_values(call, keys.clone())?;
    let pairs = keys.map(|at| (call.arg(at), at + 1));
    keyspace.write_each(pairs, |keyspace, key, at| {
        if let Ok(value) = call.value(at) {
            keyspace.store_str(key, value, Deadline::None, call.now);
            keyspace.notify(STRING, "set", key);
        }
    });
    Ok(())
}
