//! COMMAND GETKEYS and GETKEYSANDFLAGS.

use ringfort_protocol::Reply;

use super::super::super::{
    for_each_key, Call, CommandError, CommandNames, CommandResult, Host, Registered,
};
use crate::framework::registry::flags_in_call;
use crate::framework::spec::{Flags, KeyFlags};
use ringfort_protocol::Args;

pub fn getkeys(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let (inner, keys) = keys(host, call)?;
    reply.array(keys.len());
    keys.iter().for_each(|(at, _)| reply.bulk(inner.at(*at)));
    Ok(())
}

pub fn getkeysandflags(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let (inner, keys) = keys(host, call)?;
    reply.array(keys.len());
    for (at, flags) in keys {
        reply.array(2);
        reply.bulk(inner.at(at));
        let names = flags_in_call(&inner, flags).names();
        reply.set(names.len());
        names.iter().for_each(|name| reply.simple(name));
    }
    Ok(())
}

/// The queried command and its keys.
fn keys<'a>(
    host: &dyn Host,
    call: &Call<'a>,
) -> Result<(Args<'a>, Vec<(usize, KeyFlags)>), CommandError> {
    let inner = call.args.tail().tail();
    let found = find(host, &inner).ok_or(CommandError::new("ERR Invalid command specified"))?;
    let command = found.command;
    // Shard channels have slots, but are not keys.
    let mut specs = command.keys.iter();
    if specs.all(|spec| spec.flags.has(KeyFlags::NOT_KEY)) {
        return Err(CommandError::new("ERR The command has no key arguments"));
    }
    if !command.arity.allows(inner.len()) {
        return Err(CommandError::new(
            "ERR Invalid number of arguments specified for command",
        ));
    }
    let mut keys = Vec::new();
    let counts_hold = for_each_key(command, &inner, |at, flags| keys.push((at, flags)));
    if command.flags.has(Flags::NO_MANDATORY_KEYS) && !counts_hold {
        keys.clear();
    } else if keys.is_empty() || !counts_hold {
        return Err(CommandError::new(
            "ERR Invalid arguments specified for command",
        ));
    }
    Ok((inner, keys))
}

/// The command, or the subcommand if its container is named with one.
fn find(host: &dyn Host, args: &Args) -> Option<&'static Registered> {
    let found = CommandNames::here(host).find(args.get(0)?)?;
    if found.subcommands.is_empty() {
        return Some(found);
    }
    let name = args.get(1)?;
    let mut subcommands = found.subcommands.iter();
    subcommands
        .find(|sub| sub.command.name.as_bytes().eq_ignore_ascii_case(name))
        .copied()
}
