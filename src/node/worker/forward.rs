//! Connects the Forward link to the worker's subsystems: hands each record of a frame to its
//! subsystem, and tells the subsystems when a link goes up or down.

use ringfort_cluster::replica::support::Peer;
use ringfort_cluster::{codec, GroupId, MapVersion, NodeId};
use ringfort_commands::{Flags, Spread};

use super::Worker;
use crate::capability::Capability;
use crate::context::Dispatcher;
use crate::forward::retry::is_omitted;
use crate::forward::unblock::{UnblockReason, WaiterId};
use crate::forward::wire::{records, ForwardRecord, Head, Unblock};
use crate::forward::{self, inbound, shutdown, ForwardHost, Forwarding, LinkContext};
use crate::group::omissions::Arrival;
use crate::memory::eviction;
use crate::multikey::scan;
use crate::peer::PeerWorker;
use crate::raft::conditions::{self, ConditionReport};
use crate::raft::{liveness, RaftHost};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::scripting::{denial_wire, denials};
use crate::{batched_reads, blocking, notify};

impl ForwardHost for Worker {
    #[inline]
    fn forwarding(&mut self) -> (&mut Forwarding, LinkContext<'_>) {
        let (cx, peers) = (&mut self.cx, self.peers.as_mut());
        (&mut self.forwarding, LinkContext { cx, peers })
    }

    fn time_out(&mut self, group: GroupId, id: WaiterId) {
        blocking::unblock(self, group, id, UnblockReason::TimeoutIfEmpty);
    }

    fn run_held(&mut self, held: &Forwarded) {
        let (invocation, group) = (held.invocation(), held.group);
        if held.command.command.spread == Spread::Cursor {
            scan::run_for(self, &invocation, held.target);
        } else if held.command.is_special {
            self.run_special(&invocation, group, held.target);
        } else {
            self.join_when_free(&invocation, group, held.target);
        }
    }

    fn reroute(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo) {
        Worker::reroute(self, invocation, group, target);
    }

    fn note_own_request(&mut self, request: u64, author: u32) {
        self.host.notifier.caches.note_own_request(request, author);
    }
}

/// Processes a frame from another node. Returns false if it contains a malformed record.
pub fn on_frame(worker: &mut Worker, from: PeerWorker, frame: &[u8]) -> bool {
    let mut version = MapVersion::ZERO;
    records(frame).all(|it| {
        it.and_then(|it| on_record(worker, from, it, &mut version))
            .is_some()
    })
}

/// Like [`on_frame`], for the Raft link.
pub fn on_raft_frame(worker: &mut Worker, from: NodeId, frame: bytes::Bytes) -> bool {
    if batched_reads::is_batch(&frame) {
        return batched_reads::on_frame(worker, from, &frame);
    }
    crate::raft::messages::receive_frame(worker, from, frame);
    true
}

/// `version` is that of the sender's group map, if the frame has named one.
fn on_record(
    worker: &mut Worker,
    from: PeerWorker,
    record: ForwardRecord,
    version: &mut MapVersion,
) -> Option<()> {
    let node = from.node;
    match record {
        ForwardRecord::MapVersion(named) => {
            *version = named;
            worker.cx.shared.topology.note_map_version(named);
            worker.take_up_map();
        }
        ForwardRecord::Command(command) => {
            if let Some((invocation, target)) = inbound::accept(worker, from, &command, *version) {
                on_command(worker, from, (&command.head, *version), &invocation, target);
            }
            // It may already have a reply.
            worker.cx.flush_wanted |= !worker.cx.io.queues.remote_replies.is_empty();
        }
        ForwardRecord::Reply { request, outcome } => forward::on_outcome(worker, request, &outcome),
        ForwardRecord::Slow { request, commands } => {
            forward::on_slow_report(worker, request, codec::decode(commands).ok()?);
        }
        ForwardRecord::Unblock(unblock) => on_unblock(worker, from, unblock),
        ForwardRecord::Probe { request, group } => {
            inbound::answer_probe(worker, from, request, group)
        }
        ForwardRecord::GoAway => worker.task_everywhere(move |it| shutdown::on_go_away(it, from)),
        ForwardRecord::Release => worker.forwarding.handshake.released(from),
        ForwardRecord::Denial(it) => denials::record(&worker.cx, &denial_wire::decode_denial(it)?),
        ForwardRecord::Condition(bytes) => {
            let report = ConditionReport::decode(bytes)?;
            worker.task(0, move |first| {
                conditions::receive(first.raft_parts(), node, &report)
            });
        }
        ForwardRecord::Sync(bytes) => {
            blocking::log_syncs::receive(worker, node, codec::decode(bytes).ok()?);
        }
        ForwardRecord::Eviction(message) => {
            if !eviction::driver::receive(worker, node, message) {
                tracing::warn!(%node, "invalid eviction message from peer; ignoring it");
            }
        }
        ForwardRecord::Notifications(bytes) => {
            if !notify::receive(worker, from, bytes) {
                tracing::warn!(%node, "invalid notification from peer; invalidating client caches");
            }
        }
    }
    Some(())
}

