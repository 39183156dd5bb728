//! The internal commands that pack a transaction's commands into one, so that they form a single log entry and run
//! atomically. Clients cannot call them.
//!
//! ```text
//! RF.EXEC      item ...      may allocate, and is refused when memory is full
//! RF.EXECFREE  item ...      writes without allocating, or continues a transaction that has begun
//! RF.EXECREAD  item ...      only reads, in one database
//!
//! item   ? database key state      unless the key is in this state (RF.STATE), nothing runs and the reply is null
//!        + count key ...           it may use keys that it does not name, so it runs on copies; these are the keys
//!                                  that earlier runs were missing
//!        = reply                   a reply that is known already (SELECT, PING)
//!        database count arg ...    a command with `count` arguments
//!        & database count arg ...  another group's share of a command such as DEL, which does not count as a call
//! ```
//!
//! The reply is an array of all their replies.

use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{canonical_int, Databases, Keyspace};

use super::super::element::expect_values;
use super::super::scripting::{self, WantedKeys, FOUND_KEYS_MAX, FOUND_RUNS_MAX, FOUND_VALUES_MAX};
use super::super::tally;
use super::super::{Call, CommandError, CommandResult};
use super::confined;
use super::guards::{self, Guard};
use super::on_copies::{self, needs_copies};
use super::WatchedKeys;
use crate::framework::registry::{for_each_key, registry, Registered};
use crate::framework::spec::{
    Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Merge, Run, Spread,
};
use crate::held_reads;
use crate::internal::staged::is_stageable;

pub const GUARD: &[u8] = b"?";
const KNOWN: &[u8] = b"=";
pub const FOUND: &[u8] = b"+";
pub const UNCOUNTED: &[u8] = b"&";

const PACKED: Command = Command {
    since: "7.2.0",
    family: CommandFamily::Transactions,
    complexity: "Depends on the commands within",
    arity: Arity::AtLeast(1),
    keys_within: Some(keys_within),
    ..Command::BASE
};

/// SLOWLOG shows the nested commands instead.
const OWN: Flags = Flags::INTERNAL.and(Flags::SKIP_SLOWLOG);
const WRITE: Flags = Flags::WRITE.and(OWN);

pub static COMMANDS: &[Command] = &[
    Command {
        name: "RF.EXEC",
        summary: "Runs the commands of a transaction, some of which may allocate memory.",
        flags: WRITE.and(Flags::DENYOOM),
        run: Run::Databases(exec),
        ..PACKED
    },
    Command {
        name: "RF.EXECFREE",
        summary: "Runs the commands of a transaction, regardless of maxmemory.",
        flags: WRITE,
        run: Run::Databases(exec),
        ..PACKED
    },
    Command {
        name: confined::EXEC_CONFINED,
        summary:
            "Runs the commands of a transaction, unless its scripts need keys of other groups.",
        flags: WRITE.and(Flags::DENYOOM),
        run: Run::Databases(confined::exec),
        semantics: confined::CONFINED_SINCE,
        ..PACKED
    },
    Command {
        name: "RF.EXECREAD",
        summary: "Runs the commands of a transaction that only reads.",
        flags: Flags::READONLY.and(OWN),
        run: Run::Read(exec_read),
        ..PACKED
    },
    Command {
        name: "RF.STATE",
        since: "7.2.0",
        family: CommandFamily::Transactions,
        complexity: "O(N), N: keys",
        summary: "Returns the state of keys, so that WATCH can detect changes.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
        flags: Flags::READONLY.and(Flags::INTERNAL),
        run: Run::Read(state),
        spread: Spread::ByKey(Merge::InKeyOrder),
        ..Command::BASE
    },
];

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
    pub fn command(self) -> Option<(u16, &'static Registered, Args<'a>)> {
        let Item::Command { database, args, .. } = self else {
            return None;
        };
        Some((database, registry().called(&args, None)?, args))
    }
}

