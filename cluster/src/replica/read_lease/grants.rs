//! The leader's side of read leases.
//!
//! `raft` sees a follower's acknowledgement of an entry only once every lease holder has
//! acknowledged it too. To `raft` that is a delayed message, so none of its own rules change.

use std::sync::Arc;

use super::LeaseMessage;
use crate::replica::support::Support;
use crate::replica::{Message, MessageType, Replica};
use crate::types::{Index, Monotonic, ReplicaId};

/// A holder is slow if it delays commits by this much on average ...
const DELAY_US_MEAN_MAX: u64 = 20_000;
/// ... over about this many acknowledgements.
const DELAYS_AVERAGED: u64 = 8;
/// It is also slow if it keeps one commit waiting for this long.
const DELAY_US_MAX: u64 = 150_000;
/// A slow holder gets no new lease for this long.
const BAN_US: u64 = 5_000_000;

#[derive(Debug)]
struct Grant {
    holder: ReplicaId,
    term: u64,
    /// The latest request that was granted.
    asked: Monotonic,
    until: Monotonic,
    base: Index,
    /// The holder has the entries after `base` up to here.
    acknowledged: u64,
    /// The last commit index sent to the holder.
    announced: u64,
    /// An entry that waits for this holder, and since when.
    delays: Option<(u64, Monotonic)>,
    delay_us_mean: u64,
    is_revoked: bool,
    /// The support that renews it. It cannot expire before that has ended.
    standing: Option<Arc<Support>>,
}

impl Grant {
    fn is_standing(&self) -> bool {
        self.standing.as_ref().is_some_and(|it| !it.has_ended())
    }

    fn end_standing(&self) {
        self.standing.iter().for_each(|support| support.end());
    }

    fn is_slow(&self, now: Monotonic) -> bool {
        let is_late = |(_, since)| now.since_us(since) > DELAY_US_MAX;
        self.delay_us_mean > DELAY_US_MEAN_MAX || self.delays.is_some_and(is_late)
    }

    fn note_acknowledgement(&mut self, index: u64, now: Monotonic) {
        if index <= self.acknowledged {
            return;
        }
        self.acknowledged = index;
        if self.delays.is_none_or(|(awaited, _)| awaited <= index) {
            let delay_us = self.delays.take().map_or(0, |it| now.since_us(it.1));
            let rest_us = self.delay_us_mean * (DELAYS_AVERAGED - 1);
            self.delay_us_mean = (rest_us + delay_us) / DELAYS_AVERAGED;
        }
    }
}

/// An acknowledgement that `raft` has not seen in full.
#[derive(Debug)]
struct Withheld {
    from: u64,
    term: u64,
    index: u64,
}

/// Each list has at most one element per member.
#[derive(Debug, Default)]
pub(in crate::replica) struct Grants {
    /// Grants are kept after stepping down, because this replica may be elected again.
    grants: Vec<Grant>,
    withheld: Vec<Withheld>,
    banned_until: Vec<(ReplicaId, Monotonic)>,
}

impl Grants {
    /// Whether no follower can hold a lease from this replica.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.grants.is_empty()
    }

    /// Whether no grant or ban needs a tick.
    pub fn are_standing(&self) -> bool {
        let is_calm = |grant: &Grant| grant.is_standing() && grant.delays.is_none();
        self.banned_until.is_empty() && self.grants.iter().all(is_calm)
    }

    /// The end of the last renewal of a standing lease. The leader supports no candidate until then.
    pub fn standing_until(&self) -> Monotonic {
        let supports = self.grants.iter().filter_map(|it| it.standing.as_ref());
        let ends = supports.map(|support| support.granted_until.get());
        ends.max().unwrap_or_default()
    }

    /// Copies the last renewal of each ended support into its grant. Returns the latest deadline among those grants.
    fn settle_standing(&mut self) -> Monotonic {
        let mut latest = Monotonic::ZERO;
        for grant in &mut self.grants {
            if let Some(support) = grant.standing.take_if(|it| it.has_ended()) {
                grant.until = grant.until.max(support.granted_until.get());
                latest = latest.max(grant.until);
            }
        }
        latest
    }

    /// The last index that may be committed in `term`.
    pub fn commit_limit(&self, term: u64) -> u64 {
        let limit = |it: &Grant| if it.term == term { it.acknowledged } else { 0 };
        self.grants.iter().map(limit).min().unwrap_or(u64::MAX)
    }
}

