//! Holds commands while a script occupies their leader's node, and answers them BUSY after `busy-reply-threshold`. A write that has
//! already been sent will be applied after the script, so it has to wait.

use ringfort_cluster::{GroupId, NodeId};
use ringfort_commands::internal::sessions::is_loggable_read;
use ringfort_commands::scripting::busy::SCRIPT_RUNS;
use ringfort_commands::Flags;

use super::{ForwardView, Forwarding, Held, Sent};
use crate::state::execution::Occupancy;

impl Forwarding {
    /// Where a command of the group can be sent now.
    #[inline]
    pub(super) fn next_free_node(&self, group: GroupId, view: &impl ForwardView) -> Option<NodeId> {
        self.next_node(group, view)
            .filter(|it| view.occupancy(*it) == Occupancy::Free)
    }

    /// Fails the clients' commands that wait for an overdue script, and can never take effect.
    pub(in crate::forward) fn refuse_for_scripts(&mut self, view: &impl ForwardView) {
        let is_overdue = |node| view.occupancy(node) == Occupancy::Overdue;
        let reads = self
            .sent
            .iter()
            .filter(|(_, it)| is_overdue(it.to) && it.is_plain_read());
        let mut reads = Vec::from_iter(reads.map(|it| *it.0));
        reads.sort_unstable();
        let mut refused: Vec<Held> = reads
            .into_iter()
            .filter_map(|it| Some(self.take_sent(it)?.held))
            .collect();
        for group in Vec::from_iter(self.held.keys().copied()) {
            // The links to its node time out during a long script.
            let node = (self.next_node(group, view)).or_else(|| self.last_leader(group, view));
            if node.is_some_and(is_overdue) {
                let queue = self.held.remove(&group).into_iter().flatten();
                let (of_clients, others): (Vec<_>, _) =
                    queue.partition(|it| it.connection().is_some());
                self.held.insert(group, others.into());
                refused.extend(of_clients);
            }
        }
        refused.iter().for_each(|it| self.fail(it, SCRIPT_RUNS));
    }
}

impl Sent {
    /// Whether it is a client's read that has no logged copy, and cannot be the script itself.
    fn is_plain_read(&self) -> bool {
        let command = self.held.command.command;
        self.record.is_none()
            && self.held.connection().is_some()
            && is_loggable_read(command)
            && !command.may_wait
            && !command.command.is_scripting()
            && !command.command.flags.has(Flags::INTERNAL)
    }
}
