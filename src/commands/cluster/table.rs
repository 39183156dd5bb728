//! The table entries of CLUSTER, CLUSTERSCAN, READONLY, READWRITE and ASKING.

use super::super::help::HELP;
use super::refused;
use super::scan::{on_one_group, ClusterScan};
use super::slot_stats::slot_stats;
use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, Run, Spread};

const NODE: Arg = Arg::string("node-id");
const SLOT: Arg = Arg::int("slot");
const RANGE: &[Arg] =
    &[Arg::block("range", &[Arg::int("start-slot"), Arg::int("end-slot")]).multiple()];
const OF_NODES: &str = "O(N), N: nodes";
const VARYING: &[&str] = &["nondeterministic_output"];

/// Defaults for a query subcommand.
const SHOWS: Command = Command {
    since: "3.0.0",
    family: CommandFamily::Cluster,
    arity: Arity::Exact(2),
    flags: Flags::STALE,
    ..Command::BASE
};

/// Defaults for an admin-only query.
const SHOWS_OPERATORS: Command = Command {
    arity: Arity::Exact(3),
    args: &[NODE],
    flags: Flags::ADMIN.and(Flags::STALE),
    tips: VARYING,
    ..SHOWS
};

/// Defaults for a subcommand that would change the cluster.
const CHANGES: Command = Command {
    flags: Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING),
    ..SHOWS
};