impl Replica {
    /// Whether commits wait for this follower, because it holds a read lease.
    #[inline]
    #[must_use]
    pub fn has_granted_read_lease(&self, to: ReplicaId) -> bool {
        self.grants.grants.iter().any(|grant| grant.holder == to)
    }

    /// Forgets all granted read leases. A deliberate bug for the simulator.
    #[cfg(any(test, feature = "testing"))]
    pub fn forget_read_leases(&mut self) {
        if !self.is_writing() {
            self.end_grants(|_| true);
        }
    }

    pub(super) fn on_lease_request(&mut self, holder: ReplicaId, asked: Monotonic) {
        let (now, term, base) = (self.now, self.raw.raft.term, self.last_index());
        // Invariant 13: it ends with the leader's own lease, so before another leader is elected.
        let until = self.lease_end().filter(|_| self.can_read(now));
        let Some(until) = until.filter(|_| !self.is_changing()) else {
            return;
        };
        if self.grants.banned_until.iter().any(|it| it.0 == holder) {
            return;
        }
        if !self.has_granted_read_lease(holder) && self.has_caught_up(holder) {
            self.grants.grants.push(Grant {
                holder,
                term,
                asked,
                until,
                base,
                acknowledged: base.get(),
                announced: 0,
                delays: None,
                delay_us_mean: 0,
                is_revoked: false,
                standing: None,
            });
        }
        self.promise.until = self.promise.until.max(self.grants.settle_standing());
        let is_renewable = |it: &&mut Grant| it.holder == holder && it.term == term;
        let grant = self.grants.grants.iter_mut().find(is_renewable);
        let Some(grant) = grant.filter(|it| !it.is_revoked) else {
            return;
        };
        (grant.asked, grant.until) = (grant.asked.max(asked), grant.until.max(until));
        // This replica is part of the quorum behind its lease, even if it steps down.
        self.promise.until = self.promise.until.max(until);
        let granted = LeaseMessage::Grant {
            asked,
            base: grant.base,
            length_us: until.since_us(now),
            clock_ms: 0,
        };
        // Invariant 13: the renewals so far must end within this lease too.
        let (ties, support) = (&self.ties, self.ties.support_of(holder));
        let is_covered = |it: &&Arc<Support>| Some(it.granted_until.get()) <= ties.lease_end(term);
        let support = support.filter(|_| ties.is_fortified()).filter(is_covered);
        let token = support.map(|support| {
            grant.standing = Some(support.clone());
            support.peer_token()
        });
        self.send_lease_message(holder, granted);
        if let Some(token) = token {
            let standing = LeaseMessage::Standing {
                asked,
                token,
                clock_ms: 0,
                steady_ms: 0,
            };
            self.send_lease_message(holder, standing);
        }
    }

    /// Stops renewing the standing read leases. Call it when the offset between the group's time and the steady clock
    /// differs from the one that the holders were given.
    pub fn end_standing_grants(&mut self) {
        self.grants.grants.iter().for_each(Grant::end_standing);
    }

    pub(super) fn on_lease_release(&mut self, holder: ReplicaId, asked: Monotonic) {
        // A release says nothing about a later request.
        self.end_grants(|grant| grant.holder == holder && grant.asked == asked);
    }

    /// Passes on as much of an acknowledgement as all lease holders have reached.
    pub(in crate::replica) fn step_acknowledgement(&mut self, mut message: Message) {
        let (now, term, grants) = (self.now, self.raw.raft.term, &mut self.grants);
        let (from, index) = (message.from, message.index);
        let is_sender = |it: &&mut Grant| it.holder.get() == from && it.term == term;
        if let Some(grant) = grants.grants.iter_mut().find(is_sender) {
            grant.note_acknowledgement(index, now);
        }
        message.index = index.min(grants.commit_limit(term));
        let is_member = self.raw.raft.prs().get(from).is_some();
        if message.index < index && is_member {
            let is_kept = |it: &Withheld| it.term == term && (it.from != from || it.index > index);
            grants.withheld.retain(is_kept);
            if grants.withheld.iter().all(|it| it.from != from) {
                grants.withheld.push(Withheld { from, term, index });
            }
            for grant in (grants.grants.iter_mut()).filter(|it| it.acknowledged < index) {
                grant.delays.get_or_insert((index, now));
            }
        }
        let _ = self.raw.step(message);
        self.step_withheld();
    }

