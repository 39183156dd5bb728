//! A worker's outgoing messages to other nodes. They are batched over a turn: one frame for each
//! node and channel, one write for each link. This module does not interpret them.

use std::rc::Rc;

use bytes::Bytes;
use fragile::Fragile;
use ringfort_cluster::entry::Omission;
use ringfort_cluster::replica::wire::{FrameBuilder, WireError};
use ringfort_cluster::replica::{LeaseMessage, Message, MessageType};
use ringfort_cluster::{Epoch, GroupId, Index, NodeId, ReplicaId};
use ringfort_copy::{COPIED_BYTES_MAX, SLACK_BYTES_MAX};

use super::frames::{FrameKind, Frames};
use super::large_appends::LargeAppends;
use super::wire::{
    put_eviction, put_notifications, put_reply, put_reply_head, ForwardOutcome, GapMarker,
    Notification, RECORD_BYTES_MAX, RECORD_HEAD_BYTES,
};
use crate::peer::WorkerLinks;
use crate::peer::{Channel, Payload, SendError, FORWARD_BACKLOG_BYTES_MAX, RAFT_BACKLOG_BYTES_MAX};
use crate::reply::pieces::ReplyPieces;

/// Bytes that may be queued for a node in addition to its link's buffer. Beyond that, replies are
/// replaced by [`REPLY_LOST`], and subscriptions are sent again once the node has caught up.
/// Commands have their own limit, `HELD_BYTES_MAX` in `forward`.
const WAITING_BYTES_MAX: usize = 1 << 30;

/// Pub/Sub messages are queued only below this backlog; the rest is reserved for commands.
const MESSAGES_BACKLOG_BYTES_MAX: usize = FORWARD_BACKLOG_BYTES_MAX / 2;

/// Entries are queued on a Raft link only below this backlog; the rest is reserved for heartbeats
/// and votes.
const ENTRIES_BACKLOG_BYTES_MAX: usize = RAFT_BACKLOG_BYTES_MAX / 2;

/// Replaces a reply that does not fit in the queue.
const REPLY_LOST: &[u8] = b"-UNKNOWN the command was carried out, but its reply was too long to wait for its way between the nodes\r\n";

/// How long entries and responses that nobody waits for are delayed for batching.
const BATCH_DELAY_NS: u64 = 1_000_000;
/// A batch of this size is sent without delay.
const KEPT_BYTES_MAX: usize = 48 << 10;

/// The queues for one node.
struct ToNode {
    node: NodeId,
    raft: FrameBuilder,
    large: LargeAppends,
    /// It waits for responses to what it has sent since the last turn.
    is_waiting: bool,
    /// `raft` contains a message that must not be delayed.
    is_urgent: bool,
    /// `raft` contains entries.
    has_entries: bool,
    /// `raft` tells a lease holder of a commit.
    has_commit: bool,
    /// Since when `raft` has been delayed.
    kept_since: Option<u64>,
    /// Its Raft link has too large a backlog for more entries.
    is_behind: bool,
    /// Frames for the Forward link. While that is down, only replies.
    frames: Frames,
    /// The Forward link was up at the last check.
    has_link: bool,
    /// The Raft link was up when the last turn ended.
    has_raft_link: bool,
    /// Subscription updates were skipped, so the node needs a resync.
    needs_resync: bool,
    /// Key changes were skipped, so the node must be told that anything may have changed.
    owes_all: bool,
}

/// One worker's outgoing queues to all other nodes.
pub struct PeerOutbox {
    /// Owned by the worker's own thread. What its helper threads queue is sent when that thread
    /// ends a turn.
    links: Fragile<Rc<WorkerLinks>>,
    /// The nodes with links, for the helper threads.
    known: Vec<NodeId>,
    nodes: Vec<ToNode>,
    /// Nodes to which a command could not be sent.
    lost: Vec<NodeId>,
    waiting_bytes_max: usize,
    /// A Raft link with a larger backlog gets no more entries. A Forward link takes half as much.
    link_bytes_max: usize,
}

impl PeerOutbox {
    pub fn new(links: Rc<WorkerLinks>) -> Self {
        Self::keeping(links, WAITING_BYTES_MAX)
    }

    /// `waiting_bytes_max` may be queued for a node in addition to its link's buffer.
    pub fn keeping(links: Rc<WorkerLinks>, waiting_bytes_max: usize) -> Self {
        let links = links;
        Self {
            known: links.nodes(),
            links: Fragile::new(links),
            nodes: Vec::new(),
            lost: Vec::new(),
            waiting_bytes_max,
            link_bytes_max: ENTRIES_BACKLOG_BYTES_MAX,
        }
    }

