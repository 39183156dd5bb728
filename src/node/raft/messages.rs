//! Delivers Raft messages from other nodes to local replicas, and queues outgoing ones.

use bytes::Bytes;
use ringfort_cluster::entry::Omission;
use ringfort_cluster::replica::support::Beat;
use ringfort_cluster::replica::wire::{judge, MessageReader, MessageVerdict, Mine, Packet};
use ringfort_cluster::replica::{skip_entries, LeaseMessage, Message};
use ringfort_cluster::{GroupId, Monotonic, NodeId, Replica, ReplicaId};

use super::deferred_acks::is_awaited;
use super::{children, leadership, support, RaftHost, RaftParts};
use crate::context::Context;
use crate::os::clock::steady_at;
use crate::reply::io::Message as WorkerMessage;

/// Beyond this many committed bytes behind a split, a follower accepts no more entries.
const DELAYED_BYTES_MAX: usize = 64 << 20;

/// A worker's Raft channels to other nodes.
pub trait RaftTransport {
    fn is_connected(&self, node: NodeId) -> bool;

    /// Bytes that are queued for `node`.
    fn queued_bytes(&self, node: NodeId) -> usize;

    /// Queues a message of the replica `from`; false if it cannot be sent. Unless `is_awaited`,
    /// the message and its response may be delayed for batching.
    fn send(
        &mut self,
        node: NodeId,
        from: &Replica,
        message: (&Message, &[Omission]),
        is_awaited: bool,
    ) -> bool;

    /// Tells `node` that its `replica` was removed from `group`.
    fn send_removed(&mut self, node: NodeId, group: GroupId, replica: ReplicaId);

    /// Queues a ping or a pong, if `node` is connected.
    fn send_beat(&mut self, node: NodeId, beat: &Beat);

    /// Queues an encoded `ConditionReport`, unless `node` is disconnected or far behind.
    fn send_condition(&mut self, node: NodeId, report: &[u8]);

    /// Begins to reach `node` through a relay, if there is one.
    fn bypass(&self, node: NodeId);

    /// `node` is waiting for responses: they must not be delayed.
    fn expedite(&mut self, node: NodeId);
}

/// Handles a frame of Raft messages. Those for groups of other workers are passed on.
pub fn receive_frame(host: &mut impl RaftHost, from: NodeId, frame: Bytes) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    #[cfg(feature = "testing")]
    if crate::testing::observe(|it| it.intercepts(cx.number, from, &frame)) == Some(true) {
        return;
    }
    let now = cx.refresh_monotonic();
    raft.contacts.count(from, frame.len(), now);
    let invalid = |error| tracing::warn!(node = %from, %error, "invalid Raft frame; dropped");
    let reader = match MessageReader::new(frame) {
        Ok(reader) => reader,
        Err(error) => return invalid(error),
    };
    let mut is_awaited = true;
    let mut reader = reader.peekable();
    while let Some(packet) = reader.next() {
        if let Some(Ok(Packet::Message(next, _))) = reader.peek() {
            host.cx()
                .prefetch_replica(host.cx().place_of_group(next.group));
        }
        match packet {
            Ok(Packet::Deferrable) => is_awaited = false,
            Ok(packet) => route(host, from, packet, now),
            Err(error) => return invalid(error),
        }
    }
    if is_awaited {
        expedite(host, from);
    }
}

/// Handles a packet that another worker has passed on.
pub(crate) fn receive_packet(host: &mut impl RaftHost, from: NodeId, packet: Packet) {
    let now = host.cx_mut().refresh_monotonic();
    route(host, from, packet, now);
    expedite(host, from);
}

fn expedite(host: &mut impl RaftHost, node: NodeId) {
    if let Some(transport) = host.raft_parts().transport {
        transport.expedite(node);
    }
}

fn route(host: &mut impl RaftHost, from: NodeId, packet: Packet, now: Monotonic) {
    let group = match &packet {
        Packet::Message(envelope, _) | Packet::Abridged(envelope, ..) => envelope.group,
        Packet::Gone { group, .. } | Packet::Effects { group, .. } => *group,
        Packet::Beat(beat) if beat.to_worker == host.cx().number => {
            return support::receive(host.raft_parts(), from, beat, now);
        }
        Packet::Beat(beat) => return pass_on(host.cx_mut(), beat.to_worker, from, packet),
        Packet::Deferrable => return,
    };
    let cx = host.cx_mut();
    if !cx.knows(group) {
        // It may have been split off a moment ago.
        return tracing::debug!(node = %from, %group, "Raft message for an unknown group; dropped");
    }
    let is_swapped = planted!(MessageOfAnotherGroup) && group.0 < 2 && cx.rng.below(20) == 0;
    let group = GroupId(group.0 ^ u32::from(is_swapped));
    if let Some(place) = cx.place_here(group) {
        return deliver(host, place, from, packet, now);
    }
    pass_on(cx, cx.worker_of(group), from, packet);
}