/// Runs a command that this node has accepted, on the worker of its group.
fn on_command(
    worker: &mut Worker,
    from: PeerWorker,
    (head, version): (&Head, MapVersion),
    invocation: &Invocation,
    target: ReplyTo,
) {
    let (command, group, restarted_at) = (invocation.command, head.group, head.restarted_at);
    let may_stay = command.may_wait || command.command.flags.has(Flags::PROTOCOL);
    if may_stay && !planted!(SilentNodeKeepsWaiters) {
        worker.raft.watch.add(as_peer(from));
    }
    if command.command.spread == Spread::Cursor {
        return scan::run_for(worker, invocation, target);
    }
    let owner = worker.cx.worker_of(group);
    if owner != worker.cx.number {
        let command = Forwarded::new(invocation, group, target);
        return worker.task(owner, move |there| {
            inbound::run_handed_over(there, &command, version, restarted_at);
        });
    }
    if is_omitted(invocation) && worker.cx.has(Capability::ABRIDGED_ENTRIES) {
        worker.cx.turn.arrival = Some(Arrival::new(from.node, head.request, &invocation.args));
    }
    worker.run_for_other(invocation, group, target);
    worker.cx.turn.arrival = None;
}

fn on_unblock(worker: &mut Worker, from: PeerWorker, unblock: Unblock) {
    if worker.cx.reader.map.knows(unblock.group) {
        let id = WaiterId::Remote {
            worker: worker.cx.number,
            origin: worker.forwarding.origins.number_of(from),
            request: unblock.request,
        };
        worker.task(worker.cx.worker_of(unblock.group), move |there| {
            blocking::unblock(there, unblock.group, id, unblock.reason);
        });
    }
}

/// The link to a node is up.
pub fn on_outgoing_up(worker: &mut Worker, node: NodeId) {
    shutdown::announce_to(worker, node);
    notify::resync(worker, node);
    notify::report_gaps(worker);
}

/// The link to a node is down, and everything queued on it is lost.
pub fn on_outgoing_down(worker: &mut Worker, node: NodeId) {
    if let Some(peers) = &mut worker.peers {
        peers.link_down(node);
    }
    on_node_lost(worker, node);
}

/// Messages to or from a node may have been lost.
pub(super) fn on_node_lost(worker: &mut Worker, node: NodeId) {
    forward::on_node_lost(worker, node);
    batched_reads::on_node_lost(worker, node);
    notify::on_node_lost(worker, node);
}

/// A worker of another node has connected to this one.
pub fn on_incoming_up(worker: &mut Worker, peer: PeerWorker) {
    worker.forwarding.handshake.caller_connected(peer);
    let (receiver, origin) = (worker.cx.number, worker.forwarding.origins.find(peer));
    worker.task_everywhere(move |there| {
        // Commands of its earlier link, such as blocked ones, may have been refused since that went down.
        if let Some(origin) = origin {
            there.forwarding.origins.forget_rounds(receiver, origin);
        }
        (0..there.cx.groups.len()).for_each(|place| there.evictor.note_missed_reads(place));
        there.cx.active.wake_all();
        let can_reply = there.cx.shared.links.can_reply(peer.node, there.cx.number);
        there.forwarding.set_can_reply(peer.node, can_reply);
        there.forwarding.needs_retry |= there.forwarding.handshake.forget(peer.node);
        there.cx.flush_wanted |= there.forwarding.needs_retry;
    });
    shutdown::announce_to(worker, peer.node);
}