/// A command on the connection.
const CONNECTION: Command = Command {
    since: "3.0.0",
    family: CommandFamily::Cluster,
    arity: Arity::Exact(1),
    acl: Acl::CONNECTION,
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "ASKING",
        summary: "Has no effect: slots are never in a migrating state.",
        flags: Flags::FAST,
        run: Run::Session(super::asking),
        ..CONNECTION
    },
    Command {
        name: "CLUSTER",
        since: "3.0.0",
        family: CommandFamily::Cluster,
        summary: "Groups the cluster commands.",
        subcommands: SUBCOMMANDS,
        ..Command::CONTAINER
    },
    Command {
        name: ClusterScan::NAME,
        since: "9.1.0",
        family: CommandFamily::Cluster,
        complexity: "O(1) for a call, O(N) for all, N: keys",
        summary: "Iterates over the keys of all nodes with a cursor.",
        arity: Arity::AtLeast(2),
        args: &[
            Arg::string("cursor"),
            Arg::pattern("pattern").after("MATCH").optional(),
            Arg::int("count").after("COUNT").optional(),
            Arg::string("type").after("TYPE").optional(),
            SLOT.after("SLOT").optional(),
        ],
        acl: Acl::KEYSPACE,
        flags: Flags::READONLY.and(Flags::NOSCRIPT).and(Flags::NO_MULTI),
        run: Run::Read(on_one_group),
        spread: Spread::Cursor,
        tips: VARYING,
        ..Command::BASE
    },
    Command {
        name: "READONLY",
        summary: "Allows replicas to answer the reads of this connection.",
        run: Run::Session(super::readonly),
        ..CONNECTION
    },
    Command {
        name: "READWRITE",
        summary: "Disables replica reads for this connection.",
        run: Run::Session(super::readwrite),
        ..CONNECTION
    },
];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "ADDSLOTS",
        summary: "Not supported: slots are assigned automatically.",
        arity: Arity::AtLeast(3),
        args: &[SLOT.multiple()],
        run: Run::Session(refused::slots),
        ..CHANGES
    },
    Command {
        name: "ADDSLOTSRANGE",
        since: "7.0.0",
        summary: "Not supported: slots are assigned automatically.",
        arity: Arity::AtLeast(4),
        args: RANGE,
        run: Run::Session(refused::slots),
        ..CHANGES
    },
    Command {
        name: "BUMPEPOCH",
        summary: "Not supported: epochs are assigned automatically.",
        run: Run::Session(refused::epochs),
        tips: VARYING,
        ..CHANGES
    },
    Command {
        name: "CANCELSLOTMIGRATIONS",
        since: "9.0.0",
        summary: "Not supported: shards move between nodes automatically.",
        run: Run::Session(refused::migration),
        ..CHANGES
    },
    Command {
        name: "COUNT-FAILURE-REPORTS",
        summary: "Returns 0 for any node: failures are found by election, not by reports.",
        run: Run::Session(super::failure_reports),
        ..SHOWS_OPERATORS
    },
    Command {
        name: "COUNTKEYSINSLOT",
        complexity: "O(N), N: keys in the Raft group of the slot",
        summary: "Counts the keys of a slot on this node.",
        arity: Arity::Exact(3),
        args: &[SLOT],
        run: Run::Session(super::count_keys),
        ..SHOWS
    },
    Command {
        name: "DELSLOTS",
        summary: "Not supported: slots are assigned automatically.",
        arity: Arity::AtLeast(3),
        args: &[SLOT.multiple()],
        run: Run::Session(refused::slots),
        ..CHANGES
    },
    Command {
        name: "DELSLOTSRANGE",
        since: "7.0.0",
        summary: "Not supported: slots are assigned automatically.",
        arity: Arity::AtLeast(4),
        args: RANGE,
        run: Run::Session(refused::slots),
        ..CHANGES
    },
    Command {
        name: "FAILOVER",
        summary: "Not supported: each Raft group elects its leader automatically.",
        arity: Arity::AtLeast(2),
        args: &[Arg::one_of(
            "options",
            &[
                Arg::word("force", "FORCE"),
                Arg::word("takeover", "TAKEOVER"),
            ],
        )
        .optional()],
        run: Run::Session(refused::roles),
        ..CHANGES
    },
    Command {
        name: "FLUSHSLOT",
        since: "9.0.0",
        summary: "Not supported: a slot cannot be emptied alone.",
        arity: Arity::AtLeast(3),
        run: Run::Session(refused::flush_slot),
        ..CHANGES
    },
    Command {
        name: "FLUSHSLOTS",
        summary: "Not supported: slots are assigned automatically.",
        run: Run::Session(refused::slots),
        ..CHANGES
    },
    Command {
        name: "FORGET",
        summary: "Not supported: failed nodes are replaced automatically.",
        arity: Arity::Exact(3),
        args: &[NODE],
        run: Run::Session(refused::forget),
        ..CHANGES
    },
    Command {
        name: "GETKEYSINSLOT",
        complexity: "O(N), N: keys in the Raft group of the slot",
        summary: "Lists keys of a slot on this node.",
        arity: Arity::Exact(4),
        args: &[SLOT, Arg::int("count")],
        run: Run::Session(super::get_keys),
        tips: VARYING,
        ..SHOWS
    },
    Command {
        name: "GETSLOTMIGRATIONS",
        since: "9.0.0",
        summary: "Not supported: shards move between nodes automatically.",
        run: Run::Session(refused::migration),
        ..CHANGES
    },
    Command {
        since: "5.0.0",
        family: CommandFamily::Cluster,
        ..HELP
    },
    Command {
        name: "INFO",
        summary: "Returns whether the cluster serves all slots, and its size.",
        run: Run::Session(super::info),
        tips: VARYING,
        ..SHOWS
    },
    Command {
        name: "KEYSLOT",
        complexity: "O(N), N: bytes of the key",
        summary: "Returns the slot of a key.",
        arity: Arity::Exact(3),
        args: &[Arg::string("key")],
        run: Run::Admin(super::keyslot),
        ..SHOWS
    },
    Command {
        name: "LINKS",
        since: "7.0.0",
        complexity: OF_NODES,
        summary: "Returns the connections to and from other nodes, several for each.",
        run: Run::Session(super::links),
        tips: VARYING,
        ..SHOWS
    },
    Command {
        name: "MEET",
        summary: "Not supported: start the new node with --join.",
        arity: Arity::AtLeast(4),
        args: &[
            Arg::string("ip"),
            Arg::int("port"),
            Arg::int("cluster-bus-port").optional().since("4.0.0"),
        ],
        run: Run::Session(refused::meet),
        history: &[("4.0.0", "Accepts `cluster_bus_port`.")],
        ..CHANGES
    },
    Command {
        name: "MIGRATESLOTS",
        since: "9.0.0",
        summary: "Not supported: shards move between nodes automatically.",
        arity: Arity::AtLeast(4),
        run: Run::Session(refused::migration),
        ..CHANGES
    },
    Command {
        name: "MIGRATION",
        since: "8.4.0",
        summary: "Not supported: shards move between nodes automatically.",
        arity: Arity::AtLeast(4),
        run: Run::Session(refused::migration),
        ..CHANGES
    },
    Command {
        name: "MYID",
        summary: "Returns the id of this node.",
        run: Run::Session(super::myid),
        ..SHOWS
    },
    Command {
        name: "MYSHARDID",
        since: "7.2.0",
        summary: "Returns the id of this node, which also identifies its entry in SHARDS.",
        run: Run::Session(super::myshardid),
        tips: VARYING,
        ..SHOWS
    },
    Command {
        name: "NODES",
        complexity: OF_NODES,
        summary: "Returns the nodes and the slots they lead, one line per node.",
        run: Run::Session(super::nodes),
        tips: VARYING,
        ..SHOWS
    },
    Command {
        name: "REPLICAS",
        since: "5.0.0",
        summary: "Returns an empty list: replicas are not shown to clients.",
        run: Run::Session(super::replicas),
        ..SHOWS_OPERATORS
    },
    Command {
        name: "REPLICATE",
        summary: "Not supported: replicas are placed automatically.",
        arity: Arity::Exact(3),
        args: &[NODE],
        run: Run::Session(refused::roles),
        ..CHANGES
    },
    Command {
        name: "RESET",
        summary: "Not supported: restart the node with an empty data directory.",
        arity: Arity::AtLeast(2),
        args: &[Arg::one_of(
            "reset-type",
            &[Arg::word("hard", "HARD"), Arg::word("soft", "SOFT")],
        )
        .optional()],
        flags: Flags::ADMIN.and(Flags::STALE).and(Flags::NOSCRIPT),
        run: Run::Session(refused::reset),
        ..CHANGES
    },
    Command {
        name: "SAVECONFIG",
        summary: "Not supported: the topology is persisted automatically.",
        run: Run::Session(refused::epochs),
        ..CHANGES
    },
    Command {
        name: "SET-CONFIG-EPOCH",
        summary: "Not supported: epochs are assigned automatically.",
        arity: Arity::Exact(3),
        args: &[Arg::int("config-epoch")],
        run: Run::Session(refused::epochs),
        ..CHANGES
    },
    Command {
        name: "SETSLOT",
        summary: "Not supported: slots are assigned automatically.",
        arity: Arity::AtLeast(4),
        args: &[
            SLOT,
            Arg::one_of(
                "subcommand",
                &[
                    NODE.after("IMPORTING"),
                    NODE.after("MIGRATING"),
                    NODE.after("NODE"),
                    Arg::word("stable", "STABLE"),
                ],
            ),
        ],
        run: Run::Session(refused::slots),
        ..CHANGES
    },
    Command {
        name: "SHARDS",
        since: "7.0.0",
        complexity: OF_NODES,
        summary: "Returns the nodes and the slots they lead, as nested lists.",
        run: Run::Session(super::shards),
        tips: VARYING,
        ..SHOWS
    },
    Command {
        name: "SLAVES",
        summary: "Returns an empty list: replicas are not shown to clients.",
        run: Run::Session(super::replicas),
        deprecated: Some(("5.0.0", "`CLUSTER REPLICAS`")),
        ..SHOWS_OPERATORS
    },
    Command {
        name: "SLOT-STATS",
        since: "8.2.0",
        complexity: "O(N), N: keys of the slots",
        summary: "Returns the number of keys in each slot of this node.",
        arity: Arity::AtLeast(4),
        args: &[Arg::one_of(
            "filter",
            &[
                Arg::block(
                    "slotsrange",
                    &[Arg::int("start-slot"), Arg::int("end-slot")],
                )
                .after("SLOTSRANGE"),
                Arg::block(
                    "orderby",
                    &[
                        Arg::string("metric"),
                        Arg::int("limit").after("LIMIT").optional(),
                        Arg::one_of(
                            "order",
                            &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")],
                        )
                        .optional(),
                    ],
                )
                .after("ORDERBY"),
            ],
        )],
        flags: Flags::LOADING.and(Flags::STALE),
        run: Run::Session(slot_stats),
        tips: &["nondeterministic_output", "request_policy:all_shards"],
        ..SHOWS
    },
    Command {
        name: "SLOTS",
        complexity: OF_NODES,
        summary: "Returns ranges of slots with their leaders.",
        run: Run::Session(super::slots),
        history: &[
            ("4.0.0", "Shows the ids of nodes."),
            ("7.0.0", "Shows further addresses of nodes."),
        ],
        deprecated: Some(("7.0.0", "`CLUSTER SHARDS`")),
        tips: VARYING,
        ..SHOWS
    },
    Command {
        name: "SYNCSLOTS",
        since: "8.4.0",
        summary: "Not supported: shards move between nodes automatically.",
        arity: Arity::AtLeast(3),
        run: Run::Session(refused::migration),
        tips: VARYING,
        ..CHANGES
    },
];
