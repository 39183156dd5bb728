//! Commands on whole databases in a transaction between groups: DBSIZE, KEYS, SCAN, RANDOMKEY, FLUSHDB, FLUSHALL and
//! SWAPDB. Such a transaction is *exclusive*: it locks all keys of all groups. The protocol is in `node/txn`.

use crate::internal::effects::covers_databases;
use crate::steps::{LockMode, Step};
use std::collections::BTreeSet;

use ringfort_protocol::replies::{elements, integer};
use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::{canonical_int, Databases, Keyspace, Timestamp};

use super::sizes;
use crate::cluster::SlotList;
use crate::generic::{names_from, names_in, write_names, STEP_KEYS_MIN};
use crate::report::DatabaseSize;
use crate::scan::{parse_cursor, ScanOptions};
use crate::scripting::{locked_listings, CursorBlock};
use crate::transactions::items::{may_find_keys, Item, Items};
use crate::transactions::searches::is_search;
use crate::{Call, Command, CommandResult, Spread};

/// The first semantics version with exclusive transactions.
pub const EXCLUSIVE_SINCE: u16 = 10;
/// The first one in which they can list a part of a database.
pub const PARTIAL_LISTINGS_SINCE: u16 = 12;

/// The map version of an RF.LOCKALL, and the slots whose sizes it asks for.
pub fn version_and_slots<'a>(step: &Args<'a>) -> (&'a [u8], Option<&'a [u8]>) {
    let mut parts = step.at(3).splitn(2, |it| *it == b':');
    (parts.next().unwrap_or_default(), parts.next())
}

/// Answers an RF.LOCKALL that has got its lock, with the sizes of the databases. They leave out those of its keys that have expired: the
/// transaction will find them missing, and may create them. If it names slots, the sizes are those of these, or with `*` of all, in the
/// form of RF.SIZES.
pub fn write_sizes(databases: &Databases, step: &Call, reply: &mut Reply) {
    let keys: BTreeSet<&[u8]> = step.args.from(4).collect();
    let expired_in = |keyspace: &Keyspace| {
        let keys = keys.iter().take_while(|_| !keyspace.is_empty());
        let expired = keys.filter(|key| {
            keyspace.peek(key, Timestamp(0)).is_some() && keyspace.peek(key, step.now).is_none()
        });
        expired.count() as u64
    };
    let keyspaces = databases.in_use();
    let Some(slots) = version_and_slots(&step.args).1 else {
        reply.array(keyspaces.len());
        let size = |it: &Keyspace| (it.len() as u64 - expired_in(it)) as i64;
        return keyspaces.iter().for_each(|it| reply.int(size(it)));
    };
    let slots = (slots != b"*").then(|| SlotList(slots).decode());
    let mut all = DatabaseSize::at_once(databases, slots.as_ref(), step.now);
    for size in &mut all {
        let expired = expired_in(&keyspaces[size.number as usize]);
        size.keys = size.keys.saturating_sub(expired);
        size.expires = size.expires.saturating_sub(expired);
    }
    sizes::write(&all, reply);
}

/// Decodes either form of that reply.
pub fn read_sizes(reply: &[u8]) -> Option<Vec<DatabaseSize>> {
    let size = |(number, keys)| {
        Some(DatabaseSize {
            number,
            keys: integer(keys)? as u64,
            ..DatabaseSize::default()
        })
    };
    sizes::read(reply).or_else(|| (0..).zip(elements(reply)?).map(size).collect())
}

/// Whether a call is such a command, or an RF.EXEC with one or with a search.
pub fn is_exclusive(command: &Command, args: &Args) -> bool {
    let mut within = Items::new(*args).filter_map(Item::command);
    covers_databases(command)
        || may_find_keys(args)
            && within.any(|(_, it, args)| {
                covers_databases(it.command) || lists_names(it.command) || is_search(it, &args)
            })
}

/// Whether a command returns the names of keys. Outside a transaction, it takes no locks.
pub fn lists_names(command: &Command) -> bool {
    command.name == "KEYS" || matches!(command.spread, Spread::Cursor | Spread::Draw)
}

