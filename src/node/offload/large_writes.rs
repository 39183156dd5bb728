//! The zero-copy path for a single-key write with an argument of several megabytes: the request
//! buffer becomes the log entry, and then the stored value.

use ringfort_commands::{Session, SessionCheck};

use super::OffloadHost;
use crate::context::Dispatcher;
use crate::forward::misrouted::is_misrouted;
use crate::group::large_write::{LargeWrite, LargeWriteTarget};
use crate::request::caller::Caller;
use crate::request::reader::PreparedCommand;
use crate::request::target::ConnKey;

/// Requests up to this size are copied, which is cheaper than handing over their buffer.
pub const COPIED_REQUEST_BYTES_MAX: usize = 4 << 20;

/// Admits a single-key write to this path if its session needs no per-command checks. Reserves the
/// reply position, so [`submit`] must follow.
pub fn admit(
    host: &mut impl Dispatcher,
    session: &mut Session,
    conn: ConnKey,
    prepared: PreparedCommand,
) -> Option<LargeWriteTarget> {
    let command = prepared.command?;
    let checks = session.checks();
    let is_eligible = session.is_simple()
        && !checks.has(SessionCheck::Rights)
        && !checks.has(SessionCheck::Slot)
        && command.is_simple
        && !command.is_new
        && command.is_write;
    let cx = host.cx();
    let must_follow = command.signals || cx.io.is_one_group || cx.is_order_strict();
    let may_overtake = must_follow && cx.turn.is_distributed && cx.io.is_waiting(conn)
        || cx.io.outbox_of(conn)?.has_batched(Some(prepared.slot));
    let group = prepared.group().filter(|_| is_eligible && !may_overtake)?;
    if command.takes_memory && !host.admits_growth(session.database) {
        return None;
    }
    session.wrote |= group.bit();
    session.last_command = command.id;
    Some(LargeWriteTarget {
        command,
        database: session.database,
        group,
        target: host.cx_mut().io.target(conn, Caller::of(session), true),
    })
}

/// Queues `write` on the worker of its group. Its connection must not run another command until it
/// is answered.
pub fn submit(host: &mut impl OffloadHost, mut write: LargeWrite) {
    host.task(host.cx().worker_of(write.to.group), move |host| {
        write.asked_at = host.cx().io.last_reading();
        host.offload_mut().writes.push(write);
        host.cx_mut().flush_wanted = true;
    });
    host.cx_mut().flush_wanted = true;
}

/// Proposes the queued writes. Call it at the end of a turn, after the turn's own proposals.
#[inline]
pub(crate) fn propose_queued(host: &mut impl OffloadHost) {
    if !host.offload().writes.is_empty() {
        propose(host);
    }
}

#[cold]
fn propose(host: &mut impl OffloadHost) {
    for write in std::mem::take(&mut host.offload_mut().writes) {
        let (cx, group) = (host.cx(), write.to.group);
        let place = cx.place(group);
        if cx.log.is_writing_async() || !cx.groups[place].is_idle() {
            host.offload_mut().writes.push(write);
        } else if host.accepts_plain_write(&write.invocation(), place, group)
            && !is_misrouted(cx, &write.invocation(), group, &write.to.target)
        {
            host.propose_large_write(place, write);
        } else {
            host.run_forwarded(&write.copied());
        }
    }
}
