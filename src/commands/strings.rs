//! Declarations of the string commands. The handlers are in the submodules.

mod compare;
mod compare_table;
mod counters;
mod increx;
mod lcs;
mod many;
mod options;
mod ranges;
#[cfg(test)]
mod tests;
mod values;

pub use compare_table::COMMANDS as COMPARING;
pub use increx::COMMANDS as INCREX;

use super::events::{always, if_any, STRING};
use super::generic::expire_table::EXPIRY_OR_PERSIST;
use super::CommandError;
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Leaves, Merge, Run, Spread,
};
use crate::propagation::{DEADLINE, STRING_PART};

/// The first semantics version with the comparison options.
const SINCE_SEMANTICS: u16 = 3;

/// The error for a string that would exceed `proto-max-bulk-len`.
const TOO_LONG: CommandError =
    CommandError::Fixed(&"ERR string exceeds maximum allowed size (proto-max-bulk-len)");

const KEY: Arg = Arg::key("key");
const VALUE: Arg = Arg::string("value");
const WRITE_FAST: Flags = Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST);
const READ_FAST: Flags = Flags::READONLY.and(Flags::FAST);
const KEYS_AND_VALUES: &[Arg] = &[Arg::block("data", &[KEY, VALUE]).multiple()];
const RANGE_COMPLEXITY: &str = "O(N), N: bytes returned";

