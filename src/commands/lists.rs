//! Declarations of the list commands. The handlers are in the submodules.

mod blocking;
mod move_many;
mod pop;
mod read;
#[cfg(test)]
mod tests;
mod write;

use super::blocking::BlockingWait;
use super::events::{always, if_any, LIST};
use super::{Call, CommandError};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::per_group::PerGroupPlan;
use crate::propagation::lists::{FROM_HEAD, FROM_TAIL, SEVERAL, WAITED_MOVE};
use crate::propagation::SAME;
use ringfort_store::list::Side;

/// The keyspace event for a push at this end.
pub(crate) fn pushed(side: Side) -> &'static str {
    match side {
        Side::Head => "lpush",
        Side::Tail => "rpush",
    }
}

fn popped(side: Side) -> &'static str {
    match side {
        Side::Head => "lpop",
        Side::Tail => "rpop",
    }
}

const SIDES: &[Arg] = &[Arg::word("left", "LEFT"), Arg::word("right", "RIGHT")];

const SECONDS_HISTORY: &[(&str, &str)] = &[("6.0.0", "Accepts fractional timeouts.")];

const BASE: Command = Command {
    family: CommandFamily::List,
    acl: Acl::LIST,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "BLMOVE",
        since: "6.2.0",
        summary: "Blocking variant of LMOVE.",
        arity: Arity::Exact(6),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::RW_INSERT),
        ],
        args: &[
            Arg::key("source"),
            Arg::key("destination").spec(1),
            Arg::one_of("wherefrom", SIDES),
            Arg::one_of("whereto", SIDES),
            Arg::double("timeout"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::BLOCKING),
        run: Run::Write(blocking::blmove),
        propagation: WAITED_MOVE,
        waits: Some(BlockingWait::LIST),
        per_group: Some(PerGroupPlan::MovesElement),
        ..BASE
    },
    Command {
        name: "BLMPOP",
        since: "7.0.0",
        complexity: "O(N + M), N: keys, M: elements returned",
        summary: "Blocking variant of LMPOP.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::counted(2, KeyFlags::RW_ACCESS_DELETE)],
        args: &[
            Arg::double("timeout"),
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", SIDES),
            Arg::int("count").after("COUNT").optional(),
        ],
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
        run: Run::Write(blocking::blmpop),
        propagation: SEVERAL,
        waits: Some(BlockingWait::LIST.timeout_first()),
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "BLPOP",
        since: "2.0.0",
        complexity: "O(N), N: keys",
        summary: "Pops one element from the head of the first non-empty list, blocking until one is available.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, -2, 1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key").multiple(), Arg::double("timeout")],
        flags: Flags::WRITE.and(Flags::BLOCKING),
        run: Run::Write(blocking::blpop),
        propagation: FROM_HEAD,
        waits: Some(BlockingWait::LIST),
        history: SECONDS_HISTORY,
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "BRPOP",
        since: "2.0.0",
        complexity: "O(N), N: keys",
        summary: "Pops one element from the tail of the first non-empty list, blocking until one is available.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, -2, 1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key").multiple(), Arg::double("timeout")],
        flags: Flags::WRITE.and(Flags::BLOCKING),
        run: Run::Write(blocking::brpop),
        propagation: FROM_TAIL,
        waits: Some(BlockingWait::LIST),
        history: SECONDS_HISTORY,
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "BRPOPLPUSH",
        since: "2.2.0",
        summary: "Blocking variant of RPOPLPUSH.",
        arity: Arity::Exact(4),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::RW_INSERT),
        ],
        args: &[
            Arg::key("source"),
            Arg::key("destination").spec(1),
            Arg::double("timeout"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::BLOCKING),
        run: Run::Write(blocking::brpoplpush),
        propagation: WAITED_MOVE,
        waits: Some(BlockingWait::LIST),
        history: SECONDS_HISTORY,
        deprecated: Some(("6.2.0", "`BLMOVE ... RIGHT LEFT`")),
        per_group: Some(PerGroupPlan::MovesElement),
        ..BASE
    },
    Command {
        name: "LINDEX",
        complexity: "O(N), N: elements up to the nearer end",
        summary: "Reads the element at an index of a list.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::int("index")],
        flags: Flags::READONLY,
        run: Run::Read(read::lindex),
        ..BASE
    },
    Command {
        name: "LINSERT",
        since: "2.2.0",
        complexity: "O(N), N: elements before the pivot",
        summary: "Inserts an element before or after another.",
        arity: Arity::Exact(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[
            Arg::key("key"),
            Arg::one_of(
                "where",
                &[Arg::word("before", "BEFORE"), Arg::word("after", "AFTER")],
            ),
            Arg::string("pivot"),
            Arg::string("element"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(write::linsert),
        propagation: SAME,
        event: if_any(LIST, "linsert"),
        ..BASE
    },
    Command {
        name: "LLEN",
        summary: "Returns the length of a list.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::llen),
        ..BASE
    },
    Command {
        name: "LMOVE",
        since: "6.2.0",
        summary: "Moves an element from one end of a list to an end of another.",
        arity: Arity::Exact(5),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::RW_INSERT),
        ],
        args: &[
            Arg::key("source"),
            Arg::key("destination").spec(1),
            Arg::one_of("wherefrom", SIDES),
            Arg::one_of("whereto", SIDES),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(write::lmove),
        propagation: SAME,
        per_group: Some(PerGroupPlan::MovesElement),
        ..BASE
    },
    Command {
        name: "LMOVEM",
        since: "8.10.0",
        complexity: "O(N), N: elements moved",
        summary: "Moves several elements from one end of a list to an end of another.",
        arity: Arity::AtLeast(5),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::RW_INSERT),
        ],
        args: &[
            Arg::key("source"),
            Arg::key("destination").spec(1),
            Arg::one_of("wherefrom", SIDES),
            Arg::one_of("whereto", SIDES),
            Arg::block(
                "how-many",
                &[
                    Arg::one_of(
                        "selector",
                        &[Arg::int("count").after("COUNT"), Arg::int("exactly").after("EXACTLY")],
                    ),
                    Arg::one_of("ordering", &[Arg::word("obo", "OBO"), Arg::word("bulk", "BULK")]),
                ],
            )
            .optional(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        semantics: 11,
        run: Run::Write(move_many::lmovem),
        propagation: move_many::POP_AND_PUSH,
        per_group: Some(PerGroupPlan::MovesElements),
        ..BASE
    },
    Command {
        name: "LMPOP",
        since: "7.0.0",
        complexity: "O(N + M), N: keys, M: elements returned",
        summary: "Pops elements from the first non-empty list.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::counted(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::one_of("where", SIDES),
            Arg::int("count").after("COUNT").optional(),
        ],
        flags: Flags::WRITE.and(Flags::MOVABLE_KEYS),
        run: Run::Write(pop::lmpop),
        propagation: SEVERAL,
        per_group: Some(PerGroupPlan::TakesFromFirst),
        ..BASE
    },
    Command {
        name: "LPOP",
        complexity: "O(N), N: elements returned",
        summary: "Pops elements from the head of a list.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key"), Arg::int("count").optional().since("6.2.0")],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(pop::lpop),
        propagation: SAME,
        event: if_any(LIST, "lpop"),
        history: &[("6.2.0", "Accepts `count`.")],
        ..BASE
    },
    Command {
        name: "LPOS",
        since: "6.0.6",
        complexity: "O(N), N: elements scanned",
        summary: "Returns the index of an element in a list.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("element"),
            Arg::int("rank").after("RANK").optional(),
            Arg::int("num-matches").after("COUNT").optional(),
            Arg::int("len").after("MAXLEN").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(read::lpos),
        ..BASE
    },
    Command {
        name: "LPUSH",
        complexity: "O(N), N: elements",
        summary: "Prepends elements to a list.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::lpush),
        propagation: SAME,
        event: always(LIST, "lpush"),
        history: &[("2.4.0", "Accepts several elements.")],
        ..BASE
    },
    Command {
        name: "LPUSHX",
        since: "2.2.0",
        complexity: "O(N), N: elements",
        summary: "Prepends elements to a list if it exists.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::lpushx),
        propagation: SAME,
        event: if_any(LIST, "lpush"),
        history: &[("4.0.0", "Accepts several elements.")],
        ..BASE
    },
    Command {
        name: "LRANGE",
        complexity: "O(S + N), S: elements up to the nearer end, N: elements returned",
        summary: "Reads the elements between two indexes.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::int("start"), Arg::int("stop")],
        flags: Flags::READONLY,
        run: Run::Read(read::lrange),
        ..BASE
    },
    Command {
        name: "LREM",
        complexity: "O(N), N: elements of the list",
        summary: "Removes elements with a given value from a list.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::int("count"), Arg::string("element")],
        flags: Flags::WRITE,
        run: Run::Write(write::lrem),
        propagation: SAME,
        event: if_any(LIST, "lrem"),
        ..BASE
    },
    Command {
        name: "LSET",
        complexity: "O(N), N: elements up to the nearer end",
        summary: "Replaces the element at an index.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), Arg::int("index"), Arg::string("element")],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(write::lset),
        propagation: SAME,
        event: always(LIST, "lset"),
        ..BASE
    },
    Command {
        name: "LTRIM",
        complexity: "O(N), N: elements removed",
        summary: "Trims a list to a range of indexes.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::int("start"), Arg::int("stop")],
        flags: Flags::WRITE,
        run: Run::Write(write::ltrim),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "RPOP",
        complexity: "O(N), N: elements returned",
        summary: "Pops elements from the tail of a list.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key"), Arg::int("count").optional().since("6.2.0")],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(pop::rpop),
        propagation: SAME,
        event: if_any(LIST, "rpop"),
        history: &[("6.2.0", "Accepts `count`.")],
        ..BASE
    },
    Command {
        name: "RPOPLPUSH",
        since: "1.2.0",
        summary: "Moves an element from the tail of a list to the head of another.",
        arity: Arity::Exact(3),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::RW_INSERT),
        ],
        args: &[Arg::key("source"), Arg::key("destination").spec(1)],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(write::rpoplpush),
        propagation: SAME,
        deprecated: Some(("6.2.0", "`LMOVE ... RIGHT LEFT`")),
        per_group: Some(PerGroupPlan::MovesElement),
        ..BASE
    },
    Command {
        name: "RPUSH",
        complexity: "O(N), N: elements",
        summary: "Appends elements to a list.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::rpush),
        propagation: SAME,
        event: always(LIST, "rpush"),
        history: &[("2.4.0", "Accepts several elements.")],
        ..BASE
    },
    Command {
        name: "RPUSHX",
        since: "2.2.0",
        complexity: "O(N), N: elements",
        summary: "Appends elements to a list if it exists.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[Arg::key("key"), Arg::string("element").multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::rpushx),
        propagation: SAME,
        event: if_any(LIST, "rpush"),
        history: &[("4.0.0", "Accepts several elements.")],
        ..BASE
    },
];

/// Argument `index` as an end of a list: LEFT or RIGHT.
pub(crate) fn side(call: &Call, index: usize) -> Result<Side, CommandError> {
    if call.is_word(index, "LEFT") {
        Ok(Side::Head)
    } else if call.is_word(index, "RIGHT") {
        Ok(Side::Tail)
    } else {
        Err(CommandError::Syntax)
    }
}

/// The first index and the length of the range `start` to `stop` in a list of `len` elements. Both are inclusive, and
/// negative values count from the end.
fn span(start: i64, stop: i64, len: usize) -> (usize, usize) {
    let len = len as i64;
    let from_end = |index: i64| if index < 0 { index + len } else { index };
    let start = from_end(start).max(0);
    let stop = from_end(stop).min(len - 1);
    if start > stop {
        return (0, 0);
    }
    (start as usize, (stop - start + 1) as usize)
}
