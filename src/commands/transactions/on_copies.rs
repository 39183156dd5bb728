//! Runs the commands of a transaction whose coordinator has copied their keys. Some need more than the keys that they name:
//! SORT asks for those of its patterns, and SCAN and RANDOMKEY also see the names that the locked groups have listed.

use super::items::{may_find_keys, Item, Items};
use std::cell::RefCell;
use std::sync::Arc;

use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::{Databases, Keyspace};

use super::pauses::pauses;
use super::searches::{self, is_search};
use crate::generic::write_page;
use crate::run_on::run_on;
use crate::scan::{parse_cursor, ScanOptions};
use crate::{protocol_in, scripting, Call, CommandError, CommandResult, Registered, Spread};

/// Where the pages of a transaction's SCAN calls begin and end. The cursors are those of SCAN outside a transaction.
pub trait Pages: Send + Sync {
    /// The cursor after the page of a call, or 0 after the last page.
    fn end(&self, database: u16, cursor: u64, count: usize) -> u64;

    /// The cursor at which a key with this hash is found.
    fn cursor_of(&self, key: &[u8], hash: u64) -> u64;
}

thread_local! {
    static PAGES: RefCell<Option<Arc<dyn Pages>>> = const { RefCell::new(None) };
}

/// Runs a transaction for which the groups have listed the names on these pages.
pub fn with_pages<R>(pages: Option<Arc<dyn Pages>>, run: impl FnOnce() -> R) -> R {
    PAGES.set(pages);
    let result = run();
    PAGES.set(None);
    result
}

/// Whether a call reads keys that come from patterns instead of its arguments.
#[inline]
pub fn may_read_more(command: &Registered, args: &Args) -> bool {
    command.command.more_keys.is_some() && args.from(2).any(|arg| arg.contains(&b'*'))
}

/// The protocol that a call of HELLO asks for. A transaction packs only those that will succeed.
fn protocol_of(command: &Registered, args: &Args) -> Option<Proto> {
    (command.full_name == "hello").then(|| protocol_in(args))?
}

/// Whether a transaction has to run on copies for the sake of this call, and may not share them with others.
pub fn needs_copies(command: &Registered, args: &Args) -> bool {
    matches!(command.command.spread, Spread::Cursor | Spread::Draw)
        || may_read_more(command, args)
        || protocol_of(command, args).is_some()
        || pauses(command, args)
}

/// Runs one command. `proto` is the protocol of its reply, which HELLO changes for the later ones.
pub(super) fn run(
    copies: &mut Databases,
    proto: &mut Proto,
    (command, call): (&Registered, &Call),
    reply: &mut Reply,
) -> CommandResult {
    if let Some(asked) = protocol_of(command, &call.args) {
        *proto = asked;
        // The connection runs HELLO itself, and replaces this reply.
        reply.ok();
        return Ok(());
    }
    if *proto == call.proto {
        return run_one(copies, command, call, reply);
    }
    let (own, proto) = (reply.proto(), *proto);
    let call = Call { proto, ..*call };
    reply.set_proto(proto);
    let result = run_one(copies, command, &call, reply);
    reply.set_proto(own);
    result
}

fn run_one(
    copies: &mut Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if is_search(command, &call.args) {
        return searches::run(copies, command, call, reply);
    }
    let keyspace = copies.keyspace(call.database);
    if let Some(more_keys) = command.command.more_keys {
        // If the call is invalid, its handler reports the error.
        let mut keys = more_keys(keyspace, call).unwrap_or_default().keys;
        keys.retain(|key| !copies.may_hold(key));
        if !keys.is_empty() {
            scripting::misses(&keys.into());
            return Ok(());
        }
    }
    match command.command.spread {
        Spread::Cursor => scan(keyspace, call, reply),
        Spread::Draw => {
            reply.bulk_or_null(random_key(keyspace, call));
            Ok(())
        }
        _ => run_on(copies, command, call, reply),
    }
}

fn scan(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let start = parse_cursor(call.arg(1))?;
    let options = ScanOptions::parse(call, 2, true)?;
    let pages = PAGES.with_borrow(Clone::clone);
    let pages = pages.ok_or(CommandError::new("ERR no keys were listed for SCAN"))?;
    let end = pages.end(call.database, start, options.count_asked);
    let mut names = Vec::new();
    let mut add = |key: &[u8]| {
        let cursor = pages.cursor_of(key, keyspace.hash(key));
        if cursor >= start && (end == 0 || cursor < end) && options.lets_through(key) {
            names.push(key.to_vec());
        }
    };
    keyspace.for_each(call.now, |key, value, _| {
        if options.has_type_of(value) {
            add(key);
        }
    });
    // The keys on a page with TYPE are all copied.
    if options.type_name.is_none() {
        keyspace.uncopied_names().iter().for_each(|it| add(it));
    }
    write_page(end, &names, reply);
    Ok(())
}

/// The groups have listed more names than the transaction can remove, so this finds a key if there is one.
fn random_key<'a>(keyspace: &'a Keyspace, call: &Call) -> Option<&'a [u8]> {
    let (mut rng, names) = (call.rng(), keyspace.uncopied_names());
    let copied = keyspace.random_key(&mut rng, call.now);
    let is_copied = rng.below(keyspace.total_keys().max(1)) < keyspace.len();
    let listed = names.get(rng.below(names.len().max(1))).map(Vec::as_slice);
    copied.filter(|_| is_copied).or(listed).or(copied)
}

/// Whether a transaction has a command that [`needs_copies`].
pub fn needs_own_copies(args: &Args) -> bool {
    let mut within = Items::new(*args).filter_map(Item::command);
    may_find_keys(args) && within.any(|(_, command, args)| needs_copies(command, &args))
}
