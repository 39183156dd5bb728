//! Estimates the cost of a multi-key command, to decide whether a worker may run it inline.

use ringfort_commands::transactions::items::{is_message, Items};
use ringfort_commands::{for_each_key, Registered, Spread};

use crate::request::invocation::Invocation;

/// A command with a higher [`work_of`] runs on a background thread.
pub const OFFLOAD_COST_MIN: usize = 256 * 1024;
/// Looking a key up and checking it for changes costs as much as processing this many bytes.
pub const KEY_COST_BYTES: usize = 256;
/// Finding the keys among this many arguments takes almost a millisecond.
const INLINE_ARGS_MAX: usize = 10_000;

/// Whether merely listing the command's keys could stall the worker.
#[inline]
pub fn has_many_keys(invocation: &Invocation) -> bool {
    invocation.args.len() > INLINE_ARGS_MAX && invocation.command.single_key.is_none()
}

/// Whether the cost of a command grows with the size of its values, as that of SUNIONSTORE does.
/// Other commands touch a few elements, or take as long as they would on one group.
pub fn visits_whole_values(invocation: &Invocation) -> bool {
    let visits = |command: &Registered| {
        let spec = command.command;
        let is_by_key =
            spec.per_group.is_some() || spec.is_scripting() || spec.spread != Spread::Together;
        command.single_key.is_none() && !is_by_key || command.command.name == "MGET"
    };
    match invocation.command.command.keys_within {
        Some(_) => Items::new(invocation.args).any(|it| {
            it.command()
                .is_some_and(|it| visits(it.1) && !is_message(it.1))
        }),
        None => visits(invocation.command),
    }
}

/// The cost, in bytes processed, of a command on `keys` distinct keys whose values total `bytes`.
pub fn work_of(invocation: &Invocation, keys: usize, bytes: usize) -> usize {
    let command = invocation.command.command;
    let bytes = bytes + keys * KEY_COST_BYTES;
    // `keys` is 0 for a command that does not read its keys (MSET).
    if command.keys_within.is_some() || keys == 0 {
        return bytes;
    }
    let mut named = 0usize;
    for_each_key(command, &invocation.args, |_, _| named += 1);
    // A repeated key is processed again.
    let work = bytes.saturating_mul(named.saturating_sub(keys) + 1);
    match command.name {
        // Compares each byte of one string with each byte of the other.
        "LCS" => work.max(bytes.saturating_mul(bytes) / 8),
        _ => work,
    }
}
