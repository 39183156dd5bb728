//! Keeps the commands of one connection in order (docs/design/order.md). Does no I/O.
//!
//! All commands that a connection has in flight share one [`Lane`], which keeps their order. Any other command is deferred, and so
//! are all after it. Once the earlier ones have their replies, `txn/pipeline.rs` sends the deferred ones together, as a *run*.

mod queue;

use ringfort_cluster::GroupId;

use crate::request::target::Seq;
pub use queue::{Deferred, DeferredKind, Queue, Retry};

/// A large reply affects this many later commands.
const LARGE_REPLY_REMEMBERED: u64 = 1024;

/// A connection's progress. Its replies are numbered in request order.
#[derive(Clone, Copy)]
pub struct Replies {
    /// The number of the first missing reply; `u64::MAX` if none is missing.
    pub answered: u64,
    /// The number that the next command gets.
    pub next: Seq,
}

impl Replies {
    #[inline(always)]
    fn are_missing(self) -> bool {
        self.answered != u64::MAX
    }
}

/// The way that a connection's unanswered commands have taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lane {
    /// One that no command on keys may join.
    #[default]
    Node,
    /// To one group, whose leader runs them in order. During a division, this is the group that will have their keys.
    Group(GroupId),
    /// To the nodes with subscribers, over links that keep their order.
    Messages,
    /// One that keeps no order, such as a transaction.
    Alone,
}

/// One connection's state.
#[derive(Default)]
pub struct Sequencer {
    /// The next command must wait for the reply of the last one.
    pub holds_next: bool,
    /// It means nothing while no reply is missing.
    pub lane: Lane,
    /// Never empty.
    pub queue: Option<Box<Queue>>,
    /// The connection is closed in place of an UNKNOWN reply, as if the server had crashed. Its deferred commands never run.
    pub is_abandoned: bool,
    /// Its commands may publish while it has received fewer bytes than this (`notify/behind_commits.rs`).
    pub caught_up_below: u64,
    /// Replies before this number are expected to be large, because an earlier one was.
    large_until: u64,
    /// The number after that of the last forwarded write or anchored read.
    anchorable: Option<u64>,
}

impl Sequencer {
    /// Whether even a command that uses no data has to wait.
    #[inline]
    pub fn is_constrained(&self, at: Replies) -> bool {
        self.queue.is_some() || self.lane == Lane::Alone && at.are_missing()
    }

    /// Whether the next command may be sent on `lane` now. `may_open`: it does not prefer to wait for the commands after it.
    #[inline(always)]
    pub fn enter(&mut self, at: Replies, lane: Lane, may_open: bool) -> bool {
        if at.are_missing() {
            let is_same = self.lane == lane || planted!(LanesOvertake);
            return is_same && lane != Lane::Alone && self.queue.is_none();
        }
        self.lane = lane;
        may_open
    }

    /// Whether it has commands that are going to be released.
    pub fn has_deferred(&self) -> bool {
        self.queue.is_some() && !self.is_abandoned
    }

    /// Whether its next run may start.
    pub fn has_due(&self, at: Replies) -> bool {
        let queue = self.queue.as_ref().filter(|_| !self.is_abandoned);
        queue.is_some_and(|it| it.is_due(at.answered))
    }

    /// Groups are about to be divided or joined, so two commands for one of them may end up in different ones.
    pub fn forget_lanes(&mut self) {
        if matches!(self.lane, Lane::Group(_)) {
            self.lane = Lane::Alone;
        }
        self.queue.iter_mut().for_each(|it| it.forget_groups());
    }

    pub fn note_large_reply(&mut self, at: Replies) {
        self.large_until = at.next.0 + LARGE_REPLY_REMEMBERED;
    }

    pub fn expects_large_reply(&self, seq: Seq) -> bool {
        seq.0 < self.large_until
    }

    /// Whether the read `seq` directly follows an unanswered command that is [in the only group's log](Sequencer::note_logged).
    /// A read that was sent to the leader may be repeated, so no anchor may follow it directly.
    pub fn may_anchor(&self, at: Replies, seq: Seq) -> bool {
        self.anchorable == Some(seq.0) && at.answered < seq.0
    }

    /// Records a forwarded write or an anchored read.
    pub fn note_logged(&mut self, seq: Seq) {
        self.anchorable = Some(seq.0 + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_joins_only_the_lane_of_the_unanswered_ones() {
        let at = |answered| Replies {
            answered,
            next: Seq(1),
        };
        let (idle, waiting) = (at(u64::MAX), at(0));
        let [one, other] = [1, 2].map(|it| Lane::Group(GroupId(it)));
        let mut sequencer = Sequencer::default();
        assert!(!sequencer.enter(idle, one, false) && sequencer.enter(idle, one, true));
        assert!(sequencer.enter(waiting, one, false) && !sequencer.is_constrained(waiting));
        for lane in [other, Lane::Messages, Lane::Alone] {
            assert!(!sequencer.enter(waiting, lane, true), "{lane:?}");
        }
        sequencer.forget_lanes();
        assert!(!sequencer.enter(waiting, one, true) && sequencer.is_constrained(waiting));
        assert!(!sequencer.enter(waiting, Lane::Alone, true));
        assert!(sequencer.enter(idle, other, true));
    }
}
