//! SCRIPT: manages the script cache and kills long-running scripts.

use crate::state::orders::ScriptTask;
use crate::{Call, CommandError, CommandResult, Host, Pending, Registered, Session};
use ringfort_protocol::{Args, OwnedArgs, Reply};

use super::{busy, eval};
use crate::state::scripts::{parse_sha, Scripts, Sha};

pub fn load(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let (sha, is_new) = eval::load(call.arg(2), host.scripts())?;
    match is_new && host.shares_scripts() {
        true => session.pending = Some(Pending::Scripts(ScriptTask::Share(sha))),
        false => reply.bulk(&sha),
    }
    Ok(())
}

pub fn exists(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let mut digests = call.args.from(2).filter_map(parse_sha);
    if digests.any(|sha| !host.scripts().contains(&sha)) && host.shares_scripts() {
        let task = ScriptTask::Exists(OwnedArgs::copy_of(&call.args));
        session.pending = Some(Pending::Scripts(task));
    } else {
        write_existing(host.scripts(), &call.args, reply);
    }
    Ok(())
}

/// Writes the reply to SCRIPT EXISTS from this node's cache.
pub fn write_existing(scripts: &Scripts, args: &Args, reply: &mut Reply) {
    reply.array(args.len() - 2);
    for sha in args.from(2).map(parse_sha) {
        reply.int(sha.is_some_and(|sha| scripts.contains(&sha)).into());
    }
}

pub fn show(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    match parse_sha(call.arg(2)) {
        Some(sha) if !host.scripts().contains(&sha) && host.shares_scripts() => {
            session.pending = Some(Pending::Scripts(ScriptTask::Show(sha)));
        }
        _ => write_text(host.scripts(), call.arg(2), reply),
    }
    Ok(())
}

/// Writes the reply to SCRIPT SHOW from this node's cache.
pub fn write_text(scripts: &Scripts, sha: &[u8], reply: &mut Reply) {
    match scripts.get(sha) {
        Some(text) => reply.bulk(&text),
        None => reply.error("NOSCRIPT No matching script."),
    }
}

/// The digest in a call of EVALSHA or EVALSHA_RO, if this node does not have its script.
pub fn missing_script(command: &Registered, args: &Args, scripts: &Scripts) -> Option<Sha> {
    let is_by_digest = command.command.name.starts_with("EVALSHA");
    let sha = parse_sha(args.get(1).filter(|_| is_by_digest)?)?;
    (!scripts.contains(&sha)).then_some(sha)
}

pub fn flush(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let is_known =
        call.len() == 2 || call.len() == 3 && (call.is_word(2, "SYNC") || call.is_word(2, "ASYNC"));
    if !is_known {
        return Err(CommandError::new(
            "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
        ));
    }
    if host.shares_scripts() {
        session.pending = Some(Pending::Scripts(ScriptTask::Flush));
    } else {
        host.scripts().flush();
        reply.ok();
    }
    Ok(())
}

/// SCRIPT KILL and FUNCTION KILL. If nothing is running here, the node asks the other nodes.
pub fn kill(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let functions = call.is_word(0, "FUNCTION");
    busy::kill(functions).map_err(CommandError::new)?;
    reply.ok();
    Ok(())
}

pub fn debug(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.is_word(2, "NO") {
        reply.ok();
        return Ok(());
    }
    Err(CommandError::new(
        match call.is_word(2, "YES") || call.is_word(2, "SYNC") {
            true => "ERR scripts cannot be debugged here: they run on all replicas; use a redis-server for that",
            false => "ERR Use SCRIPT DEBUG YES/SYNC/NO",
        },
    ))
}
