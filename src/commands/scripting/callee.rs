//! Names the code that a call of a script or function runs, in the forms that its first argument has on its way to the log.

use super::texts;
use ringfort_protocol::{Args, OwnedArgs};

/// A function as a log entry names it: its name, a newline, the digest of its library's code, and the code itself if
/// the group may not have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Callee<'a> {
    pub name: &'a str,
    /// [`DIGEST_BYTES`] bytes long.
    pub digest: &'a [u8],
    pub code: &'a [u8],
}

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
pub(crate) fn is_function(name: &[u8]) -> bool {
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

/// A call with another argument in place of its script or function.
pub(crate) fn with_callee(args: &Args, callee: &[u8]) -> OwnedArgs {
    let bytes = args.payload_bytes() - args.at(1).len() + callee.len();
    let mut whole = OwnedArgs::with_capacity(args.len(), bytes);
    whole.extend([args.at(0), callee].into_iter().chain(args.from(2)));
    whole
}

/// The length of a SHA-1 in hexadecimal digits.
pub(crate) const DIGEST_BYTES: usize = 40;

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
