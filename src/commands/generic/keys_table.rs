//! Declarations of the commands on single keys, and of those that iterate over keys.

use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Merge, Run, Spread,
};
use crate::propagation::{SAME, UNLESS_ZERO};

use super::{keys, rename, serialize, walk};

const RESTORE: Command = Command {
    name: "RESTORE",
    since: "2.6.0",
    family: CommandFamily::Generic,
    complexity: "O(N), N: bytes of the payload; O(N log N) for a sorted set",
    summary: "Creates a key from a DUMP payload.",
    arity: Arity::AtLeast(4),
    keys: &[KeySpec::one(1, KeyFlags::OW_UPDATE)],
    args: &[
        Arg::key("key"),
        Arg::int("ttl"),
        Arg::string("serialized-value"),
        Arg::word("replace", "REPLACE").optional().since("3.0.0"),
        Arg::word("absttl", "ABSTTL").optional().since("5.0.0"),
        Arg::int("seconds")
            .after("IDLETIME")
            .optional()
            .since("5.0.0"),
        Arg::int("frequency")
            .after("FREQ")
            .optional()
            .since("5.0.0"),
    ],
    acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    run: Run::Write(serialize::restore),
    history: &[
        ("3.0.0", "Accepts `REPLACE`."),
        ("5.0.0", "Accepts `ABSTTL`."),
        ("5.0.0", "Accepts `IDLETIME`, `FREQ`."),
    ],
    ..Command::BASE
};

const BASE: Command = Command {
    family: CommandFamily::Generic,
    acl: Acl::KEYSPACE,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "COPY",
        since: "6.2.0",
        complexity: "O(N), N: elements of the value",
        summary: "Duplicates a value under another key.",
        arity: Arity::AtLeast(3),
        keys: &[
            KeySpec::one(1, KeyFlags::RO_ACCESS),
            KeySpec::one(2, KeyFlags::OW_UPDATE),
        ],
        args: &[
            Arg::key("source"),
            Arg::key("destination").spec(1),
            Arg::int("destination-db").after("DB").optional(),
            Arg::word("replace", "REPLACE").optional(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::CLUSTER_LIMITED),
        run: Run::Databases(rename::copy),
        // `DB n` would add two arguments.
        stays_in_database: Some(|args| args.len() <= 4),
        ..BASE
    },
    Command {
        name: "DEL",
        complexity: "O(N), N: keys",
        summary: "Removes keys.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RM_DELETE)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::WRITE,
        run: Run::Write(keys::del),
        spread: Spread::ByKey(Merge::Sum),
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        ..BASE
    },
    Command {
        name: "DUMP",
        since: "2.6.0",
        complexity: "O(N), N: bytes of the value",
        summary: "Serializes a value for RESTORE.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY,
        run: Run::Read(serialize::dump),
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "EXISTS",
        complexity: "O(N), N: keys",
        summary: "Counts how many of the keys exist.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(keys::exists),
        spread: Spread::ByKey(Merge::Sum),
        history: &[("3.0.3", "Accepts several keys.")],
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        ..BASE
    },
    Command {
        name: "KEYS",
        family: CommandFamily::Generic,
        complexity: "O(N), N: keys in the database",
        summary: "Lists the keys whose names match a pattern.",
        arity: Arity::Exact(2),
        args: &[Arg::pattern("pattern")],
        acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
        flags: Flags::READONLY,
        run: Run::Read(walk::keys),
        spread: Spread::Everywhere(Merge::Concat),
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        ..Command::BASE
    },
    Command {
        name: "MOVE",
        summary: "Moves a key to another database.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[Arg::key("key"), Arg::int("db")],
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::CLUSTER_LIMITED),
        run: Run::Databases(rename::move_key),
        ..BASE
    },
    Command {
        name: "RANDOMKEY",
        summary: "Returns a random key.",
        arity: Arity::Exact(1),
        flags: Flags::READONLY,
        run: Run::Read(walk::randomkey),
        spread: Spread::Draw,
        tips: &[
            "request_policy:all_shards",
            "response_policy:special",
            "nondeterministic_output",
        ],
        ..BASE
    },
    Command {
        name: "RENAME",
        summary: "Renames a key, overwriting the destination.",
        arity: Arity::Exact(3),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::OW_UPDATE),
        ],
        args: &[Arg::key("key"), Arg::key("newkey").spec(1)],
        flags: Flags::WRITE,
        run: Run::Write(rename::rename),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "RENAMENX",
        summary: "Renames a key if the destination does not exist.",
        arity: Arity::Exact(3),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::OW_INSERT),
        ],
        args: &[Arg::key("key"), Arg::key("newkey").spec(1)],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(rename::renamenx),
        propagation: UNLESS_ZERO,
        history: &[("3.2.0", "Returns 0 if both names are the same.")],
        ..BASE
    },
    RESTORE,
    Command {
        name: "RESTORE-ASKING",
        since: "3.0.0",
        summary: "Same as RESTORE: slots are never in a migrating state.",
        flags: RESTORE.flags.and(Flags::ASKING),
        semantics: 3,
        ..RESTORE
    },
    Command {
        name: "SCAN",
        since: "2.8.0",
        complexity: "O(1) for a call, O(N) for all, N: keys",
        summary: "Iterates over the keys with a cursor.",
        arity: Arity::AtLeast(2),
        args: &[
            Arg::int("cursor"),
            Arg::pattern("pattern").after("MATCH").optional(),
            Arg::int("count").after("COUNT").optional(),
            Arg::string("type").after("TYPE").optional().since("6.0.0"),
        ],
        flags: Flags::READONLY,
        run: Run::Read(walk::scan),
        spread: Spread::Cursor,
        history: &[("6.0.0", "Accepts `TYPE`.")],
        tips: &[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ],
        ..BASE
    },
    Command {
        name: "TOUCH",
        since: "3.2.1",
        complexity: "O(N), N: keys",
        summary: "Updates the access time of keys and counts them.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(keys::touch),
        spread: Spread::ByKey(Merge::Sum),
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        ..BASE
    },
    Command {
        name: "TYPE",
        summary: "Returns the type of a value.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(keys::type_of),
        ..BASE
    },
    Command {
        name: "UNLINK",
        since: "4.0.0",
        complexity: "O(N), N: keys",
        summary: "Removes keys, as DEL does.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RM_DELETE)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(keys::del),
        spread: Spread::ByKey(Merge::Sum),
        tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
        ..BASE
    },
];
