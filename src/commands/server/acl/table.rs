//! ACL and its subcommands, declared.

use super::super::super::help::HELP;
use super::{log, password, users};
use crate::framework::spec::{Arg, Arity, Command, CommandFamily, Flags, Run};

/// What most of the subcommands have in common.
const FOR_ADMINS: Command = Command {
    since: "6.0.0",
    family: CommandFamily::Server,
    complexity: "O(1)",
    arity: Arity::Exact(2),
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE),
    ..Command::BASE
};

const FOR_ALL: Command = Command {
    flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
    ..FOR_ADMINS
};

/// A change waits for its connection's earlier commands, because other clients see it immediately.
const CHANGES: Flags = FOR_ADMINS.flags.and(Flags::AFTER_OTHERS);

pub const ACL: Command = Command {
    name: "ACL",
    since: "6.0.0",
    family: CommandFamily::Server,
    summary: "Groups the access control commands.",
    subcommands: &[
        Command {
            name: "CAT",
            summary: "Lists the categories of commands, or the commands of one.",
            arity: Arity::AtLeast(2),
            args: &[Arg::string("category").optional()],
            run: Run::Admin(users::cat),
            ..FOR_ALL
        },
        Command {
            name: "DELUSER",
            summary: "Removes users.",
            arity: Arity::AtLeast(3),
            args: &[Arg::string("username").multiple()],
            run: Run::Session(users::change),
            flags: CHANGES,
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..FOR_ADMINS
        },
        Command {
            name: "DRYRUN",
            since: "7.0.0",
            summary: "Returns whether a user may run a command, without running it.",
            arity: Arity::AtLeast(4),
            args: &[
                Arg::string("username"),
                Arg::string("command"),
                Arg::string("arg").optional().multiple(),
            ],
            run: Run::Admin(users::dryrun),
            ..FOR_ADMINS
        },
        Command {
            name: "GENPASS",
            summary: "Generates a secure random password.",
            arity: Arity::AtLeast(2),
            args: &[Arg::int("bits").optional()],
            run: Run::Admin(password::genpass),
            ..FOR_ALL
        },
        Command {
            name: "GETUSER",
            summary: "Returns the rules of a user.",
            arity: Arity::Exact(3),
            args: &[Arg::string("username")],
            run: Run::Admin(users::getuser),
            history: &[
                ("6.2.0", "Accepts `channels`."),
                (
                    "7.0.0",
                    "Shows selectors, and patterns in the form of rules.",
                ),
            ],
            ..FOR_ADMINS
        },
        Command {
            since: "6.0.0",
            family: CommandFamily::Server,
            ..HELP
        },
        Command {
            name: "LIST",
            summary: "Returns the rules of all users in ACL file format.",
            run: Run::Admin(users::list),
            ..FOR_ADMINS
        },
        Command {
            name: "LOAD",
            summary: "Replaces all users of the cluster with those in the ACL file.",
            run: Run::Session(users::with_file),
            flags: CHANGES,
            semantics: 3,
            ..FOR_ADMINS
        },
        Command {
            name: "LOG",
            complexity: "O(N), N: entries returned",
            summary: "Lists failed logins and denied commands.",
            arity: Arity::AtLeast(2),
            args: &[Arg::one_of(
                "operation",
                &[Arg::int("count"), Arg::word("reset", "RESET")],
            )
            .optional()],
            run: Run::Admin(log::log),
            history: &[(
                "7.2.0",
                "Numbers the entries and shows when they began and last changed.",
            )],
            ..FOR_ADMINS
        },
        Command {
            name: "SAVE",
            summary: "Writes all users to the ACL file of this node.",
            run: Run::Session(users::with_file),
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..FOR_ADMINS
        },
        Command {
            name: "SETUSER",
            summary: "Creates a user or changes its rules, for the whole cluster.",
            arity: Arity::AtLeast(3),
            args: &[
                Arg::string("username"),
                Arg::string("rule").optional().multiple(),
            ],
            run: Run::Session(users::change),
            flags: CHANGES,
            // Nodes without user support would give these users full permissions.
            semantics: 3,
            history: &[
                ("6.2.0", "Accepts `channels`."),
                (
                    "7.0.0",
                    "Accepts selectors, and rights to read or write keys.",
                ),
            ],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..FOR_ADMINS
        },
        Command {
            name: "USERS",
            summary: "Lists the users.",
            run: Run::Admin(users::users),
            ..FOR_ADMINS
        },
        Command {
            name: "WHOAMI",
            summary: "Returns the user of the connection.",
            run: Run::Session(users::whoami),
            ..FOR_ALL
        },
    ],
    ..Command::CONTAINER
};
