//! The leader's lease, and the voters' promises on which it rests.
//!
//! A lease comes from one ReadIndex round: heartbeats with a unique context, answered by a quorum. It runs from the
//! time at which the round was *sent*, on the leader's monotonic clock (invariant 6). A voter that responds promises
//! not to help elect another leader for one election timeout from *receipt*, on its own clock. The drift margin covers
//! the difference in clock rates.
//!
//! Promises are measured in time, not ticks, because ticks can be delayed and then arrive in a burst. Two things could
//! break a promise. A restart forgets it, so a restarted voter ignores candidates for one election timeout. A
//! leadership transfer overrides it, so a leader that starts a transfer gives up its lease *for the rest of its term*:
//! the `MsgTimeoutNow` may arrive long after the transfer was abandoned. A leader whose transfer fails therefore starts
//! a new term.

use super::follower::ASKED_BY_FOLLOWER;
use super::Replica;
use crate::types::{Index, Monotonic, ReplicaId, Term};
use raft::eraftpb::{Entry, Message, MessageType};

/// The context with which `raft` marks the vote requests of a leadership transfer's target.
pub(super) const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// A leader's lease and the round that will renew it.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The term to which the lease and the round belong.
    term: u64,
    until: Monotonic,
    round: Option<Round>,
    /// The context of the last round. Never reused, or a late heartbeat response would count for another round (this
    /// caused stale reads in etcd, 2025).
    last_context: u64,
    /// When the last round was sent.
    last_sent: Monotonic,
    /// The term for the rest of which the lease has been given up.
    given_up: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Round {
    context: u64,
    sent: Monotonic,
}

impl Lease {
    /// Drops the lease and the round. Required on every change of membership or leadership.
    pub(super) fn reset(&mut self) {
        self.until = Monotonic::ZERO;
        self.round = None;
    }

    fn give_up(&mut self, term: u64) {
        self.reset();
        self.given_up = Some(term);
    }

    fn begin(&mut self, term: u64, now: Monotonic) -> u64 {
        if self.term != term {
            self.reset();
            self.term = term;
        }
        self.last_context += 1;
        self.last_sent = now;
        self.round = Some(Round {
            context: self.last_context,
            sent: now,
        });
        self.last_context
    }

    fn answered(&mut self, term: u64, context: u64, length_us: u64) {
        let Some(round) = self.round.filter(|round| round.context == context) else {
            return;
        };
        if self.term == term && self.given_up != Some(term) {
            self.until = self.until.max(round.sent.plus_us(length_us));
        }
        self.round = None;
    }

    /// Extends the lease on the basis of promises made outside a round.
    pub(super) fn extend(&mut self, term: u64, until: Monotonic) {
        if self.term != term {
            self.reset();
            self.term = term;
        }
        if self.given_up != Some(term) {
            self.until = self.until.max(until);
        }
    }

    fn holds(&self, term: u64, now: Monotonic) -> bool {
        self.term == term && now < self.until
    }
}

fn is_of_follower(context: &[u8]) -> bool {
    let context = <[u8; 8]>::try_from(context).map(u64::from_le_bytes);
    context.is_ok_and(|context| context & ASKED_BY_FOLLOWER != 0)
}

/// Builds a ReadIndex request for `raft`. The response carries the same context.
pub(super) fn read_index(context: u64) -> Message {
    Message {
        msg_type: MessageType::MsgReadIndex,
        entries: vec![Entry {
            data: context.to_le_bytes().to_vec().into(),
            ..Default::default()
        }]
        .into(),
        ..Default::default()
    }
}

/// The deadlines of a voter's promises.
#[derive(Debug, Default)]
pub(super) struct Promise {
    /// Until this time, the voter supports only its current leader.
    pub until: Monotonic,
    /// Until this time, it ignores all candidates, because it may have forgotten a promise.
    pub silent_until: Option<Monotonic>,
}

impl Replica {
    /// Starts a round to confirm this replica's leadership, unless one is in flight or was just sent. Returns whether a
    /// round is in flight. An unanswered round times out after half an election timeout, and the next call sends
    /// another.
    ///
    /// Every heartbeat carries a round anyway. This is for a leader whose lease has expired while commands are waiting.
    pub fn renew_lease(&mut self, now: Monotonic) -> bool {
        let now = self.note_time(now);
        let lease = &self.lease;
        let fresh =
            self.lease_valid(now) && now < lease.last_sent.plus_us(self.timing.lease_interval_us);
        if fresh || self.is_writing() {
            return self.lease.round.is_some();
        }
        if let Some(context) = self.begin_round() {
            // Equivalent to `RawNode::read_index`, and the only way to send these heartbeats immediately.
            let _ = self.raw.raft.step(read_index(context));
        }
        self.lease.round.is_some()
    }

    /// Sends the commit index to the followers now, instead of with the next entry or heartbeat.
    pub fn announce_commit(&mut self) {
        if self.is_leader() && self.solo.is_none() && !self.is_writing() {
            self.raw.raft.bcast_append();
        }
    }

    /// Commits up to an entry that `leader` has applied, if this replica follows it and has that entry. Returns whether the
    /// commit index has advanced. An entry with the same index and term implies the same log up to it.
    pub fn learn_commit(&mut self, leader: ReplicaId, (index, term): (Index, Term)) -> bool {
        let follows = !self.is_leader() && self.leader() == Some(leader);
        let may_commit = self.forcing.is_none() && !self.is_writing() && index <= self.last_index();
        follows && may_commit && self.raw.raft.raft_log.maybe_commit(index.get(), term.get())
    }

