//! Declarations of the HyperLogLog commands; the handlers are in the submodules. A HyperLogLog is a string that
//! estimates the number of distinct elements added to it. The format is Redis', so values can be moved between the two
//! servers.

mod blocks;
mod debug;
mod estimate;
mod registers;
mod sparse;
#[cfg(test)]
mod tests;
mod values;

use super::events::{if_any, STRING};
use super::CommandError;
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};

/// The error for a string that is not a HyperLogLog.
const NOT_ONE: CommandError =
    CommandError::Fixed(&"WRONGTYPE Key is not a valid HyperLogLog string value.");
/// The error for a HyperLogLog with a valid header but invalid contents.
const CORRUPTED: CommandError = CommandError::Fixed(&"INVALIDOBJ Corrupted HLL object detected");

/// The first semantics version whose log entries may contain these commands.
const SINCE_SEMANTICS: u16 = 3;

const DEBUG_FLAGS: Flags = Flags::WRITE.and(Flags::DENYOOM).and(Flags::ADMIN);

const BASE: Command = Command {
    family: CommandFamily::HyperLogLog,
    acl: Acl::HYPERLOGLOG,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "PFADD",
        since: "2.8.9",
        complexity: "O(N), N: elements",
        summary: "Adds elements to a HyperLogLog, creating it if needed.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
        args: &[
            Arg::key("key"),
            Arg::string("element").optional().multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        semantics: SINCE_SEMANTICS,
        run: Run::Write(values::pfadd),
        event: if_any(STRING, "pfadd"),
        ..BASE
    },
    Command {
        name: "PFCOUNT",
        since: "2.8.9",
        complexity: "O(N), N: keys",
        summary: "Estimates the cardinality of the union of HyperLogLogs.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key").multiple()],
        flags: Flags::READONLY,
        semantics: SINCE_SEMANTICS,
        run: Run::Read(values::pfcount),
        ..BASE
    },
    Command {
        name: "PFMERGE",
        since: "2.8.9",
        complexity: "O(N), N: keys",
        summary: "Merges HyperLogLogs into one.",
        arity: Arity::AtLeast(2),
        keys: &[
            KeySpec::one(1, KeyFlags::RW.and(KeyFlags::ACCESS).and(KeyFlags::INSERT)),
            KeySpec::range(2, -1, 1, KeyFlags::RO_ACCESS),
        ],
        args: &[
            Arg::key("destkey"),
            Arg::key("sourcekey").spec(1).optional().multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        semantics: SINCE_SEMANTICS,
        run: Run::Write(values::pfmerge),
        event: super::events::always(STRING, "pfadd"),
        ..BASE
    },
    Command {
        name: "PFDEBUG",
        since: "2.8.9",
        complexity: "O(1), with 16,384 registers",
        summary: "Shows the encoding or the registers of a HyperLogLog.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(2, KeyFlags::RW.and(KeyFlags::ACCESS))],
        args: &[Arg::string("subcommand"), Arg::key("key")],
        flags: DEBUG_FLAGS,
        semantics: 3,
        run: Run::Write(debug::pfdebug),
        ..BASE
    },
    Command {
        name: "PFSELFTEST",
        since: "2.8.9",
        complexity: "O(1), some milliseconds",
        summary: "Tests the registers and estimates of HyperLogLogs.",
        arity: Arity::Exact(1),
        flags: Flags::ADMIN,
        run: Run::Admin(debug::pfselftest),
        ..BASE
    },
];