    fn step_withheld(&mut self) {
        let (term, raw) = (self.raw.raft.term, &mut self.raw);
        let limit = self.grants.commit_limit(term);
        self.grants.withheld.retain(|withheld| {
            let progress = raw.raft.prs().get(withheld.from);
            let Some(matched) = progress
                .filter(|_| withheld.term == term)
                .map(|it| it.matched)
            else {
                return false;
            };
            let index = withheld.index.min(limit);
            if index > matched {
                let _ = raw.step(Message {
                    msg_type: MessageType::MsgAppendResponse,
                    from: withheld.from,
                    to: raw.raft.id,
                    term,
                    index,
                    ..Message::default()
                });
            }
            index < withheld.index
        });
    }

    /// Ends expired leases, and revokes those of slow holders.
    pub(in crate::replica) fn tick_grants(&mut self) {
        let (now, grants) = (self.now, &mut self.grants);
        grants.banned_until.retain(|it| now < it.1);
        if grants.is_empty() {
            return;
        }
        for grant in &mut grants.grants {
            if !grant.is_revoked && grant.is_slow(now) {
                grant.is_revoked = true;
                grant.end_standing();
                (grants.banned_until).push((grant.holder, now.plus_us(BAN_US)));
            }
        }
        self.promise.until = self.promise.until.max(grants.settle_standing());
        self.end_grants(|grant| grant.standing.is_none() && grant.until <= now);
        self.send_revocations();
    }

    /// Asks all holders to return their leases. A leadership transfer waits for that.
    pub(in crate::replica) fn revoke_grants(&mut self) {
        for grant in &mut self.grants.grants {
            grant.is_revoked = true;
        }
        self.send_revocations();
    }

    fn send_revocations(&mut self) {
        for at in 0..self.grants.grants.len() {
            let grant = &self.grants.grants[at];
            if grant.is_revoked && grant.term == self.raw.raft.term {
                let asked = grant.asked;
                self.send_lease_message(grant.holder, LeaseMessage::Revoke { asked });
            }
        }
    }

    /// Called when a membership change is applied. Every holder has that entry, and gave up its lease on receiving it.
    pub(in crate::replica) fn end_all_grants(&mut self) {
        self.end_grants(|_| true);
    }

    /// Removes grants that their holders no longer use, and resumes what has waited for them.
    fn end_grants(&mut self, has_ended: impl Fn(&Grant) -> bool) {
        let before = self.grants.grants.len();
        self.grants.grants.retain(|grant| !has_ended(grant));
        if self.grants.grants.len() == before {
            return;
        }
        self.step_withheld();
        let raft = &mut self.raw.raft;
        let last = raft.raft_log.last_index();
        let has_all = |to: &u64| raft.prs().get(*to).is_some_and(|it| it.matched == last);
        let transferee = raft.lead_transferee.filter(has_all);
        if let Some(to) = transferee.filter(|_| self.grants.is_empty()) {
            raft.send_timeout_now(to);
        }
    }

    /// Sends a new commit index to the holders. Otherwise they would treat the keys of committed entries as pending
    /// until the next append or heartbeat.
    pub(in crate::replica) fn announce_commit_to_holders(&mut self) {
        for at in 0..self.grants.grants.len() {
            let (raft, grant) = (&self.raw.raft, &mut self.grants.grants[at]);
            let (to, commit) = (grant.holder, raft.raft_log.committed);
            let progress = raft.prs().get(to.get()).filter(|_| grant.term == raft.term);
            let commit = progress.map_or(0, |it| it.matched.min(commit));
            if commit <= grant.announced {
                continue;
            }
            grant.announced = commit;
            let carries_it = |it: &Message| it.to == to.get() && it.commit >= commit;
            if !raft.msgs.iter().any(carries_it) {
                self.send_lease_message(to, LeaseMessage::Commit(Index(commit)));
            }
        }
    }
}
