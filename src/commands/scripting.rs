//! Lua scripts and functions: EVAL, FCALL and their variants, SCRIPT and FUNCTION.
//!
//! A script is one command in the log. Any replica must be able to run it, with the entry's timestamp and random seed, so
//! the log must contain its code. Before it passes a call on, the node replaces an EVALSHA's digest with the script
//! (from [`Scripts`]), and appends the library's code to an FCALL's function name (from [`Functions`]). The leader omits
//! code that its group has stored, and sends its followers the script's [`effects`].

pub mod busy;
pub(crate) mod callee;
pub mod effects;
mod eval;
mod fcall;
mod finding;
pub mod flushes;
mod functions;
mod key_predictor;
mod listing;
mod lua;
mod own_keys;
mod script;
mod speculative_run;
mod stored_code;
pub mod supervised;
mod table;
pub(crate) mod terms;
mod texts;
pub(crate) mod wanted_keys;

pub use crate::scripting::callee::as_asked;
pub use crate::scripting::wanted_keys::WANTS;
pub use crate::state::functions::{Functions, Mentions};
pub use crate::state::orders::ScriptTask;
pub use crate::state::script_callers::{ScriptCaller, ScriptClient};
pub use crate::state::scripts::{parse_sha, ScriptBatch, ScriptOrigin, Scripts, Sha};
pub use eval::{keep_script, PreparedEval, WhenFull};
pub(crate) use finding::misses;
pub use finding::{is_hindered, while_assuming, while_confined, while_finding, Hindrances};
pub use functions::{LibraryChange, COMMANDS as FUNCTIONS};
pub use key_predictor::{take_key_samples, ElementAt, KeyPredictor, KeySample};
pub use listing::{
    is_stand_in, locked_listings, wanted_names, with_keys, CursorBlock, WantedNames,
};
pub(crate) use lua::{forget_own_subscriptions, note_own_subscription};
pub use lua::{
    keep_published, lua_bytes, published_count, sha1_hex, take_published, take_published_after,
    Borrower, Loan, Said, PUT_OFF,
};
pub use own_keys::is_confined_to_its_keys;
pub use script::{missing_script, write_existing, write_text};
pub use speculative_run::{
    as_a_whole, try_out, SpeculationData, SpeculationOutcome, SpeculativeRun,
};
pub use stored_code::{code_args, script_digest, with_code, with_script, CalledCode};
pub use table::COMMANDS;
pub use terms::{
    ClusterPort, Terms, FOUND_KEYS_MAX, FOUND_RUNS_MAX, FOUND_VALUES_MAX, INSTRUCTIONS_DEFAULT,
};
pub use texts::{with_texts, ScriptText};
pub use wanted_keys::WantedKeys;

use crate::state::shebang;
use ringfort_protocol::{Args, OwnedArgs};

use crate::state::shebang::ScriptFlags;

use super::{CommandError, Registered};

/// Whether a script that works on copies was deferred, and so runs on a background thread.
pub fn was_put_off(args: &Args) -> bool {
    Terms::on_copies(args).is_some_and(|terms| !terms.may_be_put_off)
}

/// Resolves the code that a call runs, before the node routes it. With `keeps`, a new script is added to the node's cache.
///
/// # Errors
/// If the call is invalid, or its script or function is unknown or does not compile.
pub fn prepare(
    command: &'static Registered,
    args: &Args,
    (scripts, functions): (&Scripts, &Functions),
    keeps: bool,
) -> Result<PreparedEval, CommandError> {
    match command.command.name.starts_with("FCALL") {
        true => fcall::prepare(command, args, functions),
        false => eval::prepare(command, args, scripts, keeps),
    }
}

/// The flags that a call's script or function declares; empty if it is unknown.
fn flags_of(
    command: &Registered,
    args: &Args,
    (scripts, functions): (&Scripts, &Functions),
) -> ScriptFlags {
    let name = command.command.name;
    if name.contains("FCALL") {
        // In a routed call, the library's code follows the function name.
        let named =
            callee::Callee::read(args.at(1)).map_or(args.at(1), |callee| callee.name.as_bytes());
        let found = functions.find(named);
        return found.map_or(ScriptFlags::default(), |(function, _)| function.flags);
    }
    let known = name.starts_with("EVALSHA").then(|| scripts.get(args.at(1)));
    let body = match &known {
        Some(known) => known.as_deref().unwrap_or_default(),
        None => args.at(1),
    };
    shebang::parse(body).map_or(ScriptFlags::default(), |(flags, _)| flags)
}

/// Whether a call is read-only, either by its command or by the `no-writes` flag.
pub fn only_reads(command: &Registered, args: &Args, known: (&Scripts, &Functions)) -> bool {
    !command.is_write || flags_of(command, args, known).has(ScriptFlags::NO_WRITES)
}

/// How a call is handled when memory is full.
pub fn when_full(command: &Registered, args: &Args, known: (&Scripts, &Functions)) -> WhenFull {
    match command.is_write {
        true => WhenFull::of(flags_of(command, args, known)),
        false => WhenFull::Runs,
    }
}

/// The arguments of a script that was submitted while memory was full. The entry records this, because all replicas
/// must refuse the same commands.
pub fn carefully(args: &Args) -> OwnedArgs {
    match args.at(0) {
        b"RF.EVAL" => Terms::changed(args, |terms| terms.is_full = true),
        _ => OwnedArgs::new([&b"RF.EVAL.FULL"[..]].into_iter().chain(args.from(1))),
    }
}

/// The arguments of a script that was submitted while these databases were at their quotas ([`Terms::full_databases`]).
pub fn within_quotas<'a>(args: &Args<'a>, databases: &'a [u8]) -> OwnedArgs {
    let name: &[u8] = match args.at(0) {
        b"RF.EVAL" | b"RF.FCALL" => {
            return Terms::changed(args, |terms| terms.full_databases = Some(databases));
        }
        name if callee::is_function(name) => b"RF.FCALL",
        _ => b"RF.EVAL",
    };
    let terms = Terms {
        full_databases: Some(databases),
        ..Terms::of(crate::Call::SEMANTICS_NEWEST)
    };
    let terms = terms.encode();
    OwnedArgs::new([name].into_iter().chain(args.from(1)).chain([&terms[..]]))
}