/// A worker of another node has disconnected. Its replies to any worker of this node may be lost,
/// even though the link that carried the commands is still up.
pub fn on_incoming_down(worker: &mut Worker, peer: PeerWorker) {
    worker.forwarding.handshake.caller_disconnected(peer);
    worker.raft.watch.remove(as_peer(peer));
    // Its subscribers get no messages until it sends a resync.
    worker.shared.interests.forget(peer.into());
    worker.shared.trackers.set(peer.into(), false);
    let has_left = worker.forwarding.handshake.has_left(peer.node);
    notify::on_publisher_lost(worker, peer, has_left);
    worker.task_everywhere(move |there| {
        let can_reply = there.cx.shared.links.can_reply(peer.node, there.cx.number);
        there.forwarding.set_can_reply(peer.node, can_reply);
        on_node_lost(there, peer.node);
    });
    let receiver = worker.cx.number;
    if let Some(origin) = worker.forwarding.origins.find(peer) {
        worker.task_everywhere(move |there| {
            there.forwarding.origins.forget_rounds(receiver, origin);
            let transactions = &mut there.transactions;
            transactions.release_locks_of(&mut there.cx, (receiver, origin));
            blocking::on_origin_lost(there, receiver, origin);
        });
    }
}

/// Returns the blocked commands and releases the locks of workers that no longer answer. Their read
/// leases end with the same pings. To be called on every Raft tick.
pub(super) fn give_up_on_silent_peers(worker: &mut Worker) {
    let (receiver, now) = (worker.cx.number, worker.cx.monotonic());
    for peer in worker.raft.watch.take_silent(&mut worker.raft.supports) {
        if worker.shared.executions.others(now).contains(&peer.node) {
            worker.raft.watch.add(peer);
            continue;
        }
        // Like its leaderships, a busy node keeps its locks a little longer: a large transaction
        // would otherwise be aborted by its own load, on every attempt.
        let keeps_locks = liveness::is_excused(&worker.raft, peer.node, now);
        if keeps_locks {
            worker.raft.watch.add(peer);
        }
        let peer = PeerWorker {
            node: peer.node,
            worker: peer.worker,
        };
        let Some(origin) = worker.forwarding.origins.find(peer) else {
            continue;
        };
        worker.task_everywhere(move |there| {
            blocking::on_origin_lost(there, receiver, origin);
            if !keeps_locks && !planted!(SilentNodeKeepsLocks) {
                (there.transactions).release_locks_of(&mut there.cx, (receiver, origin));
            }
        });
    }
}

fn as_peer(PeerWorker { node, worker }: PeerWorker) -> Peer {
    Peer { node, worker }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::{GroupId, NodeId};

    use super::{on_incoming_down, on_incoming_up};
    use crate::peer::PeerWorker;
    use crate::request::target::{ReplyTo, Waiter};
    use crate::testing::{settle, Alone};

    #[test]
    fn a_late_refusal_does_not_apply_to_the_rounds_of_a_restarted_node() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let peer = PeerWorker {
            node: NodeId(7),
            worker: 0,
        };
        let caller = worker.forwarding.origins.number_of(peer);
        let of_round = |round| ReplyTo {
            worker: 0,
            waiter: Waiter::Remote {
                caller,
                round,
                request: 1,
                session: 0,
                report_from: Default::default(),
                is_one_group: false,
                follows: false,
            },
            ..ReplyTo::NOBODY
        };
        on_incoming_up(worker, peer);
        on_incoming_down(worker, peer);
        settle(worker);
        worker.forwarding.origins.refuse(&of_round(200), GroupId(0));
        assert!(worker
            .forwarding
            .origins
            .was_refused(&of_round(1), GroupId(0)));
        on_incoming_up(worker, peer);
        settle(worker);
        assert!(!worker
            .forwarding
            .origins
            .was_refused(&of_round(1), GroupId(0)));
    }
}
