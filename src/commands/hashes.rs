//! Declarations of the hash commands. The handlers are in the submodules.

mod counted;
mod deadlines;
mod deadlines_table;
mod random;
mod read;
#[cfg(test)]
mod tests;
mod write;

use super::events::{always, if_any, HASH};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Leaves, Run,
};
use crate::propagation::parts::{HASH_COUNTED, HASH_FIELD, HASH_FIELDS, HASH_PAIRS};

pub use deadlines_table::COMMANDS as DEADLINES;

const BASE: Command = Command {
    family: CommandFamily::Hash,
    acl: Acl::HASH,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "HDEL",
        since: "2.0.0",
        complexity: "O(N), N: fields",
        summary: "Removes fields from a hash.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::string("field").multiple()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(write::hdel),
        propagation: HASH_FIELDS,
        event: if_any(HASH, "hdel"),
        history: &[("2.4.0", "Accepts several fields.")],
        ..BASE
    },
    Command {
        name: "HEXISTS",
        since: "2.0.0",
        summary: "Returns whether a hash has a field.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key"), Arg::string("field")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::hexists),
        ..BASE
    },
    Command {
        name: "HGET",
        since: "2.0.0",
        summary: "Reads a field of a hash.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::string("field")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::hget),
        ..BASE
    },
    Command {
        name: "HGETALL",
        since: "2.0.0",
        complexity: "O(N), N: fields",
        summary: "Reads a whole hash.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY,
        run: Run::Read(read::hgetall),
        tips: &["nondeterministic_output_order"],
        ..BASE
    },
    Command {
        name: "HGETDEL",
        since: "8.0.0",
        complexity: "O(N), N: fields requested",
        summary: "Reads fields of a hash and removes them.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key"), deadlines_table::FIELDS],
        flags: Flags::WRITE.and(Flags::FAST),
        semantics: 3,
        run: Run::Write(write::hgetdel),
        propagation: HASH_COUNTED,
        ..BASE
    },
    Command {
        name: "HINCRBY",
        since: "2.0.0",
        summary: "Adds to the number in a field; a missing field counts as 0.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[Arg::key("key"), Arg::string("field"), Arg::int("increment")],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::hincrby),
        propagation: HASH_FIELD,
        event: always(HASH, "hincrby"),
        ..BASE
    },
    Command {
        name: "HINCRBYFLOAT",
        since: "2.6.0",
        summary: "Adds to the floating-point number in a field; a missing field counts as 0.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::string("field"),
            Arg::double("increment"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::hincrbyfloat),
        propagation: HASH_FIELD,
        event: always(HASH, "hincrbyfloat"),
        ..BASE
    },
    Command {
        name: "HKEYS",
        since: "2.0.0",
        complexity: "O(N), N: fields",
        summary: "Lists the fields of a hash without their values.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY,
        run: Run::Read(read::hkeys),
        tips: &["nondeterministic_output_order"],
        ..BASE
    },
    Command {
        name: "HLEN",
        since: "2.0.0",
        summary: "Counts the fields of a hash.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::hlen),
        ..BASE
    },
    Command {
        name: "HMGET",
        since: "2.0.0",
        complexity: "O(N), N: fields requested",
        summary: "Reads several fields of a hash.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::string("field").multiple()],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::hmget),
        ..BASE
    },
    Command {
        name: "HMSET",
        since: "2.0.0",
        complexity: "O(N), N: fields",
        summary: "Sets fields of a hash, as HSET does.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::hmset),
        propagation: HASH_PAIRS,
        event: always(HASH, "hset"),
        deprecated: Some(("4.0.0", "`HSET`")),
        ..BASE
    },
    Command {
        name: "HRANDFIELD",
        since: "6.2.0",
        complexity: "O(N), N: fields returned",
        summary: "Returns random fields of a hash.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::block(
                "options",
                &[
                    Arg::int("count"),
                    Arg::word("withvalues", "WITHVALUES").optional(),
                ],
            )
            .optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(random::hrandfield),
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "HSCAN",
        since: "2.8.0",
        complexity: "O(1) for a call, O(N) for all, N: fields",
        summary: "Iterates over a hash with a cursor.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::int("cursor"),
            Arg::pattern("pattern").after("MATCH").optional(),
            Arg::int("count").after("COUNT").optional(),
            Arg::word("novalues", "NOVALUES").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(read::hscan),
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "HSET",
        since: "2.0.0",
        complexity: "O(N), N: fields",
        summary: "Sets fields of a hash.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::hset),
        propagation: HASH_PAIRS,
        event: always(HASH, "hset"),
        history: &[("4.0.0", "Accepts several fields with their values.")],
        ..BASE
    },
    Command {
        name: "HSETNX",
        since: "2.0.0",
        summary: "Sets a field of a hash if it does not exist.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[Arg::key("key"), Arg::string("field"), Arg::string("value")],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::hsetnx),
        leaves: Some(Leaves {
            args_min: 4,
            answer: write::leave_for_hsetnx,
        }),
        propagation: HASH_FIELD,
        event: if_any(HASH, "hset"),
        ..BASE
    },
    Command {
        name: "HSTRLEN",
        since: "3.2.0",
        summary: "Counts the bytes in a field of a hash.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key"), Arg::string("field")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::hstrlen),
        ..BASE
    },
    Command {
        name: "HVALS",
        since: "2.0.0",
        complexity: "O(N), N: fields",
        summary: "Lists the values of a hash without their fields.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY,
        run: Run::Read(read::hvals),
        tips: &["nondeterministic_output_order"],
        ..BASE
    },
];
