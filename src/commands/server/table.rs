//! Declarations of the server commands, and of the subcommands of CONFIG, LATENCY, MEMORY and SLOWLOG.

use super::super::help::HELP;
use super::super::monitor;
use super::{
    about, acl, command, config, debug, info, latency, memory, persistence, replicaof, slowlog,
};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};

/// What most of them have in common.
const SERVER: Command = Command {
    family: CommandFamily::Server,
    arity: Arity::Exact(1),
    ..Command::BASE
};

/// Defaults for a container of subcommands.
const CONTAINER: Command = Command {
    family: CommandFamily::Server,
    ..Command::CONTAINER
};

/// Command tips for cluster clients: each group or node has its own reply.
const ALL_SHARDS_DIFFER: &[&str] = &[
    "nondeterministic_output",
    "request_policy:all_shards",
    "response_policy:special",
];
const ALL_NODES_DIFFER: &[&str] = &[
    "nondeterministic_output",
    "request_policy:all_nodes",
    "response_policy:special",
];
/// Command tips for a command that must be sent to every node.
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

const SNAPSHOT_FLAGS: Flags = Flags::ADMIN
    .and(Flags::NOSCRIPT)
    .and(Flags::NO_ASYNC_LOADING);

pub static COMMANDS: &[Command] = &[
    acl::ACL,
    command::COMMAND,
    Command {
        name: "CONFIG",
        since: "2.0.0",
        summary: "Groups the commands for settings.",
        subcommands: CONFIG,
        ..CONTAINER
    },
    debug::DEBUG,
    Command {
        name: "LATENCY",
        since: "2.8.13",
        summary: "Groups the latency monitoring commands.",
        subcommands: LATENCY,
        ..CONTAINER
    },
    Command {
        name: "MEMORY",
        since: "4.0.0",
        summary: "Groups the commands for memory.",
        subcommands: MEMORY,
        ..CONTAINER
    },
    Command {
        name: "BGREWRITEAOF",
        summary: "Compacts the log by taking a snapshot in the background.",
        flags: SNAPSHOT_FLAGS,
        run: Run::Admin(persistence::bgrewriteaof),
        ..SERVER
    },
    Command {
        name: "BGSAVE",
        summary: "Writes a snapshot in the background.",
        arity: Arity::AtLeast(1),
        args: &[Arg::word("schedule", "SCHEDULE").optional().since("3.2.2")],
        flags: SNAPSHOT_FLAGS,
        run: Run::Admin(persistence::bgsave),
        history: &[("3.2.2", "Accepts `SCHEDULE`.")],
        ..SERVER
    },
    Command {
        name: "LASTSAVE",
        summary: "Returns the Unix time of the last snapshot.",
        acl: Acl::ADMIN.and(Acl::DANGEROUS),
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
        run: Run::Admin(persistence::lastsave),
        tips: &["nondeterministic_output"],
        ..SERVER
    },
    Command {
        name: "SAVE",
        complexity: "O(N), N: keys in all databases",
        summary: "Writes a snapshot and waits for it.",
        flags: SNAPSHOT_FLAGS.and(Flags::NO_MULTI),
        run: Run::Session(persistence::save),
        ..SERVER
    },
    Command {
        name: "SHUTDOWN",
        complexity: "O(N) with a snapshot, N: keys in all databases",
        summary: "Stops the node.",
        arity: Arity::AtLeast(1),
        args: &[
            Arg::one_of(
                "save-selector",
                &[Arg::word("nosave", "NOSAVE"), Arg::word("save", "SAVE")],
            )
            .optional(),
            Arg::word("now", "NOW").optional().since("7.0.0"),
            Arg::word("force", "FORCE").optional().since("7.0.0"),
            Arg::word("abort", "ABORT").optional().since("7.0.0"),
        ],
        flags: Flags::ADMIN
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::NO_MULTI)
            .and(Flags::ALLOW_BUSY),
        run: Run::Session(persistence::shutdown),
        history: &[("7.0.0", "Accepts `NOW`, `FORCE`, `ABORT`.")],
        ..SERVER
    },
    Command {
        name: "SLOWLOG",
        since: "2.2.12",
        summary: "Groups the slow log commands.",
        subcommands: SLOWLOG,
        ..CONTAINER
    },
    Command {
        name: "COMMANDLOG",
        since: "8.1.0",
        summary: "Groups the command log commands.",
        subcommands: COMMANDLOG,
        ..CONTAINER
    },
    Command {
        name: "INFO",
        summary: "Shows the state of the server, section by section.",
        arity: Arity::AtLeast(1),
        args: &[Arg::string("section").optional().multiple()],
        acl: Acl::DANGEROUS,
        flags: Flags::LOADING.and(Flags::STALE),
        run: Run::Session(info::info),
        history: &[("7.0.0", "Accepts several sections.")],
        tips: ALL_SHARDS_DIFFER,
        ..SERVER
    },
    Command {
        name: "LOLWUT",
        since: "5.0.0",
        summary: "Returns ASCII art and the version.",
        arity: Arity::AtLeast(1),
        args: &[Arg::int("version").after("VERSION").optional()],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Admin(about::lolwut),
        ..SERVER
    },
    Command {
        name: "MONITOR",
        summary: "Streams the commands that clients run.",
        flags: Flags::ADMIN
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE),
        semantics: 3,
        run: Run::Session(monitor::monitor),
        ..SERVER
    },
    Command {
        name: "ROLE",
        since: "2.8.12",
        summary: "Returns the replication role of the server.",
        acl: Acl::ADMIN.and(Acl::DANGEROUS),
        flags: Flags::NOSCRIPT
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST),
        run: Run::Session(replicaof::role),
        ..SERVER
    },
    Command {
        name: "TIME",
        since: "2.6.0",
        summary: "Returns the server time.",
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
        run: Run::Admin(about::time),
        tips: &["nondeterministic_output"],
        ..SERVER
    },
];

