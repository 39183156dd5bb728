//! The SLOWLOG subcommands.

use std::sync::{MutexGuard, PoisonError};

use ringfort_protocol::Reply;

use super::super::slowlog::SlowLog;
use super::super::{Call, CommandError, CommandResult, Host};
use crate::framework::registry::subcommand_syntax;

/// The number of entries that GET returns if no count is given.
const SHOWN_DEFAULT: i64 = 10;

fn slowlog(host: &dyn Host) -> MutexGuard<'_, SlowLog> {
    host.slowlog()
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

pub fn get(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let count = match call.len() {
        2 => SHOWN_DEFAULT,
        3 => call
            .int(2)
            .ok()
            .filter(|count| *count >= -1)
            .ok_or(CommandError::new(
                "ERR count should be greater than or equal to -1",
            ))?,
        _ => return Err(CommandError::new(subcommand_syntax(&call.args))),
    };
    let log = slowlog(host);
    // -1 asks for all.
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(log.len());
    reply.array(count);
    for entry in log.newest().take(count) {
        reply.array(6);
        reply.int(entry.id as i64);
        reply.int(entry.at_seconds as i64);
        reply.int(entry.duration_us as i64);
        reply.array(entry.arguments.len());
        entry
            .arguments
            .iter()
            .for_each(|argument| reply.bulk(argument));
        reply.bulk(entry.client_address.as_bytes());
        reply.bulk(&entry.client_name);
    }
    Ok(())
}

pub fn len(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    reply.int(slowlog(host).len() as i64);
    Ok(())
}

pub fn reset(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    slowlog(host).reset();
    reply.ok();
    Ok(())
}
