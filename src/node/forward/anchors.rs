//! Keeps a read that follows a forwarded write on this node (docs/design/writes.md, "Order within one
//! group"). Only an RF.ANCHOR goes to the leader, and the read runs when the local replica applies it.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::sessions::{is_loggable_read, ANCHOR};
use ringfort_protocol::OwnedArgs;

use super::ForwardHost;
use crate::context::Context;
use crate::metrics::paths::Path;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::{ReplyTo, Waiter};

/// Takes a command that cannot run on this replica now, if it is a read that can wait for an anchor.
pub fn take(
    worker: &mut impl ForwardHost,
    call: &Invocation,
    group: GroupId,
    target: ReplyTo,
) -> bool {
    let cx = worker.cx_mut();
    if !cx.io.is_one_group {
        return false;
    }
    let Some(((outbox, seq), (conn, _))) = cx.io.outbox_for(&target).zip(target.waiter.client())
    else {
        return false;
    };
    let is_anchored = !call.command.is_write
        && outbox.sequencer.may_anchor(outbox.replies(), seq)
        && may_anchor(cx, call, group);
    if let Some(outbox) = cx
        .io
        .outbox_if_open(conn)
        .filter(|_| is_anchored || call.command.is_write)
    {
        outbox.sequencer.note_logged(seq);
    }
    if !is_anchored {
        return false;
    }
    cx.count(Path::AnchoredRead);
    let (read, token) = (Forwarded::new(call, group, target), cx.rng.next_u64());
    if cx.io.anchored.add((conn, seq), read, token) {
        let args = OwnedArgs::new([ANCHOR.as_bytes(), &token.to_le_bytes()]);
        let target = ReplyTo {
            worker: cx.number,
            waiter: Waiter::Anchor(token),
            ..ReplyTo::NOBODY
        };
        worker.send(&Invocation::internal(args.as_args(), 0), group, target);
    }
    true
}

fn may_anchor(cx: &Context, call: &Invocation, group: GroupId) -> bool {
    if !call.command.reads_named_keys || !is_loggable_read(call.command) {
        return false;
    }
    let replica = &cx.groups[cx.place(group)];
    replica.count_follower_read();
    // A holder learns of each commit at once. Only a leader publishes key-miss events.
    replica.holds_read_lease(cx.monotonic())
        && !cx.events.misses
        && cx.log.write_error.is_none()
        && cx.allows(Path::AnchoredRead)
        && cx.io.anchored.has_room()
}

/// Answers the reads whose anchors have failed.
#[inline]
pub fn answer_failed(cx: &mut Context) {
    while let Some((reads, error)) = cx.io.anchored.take_failed() {
        for read in reads {
            cx.complete_error(read.target, &error);
        }
    }
}