/// A subcommand for administrators.
const FOR_ADMINS: Command = Command {
    arity: Arity::Exact(2),
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE),
    ..SERVER
};

const OF_CONFIG: Command = Command {
    since: "2.0.0",
    ..FOR_ADMINS
};

const CONFIG: &[Command] = &[
    Command {
        name: "GET",
        complexity: "O(N), N: settings",
        summary: "Returns the values of settings.",
        arity: Arity::AtLeast(3),
        args: &[Arg::block("parameter", &[Arg::string("parameter")]).multiple()],
        run: Run::Session(config::get),
        history: &[("7.0.0", "Accepts several patterns.")],
        ..OF_CONFIG
    },
    Command {
        since: "5.0.0",
        family: CommandFamily::Server,
        ..HELP
    },
    Command {
        name: "RESETSTAT",
        summary: "Resets the INFO statistics.",
        run: Run::Admin(config::resetstat),
        tips: ALL_NODES,
        ..OF_CONFIG
    },
    Command {
        name: "REWRITE",
        since: "2.8.0",
        summary: "Writes the current settings to the configuration file.",
        run: Run::Admin(config::rewrite),
        tips: ALL_NODES,
        ..OF_CONFIG
    },
    Command {
        name: "SET",
        complexity: "O(N), N: settings",
        summary: "Changes settings.",
        arity: Arity::AtLeast(4),
        args: &[Arg::block("data", &[Arg::string("parameter"), Arg::string("value")]).multiple()],
        run: Run::Session(config::set),
        history: &[("7.0.0", "Accepts several settings.")],
        tips: ALL_NODES,
        ..OF_CONFIG
    },
];

const OF_LATENCY: Command = Command {
    since: "2.8.13",
    tips: ALL_NODES_DIFFER,
    ..FOR_ADMINS
};

const LATENCY: &[Command] = &[
    Command {
        name: "DOCTOR",
        summary: "Returns a latency analysis report.",
        run: Run::Admin(latency::doctor),
        ..OF_LATENCY
    },
    Command {
        name: "GRAPH",
        summary: "Returns a latency graph for an event.",
        arity: Arity::Exact(3),
        args: &[Arg::string("event")],
        run: Run::Admin(latency::graph),
        ..OF_LATENCY
    },
    Command {
        since: "2.8.13",
        family: CommandFamily::Server,
        ..HELP
    },
    Command {
        name: "HISTOGRAM",
        since: "7.0.0",
        complexity: "O(N), N: commands requested",
        summary: "Returns latency histograms of commands, in power-of-two buckets.",
        arity: Arity::AtLeast(2),
        args: &[Arg::string("command").optional().multiple()],
        run: Run::Admin(latency::histogram),
        ..OF_LATENCY
    },
    Command {
        name: "HISTORY",
        summary: "Returns the latency samples of an event.",
        arity: Arity::Exact(3),
        args: &[Arg::string("event")],
        run: Run::Admin(latency::history),
        ..OF_LATENCY
    },
    Command {
        name: "LATEST",
        summary: "Returns the latest latency sample of each event.",
        run: Run::Admin(latency::latest),
        ..OF_LATENCY
    },
    Command {
        name: "RESET",
        summary: "Resets the samples of some or all events.",
        arity: Arity::AtLeast(2),
        args: &[Arg::string("event").optional().multiple()],
        run: Run::Admin(latency::reset),
        tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
        ..OF_LATENCY
    },
];

