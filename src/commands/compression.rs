//! The compressed forms of the commands that set whole strings. The node that receives such a
//! command compresses its values once, and replicas store the result as it is.
//!
//! `RF.LZSET` has the arguments and the handler of `SET`, and so on, but each value starts with a
//! byte that says how the rest is encoded: [`PLAIN`] or [`COMPRESSED`].

mod outcomes;
#[cfg(test)]
mod tests;

use crate::framework::spec::is_compressed_form;
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::{compress, is_worth_trying, CompressedRef, StrRef};
use smallvec::SmallVec;

use crate::framework::spec::{Command, Flags};
use crate::{for_each_key, items, registry, strings, Call, CommandError, Registered};
pub use outcomes::CompressionOutcomes;

/// The first semantics version with compressed strings.
pub const COMPRESSION_SINCE: u16 = 8;

/// A larger command is left as it is: compressing it would stall other clients.
const COMMAND_BYTES_MAX: usize = 2 << 20;

const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;

/// Each compressed form, and the command that it is derived from.
const FORMS: [(&str, &str); 10] = [
    ("RF.LZSET", "SET"),
    ("RF.LZSETEX", "SETEX"),
    ("RF.LZPSETEX", "PSETEX"),
    ("RF.LZSETNX", "SETNX"),
    ("RF.LZGETSET", "GETSET"),
    ("RF.LZMSET", "MSET"),
    ("RF.LZMSETNX", "MSETNX"),
    ("RF.LZMSETEX", "MSETEX"),
    ("RF.LZSTORE", "RF.STORE"),
    ("RF.LZKEEP", "RF.KEEP"),
];

/// The declarations of the compressed forms. The registry calls this once.
pub(crate) fn commands() -> &'static [Command] {
    let declare = |(name, plain_name): (&'static str, &str)| {
        let tables = [strings::COMMANDS, strings::COMPARING, items::COMMANDS];
        let plain = tables
            .into_iter()
            .flatten()
            .find(|it| it.name == plain_name);
        let plain = plain.expect("the command is declared");
        Command {
            name,
            flags: plain.flags.without(Flags::RESTORES).and(Flags::INTERNAL),
            semantics: COMPRESSION_SINCE,
            stands_for: plain.stands_for.or(Some(plain.name)),
            ..*plain
        }
    };
    Vec::from(FORMS.map(declare)).leak()
}

/// The compressed form of a call, if it has a value of at least `bytes_min` that compresses well.
pub fn compressed(
    command: &Registered,
    args: &Args,
    bytes_min: usize,
    outcomes: &CompressionOutcomes,
) -> Option<OwnedArgs> {
    let (name, _) = FORMS.iter().find(|it| it.1 == command.command.name)?;
    let payload_bytes = args.payload_bytes();
    if payload_bytes > COMMAND_BYTES_MAX {
        return None;
    }
    let places = value_places(command.command, args)?;
    // The values of one command are taken to be alike.
    let is_candidate = |value: &&[u8]| value.len() >= bytes_min && is_worth_trying(value);
    let value = places.iter().map(|&at| args.at(at)).find(is_candidate)?;
    let outcome = outcomes.of(args.get(command.first_key.unwrap_or(1))?, value.len());
    if !outcome.is_due() {
        return None;
    }
    // LZ4 needs room for a block that grows by a tenth.
    let room = payload_bytes + payload_bytes / 8 + args.len() + 64;
    let (mut encoded, mut saves) = (OwnedArgs::with_capacity(args.len(), room), false);
    encoded.extend([name]);
    for at in 1..args.len() {
        let arg = args.at(at);
        encoded.extend_with(|out| {
            if places.binary_search(&at).is_ok() {
                let tag_at = out.len();
                out.push(PLAIN);
                if arg.len() >= bytes_min && compress(arg, out) {
                    (out[tag_at], saves) = (COMPRESSED, true);
                    return;
                }
            }
            out.extend_from_slice(arg);
        });
    }
    outcome.record(saves);
    // Queues account only for the argument bytes, so leave no spare capacity.
    saves.then(|| OwnedArgs::copy_of(&encoded.as_args()))
}

/// The call that a compressed form was made from, for SLOWLOG, MONITOR and ACL checks.
pub fn original(args: &Args) -> Option<(&'static Registered, OwnedArgs)> {
    let name = args.get(0).filter(|name| is_compressed_form(name))?;
    let (_, name) = FORMS.iter().find(|it| it.0.as_bytes() == name)?;
    let command = registry().find(name.as_bytes())?;
    let (places, mut plain) = (value_places(command.command, args)?, OwnedArgs::new([name]));
    for at in 1..args.len() {
        let arg = match places.binary_search(&at) {
            Ok(_) => decode(args.at(at)).ok()?,
            Err(_) => StrRef::Bytes(args.at(at)),
        };
        plain.extend_with(|out| arg.append_to(0..arg.len(), out));
    }
    Some((command, plain))
}

/// The positions of a call's values, ascending. None if a key lacks its value.
fn value_places(command: &Command, args: &Args) -> Option<SmallVec<[usize; 8]>> {
    let after_key = match command.name {
        "SETEX" | "PSETEX" => 2,
        _ => 1,
    };
    let mut places = SmallVec::<[usize; 8]>::new();
    for_each_key(command, args, |at, _| places.push(at + after_key));
    (*places.last()? < args.len()).then_some(places)
}

#[inline(never)]
fn decode(value: &[u8]) -> Result<StrRef<'_>, CommandError> {
    let string = match value {
        [PLAIN, rest @ ..] => Some(StrRef::Bytes(rest)),
        [COMPRESSED, rest @ ..] => CompressedRef::parse(rest).map(StrRef::Compressed),
        _ => None,
    };
    string.ok_or(CommandError::new("ERR damaged compressed value"))
}

impl<'a> Call<'a> {
    /// Argument `index` as the string to store. The handlers of [`FORMS`] read their values with this.
    ///
    /// # Errors
    /// If it is a damaged compressed value.
    #[inline(always)]
    pub fn value(&self, index: usize) -> Result<StrRef<'a>, CommandError> {
        match is_compressed_form(self.arg(0)) {
            false => Ok(StrRef::Bytes(self.arg(index))),
            true => decode(self.arg(index)),
        }
    }
}
