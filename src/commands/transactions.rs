//! The transaction commands and their per-connection state. The node queues the commands between MULTI and EXEC
//! (`Worker::dispatch`) and runs them; [`packed`] combines them into one command.

pub mod confined;
pub mod guards;
pub mod items;
pub mod messages;
pub mod migration;
pub mod on_copies;
pub mod packed;
pub mod pauses;
pub mod searches;
#[cfg(test)]
mod tests;

pub use crate::state::exec_steps::{Aside, AsideReplies, AsideTask, PausedFor, Reservation, Steps};
pub use crate::state::queue::{Queue, QueuedLogin};
pub use crate::state::watched::{WatchFailure, WatchedKeys};

use ringfort_protocol::Reply;

use super::{Call, CommandError, CommandResult, Host, Pending, Session};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};

const FLAGS: Flags = Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE);

const BASE: Command = Command {
    family: CommandFamily::Transactions,
    acl: Acl::TRANSACTION,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "DISCARD",
        since: "2.0.0",
        complexity: "O(N), N: queued commands",
        summary: "Drops the commands queued since MULTI.",
        arity: Arity::Exact(1),
        flags: FLAGS.and(Flags::FAST).and(Flags::ALLOW_BUSY),
        run: Run::Session(discard),
        ..BASE
    },
    Command {
        name: "EXEC",
        since: "1.2.0",
        complexity: "Depends on the queued commands",
        summary: "Runs the commands queued since MULTI.",
        arity: Arity::Exact(1),
        flags: FLAGS.and(Flags::SKIP_SLOWLOG),
        run: Run::Session(exec_alone),
        ..BASE
    },
    Command {
        name: "MULTI",
        since: "1.2.0",
        summary: "Begins a transaction: the commands that follow are queued.",
        arity: Arity::Exact(1),
        flags: FLAGS.and(Flags::FAST).and(Flags::ALLOW_BUSY),
        run: Run::Session(multi),
        ..BASE
    },
    Command {
        name: "UNWATCH",
        since: "2.2.0",
        summary: "Unwatches all keys.",
        arity: Arity::Exact(1),
        flags: FLAGS.and(Flags::FAST).and(Flags::ALLOW_BUSY),
        run: Run::Session(unwatch),
        ..BASE
    },
    Command {
        name: "WATCH",
        since: "2.2.0",
        complexity: "O(1) for every key",
        summary: "Watches keys: the next EXEC aborts if any of them changes.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
        args: &[Arg::key("key").multiple()],
        flags: FLAGS.and(Flags::FAST).and(Flags::ALLOW_BUSY),
        run: Run::Session(watch),
        ..BASE
    },
];

fn multi(session: &mut Session, _: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    if session.queue.is_some() {
        return Err(CommandError::new("ERR MULTI calls can not be nested"));
    }
    session.queue = Some(Box::default());
    reply.ok();
    Ok(())
}

/// EXEC outside a transaction. Inside one, the node handles EXEC itself.
fn exec_alone(_: &mut Session, _: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    Err(CommandError::new("ERR EXEC without MULTI"))
}

fn discard(session: &mut Session, _: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    if session.queue.take().is_none() {
        return Err(CommandError::new("ERR DISCARD without MULTI"));
    }
    session.watched = None;
    reply.ok();
    Ok(())
}

fn unwatch(session: &mut Session, _: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    session.watched = None;
    reply.ok();
    Ok(())
}

/// Records the keys. The node looks up their state and replies.
fn watch(session: &mut Session, _: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    if session.queue.is_some() {
        return Err(CommandError::new("ERR WATCH inside MULTI is not allowed"));
    }
    let watched = session.watched.get_or_insert_default();
    watched.add(session.database, call.args.from(1))?;
    session.pending = Some(Pending::Watch);
    Ok(())
}
