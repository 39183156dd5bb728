//! Declarations of the commands on whole databases.

use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, Merge, Run, Spread};

use super::database;

const FLUSH_MODE: Arg = Arg::one_of(
    "flush-type",
    &[
        Arg::word("async", "ASYNC").since("4.0.0"),
        Arg::word("sync", "SYNC").since("6.2.0"),
    ],
)
.optional();

pub static COMMANDS: &[Command] = &[
    Command {
        name: "DBSIZE",
        family: CommandFamily::Server,
        summary: "Counts the keys of the database.",
        arity: Arity::Exact(1),
        acl: Acl::KEYSPACE,
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(database::dbsize),
        spread: Spread::Everywhere(Merge::Sum),
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        ..Command::BASE
    },
    Command {
        name: "FLUSHALL",
        family: CommandFamily::Server,
        complexity: "O(1) for each Raft group; memory is freed in the background",
        summary: "Empties all databases.",
        arity: Arity::AtLeast(1),
        args: &[FLUSH_MODE],
        acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
        flags: Flags::WRITE,
        run: Run::Databases(database::flushall),
        spread: Spread::Everywhere(Merge::Ok),
        history: &[("4.0.0", "Accepts `ASYNC`."), ("6.2.0", "Accepts `SYNC`.")],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..Command::BASE
    },
    Command {
        name: "FLUSHDB",
        family: CommandFamily::Server,
        complexity: "O(1) for each Raft group; memory is freed in the background",
        summary: "Empties the chosen database.",
        arity: Arity::AtLeast(1),
        args: &[FLUSH_MODE],
        acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
        flags: Flags::WRITE,
        run: Run::Write(database::flushdb),
        spread: Spread::Everywhere(Merge::Ok),
        history: &[("4.0.0", "Accepts `ASYNC`."), ("6.2.0", "Accepts `SYNC`.")],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..Command::BASE
    },
    Command {
        name: "SWAPDB",
        since: "4.0.0",
        family: CommandFamily::Server,
        complexity: "O(1) for each Raft group",
        summary: "Swaps two databases.",
        arity: Arity::Exact(3),
        args: &[Arg::int("index1"), Arg::int("index2")],
        acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::CLUSTER_LIMITED),
        run: Run::Databases(database::swapdb),
        spread: Spread::Everywhere(Merge::Ok),
        ..Command::BASE
    },
];
