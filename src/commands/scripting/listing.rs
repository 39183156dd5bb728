//! KEYS, SCAN, DBSIZE and RANDOMKEY in scripts that work on copies. These commands see only the keys that the script
//! has, so the matching names are first collected from all shards, and the script is run again with those keys. The
//! request for a listing is a placeholder among the discovered keys, with a name that no client would choose.

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::canonical_int;

use super::terms::Terms;
use crate::transactions::packed;
use crate::{Call, Command};

/// The placeholder prefixes for a requested and a completed listing. A database number and a pattern follow.
const WANTED: &str = "\0to be listed ";
const LISTED: &str = "\0was listed ";

/// A request to list the matching keys of a database.
pub struct WantedNames {
    /// The argument index of the placeholder.
    place: usize,
    pub database: u16,
    pub pattern: Vec<u8>,
}

/// Whether a command enumerates keys in this way.
pub(super) fn lists_keys(command: &Command) -> bool {
    ["KEYS", "SCAN", "DBSIZE", "RANDOMKEY"].contains(&command.name)
}

/// The pattern of KEYS or SCAN. The other commands match all names.
fn pattern_of<'a>(call: &Call<'a>) -> &'a [u8] {
    if call.is_word(0, "KEYS") {
        return call.arg(1);
    }
    let mut options = (2..call.len().saturating_sub(1)).step_by(2);
    let found = options.rfind(|&at| call.is_word(at, "MATCH"));
    found.map_or(b"*", |at| call.arg(at + 1))
}

/// The placeholder keys for such a call: before and after the names are listed.
pub(super) fn stand_ins(call: &Call) -> [Vec<u8>; 2] {
    [WANTED, LISTED].map(|word| {
        let word = format!("{word}{} ", call.database).into_bytes();
        [&word, pattern_of(call)].concat()
    })
}

/// Whether a key is such a placeholder.
pub fn is_stand_in(key: &[u8]) -> bool {
    [WANTED, LISTED]
        .iter()
        .any(|word| key.starts_with(word.as_bytes()))
}

/// The next listing requested in the arguments of a script or a transaction.
pub fn wanted_names(args: &Args) -> Option<WantedNames> {
    let places = match packed::may_find_keys(args) {
        true => packed::found_places(args),
        false => Terms::found_places(args).collect(),
    };
    places.into_iter().find_map(|place| {
        let rest = args.at(place).strip_prefix(WANTED.as_bytes())?;
        let space = memchr::memchr(b' ', rest)?;
        Some(WantedNames {
            place,
            database: u16::try_from(canonical_int(&rest[..space])?).ok()?,
            pattern: rest[space + 1..].to_vec(),
        })
    })
}

impl WantedNames {
    /// The arguments with the listed names added. `None` if there are too many.
    pub fn found(&self, args: &Args, names: &[Vec<u8>]) -> Option<OwnedArgs> {
        let listed = format!("{LISTED}{} ", self.database).into_bytes();
        let listed = [&listed[..], &self.pattern].concat();
        let words = args.from(0).enumerate();
        let words = words.map(|(at, word)| if at == self.place { &listed[..] } else { word });
        with_keys(&OwnedArgs::new(words).as_args(), names)
    }
}

/// The arguments of a script, or of a transaction with scripts, with more keys added. `None` if that exceeds the limit
/// on keys or on runs.
pub fn with_keys(args: &Args, keys: &[Vec<u8>]) -> Option<OwnedArgs> {
    match packed::may_find_keys(args) {
        true => packed::with_found_keys(args, keys),
        false => Terms::with_keys(args, keys),
    }
}