/// The database of a [`LockMode::List`] step.
pub fn listed_database(step: &Args) -> Option<u16> {
    let is_listing =
        step.len() >= 6 && Step::of(step).is_some_and(|it| it.1 == Step::LockAll(LockMode::List));
    is_listing.then(|| u16::try_from(canonical_int(step.at(4))?).ok())?
}

/// Whether a step is a [`LockMode::List`] of all matching keys. Its last argument is then the pattern.
pub fn lists_all(step: &Args) -> bool {
    step.len() == 6 && listed_database(step).is_some()
}

/// Answers any other [`LockMode::List`] step.
///
/// # Errors
/// If it is malformed.
pub fn list_some(keyspace: &Keyspace, step: &Call, reply: &mut Reply) -> CommandResult {
    let number = |at| parse_cursor(step.args.get(at).unwrap_or_default());
    let first = number(6)?;
    let names = match step.len() {
        7 => names_from(keyspace, step.rng().next_u64(), first as usize, step.now),
        _ => names_in(keyspace, step.arg(5), (first, number(7)?), step.now),
    };
    write_names(&names, reply);
    Ok(())
}

/// Names that the groups list for an exclusive transaction.
#[derive(Clone)]
pub struct Listing {
    /// `None` stands for every database: after a swap, the number is another one.
    pub database: Option<u16>,
    pub pattern: Vec<u8>,
    pub extent: Extent,
    /// A script may use the keys that it has listed, and SCAN with TYPE looks at their values. Other commands need only the names.
    pub is_fetched: bool,
}

/// Which of the matching keys are listed.
#[derive(Clone, Copy)]
pub enum Extent {
    All,
    /// Those that a SCAN with this cursor and COUNT returns.
    Page {
        cursor: u64,
        count: usize,
    },
    /// Those between two cursors of a script's SCAN.
    Between(u64, u64),
    /// This many from each group, for RANDOMKEY.
    Sample(usize),
}

/// What an exclusive transaction has to list. One that sees only `some_slots` may find none of their keys in a sample.
pub fn listings(args: &Args, some_slots: bool) -> Vec<Listing> {
    let mut all = Vec::from_iter(
        locked_listings(args).map(|(database, block, pattern)| Listing {
            database: Some(database),
            pattern: pattern.to_vec(),
            extent: match block {
                CursorBlock::ALL => Extent::All,
                block => Extent::Between(block.start, block.end()),
            },
            is_fetched: true,
        }),
    );
    if !may_find_keys(args) {
        return all;
    }
    let commands = || Items::new(*args).filter_map(Item::command);
    let has_scripts = commands().any(|it| it.1.command.is_scripting());
    let may_swap = has_scripts || commands().any(|it| it.1.command.name == "SWAPDB");
    // More keys than the transaction can remove.
    let sample = match has_scripts || some_slots {
        true => Extent::All,
        false => Extent::Sample(args.len() + STEP_KEYS_MIN),
    };
    for (database, it, args) in commands().filter(|it| lists_names(it.1.command)) {
        let (pattern, extent, is_fetched) = match it.command.spread {
            Spread::Draw => (&b"*"[..], sample, false),
            Spread::Cursor => match page_of(args) {
                Some(page) => page,
                // Its handler reports the error.
                None => continue,
            },
            _ => (args.get(1).unwrap_or(b"*"), Extent::All, false),
        };
        all.push(Listing {
            database: (!may_swap).then_some(database),
            pattern: pattern.to_vec(),
            extent,
            is_fetched,
        });
    }
    all
}

/// The pattern and the extent of a SCAN, and whether it has a TYPE.
fn page_of(args: Args<'_>) -> Option<(&[u8], Extent, bool)> {
    let call = Call {
        args,
        now: Timestamp(0),
        seed: 0,
        database: 0,
        proto: Proto::Resp2,
        semantics: Call::SEMANTICS_NEWEST,
    };
    let options = ScanOptions::parse(&call, 2, true).ok()?;
    let (cursor, count) = (parse_cursor(args.at(1)).ok()?, options.count_asked);
    let (pattern, extent) = (options.pattern, Extent::Page { cursor, count });
    Some((pattern.unwrap_or(b"*"), extent, options.type_name.is_some()))
}
