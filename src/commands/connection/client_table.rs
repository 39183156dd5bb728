//! The entries of CLIENT and its subcommands.

use super::super::help::HELP;
use super::client::{
    capa, get_name, id, import_source, info, no_evict, no_touch, reply_mode, set_info, set_name,
};
use super::client_scope::{kill, list, pause, unblock, unpause};
use super::tracking::{caching, get_redir, tracking, tracking_info};
use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, Run};

const ON_OFF: &[Arg] = &[Arg::word("on", "ON"), Arg::word("off", "OFF")];

const YES_NO: &[Arg] = &[Arg::word("yes", "YES"), Arg::word("no", "NO")];

const LIST_TYPES: &[Arg] = &[
    Arg::word("normal", "NORMAL"),
    Arg::word("master", "MASTER"),
    Arg::word("replica", "REPLICA"),
    Arg::word("pubsub", "PUBSUB"),
];

const KILL_TYPES: &[Arg] = &[
    Arg::word("normal", "NORMAL"),
    Arg::word("master", "MASTER").since("3.2.0"),
    Arg::word("slave", "SLAVE"),
    Arg::word("replica", "REPLICA").since("5.0.0"),
    Arg::word("pubsub", "PUBSUB"),
];

const KILL_FILTERS: &[Arg] = &[
    Arg::int("client-id").after("ID").optional().since("2.8.12"),
    Arg::one_of("client-type", KILL_TYPES)
        .after("TYPE")
        .optional()
        .since("2.8.12"),
    Arg::string("username").after("USER").optional(),
    Arg::string("addr").after("ADDR").optional(),
    Arg::string("laddr")
        .after("LADDR")
        .optional()
        .since("6.2.0"),
    Arg::one_of("skipme", YES_NO).after("SKIPME").optional(),
    Arg::int("maxage").after("MAXAGE").optional().since("7.4.0"),
];

const KILL_FORMS: &[Arg] = &[
    Arg::string("old-format").deprecated("2.8.12"),
    Arg::one_of("new-format", KILL_FILTERS).multiple(),
];

/// What most of the subcommands have in common.
const FOR_ALL: Command = Command {
    family: CommandFamily::Connection,
    arity: Arity::Exact(2),
    acl: Acl::CONNECTION,
    flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
    ..Command::BASE
};

/// The same for those that only administrators should call.
const FOR_ADMINS: Command = Command {
    flags: FOR_ALL.flags.and(Flags::ADMIN),
    ..FOR_ALL
};