    /// Whether no other replica can be the leader at `now`. Read the clock *after* the command has arrived, because the
    /// result says nothing about later times. A sole voter needs no lease.
    #[inline]
    #[must_use]
    pub fn lease_valid(&self, now: Monotonic) -> bool {
        let term = self.raw.raft.term;
        self.is_leader()
            && (self.one_voter
                || self.lease.holds(term, now)
                || self.ties.lease_holds(term, now)
                || self.is_quorum_alone())
    }

    /// The end of the lease, for metrics and tests; `None` without one.
    #[must_use]
    pub fn lease_end(&self) -> Option<Monotonic> {
        let term = self.raw.raft.term;
        let own = (self.lease.term == term).then_some(self.lease.until);
        let end = own.max(self.ties.lease_end(term));
        end.filter(|end| self.is_leader() && *end > Monotonic::ZERO)
    }

    /// Piggybacks a round on the heartbeats that the next tick sends.
    pub(super) fn join_round_to_heartbeat(&mut self) {
        let raft = &self.raw.raft;
        let due = raft.heartbeat_elapsed() + 1 >= raft.heartbeat_timeout();
        if !due || self.one_voter {
            return;
        }
        if let Some(context) = self.begin_round() {
            let raft = &mut self.raw.raft;
            let (committed, id) = (raft.raft_log.committed, raft.id);
            let round = read_index(context);
            raft.read_only.add_request(committed, round, id);
        }
    }

    /// Starts a round and returns its context. Returns `None` if one is in flight or none is possible; `raft` would
    /// silently drop an impossible one.
    fn begin_round(&mut self) -> Option<u64> {
        let now = self.now;
        let raft = &mut self.raw.raft;
        let term = raft.term;
        if let Some(round) = self.lease.round {
            let lost = now >= round.sent.plus_us(self.timing.round_timeout_us);
            if self.lease.term == term && !lost {
                return None;
            }
        }
        self.lease.round = None;
        let possible = self.raw.raft.state == raft::StateRole::Leader
            && !self.one_voter
            && self.raw.raft.commit_to_current_term()
            && self.raw.raft.lead_transferee.is_none()
            && self.lease.given_up != Some(term);
        if !possible {
            return None;
        }
        // The leader has one round at a time, so drop its earlier ones. The new round also answers the followers'
        // pending requests.
        let pending = &mut self.raw.raft.read_only;
        pending
            .pending_read_index
            .retain(|context, _| is_of_follower(context));
        pending
            .read_index_queue
            .retain(|context| is_of_follower(context));
        Some(self.lease.begin(term, now))
    }

    /// Handles the rounds that a quorum has confirmed.
    pub(super) fn note_rounds(&mut self, ready: &mut raft::Ready) {
        for state in ready.take_read_states() {
            let Ok(context) = <[u8; 8]>::try_from(state.request_ctx.as_slice()) else {
                continue;
            };
            let context = u64::from_le_bytes(context);
            if context & ASKED_BY_FOLLOWER != 0 {
                self.note_how_fresh(context, Index(state.index));
                continue;
            }
            let (term, length_us) = (self.raw.raft.term, self.timing.lease_us);
            self.lease.answered(term, context, length_us);
        }
    }

    /// Gives up the lease for the rest of this term (invariant 6).
    pub(super) fn give_up_lease(&mut self) {
        self.lease.give_up(self.raw.raft.term);
        self.drop_ties();
        let pending = &mut self.raw.raft.read_only;
        pending.pending_read_index.clear();
        pending.read_index_queue.clear();
    }

    /// Records a clock reading. Readings that go backwards are ignored.
    pub(super) fn note_time(&mut self, now: Monotonic) -> Monotonic {
        self.now = self.now.max(now);
        if self.was_restarted && self.promise.silent_until.is_none() {
            // Invariant 5: the silence starts at the first clock reading after the restart.
            let end = self.now.plus_us(self.timing.election_timeout_us);
            self.promise.silent_until = Some(end);
            self.promise.until = end;
        }
        self.now
    }

    /// Returns false if handling `message` would break a promise. A message from the leader renews the promise.
    pub(super) fn keeps_promise(&mut self, message: &Message) -> bool {
        match message.msg_type {
            MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot => {
                if message.term >= self.raw.raft.term {
                    let end = self.now.plus_us(self.timing.election_timeout_us);
                    self.promise.until = self.promise.until.max(end);
                    self.hear_of_leader();
                }
                true
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if !self.may_help(message) =>
            {
                false
            }
            // This message would start an election immediately.
            MessageType::MsgTimeoutNow => !self.must_not_stand(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                // Only the target of a leadership transfer overrides a promise; its leader has given up the lease.
                let chosen = message.context == CAMPAIGN_TRANSFER;
                self.let_go_of_leader();
                !self.is_silent() && (chosen || !self.is_bound())
            }
            _ => true,
        }
    }

    /// Whether this replica ignores candidates, because a restart may have made it forget a promise.
    pub(super) fn is_silent(&self) -> bool {
        self.was_restarted
            && self
                .promise
                .silent_until
                .is_none_or(|silent_until| self.now < silent_until)
    }

    /// Whether a promise to a leader holds. A leader is bound by its own lease.
    pub(super) fn is_bound(&self) -> bool {
        let leads_safely = self.is_leader() && !self.one_voter && self.lease_valid(self.now);
        self.has_promised() || leads_safely
    }

    pub(super) fn has_promised(&self) -> bool {
        let shared = self.ties.promised_until().max(self.grants.standing_until());
        self.now < self.promise.until.max(shared)
    }
}
