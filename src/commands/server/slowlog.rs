//! The subcommands of SLOWLOG, and of Valkey's COMMANDLOG, whose `slow` log is the same.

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
        4.. if call.is_word(0, "SLOWLOG") => {
            return Err(CommandError::new(subcommand_syntax(&call.args)))
        }
        _ => call.int_at_least(2, -1, "ERR count should be greater than or equal to -1")?,
    };
    check_log_type(call, 3)?;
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

pub fn len(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    check_log_type(call, 2)?;
    reply.int(slowlog(host).len() as i64);
    Ok(())
}

pub fn reset(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    check_log_type(call, 2)?;
    slowlog(host).reset();
    reply.ok();
    Ok(())
}

/// COMMANDLOG names a log at `at`. An empty list for one that is not kept would claim that there were no such commands.
fn check_log_type(call: &Call, at: usize) -> CommandResult {
    if at >= call.len() || call.is_word(at, "SLOW") {
        return Ok(());
    }
    Err(CommandError::new(
        match call.is_word(at, "LARGE-REQUEST") || call.is_word(at, "LARGE-REPLY") {
            true => "ERR COMMANDLOG of large requests and replies is not supported: only the slow log is kept",
            false => "ERR type should be one of the following: slow, large-request, large-reply",
        },
    ))
}
