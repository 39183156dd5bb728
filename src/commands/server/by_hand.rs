//! Manual Redis operations that do not apply here: failover, which is automatic, and modules, which cannot be loaded.
//! The errors say what to do instead.

use ringfort_protocol::Reply;

use super::super::help::HELP;
use super::super::{Call, CommandError, CommandResult, Host, Session};
use super::replicaof;
use crate::framework::spec::{Arg, Arity, Command, CommandFamily, Flags, Run};

const BY_OPERATORS: Command = Command {
    family: CommandFamily::Server,
    flags: Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::STALE),
    ..Command::BASE
};

const REPLICAOF: Command = Command {
    summary: "Makes the cluster replicate a Redis server until `REPLICAOF NO ONE`.",
    arity: Arity::Exact(3),
    args: &[Arg::string("host"), Arg::string("port")],
    flags: BY_OPERATORS.flags.and(Flags::NO_ASYNC_LOADING),
    run: Run::Session(replicaof::replicaof),
    ..BY_OPERATORS
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "FAILOVER",
        since: "6.2.0",
        summary: "Not supported: each Raft group elects its leader automatically.",
        arity: Arity::AtLeast(1),
        run: Run::Session(failover),
        ..BY_OPERATORS
    },
    Command {
        name: "TRIMSLOTS",
        since: "8.4.0",
        summary: "Not supported: a node removes the keys of a shard that has moved automatically.",
        arity: Arity::AtLeast(5),
        run: Run::Session(trimslots),
        ..BY_OPERATORS
    },
    Command {
        name: "MODULE",
        since: "4.0.0",
        family: CommandFamily::Server,
        summary: "Groups the commands for modules.",
        subcommands: MODULE,
        ..Command::CONTAINER
    },
    Command {
        name: "REPLICAOF",
        since: "5.0.0",
        ..REPLICAOF
    },
    Command {
        name: "RF.EVICTED",
        summary: "Returns how many keys each node has evicted, for an import.",
        arity: Arity::Exact(1),
        flags: (Flags::NOSCRIPT.and(Flags::NO_MULTI)).and(Flags::INTERNAL.and(Flags::RESTORES)),
        // Whoever may import must learn whether the keys have stayed.
        stands_for: Some("SET"),
        run: Run::Session(evicted),
        ..BY_OPERATORS
    },
    Command {
        name: "RF.IMPORT",
        summary: "Marks a connection of a live import, or begins or ends its read-only time.",
        arity: Arity::Exact(2),
        flags: (BY_OPERATORS.flags.and(Flags::NO_MULTI)).and(Flags::INTERNAL.and(Flags::RESTORES)),
        stands_for: Some("REPLICAOF"),
        run: Run::Session(replicaof::import),
        ..BY_OPERATORS
    },
    Command {
        name: "SLAVEOF",
        deprecated: Some(("5.0.0", "`REPLICAOF`")),
        ..REPLICAOF
    },
];

const MODULE_FLAGS: Flags = Flags::ADMIN
    .and(Flags::NOSCRIPT)
    .and(Flags::NO_ASYNC_LOADING);

const OF_MODULE: Command = Command {
    since: "4.0.0",
    arity: Arity::Exact(3),
    summary: "Not supported: this server loads no modules.",
    flags: MODULE_FLAGS,
    run: Run::Admin(refuse_modules),
    ..BY_OPERATORS
};

const MODULE: &[Command] = &[
    Command {
        since: "5.0.0",
        family: CommandFamily::Server,
        ..HELP
    },
    Command {
        name: "LIST",
        summary: "Lists the Redis modules whose commands are built in.",
        arity: Arity::Exact(2),
        flags: Flags::ADMIN.and(Flags::NOSCRIPT),
        run: Run::Admin(list_modules),
        tips: &["nondeterministic_output_order"],
        ..OF_MODULE
    },
    Command {
        name: "LOAD",
        arity: Arity::AtLeast(3),
        args: &[
            Arg::string("path"),
            Arg::string("arg").optional().multiple(),
        ],
        ..OF_MODULE
    },
    Command {
        name: "LOADEX",
        since: "7.0.0",
        arity: Arity::AtLeast(3),
        args: &[Arg::string("path")],
        ..OF_MODULE
    },
    Command {
        name: "UNLOAD",
        args: &[Arg::string("name")],
        ..OF_MODULE
    },
];

fn evicted(session: &mut Session, _: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    session.pending = Some(crate::Pending::Evicted);
    Ok(())
}

fn failover(_: &mut Session, _: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    Err(CommandError::new(
        "ERR FAILOVER not allowed in cluster mode. ringfort elects leaders automatically; to move leadership off a node, stop it with SHUTDOWN",
    ))
}

fn trimslots(_: &mut Session, _: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    Err(CommandError::new(
        "ERR TRIMSLOTS is not supported: ringfort removes the keys of a shard that has moved automatically; to delete the keys of a slot, use CLUSTER GETKEYSINSLOT and UNLINK",
    ))
}

fn list_modules(_: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    put_modules(reply);
    Ok(())
}

/// The Redis modules whose commands are built in, with their versions. Clients look for them.
pub(super) const MODULES: &[(&str, i64)] = &[
    ("vectorset", 1),
    ("bf", 80_200),
    ("ReJSON", 80_200),
    ("search", 80_200),
];

pub fn put_modules(reply: &mut Reply) {
    reply.array(MODULES.len());
    for (name, version) in MODULES {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(name.as_bytes());
        reply.bulk(b"ver");
        reply.int(*version);
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}

fn refuse_modules(_: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    Err(CommandError::new(
        "ERR MODULE command not allowed. ringfort loads no modules: COMMAND LIST shows the available commands",
    ))
}
