//! What a transaction between groups does to one of them: commands on keys, and writes to whole databases.

use super::slot_flush::PURGE_SLOTS;
use crate::audit::is_flush;
use crate::items::FLUSH_ONCE;
use crate::transactions::items::{Item, Items};
use crate::{Command, Spread};
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::canonical_int;

/// A command that runs on one database of a group once its transaction commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    pub database: u16,
    /// The command name, the keys and any other arguments.
    pub args: OwnedArgs,
}

impl Effect {
    /// The two arguments that precede it in a step: its database and its argument count.
    pub(super) fn head(&self) -> [String; 2] {
        let count = self.args.as_args().len();
        [self.database.to_string(), count.to_string()]
    }
}

/// The index of the first effect in the arguments of a step.
pub(crate) const EFFECTS_AT: usize = 3;

/// A change of whole databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseWrite {
    Flush(u16),
    /// A delayed flush of database 0, with its number. It is alone in its transaction.
    FlushOnce(u64),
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
            () if is(FLUSH_ONCE.as_bytes()) => {
                Some(Self::FlushOnce(canonical_int(args.get(1)?)? as u64))
            }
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
            Self::FlushOnce(_) => (database != 0).then_some(database),
            Self::Swap(first, second) if database == first => Some(second),
            Self::Swap(first, second) if database == second => Some(first),
            Self::Swap(..) => Some(database),
        }
    }

    pub fn effect(self) -> Effect {
        let (database, args) = match self {
            Self::Flush(database) => (database, OwnedArgs::new(["FLUSHDB"])),
            Self::FlushOnce(number) => (0, OwnedArgs::new([FLUSH_ONCE, &number.to_string()])),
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
    DatabaseWrite::in_step(step).next().is_some() || slot_flushes(step).next().is_some()
}

/// The flushes of some slots among the effects of a step, with their databases. They precede all others too.
pub(crate) fn slot_flushes<'a>(step: &Args<'a>) -> impl Iterator<Item = (u16, Args<'a>)> + 'a {
    Items::starting_at(*step, EFFECTS_AT).map_while(|item| match item {
        Item::Command { database, args, .. } if args.at(0) == PURGE_SLOTS.as_bytes() => {
            Some((database, args))
        }
        _ => None,
    })
}

/// Whether a transaction with this command has to be exclusive.
pub fn covers_databases(command: &Command) -> bool {
    matches!(command.spread, Spread::Everywhere(_))
        && (command.name == "DBSIZE" || is_flush(command.name.as_bytes()))
}
