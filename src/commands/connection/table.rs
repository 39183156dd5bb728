//! Declarations of the commands on the connection itself. CLIENT has a table of its own.

use super::client_table::CLIENT;
use super::login;
use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, Run};

/// What all of them have in common.
const CONNECTION: Command = Command {
    family: CommandFamily::Connection,
    acl: Acl::CONNECTION,
    ..Command::BASE
};

/// The flags of the commands that are always allowed, even before login.
const ALWAYS: Flags = Flags::NOSCRIPT
    .and(Flags::LOADING)
    .and(Flags::STALE)
    .and(Flags::FAST)
    .and(Flags::NO_AUTH)
    .and(Flags::ALLOW_BUSY);

pub static COMMANDS: &[Command] = &[
    Command {
        name: "AUTH",
        summary: "Logs in with a password.",
        arity: Arity::AtLeast(2),
        args: &[
            Arg::string("username").optional().since("6.0.0"),
            Arg::string("password"),
        ],
        flags: ALWAYS,
        run: Run::Session(login::auth),
        history: &[("6.0.0", "Accepts a user's name before the password.")],
        ..CONNECTION
    },
    CLIENT,
    Command {
        name: "ECHO",
        summary: "Returns the given message.",
        arity: Arity::Exact(2),
        args: &[Arg::string("message")],
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
        run: Run::Session(super::echo),
        ..CONNECTION
    },
    Command {
        name: "HELLO",
        since: "6.0.0",
        summary: "Chooses the protocol version, logs in and names the connection, all optional.",
        args: &[Arg::block(
            "arguments",
            &[
                Arg::int("protover"),
                Arg::block("auth", &[Arg::string("username"), Arg::string("password")])
                    .after("AUTH")
                    .optional(),
                Arg::string("clientname").after("SETNAME").optional(),
            ],
        )
        .optional()],
        flags: ALWAYS,
        run: Run::Session(login::hello),
        history: &[("6.2.0", "Describes the connection if no version is given.")],
        ..CONNECTION
    },
    Command {
        name: "PING",
        summary: "Returns PONG or the given message.",
        args: &[Arg::string("message").optional()],
        flags: Flags::FAST,
        run: Run::Session(super::ping),
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..CONNECTION
    },
    Command {
        name: "QUIT",
        summary: "Closes the connection.",
        flags: ALWAYS,
        run: Run::Session(super::quit),
        deprecated: Some(("7.2.0", "a close by the client")),
        ..CONNECTION
    },
    Command {
        name: "RESET",
        since: "6.2.0",
        summary: "Resets the connection to its initial state.",
        arity: Arity::Exact(1),
        flags: ALWAYS,
        run: Run::Session(super::reset),
        ..CONNECTION
    },
    Command {
        name: "SELECT",
        summary: "Chooses the database of the connection.",
        arity: Arity::Exact(2),
        args: &[Arg::int("index")],
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
        run: Run::Session(super::select),
        ..CONNECTION
    },
];