/// An iterator over the items in the arguments. It stops at the first malformed item.
#[derive(Clone)]
pub struct Items<'a> {
    args: Args<'a>,
    at: usize,
}

impl<'a> Items<'a> {
    /// The items of an RF.EXEC.
    pub fn new(args: Args<'a>) -> Self {
        Self::starting_at(args, 1)
    }

    pub fn starting_at(args: Args<'a>, at: usize) -> Self {
        Self { args, at }
    }

    /// The index of the next item's first argument.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Whether everything was read.
    fn is_at_end(&self) -> bool {
        self.at == self.args.len()
    }

    fn number(&self, at: usize) -> Option<i64> {
        self.args.get(at).and_then(canonical_int)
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
            let command = Item::Command {
                database: self.database(at)?,
                first: at + 2,
                args: self
                    .args
                    .part(at + 2, count)
                    .filter(|args| !args.is_empty())?,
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
        Item::Command { database, args, .. } => {
            let within = registry().called(&args, None);
            usize::from(database) < databases && within.is_some_and(may_be_within)
        }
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
    let is_script = |item| match item {
        // Every EXEC that is applied gets here, so most commands are not looked up.
        Item::Command { args, .. } if !may_name_script(args.at(0)) => false,
        Item::Command { args, .. } => {
            let within = registry().called(&args, None);
            within.is_none_or(|within| within.command.is_scripting())
        }
        _ => false,
    };
    command.keys_within.is_some() && Items::new(*args).any(is_script)
}

fn may_name_script(name: &[u8]) -> bool {
    let starts = |with: &str| {
        (name.get(..with.len())).is_some_and(|it| it.eq_ignore_ascii_case(with.as_bytes()))
    };
    ["EVAL", "FCALL", "RF."].into_iter().any(starts)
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

/// Whether a group with this many databases can stage these items.
pub(crate) fn are_stageable(mut items: Items, databases: usize) -> bool {
    let all_fit = items.by_ref().all(|item| match item {
        Item::Guard { .. } => true,
        Item::Command { .. } => {
            (item.command()).is_some_and(|it| usize::from(it.0) < databases && is_stageable(it.1))
        }
        Item::Known(_) | Item::Found { .. } => false,
    });
    all_fit && items.is_at_end()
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

fn keys_within(args: &Args, visit: &mut dyn FnMut(usize, KeyFlags)) {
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
            Item::Command { first, args, .. } => {
                if let Some(command) = registry().called(&args, None) {
                    for_each_key(command.command, &args, |at, flags| visit(first + at, flags));
                }
            }
        }
    }
}

pub(crate) fn exec(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    if !are_as_seen(call, |database| databases.keyspace(database)) {
        reply.null_array();
        return Ok(());
    }
    let items = Items::new(call.args);
    if !may_find_keys(&call.args) {
        return run_all(call, items, reply, |command, call, reply| {
            held_reads::run_or_hold(databases, command, call, reply)
        });
    }
    let (mark, counted, mut proto) = (reply.mark(), tally::copy(), call.proto);
    let (result, met) = scripting::while_finding(|| {
        run_all(call, items, reply, |command, call, reply| {
            on_copies::run(databases, &mut proto, (command, call), reply)
        })
    });
    if !met.wants && !met.is_put_off {
        return result;
    }
    tally::go_back_to(counted);
    reply.rewind(mark);
    match met.is_put_off {
        true => reply.raw(scripting::PUT_OFF),
        false => met.missing.write(reply),
    }
    Ok(())
}

/// Whether a transaction may access keys that it does not name.
pub fn may_find_keys(args: &Args) -> bool {
    args.at(0).starts_with(b"RF.EXEC")
        && Items::new(*args).any(|item| matches!(item, Item::Found { .. }))
}

/// Whether a transaction has a command that [`needs_copies`].
pub fn needs_own_copies(args: &Args) -> bool {
    let mut within = Items::new(*args).filter_map(Item::command);
    may_find_keys(args) && within.any(|(_, command, args)| needs_copies(command, &args))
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
    let found_max = match holds_scripts(&PACKED, args) {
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

fn exec_read(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let watched = Items::new(call.args).map_while(|item| item.guard(&call.args));
    let summed = watched.filter(|guard| guards::has_fingerprint(guard.state));
    expect_values(
        reply,
        summed.filter_map(|it| keyspace.peek(it.key, call.now)),
    )?;
    if !are_as_seen(call, |_| keyspace) {
        reply.null_array();
        return Ok(());
    }
    run_all(
        call,
        Items::new(call.args),
        reply,
        |command, call, reply| held_reads::read(keyspace, command, call, reply),
    )
}

/// Whether all watched keys are unchanged since WATCH.
fn are_as_seen<'a>(call: &Call, keyspace: impl Fn(u16) -> &'a Keyspace) -> bool {
    let mut all = Items::new(call.args).map_while(|item| item.guard(&call.args));
    all.all(|it| guards::holds_in(keyspace(it.database), it.key, it.state, call.now))
}

/// The call of the command with this number, counted from 1, within `whole`.
pub(crate) fn call_within<'a>(
    whole: &Call,
    number: u64,
    database: u16,
    args: Args<'a>,
) -> Call<'a> {
    // Use a different seed increment from the one between an entry's commands, so that no seed is used twice.
    let step = number.wrapping_mul(0xD1B5_4A32_D192_ED03);
    Call {
        args,
        database,
        seed: whole.seed.wrapping_add(step),
        ..*whole
    }
}

/// See [`Reply::give_up_parts`].
const LARGE_READ_BYTES: usize = 16 << 10;

/// Runs the commands among `items` with `run`, and writes the array of their replies.
pub(crate) fn run_all(
    call: &Call,
    items: Items,
    reply: &mut Reply,
    mut run: impl FnMut(&Registered, &Call, &mut Reply) -> CommandResult,
) -> CommandResult {
    let items = items.filter(|item| matches!(item, Item::Known(_) | Item::Command { .. }));
    reply.array(items.clone().count());
    let mut large_reads = Vec::new();
    for (item, number) in items.zip(1u64..) {
        if let Item::Known(known) = item {
            reply.raw(known);
            continue;
        }
        // Invariant 9 would break if one replica ran what another skipped.
        let known = item.command();
        let (database, command, args) = known.expect("a transaction holds known commands");
        let is_counted = matches!(item, Item::Command { is_counted, .. } if is_counted);
        let (mark, started) = (reply.mark(), is_counted.then(tally::start).flatten());
        match run(command, &call_within(call, number, database, args), reply) {
            Ok(()) => {}
            // The whole transaction is then offloaded from the worker.
            Err(CommandError::TooLong) => return Err(CommandError::TooLong),
            Err(error) => {
                reply.rewind(mark);
                error.write(reply);
            }
        }
        let error = reply.since(mark).strip_prefix(b"-");
        tally::ended(started, command, &args, error);
        reply.end_part(mark);
        if reply.mark() - mark >= LARGE_READ_BYTES && !command.is_write {
            large_reads.push(mark..reply.mark());
        }
    }
    reply.give_up_parts(&large_reads);
    Ok(())
}

fn state(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if guards::needs_fingerprints(keyspace, call) {
        let values = call.args.from(1).map(|key| keyspace.peek(key, call.now));
        expect_values(reply, values.flatten())?;
    }
    reply.array(call.len() - 1);
    for key in call.args.from(1) {
        reply.bulk(&guards::state_of(keyspace, key, call));
    }
    Ok(())
}

/// An RF.EXEC or one of its variants.
#[derive(Clone, Debug)]
pub struct Packed {
    pub database: u16,
    pub args: OwnedArgs,
}

impl Packed {
    /// The same transaction, as if [`Packing::may_find_keys`] had been called.
    pub fn finding_keys(&self) -> Self {
        let mut packed = self.clone();
        if !may_find_keys(&self.args.as_args()) {
            packed.args.extend([FOUND, b"0"]);
        }
        packed
    }
}

/// Builds an RF.EXEC.
#[derive(Default)]
pub struct Packing {
    /// The items so far.
    words: OwnedArgs,
    /// The database of the first item that has one.
    database: Option<u16>,
    is_in_several_databases: bool,
    writes: bool,
    grows: bool,
    may_find_keys: bool,
}

impl Packing {
    /// Reserves space for `items` items, with `args` arguments and `bytes` bytes in total.
    pub fn with_capacity(items: usize, args: usize, bytes: usize) -> Self {
        Self {
            words: OwnedArgs::with_capacity(1 + 2 * items + args, 16 + 8 * items + bytes),
            ..Self::default()
        }
    }

