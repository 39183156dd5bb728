//! FCALL and its variants. The node appends the library's code to the function name, so that the log entry is
//! self-contained even if the library changes later. The group's leader omits the code if an earlier entry has stored
//! it (RF.CODE).

use crate::scripting::callee::Callee;
use crate::{Call, CommandError, CommandResult, Registered};
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::Databases;

use super::eval::{key_count, PreparedEval};
use super::lua::{self, Data, RunningScript};
use super::terms::Terms;
use crate::state::functions::Functions;

const NOT_FOUND: CommandError = CommandError::Fixed(&"ERR Function not found");

fn count_of(args: &Args) -> Result<usize, CommandError> {
    key_count(args, CommandError::new("ERR Bad number of keys provided"))
}

/// Resolves a call's function before the node routes it.
///
/// # Errors
/// If the call is invalid or the function does not exist.
pub fn prepare(
    command: &'static Registered,
    args: &Args,
    functions: &Functions,
) -> Result<PreparedEval, CommandError> {
    let (function, library) = functions.find(args.at(1)).ok_or(NOT_FOUND)?;
    count_of(args)?;
    let callee = Callee {
        name: &function.name,
        digest: &library.digest,
        code: &library.code,
    };
    let callee = callee.write();
    let words = [args.at(0), &callee].into_iter().chain(args.from(2));
    let with_code = Some(OwnedArgs::new(words));
    let prepared = PreparedEval::new((command, args), with_code, function.flags)?;
    Ok(PreparedEval {
        names_its_keys: library.names_its_keys,
        mentions: library.mentions,
        ..prepared
    })
}

/// Runs FCALL.
pub fn fcall(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    run(
        Data::Write(databases),
        call,
        Terms::of(call.semantics),
        reply,
    )
}

/// Runs FCALL with explicit terms.
pub fn fcall_on_terms(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (call, terms) = Terms::take(call)?;
    run(Data::Write(databases), &call, terms, reply)
}

/// Runs FCALL_RO.
pub fn fcall_ro(databases: &Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    run(
        Data::Read(databases),
        call,
        Terms::of(call.semantics),
        reply,
    )
}

/// Runs FCALL_RO with explicit terms.
pub fn fcall_ro_on_terms(databases: &Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (call, terms) = Terms::take(call)?;
    run(Data::Read(databases), &call, terms, reply)
}

/// Runs a function. As [`super::eval::run`].
pub(super) fn run(data: Data, call: &Call, terms: Terms, reply: &mut Reply) -> CommandResult {
    count_of(&call.args)?;
    let callee = Callee::read(call.arg(1)).ok_or(NOT_FOUND)?;
    // A speculative run may be either read-only or not, so check the command name too.
    let only_reads = matches!(data, Data::Read(_)) || call.arg(0).ends_with(b"_RO");
    lua::with(|lua| {
        let code = match callee.code {
            [] => data.databases().code(callee.digest).ok_or(NOT_FOUND)?,
            code => code,
        };
        let library = lua.compile_library(code);
        let library = library.map_err(CommandError::new)?;
        let mut running = RunningScript::new(data, call, terms);
        running.is_read_only = only_reads;
        lua.call(&library, callee.name, running, reply);
        Ok(())
    })
}
