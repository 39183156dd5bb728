//! Ties a group's leader and followers to the [`Support`] between their workers, so that the group
//! needs no heartbeats (docs/replication.md, "Idle groups").
//!
//! A follower that accepts a tie extends its promise to whatever its worker promises. A leader whose
//! tied followers complete a quorum is *fortified*: its lease is theirs, and it sends heartbeats only
//! while a follower lacks something. A replica with nothing to do on a tick is *quiescent*.
//!
//! Ties last through writes. They are dropped when the term, the role or the membership changes, and
//! dropping one ends its support, so the other side never relies on a tie that is gone.

use std::sync::Arc;

use raft::{Progress, ProgressState, StateRole};

use super::support::Support;
use super::{admit, LeaseMessage, Message, Replica};
use crate::types::{Monotonic, ReplicaId};

/// When silent followers cost a leader its fortification, the silent ticks count towards its next quorum check, except
/// for this many. That leaves the followers several heartbeats to answer.
const UNCOUNTED_SILENT_TICKS: usize = 4;

/// A replica's reference to the support with another member's worker.
#[derive(Debug)]
struct Tie {
    member: ReplicaId,
    support: Arc<Support>,
    /// The other side may rely on it.
    is_offered: bool,
    is_accepted: bool,
    votes: bool,
    /// How far the follower's log matched at the last tick.
    matched: u64,
}

impl Tie {
    fn holds(&self) -> bool {
        self.is_accepted && !self.support.has_ended()
    }
}

impl Drop for Tie {
    fn drop(&mut self) {
        if self.is_offered {
            self.support.end();
        }
    }
}

/// A leader's ties to the other members, or a follower's to its leader.
#[derive(Debug, Default)]
pub(super) struct Ties {
    term: u64,
    leads: bool,
    /// The number of followers that form a quorum together with the leader.
    needed: usize,
    /// At most one per member.
    all: Vec<Tie>,
    /// Whether the last tick sent heartbeats.
    has_beaten: bool,
    /// Until this time, a silent follower is known to be merely busy (`busy.rs`).
    pub(super) excused_until: Monotonic,
}

impl Ties {
    fn to(&self, member: ReplicaId) -> Option<&Tie> {
        self.all.iter().find(|tie| tie.member == member)
    }

    fn leases(&self) -> impl Iterator<Item = Monotonic> + '_ {
        let counts = |tie: &&Tie| self.leads && tie.is_accepted && tie.votes;
        (self.all.iter().filter(counts)).map(|tie| tie.support.lease_until.get())
    }

    /// Whether the promises of a quorum last beyond `now`.
    #[inline]
    pub(super) fn lease_holds(&self, term: u64, now: Monotonic) -> bool {
        let mut holding = self.leases().filter(|until| now < *until);
        self.term == term && self.needed > 0 && holding.nth(self.needed - 1).is_some()
    }

    /// When the promises of a quorum expire.
    pub(super) fn lease_end(&self, term: u64) -> Option<Monotonic> {
        let is_reached =
            |end: &Monotonic| self.leases().filter(|it| it >= end).count() >= self.needed;
        let end = self.leases().filter(is_reached).max();
        end.filter(|_| self.term == term && self.needed > 0)
    }

    /// What a follower has promised through its worker.
    pub(super) fn promised_until(&self) -> Monotonic {
        let tie = self.all.first().filter(|_| !self.leads);
        tie.map_or(Monotonic::ZERO, |tie| tie.support.promised_until.get())
    }

    /// The support through which `member` is tied, while it is being renewed.
    pub(super) fn support_of(&self, member: ReplicaId) -> Option<&Arc<Support>> {
        (self.to(member).filter(|tie| tie.holds())).map(|tie| &tie.support)
    }

    /// Whether this is a leader whose lease needs no heartbeats.
    pub(super) fn is_fortified(&self) -> bool {
        let holding = self.all.iter().filter(|tie| tie.votes && tie.holds());
        self.leads && !self.all.is_empty() && holding.count() >= self.needed
    }

    /// Whether this is a follower that expects no heartbeats.
    pub(super) fn is_tied_follower(&self) -> bool {
        !self.leads && self.all.first().is_some_and(Tie::holds)
    }
}

