//! Declarations of the commands on ranges of a sorted set, and of those on several sorted sets.

use super::{combine, range};
use crate::events::{if_any, SORTED_SET};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};

/// `LIMIT offset count`, as every command of the family takes it.
const LIMIT: Arg = Arg::block("limit", &[Arg::int("offset"), Arg::int("count")])
    .after("LIMIT")
    .optional();
const WITHSCORES: Arg = Arg::word("withscores", "WITHSCORES").optional();
const REV: Arg = Arg::word("rev", "REV").optional();
const SORTBY: Arg = Arg::one_of(
    "sortby",
    &[Arg::word("byscore", "BYSCORE"), Arg::word("bylex", "BYLEX")],
)
.optional();
const WEIGHTS: Arg = Arg::int("weight").after("WEIGHTS").optional().multiple();
const AGGREGATE: Arg = Arg::one_of(
    "aggregate",
    &[
        Arg::word("sum", "SUM"),
        Arg::word("min", "MIN"),
        Arg::word("max", "MAX"),
        Arg::word("count", "COUNT").since("8.8.0"),
    ],
)
.after("AGGREGATE")
.optional();

const BASE: Command = Command {
    family: CommandFamily::SortedSet,
    acl: Acl::SORTEDSET,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "ZDIFF",
        since: "6.2.0",
        complexity: "O(N*M + K log K), N: members of the first set, M: sets, K: members found",
        summary: "Returns the difference of sorted sets.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::counted(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::word("withscores", "WITHSCORES").optional(),
        ],
        flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
        run: Run::Read(combine::zdiff),
        ..BASE
    },
    Command {
        name: "ZDIFFSTORE",
        since: "6.2.0",
        complexity: "O(N*M + K log K), N: members of the first set, M: sets, K: members found",
        summary: "Stores the result of ZDIFF.",
        arity: Arity::AtLeast(4),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::counted(2, KeyFlags::RO_ACCESS),
        ],
        args: &[
            Arg::key("destination"),
            Arg::int("numkeys"),
            Arg::key("key").spec(1).multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
        run: Run::Write(combine::zdiffstore),
        event: if_any(SORTED_SET, "zdiffstore"),
        ..BASE
    },
    Command {
        name: "ZINTER",
        since: "6.2.0",
        complexity: "O(N*M + K log K), N: members of the smallest set, M: sets, K: members found",
        summary: "Returns the intersection of sorted sets.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::counted(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            WEIGHTS,
            AGGREGATE,
            Arg::word("withscores", "WITHSCORES").optional(),
        ],
        flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
        run: Run::Read(combine::zinter),
        ..BASE
    },
    Command {
        name: "ZINTERCARD",
        since: "7.0.0",
        complexity: "O(N*M), N: members of the smallest set, M: sets",
        summary: "Counts the members in the intersection of sorted sets.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::counted(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::int("limit").after("LIMIT").optional(),
        ],
        flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
        run: Run::Read(combine::zintercard),
        ..BASE
    },
    Command {
        name: "ZINTERSTORE",
        since: "2.0.0",
        complexity: "O(N*M + K log K), N: members of the smallest set, M: sets, K: members found",
        summary: "Stores the result of ZINTER.",
        arity: Arity::AtLeast(4),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::counted(2, KeyFlags::RO_ACCESS),
        ],
        args: &[
            Arg::key("destination"),
            Arg::int("numkeys"),
            Arg::key("key").spec(1).multiple(),
            WEIGHTS,
            AGGREGATE,
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
        run: Run::Write(combine::zinterstore),
        event: if_any(SORTED_SET, "zinterstore"),
        ..BASE
    },
    Command {
        name: "ZRANGE",
        since: "1.2.0",
        complexity: "O(log N + M), N: members, M: members returned",
        summary: "Reads a range of a sorted set: by index, by score or lexicographically.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("start"),
            Arg::string("stop"),
            SORTBY.since("6.2.0"),
            REV.since("6.2.0"),
            LIMIT.since("6.2.0"),
            WITHSCORES,
        ],
        flags: Flags::READONLY,
        run: Run::Read(range::zrange),
        history: &[("6.2.0", "Accepts `REV`, `BYSCORE`, `BYLEX`, `LIMIT`.")],
        ..BASE
    },
    Command {
        name: "ZRANGEBYLEX",
        since: "2.8.9",
        complexity: "O(log N + M), N: members, M: members returned",
        summary: "Reads the members within a lexicographical range.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("min"),
            Arg::string("max"),
            LIMIT,
        ],
        flags: Flags::READONLY,
        run: Run::Read(range::zrangebylex),
        deprecated: Some(("6.2.0", "`ZRANGE ... BYLEX`")),
        ..BASE
    },
    Command {
        name: "ZRANGEBYSCORE",
        since: "1.0.5",
        complexity: "O(log N + M), N: members, M: members returned",
        summary: "Reads the members within a score range.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::double("min"),
            Arg::double("max"),
            WITHSCORES.since("2.0.0"),
            LIMIT,
        ],
        flags: Flags::READONLY,
        run: Run::Read(range::zrangebyscore),
        history: &[("2.0.0", "Accepts `WITHSCORES`.")],
        deprecated: Some(("6.2.0", "`ZRANGE ... BYSCORE`")),
        ..BASE
    },
    Command {
        name: "ZRANGESTORE",
        since: "6.2.0",
        complexity: "O(log N + M), N: members, M: members stored",
        summary: "Stores the result of ZRANGE.",
        arity: Arity::AtLeast(5),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::one(2, KeyFlags::RO_ACCESS),
        ],
        args: &[
            Arg::key("dst"),
            Arg::key("src").spec(1),
            Arg::string("min"),
            Arg::string("max"),
            SORTBY,
            REV,
            LIMIT,
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(range::zrangestore),
        event: if_any(SORTED_SET, "zrangestore"),
        ..BASE
    },
    Command {
        name: "ZREVRANGE",
        since: "1.2.0",
        complexity: "O(log N + M), N: members, M: members returned",
        summary: "Reads a range of a sorted set by index, highest scores first.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::int("start"),
            Arg::int("stop"),
            WITHSCORES,
        ],
        flags: Flags::READONLY,
        run: Run::Read(range::zrevrange),
        deprecated: Some(("6.2.0", "`ZRANGE ... REV`")),
        ..BASE
    },
    Command {
        name: "ZREVRANGEBYLEX",
        since: "2.8.9",
        complexity: "O(log N + M), N: members, M: members returned",
        summary: "Reads the members within a lexicographical range, in reverse order.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("max"),
            Arg::string("min"),
            LIMIT,
        ],
        flags: Flags::READONLY,
        run: Run::Read(range::zrevrangebylex),
        deprecated: Some(("6.2.0", "`ZRANGE ... BYLEX REV`")),
        ..BASE
    },
    Command {
        name: "ZREVRANGEBYSCORE",
        since: "2.2.0",
        complexity: "O(log N + M), N: members, M: members returned",
        summary: "Reads the members within a score range, highest first.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::double("max"),
            Arg::double("min"),
            WITHSCORES,
            LIMIT,
        ],
        flags: Flags::READONLY,
        run: Run::Read(range::zrevrangebyscore),
        history: &[("2.1.6", "Accepts exclusive bounds.")],
        deprecated: Some(("6.2.0", "`ZRANGE ... BYSCORE REV`")),
        ..BASE
    },
    Command {
        name: "ZUNION",
        since: "6.2.0",
        complexity: "O(N + K log K), N: members of all sets, K: members found",
        summary: "Returns the union of sorted sets.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::counted(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            WEIGHTS,
            AGGREGATE,
            Arg::word("withscores", "WITHSCORES").optional(),
        ],
        flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
        run: Run::Read(combine::zunion),
        ..BASE
    },
    Command {
        name: "ZUNIONSTORE",
        since: "2.0.0",
        complexity: "O(N + K log K), N: members of all sets, K: members found",
        summary: "Stores the result of ZUNION.",
        arity: Arity::AtLeast(4),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::counted(2, KeyFlags::RO_ACCESS),
        ],
        args: &[
            Arg::key("destination"),
            Arg::int("numkeys"),
            Arg::key("key").spec(1).multiple(),
            WEIGHTS,
            AGGREGATE,
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
        run: Run::Write(combine::zunionstore),
        event: if_any(SORTED_SET, "zunionstore"),
        ..BASE
    },
];
