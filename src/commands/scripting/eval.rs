//! EVAL and its variants: resolves a call to its script and runs it.

use crate::{Call, CommandError, CommandResult, Registered};
use ringfort_cluster::Old;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::Databases;

use super::lua::{self, Data, RunningScript};
use super::terms::Terms;
use super::texts::{self, ScriptText};
use crate::scripting::callee::is_function;
use crate::state::functions::Mentions;
use crate::state::scripts::{ScriptOrigin, Scripts, Sha};
use crate::state::shebang::ScriptFlags;

const NOSCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// The call's key count, checked against its arguments. `no_number` is the error if it is not an integer.
pub fn key_count(args: &Args, no_number: CommandError) -> Result<usize, CommandError> {
    let count = ringfort_store::canonical_int(args.at(2)).ok_or(no_number)?;
    if count > args.len() as i64 - 3 {
        return Err(CommandError::new(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    usize::try_from(count).map_err(|_| CommandError::new("ERR Number of keys can't be negative"))
}

/// How a script is handled when memory is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    Runs,
    /// Its commands that may allocate memory are refused, unless it has already written.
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

/// A call that is ready to be routed to its data.
pub struct PreparedEval {
    /// Whether the command that runs may write.
    pub is_write: bool,
    /// The command that runs, if it differs from the call: it has the script's text or the library's
    /// code, terms, or the name of the read-only variant.
    pub args: Option<OwnedArgs>,
    pub when_full: WhenFull,
    /// Whether it is forbidden on the cluster port.
    pub no_cluster: bool,
    /// Whether it may contain a loop, and so run for a long time.
    pub may_loop: bool,
    /// Whether it uses only the keys that its caller declares.
    pub names_its_keys: bool,
    pub mentions: Mentions,
    /// The node's cache lacks it until [`keep_script`] is called.
    pub is_uncached: bool,
    /// Whether its terms allow deferring it. Its connection must then wait for the reply.
    pub may_be_put_off: bool,
    /// The script's digest; `None` for a function.
    pub sha: Option<Sha>,
    /// The script that the call names by digest. It must replace the digest before the call leaves this thread.
    pub text: Option<ScriptText>,
}

impl PreparedEval {
    /// `command` and `call` are what the client sent, `args` replace them, and `flags` are those that
    /// the script or the function declares.
    ///
    /// # Errors
    /// If a read-only command calls a script that may write.
    pub fn new(
        (command, call): (&Registered, &Args),
        mut args: Option<OwnedArgs>,
        flags: ScriptFlags,
    ) -> Result<Self, CommandError> {
        check_flags(flags, !command.is_write)?;
        let is_read = !command.is_write || flags.has(ScriptFlags::NO_WRITES);
        if is_read && command.is_write {
            // A script with the `no-writes` flag needs no log entry.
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
            mentions: Mentions::default(),
            is_uncached: false,
            may_be_put_off: false,
            sha: None,
            text: None,
        })
    }
}

impl PreparedEval {
    /// Makes it a call of the read-only variant, as on a replica. `command` and `call` are what the client sent.
    ///
    /// # Errors
    /// If the script has declared flags, and they allow writes.
    pub fn forbid_writes(&mut self, command: &Registered, call: &Args) -> CommandResult {
        if !self.is_write {
            return Ok(());
        }
        // Only a script without flags is handled like that.
        if self.when_full != WhenFull::RunsCarefully {
            let text = "READONLY Can not run script with write flag on readonly replica";
            return Err(CommandError::new(text));
        }
        self.args = Some(call.renamed(&format!("{}_RO", command.command.name)));
        (self.is_write, self.when_full) = (false, WhenFull::Runs);
        Ok(())
    }

    /// Replaces the digest with the script's text. `args` are those of the call.
    pub fn put_text(&mut self, args: &Args) {
        if let Some(text) = self.text.take() {
            let args = self.args.as_ref().map_or(*args, OwnedArgs::as_args);
            self.args = Some(text.put_into(&args));
        }
    }

    /// Rewrites the call as the internal command that carries `terms`. `args` are its current arguments.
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

/// Resolves and compiles a call's script before the node routes it. With `keeps`, adds it to the node's cache. If the call names
/// it by digest, the caller must still insert the text ([`PreparedEval::put_text`]).
///
/// # Errors
/// If the call is invalid, or its script is unknown or does not compile.
pub fn prepare(
    command: &'static Registered,
    args: &Args,
    scripts: &Scripts,
    keeps: bool,
) -> Result<PreparedEval, CommandError> {
    key_count(args, CommandError::NotAnInteger)?;
    let found = match command.command.name.starts_with("EVALSHA") {
        true => Some(scripts.get(args.at(1)).ok_or(CommandError::new(NOSCRIPT))?),
        false => None,
    };
    let noted = lua::with(|lua| {
        let compiled = match &found {
            Some(found) => lua.compile_kept(found),
            None => lua.compile_new(args.at(1)),
        };
        compiled.map(|it| {
            let epoch = scripts.epoch();
            let is_uncached = !(keeps || lua.is_noted(&it, epoch) || scripts.contains(&it.sha));
            (!is_uncached && lua.note(&it, epoch), is_uncached, it)
        })
    });
    let (is_new, is_uncached, compiled) = noted.map_err(CommandError::new)?;
    if is_new && found.is_none() {
        scripts.insert(compiled.sha, compiled.body.clone(), ScriptOrigin::Run);
    }
    let (may_loop, names_its_keys) = (compiled.may_loop, compiled.names_its_keys);
    let sha = compiled.sha;
    let prepared = PreparedEval::new((command, args), None, compiled.flags)?;
    Ok(PreparedEval {
        may_loop,
        names_its_keys,
        mentions: compiled.mentions,
        is_uncached,
        sha: Some(sha),
        text: found.map(|body| ScriptText { sha, body }),
        ..prepared
    })
}

/// Adds the script of an EVAL to the node's cache, unless it does not compile.
pub fn keep_script(body: &[u8], scripts: &Scripts) {
    if let Ok(compiled) = lua::with(|lua| lua.compile_new(body)) {
        scripts.insert(compiled.sha, compiled.body, ScriptOrigin::Run);
    }
}

/// Read-only commands cannot run a script whose declared flags allow writes.
fn check_flags(flags: ScriptFlags, is_read: bool) -> Result<(), CommandError> {
    if is_read && flags.has(ScriptFlags::DECLARED) && !flags.has(ScriptFlags::NO_WRITES) {
        return Err(CommandError::new(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    Ok(())
}

/// Runs EVAL, or an EVALSHA whose digest has been replaced with the script.
pub fn eval(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    run(
        Data::Write(databases),
        call,
        Terms::of(call.semantics),
        reply,
    )
}

/// Runs an EVAL that was submitted while memory was full.
pub fn eval_full(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let terms = Terms {
        is_full: true,
        ..Terms::of(call.semantics)
    };
    run(Data::Write(databases), call, terms, reply)
}

/// Runs EVAL with explicit terms.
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

/// Runs EVAL_RO with explicit terms.
pub fn eval_ro_on_terms(databases: &Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (call, terms) = Terms::take(call)?;
    run(Data::Read(databases), &call, terms, reply)
}

/// Runs a script. `call` has the form that is stored in the log entry.
pub(super) fn run(data: Data, call: &Call, terms: Terms, reply: &mut Reply) -> CommandResult {
    key_count(&call.args, CommandError::NotAnInteger)?;
    let body = call.arg(1);
    let lent = texts::lent(body);
    // The digest was never resolved to a script.
    if lent.is_none() && texts::digest(body).is_some() && is_by_digest(call) {
        return Err(CommandError::new(NOSCRIPT));
    }
    // A speculative run may be either read-only or not, so check the command name too.
    let only_reads = matches!(data, Data::Read(_)) || call.arg(0).ends_with(b"_RO");
    lua::with(|lua| {
        let compiled = match &lent {
            Some(body) => lua.compile_kept(body),
            None => lua.compile(body),
        };
        let compiled = compiled.map_err(CommandError::new)?;
        if compiled.flags.has(ScriptFlags::ALLOW_KEY_LOCKING)
            && call.has(Old::ShebangHasNoKeyLocking)
        {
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
        let compiled = lua.compile_new(body);
        if let Ok(compiled) = &compiled {
            lua.note(compiled, scripts.epoch());
        }
        compiled
    });
    let compiled = compiled.map_err(CommandError::new)?;
    let is_new = scripts.insert(compiled.sha, compiled.body, ScriptOrigin::Loaded);
    Ok((compiled.sha, is_new))
}
