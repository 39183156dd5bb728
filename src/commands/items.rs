//! The internal commands that the memcached port runs on groups, in addition to the Redis commands that it reuses.
//! Clients cannot call them, except RF.KEEP, which restores backups. `asked` translates memcached requests into calls;
//! `answered` and `binary` translate the replies into responses.

mod answered;
mod asked;
mod binary;
mod change;
mod counters;
mod discovery;
mod listing;
mod read;
mod stats;
#[cfg(test)]
mod tests;

use crate::framework::spec::{
    Acl, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Merge, Run, Spread,
};

pub use answered::ItemAnswers;
pub use asked::{ask, Asked};
pub use counters::ItemCounters;
pub use discovery::{ItemServer, ItemServers};
pub use stats::ItemNode;

/// The first semantics version that can store an item's metadata.
const SEMANTICS: u16 = 3;
/// The first version with the commands for the binary touch and for the `u` flag of `mg`.
const LATER_SEMANTICS: u16 = 8;
/// The first version with RF.EXTEND. Older entries have RF.JOIN.
const EXTEND_SEMANTICS: u16 = 9;
/// The first version with key listings and delayed flushes.
const LISTING_SEMANTICS: u16 = 11;
/// The first version with [`FLUSH_ONCE`].
pub const FLUSH_ONCE_SINCE: u16 = 12;

/// `RF.FLUSHONCE number`: a delayed flush. Only the node's own client calls it.
pub const FLUSH_ONCE: &str = "RF.FLUSHONCE";

const BASE: Command = Command {
    since: "8.2.0",
    family: CommandFamily::String,
    keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
    acl: Acl::STRING,
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::INTERNAL),
    semantics: SEMANTICS,
    ..Command::BASE
};

const READ: Command = Command {
    keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::INTERNAL),
    stands_for: Some("GET"),
    ..BASE
};

