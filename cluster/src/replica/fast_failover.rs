//! Speeds up the election when it is known why the leader is silent: its process has exited, or it has given up its
//! leadership. A follower then campaigns as soon as the voters' promises have expired. How the driver finds out is not
//! this module's concern.
//!
//! The hint may be wrong (something else may refuse connections at the leader's address), so it only affects when an
//! election is attempted. It shortens no promise, and leases need not account for it.

use super::Replica;
use crate::types::ReplicaId;
use raft::eraftpb::{Message, MessageType};
use raft::{StateRole, INVALID_ID};

/// Ticks that the first follower in line waits after its own promise expires, because the other voters' promises may
/// expire slightly later.
const WAIT_TICKS: usize = 1;
/// Ticks between the campaigns of consecutive followers in line: enough for one election.
const BETWEEN_TICKS: usize = 3;

/// What is known about the leader's exit.
#[derive(Debug, Default)]
pub(super) struct FastFailover {
    /// The leader that has exited, and its term.
    gone: Option<(ReplicaId, u64)>,
    waited: usize,
}

impl Replica {
    /// Reports that the process of replica `id` appears to have exited, for example because its port refuses
    /// connections. If it was the leader, this replica campaigns, or votes for another candidate, as soon as its
    /// promise expires. Any message from the leader cancels this.
    pub fn note_gone(&mut self, id: ReplicaId) {
        let led = self.leader() == Some(id) && self.raw.raft.state == StateRole::Follower;
        if led && !self.hurries() {
            let gone = Some((id, self.raw.raft.term));
            self.fast_failover = FastFailover { gone, waited: 0 };
            self.drop_ties();
        }
    }

    /// Reports that the leader may fall silent on purpose, in which case it counts as [gone](Self::note_gone). Call it
    /// before each tick, because any message from the leader cancels it. It ends no support.
    pub fn expect_abdication(&mut self) {
        if let Some(leader) = self.leader().filter(|_| !self.ties.is_tied_follower()) {
            self.note_gone(leader);
        }
    }

    /// A leader that asks for a pre-vote in a later term has stepped down.
    pub(super) fn note_step_down(&mut self, message: &Message) {
        if message.msg_type == MessageType::MsgRequestPreVote && message.term > self.raw.raft.term {
            self.note_gone(ReplicaId(message.from));
        }
    }

    /// Whether the leader of this term is gone.
    pub(super) fn hurries(&self) -> bool {
        let term = self.raw.raft.term;
        self.fast_failover
            .gone
            .is_some_and(|(_, led_in)| led_in == term)
    }

    /// That leader, even after this replica has let go of it.
    pub(super) fn gone_leader(&self) -> Option<ReplicaId> {
        (self.fast_failover.gone.map(|it| it.0)).filter(|_| self.hurries())
    }

    /// Cancels the fast failover, because the leader is alive after all.
    pub(super) fn hear_of_leader(&mut self) {
        (self.fast_failover.gone, self.leader_executing_ticks) = (None, 0);
    }

    /// A follower's tick during a fast failover.
    pub(super) fn tick_fast_failover(&mut self) {
        if self.is_silent() || self.is_bound() || self.must_not_stand() {
            self.fast_failover.waited = 0;
            return;
        }
        let behind_others = self.jitter.ticks_behind_others();
        if self.fast_failover.waited
            < WAIT_TICKS + BETWEEN_TICKS * self.place_in_line() + behind_others
        {
            self.fast_failover.waited += 1;
            return;
        }
        self.fast_failover.waited = 0;
        self.let_go_of_leader();
        self.jitter.draw_little();
        // Fails only if this replica may not campaign, in which case there is nothing to do.
        let _ = self.raw.campaign();
    }

    /// Forgets the leader. Otherwise `raft` would ignore candidates for a full election timeout after its last message.
    pub(super) fn let_go_of_leader(&mut self) {
        if self.hurries() && !self.is_bound() && self.raw.raft.state == StateRole::Follower {
            self.raw.raft.leader_id = INVALID_ID;
        }
    }

    /// This replica's position in the order in which the remaining voters campaign. The order varies by group, so that
    /// a failed node's leaderships are spread over the other nodes.
    fn place_in_line(&self) -> usize {
        let gone = self
            .fast_failover
            .gone
            .map_or(INVALID_ID, |(id, _)| id.get());
        let raft = &self.raw.raft;
        let voters = raft.prs().conf().voters().ids();
        let mut line: Vec<u64> = voters.iter().filter(|id| *id != gone).collect();
        line.sort_unstable();
        let place = line
            .iter()
            .position(|id| *id == raft.id)
            .unwrap_or_default();
        (place + self.group.0 as usize) % line.len().max(1)
    }
}
