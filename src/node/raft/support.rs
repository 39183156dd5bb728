//! Carries the pings and pongs between this worker and those of other nodes, and wakes the replicas
//! that a new or ended support concerns. The protocol is in `ringfort_cluster::replica::support`.

use ringfort_cluster::replica::support::{Beat, Peer};
use ringfort_cluster::{Monotonic, NodeId};

use super::{is_replicated, RaftDriver, RaftParts};
use crate::context::Context;
use crate::os::clock::steady_at;

/// Runs before the replicas tick.
pub(super) fn tick(parts: RaftParts, now: Monotonic) {
    let (has_work, has_readers) = (parts.cx.active.has_work(), parts.raft.readers.want_leases);
    parts.raft.supports.tick(now, has_work, has_readers);
    act(parts, now);
}

pub(super) fn receive(parts: RaftParts, from: NodeId, beat: &Beat, now: Monotonic) {
    parts.raft.contacts.heard(from, now);
    parts.cx.shared.executions.heard_worker(from, now);
    if (parts.raft.supports).receive(from, beat, now, steady_at(now).0) {
        let (node, worker) = (from, beat.from_worker);
        parts.raft.watch.on_answer(Peer { node, worker });
    }
    act(parts, now);
}

fn act(parts: RaftParts, now: Monotonic) {
    let (supports, cx) = (&mut parts.raft.supports, parts.cx);
    if supports.take_changes() {
        for (place, group) in cx.groups.iter_mut().enumerate() {
            if is_replicated(group) && group.replica.follow_supports(now) {
                cx.active.wake(place);
            }
        }
    }
    let mut transport = parts.transport;
    for (node, beat) in supports.take_beats() {
        transport
            .iter_mut()
            .for_each(|it| it.send_beat(node, &beat));
        cx.flush_wanted = true;
    }
}

impl RaftDriver {
    /// Whether the replica at `place` may be tied to a support. One that cannot send or follow must
    /// look dead to its group, whatever its worker answers.
    pub(super) fn may_tie(&self, cx: &Context, place: usize) -> bool {
        cx.log.may_follow && !self.healing.fences(&cx.groups[place])
    }

    /// Has the replica at `place` offer ties, if it leads.
    pub(super) fn fortify(&mut self, cx: &mut Context, place: usize) {
        let group = &cx.groups[place];
        if !group.standing.leads || !self.may_tie(cx, place) {
            return;
        }
        let (group, links) = (&mut cx.groups[place], &cx.shared.links);
        let (number, nodes, supports) = (group.id, &group.standing.nodes, &mut self.supports);
        group.replica.fortify(|member| {
            let &(_, node) = nodes.iter().find(|(id, _)| *id == member)?;
            // Until a node has connected, its first worker stands in: it will notice the return.
            let worker = cx
                .reader
                .worker_among(number, links.workers_of(node).max(1));
            supports.with(Peer { node, worker })
        });
    }
}
