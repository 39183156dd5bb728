//! Commands that a node writes into its own log. Clients cannot call them.

pub mod effects;
pub mod exclusive;
pub mod parts;
pub(crate) mod pops;
pub mod put_back;
pub mod recording;
pub mod redo;
pub mod sessions;
pub mod sizes;
pub mod slot_flush;
pub mod staged;
pub mod trial;
pub mod two_phase;
pub mod uploads;

use ringfort_protocol::{parse_i64, Args, OwnedArgs, Reply};
use ringfort_store::rdb::{short_string, KeyRecords};
use ringfort_store::{
    Databases, Deadline, DetachedValue, Keyspace, Limits, StringForm, Timestamp, LIMITS_ALWAYS_HELD,
};

use super::blocking::{BlockingKeyState, BlockingType, BlockingWait};
use super::events::HASH;
use super::large_work::expect_encoded;
use super::{Call, CommandError, CommandResult};
use crate::framework::spec::{
    Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Merge, Run, Spread,
};
use crate::transactions::guards::VERSIONS_SINCE;

/// An option that the import adds to writes from a Redis server, so that they have the same result here. With it, XADD
/// takes both the entry id and the idempotent id, and is never treated as a duplicate. BF.RESERVE and BF.INSERT size
/// the filter exactly as Redis does.
pub const REPLAY: &str = "RF.REPLAY";

/// The first semantics version with RF.NAMES.
pub const NAMES_SINCE: u16 = 9;

/// The commands with which the cluster port covers a part of a group's slots.
pub const SLOT_KEYS: &str = "RF.SLOTKEYS";
pub const PURGE: &str = "RF.PURGE";

