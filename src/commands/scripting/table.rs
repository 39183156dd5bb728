//! Declarations of EVAL and its variants, and of SCRIPT.

use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::help::HELP;

use super::{eval, script, supervised};

pub(super) const READ_NOTES: &str = "the script decides what it reads";
pub(super) const WRITE_NOTES: &str = "the script decides what it reads and writes";

pub(super) const WRITTEN: KeyFlags = KeyFlags::RW_ACCESS_UPDATE;
pub(super) const READ: KeyFlags = KeyFlags::RO_ACCESS;

/// What all commands that run a script have in common.
const EVAL_FLAGS: Flags = Flags::NOSCRIPT
    .and(Flags::SKIP_MONITOR)
    .and(Flags::STALE)
    .and(Flags::NO_MANDATORY_KEYS)
    .and(Flags::MOVABLE_KEYS);

pub(super) const fn arguments(script: Arg) -> [Arg; 4] {
    [
        script,
        Arg::int("numkeys"),
        Arg::key("key").optional().multiple(),
        Arg::string("arg").optional().multiple(),
    ]
}

pub(super) const EVAL: Command = Command {
    since: "2.6.0",
    family: CommandFamily::Scripting,
    complexity: "Depends on the script",
    arity: Arity::AtLeast(3),
    acl: Acl::SCRIPTING,
    flags: EVAL_FLAGS,
    run: Run::Databases(eval::eval),
    ..Command::BASE
};

pub(super) const EVAL_RO: Command = Command {
    since: "7.0.0",
    flags: EVAL_FLAGS.and(Flags::READONLY),
    run: Run::View(eval::eval_ro),
    ..EVAL
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "EVAL",
        summary: "Runs a script.",
        keys: &[KeySpec::counted(2, WRITTEN).noted(WRITE_NOTES)],
        args: &arguments(Arg::string("script")),
        ..EVAL
    },
    Command {
        name: "EVALSHA",
        summary: "Runs a script by its SHA-1 digest.",
        keys: &[KeySpec::counted(2, WRITTEN)],
        args: &arguments(Arg::string("sha1")),
        ..EVAL
    },
    Command {
        name: "EVALSHA_RO",
        summary: "Runs a script in read-only mode, by its SHA-1 digest.",
        keys: &[KeySpec::counted(2, READ)],
        args: &arguments(Arg::string("sha1")),
        ..EVAL_RO
    },
    Command {
        name: "EVAL_RO",
        summary: "Runs a read-only script.",
        keys: &[KeySpec::counted(2, READ).noted(READ_NOTES)],
        args: &arguments(Arg::string("script")),
        ..EVAL_RO
    },
    Command {
        name: "RF.EVAL.FULL",
        summary: "Runs a script that was submitted while memory was full.",
        keys: &[KeySpec::counted(2, WRITTEN)],
        args: &arguments(Arg::string("script")),
        flags: EVAL_FLAGS.and(Flags::INTERNAL),
        stands_for: Some("EVAL"),
        run: Run::Databases(eval::eval_full),
        ..EVAL
    },
    Command {
        name: "RF.EVAL",
        summary: "Runs a script with explicit execution parameters.",
        keys: &[KeySpec::counted(2, WRITTEN)],
        args: &arguments(Arg::string("script")),
        flags: EVAL_FLAGS.and(Flags::INTERNAL),
        stands_for: Some("EVAL"),
        arity: Arity::AtLeast(4),
        run: Run::Databases(eval::eval_on_terms),
        ..EVAL
    },
    Command {
        name: "RF.EVAL_RO",
        summary: "Runs a read-only script, with explicit execution parameters.",
        keys: &[KeySpec::counted(2, READ)],
        args: &arguments(Arg::string("script")),
        flags: EVAL_RO.flags.and(Flags::INTERNAL),
        stands_for: Some("EVAL_RO"),
        arity: Arity::AtLeast(4),
        run: Run::View(eval::eval_ro_on_terms),
        ..EVAL_RO
    },
    Command {
        name: supervised::VERDICT,
        since: "7.2.0",
        family: CommandFamily::Server,
        summary: "Says whether a long script of an earlier entry has finished.",
        arity: Arity::AtLeast(4),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Databases(supervised::verdict),
        semantics: supervised::VERDICTS_SINCE,
        ..Command::BASE
    },
    Command {
        name: supervised::answers::ANSWERED,
        since: "7.2.0",
        family: CommandFamily::Server,
        complexity: "Depends on the command within",
        summary: "Runs a command of a backup with the answers that its scripts have got.",
        arity: Arity::AtLeast(3),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Databases(supervised::answers::answered),
        semantics: supervised::answers::ANSWERS_SINCE,
        ..Command::BASE
    },
    Command {
        name: "SCRIPT",
        since: "2.6.0",
        family: CommandFamily::Scripting,
        summary: "Groups the commands for scripts.",
        subcommands: SCRIPT,
        ..Command::CONTAINER
    },
];

