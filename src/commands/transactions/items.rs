//! Reads the items of a [packed](super::packed) transaction, and of the steps that carry its commands.

use super::guards::{self, Guard};
use crate::scripting::terms::{FOUND_KEYS_MAX, FOUND_RUNS_MAX, FOUND_VALUES_MAX};
use crate::scripting::wanted_keys::WantedKeys;
use crate::{for_each_key, registry, Command, KeyFlags, Registered, Run};
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::canonical_int;

pub const GUARD: &[u8] = b"?";

pub(crate) const KNOWN: &[u8] = b"=";

pub const FOUND: &[u8] = b"+";

pub const UNCOUNTED: &[u8] = b"&";

/// One item of an RF.EXEC or RF.STAGE.
#[derive(Clone, Copy)]
pub enum Item<'a> {
    Guard {
        database: u16,
        /// The argument index of the key.
        key: usize,
        state: &'a [u8],
    },
    Known(&'a [u8]),
    Found {
        /// The argument index of the first key.
        first: usize,
        count: usize,
    },
    Command {
        database: u16,
        /// The argument index of the command name.
        first: usize,
        args: Args<'a>,
        /// `None` if this release does not know it.
        command: Option<&'static Registered>,
        is_counted: bool,
    },
}

impl<'a> Item<'a> {
    /// `all` are the arguments that the item comes from.
    pub fn guard(self, all: &Args<'a>) -> Option<Guard<'a>> {
        let Item::Guard {
            database,
            key,
            state,
        } = self
        else {
            return None;
        };
        let key = all.at(key);
        Some(Guard {
            database,
            key,
            state,
        })
    }

    /// The database, the command and the arguments of a known command.
    #[inline]
    pub fn command(self) -> Option<(u16, &'static Registered, Args<'a>)> {
        match self {
            Item::Command {
                database,
                args,
                command,
                ..
            } => Some((database, command?, args)),
            _ => None,
        }
    }
}

/// An iterator over the items in the arguments. It stops at the first malformed item.
#[derive(Clone)]
pub struct Items<'a> {
    pub(crate) args: Args<'a>,
    pub(crate) at: usize,
    /// The last command, which is often the next one too.
    last: Option<&'static Registered>,
}

impl<'a> Items<'a> {
    /// The items of an RF.EXEC.
    pub fn new(args: Args<'a>) -> Self {
        Self::starting_at(args, 1)
    }

    pub fn starting_at(args: Args<'a>, at: usize) -> Self {
        Self {
            args,
            at,
            last: None,
        }
    }

    /// The index of the next item's first argument.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Whether everything was read.
    pub(super) fn is_at_end(&self) -> bool {
        self.at == self.args.len()
    }

    #[inline]
    fn number(&self, at: usize) -> Option<i64> {
        match self.args.get(at)? {
            [digit @ b'0'..=b'9'] => Some(i64::from(digit - b'0')),
            digits => canonical_int(digits),
        }
    }

    fn database(&self, at: usize) -> Option<u16> {
        u16::try_from(self.number(at)?).ok()
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        let is_counted = self.args.get(self.at)? != UNCOUNTED;
        let at = self.at + usize::from(!is_counted);
        let kind = self.args.get(at)?;
        let (item, words) = if kind == GUARD {
            let guard = Item::Guard {
                database: self.database(at + 1)?,
                key: at + 2,
                state: self.args.get(at + 3)?,
            };
            (guard, 4)
        } else if kind == KNOWN {
            (Item::Known(self.args.get(at + 1)?), 2)
        } else if kind == FOUND {
            let count = usize::try_from(self.number(at + 1)?).ok()?;
            self.args.part(at + 2, count)?;
            let first = at + 2;
            (Item::Found { first, count }, 2 + count)
        } else {
            let count = usize::try_from(self.number(at + 1)?).ok()?;
            let args = self.args.part(at + 2, count).filter(|it| !it.is_empty())?;
            self.last = registry().called(&args, self.last);
            let command = Item::Command {
                database: self.database(at)?,
                first: at + 2,
                args,
                command: self.last,
                is_counted,
            };
            (command, 2 + count)
        };
        self.at = at + words;
        Some(item)
    }
}

/// Whether a group with this many databases can run all nested commands of a call. The call may come from a node of
/// another version.
pub fn can_run(command: &Command, args: &Args, databases: usize) -> bool {
    if command.keys_within.is_none() {
        return true;
    }
    let only_reads = matches!(command.run, Run::Read(_));
    let may_be_within = |within: &Registered| match within.command.run {
        // Unbounded nesting would overflow the stack.
        _ if within.command.keys_within.is_some() => false,
        Run::Read(_) => true,
        _ => within.runs_on_groups && !only_reads,
    };
    let mut items = Items::new(*args);
    let all_fit = items.by_ref().all(|item| match item {
        Item::Known(_) | Item::Found { .. } => true,
        Item::Guard { database, .. } => usize::from(database) < databases,
        Item::Command {
            database, command, ..
        } => usize::from(database) < databases && command.is_some_and(may_be_within),
    });
    all_fit && items.is_at_end()
}

/// Whether a call is a transaction after WATCH.
#[inline]
pub fn has_guards(command: &Command, args: &Args) -> bool {
    command.keys_within.is_some() && args.get(1) == Some(GUARD)
}

/// Whether a call has nested commands, at least one of which is a script.
pub fn holds_scripts(command: &Command, args: &Args) -> bool {
    command.keys_within.is_some() && has_script_item(args)
}

