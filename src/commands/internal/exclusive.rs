//! Commands on whole databases in a transaction between groups: DBSIZE, KEYS, FLUSHDB, FLUSHALL and SWAPDB. Such a
//! transaction is *exclusive*: it locks all keys of all groups. The protocol is in `node/txn`.

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::canonical_int;

use super::two_phase::{Effect, EFFECTS_AT};
use crate::audit::is_flush;
use crate::scripting::whole_listings;
use crate::transactions::packed::{may_find_keys, Item, Items};
use crate::{Command, Spread};

/// The first semantics version with exclusive transactions.
pub const EXCLUSIVE_SINCE: u16 = 10;

/// `RF.LOCKALL id mode map-version key...`. The modes are those of RF.LOCK, [`PROBE`] and [`LIST`]. The reply has the sizes of the
/// databases, without those of the keys that have expired: the transaction will find them missing, and may create them.
pub const LOCK_ALL: &str = "RF.LOCKALL";
/// Locks nothing, and only shows that the group is available.
pub const PROBE: &[u8] = b"PROBE";
/// Runs KEYS for the transaction that holds the lock. A database and a pattern take the place of the keys.
pub const LIST: &[u8] = b"LIST";

/// Whether a transaction with this command has to be exclusive.
pub fn covers_databases(command: &Command) -> bool {
    matches!(command.spread, Spread::Everywhere(_))
        && (command.name == "DBSIZE" || is_flush(command.name.as_bytes()))
}

/// Whether a call is such a command, or an RF.EXEC with one.
pub fn is_exclusive(command: &Command, args: &Args) -> bool {
    let mut within = Items::new(*args).filter_map(Item::command);
    covers_databases(command)
        || may_find_keys(args)
            && within.any(|it| covers_databases(it.1.command) || is_keys(it.1.command))
}

/// Outside a transaction, KEYS takes no locks.
pub fn is_keys(command: &Command) -> bool {
    command.name == "KEYS"
}

/// The database and the pattern of a [`LIST`] step.
pub fn listing_of<'a>(step: &Args<'a>) -> Option<(u16, &'a [u8])> {
    let is_listing = step.len() == 6 && step.at(0) == LOCK_ALL.as_bytes() && step.at(2) == LIST;
    let database = is_listing.then(|| u16::try_from(canonical_int(step.at(4))?).ok())??;
    Some((database, step.at(5)))
}

/// A call of KEYS that every group runs for an exclusive transaction.
#[derive(Clone)]
pub struct Listing {
    /// `None` stands for every database: after a swap, the number is another one.
    pub database: Option<u16>,
    pub pattern: Vec<u8>,
    /// A script may use the keys that it has listed. The other commands of an EXEC see only their names.
    pub is_for_script: bool,
}

/// What an exclusive transaction has to list.
pub fn listings(args: &Args) -> Vec<Listing> {
    let mut all = Vec::from_iter(whole_listings(args).map(|(database, pattern)| Listing {
        database: Some(database),
        pattern: pattern.to_vec(),
        is_for_script: true,
    }));
    if may_find_keys(args) {
        let mut may_have_swapped = false;
        for (database, it, args) in Items::new(*args).filter_map(Item::command) {
            may_have_swapped |= it.command.name == "SWAPDB" || it.command.is_scripting();
            if is_keys(it.command) {
                all.push(Listing {
                    database: (!may_have_swapped).then_some(database),
                    pattern: args.at(1).to_vec(),
                    is_for_script: false,
                });
            }
        }
    }
    all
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
