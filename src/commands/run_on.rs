//! Runs any kind of command on data supplied by the caller: a scratch keyspace, or a group on behalf of a command that
//! runs other commands.

use ringfort_protocol::Reply;
use ringfort_store::Databases;

use crate::events::run_write;
use crate::internal::recording;
use crate::{Call, CommandError, CommandResult, Registered, Run};

/// Runs `command` on the databases of a group, or on a scratch copy of keys.
///
/// # Errors
/// The handler's error, in which case the caller must discard what was written to `reply`. Also fails if the command
/// does not work on keys.
pub fn run_on(
    databases: &mut Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    match command.is_write && recording::applies_to(command) {
        true => recording::run_recorded(databases, command, call, reply, dispatch),
        false => dispatch(databases, command, call, reply),
    }
}

#[inline]
fn dispatch(
    databases: &mut Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    match command.command.run {
        Run::Read(run) => {
            let _scope = databases.limits().read_as_client();
            run(databases.keyspace(call.database), call, reply)
        }
        Run::View(run) => run(databases, call, reply),
        Run::Write(run) => {
            let keyspace = databases.keyspace_mut(call.database);
            run_write((command.command, run), keyspace, call, reply)
        }
        Run::Databases(run) => run(databases, call, reply),
        _ => Err(CommandError::new(format!(
            "ERR '{}' does not work on keys",
            command.full_name
        ))),
    }
}
