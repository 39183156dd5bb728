//! FCALL and its variants. The node appends the library's code to the function name, so that the log entry is
//! self-contained even if the library changes later. The group's leader omits the code if an earlier entry has stored
//! it (RF.CODE).

use crate::{Call, CommandError, CommandResult, Registered};
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::Databases;

use super::eval::{key_count, PreparedEval};
use super::functions::Functions;
use super::lua::{self, Data, RunningScript};
use super::terms::Terms;
use super::texts;

const NOT_FOUND: CommandError = CommandError::Fixed(&"ERR Function not found");

/// A function as a log entry names it: its name, a newline, the digest of its library's code, and the code itself if
/// the group may not have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Callee<'a> {
    pub name: &'a str,
    /// [`DIGEST_BYTES`] bytes long.
    pub digest: &'a [u8],
    pub code: &'a [u8],
}

/// The length of a SHA-1 in hexadecimal digits.
const DIGEST_BYTES: usize = 40;

impl<'a> Callee<'a> {
    /// Parses a call's function argument. `None` for a plain name from a client, which has no newline.
    pub fn read(argument: &'a [u8]) -> Option<Self> {
        let end = memchr::memchr(b'\n', argument)?;
        let name = std::str::from_utf8(&argument[..end]).ok()?;
        let (digest, code) = argument[end + 1..].split_at_checked(DIGEST_BYTES)?;
        Some(Self { name, digest, code })
    }

    pub fn write(self) -> Vec<u8> {
        [self.name.as_bytes(), b"\n", self.digest, self.code].concat()
    }
}

/// Whether a command of this name calls a function.
pub(super) fn is_function(name: &[u8]) -> bool {
    let name = name.strip_prefix(b"RF.").unwrap_or(name);
    name.get(..5)
        .is_some_and(|name| name.eq_ignore_ascii_case(b"fcall"))
}

/// The name of the function that a call names.
pub fn function_of(args: &Args) -> Option<String> {
    let named = args.get(1).filter(|_| is_function(args.at(0)))?;
    let callee = Callee::read(named);
    let name = callee.map_or(named, |callee| callee.name.as_bytes());
    Some(String::from_utf8_lossy(name).into_owned())
}

/// The arguments of a script or function call as the client sent them, for display. `None` if they are unchanged.
pub fn as_asked(args: &Args) -> Option<OwnedArgs> {
    // Loading a library runs code without any call.
    let name = args.get(0)?;
    let (name, args) = match name.strip_prefix(b"RF.") {
        Some(b"EVAL.FULL") => (&b"EVAL"[..], *args),
        // The last argument is the terms, which the node added.
        Some(asked @ (b"EVAL" | b"EVAL_RO" | b"FCALL" | b"FCALL_RO")) => {
            (asked, args.part(0, args.len() - 1)?)
        }
        _ => (name, *args),
    };
    let named = args.get(1)?;
    let callee = match is_function(name) {
        true => Callee::read(named),
        false => None,
    };
    if callee.is_none() && name == args.at(0) {
        return None;
    }
    let named = callee.map_or(named, |callee| callee.name.as_bytes());
    let name: &[u8] = match name {
        b"EVAL" if texts::digest(named).is_some() => b"EVALSHA",
        b"EVAL_RO" if texts::digest(named).is_some() => b"EVALSHA_RO",
        _ => name,
    };
    Some(OwnedArgs::new(
        [name, named].into_iter().chain(args.from(2)),
    ))
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_callee_is_read_as_it_was_written_and_never_from_a_name() {
        let digest = [b'a'; DIGEST_BYTES];
        for code in [&b""[..], b"#!lua name=x\nreturn"] {
            let callee = Callee {
                name: "f",
                digest: &digest,
                code,
            };
            assert_eq!(Callee::read(&callee.write()), Some(callee));
        }
        assert_eq!(Callee::read(b"f"), None);
        assert_eq!(Callee::read(b"f\nabc"), None);
        let callee = format!("f\n{}#!lua", "a".repeat(DIGEST_BYTES));
        let shown = |words: [&str; 3]| as_asked(&OwnedArgs::new(words).as_args());
        let asked = OwnedArgs::new(["FCALL", "f", "0"]);
        assert_eq!(shown(["FCALL", &callee, "0"]), Some(asked));
        assert_eq!(shown(["EVAL", &callee, "0"]), None);
        let own = OwnedArgs::new(["RF.FCALL", &callee, "0", "7 first"]);
        assert_eq!(as_asked(&own.as_args()), shown(["FCALL", &callee, "0"]));
        let own = OwnedArgs::new(["RF.EVAL", "return 1", "0", "7"]);
        let asked = OwnedArgs::new(["EVAL", "return 1", "0"]);
        assert_eq!(as_asked(&own.as_args()), Some(asked));
    }
}
