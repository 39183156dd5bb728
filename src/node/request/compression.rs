//! Decides whether the values of an admitted write are compressed before it is routed.

use ringfort_commands::compression::{compressed, COMPRESSION_SINCE};
use ringfort_commands::Registered;
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_settings::Live;

use crate::Shared;

/// The command that runs instead of a client's, if compression is on, all nodes support it, and it
/// saves enough.
#[inline(always)]
pub(crate) fn compressed_form(
    live: &Live,
    shared: &Shared,
    command: &Registered,
    args: &Args,
) -> Option<(&'static Registered, OwnedArgs)> {
    let bytes_min = live.compression_bytes_min?;
    let is_candidate = command.takes_memory
        && args.payload_bytes() >= bytes_min
        && shared.topology.semantics() >= COMPRESSION_SINCE;
    is_candidate.then(|| compressed(command, args, bytes_min))?
}
