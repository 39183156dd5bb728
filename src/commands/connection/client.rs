//! The CLIENT subcommands, which act on the calling connection or on others.

use crate::connection::client_line::own_info;
use ringfort_protocol::Reply;
use ringfort_settings::AdminScope;

use super::super::{Call, CommandError, CommandResult, Host, ReplyMode, Session};
use super::client_filter::Filter;
use super::client_line::{line, own_report};
use super::client_scope::OF_OTHER_NODE;
use crate::framework::host::{ClientReport, Pause};
use crate::framework::registry::subcommand_syntax;
use ringfort_store::Timestamp;

pub(super) const NO_SUCH_CLIENT: &str = "ERR No such client";

/// Validates a connection name: printable ASCII without spaces.
pub fn checked_name(name: &[u8]) -> Result<&[u8], CommandError> {
    if is_visible(name) {
        Ok(name)
    } else {
        Err(CommandError::new(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ))
    }
}

fn is_visible(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// ON or OFF.
pub(super) fn on_off(call: &Call, at: usize) -> Result<bool, CommandError> {
    match () {
        () if call.is_word(at, "ON") => Ok(true),
        () if call.is_word(at, "OFF") => Ok(false),
        () => Err(CommandError::Syntax),
    }
}

pub(super) fn id(
    session: &mut Session,
    _: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    reply.int(session.id as i64);
    Ok(())
}

pub(super) fn get_name(
    session: &mut Session,
    _: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    reply.bulk_or_null(Some(session.name.as_slice()).filter(|name| !name.is_empty()));
    Ok(())
}

pub(super) fn set_name(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    session.name = checked_name(call.arg(2))?.to_vec();
    reply.ok();
    Ok(())
}

pub(super) fn set_info(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let name = String::from_utf8_lossy(call.arg(2));
    let field = if call.is_word(2, "LIB-NAME") {
        &mut session.lib_name
    } else if call.is_word(2, "LIB-VER") {
        &mut session.lib_version
    } else {
        return Err(CommandError::new(format!(
            "ERR Unrecognized option '{name}'"
        )));
    };
    if !is_visible(call.arg(3)) {
        return Err(CommandError::new(format!(
            "ERR {name} cannot contain spaces, newlines or special characters."
        )));
    }
    *field = call.arg(3).to_vec();
    reply.ok();
    Ok(())
}

pub(super) fn info(
    session: &mut Session,
    host: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    reply.verbatim("txt", own_info(session, host, "client|info").as_bytes());
    Ok(())
}

pub(super) fn list(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let filter = Filter::parse(call, host)?;
    let mut clients = matching(&filter, session, host, "client|list");
    clients.sort_by_key(|client| client.id);
    let text: String = clients.iter().map(line).collect();
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// The connections that a filter selects. `command` is the running command.
fn matching(
    filter: &Filter,
    session: &Session,
    host: &dyn Host,
    command: &'static str,
) -> Vec<ClientReport> {
    let current = |client: ClientReport| match client.id == session.id {
        true => (!filter.skips_self()).then(|| own_report(client, session, command)),
        false => Some(client),
    };
    let clients = host.clients().into_iter().filter_map(current);
    clients.filter(|it| filter.lets_through(it)).collect()
}

pub(super) fn kill(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let one_by_address = call.len() == 3;
    let filter = Filter::parse(call, host)?;
    let mut killed = 0;
    for client in matching(&filter, session, host, "client|kill") {
        if client.id != session.id {
            killed += i64::from(host.kill_client(client.id));
        } else {
            session.close_after_reply = true;
            killed += 1;
        }
    }
    match (one_by_address, killed) {
        (true, 0) => return Err(CommandError::new(NO_SUCH_CLIENT)),
        (true, _) => reply.ok(),
        (false, _) => reply.int(killed),
    }
    Ok(())
}

pub(super) fn pause(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if call.len() > 4 {
        return Err(CommandError::new(subcommand_syntax(&call.args)));
    }
    let writes_only = match () {
        () if call.len() == 3 || call.is_word(3, "ALL") => false,
        () if call.is_word(3, "WRITE") => true,
        () => {
            return Err(CommandError::new(
                "ERR CLIENT PAUSE mode must be WRITE or ALL",
            ))
        }
    };
    let invalid = CommandError::new("ERR timeout is not an integer or out of range");
    let timeout_ms = call.int(2).map_err(|_| invalid.clone())?;
    let timeout_ms =
        u64::try_from(timeout_ms).map_err(|_| CommandError::new("ERR timeout is negative"))?;
    let until = call.now.0.checked_add(timeout_ms).ok_or(invalid)?;
    host.pause_clients(Pause {
        until: Timestamp(until),
        writes_only,
        covers_cluster: session.id == OF_OTHER_NODE
            || session.admin_scope(host.settings()) == AdminScope::Cluster,
    });
    reply.ok();
    Ok(())
}

pub(super) fn unpause(
    _: &mut Session,
    host: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    host.unpause_clients();
    reply.ok();
    Ok(())
}

pub(super) fn unblock(
    _: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if call.len() > 4 {
        return Err(CommandError::new(subcommand_syntax(&call.args)));
    }
    if call.len() == 4 && !call.is_word(3, "TIMEOUT") && !call.is_word(3, "ERROR") {
        return Err(CommandError::new(
            "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
        ));
    }
    let id = u64::try_from(call.int(2)?).unwrap_or(0);
    let is_unblocked = host.unblock_client(id, call.is_word(3, "ERROR"));
    reply.int(is_unblocked.into());
    Ok(())
}

pub(super) fn reply_mode(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if call.is_word(2, "ON") {
        session.replies = ReplyMode::On;
        reply.ok();
    } else if call.is_word(2, "OFF") {
        session.replies = ReplyMode::Off;
    } else if call.is_word(2, "SKIP") {
        // While replies are off there is nothing to skip.
        if session.replies != ReplyMode::Off {
            session.replies = ReplyMode::SkipNext;
        }
    } else {
        return Err(CommandError::Syntax);
    }
    Ok(())
}

pub(super) fn no_evict(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    session.no_evict = on_off(call, 2)?;
    reply.ok();
    Ok(())
}

pub(super) fn no_touch(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    session.no_touch = on_off(call, 2)?;
    reply.ok();
    Ok(())
}

/// Unknown capabilities are ignored, as in Valkey. Every node takes writes, so no client is ever redirected.
pub(super) fn capa(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    session.handles_redirects |= (2..call.len()).any(|at| call.is_word(at, "REDIRECT"));
    reply.ok();
    Ok(())
}

pub(super) fn import_source(
    _: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if on_off(call, 2)? {
        return Err(CommandError::new(
            "ERR CLIENT IMPORT-SOURCE is not supported: there is no import mode; use ringfort import",
        ));
    }
    reply.ok();
    Ok(())
}
