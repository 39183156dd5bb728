//! WAIT and WAITAOF: how many replicas have a connection's writes. The handlers parse the request, and the node answers
//! it.

use crate::state::orders::Acknowledged;
use ringfort_protocol::Reply;
use ringfort_settings::Durability;

use super::blocking::timeout_in_ms;
use super::{Call, CommandError, CommandResult, Host, Session};
use crate::framework::host::Pending;
use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags, Run};

const TIPS: &[&str] = &["request_policy:all_shards", "response_policy:agg_min"];

pub static COMMANDS: &[Command] = &[
    Command {
        name: "WAIT",
        since: "3.0.0",
        family: CommandFamily::Generic,
        summary: "Blocks until the given number of replicas have this connection's writes.",
        arity: Arity::Exact(3),
        args: &[Arg::int("numreplicas"), Arg::int("timeout")],
        acl: Acl::CONNECTION,
        flags: Flags::BLOCKING,
        run: Run::Session(wait),
        tips: TIPS,
        ..Command::BASE
    },
    Command {
        name: "WAITAOF",
        since: "7.2.0",
        family: CommandFamily::Generic,
        summary:
            "Blocks until this connection's writes are on disk locally and on the given number of replicas.",
        arity: Arity::Exact(4),
        args: &[
            Arg::int("numlocal"),
            Arg::int("numreplicas"),
            Arg::int("timeout"),
        ],
        acl: Acl::CONNECTION,
        flags: Flags::BLOCKING,
        run: Run::Session(waitaof),
        tips: TIPS,
        ..Command::BASE
    },
];

fn wait(session: &mut Session, _: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let replicas = call.int(1)?.max(0) as u64;
    let timeout_ms = timeout_in_ms(call, 2)?;
    session.pending = Some(Pending::Acknowledged(Acknowledged {
        client: session.id,
        wrote: session.wrote,
        replicas,
        synced: None,
        timeout_ms,
    }));
    Ok(())
}

fn waitaof(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let (local, replicas, timeout_ms) = waitaof_arguments(call)?;
    match host.settings().startup().durability {
        Durability::None if local > 0 => {
            return Err(CommandError::new(
                "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
            ))
        }
        _ => {}
    }
    session.pending = Some(Pending::Acknowledged(Acknowledged {
        client: session.id,
        wrote: session.wrote,
        replicas,
        synced: Some(local),
        timeout_ms,
    }));
    Ok(())
}

fn waitaof_arguments(call: &Call) -> Result<(u64, u64, Option<u64>), CommandError> {
    let local = call.int_within(1, 0, 1)? as u64;
    let replicas = call.int_at_least(2, 0, "ERR value is out of range, must be positive")? as u64;
    Ok((local, replicas, timeout_in_ms(call, 3)?))
}
