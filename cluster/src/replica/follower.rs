//! Bounds the staleness of a follower's data using only the follower's clock. The follower asks the leader for its
//! commit index (ReadIndex), and the leader responds once a quorum has confirmed its leadership after the request.
//! Every write acknowledged before the request is therefore at or below the returned index. Once that index is applied,
//! the data is at least as recent as the request.
//!
//! The leader's ordinary messages cannot prove this: one may have been buffered for any length of time, and its sender
//! may have been deposed since.

use super::lease::read_index;
use super::Replica;
use crate::types::{Index, Monotonic};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{StateRole, INVALID_ID};

/// Set in the contexts of followers' requests, and clear in those of the leader's own rounds.
pub(super) const ASKED_BY_FOLLOWER: u64 = 1 << 63;

/// Limit on the requests that wait for a quorum at the leader. Further ones are dropped, and the follower retries.
pub(super) const REQUESTS_PENDING_MAX: usize = 64;

/// What a follower knows about the staleness of its data.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    last_number: u64,
    asked: Option<Asked>,
    /// Every write acknowledged before this time is at or below this index.
    answered: Option<(Monotonic, Index)>,
    /// Every write acknowledged before this time is applied.
    proved: Option<Monotonic>,
}

#[derive(Debug, Clone, Copy)]
struct Asked {
    context: u64,
    at: Monotonic,
}

impl Replica {
    /// Asks the leader for its commit index, unless a request is in flight. Returns false if there is no leader to ask
    /// or a write is in progress. An unanswered request times out after half an election timeout.
    pub fn ask_how_fresh(&mut self, now: Monotonic) -> bool {
        let now = self.note_time(now);
        let raft = &self.raw.raft;
        let has_leader = raft.state == StateRole::Follower && raft.leader_id != INVALID_ID;
        if !has_leader || self.is_writing() || self.solo.is_some() {
            return false;
        }
        let timeout_us = self.timing.round_timeout_us;
        let is_recent = |at: Monotonic| now < at.plus_us(timeout_us);
        let fresh = &self.freshness;
        let is_asked = fresh.asked.is_some_and(|asked| is_recent(asked.at));
        // A newer response would only be further ahead of the applied index.
        let is_behind = fresh
            .answered
            .is_some_and(|(at, index)| self.applied < index && is_recent(at));
        if is_asked || is_behind {
            return true;
        }
        let context = self.next_context(now);
        self.freshness.asked = Some(Asked { context, at: now });
        let _ = self.raw.raft.step(read_index(context));
        true
    }

    /// Every write that was acknowledged before this time is applied here.
    #[must_use]
    pub fn fresh_as_of(&self) -> Option<Monotonic> {
        let fresh = &self.freshness;
        let newest = fresh.answered.filter(|(_, index)| *index <= self.applied);
        newest.map(|(at, _)| at).or(fresh.proved)
    }

    /// Whether the applied data is at most `age_us` stale at `now`, which must not be earlier than the read.
    #[must_use]
    pub fn is_fresh(&self, now: Monotonic, age_us: u64) -> bool {
        self.fresh_as_of()
            .is_some_and(|as_of| now <= as_of.plus_us(age_us))
    }

    /// Returns a context that is unique within the group. It combines the replica's id with the monotonic time, which
    /// keeps increasing while the machine is up.
    fn next_context(&mut self, now: Monotonic) -> u64 {
        let number = now.get().max(self.freshness.last_number + 1);
        self.freshness.last_number = number;
        let id = self.id().get() & 0x7FFF;
        ASKED_BY_FOLLOWER | id << 48 | number & ((1 << 48) - 1)
    }

    /// Handles the leader's response.
    pub(super) fn note_how_fresh(&mut self, context: u64, index: Index) {
        let asked = self.freshness.asked;
        if let Some(asked) = asked.filter(|asked| asked.context == context) {
            self.freshness.proved = self.fresh_as_of();
            self.freshness.answered = Some((asked.at, index));
            self.freshness.asked = None;
        }
    }
}

/// Whether a message is a follower's ReadIndex request or the response to one.
pub(super) fn is_of_follower(message: &Message) -> bool {
    matches!(
        message.msg_type,
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
    )
}

/// Converts from `raft`'s form to the wire form, which carries the context in the same field as a heartbeat.
pub(super) fn to_wire(mut message: Message, term: u64) -> Message {
    if is_of_follower(&message) {
        let entries = message.take_entries();
        if let Some(entry) = entries.into_iter().next() {
            message.context = entry.data;
        }
        message.term = term;
    }
    message
}

/// The inverse of `to_wire`.
pub(super) fn from_wire(mut message: Message) -> Message {
    if is_of_follower(&message) {
        let data = std::mem::take(&mut message.context);
        message.entries = vec![Entry {
            data,
            ..Default::default()
        }]
        .into();
        if message.msg_type == MessageType::MsgReadIndex {
            message.term = 0;
        }
    }
    message
}

/// The context of a request or response in wire form.
pub(super) fn context_of(message: &Message) -> Option<u64> {
    let context = <[u8; 8]>::try_from(message.context.as_ref()).ok()?;
    let context = u64::from_le_bytes(context);
    (context & ASKED_BY_FOLLOWER != 0).then_some(context)
}
