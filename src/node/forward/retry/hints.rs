//! Chooses the node for a group's commands. Without a local replica, that follows the hints in the
//! refusals of other nodes.

use ringfort_cluster::{timers, GroupId, NodeId};

use super::{ForwardView, Forwarding, Sent};

/// Limits how often a group follows leader hints: two nodes can name each other for a while.
const REDIRECTS_PER_TICK: u32 = 3;
/// The workers of a node may refuse commands slightly out of order. This many ticks after a
/// refusal, the earlier commands count as accepted.
const REFUSAL_TICKS: u64 = 2;
/// For this long a leader that was replaced while it was silent is the last guess. If it stays
/// silent, its link is down by then.
const AVOIDED_TICKS: u64 = 60;

/// The presumed leader of a group that has no local replica.
#[derive(Default)]
pub(super) struct Hint {
    /// The last node that refused one of its commands.
    pub refused_by: Option<NodeId>,
    /// The number of that command, and the tick of its refusal.
    refused: (u64, u64),
    /// The node that it named, or the one tried since. All commands go there until it refuses one,
    /// which keeps them in order.
    pub leader: Option<NodeId>,
    /// The tick since which the held commands have waited for another refusal.
    awaits_refusal_since: Option<u64>,
    /// The tick of the last retry, and the number of retries in that tick.
    retries: (u64, u32),
}

impl Forwarding {
    pub(crate) fn is_usable(&self, node: NodeId, view: &impl ForwardView) -> bool {
        view.has_link(node) && !self.handshake.has_left(node) && self.can_reply.contains(&node)
    }

    /// The reachable node that should get the group's commands.
    pub(crate) fn next_node(&self, group: GroupId, view: &impl ForwardView) -> Option<NodeId> {
        let is_usable = |node: &NodeId| self.is_usable(*node, view);
        let Some(replicas) = view.remote_replicas(group) else {
            return view.leader(group).filter(is_usable);
        };
        let hint = self.hints.get(&group);
        let hinted = hint.and_then(|hint| hint.leader).filter(is_usable);
        hinted.or_else(|| {
            // Any replica can name the leader. Try the one that has just refused last.
            let refused_by = hint.and_then(|hint| hint.refused_by);
            let refused_at = replicas.iter().position(|it| Some(it.1) == refused_by);
            let (last, first) = replicas.split_at(refused_at.map_or(0, |at| at + 1));
            let usable = first.iter().chain(last).map(|it| it.1).filter(is_usable);
            let ticks = self.ticks;
            usable.min_by_key(|node| self.avoided.get(node).is_some_and(|until| ticks < *until))
        })
    }

    /// The node that has last been known to lead the group, whether or not it is reachable.
    pub(super) fn last_leader(&self, group: GroupId, view: &impl ForwardView) -> Option<NodeId> {
        match view.remote_replicas(group) {
            None => view.leader(group),
            Some([(_, only)]) => Some(*only),
            Some(_) => self.hints.get(&group)?.leader,
        }
    }

    /// Another replica has named `leader`, while the node that has the group's commands is silent.
    pub(super) fn replace_silent_leader(&mut self, group: GroupId, leader: NodeId) {
        let silent = self.hints.entry(group).or_default().leader.replace(leader);
        if let Some(silent) = silent.filter(|it| *it != leader) {
            let ticks = self.ticks;
            self.avoided.retain(|_, until| ticks < *until);
            self.avoided.insert(silent, ticks + AVOIDED_TICKS);
        }
    }

    /// A node refused a command because it does not lead the group. `leader` is its hint.
    pub(in crate::forward) fn on_not_leader(
        &mut self,
        request: u64,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        let group = view.group_of_request(request);
        if let Some(to) = self.take_settling(group, request) {
            return self.on_settling_refused(group, to, leader, view);
        }
        if self.on_probed(group, request, leader, view) {
            return;
        }
        let Some(Sent {
            mut held, to, at, ..
        }) = self.take_sent(request)
        else {
            return;
        };
        held.renew_wait(at, leader, view);
        let hint = self.hints.entry(group).or_default();
        (hint.refused_by, hint.awaits_refusal_since) = (Some(to), None);
        hint.refused = (held.number, self.ticks);
        hint.leader = leader.filter(|leader| *leader != to);
        // With a local replica, `on_leader_change` triggers the retry instead of the hint.
        self.needs_retry |= hint.leader.is_some() && view.remote_replicas(group).is_some();
        *self.refusals.entry(group).or_default() += 1;
        // Hold the group even if this command was unblocked: more refusals are in flight.
        self.held.entry(group).or_default();
        self.hold_again(held);
    }

    /// Counts a retry of a group without a local replica. False if it exceeds this tick's limit.
    pub(super) fn count_redirect(&mut self, group: GroupId, view: &impl ForwardView) -> bool {
        view.remote_replicas(group).is_none() || self.count_retry(group)
    }

    pub(super) fn count_retry(&mut self, group: GroupId) -> bool {
        let tick = self.ticks;
        let retries = &mut self.hints.entry(group).or_default().retries;
        *retries = (tick, if retries.0 == tick { retries.1 + 1 } else { 1 });
        retries.1 <= REDIRECTS_PER_TICK
    }

    /// Whether the group's held commands have to wait for refusals.
    ///
    /// These need not come. A leader that closes for a moment returns the commands that wait for locks, but goes on with
    /// a delegated transaction. That may in turn need one of the held commands, so the wait ends with a settlement.
    pub(super) fn awaits_refusals(&mut self, group: GroupId, view: &impl ForwardView) -> bool {
        let (is_expected, ticks) = (self.expects_refusals(group, view), self.ticks);
        let Some(hint) = self.hints.get_mut(&group) else {
            return is_expected;
        };
        let since = &mut hint.awaits_refusal_since;
        *since = is_expected.then(|| since.unwrap_or(ticks));
        if since
            .take_if(|it| ticks >= *it + timers::ticks(timers::REFUSALS_OVER))
            .is_some()
        {
            self.doubt(group, view);
        }
        is_expected
    }

    /// Whether in-flight commands of the group are going to be refused, and so must be retried
    /// first. That holds for all that were sent before the last refusal arrived. Without a local
    /// replica to report leader changes, it also holds for those not sent to the next node.
    /// Blocking commands do not count: the leader may have accepted them, and never reply.
    fn expects_refusals(&self, group: GroupId, view: &impl ForwardView) -> bool {
        let refusals = self.refusals.get(&group).copied().unwrap_or(0);
        let next = view.remote_replicas(group);
        let next = next.map(|_| self.next_node(group, view));
        self.sent.values().any(|sent| {
            sent.held.group() == group
                && !sent.held.command.command.may_wait
                && (sent.round <= refusals || next.is_some_and(|next| next != Some(sent.to)))
                && !(self.is_accepted(sent) && self.next_node(group, view) == Some(sent.to))
        })
    }

    /// Whether its node has refused a later command, but not this one. It may wait there for a
    /// lock, whose transaction in turn needs one of the held commands.
    pub(super) fn is_accepted(&self, sent: &Sent) -> bool {
        self.hints.get(&sent.held.group()).is_some_and(|hint| {
            let (number, tick) = hint.refused;
            hint.refused_by == Some(sent.to)
                && !sent.held.command.command.may_wait
                && sent.held.number < number
                && self.ticks >= tick + REFUSAL_TICKS
        })
    }
}