const BASE: Command = Command {
    family: CommandFamily::String,
    acl: Acl::STRING,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "APPEND",
        since: "2.0.0",
        complexity: "O(N), N: bytes added",
        summary: "Appends to a string; a missing key counts as empty.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[KEY, VALUE],
        flags: WRITE_FAST,
        run: Run::Write(ranges::append),
        propagation: STRING_PART,
        event: always(STRING, "append"),
        ..BASE
    },
    Command {
        name: "DECR",
        summary: "Decrements a number by 1; a missing key counts as 0.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[KEY],
        flags: WRITE_FAST,
        run: Run::Write(counters::decr),
        event: always(STRING, "incrby"),
        ..BASE
    },
    Command {
        name: "DECRBY",
        summary: "Subtracts from a number; a missing key counts as 0.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[KEY, Arg::int("decrement")],
        flags: WRITE_FAST,
        run: Run::Write(counters::decrby),
        event: always(STRING, "incrby"),
        ..BASE
    },
    Command {
        name: "GET",
        summary: "Reads a string.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[KEY],
        flags: READ_FAST,
        run: Run::Read(values::get),
        ..BASE
    },
    Command {
        name: "GETDEL",
        since: "6.2.0",
        summary: "Reads a string and removes its key.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[KEY],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(values::getdel),
        ..BASE
    },
    Command {
        name: "GETEX",
        since: "6.2.0",
        summary: "Returns a string and optionally changes its TTL.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE).noted("the deadline may change")],
        args: &[KEY, EXPIRY_OR_PERSIST],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(values::getex),
        propagation: DEADLINE,
        ..BASE
    },
    Command {
        name: "GETRANGE",
        since: "2.4.0",
        complexity: RANGE_COMPLEXITY,
        summary: "Reads a part of a string.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[KEY, Arg::int("start"), Arg::int("end")],
        flags: Flags::READONLY,
        run: Run::Read(ranges::getrange),
        ..BASE
    },
    Command {
        name: "GETSET",
        summary: "Replaces a string and returns the old value.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[KEY, VALUE],
        flags: WRITE_FAST,
        run: Run::Write(values::getset),
        event: always(STRING, "set"),
        deprecated: Some(("6.2.0", "`SET ... GET`")),
        ..BASE
    },
    Command {
        name: "INCR",
        summary: "Increments a number by 1; a missing key counts as 0.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[KEY],
        flags: WRITE_FAST,
        run: Run::Write(counters::incr),
        event: always(STRING, "incrby"),
        ..BASE
    },
    Command {
        name: "INCRBY",
        summary: "Adds to a number; a missing key counts as 0.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[KEY, Arg::int("increment")],
        flags: WRITE_FAST,
        run: Run::Write(counters::incrby),
        event: always(STRING, "incrby"),
        ..BASE
    },
    Command {
        name: "INCRBYFLOAT",
        since: "2.6.0",
        summary: "Adds to a floating-point number; a missing key counts as 0.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[KEY, Arg::double("increment")],
        flags: WRITE_FAST,
        run: Run::Write(counters::incrbyfloat),
        event: always(STRING, "incrbyfloat"),
        ..BASE
    },
    Command {
        name: "LCS",
        since: "7.0.0",
        complexity: "O(N*M), N and M: bytes of the two strings",
        summary: "Finds the longest subsequence that two strings share.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, 1, 1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key1"),
            Arg::key("key2"),
            Arg::word("len", "LEN").optional(),
            Arg::word("idx", "IDX").optional(),
            Arg::int("min-match-len").after("MINMATCHLEN").optional(),
            Arg::word("withmatchlen", "WITHMATCHLEN").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(lcs::lcs),
        ..BASE
    },
    Command {
        name: "MGET",
        complexity: "O(N), N: keys",
        summary: "Reads several strings at once.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
        args: &[KEY.multiple()],
        flags: READ_FAST,
        run: Run::Read(many::mget),
        spread: Spread::ByKey(Merge::InKeyOrder),
        tips: &["request_policy:multi_shard"],
        ..BASE
    },
    Command {
        name: "MSET",
        since: "1.0.1",
        complexity: "O(N), N: keys",
        summary: "Sets several strings at once.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, -1, 2, KeyFlags::OW_UPDATE)],
        args: KEYS_AND_VALUES,
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(many::mset),
        spread: Spread::ByKey(Merge::Ok),
        tips: &[
            "request_policy:multi_shard",
            "response_policy:all_succeeded",
        ],
        ..BASE
    },
    Command {
        name: "MSETNX",
        since: "1.0.1",
        complexity: "O(N), N: keys",
        summary: "Sets several strings if none of the keys exists.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, -1, 2, KeyFlags::OW_INSERT)],
        args: KEYS_AND_VALUES,
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(many::msetnx),
        ..BASE
    },
    Command {
        name: "PSETEX",
        since: "2.6.0",
        summary: "Sets a string with a TTL in milliseconds.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::OW_UPDATE)],
        args: &[KEY, Arg::int("milliseconds"), VALUE],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(values::psetex),
        deprecated: Some(("2.6.12", "`SET ... PX`")),
        ..BASE
    },
    Command {
        name: "SET",
        summary: "Sets a string, whatever the key held.",
        arity: Arity::AtLeast(3),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE.and(KeyFlags::VARIABLE_FLAGS))
                .noted("GET reads the old value"),
        ],
        args: &[
            KEY,
            VALUE,
            compare_table::SET_CONDITION,
            Arg::word("get", "GET").since("6.2.0").optional(),
            Arg::one_of(
                "expiration",
                &[
                    Arg::int("seconds").after("EX").since("2.6.12"),
                    Arg::int("milliseconds").after("PX").since("2.6.12"),
                    Arg::unix_time("unix-time-seconds")
                        .after("EXAT")
                        .since("6.2.0"),
                    Arg::unix_time("unix-time-milliseconds")
                        .after("PXAT")
                        .since("6.2.0"),
                    Arg::word("keepttl", "KEEPTTL").since("6.0.0"),
                ],
            )
            .optional(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(values::set),
        leaves: Some(Leaves {
            args_min: 4,
            answer: values::leave_for_set,
        }),
        history: &[
            ("2.6.12", "Accepts `EX`, `PX`, `NX`, `XX`."),
            ("6.0.0", "Accepts `KEEPTTL`."),
            ("6.2.0", "Accepts `GET`, `EXAT`, `PXAT`."),
            ("7.0.0", "Accepts `GET` with `NX`."),
            ("8.4.0", "Accepts `IFEQ`, `IFNE`, `IFDEQ`, `IFDNE`."),
        ],
        ..BASE
    },
    Command {
        name: "SETEX",
        since: "2.0.0",
        summary: "Sets a string with a TTL in seconds.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::OW_UPDATE)],
        args: &[KEY, Arg::int("seconds"), VALUE],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(values::setex),
        deprecated: Some(("2.6.12", "`SET ... EX`")),
        ..BASE
    },
    Command {
        name: "SETNX",
        summary: "Sets a string if the key does not exist.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::OW_INSERT)],
        args: &[KEY, VALUE],
        flags: WRITE_FAST,
        run: Run::Write(values::setnx),
        leaves: Some(Leaves {
            args_min: 3,
            answer: values::leave_for_setnx,
        }),
        event: if_any(STRING, "set"),
        deprecated: Some(("2.6.12", "`SET ... NX`")),
        ..BASE
    },
    Command {
        name: "SETRANGE",
        since: "2.2.0",
        complexity: "O(N), N: bytes written",
        summary: "Overwrites a part of a string, growing it if needed.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[KEY, Arg::int("offset"), VALUE],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(ranges::setrange),
        propagation: STRING_PART,
        ..BASE
    },
    Command {
        name: "STRLEN",
        since: "2.2.0",
        summary: "Returns the length of a string.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[KEY],
        flags: READ_FAST,
        run: Run::Read(ranges::strlen),
        ..BASE
    },
    Command {
        name: "SUBSTR",
        complexity: RANGE_COMPLEXITY,
        summary: "Reads a part of a string, as GETRANGE does.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[KEY, Arg::int("start"), Arg::int("end")],
        flags: Flags::READONLY,
        run: Run::Read(ranges::getrange),
        deprecated: Some(("2.0.0", "`GETRANGE`")),
        ..BASE
    },
];
