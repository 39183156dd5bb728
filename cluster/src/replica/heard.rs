//! Tracks when the leader last heard from each member. A silent member may be down, however much of the log it has.
//! Does not look at the content of responses.

use super::Replica;
use crate::types::{Monotonic, ReplicaId};
use raft::eraftpb::{Message, MessageType};
use raft::StateRole;

/// The time of each member's last response in one term.
#[derive(Debug, Default)]
pub(super) struct LastContact {
    term: u64,
    /// When the first response of the term arrived, shortly after the election.
    since: Monotonic,
    /// Contains only members, which bounds its size.
    at: Vec<(ReplicaId, Monotonic)>,
}

impl LastContact {
    pub(super) fn note(&mut self, term: u64, from: ReplicaId, now: Monotonic) {
        if self.term != term {
            self.term = term;
            self.since = now;
            self.at.clear();
        }
        match self.at.iter_mut().find(|(id, _)| *id == from) {
            Some((_, at)) => *at = now.max(*at),
            None => self.at.push((from, now)),
        }
    }

    fn last(&self, term: u64, from: ReplicaId) -> Option<Monotonic> {
        let of_term = self.at.iter().filter(|_| self.term == term);
        of_term.copied().find(|(id, _)| *id == from).map(|it| it.1)
    }

    /// Like [`LastContact::last`], but falls back to `since` for a member that has not responded yet.
    pub(super) fn last_or_since(&self, term: u64, from: ReplicaId) -> Option<Monotonic> {
        let since = (self.term == term).then_some(self.since);
        self.last(term, from).or(since)
    }

    /// Forgets replicas that are no longer members.
    pub(super) fn retain(&mut self, is_member: impl Fn(ReplicaId) -> bool) {
        self.at.retain(|(id, _)| is_member(*id));
    }
}

impl Replica {
    /// Records a member's response to this leader.
    #[inline]
    pub(super) fn note_answer(&mut self, message: &Message) {
        let is_answer = matches!(
            message.msg_type,
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        let raft = &self.raw.raft;
        let concerns = raft.state == StateRole::Leader && message.term == raft.term;
        if is_answer && concerns && raft.prs().get(message.from).is_some() {
            let from = ReplicaId(message.from);
            self.heard.note(raft.term, from, self.now);
        }
    }

    /// Whether a member has responded within one election timeout, which spans several heartbeats. The `recent_active`
    /// flag of `raft` is unsuitable: it is cleared for all members once per election timeout, and stays clear until
    /// their next response.
    pub(super) fn answers(&self, id: ReplicaId) -> bool {
        let since = self.heard.last(self.raw.raft.term, id);
        let lately = |at: Monotonic| self.now < at.plus_us(self.timing.election_timeout_us);
        id == self.id() || since.is_some_and(lately) || self.ties.support_of(id).is_some()
    }

    /// Whether a silent member may return soon, as after a process restart or reboot. True if its last response, or
    /// this leader's election, is recent enough.
    pub(super) fn may_soon_be_back(&self, id: ReplicaId) -> bool {
        let term = self.raw.raft.term;
        let since = self.heard.last_or_since(term, id);
        since.is_some_and(|since| self.now < since.plus_us(self.absence_us))
    }
}
