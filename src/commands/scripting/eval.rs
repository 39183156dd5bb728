//! EVAL and its kin: from the arguments of a call to the script that runs.

use crate::{Call, CommandError, CommandResult, Registered};
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::Databases;

use super::cache::{ScriptOrigin, Scripts, Sha};
use super::fcall::is_function;
use super::lua::{self, Compiled, Data, RunningScript};
use super::shebang::ScriptFlags;
use super::terms::Terms;
use super::texts::{self, ScriptText};

const NOSCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// How many keys a call names, checked against its arguments. `no_number` is the error where that is none.
pub fn key_count(args: &Args, no_number: CommandError) -> Result<usize, CommandError> {
    let count = ringfort_store::canonical_int(args.at(2)).ok_or(no_number)?;
    if count > args.len() as i64 - 3 {
        return Err(CommandError::new(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    usize::try_from(count).map_err(|_| CommandError::new("ERR Number of keys can't be negative"))
}

/// What becomes of a script while memory is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    Runs,
    /// Its commands that would need memory are refused, until one has written.
    RunsCarefully,
    Refused,
}

impl WhenFull {
    /// `flags` are those of a script that may write.
    pub(super) fn of(flags: ScriptFlags) -> Self {
        match flags.has(ScriptFlags::DECLARED) {
            _ if flags.has(ScriptFlags::NO_WRITES) || flags.has(ScriptFlags::ALLOW_OOM) => {
                WhenFull::Runs
            }
            true => WhenFull::Refused,
            false => WhenFull::RunsCarefully,
        }
    }
}

/// A call that can go to its data.
pub struct PreparedEval {
    /// Whether the command that runs may write.
    pub is_write: bool,
    /// The command that runs, if it differs from the call: it has the script's text or the library's
    /// code, terms, or the name of the read-only variant.
    pub args: Option<OwnedArgs>,
    pub when_full: WhenFull,
    /// It must not run on the cluster port.
    pub no_cluster: bool,
    /// It may take long.
    pub may_loop: bool,
    /// It uses no keys but those that its caller names.
    pub names_its_keys: bool,
    /// Its terms say so: its client has to wait for the reply.
    pub may_be_put_off: bool,
    /// The digest of a script; none of a function.
    pub sha: Option<Sha>,
    /// The script that the call names by its digest. It has to come into its place before the call leaves this thread.
    pub text: Option<ScriptText>,
}

impl PreparedEval {
    /// `command` and `call` are what the client sent, `args` replace them, and `flags` are those that
    /// the script or the function declares.
    ///
    /// # Errors
    /// One that may write cannot be run by a command that only reads.
    pub fn new(
        (command, call): (&Registered, &Args),
        mut args: Option<OwnedArgs>,
        flags: ScriptFlags,
    ) -> Result<Self, CommandError> {
        check_flags(flags, !command.is_write)?;
        let is_read = !command.is_write || flags.has(ScriptFlags::NO_WRITES);
        if is_read && command.is_write {
            // A script that promises to write nothing needs no log entry.
            let call = args.as_ref().map_or(*call, OwnedArgs::as_args);
            args = Some(call.renamed(&format!("{}_RO", command.command.name)));
        }
        Ok(Self {
            is_write: !is_read,
            args,
            when_full: match is_read {
                true => WhenFull::Runs,
                false => WhenFull::of(flags),
            },
            no_cluster: flags.has(ScriptFlags::NO_CLUSTER),
            may_loop: true,
            names_its_keys: true,
            may_be_put_off: false,
            sha: None,
            text: None,
        })
    }
}

impl PreparedEval {
    /// Puts the script in the place of its digest. `args` are those of the call.
    pub fn put_text(&mut self, args: &Args) {
        if let Some(text) = self.text.take() {
            let args = self.args.as_ref().map_or(*args, OwnedArgs::as_args);
            self.args = Some(text.put_into(&args));
        }
    }

    /// Has it run on terms of its own. `args` are those that it has so far.
    pub fn lay_down(&mut self, terms: Terms, args: &Args) {
        let name: &[u8] = match (is_function(args.at(0)), self.is_write) {
            (true, true) => b"RF.FCALL",
            (true, false) => b"RF.FCALL_RO",
            (false, true) => b"RF.EVAL",
            (false, false) => b"RF.EVAL_RO",
        };
        let terms = terms.encode();
        let bytes = name.len() + args.payload_bytes() + terms.len();
        let mut whole = OwnedArgs::with_capacity(args.len() + 1, bytes);
        whole.extend([name].into_iter().chain(args.from(1)).chain([&terms[..]]));
        self.args = Some(whole);
    }
}

/// Finds and compiles the script of a call, before the node brings it to its data. Makes it known to the node. One that the call names by its digest is still to be
/// put there ([`PreparedEval::put_text`]).
///
/// # Errors
/// The call is wrong, or its script is not known or no script.
pub fn prepare(
    command: &'static Registered,
    args: &Args,
    scripts: &Scripts,
) -> Result<PreparedEval, CommandError> {
    key_count(args, CommandError::NotAnInteger)?;
    let found = match command.command.name.starts_with("EVALSHA") {
        true => Some(scripts.get(args.at(1)).ok_or(CommandError::new(NOSCRIPT))?),
        false => None,
    };
    let noted = lua::with(|lua| {
        let compiled = match &found {
            Some(found) => lua.compile_kept(found),
            None => lua.compile(args.at(1)),
        };
        compiled.map(|compiled| (lua.note(&compiled, scripts.epoch()), compiled))
    });
    let (is_new, compiled) = noted.map_err(CommandError::new)?;
    if is_new && found.is_none() {
        scripts.insert(compiled.sha, compiled.body.clone(), ScriptOrigin::Run);
    }
    let (may_loop, names_its_keys) = (compiled.may_loop, compiled.names_its_keys);
    let sha = compiled.sha;
    let prepared = PreparedEval::new((command, args), None, compiled.flags)?;
    Ok(PreparedEval {
        may_loop,
        names_its_keys,
        sha: Some(sha),
        text: found.map(|body| ScriptText { sha, body }),
        ..prepared
    })
}

/// The script that a call names, as this thread has it compiled. None for a function, and where the node does not know it or it is none.
pub fn find_script(command: &Registered, args: &Args, scripts: &Scripts) -> Option<Compiled> {
    let found = match command.command.name {
        "EVAL" | "EVAL_RO" => None,
        "EVALSHA" | "EVALSHA_RO" => Some(scripts.get(args.get(1)?)?),
        _ => return None,
    };
    let body = args.get(1)?;
    let compiled = lua::with(|lua| match &found {
        Some(found) => lua.compile_kept(found),
        None => lua.compile(body),
    });
    compiled.ok()
}

/// A script that says of itself that it may write cannot be run by the commands that only read.
fn check_flags(flags: ScriptFlags, is_read: bool) -> Result<(), CommandError> {
    if is_read && flags.has(ScriptFlags::DECLARED) && !flags.has(ScriptFlags::NO_WRITES) {
        return Err(CommandError::new(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    Ok(())
}

/// Runs EVAL, and EVALSHA with the script in the place of its digest.
pub fn eval(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    run(
        Data::Write(databases),
        call,
        Terms::of(call.semantics),
        reply,
    )
}

/// Runs EVAL where memory was full when it was asked.
pub fn eval_full(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let terms = Terms {
        is_full: true,
        ..Terms::of(call.semantics)
    };
    run(Data::Write(databases), call, terms, reply)
}

/// Runs EVAL on terms of its own.
pub fn eval_on_terms(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (call, terms) = Terms::take(call)?;
    run(Data::Write(databases), &call, terms, reply)
}

/// Runs EVAL_RO and EVALSHA_RO.
pub fn eval_ro(databases: &Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    run(
        Data::Read(databases),
        call,
        Terms::of(call.semantics),
        reply,
    )
}

/// Runs EVAL_RO on terms of its own.
pub fn eval_ro_on_terms(databases: &Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (call, terms) = Terms::take(call)?;
    run(Data::Read(databases), &call, terms, reply)
}

/// Runs a script. `call` names it as its entry does.
pub(super) fn run(data: Data, call: &Call, terms: Terms, reply: &mut Reply) -> CommandResult {
    key_count(&call.args, CommandError::NotAnInteger)?;
    let body = call.arg(1);
    let lent = texts::lent(body);
    // One that nobody has looked up.
    if lent.is_none() && texts::digest(body).is_some() && is_by_digest(call) {
        return Err(CommandError::new(NOSCRIPT));
    }
    // What runs beside its shard may be of either kind.
    let only_reads = matches!(data, Data::Read(_)) || call.arg(0).ends_with(b"_RO");
    lua::with(|lua| {
        let compiled = match &lent {
            Some(body) => lua.compile_kept(body),
            None => lua.compile(body),
        };
        let compiled = compiled.map_err(CommandError::new)?;
        if compiled.flags.has(ScriptFlags::ALLOW_KEY_LOCKING) && !call.has_semantics_6() {
            // What replicas of older versions answer.
            let text = "ERR Unexpected flag in script shebang: allow-key-locking";
            return Err(CommandError::new(text));
        }
        check_flags(compiled.flags, only_reads)?;
        let mut running = RunningScript::new(data, call, terms);
        running.is_read_only = only_reads || compiled.flags.has(ScriptFlags::NO_WRITES);
        lua.run(&compiled, running, reply);
        Ok(())
    })
}

fn is_by_digest(call: &Call) -> bool {
    let name = call.arg(0).get(..7);
    name.is_some_and(|name| name.eq_ignore_ascii_case(b"evalsha"))
}

/// SCRIPT LOAD: compiles and caches a script. Returns its digest, and whether it is newly loaded.
pub fn load(body: &[u8], scripts: &Scripts) -> Result<(Sha, bool), CommandError> {
    let compiled = lua::with(|lua| {
        let compiled = lua.compile(body);
        if let Ok(compiled) = &compiled {
            lua.note(compiled, scripts.epoch());
        }
        compiled
    });
    let compiled = compiled.map_err(CommandError::new)?;
    let is_new = scripts.insert(compiled.sha, compiled.body, ScriptOrigin::Loaded);
    Ok((compiled.sha, is_new))
}