const OF_MEMORY: Command = Command {
    since: "4.0.0",
    arity: Arity::Exact(2),
    tips: ALL_SHARDS_DIFFER,
    ..SERVER
};

const MEMORY: &[Command] = &[
    Command {
        name: "DOCTOR",
        summary: "Returns a memory analysis report.",
        run: Run::Admin(memory::doctor),
        ..OF_MEMORY
    },
    Command {
        since: "4.0.0",
        family: CommandFamily::Server,
        ..HELP
    },
    Command {
        name: "MALLOC-STATS",
        complexity: "O(N), N: memory in use",
        summary: "Returns the report of the allocator.",
        run: Run::Admin(memory::malloc_stats),
        ..OF_MEMORY
    },
    Command {
        name: "PURGE",
        complexity: "O(N), N: memory in use",
        summary: "Releases unused memory to the operating system.",
        run: Run::Admin(memory::purge),
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..OF_MEMORY
    },
    Command {
        name: "STATS",
        summary: "Returns how memory is used.",
        run: Run::Admin(memory::stats),
        ..OF_MEMORY
    },
    Command {
        name: "USAGE",
        summary: "Returns the bytes that a key takes.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(2, KeyFlags::RO)],
        args: &[
            Arg::key("key"),
            Arg::int("count").after("SAMPLES").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(memory::usage),
        tips: &[],
        ..OF_MEMORY
    },
];

const LOG_TYPE: Arg = Arg::one_of(
    "type",
    &[
        Arg::word("slow", "SLOW"),
        Arg::word("large-request", "LARGE-REQUEST"),
        Arg::word("large-reply", "LARGE-REPLY"),
    ],
);

/// The subcommands of SLOWLOG, in the same order, with the type of log as their last argument.
const COMMANDLOG: &[Command] = &[
    Command {
        since: "8.1.0",
        arity: Arity::Exact(4),
        args: &[Arg::int("count"), LOG_TYPE],
        history: &[],
        ..SLOWLOG[0]
    },
    Command {
        since: "8.1.0",
        ..SLOWLOG[1]
    },
    Command {
        since: "8.1.0",
        arity: Arity::Exact(3),
        args: &[LOG_TYPE],
        ..SLOWLOG[2]
    },
    Command {
        since: "8.1.0",
        arity: Arity::Exact(3),
        args: &[LOG_TYPE],
        ..SLOWLOG[3]
    },
];

const OF_SLOWLOG: Command = Command {
    since: "2.2.12",
    arity: Arity::Exact(2),
    flags: Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE),
    ..SERVER
};

const SLOWLOG: &[Command] = &[
    Command {
        name: "GET",
        complexity: "O(N), N: entries returned",
        summary: "Returns the newest slow commands.",
        arity: Arity::AtLeast(2),
        args: &[Arg::int("count").optional()],
        run: Run::Admin(slowlog::get),
        history: &[("4.0.0", "Shows the client's address and name.")],
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        ..OF_SLOWLOG
    },
    Command {
        since: "6.2.0",
        family: CommandFamily::Server,
        ..HELP
    },
    Command {
        name: "LEN",
        summary: "Returns the number of entries in the slow log.",
        run: Run::Admin(slowlog::len),
        tips: &[
            "request_policy:all_nodes",
            "response_policy:agg_sum",
            "nondeterministic_output",
        ],
        ..OF_SLOWLOG
    },
    Command {
        name: "RESET",
        complexity: "O(N), N: entries",
        summary: "Clears the slow log.",
        run: Run::Admin(slowlog::reset),
        tips: ALL_NODES,
        ..OF_SLOWLOG
    },
];
