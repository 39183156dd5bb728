//! The declarations of the JSON commands.

use ringfort_store::json::Json;
use ringfort_store::Container;

use super::{read, update, write};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::help::HELP;
use crate::per_group::PerGroupPlan;
use crate::propagation::{Propagation, SAME};

const KEY: Arg = Arg::key("key");
const PATH: Arg = Arg::string("path");
const VALUE: Arg = Arg::string("value");

const READS: Command = Command {
    since: "8.0.0",
    family: CommandFamily::Json,
    complexity: "O(N), N: size of the values that the path visits",
    keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
    acl: Acl::JSON,
    flags: Flags::READONLY,
    semantics: Json::SEMANTICS,
    ..Command::BASE
};

const WRITES: Command = Command {
    keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
    flags: Flags::WRITE,
    propagation: SAME,
    ..READS
};

const REMOVES: Command = Command {
    propagation: Propagation::Done(write::propagate_removal),
    ..WRITES
};

const GROWS: Command = Command {
    flags: Flags::WRITE.and(Flags::DENYOOM),
    ..WRITES
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "JSON.ARRAPPEND",
        summary: "Appends values to the arrays at a path.",
        arity: Arity::AtLeast(4),
        args: &[KEY, PATH, VALUE.multiple()],
        run: Run::Write(update::arrappend),
        ..GROWS
    },
    Command {
        name: "JSON.ARRINDEX",
        summary: "Finds a value in the arrays at a path.",
        arity: Arity::AtLeast(4),
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::int("start").optional(),
            Arg::int("stop").optional(),
        ],
        run: Run::Read(read::arrindex),
        ..READS
    },
    Command {
        name: "JSON.ARRINSERT",
        summary: "Inserts values into the arrays at a path.",
        arity: Arity::AtLeast(5),
        args: &[KEY, PATH, Arg::int("index"), VALUE.multiple()],
        run: Run::Write(update::arrinsert),
        ..GROWS
    },
    Command {
        name: "JSON.ARRLEN",
        summary: "Counts the elements of the arrays at a path.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Read(read::arrlen),
        ..READS
    },
    Command {
        name: "JSON.ARRPOP",
        summary: "Removes and returns an element of the arrays at a path.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional(), Arg::int("index").optional()],
        run: Run::Write(update::arrpop),
        ..WRITES
    },
    Command {
        name: "JSON.ARRTRIM",
        summary: "Keeps only a range of the arrays at a path.",
        arity: Arity::Exact(5),
        args: &[KEY, PATH, Arg::int("start"), Arg::int("stop")],
        run: Run::Write(update::arrtrim),
        ..WRITES
    },
    Command {
        name: "JSON.CLEAR",
        summary: "Empties the containers at a path and sets its numbers to 0.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Write(write::clear),
        ..REMOVES
    },
    Command {
        name: "JSON.DEL",
        summary: "Deletes the values at a path.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Write(write::del),
        ..REMOVES
    },
    Command {
        name: "JSON.FORGET",
        summary: "Does the same as JSON.DEL.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Write(write::del),
        ..REMOVES
    },
    Command {
        name: "JSON.GET",
        summary: "Returns the values at paths as JSON text.",
        arity: Arity::AtLeast(2),
        args: &[
            KEY,
            Arg::string("indent").after("INDENT").optional(),
            Arg::string("newline").after("NEWLINE").optional(),
            Arg::string("space").after("SPACE").optional(),
            PATH.optional().multiple(),
        ],
        run: Run::Read(read::get),
        ..READS
    },
    Command {
        name: "JSON.MERGE",
        summary: "Applies a merge patch at a path.",
        arity: Arity::Exact(4),
        args: &[KEY, PATH, VALUE],
        run: Run::Write(write::merge),
        ..GROWS
    },
    Command {
        name: "JSON.MGET",
        summary: "Returns the values at a path in several documents.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::range(1, -2, 1, KeyFlags::RO_ACCESS)],
        args: &[KEY.multiple(), PATH],
        run: Run::Read(read::mget),
        ..READS
    },
    Command {
        name: "JSON.MSET",
        summary: "Sets values in several documents atomically.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::range(1, -1, 3, KeyFlags::RW_UPDATE)],
        args: &[Arg::block("triplet", &[KEY, PATH, VALUE]).multiple()],
        per_group: Some(PerGroupPlan::SetsPaths),
        run: Run::Write(write::mset),
        ..GROWS
    },
    Command {
        name: "JSON.NUMINCRBY",
        summary: "Adds to the numbers at a path.",
        arity: Arity::Exact(4),
        args: &[KEY, PATH, VALUE],
        run: Run::Write(update::numincrby),
        ..WRITES
    },
    Command {
        name: "JSON.NUMMULTBY",
        summary: "Multiplies the numbers at a path.",
        arity: Arity::Exact(4),
        args: &[KEY, PATH, VALUE],
        run: Run::Write(update::nummultby),
        ..WRITES
    },
    Command {
        name: "JSON.NUMPOWBY",
        summary: "Raises the numbers at a path to a power.",
        arity: Arity::Exact(4),
        args: &[KEY, PATH, VALUE],
        run: Run::Write(update::numpowby),
        ..WRITES
    },
    Command {
        name: "JSON.OBJKEYS",
        summary: "Lists the keys of the objects at a path.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Read(read::objkeys),
        ..READS
    },
    Command {
        name: "JSON.OBJLEN",
        summary: "Counts the keys of the objects at a path.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Read(read::objlen),
        ..READS
    },
    Command {
        name: "JSON.RESP",
        summary: "Returns the values at a path as nested replies.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Read(read::resp),
        ..READS
    },
    Command {
        name: "JSON.SET",
        summary: "Sets the values at a path, or creates a document.",
        arity: Arity::AtLeast(4),
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional(),
            Arg::string("type").after("FPHA").optional(),
        ],
        run: Run::Write(write::set),
        ..GROWS
    },
    Command {
        name: "JSON.STRAPPEND",
        summary: "Appends to the strings at a path.",
        arity: Arity::AtLeast(3),
        args: &[KEY, PATH.optional(), VALUE],
        run: Run::Write(update::strappend),
        ..GROWS
    },
    Command {
        name: "JSON.STRLEN",
        summary: "Counts the bytes of the strings at a path.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Read(read::strlen),
        ..READS
    },
    Command {
        name: "JSON.TOGGLE",
        summary: "Negates the booleans at a path.",
        arity: Arity::Exact(3),
        args: &[KEY, PATH],
        run: Run::Write(update::toggle),
        ..GROWS
    },
    Command {
        name: "JSON.TYPE",
        summary: "Returns the types of the values at a path.",
        arity: Arity::AtLeast(2),
        args: &[KEY, PATH.optional()],
        run: Run::Read(read::type_of),
        ..READS
    },
    Command {
        name: "JSON.DEBUG",
        since: "8.0.0",
        family: CommandFamily::Json,
        summary: "Groups the commands that inspect a document.",
        semantics: Json::SEMANTICS,
        subcommands: &[
            Command {
                name: "MEMORY",
                summary: "Returns the size of the values at a path, in bytes of minified text.",
                arity: Arity::AtLeast(3),
                keys: &[KeySpec::one(2, KeyFlags::RO)],
                args: &[KEY, PATH.optional()],
                run: Run::Read(read::debug_memory),
                ..READS
            },
            Command {
                since: "8.0.0",
                family: CommandFamily::Json,
                acl: Acl::JSON,
                semantics: Json::SEMANTICS,
                ..HELP
            },
        ],
        ..Command::CONTAINER
    },
];
