//! The commands of arrays.

use super::{aggregate, grep, read, write};
use crate::events::{always, if_any, ARRAY};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::propagation::{SAME, UNLESS_ZERO};

const KEY: Arg = Arg::key("key");
const INDEX: Arg = Arg::int("index");
const VALUE: Arg = Arg::string("value");
const START: Arg = Arg::int("start");
const END: Arg = Arg::int("end");
const LIMIT: Arg = Arg::int("limit").after("LIMIT");

const READS: Flags = Flags::READONLY;
const UPDATED: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW_UPDATE)];
const REDUCED: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW_DELETE)];

const BASE: Command = Command {
    since: "8.8.0",
    family: CommandFamily::Array,
    keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
    acl: Acl::ARRAY,
    semantics: 8,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "ARCOUNT",
        summary: "Counts the elements of an array.",
        arity: Arity::Exact(2),
        args: &[KEY],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::arcount),
        ..BASE
    },
    Command {
        name: "ARDEL",
        complexity: "O(N), N: indexes",
        summary: "Removes the elements at the given indexes of an array.",
        arity: Arity::AtLeast(3),
        keys: REDUCED,
        args: &[KEY, INDEX.multiple()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(write::ardel),
        event: if_any(ARRAY, "ardel"),
        propagation: UNLESS_ZERO,
        ..BASE
    },
    Command {
        name: "ARDELRANGE",
        complexity: "O(N), N: elements removed",
        summary: "Removes the elements in ranges of an array.",
        arity: Arity::AtLeast(4),
        keys: REDUCED,
        args: &[KEY, Arg::block("range", &[START, END]).multiple()],
        flags: Flags::WRITE,
        run: Run::Write(write::ardelrange),
        event: if_any(ARRAY, "ardelrange"),
        propagation: UNLESS_ZERO,
        ..BASE
    },
    Command {
        name: "ARGET",
        summary: "Returns one element of an array.",
        arity: Arity::Exact(3),
        args: &[KEY, INDEX],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::arget),
        ..BASE
    },
    Command {
        name: "ARGETRANGE",
        complexity: "O(N), N: indexes in the range",
        summary: "Returns a value or a null for each index in a range of an array.",
        arity: Arity::Exact(4),
        args: &[KEY, START, END],
        flags: READS,
        run: Run::Read(read::argetrange),
        ..BASE
    },
    Command {
        name: "ARGREP",
        complexity: "O(N*M), N: elements in the range, M: predicates",
        summary: "Finds the elements of an array that match text predicates.",
        arity: Arity::AtLeast(6),
        args: &[
            KEY,
            Arg::string("start"),
            Arg::string("end"),
            Arg::one_of(
                "predicate",
                &[
                    Arg::block(
                        "exact",
                        &[Arg::word("exact", "EXACT"), Arg::string("string")],
                    ),
                    Arg::block(
                        "match",
                        &[Arg::word("match", "MATCH"), Arg::string("string")],
                    ),
                    Arg::block("glob", &[Arg::word("glob", "GLOB"), Arg::string("pattern")]),
                    Arg::block("re", &[Arg::word("re", "RE"), Arg::string("pattern")]),
                ],
            )
            .multiple(),
            Arg::one_of(
                "options",
                &[
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    LIMIT,
                    Arg::word("withvalues", "WITHVALUES"),
                    Arg::word("nocase", "NOCASE"),
                ],
            )
            .optional()
            .multiple(),
        ],
        flags: READS,
        run: Run::Read(grep::argrep),
        ..BASE
    },
    Command {
        name: "ARINFO",
        complexity: "O(1), with FULL O(N), N: slices",
        summary: "Describes the size, cursor and layout of an array.",
        arity: Arity::AtLeast(2),
        args: &[KEY, Arg::word("full", "FULL").optional()],
        flags: READS,
        run: Run::Read(read::arinfo),
        ..BASE
    },
    Command {
        name: "ARINSERT",
        complexity: "O(N), N: values",
        summary: "Writes values at the cursor of an array, and advances it.",
        arity: Arity::AtLeast(3),
        keys: UPDATED,
        args: &[KEY, VALUE.multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::arinsert),
        event: always(ARRAY, "arinsert"),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "ARLASTITEMS",
        complexity: "O(N), N: count",
        summary: "Returns the values just before the cursor of an array.",
        arity: Arity::AtLeast(3),
        args: &[KEY, Arg::int("count"), Arg::word("rev", "REV").optional()],
        flags: READS,
        run: Run::Read(read::arlastitems),
        ..BASE
    },
    Command {
        name: "ARLEN",
        summary: "Returns the highest index of an array plus one.",
        arity: Arity::Exact(2),
        args: &[KEY],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::arlen),
        ..BASE
    },
    Command {
        name: "ARMGET",
        complexity: "O(N), N: indexes",
        summary: "Returns the elements at the given indexes of an array.",
        arity: Arity::AtLeast(3),
        args: &[KEY, INDEX.multiple()],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::armget),
        ..BASE
    },
    Command {
        name: "ARMSET",
        complexity: "O(N), N: pairs",
        summary: "Writes each value at its own index of an array.",
        arity: Arity::AtLeast(4),
        keys: UPDATED,
        args: &[KEY, Arg::block("data", &[INDEX, VALUE]).multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::armset),
        event: always(ARRAY, "armset"),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "ARNEXT",
        summary: "Returns the cursor of an array.",
        arity: Arity::Exact(2),
        args: &[KEY],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::arnext),
        ..BASE
    },
    Command {
        name: "AROP",
        complexity: "O(N), N: elements in the range",
        summary:
            "Computes a sum, an extreme, a bitwise result or a count over a range of an array.",
        arity: Arity::AtLeast(5),
        args: &[
            KEY,
            START,
            END,
            Arg::one_of(
                "operation",
                &[
                    Arg::word("sum", "SUM"),
                    Arg::word("min", "MIN"),
                    Arg::word("max", "MAX"),
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    Arg::word("xor", "XOR"),
                    Arg::block(
                        "match",
                        &[Arg::word("match", "MATCH"), Arg::string("value")],
                    ),
                    Arg::word("used", "USED"),
                ],
            ),
        ],
        flags: READS,
        run: Run::Read(aggregate::arop),
        ..BASE
    },
    Command {
        name: "ARRING",
        complexity: "O(N), N: values, and elements if the size changes",
        summary: "Appends values to an array that is used as a ring buffer.",
        arity: Arity::AtLeast(4),
        keys: UPDATED,
        args: &[KEY, Arg::int("size"), VALUE.multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(write::arring),
        event: always(ARRAY, "arring"),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "ARSCAN",
        complexity: "O(N), N: elements returned",
        summary: "Returns the elements in a range of an array with their indexes.",
        arity: Arity::AtLeast(4),
        args: &[KEY, START, END, LIMIT.optional()],
        flags: READS,
        run: Run::Read(read::arscan),
        ..BASE
    },
    Command {
        name: "ARSEEK",
        summary: "Moves the cursor of an array.",
        arity: Arity::Exact(3),
        keys: UPDATED,
        args: &[KEY, INDEX],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(write::arseek),
        event: if_any(ARRAY, "arseek"),
        propagation: UNLESS_ZERO,
        ..BASE
    },
    Command {
        name: "ARSET",
        complexity: "O(N), N: values",
        summary: "Writes values at consecutive indexes of an array.",
        arity: Arity::AtLeast(4),
        keys: UPDATED,
        args: &[KEY, INDEX, VALUE.multiple()],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(write::arset),
        event: always(ARRAY, "arset"),
        propagation: SAME,
        ..BASE
    },
];
