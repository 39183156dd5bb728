//! Aborts a transaction without waiting for some of its groups.
//!
//! Before RF.STAGE, nothing prevents that. Afterwards a missing vote may exist, so the coordinator *withdraws* the votes that it has.
//! A group allows that unless it has confirmed its vote to another participant, which might then commit.

use ringfort_cluster::GroupId;
use ringfort_commands::steps::{resolve_args, Query};

use super::{Coordinator, CoordinatorAction, Participant, Protocol, Stage, Step};
use crate::os::reached;

impl Coordinator {
    /// Whether [`Coordinator::leave_out`] could have an effect.
    pub(in crate::txn) fn may_stall(&self) -> bool {
        self.is_impatient
            && self.protocol == Protocol::Parallel
            && matches!(
                self.stage,
                Stage::Reserving | Stage::Locking | Stage::Staging
            )
            && !self.has_stalled
    }

    /// The participants that have yet to answer an RF.LOCK, by index.
    pub(in crate::txn) fn awaited_locks(&self) -> Vec<(u16, GroupId)> {
        let awaited = (0..)
            .zip(&self.participants)
            .filter(|it| it.1.is_awaited && !it.1.is_prepared);
        awaited.map(|(at, it)| (at, it.group)).collect()
    }

    /// Tries to abort if it waits for one of these groups, which then counts as failed.
    pub(in crate::txn) fn leave_out(&mut self, is_stalled: impl Fn(GroupId) -> bool) -> Vec<Step> {
        let is_late = |it: &Participant| it.is_awaited && is_stalled(it.group);
        let has_voted = |it: &Participant| !it.is_awaited && !it.replies.is_empty();
        let is_open = self.stage == Stage::Staging && self.failure.is_none();
        let all = &mut self.participants;
        if !all.iter().any(is_late) || is_open && !all.iter().any(has_voted) {
            return Vec::new();
        }
        all.iter_mut().for_each(|it| it.has_failed |= is_late(it));
        self.has_stalled = true;
        if !is_open {
            reached("stalled batches aborted", 1);
            self.failure.get_or_insert(CoordinatorAction::Retry);
            return self.abort();
        }
        reached("votes withdrawn", 1);
        let withdraw = |(at, it): (usize, &mut Participant)| {
            (it.is_awaited, it.queries, it.replies) = (true, 1, Vec::new());
            (at, resolve_args(self.id, Query::Withdraw))
        };
        let voters = all.iter_mut().enumerate().filter(|it| has_voted(it.1));
        voters.map(withdraw).collect()
    }
}
