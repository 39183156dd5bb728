//! Code that a group stores (RF.CODE), so that a call in its log needs only the digest. A logged call of a function then
//! has a [`Callee`] without code. That of a script has a newline and the digest, which is not valid Lua, in place of its text.

use crate::scripting::callee::with_callee;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::Databases;

use super::lua;
use crate::scripting::callee::{is_function, Callee};
use crate::state::scripts::Sha;
use crate::{Call, CommandResult};

/// A shorter script is no longer than the rest of its call, and a longer one would displace all others.
const STORED_SCRIPT_BYTES: std::ops::Range<usize> = 128..1 << 20;
/// The option of RF.CODE that clears the stored code. Released versions log this spelling.
const CLEAR_OPTION: &str = "ANEW";

/// The code that a call carries, and that its group could store.
pub struct CalledCode<'a> {
    /// Empty for a script.
    function: &'a str,
    pub digest: Sha,
    pub code: &'a [u8],
}

impl<'a> CalledCode<'a> {
    /// `args` are a prepared call of a script or a function, which is to be logged under `semantics`.
    pub fn of(args: &Args<'a>) -> Option<Self> {
        let (function, digest, code) = match args.at(1) {
            named if is_function(args.at(0)) => {
                let callee = Callee::read(named).filter(|it| !it.code.is_empty())?;
                (callee.name, callee.digest.try_into().ok()?, callee.code)
            }
            text if STORED_SCRIPT_BYTES.contains(&text.len()) => {
                ("", lua::with(|lua| lua.compile(text)).ok()?.sha, text)
            }
            _ => return None,
        };
        Some(Self {
            function,
            digest,
            code,
        })
    }

    pub fn is_script(&self) -> bool {
        self.function.is_empty()
    }

    /// The call without the code.
    pub fn omit_from(&self, args: &Args) -> OwnedArgs {
        let (name, digest, code) = (self.function, &self.digest[..], &[][..]);
        with_callee(args, &Callee { name, digest, code }.write())
    }
}

/// The digest by which a logged call names a stored script.
pub fn script_digest<'a>(args: &Args<'a>) -> Option<&'a Sha> {
    args.get(1)?.strip_prefix(b"\n")?.try_into().ok()
}

/// A logged call with the text of the stored script that it names.
pub fn with_script(args: &Args, databases: &Databases) -> Option<OwnedArgs> {
    Some(with_callee(args, databases.code(script_digest(args)?)?))
}

/// A logged call of a script or a function with its code restored, if it lacks code that the group has.
pub fn with_code(args: &Args, databases: &Databases) -> Option<OwnedArgs> {
    if !is_function(args.at(0)) {
        return with_script(args, databases);
    }
    let callee = Callee::read(args.get(1)?).filter(|it| it.code.is_empty())?;
    let code = databases.code(callee.digest)?;
    Some(with_callee(args, &Callee { code, ..callee }.write()))
}

/// RF.CODE: stores code in the group under its digest. With [`CLEAR_OPTION`], drops all other stored code first.
pub fn keep_code(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.is_word(3, CLEAR_OPTION) {
        databases.drop_codes();
    }
    databases.put_code(call.arg(1), call.arg(2));
    reply.ok();
    Ok(())
}

/// The arguments of RF.CODE.
pub fn code_args(called: &CalledCode, must_clear: bool) -> OwnedArgs {
    let option = must_clear.then_some(CLEAR_OPTION.as_bytes());
    let words = [&b"RF.CODE"[..], &called.digest, called.code];
    OwnedArgs::new(words.into_iter().chain(option))
}
