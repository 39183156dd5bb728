//! Decides whether an admitted command is replaced by another one before it is routed: a write by
//! its compressed form, and SORT without STORE by a read.

use ringfort_commands::compression::{compressed, CompressionOutcomes};
use ringfort_commands::sort_as_read;
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_settings::Live;

use super::line::CommandLine;

/// The command that runs instead of a client's, if there is one and all nodes know it. It has the
/// same keys.
#[inline(always)]
pub(crate) fn rewritten(
    live: &Live,
    outcomes: &CompressionOutcomes,
    line: &CommandLine<Args>,
) -> Option<CommandLine<OwnedArgs>> {
    let (command, args) = (line.command, &line.args);
    if !command.takes_memory {
        return None;
    }
    let args = match live.compression_bytes_min {
        _ if command.single_key.is_none() && command.command.more_keys.is_some() => {
            sort_as_read(command, args)
        }
        Some(bytes_min) if args.payload_bytes() >= bytes_min => {
            compressed(command, args, bytes_min, outcomes)
        }
        _ => None,
    };
    args.map(CommandLine::of)
}