    /// Limits the backlog of each link.
    pub fn set_link_budget(&mut self, bytes: u64) {
        self.link_bytes_max = bytes.min(ENTRIES_BACKLOG_BYTES_MAX as u64) as usize;
    }

    /// Frees the buffers of frames that were sent.
    pub fn release_buffers(&mut self) {
        for to in &mut self.nodes {
            to.frames.release_buffers();
            if to.raft.is_empty() {
                to.raft = FrameBuilder::new();
            }
        }
    }

    /// The total backlog of all Raft links.
    pub fn link_bytes(&self) -> usize {
        let nodes = self.nodes.iter();
        nodes
            .map(|to| self.backlog_bytes(to.node, Channel::Raft))
            .sum()
    }

    /// None on a thread that is not the worker's own.
    pub(crate) fn links(&self) -> Option<&Rc<WorkerLinks>> {
        self.links.try_get().ok()
    }

    /// Refreshes the list of nodes. All threads must know a new node before it becomes reachable.
    pub fn nodes_changed(&mut self) {
        self.known = self.links.get().nodes();
    }

    /// The other nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        let links = self.links();
        links.map_or_else(|| self.known.clone(), |links| links.nodes())
    }

    /// Whether a node is reachable, as far as this thread knows.
    pub fn is_up(&self, node: NodeId, channel: Channel) -> bool {
        if let Some(links) = self.links() {
            return links.is_up(node, channel);
        }
        let to = self.nodes.iter().find(|to| to.node == node);
        to.is_some_and(|to| match channel {
            Channel::Raft => to.has_raft_link,
            _ => to.has_link,
        })
    }

    /// The backlog of a link; 0 on helper threads.
    pub fn backlog_bytes(&self, node: NodeId, channel: Channel) -> usize {
        let links = self.links();
        links.map_or(0, |links| links.backlog_bytes(node, channel))
    }

    /// Must be called on the worker's own thread.
    pub fn expect_end(&self, node: NodeId) {
        self.links.get().expect_end(node);
    }

    /// Whether the worker's own thread must end a turn to send what a helper thread has queued.
    pub fn waits_for_own_thread(&self) -> bool {
        let has_any = |to: &ToNode| {
            !to.raft.is_empty() || to.large.has_unsent() || !to.frames.is_empty() || to.owes_all
        };
        self.links().is_none() && (!self.lost.is_empty() || self.nodes.iter().any(has_any))
    }

    fn to(&mut self, node: NodeId) -> usize {
        if let Some(at) = self.nodes.iter().position(|to| to.node == node) {
            return at;
        }
        self.nodes.push(ToNode {
            node,
            raft: FrameBuilder::new(),
            large: LargeAppends::default(),
            is_waiting: false,
            is_urgent: false,
            has_entries: false,
            has_commit: false,
            kept_since: None,
            is_behind: false,
            frames: Frames::default(),
            has_link: false,
            has_raft_link: false,
            needs_resync: false,
            owes_all: false,
        });
        self.nodes.len() - 1
    }

    /// The open frame of Raft messages for a node. It is sent with this turn.
    pub fn raft_to(&mut self, node: NodeId) -> &mut FrameBuilder {
        let at = self.to(node);
        let to = &mut self.nodes[at];
        to.is_urgent = true;
        &mut to.raft
    }

    /// Notes that a node waits for responses to what it has just sent.
    pub fn is_waited_for_by(&mut self, node: NodeId) {
        let at = self.to(node);
        self.nodes[at].is_waiting = true;
    }

    /// Adds a replica's message. Returns false if it cannot be sent. `is_awaited`: a client here
    /// waits for the response.
    pub fn push_raft(
        &mut self,
        node: NodeId,
        (group, epoch): (GroupId, Epoch),
        (message, omissions): (&Message, &[Omission]),
        is_awaited: bool,
    ) -> bool {
        if !self.is_up(node, Channel::Raft) {
            return false;
        }
        let at = self.to(node);
        if self.nodes[at].is_behind && !message.entries.is_empty() {
            return false;
        }
        let to = &mut self.nodes[at];
        if to.large.takes(group, message) {
            to.is_urgent |= !to.raft.is_empty();
            return to.large.add((group, epoch), message, self.link_bytes_max);
        }
        // A follower keeps a long entry in its receive buffer if the frame has little else.
        let entry_bytes: usize = message.entries.iter().map(|it| it.data.len()).sum();
        let is_long = entry_bytes > COPIED_BYTES_MAX;
        if is_long && omissions.is_empty() && to.raft.bytes() > SLACK_BYTES_MAX / 2 {
            self.send_raft(at);
        }
        let push = |frame: &mut FrameBuilder| frame.push_abridged(group, epoch, message, omissions);
        let mut pushed = push(&mut self.nodes[at].raft);
        if pushed == Err(WireError::Full) {
            self.send_raft(at);
            pushed = push(&mut self.nodes[at].raft);
        }
        let is_commit = matches!(LeaseMessage::of(message), Some(LeaseMessage::Commit(_)));
        let may_be_kept = match message.msg_type {
            MessageType::MsgAppendResponse => !message.reject,
            MessageType::MsgAppend => !is_awaited,
            _ => is_commit,
        };
        let to = &mut self.nodes[at];
        if is_awaited {
            to.raft.await_answers();
        }
        to.has_commit |= is_commit;
        to.is_urgent |=
            !may_be_kept || is_long || to.is_waiting || to.raft.bytes() >= KEPT_BYTES_MAX;
        to.has_entries |= !message.entries.is_empty();
        // A helper thread cannot send a full frame; Raft retransmits what is dropped.
        if let (Err(error), Some(_)) = (&pushed, self.links()) {
            tracing::error!("{}: {error}", group.name());
        }
        if is_long && omissions.is_empty() || self.nodes[at].raft.is_large() {
            self.send_raft(at);
        }
        pushed.is_ok()
    }

    /// Adds the effects of an entry's scripts to the frame that announces its commit, or to an earlier one. A node that is behind
    /// gets none.
    pub fn push_effects(
        &mut self,
        node: NodeId,
        replica: (GroupId, ReplicaId),
        index: Index,
        effects: &[u8],
    ) {
        let (is_up, at) = (self.is_up(node, Channel::Raft), self.to(node));
        let to = &mut self.nodes[at];
        if is_up && !to.is_behind && to.raft.bytes() < self.link_bytes_max {
            let _ = to.raft.push_effects(replica, index, effects);
        }
    }

    /// Bytes of Raft messages that the next [`PeerOutbox::flush`] has to send.
    pub fn urgent_bytes(&self) -> usize {
        let urgent = self.nodes.iter().filter(|to| to.is_urgent);
        urgent.map(|to| to.raft.bytes()).sum()
    }

    /// Raft tolerates lost frames.
    fn send_raft(&mut self, at: usize) {
        let Ok(links) = self.links.try_get() else {
            return;
        };
        let to = &mut self.nodes[at];
        (to.is_urgent, to.has_entries, to.kept_since) = (false, false, None);
        to.has_commit = false;
        let pieces: Vec<Bytes> = to.raft.finish();
        let sent = match pieces.is_empty() {
            true => Ok(()),
            false => links.send(to.node, Channel::Raft, Payload::Pieces(&pieces)),
        };
        if let Err(error) = sent {
            tracing::debug!("messages to node {}: {error}", to.node);
        }
    }

    /// Whether commands and replies can be sent to a node.
    pub fn can_forward(&self, node: NodeId) -> bool {
        self.is_up(node, Channel::Forward)
    }

    /// Like [`PeerOutbox::to`], after checking whether the Forward link is up.
    fn check_link(&mut self, node: NodeId) -> &mut ToNode {
        let is_up = self.can_forward(node);
        let at = self.to(node);
        let to = &mut self.nodes[at];
        if !is_up {
            to.link_ended();
        }
        to.has_link = is_up;
        to
    }

    /// The Forward link to a node is down. Must be called before the next one is up.
    pub fn link_down(&mut self, node: NodeId) {
        let at = self.to(node);
        self.nodes[at].link_ended();
    }

    /// Adds the outcome of another node's command. Each direction is a separate link, so a node
    /// that has just started may ask before it can be answered: its replies wait for the link. If a
    /// link breaks, the sender of the commands notices that at its own end.
    pub fn push_reply(&mut self, node: NodeId, request: u64, outcome: &ForwardOutcome) {
        let waiting_bytes_max = self.waiting_bytes_max;
        let frames = &mut self.check_link(node).frames;
        let (outcome, bytes) = match outcome {
            // Every command gets a reply. Short ones are bounded by the limit on commands.
            ForwardOutcome::Reply(reply)
                if reply.len() > RECORD_BYTES_MAX
                    || reply.len() > REPLY_LOST.len() && frames.bytes() > waiting_bytes_max =>
            {
                (&ForwardOutcome::Reply(REPLY_LOST), REPLY_LOST.len())
            }
            ForwardOutcome::Reply(reply) => (outcome, reply.len()),
            ForwardOutcome::NotLeader(_) => (outcome, 0),
        };
        frames.add(FrameKind::Commands, RECORD_HEAD_BYTES + bytes, |frame| {
            put_reply(frame, request, outcome);
        });
    }

    /// Like [`PeerOutbox::push_reply`], for a reply that stays shared until the link has sent it.
    pub fn push_large_reply(&mut self, node: NodeId, request: u64, reply: ReplyPieces) {
        let waiting_bytes_max = self.waiting_bytes_max;
        let frames = &mut self.check_link(node).frames;
        if reply.bytes() > RECORD_BYTES_MAX || frames.bytes() > waiting_bytes_max {
            return self.push_reply(node, request, &ForwardOutcome::Reply(REPLY_LOST));
        }
        let mut head = Vec::with_capacity(RECORD_HEAD_BYTES);
        put_reply_head(&mut head, request, reply.bytes());
        let mut frame = reply.into_pieces();
        frame.insert(0, head.into());
        frames.add_shared(frame);
    }

    /// Like [`PeerOutbox::push_forward`], for a command whose buffers stay shared until the link has sent them.
    pub fn push_shared_forward(&mut self, node: NodeId, frame: Vec<Bytes>) {
        let to = self.check_link(node);
        match to.has_link {
            true => to.frames.add_shared(frame),
            false => self.lost.push(node),
        }
    }

    /// Adds a forwarded command of at most `bytes`, written by `put`. [`PeerOutbox::flush`] reports
    /// a missing link.
    pub fn push_forward(&mut self, node: NodeId, bytes: usize, put: impl FnOnce(&mut Vec<u8>)) {
        let to = self.check_link(node);
        match to.has_link {
            true => to.frames.add(FrameKind::Commands, bytes, put),
            false => self.lost.push(node),
        }
    }

    /// Like [`PeerOutbox::push_forward`], in a frame of its own.
    pub fn push_own_frame(&mut self, node: NodeId, put: impl FnOnce(&mut Vec<u8>)) {
        self.check_link(node).frames.close(FrameKind::Commands);
        self.push_forward(node, 0, put);
        self.check_link(node).frames.close(FrameKind::Commands);
    }

    /// Adds a message about eviction. It is dropped if there is no link.
    pub fn push_eviction(&mut self, node: NodeId, message: &[u8]) {
        self.push_lossy(node, message, put_eviction);
    }

    /// Adds the record that `put` makes of `message`. It is dropped if there is no link.
    pub fn push_lossy(&mut self, node: NodeId, message: &[u8], put: fn(&mut Vec<u8>, &[u8])) {
        let (to, bytes) = (self.check_link(node), RECORD_HEAD_BYTES + message.len());
        if to.has_link && bytes <= RECORD_BYTES_MAX {
            (to.frames).add(FrameKind::Commands, bytes, |frame| put(frame, message));
        }
    }

    /// Adds a subscription update. An unreachable node gets a resync when it is reachable again, a
    /// lagging one when it has caught up ([`PeerOutbox::take_caught_up`]).
    pub fn push_notification(&mut self, node: NodeId, item: &impl Notification) {
        let waiting_bytes_max = self.waiting_bytes_max;
        let to = self.check_link(node);
        // It must not confirm updates that it has not received.
        if item.is_skipped_before_resync() {
            to.needs_resync |= to.has_link && to.frames.bytes() > waiting_bytes_max;
            if to.needs_resync {
                return;
            }
        }
        to.add_notification(item);
    }

    /// Sends a node all subscriptions. No limit applies: they take no more memory than the
    /// subscribers do.
    pub fn resync_subscriptions(
        &mut self,
        node: NodeId,
        interests: impl Iterator<Item = impl Notification>,
    ) {
        let to = self.check_link(node);
        to.needs_resync = false;
        to.add_notification(&GapMarker::Resync);
        for item in interests {
            to.add_notification(&item);
        }
    }

    /// A node that missed subscription updates and has caught up. It needs a resync.
    pub fn take_caught_up(&mut self) -> Option<NodeId> {
        let mut nodes = self.nodes.iter_mut();
        let caught_up = nodes.find(|to| to.needs_resync && to.frames.is_empty())?;
        caught_up.needs_resync = false;
        Some(caught_up.node)
    }

    /// Adds a message for a node's subscribers. Returns false if it is dropped: the node is
    /// unreachable or lagging, or the message is too long.
    pub fn push_message(&mut self, node: NodeId, item: &impl Notification) -> bool {
        self.has_room(node) && self.check_link(node).add_notification(item)
    }

    /// Adds a notification of changed keys. A lagging node is told later that anything may have
    /// changed.
    pub fn push_changes(
        &mut self,
        node: NodeId,
        all: bool,
        keys: impl Iterator<Item = impl Notification>,
    ) {
        let has_room = self.has_room(node);
        let to = self.check_link(node);
        to.owes_all |= all || !has_room;
        for key in keys {
            if to.owes_all {
                return;
            }
            to.owes_all = !to.add_notification(&key);
        }
    }

    /// Whether a node has room for messages that are skipped while it lags.
    pub fn has_room(&mut self, node: NodeId) -> bool {
        let backlog_bytes = self.backlog_bytes(node, Channel::Forward);
        backlog_bytes + self.check_link(node).frames.bytes() <= MESSAGES_BACKLOG_BYTES_MAX
    }

    fn pay_what_is_owed(&mut self, at: usize) {
        if self.nodes[at].owes_all && self.has_room(self.nodes[at].node) {
            self.nodes[at].owes_all = !self.nodes[at].add_notification(&GapMarker::AllChanged);
        }
    }

    /// Passes as many frames to the link as it accepts.
    fn send_frames(&mut self, node: NodeId) {
        let Some(links) = self.links().cloned() else {
            return;
        };
        // The link copies short pieces; until then they are shared.
        let backlog_bytes_max = self.link_bytes_max / 2;
        let to = self.check_link(node);
        if !to.has_link {
            return;
        }
        let sent = to.frames.send(|frame| {
            match links.backlog_bytes(node, Channel::Forward) > backlog_bytes_max {
                true => Err(SendError::Full),
                false => links.send(node, Channel::Forward, frame),
            }
        });
        assert_ne!(sent, Err(SendError::TooLong), "frames hold what fits");
    }

    /// Sends all that the links accept, except entries and responses that nobody waits for and that
    /// are less than a millisecond old at `now` (in nanoseconds; `None` sends those too). Returns
    /// the nodes to which a command could not be sent.
    pub fn flush(&mut self, now: Option<u64>) -> Vec<NodeId> {
        let Some(links) = self.links().cloned() else {
            return Vec::new();
        };
        for at in 0..self.nodes.len() {
            if !self.nodes[at].raft.is_empty() && !self.nodes[at].keeps(now) {
                self.send_raft(at);
            }
            let to = &mut self.nodes[at];
            to.large.send(&links, to.node);
            self.pay_what_is_owed(at);
            self.send_frames(self.nodes[at].node);
        }
        links.flush();
        for to in &mut self.nodes {
            let waiting = links.backlog_bytes(to.node, Channel::Raft);
            to.is_behind = waiting > self.link_bytes_max;
            to.has_raft_link = links.is_up(to.node, Channel::Raft);
        }
        std::mem::take(&mut self.lost)
    }

    /// Ends the turn: every waiting node has had its responses.
    pub fn end_turn(&mut self) {
        if self.links().is_some() {
            self.nodes.iter_mut().for_each(|to| to.is_waiting = false);
        }
    }

    /// Whether anything is still queued. If so, another turn is due within a millisecond.
    pub fn keeps_something(&self) -> bool {
        let is_behind = |to: &ToNode| to.has_link && !to.frames.is_empty();
        let mut nodes = self.nodes.iter();
        nodes.any(|to| to.kept_since.is_some() || is_behind(to))
    }
}

