//! Keeps the commands of each group in order while they cannot be sent, and retries them.

use std::collections::VecDeque;

use ringfort_cluster::GroupId;

use super::{ForwardAction, ForwardView, Forwarding, Held, Sent, NO_LEADER};
use crate::membership::topology::REMOVED;
use crate::reply::io::Forwarded;

impl Forwarding {
    /// Holds commands of one group that come before all that are held. Their memory was bounded
    /// where they waited.
    pub(in crate::forward) fn hold_first(
        &mut self,
        commands: Vec<Forwarded>,
        view: &impl ForwardView,
    ) {
        self.needs_retry = true;
        for command in commands.into_iter().rev() {
            self.numbers.start -= 1;
            let held = Held {
                command,
                until: Some(self.deadline(view.wait_us(), view)),
                number: self.numbers.start,
                unblocked: None,
                has_timed_out: false,
                not_before: None,
                is_renewed: false,
            };
            self.held_bytes += held.cost();
            self.held.entry(held.group()).or_default().push_front(held);
        }
    }

    /// Starts a retry pass and returns the groups that have held commands.
    pub(in crate::forward) fn begin_retry(&mut self) -> Vec<GroupId> {
        self.needs_retry = false;
        self.held.keys().copied().collect()
    }

    /// Takes a group's held commands if they may be retried now. The caller must then call
    /// [`Forwarding::retry_first`] until the queue is empty.
    pub(in crate::forward) fn take_queue(
        &mut self,
        group: GroupId,
        view: &impl ForwardView,
    ) -> Option<VecDeque<Held>> {
        if self.resolve_doubt(group, view)
            || view.is_deposed(group)
            || self.families.contains_key(&group)
        {
            self.fail_overdue(group, view);
            return None;
        }
        // A node that keeps earlier commands waiting still takes itself for the leader.
        let is_waiting = |sent: &&Sent| sent.held.group() == group && self.is_accepted(sent);
        if let Some(node) = self.sent.values().find(is_waiting).map(|sent| sent.to) {
            self.hints.entry(group).or_default().leader = Some(node);
        }
        let must_wait = self.awaits_refusals(group, view) || !self.count_redirect(group, view);
        (!must_wait).then(|| self.held.remove(&group)).flatten()
    }

    /// Fails the commands that have waited too long while their queue cannot be retried.
    pub(super) fn fail_overdue(&mut self, group: GroupId, view: &impl ForwardView) {
        let (mut queue, deadline) = (VecDeque::new(), self.deadline(view.wait_us(), view));
        for mut held in self.held.remove(&group).unwrap_or_default() {
            match self.is_past(*held.until.get_or_insert(deadline), view) || view.is_dead(group) {
                true => self.fail(&held, NO_LEADER),
                false => queue.push_back(held),
            }
        }
        self.held.insert(group, queue);
    }

    /// Runs, sends or fails the first command of `queue`. If it has to keep waiting, holds the
    /// whole queue again.
    pub(in crate::forward) fn retry_first(
        &mut self,
        queue: &mut VecDeque<Held>,
        runs_here: bool,
        view: &impl ForwardView,
    ) {
        let Some(mut held) = queue.pop_front() else {
            return;
        };
        let (is_new, deadline) = (held.until.is_none(), self.deadline(view.wait_us(), view));
        if is_new {
            // These waits begin together, so that they do not add up for the commands after them.
            for later in queue.iter_mut() {
                later.until.get_or_insert(deadline);
            }
        }
        let until = *held.until.get_or_insert(deadline);
        let group = held.group();
        if self.is_removed {
            self.fail(&held, REMOVED);
        } else if runs_here {
            self.held_bytes -= held.cost();
            let timed_out = held
                .timed_out()
                .map(|id| ForwardAction::TimedOut(group, id));
            self.actions.push_back(ForwardAction::Run(held.command));
            self.actions.extend(timed_out);
        } else if self.is_past(until, view) || view.is_dead(group) {
            self.fail(&held, NO_LEADER);
        } else if let Some(to) =
            (self.next_free_node(group, view)).filter(|_| self.may_send(&mut held, view))
        {
            self.send(held, to, view);
        } else {
            queue.push_front(held);
            self.put_back(group, std::mem::take(queue));
        }
    }

    /// Holds the rest of a queue again. Commands that were held in the meantime come after it.
    pub(in crate::forward) fn put_back(&mut self, group: GroupId, mut queue: VecDeque<Held>) {
        queue.extend(self.held.remove(&group).into_iter().flatten());
        self.held.insert(group, queue);
    }

    /// Puts a command back into its queue, at its position in submission order.
    pub(super) fn hold_again(&mut self, mut held: Held) {
        if let Some(reason) = held.unblocked {
            return self.answer_unblocked(&held, reason);
        }
        if held.command.command.may_wait {
            // The time for which it was blocked at a leader was no wait for one.
            (held.until, held.not_before) = (None, None);
        }
        let queue = self.held.entry(held.group()).or_default();
        let at = queue.partition_point(|other| other.number < held.number);
        queue.insert(at, held);
    }
}