    /// Adds guards, so that nothing runs unless these keys are unchanged since WATCH.
    pub fn watched(&mut self, watched: Option<&WatchedKeys>) {
        for (database, key, state) in watched.iter().flat_map(|watched| watched.states()) {
            self.guard(database, key, state);
        }
    }

    pub(super) fn guard(&mut self, database: u16, key: &[u8], state: &[u8]) {
        self.is_in(database);
        let mut number = itoa::Buffer::new();
        (self.words).extend([GUARD, number.format(database).as_bytes(), key, state]);
    }

    pub fn known(&mut self, reply: impl AsRef<[u8]>) {
        self.words.extend([KNOWN, reply.as_ref()]);
    }

    /// Records that a nested command may use keys that it does not name.
    pub fn may_find_keys(&mut self) {
        self.may_find_keys = true;
    }

    /// Keeps the next command out of the statistics.
    pub(super) fn uncounted(&mut self) {
        self.words.extend([UNCOUNTED]);
    }

    /// Adds a call that [`needs_copies`].
    pub fn command_on_copies(&mut self, database: u16, command: &Registered, args: &Args) {
        if !command.runs_on_groups {
            // It is counted when it runs on the connection.
            self.uncounted();
        }
        self.command(database, command, args.from(0));
        // RF.EXECREAD cannot tell which keys were copied.
        (self.may_find_keys, self.writes) = (true, true);
    }

