//! Declarations of the set commands. The handlers are in the submodules.

mod combine;
mod members;
mod random;
#[cfg(test)]
mod tests;

use super::events::{if_any, SET};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::per_group::PerGroupPlan;
use crate::propagation::parts::DRAWN;
use crate::propagation::{SAME, UNLESS_ZERO};
const BASE: Command = Command {
    family: CommandFamily::Set,
    acl: Acl::SET,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "SADD",
        complexity: "O(N), N: members",
        summary: "Adds members to a set.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(members::sadd),
        propagation: SAME,
        event: if_any(SET, "sadd"),
        history: &[("2.4.0", "Accepts several members.")],
        ..BASE
    },
    Command {
        name: "SCARD",
        summary: "Counts the members of a set.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(members::scard),
        ..BASE
    },
    Command {
        name: "SDIFF",
        complexity: "O(N*M), N: members of the first set, M: sets",
        summary: "Returns the difference of sets.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::READONLY,
        run: Run::Read(combine::sdiff),
        tips: &["nondeterministic_output_order"],
        ..BASE
    },
    Command {
        name: "SDIFFCARD",
        since: "8.10.0",
        complexity: "O(N), N: members of all sets",
        summary: "Counts the members of the first set that are in none of the others.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::counted(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::int("limit").after("LIMIT").optional(),
        ],
        flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
        semantics: 11,
        run: Run::Read(combine::sdiffcard),
        ..BASE
    },
    Command {
        name: "SDIFFSTORE",
        complexity: "O(N*M), N: members of the first set, M: sets",
        summary: "Stores the result of SDIFF.",
        arity: Arity::AtLeast(3),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::range(2, -1, 1, KeyFlags::RO_ACCESS),
        ],
        args: &[Arg::key("destination"), Arg::key("key").spec(1).multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(combine::sdiffstore),
        event: if_any(SET, "sdiffstore"),
        ..BASE
    },
    Command {
        name: "SINTER",
        complexity: "O(N*M), N: members of the smallest set, M: sets",
        summary: "Returns the intersection of sets.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::READONLY,
        run: Run::Read(combine::sinter),
        tips: &["nondeterministic_output_order"],
        ..BASE
    },
    Command {
        name: "SINTERCARD",
        since: "7.0.0",
        complexity: "O(N*M), N: members of the smallest set, M: sets",
        summary: "Counts the members in the intersection of sets.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::counted(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::int("limit").after("LIMIT").optional(),
        ],
        flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
        run: Run::Read(combine::sintercard),
        ..BASE
    },
    Command {
        name: "SINTERSTORE",
        complexity: "O(N*M), N: members of the smallest set, M: sets",
        summary: "Stores the result of SINTER.",
        arity: Arity::AtLeast(3),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::range(2, -1, 1, KeyFlags::RO_ACCESS),
        ],
        args: &[Arg::key("destination"), Arg::key("key").spec(1).multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(combine::sinterstore),
        event: if_any(SET, "sinterstore"),
        ..BASE
    },
    Command {
        name: "SISMEMBER",
        summary: "Returns whether a set has a member.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key"), Arg::string("member")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(members::sismember),
        ..BASE
    },
    Command {
        name: "SMEMBERS",
        complexity: "O(N), N: members",
        summary: "Reads a whole set.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY,
        run: Run::Read(members::smembers),
        tips: &["nondeterministic_output_order"],
        ..BASE
    },
    Command {
        name: "SMISMEMBER",
        since: "6.2.0",
        complexity: "O(N), N: members requested",
        summary: "Returns whether each of the given members is in a set.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(members::smismember),
        ..BASE
    },
    Command {
        name: "SMOVE",
        summary: "Moves a member from one set to another.",
        arity: Arity::Exact(4),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE),
            KeySpec::one(2, KeyFlags::RW_INSERT),
        ],
        args: &[
            Arg::key("source"),
            Arg::key("destination").spec(1),
            Arg::string("member"),
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(members::smove),
        propagation: UNLESS_ZERO,
        per_group: Some(PerGroupPlan::MovesMember),
        ..BASE
    },
    Command {
        name: "SPOP",
        complexity: "O(N), N: members returned",
        summary: "Pops random members from a set.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_DELETE)],
        args: &[Arg::key("key"), Arg::int("count").optional().since("3.2.0")],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(random::spop),
        propagation: DRAWN,
        event: if_any(SET, "spop"),
        history: &[("3.2.0", "Accepts `count`.")],
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "SRANDMEMBER",
        complexity: "O(N), N: members returned",
        summary: "Returns random members of a set.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), Arg::int("count").optional().since("2.6.0")],
        flags: Flags::READONLY,
        run: Run::Read(random::srandmember),
        history: &[("2.6.0", "Accepts `count`.")],
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "SREM",
        complexity: "O(N), N: members",
        summary: "Removes members from a set.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::string("member").multiple()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(members::srem),
        propagation: SAME,
        event: if_any(SET, "srem"),
        history: &[("2.4.0", "Accepts several members.")],
        ..BASE
    },
    Command {
        name: "SSCAN",
        since: "2.8.0",
        complexity: "O(1) for a call, O(N) for all, N: members",
        summary: "Iterates over a set with a cursor.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::int("cursor"),
            Arg::pattern("pattern").after("MATCH").optional(),
            Arg::int("count").after("COUNT").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(members::sscan),
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "SUNION",
        complexity: "O(N), N: members of all sets",
        summary: "Returns the union of sets.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::READONLY,
        run: Run::Read(combine::sunion),
        tips: &["nondeterministic_output_order"],
        ..BASE
    },
    Command {
        name: "SUNIONCARD",
        since: "8.10.0",
        complexity: "O(N), N: members of all sets",
        summary: "Counts the members in the union of sets.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::counted(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("numkeys"),
            Arg::key("key").multiple(),
            Arg::word("approx", "APPROX").optional(),
            Arg::int("limit").after("LIMIT").optional(),
        ],
        flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
        semantics: 11,
        run: Run::Read(combine::sunioncard),
        ..BASE
    },
    Command {
        name: "SUNIONSTORE",
        complexity: "O(N), N: members of all sets",
        summary: "Stores the result of SUNION.",
        arity: Arity::AtLeast(3),
        keys: &[
            KeySpec::one(1, KeyFlags::OW_UPDATE),
            KeySpec::range(2, -1, 1, KeyFlags::RO_ACCESS),
        ],
        args: &[Arg::key("destination"), Arg::key("key").spec(1).multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(combine::sunionstore),
        event: if_any(SET, "sunionstore"),
        ..BASE
    },
];
