//! DEBUG and its subcommands, declared.

use super::super::super::help::HELP;
use super::{digest, object, protocol};
use crate::framework::spec::{
    Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Merge, Run, Spread,
};

/// What all subcommands have in common.
const SUBCOMMAND: Command = Command {
    since: "1.0.0",
    family: CommandFamily::Server,
    complexity: "O(N) at worst, N: size of the data",
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::DEBUG),
    ..Command::BASE
};

pub const DEBUG: Command = Command {
    name: "DEBUG",
    since: "1.0.0",
    family: CommandFamily::Server,
    summary: "Groups the commands that test suites use.",
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::OPAQUE),
    subcommands: &[
        Command {
            name: "CHANGE-REPL-ID",
            summary: "Gives the server a new replication id.",
            arity: Arity::Exact(2),
            run: Run::Admin(super::change_repl_id),
            ..SUBCOMMAND
        },
        Command {
            name: "DIGEST",
            summary: "Returns a digest of all keys and values.",
            arity: Arity::Exact(2),
            run: Run::Databases(digest::digest),
            spread: Spread::Everywhere(Merge::AddHex),
            ..SUBCOMMAND
        },
        Command {
            name: "DIGEST-VALUE",
            summary: "Returns a digest of the value of each key.",
            arity: Arity::AtLeast(3),
            keys: &[KeySpec::range(2, -1, 1, KeyFlags::RO)],
            args: &[Arg::key("key").multiple()],
            run: Run::Read(digest::digest_value),
            spread: Spread::ByKey(Merge::InKeyOrder),
            ..SUBCOMMAND
        },
        Command {
            name: "ERROR",
            summary: "Returns this error.",
            arity: Arity::Exact(3),
            args: &[Arg::string("string")],
            run: Run::Admin(super::error),
            ..SUBCOMMAND
        },
        Command {
            family: CommandFamily::Server,
            complexity: SUBCOMMAND.complexity,
            flags: SUBCOMMAND.flags,
            ..HELP
        },
        Command {
            name: "LOG",
            summary: "Writes a line into the server's log.",
            arity: Arity::Exact(3),
            args: &[Arg::string("message")],
            run: Run::Admin(super::log),
            ..SUBCOMMAND
        },
        Command {
            name: "OBJECT",
            summary: "Returns how a value is stored.",
            arity: Arity::AtLeast(3),
            keys: &[KeySpec::one(2, KeyFlags::RO)],
            args: &[Arg::key("key"), Arg::word("fast", "FAST").optional()],
            run: Run::Read(object::object),
            ..SUBCOMMAND
        },
        Command {
            name: "PANIC",
            summary: "Crashes the server with a panic.",
            arity: Arity::Exact(2),
            run: Run::Admin(super::panic),
            ..SUBCOMMAND
        },
        Command {
            name: "PROTOCOL",
            summary: "Returns a value of this type.",
            arity: Arity::Exact(3),
            args: &[Arg::string("type")],
            run: Run::Admin(protocol::protocol),
            ..SUBCOMMAND
        },
        Command {
            name: "QUICKLIST-PACKED-THRESHOLD",
            summary: "Has no effect: elements of lists are all stored alike.",
            arity: Arity::Exact(3),
            args: &[Arg::string("size")],
            run: Run::Admin(super::quicklist_packed_threshold),
            ..SUBCOMMAND
        },
        Command {
            name: "RELOAD",
            summary: "Writes a snapshot and reads it back.",
            arity: Arity::AtLeast(2),
            args: &[Arg::word("nosave", "NOSAVE").optional()],
            run: Run::Session(super::reload),
            ..SUBCOMMAND
        },
        Command {
            name: "SET-ACTIVE-EXPIRE",
            summary: "Enables or disables active expiration.",
            arity: Arity::Exact(3),
            args: &[Arg::string("0|1")],
            run: Run::Admin(super::set_active_expire),
            ..SUBCOMMAND
        },
        Command {
            name: "SHORTCUT",
            summary: "Enables or disables a shortcut of the request path on this node.",
            arity: Arity::Exact(4),
            args: &[Arg::string("name"), Arg::string("0|1")],
            run: Run::Admin(super::shortcut),
            ..SUBCOMMAND
        },
        Command {
            name: "SLEEP",
            summary: "Stops the worker of this connection for some seconds.",
            arity: Arity::Exact(3),
            args: &[Arg::double("seconds")],
            run: Run::Admin(super::sleep),
            ..SUBCOMMAND
        },
        Command {
            name: "STRINGMATCH-LEN",
            summary: "Returns whether a pattern matches a string.",
            arity: Arity::Exact(4),
            args: &[Arg::string("pattern"), Arg::string("text")],
            run: Run::Admin(super::stringmatch_len),
            ..SUBCOMMAND
        },
    ],
    ..Command::CONTAINER
};
