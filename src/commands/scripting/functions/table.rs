//! Declarations of FCALL, FCALL_RO and FUNCTION.

use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, KeySpec, Run};
use crate::help::HELP;

use super::super::table::{arguments, EVAL, EVAL_RO, READ, READ_NOTES, WRITE_NOTES, WRITTEN};
use super::super::{fcall, script, stored_code};
use super::manage;

pub static COMMANDS: &[Command] = &[
    Command {
        name: "FCALL",
        summary: "Calls a function.",
        keys: &[KeySpec::counted(2, WRITTEN).noted(WRITE_NOTES)],
        args: &arguments(Arg::string("function")),
        since: "7.0.0",
        complexity: "Depends on the function",
        run: Run::Databases(fcall::fcall),
        ..EVAL
    },
    Command {
        name: "FCALL_RO",
        summary: "Calls a read-only function.",
        keys: &[KeySpec::counted(2, READ).noted(READ_NOTES)],
        args: &arguments(Arg::string("function")),
        complexity: "Depends on the function",
        run: Run::View(fcall::fcall_ro),
        ..EVAL_RO
    },
    Command {
        name: "RF.FCALL",
        summary: "Calls a function with explicit execution parameters.",
        keys: &[KeySpec::counted(2, WRITTEN)],
        args: &arguments(Arg::string("function")),
        flags: EVAL.flags.and(Flags::INTERNAL),
        stands_for: Some("FCALL"),
        arity: Arity::AtLeast(4),
        run: Run::Databases(fcall::fcall_on_terms),
        ..EVAL
    },
    Command {
        name: "RF.FCALL_RO",
        summary: "Calls a read-only function, with explicit execution parameters.",
        keys: &[KeySpec::counted(2, READ)],
        args: &arguments(Arg::string("function")),
        flags: EVAL_RO.flags.and(Flags::INTERNAL),
        stands_for: Some("FCALL_RO"),
        arity: Arity::AtLeast(4),
        run: Run::View(fcall::fcall_ro_on_terms),
        ..EVAL_RO
    },
    Command {
        name: "RF.CODE",
        since: "7.2.0",
        family: CommandFamily::Scripting,
        complexity: "O(N), N: size of the code",
        summary: "Stores the code of a library or a script on a group for subsequent calls.",
        arity: Arity::AtLeast(3),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Databases(stored_code::keep_code),
        ..Command::BASE
    },
    Command {
        name: "FUNCTION",
        since: "7.0.0",
        family: CommandFamily::Scripting,
        summary: "Groups the commands for functions.",
        subcommands: FUNCTION,
        ..Command::CONTAINER
    },
];

const SUBCOMMAND: Command = Command {
    since: "7.0.0",
    family: CommandFamily::Scripting,
    acl: Acl::SCRIPTING,
    flags: Flags::NOSCRIPT,
    ..Command::BASE
};

/// Defaults for subcommands that change libraries. They wait for their connection's earlier commands, because other
/// clients see the change immediately.
const CHANGE: Command = Command {
    flags: Flags::NOSCRIPT.and(Flags::WRITE).and(Flags::AFTER_OTHERS),
    run: Run::Session(manage::change),
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    ..SUBCOMMAND
};

static FUNCTION: &[Command] = &[
    Command {
        name: "DELETE",
        complexity: "O(1)",
        summary: "Deletes a library and its functions.",
        arity: Arity::Exact(3),
        args: &[Arg::string("library-name")],
        ..CHANGE
    },
    Command {
        name: "DUMP",
        complexity: "O(N), N: functions",
        summary: "Serializes all libraries for RESTORE.",
        arity: Arity::Exact(2),
        run: Run::Admin(manage::dump),
        ..SUBCOMMAND
    },
    Command {
        name: "FLUSH",
        complexity: "O(N), N: functions",
        summary: "Removes all libraries.",
        arity: Arity::AtLeast(2),
        args: &[Arg::one_of(
            "flush-type",
            &[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")],
        )
        .optional()],
        run: Run::Session(manage::flush),
        ..CHANGE
    },
    Command {
        since: "7.0.0",
        family: CommandFamily::Scripting,
        acl: Acl::SCRIPTING,
        ..HELP
    },
    Command {
        name: "KILL",
        complexity: "O(1)",
        summary: "Kills a running function that has written nothing.",
        arity: Arity::Exact(2),
        flags: Flags::NOSCRIPT.and(Flags::ALLOW_BUSY),
        run: Run::Admin(script::kill),
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..SUBCOMMAND
    },
    Command {
        name: "LIST",
        complexity: "O(N), N: functions",
        summary: "Describes the libraries.",
        arity: Arity::AtLeast(2),
        args: &[
            Arg::string("library-name-pattern")
                .after("LIBRARYNAME")
                .optional(),
            Arg::word("withcode", "WITHCODE").optional(),
        ],
        run: Run::Admin(manage::list),
        tips: &["nondeterministic_output_order"],
        ..SUBCOMMAND
    },
    Command {
        name: "LOAD",
        complexity: "O(N), N: size of the code",
        summary: "Adds a library, or replaces one.",
        arity: Arity::AtLeast(3),
        args: &[
            Arg::word("replace", "REPLACE").optional(),
            Arg::string("function-code"),
        ],
        flags: CHANGE.flags.and(Flags::DENYOOM),
        ..CHANGE
    },
    Command {
        name: "RESTORE",
        complexity: "O(N), N: functions in the payload",
        summary: "Restores libraries from a DUMP payload.",
        arity: Arity::AtLeast(3),
        args: &[
            Arg::string("serialized-value"),
            Arg::one_of(
                "policy",
                &[
                    Arg::word("flush", "FLUSH"),
                    Arg::word("append", "APPEND"),
                    Arg::word("replace", "REPLACE"),
                ],
            )
            .optional(),
        ],
        flags: CHANGE.flags.and(Flags::DENYOOM),
        run: Run::Session(manage::restore),
        ..CHANGE
    },
    Command {
        name: "STATS",
        complexity: "O(1)",
        summary: "Returns which function runs, and how many there are.",
        arity: Arity::Exact(2),
        flags: Flags::NOSCRIPT.and(Flags::ALLOW_BUSY),
        run: Run::Admin(manage::stats),
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        ..SUBCOMMAND
    },
];
