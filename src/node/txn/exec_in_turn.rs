//! The shortcut for EXEC on a node with one group and no peers. Commands on single keys join the
//! group's turn as they are. Nothing else runs in between, and one log entry holds them all, so the
//! transaction needs neither to be packed nor to have its replies merged.

use ringfort_commands::transactions::Queue;
use ringfort_commands::Session;
use ringfort_protocol::Reply;

use super::TxnHost;
use crate::clients::OpenConn;
use crate::metrics::paths::Path;
use crate::request::caller::Caller;

/// Runs an EXEC whose reply is wanted. Returns false, having done nothing, if it cannot.
pub(super) fn run(
    host: &mut impl TxnHost,
    session: &Session,
    conn: &OpenConn,
    queue: &Queue,
) -> bool {
    let cx = host.cx();
    // A push message could arrive between the elements of the reply.
    let is_plain = session.watched.is_none()
        && session.tracking.is_none()
        && !session.subscribed.is_any()
        && !(session.is_limited || session.is_cluster);
    if !is_plain
        || !cx.allows(Path::UnpackedExec)
        || cx.turn.is_distributed
        || cx.log.write_error.is_some()
        || host.offload().is_behind(cx)
    {
        return false;
    }
    let sole = cx.reader.fine_map.sole();
    let sole = sole.filter(|it| cx.shared.leadership.decides_alone(*it));
    let Some(place) = sole.and_then(|it| cx.place_here(it)) else {
        return false;
    };
    let is_simple = (queue.commands()).all(|(it, _)| it.is_simple && it.single_key.is_some());
    if !is_simple || !cx.groups[place].leads() || cx.groups[place].is_locked() {
        return false;
    }
    let (caller, cx) = (Caller::of(session), host.cx_mut());
    cx.count(Path::UnpackedExec);
    let mut header = cx.io.buffers.take();
    Reply::new(&mut header, caller.proto).array(queue.len());
    cx.answer(conn, true, &header);
    cx.io.buffers.give_back(header);
    let was_held = std::mem::replace(&mut cx.turn.is_held, true);
    for (command, args) in queue.commands() {
        let cx = host.cx_mut();
        let (target, group) = (cx.io.target(conn, caller, true), &mut cx.groups[place]);
        let was_idle = group.is_idle();
        cx.io.stats.changes.add(u64::from(command.is_write));
        let added = match command.is_write {
            true => group.queue_atomic_write(session.database, &args, command, target),
            false => group
                .turn
                .queue_read(session.database, &args, command, target),
        };
        match added {
            Ok(bytes) => host.mark_dirty(place, was_idle, bytes),
            Err(error) => cx.complete_error(target, error.text()),
        }
    }
    host.cx_mut().turn.is_held = was_held;
    true
}
