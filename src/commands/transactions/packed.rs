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

use super::items::EXEC_CONFINED;
use crate::state::exec_steps::Packed;
use crate::transactions::items::{
    keys_within, may_find_keys, Item, Items, FOUND, GUARD, KNOWN, UNCOUNTED,
};
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{Databases, Keyspace};

use super::super::element::expect_values;
use super::super::scripting::{self};
use super::super::{tally, Call, CommandError, CommandResult};
use super::guards::{self};
use super::on_copies::{self};
use super::{confined, WatchedKeys};
use crate::framework::registry::Registered;
use crate::framework::spec::{
    Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Merge, Run, Spread,
};
use crate::held_reads;
use crate::internal::staged::is_stageable;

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
        name: EXEC_CONFINED,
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
            words: OwnedArgs::with_capacity(1 + 2 * items + args, 16 + 8 * (items + args) + bytes),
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
        self.begin_command(database, command, words.len());
        self.words.extend(words);
    }

    /// Like [`Packing::command`], and faster.
    #[inline]
    pub fn call(&mut self, database: u16, command: &Registered, args: &Args) {
        self.begin_command(database, command, args.len());
        self.words.append(args);
    }

    #[inline]
    fn begin_command(&mut self, database: u16, command: &Registered, words: usize) {
        self.is_in(database);
        // RF.EXECREAD holds only plain reads, and no scripts.
        self.writes |= !matches!(command.command.run, Run::Read(_));
        self.grows |= command.takes_memory;
        for number in [usize::from(database), words] {
            self.words.extend([itoa::Buffer::new().format(number)]);
        }
    }

    /// Adds all items of another packed transaction, which has neither guards nor scripts.
    pub fn items_of(&mut self, database: u16, command: &Registered, args: &Args) {
        self.is_in(database);
        self.writes |= command.is_write;
        self.words.append(&args.tail());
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
