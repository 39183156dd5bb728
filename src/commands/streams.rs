//! Streams: append-only logs that consumer groups read. The two table submodules declare the commands, and the others
//! contain the handlers.

mod add;
mod entries_table;
mod fetch;
mod groups;
mod groups_table;
mod idempotence;
mod ids;
mod info;
mod pending;
mod propagation;
mod read;
mod references;
mod release;
mod remove;
#[cfg(test)]
mod tests;
mod waiting;

use ringfort_cluster::Old;
use ringfort_store::{Edit, Keyspace, Stream, WrongType};

use crate::framework::spec::{Acl, Command, CommandFamily};
use crate::Call;

pub use entries_table::COMMANDS as ENTRIES;
pub use groups_table::COMMANDS as GROUPS;
pub use waiting::{
    announcement, check, group_checks, last_ids_query, split_by_stream, with_last_ids,
    AwaitedStreams, CHECKED_READS_SINCE, COMMANDS as WAITING,
};

pub(super) use add::{runs_on_bare, with_id};
pub(super) use fetch::unread;
pub(super) use waiting::consumer_of_new_entries;

/// The first semantics version whose log entries may contain these commands.
pub(super) const SINCE_SEMANTICS: u16 = 3;

/// What all of them have in common.
const BASE: Command = Command {
    since: "5.0.0",
    family: CommandFamily::Stream,
    acl: Acl::STREAM,
    semantics: SINCE_SEMANTICS,
    ..Command::BASE
};

/// Opens a stream for a change that neither adds nor removes entries. As in Redis, that aborts no WATCH.
fn edit_metadata<'a>(
    keyspace: &'a mut Keyspace,
    key: &[u8],
    call: &Call,
) -> Result<Option<Edit<'a, Stream>>, WrongType> {
    match !call.has(Old::StreamMetadataTouches) {
        true => keyspace.edit_metadata(key, call.now),
        false => keyspace.edit(key, call.now),
    }
}
