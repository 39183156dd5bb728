//! Decides whether a script may call a command: by its flags, the caller's permissions, the memory limits and its keys.

use super::key_checks::check_keys;
use super::limits::Excess;
use super::own_slots;
use super::running::{Data, RunningScript};
use crate::acl::User;
use crate::cluster::{port, SlotList};
use crate::framework::patterns::{self, PATTERNS_LIMITED_SINCE};
use crate::gate::patterns_refusal;
use crate::growth::grown_database;
use crate::scripting::lua::running::not_allowed;
use crate::scripting::ScriptCaller;
use crate::tally::{self, ScriptDenial};
use crate::{Call, CommandError, Flags, Registered};
use ringfort_cluster::Old;

pub fn may_run(
    running: &mut RunningScript,
    command: &'static Registered,
    call: &Call,
) -> Result<(), CommandError> {
    let flags = command.command.flags;
    if flags.has(Flags::NOSCRIPT) {
        return Err(not_allowed());
    }
    if let Some(user) = &running.user {
        check_rights(user, running.caller.as_deref(), command, call)?;
    }
    if call.semantics >= PATTERNS_LIMITED_SINCE {
        patterns::refusal(command, &call.args).map_or(Ok(()), Err)?;
    }
    let writes = command.is_write || flags.has(Flags::WRITE);
    if running.is_read_only && writes {
        return Err(match running.is_on_replica {
            true => CommandError::new(port::READ_ONLY),
            false => read_only(),
        });
    }
    // Do not stop a script that has begun to write: a job popped from one list would never reach the other.
    let is_bound = !running.has_written || call.has(Old::FullScriptsStopHalfway);
    let is_over_quota = !running.full_databases.is_empty()
        && grown_database(command, &call.args, call.database)
            .is_some_and(|it| running.full_databases.contains(&it));
    if is_bound && (running.is_out_of_memory && flags.has(Flags::DENYOOM) || is_over_quota) {
        return Err(CommandError::new(
            "OOM command not allowed when used memory > 'maxmemory'.",
        ));
    }
    if command.runs_on_groups {
        if let Some(slots) = &running.slots {
            own_slots::check(SlotList(slots), command, call)?;
        }
        if !own_slots::covers(running, command) {
            check_keys(running, command, call)?;
        }
        if command.command.may_leave_database(&call.args) && running.data.databases().is_subset() {
            return Err(running.want_other_databases());
        }
    }
    if writes && matches!(running.data, Data::Lent(_)) {
        // A speculative run ends at the first write.
        running.excess = Some(Excess::Tried);
        return Err(not_allowed());
    }
    if writes {
        running.writes();
    }
    Ok(())
}

/// A script has the permissions of its caller.
fn check_rights(
    user: &User,
    caller: Option<&[u8]>,
    command: &'static Registered,
    call: &Call,
) -> Result<(), CommandError> {
    if let Err(denied) = user.check(command, &call.args, call.database) {
        tally::denied(ScriptDenial {
            what: denied.what,
            object: denied.object(command, &call.args).into_owned(),
            user: user.name().to_vec(),
            client: caller.and_then(ScriptCaller::decode).map(|it| it.client),
        });
        let reason = denied.reason(user, command);
        let text = format!("ERR ACL failure in script: {reason}");
        return Err(CommandError::new(text));
    }
    patterns_refusal(user, command, &call.args, call.database).map_or(Ok(()), Err)
}

pub fn read_only() -> CommandError {
    CommandError::new("ERR Write commands are not allowed from read-only scripts.")
}
