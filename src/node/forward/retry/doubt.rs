//! Finds out what became of in-flight commands whose replies may never come.
//!
//! A group is *in doubt* when its leader changes or a link breaks while it has commands in flight.
//! Its new commands are then held, and the current leader is asked to *settle* the session. That is a
//! log entry after which no earlier command of the session can be applied, and which returns the
//! recorded replies. The commands that have none were not applied, and are sent again in order.

use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, Monotonic, NodeId};
use ringfort_commands::internal::sessions::{read_settlement, settle_args};
use ringfort_store::WriteOutcome;

use super::{ForwardAction, ForwardView, Forwarding, Sent, PROBE};

/// Even with a shorter `unavailable-wait-ms`, a transfer of leadership must not fail commands.
const DOUBT_US_MIN: u64 = 200_000;
/// A group without a local replica is probed on every tick once its leader has been silent for so
/// many. Its replicas take longer to elect another one.
const SILENT_TICKS: u64 = 6;
/// The interval of probes while only blocking commands are in flight.
const BLOCKED_PROBE_TICKS: u64 = 10;

/// A group in doubt.
pub(super) struct Doubt {
    /// The time and the tick at which its commands are given up.
    until: (Monotonic, u64),
    /// The request that is to settle it, and its node; `None` for this one.
    request: Option<(u64, Option<NodeId>)>,
    /// The sequence numbers that the request asks for.
    wanted: Vec<u64>,
    /// No request is sent before this tick.
    retry_at: u64,
    /// It must be settled even if no write is in flight: one was given up, or has met the fence.
    pub needs_fence: bool,
    /// The submission number of the first write that has met the fence.
    pub first_skipped: Option<u64>,
}

impl Doubt {
    /// The reply to its request will not come, or not soon.
    fn drop_request(&mut self, is_lost: impl FnOnce(Option<NodeId>) -> bool) {
        self.request.take_if(|(_, to)| is_lost(*to));
    }
}

impl Forwarding {
    /// Puts a group in doubt, unless it is. The caller must schedule a turn.
    pub(super) fn doubt(&mut self, group: GroupId, view: &impl ForwardView) -> &mut Doubt {
        let until = self.deadline(view.wait_us().max(DOUBT_US_MIN), view);
        self.needs_retry = true;
        self.held.entry(group).or_default();
        self.doubts.entry(group).or_insert(Doubt {
            until,
            request: None,
            wanted: Vec::new(),
            retry_at: 0,
            needs_fence: false,
            first_skipped: None,
        })
    }

    /// Whether commands of the group are in flight to a node other than `leader`.
    fn has_sent_elsewhere(&self, group: GroupId, leader: Option<NodeId>) -> bool {
        let mut sent = self.sent.values();
        sent.any(|sent| sent.held.group() == group && Some(sent.to) != leader)
    }

    /// `leader` is the group's new leader, as far as is known.
    pub(super) fn doubt_previous_leader(
        &mut self,
        group: GroupId,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        if self.has_sent_elsewhere(group, leader) || self.doubts.contains_key(&group) {
            for sent in self.sent.values_mut().filter(|it| it.held.group() == group) {
                sent.held.renew_wait(sent.at, leader, view);
            }
            let until = self.deadline(view.wait_us().max(DOUBT_US_MIN), view);
            let doubt = self.doubt(group, view);
            doubt.drop_request(|to| to != leader || to.is_none());
            // The group has a majority, so it is worth waiting for even if this leader fails too.
            doubt.until = if leader.is_some() { until } else { doubt.until };
        }
    }

    pub(super) fn doubt_node(&mut self, node: NodeId, view: &impl ForwardView) {
        for doubt in self.doubts.values_mut() {
            doubt.drop_request(|to| to == Some(node));
        }
        let sent = self.sent.values().filter(|sent| sent.to == node);
        for group in sent.map(|sent| sent.held.group()).collect::<Vec<_>>() {
            self.doubt(group, view);
        }
    }

    /// Whether a request is a read that has run without an earlier write, which was skipped. Its
    /// reply is then treated as lost, so that it is repeated after that write.
    #[inline]
    pub(super) fn has_missed_a_write(&self, group: GroupId, request: u64) -> bool {
        let skipped = self.doubts.get(&group).and_then(|it| it.first_skipped);
        skipped.is_some_and(|skipped| {
            (self.sent.get(&request))
                .is_some_and(|it| !it.held.is_write() && it.held.number > skipped)
        })
    }

    /// Takes the next step for a group that may be in doubt. Returns whether it still is.
    pub(super) fn resolve_doubt(&mut self, group: GroupId, view: &impl ForwardView) -> bool {
        let Some(doubt) = self.doubts.get(&group) else {
            return false;
        };
        let is_of_group = |sent: &Sent| sent.held.group() == group;
        let records = self.sent.values().filter(|it| is_of_group(it));
        let mut wanted: Vec<u64> = records.filter_map(|it| it.record).collect();
        let needs_fence = (doubt.needs_fence || !wanted.is_empty()) && !view.is_retired(group);
        if !needs_fence || self.is_past(doubt.until, view) || view.is_dead(group) {
            self.give_up(
                |sent, _| is_of_group(sent),
                |_| WriteOutcome::Unknown,
                None,
                view,
            );
            wanted.clear();
        }
        let doubt = self.doubts.get_mut(&group).expect("it was just seen");
        if !needs_fence {
            self.doubts.remove(&group);
            return false;
        }
        doubt.needs_fence |= wanted.is_empty();
        if doubt.request.is_none() && self.ticks >= doubt.retry_at {
            self.settle(group, wanted, view);
        }
        true
    }