    /// `words` are its name and arguments.
    pub fn command(
        &mut self,
        database: u16,
        command: &Registered,
        words: impl ExactSizeIterator<Item = impl AsRef<[u8]>>,
    ) {
        self.is_in(database);
        // RF.EXECREAD holds only plain reads, and no scripts.
        self.writes |= !matches!(command.command.run, Run::Read(_));
        self.grows |= command.takes_memory;
        for number in [usize::from(database), words.len()] {
            self.words.extend([itoa::Buffer::new().format(number)]);
        }
        self.words.extend(words);
    }

    fn is_in(&mut self, database: u16) {
        let first = *self.database.get_or_insert(database);
        self.is_in_several_databases |= first != database;
    }

    /// Takes the command, if there is anything to run. `has_begun`: earlier commands of the
    /// transaction have run, so it must not be refused for lack of memory.
    pub fn take(&mut self, has_begun: bool) -> Option<Packed> {
        if self.words.as_args().is_empty() {
            return None;
        }
        let mut packing = std::mem::take(self);
        if packing.may_find_keys {
            packing.words.extend([FOUND, b"0"]);
        }
        let name = match (packing.writes, packing.grows && !has_begun) {
            (_, true) => "RF.EXEC",
            (false, _) if !packing.is_in_several_databases => "RF.EXECREAD",
            _ => "RF.EXECFREE",
        };
        packing.words.extend_front([name]);
        Some(Packed {
            database: packing.database.unwrap_or(0),
            args: packing.words,
        })
    }
}