/// Defaults for the commands that block until a key has data, without consuming it.
const AWAIT: Command = Command {
    since: "7.2.0",
    family: CommandFamily::Generic,
    complexity: "O(N), N: keys",
    arity: Arity::AtLeast(2),
    keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
    flags: Flags::READONLY.and(Flags::INTERNAL),
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "RF.COPIES",
        since: "7.2.0",
        family: CommandFamily::Server,
        summary:
            "Returns the number of replicas that have everything the group leader has applied.",
        arity: Arity::AtLeast(4),
        flags: Flags::READONLY.and(Flags::INTERNAL),
        run: Run::Group,
        ..Command::BASE
    },
    Command {
        name: sizes::SIZES,
        since: "7.2.0",
        family: CommandFamily::Server,
        complexity: "O(N), N: databases",
        summary: "Returns the sizes of a group's databases.",
        arity: Arity::AtLeast(1),
        flags: Flags::READONLY.and(Flags::INTERNAL),
        semantics: sizes::SIZES_SINCE,
        run: Run::View(sizes::sizes),
        spread: Spread::Everywhere(Merge::Concat),
        ..Command::BASE
    },
    Command {
        name: "RF.LISTS",
        summary: "Blocks until one of the keys holds a list.",
        waits: Some(BlockingWait::LIST.reading()),
        run: Run::Read(has_list),
        ..AWAIT
    },
    Command {
        name: "RF.ZSETS",
        summary: "Blocks until one of the keys holds a sorted set.",
        waits: Some(BlockingWait::ZSET.reading()),
        run: Run::Read(has_zset),
        ..AWAIT
    },
    Command {
        name: "RF.LIMITS",
        since: "7.2.0",
        family: CommandFamily::Server,
        summary: "Sets the thresholds of compact encodings and the longest string of a group.",
        arity: Arity::AtLeast(1 + LIMITS_ALWAYS_HELD),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Databases(limits),
        spread: Spread::Together,
        ..Command::BASE
    },
    Command {
        name: "RF.WALL",
        since: "7.2.0",
        family: CommandFamily::Server,
        summary: "Sets the offset of the wall clock from a group's time, in milliseconds.",
        arity: Arity::Exact(2),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Databases(wall),
        spread: Spread::Together,
        ..Command::BASE
    },
    Command {
        name: "RF.META",
        since: "7.2.0",
        family: CommandFamily::Server,
        complexity: "O(N), N: size of the topology",
        summary: "Changes the topology of the cluster.",
        arity: Arity::Exact(2),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Meta,
        spread: Spread::Together,
        ..Command::BASE
    },
    Command {
        name: PUT,
        since: "7.2.0",
        complexity: "O(N), N: size of the value",
        summary: "Sets a key to a value computed by a cross-group command.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::OW_UPDATE)],
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Write(put),
        ..Command::BASE
    },
    Command {
        name: "RF.AT",
        since: "8.2.0",
        complexity: "Depends on the command",
        summary: "Repeats a write of a cross-group command, with the time and seed that it had.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        flags: Flags::WRITE.and(Flags::INTERNAL),
        semantics: VERSIONS_SINCE,
        run: Run::Write(recording::run_at),
        ..Command::BASE
    },
    Command {
        name: sessions::AFTER,
        since: "8.2.0",
        family: CommandFamily::Transactions,
        complexity: "O(N), N: keys",
        summary: "Runs a read unless its keys have changed after a log index.",
        arity: Arity::AtLeast(3),
        flags: Flags::READONLY.and(Flags::INTERNAL),
        semantics: VERSIONS_SINCE,
        run: Run::Read(|_, _, _| Err(NOT_UNWRAPPED)),
        ..Command::BASE
    },
    Command {
        name: "RF.DELEGATE",
        since: "8.2.0",
        family: CommandFamily::Transactions,
        complexity: "Depends on the command",
        summary: "Has a group's leader coordinate a cross-group command.",
        arity: Arity::AtLeast(2),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        semantics: VERSIONS_SINCE,
        run: Run::Databases(|_, _, _| Err(NOT_UNWRAPPED)),
        ..Command::BASE
    },
    Command {
        name: "RF.REMOVE",
        since: "7.2.0",
        summary:
            "Removes a key for a cross-group command; before semantics version 6 also for eviction.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RM_DELETE)],
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Write(remove),
        ..Command::BASE
    },
    Command {
        name: EVICT,
        since: "8.2.0",
        complexity: "O(N), N: keys",
        summary: "Evicts keys: any, or only those that have a TTL.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(2, -1, 1, KeyFlags::RM_DELETE)],
        flags: Flags::WRITE.and(Flags::INTERNAL),
        semantics: 6,
        run: Run::Write(evict),
        ..Command::BASE
    },
    Command {
        name: PURGE,
        since: "8.2.0",
        complexity: "O(N), N: keys",
        summary: "Removes keys for a flush of some slots, without keyspace events.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RM_DELETE)],
        flags: Flags::WRITE.and(Flags::INTERNAL),
        semantics: 10,
        run: Run::Write(remove),
        spread: Spread::ByKey(Merge::Sum),
        ..Command::BASE
    },
    Command {
        name: slot_flush::PURGE_SLOTS,
        since: "8.8.0",
        complexity: "O(N), N: keys in the database",
        summary: "Removes all keys of some slots in one step.",
        arity: Arity::Exact(4),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        semantics: 12,
        run: Run::Databases(slot_flush::run),
        spread: Spread::Everywhere(Merge::Ok),
        ..Command::BASE
    },
    Command {
        name: SLOT_KEYS,
        since: "8.2.0",
        complexity: "O(N), N: keys in the page",
        summary: "Counts or lists the keys of some slots, one page at a time.",
        arity: Arity::AtLeast(3),
        flags: Flags::READONLY.and(Flags::INTERNAL),
        semantics: 10,
        run: Run::Leader,
        spread: Spread::Everywhere(Merge::Concat),
        ..Command::BASE
    },
    Command {
        name: "RF.SWEEP",
        since: "7.2.0",
        complexity: "O(N), N: keys in the range",
        summary: "Removes expired keys in a range of hashes.",
        arity: Arity::Exact(3),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Write(sweep),
        ..Command::BASE
    },
    Command {
        name: "RF.SWEEPFIELDS",
        since: "8.2.0",
        complexity: "O(N), N: fields removed",
        summary: "Removes expired hash fields.",
        arity: Arity::Exact(1),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        semantics: 3,
        run: Run::Write(sweep_fields),
        ..Command::BASE
    },
    Command {
        name: "RF.NAMES",
        since: "8.2.0",
        complexity: "O(N), N: keys in the range",
        summary: "Lists the matching keys between two cursors of a script's SCAN.",
        arity: Arity::Exact(4),
        flags: Flags::READONLY.and(Flags::INTERNAL),
        semantics: NAMES_SINCE,
        run: Run::Read(crate::generic::names_between),
        spread: Spread::Everywhere(Merge::Concat),
        ..Command::BASE
    },
];

pub(crate) const NOT_UNWRAPPED: CommandError = CommandError::Syntax;

/// The command that sets a key to a value computed elsewhere.
pub const PUT: &str = "RF.PUT";

/// RF.PUT's options for [`StringForm::Raw`] and [`StringForm::Bytes`], which the record does not encode.
const RAW: &str = "RAW";
const BYTES: &str = "BYTES";

