//! The CLUSTER subcommands that change slots or membership manually. They are refused, with a hint on how to do the
//! same in ringfort.

use ringfort_protocol::Reply;

use super::{check_port, Call, CommandError, CommandResult, Host, Session};

fn refuse(session: &Session, host: &dyn Host, call: &Call, hint: &str) -> CommandResult {
    check_port(session, host)?;
    let name = String::from_utf8_lossy(call.arg(1)).to_ascii_uppercase();
    Err(CommandError::new(format!(
        "ERR CLUSTER {name} is not supported: {hint}"
    )))
}

/// ADDSLOTS, DELSLOTS and similar subcommands.
pub fn slots(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let hint =
        "ringfort assigns slots automatically; to add a node, start it with --join HOST:PEERPORT";
    refuse(session, host, call, hint)
}

/// FLUSHSLOT.
pub fn flush_slot(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    _: &mut Reply,
) -> CommandResult {
    let hint = "slots are not stored apart; list the keys with CLUSTERSCAN 0 SLOT, and UNLINK them";
    refuse(session, host, call, hint)
}

/// MIGRATION, SYNCSLOTS and Valkey's slot migrations.
pub fn migration(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    _: &mut Reply,
) -> CommandResult {
    let hint = "ringfort moves shards between nodes automatically; to bring in the data of a Redis server, use ringfort import";
    refuse(session, host, call, hint)
}

/// MEET.
pub fn meet(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let hint = "start the new node with --join HOST:PEERPORT of any node";
    refuse(session, host, call, hint)
}

/// FORGET.
pub fn forget(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let hint =
        "the replicas of a node that stays down are rebuilt automatically if enough nodes remain";
    refuse(session, host, call, hint)
}

/// REPLICATE and FAILOVER.
pub fn roles(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let hint =
        "ringfort places the replicas of each shard (--replicas) and elects leaders automatically";
    refuse(session, host, call, hint)
}

/// RESET.
pub fn reset(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let hint = "stop the node and start it on an empty data directory";
    refuse(session, host, call, hint)
}

/// BUMPEPOCH, SET-CONFIG-EPOCH and SAVECONFIG.
pub fn epochs(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let hint = "ringfort versions and persists its topology automatically";
    refuse(session, host, call, hint)
}
