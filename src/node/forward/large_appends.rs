//! Chooses the Raft messages for one node that are sent in fragments, so that heartbeats and the entries of other groups pass them:
//! a large append, and the later appends of its group until it has left.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringfort_cluster::replica::wire::FrameBuilder;
use ringfort_cluster::replica::{is_append, Message};
use ringfort_cluster::{Epoch, GroupId, NodeId};

use crate::os::large_size;
use crate::peer::WorkerLinks;

/// More than an entry of ordinary commands.
const LARGE_BYTES_MIN: usize = 8 << 20;

#[derive(Default)]
pub(super) struct LargeAppends {
    /// The frames that the link does not have yet.
    frames: Vec<Vec<Bytes>>,
    /// For each group with a queued append: the term and the last index of the latest.
    queued: BTreeMap<GroupId, (u64, u64)>,
    /// The size of the queue, and of the largest frame that it has had since it was empty.
    bytes: usize,
    largest_bytes: usize,
}

impl LargeAppends {
    #[inline]
    pub fn takes(&self, group: GroupId, message: &Message) -> bool {
        let is_large = |bytes| bytes > large_size(LARGE_BYTES_MIN);
        is_append(message)
            && (self.queued.contains_key(&group)
                || message.entries.iter().any(|it| is_large(it.data.len())))
    }

    /// Returns false if the queue has more than `bytes_max` in addition to its largest frame.
    #[cold]
    pub fn add(
        &mut self,
        (group, epoch): (GroupId, Epoch),
        message: &Message,
        bytes_max: usize,
    ) -> bool {
        // While it probes a follower, `raft` repeats its last append after each heartbeat.
        let is_repeated = |it: &(u64, u64)| it.0 == message.term && message.index < it.1;
        if self.queued.get(&group).is_some_and(is_repeated) {
            return true;
        }
        let mut frame = FrameBuilder::new();
        if self.bytes > self.largest_bytes + bytes_max || frame.push(group, epoch, message).is_err()
        {
            return false;
        }
        let last = message.index + message.entries.len() as u64;
        self.queued.insert(group, (message.term, last));
        self.bytes += frame.bytes();
        self.largest_bytes = self.largest_bytes.max(frame.bytes());
        self.frames.push(frame.finish());
        true
    }

    pub fn has_unsent(&self) -> bool {
        !self.frames.is_empty()
    }

    /// Passes the frames to the link, which must have all earlier messages.
    #[inline]
    pub fn send(&mut self, links: &WorkerLinks, node: NodeId) {
        if self.queued.is_empty() {
            return;
        }
        (self.frames.drain(..)).for_each(|it| links.send_in_fragments(node, it));
        self.bytes = links.fragment_bytes(node);
        if self.bytes == 0 {
            *self = Self::default();
        }
    }
}
