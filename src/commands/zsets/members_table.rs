//! Declarations of the commands on single members of a sorted set, and of those that remove members.

use super::{add, blocking, random, read, remove};
use crate::blocking::BlockingWait;
use crate::events::{if_any, SORTED_SET};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::per_group::PerGroupPlan;
use crate::propagation::lists::{HIGHEST, LOWEST, SEVERAL};
use crate::propagation::parts::{INCREMENTED, SCORED};
use crate::propagation::SAME;

const BASE: Command = Command {
    family: CommandFamily::SortedSet,
    acl: Acl::SORTEDSET,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "BZMPOP",
        since: "7.0.0",
        complexity: "O(K + M log N), K: keys, M: members returned, N: members of the set",
        summary: "Blocking variant of ZMPOP.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::counted(2, KeyFlags::RW_ACCESS_DELETE)],
        args: &[
            Arg::double("timeout"),
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", &[Arg::word("min", "MIN"), Arg::word("max", "MAX")]),
            Arg::int("count").after("COUNT").optional(),
        ],
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
        run: Run::Write(blocking::bzmpop),
        propagation: SEVERAL,
        waits: Some(BlockingWait::ZSET.timeout_first()),
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "BZPOPMAX",
        since: "5.0.0",
        complexity: "O(log N), N: members",
        summary: "Pops one member with the highest score, blocking until one is available.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, -2, 1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key").multiple(), Arg::double("timeout")],
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::FAST),
        run: Run::Write(blocking::bzpopmax),
        propagation: HIGHEST,
        waits: Some(BlockingWait::ZSET),
        history: &[("6.0.0", "Accepts fractional timeouts.")],
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "BZPOPMIN",
        since: "5.0.0",
        complexity: "O(log N), N: members",
        summary: "Pops one member with the lowest score, blocking until one is available.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, -2, 1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key").multiple(), Arg::double("timeout")],
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::FAST),
        run: Run::Write(blocking::bzpopmin),
        propagation: LOWEST,
        waits: Some(BlockingWait::ZSET),
        history: &[("6.0.0", "Accepts fractional timeouts.")],
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "ZADD",
        since: "1.2.0",
        complexity: "O(M log N), M: members given, N: members of the set",
        summary: "Adds members with their scores to a sorted set.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")])
                .optional()
                .since("3.0.2"),
            Arg::one_of(
                "comparison",
                &[Arg::word("gt", "GT"), Arg::word("lt", "LT")],
            )
            .optional()
            .since("6.2.0"),
            Arg::word("change", "CH").optional().since("3.0.2"),
            Arg::word("increment", "INCR").optional().since("3.0.2"),
            Arg::block(
                "score_member",
                &[Arg::double("score"), Arg::string("member")],
            )
            .multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(add::zadd),
        propagation: SCORED,
        history: &[
            ("2.4.0", "Accepts several members."),
            ("3.0.2", "Accepts `XX`, `NX`, `CH`, `INCR`."),
            ("6.2.0", "Accepts `GT`, `LT`."),
        ],
        ..BASE
    },
    Command {
        name: "ZCARD",
        since: "1.2.0",
        summary: "Counts the members of a sorted set.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::zcard),
        ..BASE
    },
    Command {
        name: "ZCOUNT",
        since: "2.0.0",
        complexity: "O(log N), N: members",
        summary: "Counts the members within a score range.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::double("min"), Arg::double("max")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::zcount),
        ..BASE
    },
    Command {
        name: "ZINCRBY",
        since: "1.2.0",
        complexity: "O(log N), N: members",
        summary: "Adds to the score of a member; a missing member counts as 0.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::int("increment"),
            Arg::string("member"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(add::zincrby),
        propagation: INCREMENTED,
        ..BASE
    },
    Command {
        name: "ZLEXCOUNT",
        since: "2.8.9",
        complexity: "O(log N), N: members",
        summary: "Counts the members within a lexicographical range.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::string("min"), Arg::string("max")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::zlexcount),
        ..BASE
    },
    Command {
        name: "ZMPOP",
        since: "7.0.0",
        complexity: "O(K + M log N), K: keys, M: members returned, N: members of the set",
        summary: "Pops the lowest- or highest-scoring members from the first non-empty sorted set.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::counted(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", &[Arg::word("min", "MIN"), Arg::word("max", "MAX")]),
            Arg::int("count").after("COUNT").optional(),
        ],
        flags: Flags::WRITE.and(Flags::MOVABLE_KEYS),
        run: Run::Write(remove::zmpop),
        propagation: SEVERAL,
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "ZMSCORE",
        since: "6.2.0",
        complexity: "O(N), N: members requested",
        summary: "Returns the scores of members.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::zmscore),
        ..BASE
    },
    Command {
        name: "ZPOPMAX",
        since: "5.0.0",
        complexity: "O(M log N), M: members returned, N: members of the set",
        summary: "Pops the highest-scoring members from a sorted set.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key"), Arg::int("count").optional()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(remove::zpopmax),
        propagation: SAME,
        event: if_any(SORTED_SET, "zpopmax"),
        ..BASE
    },
    Command {
        name: "ZPOPMIN",
        since: "5.0.0",
        complexity: "O(M log N), M: members returned, N: members of the set",
        summary: "Pops the lowest-scoring members from a sorted set.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key"), Arg::int("count").optional()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(remove::zpopmin),
        propagation: SAME,
        event: if_any(SORTED_SET, "zpopmin"),
        ..BASE
    },
    Command {
        name: "ZRANDMEMBER",
        since: "6.2.0",
        complexity: "O(N), N: members returned",
        summary: "Returns random members of a sorted set.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::block(
                "options",
                &[
                    Arg::int("count"),
                    Arg::word("withscores", "WITHSCORES").optional(),
                ],
            )
            .optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(random::zrandmember),
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "ZRANK",
        since: "2.0.0",
        complexity: "O(log N), N: members",
        summary: "Returns the rank of a member, counted from the lowest score.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("member"),
            Arg::word("withscore", "WITHSCORE").optional(),
        ],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::zrank),
        history: &[("7.2.0", "Accepts `WITHSCORE`.")],
        ..BASE
    },
    Command {
        name: "ZREM",
        since: "1.2.0",
        complexity: "O(M log N), M: members given, N: members of the set",
        summary: "Removes members from a sorted set.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(remove::zrem),
        propagation: SAME,
        event: if_any(SORTED_SET, "zrem"),
        history: &[("2.4.0", "Accepts several members.")],
        ..BASE
    },
    Command {
        name: "ZREMRANGEBYLEX",
        since: "2.8.9",
        complexity: "O(log N + M), N: members, M: members removed",
        summary: "Removes the members within a lexicographical range.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::string("min"), Arg::string("max")],
        flags: Flags::WRITE,
        run: Run::Write(remove::zremrangebylex),
        propagation: SAME,
        event: if_any(SORTED_SET, "zremrangebylex"),
        ..BASE
    },
    Command {
        name: "ZREMRANGEBYRANK",
        since: "2.0.0",
        complexity: "O(log N + M), N: members, M: members removed",
        summary: "Removes the members within a range of ranks.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::int("start"), Arg::int("stop")],
        flags: Flags::WRITE,
        run: Run::Write(remove::zremrangebyrank),
        propagation: SAME,
        event: if_any(SORTED_SET, "zremrangebyrank"),
        ..BASE
    },
    Command {
        name: "ZREMRANGEBYSCORE",
        since: "1.2.0",
        complexity: "O(log N + M), N: members, M: members removed",
        summary: "Removes the members within a score range.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::double("min"), Arg::double("max")],
        flags: Flags::WRITE,
        run: Run::Write(remove::zremrangebyscore),
        propagation: SAME,
        event: if_any(SORTED_SET, "zremrangebyscore"),
        ..BASE
    },
    Command {
        name: "ZREVRANK",
        since: "2.0.0",
        complexity: "O(log N), N: members",
        summary: "Returns the rank of a member, counted from the highest score.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("member"),
            Arg::word("withscore", "WITHSCORE").optional(),
        ],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::zrevrank),
        history: &[("7.2.0", "Accepts `WITHSCORE`.")],
        ..BASE
    },
    Command {
        name: "ZSCAN",
        since: "2.8.0",
        complexity: "O(1) for a call, O(N) for all, N: members",
        summary: "Iterates over a sorted set with a cursor.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::int("cursor"),
            Arg::pattern("pattern").after("MATCH").optional(),
            Arg::int("count").after("COUNT").optional(),
            Arg::word("noscores", "NOSCORES").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(read::zscan),
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "ZSCORE",
        since: "1.2.0",
        summary: "Returns the score of a member.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::string("member")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::zscore),
        ..BASE
    },
];
