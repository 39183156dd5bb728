//! Commands on whole databases in a transaction between groups: DBSIZE, FLUSHDB, FLUSHALL and SWAPDB. Such a
//! transaction is *exclusive*: it locks all keys of all groups. The protocol is in `node/txn`.

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::canonical_int;

use super::two_phase::{Effect, EFFECTS_AT};
use crate::audit::is_flush;
use crate::transactions::packed::{may_find_keys, Item, Items};
use crate::{Command, Spread};

/// The first semantics version with exclusive transactions.
pub const EXCLUSIVE_SINCE: u16 = 10;

/// `RF.LOCKALL id mode map-version`. The modes are those of RF.LOCK, and [`PROBE`].
pub const LOCK_ALL: &str = "RF.LOCKALL";
/// Locks nothing, and only shows that the group is available.
pub const PROBE: &[u8] = b"PROBE";

/// Whether a transaction with this command has to be exclusive.
pub fn covers_databases(command: &Command) -> bool {
    matches!(command.spread, Spread::Everywhere(_))
        && (command.name == "DBSIZE" || is_flush(command.name.as_bytes()))
}

/// Whether a call is such a command, or an RF.EXEC with one.
pub fn is_exclusive(command: &Command, args: &Args) -> bool {
    let mut within = Items::new(*args).filter_map(Item::command);
    covers_databases(command)
        || may_find_keys(args) && within.any(|it| covers_databases(it.1.command))
}

/// A change of whole databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseWrite {
    Flush(u16),
    FlushAll,
    Swap(u16, u16),
}

impl DatabaseWrite {
    /// The change that a command makes in the selected `database` if it succeeds.
    pub fn of(database: u16, args: &Args) -> Option<Self> {
        let is = |name: &[u8]| args.at(0).eq_ignore_ascii_case(name);
        let number = |at| u16::try_from(canonical_int(args.get(at)?)?).ok();
        match () {
            () if is(b"FLUSHDB") => Some(Self::Flush(database)),
            () if is(b"FLUSHALL") => Some(Self::FlushAll),
            () if is(b"SWAPDB") => Some(Self::Swap(number(1)?, number(2)?)),
            () => None,
        }
    }

    /// Those among the effects of an RF.PREPARE or RF.COMMIT. They precede all others.
    pub fn in_step<'a>(step: &Args<'a>) -> impl Iterator<Item = Self> + 'a {
        Items::starting_at(*step, EFFECTS_AT).map_while(|item| match item {
            Item::Command { database, args, .. } => Self::of(database, &args),
            _ => None,
        })
    }

    /// Where the keys of a database are afterwards. `None` if they are deleted.
    pub fn destination_of(self, database: u16) -> Option<u16> {
        match self {
            Self::FlushAll => None,
            Self::Flush(flushed) => (database != flushed).then_some(database),
            Self::Swap(first, second) if database == first => Some(second),
            Self::Swap(first, second) if database == second => Some(first),
            Self::Swap(..) => Some(database),
        }
    }

    pub fn effect(self) -> Effect {
        let (database, args) = match self {
            Self::Flush(database) => (database, OwnedArgs::new(["FLUSHDB"])),
            Self::FlushAll => (0, OwnedArgs::new(["FLUSHALL"])),
            Self::Swap(first, second) => (
                0,
                OwnedArgs::new(["SWAPDB", &first.to_string(), &second.to_string()]),
            ),
        };
        Effect { database, args }
    }
}

/// Whether the effects of a step may change any key of its group.
pub fn changes_databases(step: &Args) -> bool {
    DatabaseWrite::in_step(step).next().is_some()
}
