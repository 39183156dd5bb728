//! DEBUG: subcommands for test suites. Disabled unless `enable-debug-command` allows it.

mod digest;
mod object;
mod protocol;
mod table;

pub use table::DEBUG;

use std::time::Duration;

use ringfort_protocol::Reply;
use ringfort_settings::glob;
use ringfort_settings::parse_bytes;

use super::super::{Call, CommandError, CommandResult, Host, Session};
use crate::framework::host::Pending;

/// A sleep of more than a day must be a mistake in the unit.
const SLEEP_SECONDS_MAX: f64 = 86_400.0;

/// As in Redis, an invalid number counts as 0.
fn sleep(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let seconds = std::str::from_utf8(call.arg(2))
        .ok()
        .and_then(|text| text.parse::<f64>().ok())
        .filter(|seconds| seconds.is_finite())
        .unwrap_or(0.0);
    host.sleep(Duration::from_secs_f64(
        seconds.clamp(0.0, SLEEP_SECONDS_MAX),
    ));
    reply.ok();
    Ok(())
}

fn panic(_: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    panic!("DEBUG PANIC was called");
}

fn set_active_expire(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    host.set_active_expire(call.int(2).unwrap_or(0) != 0);
    reply.ok();
    Ok(())
}

fn shortcut(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    if !host.set_shortcut(call.arg(2), call.int(3)? != 0) {
        return Err(CommandError::new("ERR no such shortcut"));
    }
    reply.ok();
    Ok(())
}

fn change_repl_id(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    host.change_replication_id();
    reply.ok();
    Ok(())
}

/// NOSAVE cannot discard unsaved changes as it does in Redis: the log and the snapshot together hold all data.
fn reload(session: &mut Session, _: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let known = |at: usize| {
        ["MERGE", "NOFLUSH", "NOSAVE"]
            .iter()
            .any(|word| call.is_word(at, word))
    };
    if !(2..call.len()).all(known) {
        return Err(CommandError::new(
            "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
        ));
    }
    session.pending = Some(Pending::Reload);
    Ok(())
}

fn error(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.error(&String::from_utf8_lossy(call.arg(2)));
    Ok(())
}

fn log(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    tracing::warn!(message = %String::from_utf8_lossy(call.arg(2)).escape_debug(), "DEBUG LOG");
    reply.ok();
    Ok(())
}

fn quicklist_packed_threshold(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let bytes = std::str::from_utf8(call.arg(2)).ok().and_then(parse_bytes);
    if bytes.is_none_or(|bytes| bytes > i64::from(u32::MAX)) {
        return Err(CommandError::new(
            "ERR argument must be a memory value bigger than 1 and smaller than 4gb",
        ));
    }
    reply.ok();
    Ok(())
}

fn stringmatch_len(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.int(i64::from(glob::matches(call.arg(2), call.arg(3))));
    Ok(())
}
