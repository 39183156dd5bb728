//! Connects [`crate::raft`] to the worker: its transport, and who is notified of which event.

use bytes::Bytes;
use ringfort_cluster::entry::{Omission, RegroupEntry};
use ringfort_cluster::replica::support::Beat;
use ringfort_cluster::replica::Message;
use ringfort_cluster::{GroupId, NodeId, Replica, ReplicaId};

use super::Worker;
use crate::forward::peer_outbox::PeerOutbox;
use crate::forward::wire::{put_condition, RECORD_HEAD_BYTES};
use crate::forward::ForwardHost;
use crate::peer::Channel;
use crate::raft::messages::RaftTransport;
use crate::raft::{RaftHost, RaftParts};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::{forward, notify};

impl RaftHost for Worker {
    #[inline]
    fn raft_parts(&mut self) -> RaftParts<'_> {
        RaftParts {
            raft: &mut self.raft,
            cx: &mut self.cx,
            snapshots: &mut self.snapshots,
            transport: self.peers.as_mut().map(|peers| peers as _),
            shutdowns: &self.forwarding.handshake,
        }
    }

    fn await_log(&mut self) {
        Worker::await_log(self);
    }

    fn propose_at(&mut self, place: usize, invocation: &Invocation, target: ReplyTo) {
        self.join_turn(invocation, place, None, target);
    }

    fn restore_entry(&mut self, sent: &[u8], omissions: &[Omission]) -> Option<Bytes> {
        self.forwarding.restore_entry(sent, omissions)
    }

    fn propose_limits(&mut self) {
        self.take_up_limits();
    }

    fn begin_split(&mut self, place: usize, entry: RegroupEntry) {
        self.close_for_split(place, entry);
    }

    fn on_leadership_gained(&mut self, place: usize) {
        self.transactions.inherit_records(&self.cx.groups[place]);
        notify::events::on_leadership_gained(self, place, self.feeds.propagation.is_on());
    }

    fn on_leadership_lost(&mut self, group: GroupId) {
        self.blocking.waiters.on_leadership_lost(group);
    }

    fn on_role_changed(
        &mut self,
        place: usize,
        leads: bool,
        same_term: bool,
        unproposed: Vec<Forwarded>,
    ) {
        // Each call puts its commands first, and those that wait for locks came later.
        crate::txn::steps::on_leader_change(self, place, leads, same_term);
        forward::take_back(self, unproposed);
    }

    fn on_leader_changed(&mut self, group: GroupId, leader: Option<NodeId>) {
        let (forwarding, links) = self.forwarding();
        forwarding.on_leader_change(group, leader, &links);
        self.cx.flush_wanted = true;
    }

    fn on_lease_changed(&mut self) {
        self.forwarding.needs_retry = true;
        self.cx.flush_wanted = true;
    }

    fn on_node_removed(&mut self) {
        forward::on_removed(self);
    }

    fn on_group_cleared(&mut self, place: usize) {
        self.publish_ownership(place);
        self.evictor.set_access_rules(&mut self.cx.groups[place]);
        self.evictor.note_changed(place);
    }

    fn on_snapshot_installed(&mut self, place: usize) {
        self.publish_ownership(place);
        self.evictor.set_access_rules(&mut self.cx.groups[place]);
        self.evictor.note_missed_reads(place);
        self.note_split_in_data(place);
    }
}

impl RaftTransport for PeerOutbox {
    fn is_connected(&self, node: NodeId) -> bool {
        self.is_up(node, Channel::Raft)
    }

    fn queued_bytes(&self, node: NodeId) -> usize {
        self.backlog_bytes(node, Channel::Raft)
    }

    fn send(
        &mut self,
        node: NodeId,
        from: &Replica,
        message: (&Message, &[Omission]),
        is_awaited: bool,
    ) -> bool {
        self.push_raft(node, (from.group(), from.epoch()), message, is_awaited)
    }

    fn send_removed(&mut self, node: NodeId, group: GroupId, replica: ReplicaId) {
        let _ = self.raft_to(node).push_gone(group, replica);
    }

    fn send_beat(&mut self, node: NodeId, beat: &Beat) {
        if self.is_connected(node) {
            let _ = self.raft_to(node).push_beat(beat);
        }
    }

    fn send_condition(&mut self, node: NodeId, report: &[u8]) {
        if self.can_forward(node) && self.has_room(node) {
            let bytes = RECORD_HEAD_BYTES + report.len();
            self.push_forward(node, bytes, |frame| put_condition(frame, report));
        }
    }

    fn bypass(&self, node: NodeId) {
        if let Some(links) = self.links() {
            links.bypass(node);
        }
    }

    fn expedite(&mut self, node: NodeId) {
        self.is_waited_for_by(node);
    }
}