/// The sender of a beat may not know yet that this node has restarted with fewer workers.
fn pass_on(cx: &mut Context, worker: u16, from: NodeId, packet: Packet) {
    if worker < cx.reader.workers {
        cx.io.outgoing[usize::from(worker)].push(WorkerMessage::Raft(from, Box::new(packet)));
        cx.flush_wanted = true;
    }
}

fn deliver(
    host: &mut impl RaftHost,
    place: usize,
    from: NodeId,
    mut packet: Packet,
    now: Monotonic,
) {
    if let Packet::Abridged(envelope, mut message, omissions) = packet {
        match host.restore_entry(&message.entries[0].data, &omissions) {
            Some(entry) => message.entries[0].data = entry,
            None => skip_entries(&mut message),
        }
        packet = Packet::Message(envelope, message);
    }
    let parts = host.raft_parts();
    parts.raft.contacts.heard(from, now);
    parts.cx.shared.executions.heard_worker(from, now);
    let may_tie = parts.raft.may_tie(parts.cx, place);
    let local = &mut parts.cx.groups[place];
    let mine = local.standing.is_held.then(|| Mine {
        id: local.replica.id(),
        membership: &local.membership,
    });
    let (envelope, mut message) = match packet {
        Packet::Message(envelope, message) => (envelope, message),
        Packet::Gone { group, replica } if mine.as_ref().is_some_and(|it| it.id == replica) => {
            let group = group.name();
            return tracing::warn!(%group, %replica, "local replica was removed from its group");
        }
        Packet::Effects {
            to, index, data, ..
        } if mine.as_ref().is_some_and(|it| it.id == to) => {
            return local.receive_effects(index, data);
        }
        _ => return,
    };
    // Snapshots are streamed separately. A bare message would refer to data that is not here.
    if message.get_snapshot().get_metadata().index > 0 {
        return tracing::warn!(node = %from, "Raft snapshot message without data; dropped");
    }
    let tombstone = match mine {
        Some(_) => None,
        None => parts.cx.shared.tombstone(envelope.group),
    };
    let verdict = match planted!(MessageOfAnotherGroup) && mine.is_some() {
        true => {
            message.to = local.replica.id().0;
            MessageVerdict::Deliver
        }
        false => judge(&envelope, &message, mine, tombstone),
    };
    match verdict {
        MessageVerdict::Deliver => {
            // A new replica learns of its peers from their messages, before the topology has them.
            if local.node_of(envelope.from).is_none() {
                local.standing.nodes.push((envelope.from, from));
            }
            // Entries would pile up behind a split that cannot be applied yet.
            if local.delayed_bytes() > DELAYED_BYTES_MAX && !message.entries.is_empty() {
                return;
            }
            let message = children::hold_early(parts.cx, place, message, now);
            let Some(message) = message.and_then(|it| super::joins::hold(parts.cx, place, it, now))
            else {
                return;
            };
            let local = &mut parts.cx.groups[place];
            match LeaseMessage::of(&message) {
                Some(LeaseMessage::Offer { token }) => {
                    if let Some(support) =
                        parts.raft.supports.named(from, token).filter(|_| may_tie)
                    {
                        local.replica.accept_tie(&message, support, now);
                    }
                }
                Some(LeaseMessage::Grant { .. }) => {
                    local.replica.step(message, now);
                    local.follow_leader_clock(steady_at(now));
                }
                _ => local.replica.step(message, now),
            }
            leadership::refresh(host, place);
            host.cx_mut().mark_ready(place);
        }
        MessageVerdict::TellGone(replica) => {
            if let Some(transport) = parts.transport {
                transport.send_removed(from, envelope.group, replica);
            }
            parts.cx.flush_wanted = true;
        }
        // Only the topology starts and drops replicas, never a message.
        MessageVerdict::Unknown | MessageVerdict::IAmStale | MessageVerdict::Drop => {}
    }
}

/// Queues the messages that the replica at `place` has put into the turn's outputs.
pub(super) fn send_outputs(mut parts: RaftParts, place: usize) {
    let (me, now) = (parts.cx.shared.node_id(), parts.cx.now());
    let group = &mut parts.cx.groups[place];
    // A fenced replica sends no heartbeats or votes, so the others elect a leader that can serve.
    let is_silent = parts.raft.healing.fences(group) || group.standing.has_abdicated;
    for mut message in parts.cx.turn.outputs.messages.drain(..) {
        LeaseMessage::stamp(&mut message, now.0, || group.read_clock(now).0);
        let to = ReplicaId(message.to);
        let is_sent = match (group.node_of(to), &mut parts.transport) {
            (Some(node), Some(transport)) if !is_silent => {
                let is_up =
                    |node| transport.is_connected(node) && parts.raft.conditions.is_well(node);
                let is_awaited = is_awaited(group, &message, me, node, is_up);
                let omissions = group.take_omissions(&message, node);
                transport.send(node, &group.replica, (&message, &omissions), is_awaited)
            }
            _ => false,
        };
        if !is_sent {
            group.replica.unreachable(to);
        }
    }
}