/// The arguments of RF.PUT. `record` appends the output of [`put_record`](ringfort_store::rdb::put_record). `room`
/// bytes are reserved before it in the buffer.
pub fn put_args(
    key: &[u8],
    form: StringForm,
    room: usize,
    record: impl FnOnce(&mut Vec<u8>),
) -> OwnedArgs {
    let mut args = OwnedArgs::with_room(room);
    args.extend_with(record);
    args.extend_front([PUT.as_bytes(), key]);
    args.extend(form_word(form));
    args
}

fn form_word(form: StringForm) -> Option<&'static [u8]> {
    match form {
        StringForm::Natural => None,
        StringForm::Bytes => Some(BYTES.as_bytes()),
        StringForm::Raw => Some(RAW.as_bytes()),
    }
}

/// The arguments of RF.LIMITS.
pub fn limits_args(limits: &Limits) -> OwnedArgs {
    let numbers = limits.to_numbers();
    let name = std::iter::once("RF.LIMITS".to_string());
    OwnedArgs::new(name.chain(numbers.iter().map(i64::to_string)))
}

const EVICT: &str = "RF.EVICT";
const WITH_TTL: &str = "TTL";

/// The arguments of RF.EVICT.
pub fn evict_args<'a>(with_ttl_only: bool, keys: impl Iterator<Item = &'a [u8]>) -> OwnedArgs {
    let which = if with_ttl_only { WITH_TTL } else { "ANY" };
    OwnedArgs::new([EVICT, which].map(str::as_bytes).into_iter().chain(keys))
}

/// The arguments of RF.WALL.
pub fn wall_args(ahead_ms: i64) -> OwnedArgs {
    OwnedArgs::new(["RF.WALL".to_string(), ahead_ms.to_string()])
}

fn wall(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    databases.set_wall_ahead_ms(call.int(1)?);
    reply.ok();
    Ok(())
}

fn limits(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let numbers = (1..call.len()).map(|at| call.int(at));
    let numbers = numbers.collect::<Result<Vec<_>, _>>()?;
    databases.set_limits(Limits::from_numbers(&numbers).ok_or(CommandError::Syntax)?);
    reply.ok();
    Ok(())
}

fn put(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let key = call.arg(1);
    if let Some(held) = keyspace.take_given(key) {
        put_held(keyspace, key, held, call.now);
        reply.ok();
        return Ok(());
    }
    expect_encoded(reply, call.arg(2).len())?;
    // By far the most common case: store a string directly, without an intermediate copy.
    match short_string(call.arg(2)).filter(|_| call.len() == 3) {
        Some((deadline, string)) => {
            let deadline = deadline.map(|at| own_time(keyspace, at));
            let deadline = deadline.map_or(Deadline::None, Deadline::At);
            keyspace.without_events(|keyspace| keyspace.set_str(key, &string, deadline, call.now));
        }
        None => put_held(keyspace, key, held_in(&call.args)?, call.now),
    }
    reply.ok();
    Ok(())
}

fn put_held(keyspace: &mut Keyspace, key: &[u8], mut held: DetachedValue, now: Timestamp) {
    held.deadline = held.deadline.map(|at| own_time(keyspace, at));
    // The keyspace events are published where the original command ran.
    keyspace.without_events(|keyspace| keyspace.set_held(key, held, now));
}

/// Converts a wall-clock expiry time, which may come from another group, to this group's time.
fn own_time(keyspace: &Keyspace, at: Timestamp) -> Timestamp {
    let at = i64::try_from(at.0).unwrap_or(i64::MAX);
    Timestamp(keyspace.at_wall_ms(at).max(0) as u64)
}

/// Decodes the value in the arguments of RF.PUT.
///
/// # Errors
/// If the record is malformed.
pub fn held_in(args: &Args) -> Result<DetachedValue, CommandError> {
    let is = |word: &str| args.get(3).is_some_and(|arg| arg == word.as_bytes());
    let record = KeyRecords::new(args.at(2)).next().and_then(Result::ok);
    let record = record.ok_or(CommandError::new("ERR Bad data format"))?;
    Ok(DetachedValue {
        value: record.value,
        form: match () {
            () if is(RAW) => StringForm::Raw,
            () if is(BYTES) => StringForm::Bytes,
            () => StringForm::Natural,
        },
        deadline: record.deadline,
        item_flags: record.item_flags,
    })
}

fn has_list(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    has_any(keyspace, call, BlockingType::List, reply)
}

fn has_zset(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    has_any(keyspace, call, BlockingType::ZSet, reply)
}

fn has_any(
    keyspace: &Keyspace,
    call: &Call,
    wanted: BlockingType,
    reply: &mut Reply,
) -> CommandResult {
    let mut found = call
        .args
        .from(1)
        .map(|key| BlockingKeyState::at(keyspace, key, call.now));
    match found.any(|found| matches!(found, BlockingKeyState::Elements(kind, _) if kind == wanted))
    {
        true => reply.int(1),
        false => reply.null_array(),
    }
    Ok(())
}

