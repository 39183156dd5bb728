//! Keeps a read that follows a forwarded write on this node (docs/design.md, "Order within one
//! group"). Only an RF.ANCHOR goes to the leader, and the read runs when the local replica applies it.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::sessions::{is_loggable_read, ANCHOR};
use ringfort_protocol::OwnedArgs;

use super::ForwardHost;
use crate::capability::Capability;
use crate::context::Context;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::{ConnKey, ReplyTo, Seq, Waiter};

/// Takes a command that cannot run on this replica now, if it is a read that can wait for an anchor.
pub fn take(
    worker: &mut impl ForwardHost,
    call: &Invocation,
    group: GroupId,
    target: ReplyTo,
) -> bool {
    let cx = worker.cx_mut();
    let Some((conn, seq)) = position_of(cx, &target) else {
        return false;
    };
    let is_anchored = !call.command.is_write && may_anchor(cx, call, group, (conn, seq));
    let may_be_followed = is_anchored || call.command.is_write;
    if let Some(outbox) = cx.io.outbox_if_open(conn).filter(|_| may_be_followed) {
        outbox.order.anchorable = Some(seq.0 + 1);
    }
    if !is_anchored {
        return false;
    }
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

/// The open connection of this worker that has sent a command to the only group, and its reply.
fn position_of(cx: &Context, target: &ReplyTo) -> Option<(ConnKey, Seq)> {
    let Waiter::Client {
        conn, uses, seq, ..
    } = target.waiter
    else {
        return None;
    };
    let conn = ConnKey { place: conn, uses };
    let is_own = cx.io.is_one_group && target.worker == cx.number;
    (is_own && cx.io.outbox_of(conn).is_some()).then_some((conn, seq))
}

fn may_anchor(
    cx: &Context,
    call: &Invocation,
    group: GroupId,
    (conn, seq): (ConnKey, Seq),
) -> bool {
    // A read that was sent to the leader may be repeated, so no anchor may follow it directly.
    let follows_write = (cx.io.outbox_of(conn))
        .is_some_and(|it| it.order.anchorable == Some(seq.0) && it.first_unanswered() < seq.0);
    if !follows_write || !call.command.reads_named_keys || !is_loggable_read(call.command) {
        return false;
    }
    let replica = &cx.groups[cx.place(group)];
    replica.count_follower_read();
    // A holder learns of each commit at once. Only a leader publishes key-miss events.
    replica.holds_read_lease(cx.monotonic())
        && !cx.events.misses
        && cx.log.write_error.is_none()
        && cx.has(Capability::ANCHORS)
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