    fn settle(&mut self, group: GroupId, wanted: Vec<u64>, view: &impl ForwardView) {
        let to = self.next_node(group, view);
        if !view.leads(group) && (to.is_none() || !self.count_retry(group)) {
            return;
        }
        let to = to.filter(|_| !view.leads(group));
        let request = self.next_request(group, view);
        let mut last = request.id();
        if planted!(LateCopyApplied) {
            last.sequence = 0;
        }
        let (head, args) = (self.own_head(request, view), settle_args(last, &wanted));
        self.actions
            .push_back(ForwardAction::Own { to, head, args });
        if view.remote_replicas(group).is_some() {
            self.hints.entry(group).or_default().leader = to;
        }
        let doubt = self.doubts.get_mut(&group).expect("it is in doubt");
        (doubt.request, doubt.wanted) = (Some((request.request, to)), wanted);
    }

    /// Takes the request that is to settle a group, if it is this one. Returns its node.
    pub(super) fn take_settling(&mut self, group: GroupId, request: u64) -> Option<Option<NodeId>> {
        let doubt = self.doubts.get_mut(&group)?;
        Some(doubt.request.take_if(|it| it.0 == request)?.1)
    }

    /// The request that [`Forwarding::take_settling`] has taken was refused by `to`.
    pub(super) fn on_settling_refused(
        &mut self,
        group: GroupId,
        to: Option<NodeId>,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        // A node that names itself has just been elected, and will soon accept commands.
        let hint = self.hints.entry(group).or_default();
        (hint.refused_by, hint.leader) = (to, leader);
        *self.refusals.entry(group).or_default() += 1;
        self.needs_retry |=
            leader.is_some() && (leader == to || view.remote_replicas(group).is_some());
    }

    /// Handles the reply to the request that [`Forwarding::take_settling`] has taken.
    pub(super) fn on_settled(
        &mut self,
        group: GroupId,
        leader: Option<NodeId>,
        reply: &[u8],
        view: &impl ForwardView,
    ) {
        let mut doubt = self.doubts.remove(&group).expect("it had a request");
        self.needs_retry = true;
        let Some((fence, outcomes)) = read_settlement(reply) else {
            // A leader with a full disk still serves reads, so the fence alone must not hold them.
            doubt.needs_fence &= !reply.starts_with(b"-MISCONF");
            doubt.retry_at = self.ticks + 1;
            self.doubts.insert(group, doubt);
            return;
        };
        let session = self.group_session(group);
        session.sequence = session.sequence.max(fence);
        let outcomes: BTreeMap<u64, WriteOutcome> =
            doubt.wanted.into_iter().zip(outcomes).collect();
        let outcome_of = |sequence| match outcomes.get(&sequence) {
            Some(WriteOutcome::Applied(_)) if planted!(UnknownRepeated) => WriteOutcome::NotApplied,
            outcome => outcome.copied().unwrap_or(WriteOutcome::Unknown),
        };
        self.give_up(
            |sent, _| sent.held.group() == group,
            outcome_of,
            leader,
            view,
        );
        // The group has a leader, so none of its commands has waited in vain.
        for held in self.held.entry(group).or_default() {
            held.until = None;
        }
    }

    /// Asks other replicas who leads the groups that have no local replica and a silent leader. A
    /// paused or unreachable node keeps its links for longer than an election takes.
    pub(super) fn probe_silent_leaders(&mut self, view: &impl ForwardView) {
        let ticks = self.ticks;
        let is_silent = |sent: &&Sent| {
            ticks >= sent.tick + SILENT_TICKS
                && (!sent.held.may_block() || ticks.is_multiple_of(BLOCKED_PROBE_TICKS))
        };
        let silent = self.sent.values().filter(is_silent);
        let mut silent: BTreeMap<GroupId, NodeId> =
            silent.map(|it| (it.held.group(), it.to)).collect();
        for (&group, doubt) in &self.doubts {
            match doubt.request {
                Some((_, Some(to))) => silent.insert(group, to),
                _ => silent.remove(&group),
            };
        }
        for (group, silent) in silent {
            if view.is_dead(group) {
                self.doubt(group, view);
            }
            let replicas = view.remote_replicas(group).unwrap_or_default().iter();
            let others = replicas.filter(|it| it.1 != silent && self.is_usable(it.1, view));
            let request = self.request_of(group, PROBE).request;
            let probes: Vec<_> = others
                .map(|it| ForwardAction::Probe(it.1, request))
                .collect();
            self.actions.extend(probes);
        }
    }

    /// Handles a refusal if it answers a probe, and returns whether it does.
    pub(super) fn on_probed(
        &mut self,
        group: GroupId,
        request: u64,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) -> bool {
        let is_probe = request == self.request_of(group, PROBE).request;
        let leader = leader.filter(|it| self.is_usable(*it, view));
        if is_probe && leader.is_some() && view.remote_replicas(group).is_some() {
            let is_awaited = |doubt: &Doubt| doubt.request.is_some_and(|it| it.1 == leader);
            let is_new = match self.doubts.get(&group) {
                Some(doubt) => !is_awaited(doubt),
                None => self.has_sent_elsewhere(group, leader),
            };
            if let Some(leader) = leader.filter(|_| is_new) {
                self.replace_silent_leader(group, leader);
                self.doubt(group, view).request = None;
            }
        }
        is_probe
    }
}