impl Replica {
    /// On a leader, offers ties to the members that have none. `support_with` returns the support with a member's
    /// worker. Call it before each tick, and only if all replicas run a version that has ties.
    pub fn fortify(&mut self, mut support_with: impl FnMut(ReplicaId) -> Option<Arc<Support>>) {
        if !self.may_fortify() {
            return;
        }
        self.review_ties();
        let (me, raft, ties) = (self.id(), &self.raw.raft, &mut self.ties);
        let members = raft.store().membership();
        (ties.term, ties.leads, ties.needed) = (raft.term, true, members.voters.len() / 2);
        let others = members.voters.iter().chain(&members.learners);
        for &member in others.filter(|member| **member != me) {
            if ties.to(member).is_some_and(|tie| tie.is_offered) {
                continue;
            }
            // Looked up every time, because the member's node may restart with other workers.
            let support = support_with(member);
            ties.all.retain(|tie| tie.member != member);
            ties.all.extend(support.map(|support| Tie {
                member,
                support,
                is_offered: false,
                is_accepted: false,
                votes: members.votes(member),
                matched: 0,
            }));
        }
        for at in 0..self.ties.all.len() {
            let tie = &self.ties.all[at];
            let (member, token) = (tie.member, tie.support.peer_token());
            if !tie.is_accepted && tie.support.is_steady() && self.answers(member) {
                self.ties.all[at].is_offered = true;
                self.send_lease_message(member, LeaseMessage::Offer { token });
            }
        }
    }

    /// Handles [`LeaseMessage::Offer`], which [`step`](Self::step) ignores. `support` is the one that
    /// it names.
    pub fn accept_tie(&mut self, offer: &Message, support: &Arc<Support>, now: Monotonic) {
        self.note_time(now);
        let (leader, token) = (ReplicaId(offer.from), support.token());
        let is_valid = self.solo.is_none()
            && LeaseMessage::of(offer) == Some(LeaseMessage::Offer { token })
            && admit::is_sound(offer, &self.raw.raft)
            && self.raw.raft.state == StateRole::Follower
            && self.leader() == Some(leader);
        if !is_valid || self.hurries() || !support.has_begun() || support.has_ended() {
            return;
        }
        self.review_ties();
        if !(self.ties.support_of(leader)).is_some_and(|it| Arc::ptr_eq(it, support)) {
            self.drop_ties();
            (self.ties.term, self.ties.leads) = (self.raw.raft.term, false);
            self.ties.all.push(Tie {
                member: leader,
                support: support.clone(),
                is_offered: true,
                is_accepted: true,
                votes: true,
                matched: 0,
            });
        }
        // Bounds the queue if the driver does not call `ready`.
        if self.lease_messages.len() < super::MEMBERS_MAX {
            self.send_lease_message(leader, LeaseMessage::Accept { token });
        }
    }

    pub(super) fn on_tie_accepted(&mut self, from: ReplicaId, token: u64) {
        let is_it = |tie: &&mut Tie| tie.member == from && tie.support.peer_token() == token;
        if let Some(tie) = self.ties.all.iter_mut().find(is_it) {
            tie.is_accepted |= tie.is_offered;
        }
    }

    /// Drops the ties whose support has ended, or that belong to another term or role.
    pub(super) fn review_ties(&mut self) {
        self.review_role();
        let Some(ended) = self.ties.all.iter().find(|tie| tie.support.has_ended()) else {
            return;
        };
        if !self.ties.leads {
            return self.drop_ties();
        }
        let silent_ticks = ended.support.silent_ticks();
        let counts = |tie: &&Tie| tie.votes && tie.is_accepted;
        let was_fortified = self.ties.all.iter().filter(counts).count() >= self.ties.needed;
        self.keep_lease_of_ties();
        self.note_answers_of_ties();
        self.ties.all.retain(|tie| !tie.support.has_ended());
        if was_fortified && !self.ties.is_fortified() {
            // Invariant 13: the pongs to the other members would outlast this leader's lease.
            self.end_standing_grants();
            let raft = &mut self.raw.raft;
            raft.election_elapsed = match self.now < self.ties.excused_until {
                true => 0,
                false => silent_ticks.saturating_sub(UNCOUNTED_SILENT_TICKS),
            };
            let me = raft.id;
            for (&id, progress) in raft.mut_prs().iter_mut() {
                progress.recent_active = id == me;
            }
        }
    }

    /// The cheap part of [`review_ties`](Self::review_ties), for after each message.
    #[inline]
    pub(super) fn review_role(&mut self) {
        let (raft, ties) = (&self.raw.raft, &self.ties);
        let role = match ties.leads {
            true => StateRole::Leader,
            false => StateRole::Follower,
        };
        if !ties.all.is_empty() && (raft.term != ties.term || raft.state != role) {
            self.drop_ties();
        }
    }

