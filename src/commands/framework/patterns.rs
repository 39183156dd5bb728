//! Limits the length of glob patterns. A match takes up to the pattern's length times that of the text, for every key or channel.

use ringfort_protocol::Args;

use super::registry::Registered;
use crate::CommandError;

pub const PATTERN_BYTES_MAX: usize = 16 << 10;

/// The first semantics version in which the limit applies to the commands of a script.
pub const PATTERNS_LIMITED_SINCE: u16 = 12;

/// The position from which a command's arguments are patterns or short options.
pub(super) fn patterns_from(full_name: &str) -> Option<usize> {
    Some(match full_name {
        "keys" | "psubscribe" => 1,
        "scan" | "command|list" | "config|get" | "function|list" => 2,
        "pubsub|channels" | "pubsub|shardchannels" => 2,
        "hscan" | "sscan" | "zscan" => 3,
        _ => return None,
    })
}

/// The error for a call with a pattern above the limit.
#[inline]
pub fn refusal(command: &Registered, args: &Args) -> Option<CommandError> {
    let mut patterns = args.from(command.patterns_from?.min(args.len()));
    patterns.find_map(|it| check(it).err())
}

pub fn check(pattern: &[u8]) -> Result<(), CommandError> {
    match pattern.len() <= PATTERN_BYTES_MAX {
        true => Ok(()),
        false => Err(CommandError::new(format!(
            "ERR pattern is too long, maximum is {PATTERN_BYTES_MAX} bytes"
        ))),
    }
}