pub const CLIENT: Command = Command {
    name: "CLIENT",
    since: "2.4.0",
    family: CommandFamily::Connection,
    summary: "Groups the client connection commands.",
    subcommands: &[
        Command {
            name: "CACHING",
            since: "6.0.0",
            summary: "Controls whether the keys of the next command are tracked.",
            arity: Arity::Exact(3),
            args: &[Arg::one_of("mode", YES_NO)],
            run: Run::Session(caching),
            ..FOR_ALL
        },
        Command {
            name: "CAPA",
            since: "8.0.0",
            summary: "Declares the capabilities of the client library.",
            arity: Arity::AtLeast(3),
            args: &[Arg::string("capability").multiple()],
            flags: FOR_ALL.flags.and(Flags::ALLOW_BUSY),
            run: Run::Session(capa),
            ..FOR_ALL
        },
        Command {
            name: "GETNAME",
            since: "2.6.9",
            summary: "Returns the name of the connection.",
            run: Run::Session(get_name),
            ..FOR_ALL
        },
        Command {
            name: "GETREDIR",
            since: "6.0.0",
            summary: "Returns which client gets the invalidation messages.",
            run: Run::Session(get_redir),
            ..FOR_ALL
        },
        Command {
            since: "5.0.0",
            family: CommandFamily::Connection,
            acl: Acl::CONNECTION,
            ..HELP
        },
        Command {
            name: "ID",
            since: "5.0.0",
            summary: "Returns the id of the connection.",
            run: Run::Session(id),
            ..FOR_ALL
        },
        Command {
            name: "IMPORT-SOURCE",
            since: "8.1.0",
            summary: "Not supported: there is no import mode.",
            arity: Arity::Exact(3),
            args: &[Arg::one_of("enabled", ON_OFF)],
            run: Run::Session(import_source),
            ..FOR_ALL
        },
        Command {
            name: "INFO",
            since: "6.2.0",
            summary: "Returns the CLIENT LIST entry of this connection.",
            run: Run::Session(info),
            tips: &["nondeterministic_output"],
            ..FOR_ALL
        },
        Command {
            name: "KILL",
            since: "2.4.0",
            complexity: "O(N), N: connections",
            summary: "Ends connections.",
            arity: Arity::AtLeast(3),
            args: &[Arg::one_of("filter", KILL_FORMS)],
            run: Run::Session(kill),
            history: &[
                ("2.8.12", "Accepts filters by name."),
                ("2.8.12", "Accepts `ID`."),
                ("3.2.0", "Accepts `TYPE master`."),
                (
                    "5.0.0",
                    "Accepts `TYPE replica`, with `slave` as its old name.",
                ),
                ("6.2.0", "Accepts `LADDR`."),
            ],
            ..FOR_ADMINS
        },
        Command {
            name: "LIST",
            since: "2.4.0",
            complexity: "O(N), N: connections",
            summary: "Shows every connection.",
            arity: Arity::AtLeast(2),
            args: &[
                Arg::one_of("client-type", LIST_TYPES)
                    .after("TYPE")
                    .optional()
                    .since("5.0.0"),
                Arg::int("client-id")
                    .after("ID")
                    .optional()
                    .multiple()
                    .since("6.2.0"),
            ],
            run: Run::Session(list),
            history: &[
                ("2.8.12", "Shows `id`."),
                ("5.0.0", "Accepts `TYPE`."),
                ("6.0.0", "Shows `user`."),
                (
                    "6.2.0",
                    "Shows `argv-mem`, `tot-mem`, `laddr`, `redir`; takes `ID`.",
                ),
                ("7.0.0", "Shows `resp`, `multi-mem`, `rbs`, `rbp`."),
                ("7.0.3", "Shows `ssub`."),
            ],
            tips: &["nondeterministic_output"],
            ..FOR_ADMINS
        },
        Command {
            name: "NO-EVICT",
            since: "7.0.0",
            summary: "Exempts the connection from client eviction.",
            arity: Arity::Exact(3),
            args: &[Arg::one_of("enabled", ON_OFF)],
            run: Run::Session(no_evict),
            ..FOR_ADMINS
        },
        Command {
            name: "NO-TOUCH",
            since: "7.2.0",
            summary: "Controls whether the connection's commands update the access times of keys.",
            arity: Arity::Exact(3),
            args: &[Arg::one_of("enabled", ON_OFF)],
            run: Run::Session(no_touch),
            ..FOR_ALL
        },
        Command {
            name: "PAUSE",
            since: "2.9.50",
            summary: "Pauses the commands of all clients for a given time.",
            arity: Arity::AtLeast(3),
            args: &[
                Arg::int("timeout"),
                Arg::one_of(
                    "mode",
                    &[Arg::word("write", "WRITE"), Arg::word("all", "ALL")],
                )
                .optional()
                .since("6.2.0"),
            ],
            run: Run::Session(pause),
            history: &[("6.2.0", "Accepts `WRITE` and `ALL`.")],
            ..FOR_ADMINS
        },
        Command {
            name: "REPLY",
            since: "3.2.0",
            summary: "Turns the replies to the connection on or off.",
            arity: Arity::Exact(3),
            args: &[Arg::one_of(
                "action",
                &[
                    Arg::word("on", "ON"),
                    Arg::word("off", "OFF"),
                    Arg::word("skip", "SKIP"),
                ],
            )],
            run: Run::Session(reply_mode),
            ..FOR_ALL
        },
        Command {
            name: "SETINFO",
            since: "7.2.0",
            summary: "Sets the name or version of the client library.",
            arity: Arity::Exact(4),
            args: &[Arg::one_of(
                "attr",
                &[
                    Arg::string("libname").after("LIB-NAME"),
                    Arg::string("libver").after("LIB-VER"),
                ],
            )],
            run: Run::Session(set_info),
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..FOR_ALL
        },
        Command {
            name: "SETNAME",
            since: "2.6.9",
            summary: "Sets the name of the connection.",
            arity: Arity::Exact(3),
            args: &[Arg::string("connection-name")],
            run: Run::Session(set_name),
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..FOR_ALL
        },
        Command {
            name: "TRACKING",
            since: "6.0.0",
            complexity: "O(N), N: prefixes",
            summary: "Turns client-side caching on or off.",
            arity: Arity::AtLeast(3),
            args: &[
                Arg::one_of("status", ON_OFF),
                Arg::int("client-id").after("REDIRECT").optional(),
                Arg::string("prefix")
                    .after("PREFIX")
                    .optional()
                    .multiple_token(),
                Arg::word("bcast", "BCAST").optional(),
                Arg::word("optin", "OPTIN").optional(),
                Arg::word("optout", "OPTOUT").optional(),
                Arg::word("noloop", "NOLOOP").optional(),
            ],
            run: Run::Session(tracking),
            ..FOR_ALL
        },
        Command {
            name: "TRACKINGINFO",
            since: "6.2.0",
            summary: "Returns how client-side caching is set up.",
            run: Run::Session(tracking_info),
            ..FOR_ALL
        },
        Command {
            name: "UNBLOCK",
            since: "5.0.0",
            summary: "Unblocks a client that is in a blocking command.",
            arity: Arity::AtLeast(3),
            args: &[
                Arg::int("client-id"),
                Arg::one_of(
                    "unblock-type",
                    &[Arg::word("timeout", "TIMEOUT"), Arg::word("error", "ERROR")],
                )
                .optional(),
            ],
            run: Run::Session(unblock),
            ..FOR_ADMINS
        },
        Command {
            name: "UNPAUSE",
            since: "6.2.0",
            complexity: "O(N), N: clients paused",
            summary: "Resumes paused clients.",
            run: Run::Session(unpause),
            ..FOR_ADMINS
        },
    ],
    ..Command::CONTAINER
};
