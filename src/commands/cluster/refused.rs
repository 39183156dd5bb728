//! The CLUSTER subcommands that change slots or membership manually. They are refused, with a hint on how to do the
//! same in ringfort.

use ringfort_protocol::Reply;

use super::{check_port, Call, CommandError, CommandResult, Host, Session};

fn refuse(session: &Session, host: &dyn Host, call: &Call, way: &str) -> CommandResult {
    check_port(session, host)?;
    let name = String::from_utf8_lossy(call.arg(1)).to_ascii_uppercase();
    Err(CommandError::new(format!(
        "ERR CLUSTER {name} is not supported: {way}"
    )))
}

/// ADDSLOTS, DELSLOTS and similar subcommands.
pub fn slots(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let way =
        "ringfort assigns slots automatically; to add a node, start it with --join HOST:PEERPORT";
    refuse(session, host, call, way)
}

/// MIGRATION and SYNCSLOTS.
pub fn migration(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    _: &mut Reply,
) -> CommandResult {
    let way = "ringfort moves shards between nodes automatically; to bring in the data of a Redis server, use ringfort import";
    refuse(session, host, call, way)
}

/// MEET.
pub fn meet(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let way = "start the new node with --join HOST:PEERPORT of any node";
    refuse(session, host, call, way)
}

/// FORGET.
pub fn forget(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let way =
        "the replicas of a node that stays down are rebuilt automatically if enough nodes remain";
    refuse(session, host, call, way)
}

/// REPLICATE and FAILOVER.
pub fn roles(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let way =
        "ringfort places the replicas of each shard (--replicas) and elects leaders automatically";
    refuse(session, host, call, way)
}

/// RESET.
pub fn reset(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let way = "stop the node and start it on an empty data directory";
    refuse(session, host, call, way)
}

/// BUMPEPOCH, SET-CONFIG-EPOCH and SAVECONFIG.
pub fn epochs(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let way = "ringfort versions and persists its topology automatically";
    refuse(session, host, call, way)
}