impl ToNode {
    /// Drops what was queued for a broken Forward link. If it was already down, the queue holds
    /// only replies, which wait for the next link.
    fn link_ended(&mut self) {
        if std::mem::take(&mut self.has_link) {
            self.frames.clear();
            self.needs_resync = false;
        }
    }

    /// Returns false if there is no link, or the item is too long for a frame.
    fn add_notification(&mut self, item: &impl Notification) -> bool {
        let bytes = RECORD_HEAD_BYTES + item.payload_bytes();
        let fits = self.has_link && bytes <= RECORD_BYTES_MAX;
        if fits {
            self.frames.add(FrameKind::Notifications, bytes, |frame| {
                if frame.is_empty() {
                    put_notifications(frame);
                }
                item.put(frame);
            });
        }
        fits
    }

    /// Whether the Raft messages may be delayed for batching.
    fn keeps(&mut self, now: Option<u64>) -> bool {
        // A client that gets the reply to its write may read the key next.
        let precedes_reply = self.has_commit && !self.frames.is_empty();
        let Some(now) = now.filter(|_| !self.is_urgent && !precedes_reply) else {
            return false;
        };
        let since = *self.kept_since.get_or_insert(now);
        let keeps = now.saturating_sub(since) < BATCH_DELAY_NS;
        if !keeps && self.has_entries {
            // The awaited follower may be silent, and nobody should wait twice.
            self.raft.await_answers();
        }
        keeps
    }
}
