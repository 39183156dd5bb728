//! The commands of vector sets.

use super::{add, range, read, similar};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::propagation::SAME;

const KEY: Arg = Arg::key("key");
const ELEMENT: Arg = Arg::string("element");

const WRITES: Flags = Flags::WRITE.and(Flags::MODULE);
const READS: Flags = Flags::READONLY.and(Flags::MODULE);

/// What all of them have in common.
const BASE: Command = Command {
    since: "8.0.0",
    family: CommandFamily::VectorSet,
    keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
    acl: Acl::NONE,
    semantics: 3,
    ..Command::BASE
};

const WRITTEN: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)];

pub static COMMANDS: &[Command] = &[
    Command {
        name: "VADD",
        complexity: "O(log(N)), N: elements of the set",
        summary: "Adds an element to a vector set, or replaces its vector.",
        arity: Arity::AtLeast(5),
        keys: WRITTEN,
        args: &[
            KEY,
            Arg::int("dim").after("REDUCE").optional(),
            Arg::one_of(
                "format",
                &[Arg::word("fp32", "FP32"), Arg::word("values", "VALUES")],
            ),
            Arg::string("vector"),
            ELEMENT,
            Arg::word("cas", "CAS").optional(),
            Arg::one_of(
                "quant-type",
                &[
                    Arg::word("noquant", "NOQUANT"),
                    Arg::word("bin", "BIN"),
                    Arg::word("q8", "Q8"),
                ],
            )
            .optional(),
            Arg::int("build-exploration-factor").after("EF").optional(),
            Arg::string("attributes").after("SETATTR").optional(),
            Arg::int("numlinks").after("M").optional(),
        ],
        flags: WRITES.and(Flags::DENYOOM),
        run: Run::Write(add::vadd),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "VCARD",
        summary: "Counts the elements of a vector set.",
        arity: Arity::Exact(2),
        args: &[KEY],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::vcard),
        ..BASE
    },
    Command {
        name: "VDIM",
        summary: "Returns the dimension of a vector set.",
        arity: Arity::Exact(2),
        args: &[KEY],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::vdim),
        ..BASE
    },
    Command {
        name: "VEMB",
        summary: "Shows the vector of an element.",
        arity: Arity::AtLeast(3),
        args: &[KEY, ELEMENT, Arg::word("raw", "RAW").optional()],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::vemb),
        ..BASE
    },
    Command {
        name: "VGETATTR",
        summary: "Shows the attributes of an element.",
        arity: Arity::Exact(3),
        args: &[KEY, ELEMENT],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::vgetattr),
        ..BASE
    },
    Command {
        name: "VINFO",
        summary: "Describes a vector set.",
        arity: Arity::Exact(2),
        args: &[KEY],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::vinfo),
        ..BASE
    },
    Command {
        name: "VISMEMBER",
        since: "8.2.0",
        summary: "Returns whether a vector set has an element.",
        arity: Arity::Exact(3),
        args: &[KEY, ELEMENT],
        flags: READS,
        run: Run::Read(read::vismember),
        ..BASE
    },
    Command {
        name: "VLINKS",
        summary: "Returns the neighbours of an element on each level of the graph.",
        arity: Arity::AtLeast(3),
        args: &[
            KEY,
            ELEMENT,
            Arg::word("withscores", "WITHSCORES").optional(),
        ],
        flags: READS.and(Flags::FAST),
        run: Run::Read(read::vlinks),
        ..BASE
    },
    Command {
        name: "VRANDMEMBER",
        complexity: "O(N), N: elements returned",
        summary: "Returns random elements of a vector set.",
        arity: Arity::AtLeast(2),
        args: &[KEY, Arg::int("count").optional()],
        flags: READS,
        run: Run::Read(read::vrandmember),
        ..BASE
    },
    Command {
        name: "VRANGE",
        since: "8.4.0",
        complexity: "O(N), N: elements of the set",
        summary: "Returns the elements of a vector set in a lexicographic range.",
        arity: Arity::AtLeast(4),
        args: &[
            KEY,
            Arg::string("start"),
            Arg::string("end"),
            Arg::int("count").optional(),
        ],
        flags: READS,
        semantics: 8,
        run: Run::Read(range::vrange),
        ..BASE
    },
    Command {
        name: "VREM",
        complexity: "O(log(N)), N: elements of the set",
        summary: "Removes an element from a vector set.",
        arity: Arity::Exact(3),
        keys: WRITTEN,
        args: &[KEY, ELEMENT],
        flags: WRITES,
        run: Run::Write(add::vrem),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "VSETATTR",
        summary: "Sets the attributes of an element, or removes them.",
        arity: Arity::Exact(4),
        keys: WRITTEN,
        args: &[KEY, ELEMENT, Arg::string("json")],
        flags: WRITES.and(Flags::FAST),
        run: Run::Write(add::vsetattr),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "VSIM",
        complexity: "O(log(N)), N: elements of the set",
        summary: "Finds the elements whose vectors are most similar to another one.",
        arity: Arity::AtLeast(4),
        args: &[
            KEY,
            Arg::one_of(
                "format",
                &[
                    Arg::word("ele", "ELE"),
                    Arg::word("fp32", "FP32"),
                    Arg::word("values", "VALUES"),
                ],
            ),
            Arg::string("vector-or-element"),
            Arg::word("withscores", "WITHSCORES").optional(),
            Arg::word("withattribs", "WITHATTRIBS").optional(),
            Arg::int("count").after("COUNT").optional(),
            Arg::double("max-distance").after("EPSILON").optional(),
            Arg::int("search-exploration-factor").after("EF").optional(),
            Arg::string("expression").after("FILTER").optional(),
            Arg::int("max-filtering-effort")
                .after("FILTER-EF")
                .optional(),
            Arg::word("truth", "TRUTH").optional(),
            Arg::word("nothread", "NOTHREAD").optional(),
        ],
        flags: READS,
        run: Run::Read(similar::vsim),
        ..BASE
    },
];