fn has_script_item(args: &Args) -> bool {
    let is_script = |item| match item {
        Item::Command { command, .. } => command.is_none_or(|it| it.command.is_scripting()),
        _ => false,
    };
    Items::new(*args).any(is_script)
}

/// Whether a call can run on copies from the selected database alone. A script counts if it can be run again, because it
/// then [asks for the others](WantedKeys::other_databases) when it needs them.
pub fn needs_one_database(command: &Command, selected: u16, args: &Args) -> bool {
    if command.keys_within.is_none() {
        return command.is_scripting() || !command.may_leave_database(args);
    }
    let may_run_again = may_find_keys(args);
    Items::new(*args).all(|item| match item {
        Item::Known(_) | Item::Found { .. } => true,
        Item::Guard { database, .. } => database == selected,
        Item::Command { .. } => item.command().is_some_and(|(database, within, args)| {
            let asks = within.command.is_scripting() && may_run_again;
            database == selected && (asks || !within.command.may_leave_database(&args))
        }),
    })
}

/// The guards of a call that are checked on their groups. Guards precede all other items.
pub fn versioned_guards<'a>(args: &Args<'a>) -> impl Iterator<Item = Guard<'a>> + 'a {
    let (args, is_packed) = (*args, args.at(0).starts_with(b"RF.EXEC"));
    let items = Items::new(args).take_while(move |_| is_packed);
    let all: Vec<Guard> = items.map_while(|item| item.guard(&args)).collect();
    // Checking only some of them there would gain nothing.
    let is_any = all.iter().any(|guard| guards::is_versioned(guard.state));
    all.into_iter().filter(move |_| is_any)
}

/// The index of the first argument after the [`versioned_guards`].
pub fn after_versioned_guards(args: &Args) -> usize {
    1 + 4 * versioned_guards(args).count()
}

/// The script calls in a call, with their databases: the call itself, or its nested commands.
pub fn scripts_within<'a>(
    command: &Command,
    database: u16,
    args: Args<'a>,
) -> impl Iterator<Item = (u16, Args<'a>)> {
    let itself = command.is_scripting().then_some((database, args));
    let within = (command.keys_within.is_some()).then(|| Items::new(args));
    let within = within.into_iter().flatten().filter_map(|item| match item {
        Item::Command { database, args, .. } => {
            let within = registry().called(&args, None)?;
            within.command.is_scripting().then_some((database, args))
        }
        _ => None,
    });
    itself.into_iter().chain(within)
}

pub(crate) fn keys_within(args: &Args, visit: &mut dyn FnMut(usize, KeyFlags)) {
    for_each_key_of(Items::new(*args), visit);
}

/// The keys of the items that start at argument `first`.
pub fn for_each_key_from<'a>(args: &Args<'a>, first: usize, mut visit: impl FnMut(&'a [u8])) {
    for_each_key_of(Items::starting_at(*args, first), &mut |at, _| {
        visit(args.at(at))
    });
}

fn for_each_key_of(items: Items, visit: &mut dyn FnMut(usize, KeyFlags)) {
    for item in items {
        match item {
            Item::Guard { key, .. } => visit(key, KeyFlags::RO_ACCESS),
            Item::Known(_) => {}
            Item::Found { first, count } => {
                (first..first + count).for_each(|at| visit(at, KeyFlags::RW_UPDATE));
            }
            Item::Command {
                first,
                args,
                command: Some(command),
                ..
            } => {
                for_each_key(command.command, &args, |at, flags| visit(first + at, flags));
            }
            Item::Command { .. } => {}
        }
    }
}

/// Whether a transaction may access keys that it does not name.
pub fn may_find_keys(args: &Args) -> bool {
    args.at(0).starts_with(b"RF.EXEC")
        && Items::new(*args).any(|item| matches!(item, Item::Found { .. }))
}

/// The argument indexes of the undeclared keys discovered so far.
pub fn found_places(args: &Args) -> Vec<usize> {
    let places = Items::new(*args).filter_map(|item| match item {
        Item::Found { first, count } => Some(first..first + count),
        _ => None,
    });
    places.flatten().collect()
}

/// The transaction's arguments with more discovered keys added. `None` if that exceeds the limit on keys or on runs.
/// All are fetched with their values, which its other commands may read.
pub fn with_found_keys(args: &Args, keys: &WantedKeys) -> Option<OwnedArgs> {
    let found = Items::new(*args).filter_map(|item| match item {
        Item::Found { count, .. } => Some(count),
        _ => None,
    });
    let (runs, found) = found.fold((0, keys.len()), |(runs, sum), count| {
        (runs + 1, sum + count)
    });
    // With scripts it runs on the worker's thread.
    let found_max = match has_script_item(args) {
        true => FOUND_VALUES_MAX,
        false => FOUND_KEYS_MAX,
    };
    if runs > FOUND_RUNS_MAX as usize || found > found_max as usize {
        return None;
    }
    let mut args = OwnedArgs::copy_of(args);
    args.extend([FOUND, keys.len().to_string().as_bytes()]);
    args.extend(keys.iter());
    Some(args)
}

pub const EXEC_CONFINED: &str = "RF.EXECCONFINED";

/// `RF.PUBLISH topic channel message reply` (`messages.rs`).
pub const PUBLISH: &str = "RF.PUBLISH";

#[inline]
pub fn is_message(command: &Registered) -> bool {
    command.command.name == PUBLISH
}