const READ_MANY: Command = Command {
    complexity: "O(N), N: keys",
    arity: Arity::AtLeast(2),
    keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
    spread: Spread::ByKey(Merge::InKeyOrder),
    ..READ
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "RF.ITEM",
        summary: "Returns a string and its memcached flags.",
        arity: Arity::Exact(2),
        run: Run::Read(read::item),
        ..READ
    },
    Command {
        name: "RF.ITEMS",
        summary: "Returns strings and their memcached flags.",
        run: Run::Read(read::items),
        ..READ_MANY
    },
    Command {
        name: "RF.GETS",
        summary: "Returns strings with their metadata.",
        run: Run::Read(read::wholes),
        ..READ_MANY
    },
    Command {
        name: "RF.WHOLE",
        summary: "Returns a string with its metadata and optionally its CAS token.",
        arity: Arity::Exact(3),
        run: Run::Read(read::whole),
        ..READ
    },
    Command {
        name: "RF.PEEK",
        summary: "Returns a string with its metadata, without recording the access.",
        arity: Arity::Exact(3),
        semantics: LATER_SEMANTICS,
        run: Run::Read(read::peek),
        ..READ
    },
    Command {
        name: "RF.DESCRIBE",
        summary: "Returns the metadata and the length of a string, without recording the access.",
        arity: Arity::Exact(2),
        semantics: LISTING_SEMANTICS,
        stands_for: Some("STRLEN"),
        run: Run::Read(listing::describe),
        ..READ
    },
    Command {
        name: "RF.SERVERS",
        summary: "Lists the nodes that serve memcached clients.",
        arity: Arity::Exact(1),
        keys: &[],
        acl: Acl::CONNECTION,
        // Any user may call it. A client that has not logged in is stopped before its request is translated.
        flags: Flags::INTERNAL.and(Flags::NO_AUTH),
        run: Run::Session(discovery::servers),
        ..BASE
    },
    Command {
        name: "RF.FLUSHAT",
        summary: "Orders a flush of database 0 for later, or cancels that order.",
        arity: Arity::Exact(2),
        keys: &[],
        acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
        flags: Flags::INTERNAL,
        semantics: LISTING_SEMANTICS,
        stands_for: Some("FLUSHDB"),
        run: Run::Session(change::flush_at),
        ..BASE
    },
    Command {
        name: FLUSH_ONCE,
        summary: "Empties database 0, unless this flush or a later one has been applied.",
        arity: Arity::Exact(2),
        keys: &[],
        acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        semantics: FLUSH_ONCE_SINCE,
        stands_for: Some("FLUSHDB"),
        run: Run::Databases(change::flush_once),
        spread: Spread::Everywhere(Merge::Ok),
        ..BASE
    },
    Command {
        name: "RF.STORE",
        summary: "Conditionally sets a string and its memcached flags.",
        keys: &[KeySpec::one(1, KeyFlags::OW_UPDATE)],
        arity: Arity::Exact(8),
        stands_for: Some("SET"),
        run: Run::Write(change::store),
        ..BASE
    },
    Command {
        name: "RF.JOIN",
        summary: "Prepends or appends bytes to a string.",
        arity: Arity::Exact(8),
        stands_for: Some("APPEND"),
        run: Run::Write(change::join),
        ..BASE
    },
    Command {
        name: "RF.EXTEND",
        summary: "Prepends or appends bytes to a string, up to a size limit.",
        arity: Arity::Exact(9),
        semantics: EXTEND_SEMANTICS,
        stands_for: Some("APPEND"),
        run: Run::Write(change::extend),
        ..BASE
    },
    Command {
        name: "RF.INCR",
        summary: "Increments an unsigned 64-bit integer, wrapping on overflow.",
        arity: Arity::Exact(7),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        stands_for: Some("INCRBY"),
        run: Run::Write(change::increase),
        ..BASE
    },
    Command {
        name: "RF.DECR",
        summary: "Decrements an unsigned 64-bit integer, stopping at 0.",
        arity: Arity::Exact(7),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        stands_for: Some("DECRBY"),
        run: Run::Write(change::decrease),
        ..BASE
    },
    Command {
        name: "RF.TOUCH",
        summary: "Changes the TTL of a key.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::INTERNAL),
        stands_for: Some("EXPIRE"),
        run: Run::Write(change::touch),
        ..BASE
    },
    Command {
        name: "RF.GAT",
        summary: "Returns a string with its metadata, and updates its TTL or its recache lease.",
        arity: Arity::Exact(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        stands_for: Some("GETEX"),
        run: Run::Write(change::get_and_touch),
        ..BASE
    },
    Command {
        name: "RF.PEEKEX",
        summary: "Works like RF.GAT, without recording the access.",
        arity: Arity::Exact(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        semantics: LATER_SEMANTICS,
        stands_for: Some("GETEX"),
        run: Run::Write(change::peek_and_touch),
        ..BASE
    },
    Command {
        name: "RF.TOUCHITEM",
        summary: "Changes the TTL of a key, and returns its memcached flags and CAS token.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::INTERNAL),
        semantics: LATER_SEMANTICS,
        stands_for: Some("EXPIRE"),
        run: Run::Write(change::touch_item),
        ..BASE
    },
    Command {
        name: "RF.ERASE",
        summary: "Deletes a string if it is unchanged, or marks it as stale.",
        arity: Arity::Exact(5),
        keys: &[KeySpec::one(1, KeyFlags::RM_DELETE)],
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::INTERNAL),
        stands_for: Some("DEL"),
        run: Run::Write(change::erase),
        ..BASE
    },
    Command {
        name: "RF.KEEP",
        summary: "Sets a string with the flags that it had in a backup.",
        keys: &[KeySpec::one(1, KeyFlags::OW_UPDATE)],
        arity: Arity::Exact(6),
        flags: BASE.flags.and(Flags::RESTORES),
        stands_for: Some("SET"),
        run: Run::Write(change::keep),
        ..BASE
    },
];