    /// Falls back to heartbeats. A follower keeps its promise; a leader loses the lease that came from its ties.
    pub(super) fn drop_ties(&mut self) {
        if self.ties.leads && !self.ties.all.is_empty() {
            self.note_answers_of_ties();
            self.raw.raft.election_elapsed = 0;
        } else if let Some(tie) = self.ties.all.first() {
            self.promise.until = self.promise.until.max(self.ties.promised_until());
            // The election timeout counts from the last contact with the leader.
            let timeout_us = self.timing.election_timeout_us;
            let unheard_us = self.now.plus_us(timeout_us).since_us(self.promise.until);
            let unheard_ticks = (unheard_us / self.timing.tick_us) as usize;
            self.raw.raft.election_elapsed = unheard_ticks.min(tie.support.silent_ticks());
        }
        self.ties.all.clear();
    }

    /// Drops the ties whose support has ended, as seen at `now`. Returns whether the replica needs
    /// ticks.
    pub fn follow_supports(&mut self, now: Monotonic) -> bool {
        self.note_time(now);
        self.review_ties();
        !self.is_quiescent()
    }

    /// Whether ticks have no effect until the replica gets a message or a proposal, or a support
    /// begins or ends.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        if self.solo.is_some() {
            return true;
        }
        let is_calm = !self.is_writing()
            && self.lease_messages.is_empty()
            && self.transfer.is_none()
            && self.sending.is_empty()
            && self.settling.is_empty()
            && self.grants.are_standing();
        let may_rest = |tie: &Tie| tie.holds() || self.is_absent(tie);
        is_calm
            && match self.is_leader() {
                true => {
                    self.ties.is_fortified()
                        && self.ties.all.iter().all(may_rest)
                        && self.applied == self.last_index()
                        && !self.needs_heartbeat(false)
                }
                false => self.ties.is_tied_follower() && !self.holder.needs_renewal(),
            }
    }

    /// A fortified leader's tick. It skips the quorum check, which its supports replace.
    pub(super) fn tick_fortified(&mut self) {
        let beats = !self.ties.has_beaten && self.needs_heartbeat(true);
        self.ties.has_beaten = beats;
        for tie in &mut self.ties.all {
            let progress = self.raw.raft.prs().get(tie.member.get());
            tie.matched = progress.map_or(0, |it| it.matched);
        }
        if beats {
            self.raw.raft.ping();
        }
    }

    /// Whether a member has no tie, or lacks entries or the commit index. With `appends_count`, a member that has
    /// acknowledged an append since the last tick needs no heartbeat.
    fn needs_heartbeat(&self, appends_count: bool) -> bool {
        let raft = &self.raw.raft;
        let (last, committed) = (raft.raft_log.last_index(), raft.raft_log.committed);
        let has_all = |progress: &Progress| {
            progress.matched == last
                && progress.committed_index >= committed
                && progress.state != ProgressState::Snapshot
                && progress.pending_request_snapshot == 0
        };
        let needs_one = |(&id, progress): (&u64, &Progress)| match self.ties.to(ReplicaId(id)) {
            None => id != raft.id,
            Some(tie) if !tie.holds() => !self.is_absent(tie),
            Some(tie) => !(has_all(progress) || appends_count && progress.matched > tie.matched),
        };
        !raft.read_only.read_index_queue.is_empty() || raft.prs().iter().any(needs_one)
    }

    /// Whether neither a member nor its worker responds. The support begins when the worker is back.
    fn is_absent(&self, tie: &Tie) -> bool {
        !tie.support.has_begun() && !tie.support.has_ended() && !self.answers(tie.member)
    }

    fn may_fortify(&self) -> bool {
        self.is_leader()
            && self.solo.is_none()
            && self.has_applied_own_term()
            && self.transfer.is_none()
            && !self.is_changing()
            && !self.raw.raft.store().membership().is_joint()
            && self.lease_messages.len() < super::MEMBERS_MAX
    }

    /// Keeps the lease from the promises made so far, which remain valid after their support ends.
    fn keep_lease_of_ties(&mut self) {
        let term = self.raw.raft.term;
        if let Some(until) = self.ties.lease_end(term) {
            self.lease.extend(term, until);
        }
    }

    fn note_answers_of_ties(&mut self) {
        let ties = &self.ties;
        for tie in (ties.all.iter()).filter(|it| it.is_accepted && ties.term == self.raw.raft.term)
        {
            (self.heard).note(ties.term, tie.member, tie.support.answered_at.get());
        }
    }
}
