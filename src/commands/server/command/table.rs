//! COMMAND and its subcommands, declared.

use super::super::super::help::HELP;
use super::{docs, keys};
use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, Run};

/// What most of the subcommands have in common.
const SUBCOMMAND: Command = Command {
    since: "2.8.13",
    family: CommandFamily::Server,
    arity: Arity::Exact(2),
    acl: Acl::CONNECTION,
    flags: Flags::LOADING.and(Flags::STALE),
    ..Command::BASE
};

pub const COMMAND: Command = Command {
    name: "COMMAND",
    since: "2.8.13",
    family: CommandFamily::Server,
    complexity: "O(N), N: commands",
    summary: "Returns details of all commands.",
    arity: Arity::AtLeast(1),
    acl: Acl::CONNECTION,
    flags: Flags::LOADING.and(Flags::STALE),
    run: Run::Admin(super::all),
    subcommands: &[
        Command {
            name: "COUNT",
            summary: "Counts the commands.",
            run: Run::Admin(super::count),
            ..SUBCOMMAND
        },
        Command {
            name: "DOCS",
            since: "7.0.0",
            complexity: "O(N), N: commands requested",
            summary: "Explains commands.",
            arity: Arity::AtLeast(2),
            args: &[Arg::string("command-name").optional().multiple()],
            run: Run::Admin(docs::docs),
            tips: &["nondeterministic_output_order"],
            ..SUBCOMMAND
        },
        Command {
            name: "GETKEYS",
            complexity: "O(N), N: arguments",
            summary: "Finds the keys among the arguments of a command.",
            // Redis 8.2 accepts one argument fewer, but such a call cannot contain a key. Clients see this arity.
            arity: Arity::AtLeast(4),
            run: Run::Admin(keys::getkeys),
            ..SUBCOMMAND
        },
        Command {
            name: "GETKEYSANDFLAGS",
            since: "7.0.0",
            complexity: "O(N), N: arguments",
            summary: "Finds the keys among the arguments of a command, and what it does to them.",
            arity: Arity::AtLeast(4),
            run: Run::Admin(keys::getkeysandflags),
            ..SUBCOMMAND
        },
        Command {
            since: "5.0.0",
            family: CommandFamily::Server,
            acl: Acl::CONNECTION,
            ..HELP
        },
        Command {
            name: "INFO",
            complexity: "O(N), N: commands requested",
            summary: "Returns details of the given commands.",
            arity: Arity::AtLeast(2),
            args: &[Arg::string("command-name").optional().multiple()],
            run: Run::Admin(super::info),
            history: &[("7.0.0", "Returns all commands if none is given.")],
            tips: &["nondeterministic_output_order"],
            ..SUBCOMMAND
        },
        Command {
            name: "LIST",
            since: "7.0.0",
            complexity: "O(N), N: commands",
            summary: "Lists the names of commands.",
            arity: Arity::AtLeast(2),
            args: &[Arg::one_of(
                "filterby",
                &[
                    Arg::string("module-name").after("MODULE"),
                    Arg::string("category").after("ACLCAT"),
                    Arg::pattern("pattern").after("PATTERN"),
                ],
            )
            .after("FILTERBY")
            .optional()],
            run: Run::Admin(super::list),
            tips: &["nondeterministic_output_order"],
            ..SUBCOMMAND
        },
    ],
    tips: &["nondeterministic_output_order"],
    ..Command::BASE
};