const SUBCOMMAND: Command = Command {
    since: "2.6.0",
    family: CommandFamily::Scripting,
    acl: Acl::SCRIPTING,
    flags: Flags::NOSCRIPT,
    ..Command::BASE
};

static SCRIPT: &[Command] = &[
    Command {
        name: "DEBUG",
        since: "3.2.0",
        complexity: "O(1)",
        summary: "Not supported: scripts run on all replicas and cannot be single-stepped.",
        arity: Arity::Exact(3),
        args: &[Arg::one_of(
            "mode",
            &[
                Arg::word("yes", "YES"),
                Arg::word("sync", "SYNC"),
                Arg::word("no", "NO"),
            ],
        )],
        run: Run::Admin(script::debug),
        ..SUBCOMMAND
    },
    Command {
        name: "EXISTS",
        complexity: "O(N), N: scripts requested",
        summary: "Returns whether scripts are in the script cache.",
        arity: Arity::AtLeast(3),
        args: &[Arg::string("sha1").multiple()],
        run: Run::Session(script::exists),
        tips: &[
            "request_policy:all_shards",
            "response_policy:agg_logical_and",
        ],
        ..SUBCOMMAND
    },
    Command {
        name: "FLUSH",
        complexity: "O(N), N: scripts",
        summary: "Empties the script cache.",
        arity: Arity::AtLeast(2),
        args: &[Arg::one_of(
            "flush-type",
            &[
                Arg::word("async", "ASYNC").since("6.2.0"),
                Arg::word("sync", "SYNC").since("6.2.0"),
            ],
        )
        .optional()],
        run: Run::Session(script::flush),
        history: &[("6.2.0", "Accepts `ASYNC`, `SYNC`.")],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SUBCOMMAND
    },
    Command {
        since: "5.0.0",
        family: CommandFamily::Scripting,
        acl: Acl::SCRIPTING,
        ..HELP
    },
    Command {
        name: "KILL",
        complexity: "O(1)",
        summary: "Kills a running script that has written nothing.",
        arity: Arity::Exact(2),
        flags: Flags::NOSCRIPT.and(Flags::ALLOW_BUSY),
        run: Run::Admin(script::kill),
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..SUBCOMMAND
    },
    Command {
        name: "LOAD",
        complexity: "O(N), N: size of the script",
        summary: "Loads a script into the script cache.",
        arity: Arity::Exact(3),
        args: &[Arg::string("script")],
        flags: Flags::NOSCRIPT.and(Flags::STALE),
        run: Run::Session(script::load),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SUBCOMMAND
    },
    Command {
        name: "SHOW",
        since: "8.0.0",
        summary: "Returns the text of a script in the script cache.",
        arity: Arity::Exact(3),
        args: &[Arg::string("sha1")],
        semantics: 11,
        run: Run::Session(script::show),
        ..SUBCOMMAND
    },
];
