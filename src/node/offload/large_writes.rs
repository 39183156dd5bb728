//! A single-key write of several megabytes. In a cluster it is [uploaded in parts](super::uploads). On a single node its request
//! buffer becomes the log entry, and then the stored value.

use ringfort_commands::internal::uploads::is_uploadable;
use ringfort_commands::Session;
use ringfort_protocol::Args;

use super::{uploads, OffloadHost};
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::Dispatcher;
use crate::forward::misrouted::is_misrouted;
use crate::group::large_write::{LargeWrite, LargeWriteTarget};
use crate::request::caller::Caller;
use crate::request::reader::PreparedCommand;

/// Every part of an upload repeats the key.
const UPLOADED_KEY_BYTES_MAX: usize = 16 << 10;

/// Requests up to this size are copied, which is cheaper than handing over their buffer.
#[inline]
pub fn copied_request_bytes_max() -> usize {
    crate::os::large_size(4 << 20)
}

/// Admits a single-key write to this path. It must have passed its session's checks, and its connection must have no command in
/// flight. Reserves the reply position, so [`submit`] must follow.
pub(crate) fn admit(
    host: &mut impl Dispatcher,
    session: &mut Session,
    conn: &OpenConn,
    prepared: PreparedCommand,
    args: &Args,
) -> Option<LargeWriteTarget> {
    let (cx, command) = (host.cx(), prepared.command?);
    let key = args.at(command.single_key?);
    let is_uploaded = is_uploadable(command)
        && key.len() <= UPLOADED_KEY_BYTES_MAX
        && cx.has(Capability::since(command.command.semantics))
        && cx.shared.topology.current().nodes.len() > 1;
    let most_bytes = args.payload_bytes() / 8 * 7;
    let is_one_value = || !command.is_new && args.from(0).any(|it| it.len() > most_bytes);
    let group = (is_uploaded || is_one_value()).then(|| cx.group_of(key))?;
    if command.takes_memory && !host.admits_growth(session.database) {
        return None;
    }
    session.wrote |= group.bit();
    session.last_command = command.id;
    Some(LargeWriteTarget {
        command,
        database: session.database,
        group,
        is_uploaded,
        target: host.cx_mut().io.target(conn, Caller::of(session), true),
    })
}

/// Starts `write` on its way to its group. Its connection must not run another command until it
/// is answered.
pub fn submit(host: &mut impl OffloadHost, mut write: LargeWrite) {
    host.cx_mut().flush_wanted = true;
    if write.to.is_uploaded {
        return uploads::start(host, write, 0);
    }
    host.task(host.cx().worker_of(write.to.group), move |host| {
        write.asked_at = host.cx().io.last_reading();
        host.offload_mut().writes.push(write);
        host.cx_mut().flush_wanted = true;
    });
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