fn remove(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let removed = call
        .args
        .from(1)
        .filter(|key| keyspace.remove(key, call.now));
    reply.int(removed.count() as i64);
    Ok(())
}

fn evict(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let with_ttl_only = call.arg(1) == WITH_TTL.as_bytes();
    reply.int(keyspace.evict(call.args.from(2), with_ttl_only, call.now) as i64);
    Ok(())
}

fn sweep(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let [from, to] = [1, 2].map(|index| parse_i64(call.arg(index)).map(|hash| hash as u64));
    let (from, to) = (
        from.ok_or(CommandError::NotAnInteger)?,
        to.ok_or(CommandError::NotAnInteger)?,
    );
    reply.int(keyspace.remove_due(from, to, call.now) as i64);
    Ok(())
}

/// The maximum numbers of hashes and of fields that one RF.SWEEPFIELDS visits, because it blocks other commands.
pub const FIELDS_SWEPT: (usize, usize) = (64, 4096);

fn sweep_fields(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let removed = keyspace.remove_due_fields(call.now, FIELDS_SWEPT, |keyspace, key| {
        keyspace.notify(HASH, "hexpired", key);
    });
    reply.int(removed as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::testing::TestGroup;
    use super::*;
    use ringfort_store::rdb::put_record;
    use ringfort_store::{Deadline, KeyMarks, StrRef, ValueRef};

    #[test]
    fn a_sweep_removes_what_is_due_and_nothing_else() {
        let mut group = TestGroup::new();
        let now = group.now;
        let keyspace = group.databases.keyspace_mut(0);
        keyspace.set_str(b"gone", b"v", Deadline::At(Timestamp(now.0 + 10)), now);
        keyspace.set_str(b"later", b"v", Deadline::At(Timestamp(now.0 + 1000)), now);
        keyspace.set_str(b"ever", b"v", Deadline::None, now);
        group.advance(11);
        assert_eq!(group.run("RF.SWEEP 0 -1"), ":1");
        assert_eq!(group.databases.keyspace(0).len(), 2);
    }

    #[test]
    fn a_put_brings_value_and_deadline() {
        let mut group = TestGroup::new();
        let at = Timestamp(group.now.0 + 500);
        let mut record = Vec::new();
        put_record(
            0,
            b"k",
            Some(at).into(),
            ValueRef::Str(StrRef::Bytes(b"v")),
            &mut record,
        );
        assert_eq!(group.run_args([&b"RF.PUT"[..], b"k", &record]), "+OK");
        assert_eq!(group.run("GET k"), "$1 v");
        assert_eq!(
            group.databases.keyspace(0).deadline(b"k", group.now),
            Some(Some(at))
        );
        assert_eq!(group.run("RF.REMOVE k"), ":1");
        assert_eq!(group.run("GET k"), "$-1");
    }

    #[test]
    fn a_put_keeps_the_form_of_a_string() {
        let mut group = TestGroup::new();
        let mut record = Vec::new();
        let value = ValueRef::Str(StrRef::Bytes(b"12"));
        put_record(0, b"k", KeyMarks::default(), value, &mut record);
        for (form, encoding) in [
            (StringForm::Natural, "$3 int"),
            (StringForm::Bytes, "$6 embstr"),
            (StringForm::Raw, "$3 raw"),
        ] {
            group.raw(&put_args(b"k", form, 0, |out| out.extend(&record)).as_args());
            assert_eq!(group.run("OBJECT ENCODING k"), encoding);
        }
    }

    #[test]
    fn limits_arrive_as_they_were_sent() {
        let mut group = TestGroup::new();
        let wanted = Limits {
            hash_max_listpack_entries: 3,
            bulk_len_max: 1 << 40,
            ..Limits::default()
        };
        group.raw(&limits_args(&wanted).as_args());
        assert_eq!(*group.databases.limits(), wanted);
        let further = Limits {
            hll_sparse_max_bytes: 100,
            ..wanted
        };
        group.raw(&limits_args(&further).as_args());
        assert_eq!(*group.databases.limits(), further);
    }

    #[test]
    fn limits_are_logged_as_old_nodes_know_them() {
        let args = limits_args(&Limits::default());
        let words: Vec<_> = args.as_args().from(0).collect();
        let wanted = "RF.LIMITS 128 64 -2 512 128 64 128 64 536870912";
        let wanted: Vec<_> = wanted.split(' ').map(str::as_bytes).collect();
        assert_eq!(words, wanted);
    }
}
