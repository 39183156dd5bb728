//! Notices a worker's stalls, and exchanges impairments and link checks with other nodes. Only a
//! node's first worker sends and receives these reports, and only while something is wrong.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::{codec, timers, Monotonic, NodeId};

use super::link_check::{LinkCheck, LinkScore, LINKS_MAX};
use super::{liveness, RaftParts};
use crate::context::Context;
use crate::membership::impairment::{DelayBudget, Impairment, Impairments};

/// A longer gap between two ticks is a stall.
const STALL_US_MIN: u64 = 250_000;
/// One stall counts at most this much, so it takes three to reach the limit.
const STALL_US_MAX: u64 = 700_000;
const STALLS_US_MAX: u64 = 1_500_000;
/// A longer stall is logged: the worker may have lost leaderships.
const LOGGED_STALL_US: u64 = 700_000;
/// A peer without a link is checked after one to two of these intervals.
const UNLINKED_US: u64 = 2_000_000;

/// A message between the first workers of two nodes.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct ConditionReport {
    kind: ReportKind,
    impairment: Option<Impairment>,
    links: Vec<LinkScore>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
enum ReportKind {
    Notice,
    Ping,
    Pong,
    /// The sender reaches this node and the receiver well, and this node finds their link bad.
    BadLinkTo(NodeId),
}

impl ConditionReport {
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes)
            .ok()
            .filter(|it: &Self| it.links.len() <= LINKS_MAX)
    }
}

/// One worker's part.
#[derive(Default)]
pub(super) struct Conditions {
    ticked_at: Option<Monotonic>,
    stalls: DelayBudget,
    links: LinkCheck,
    /// The peers that had no link at the previous check, and the time of that check.
    unlinked: (BTreeSet<NodeId>, Monotonic),
    /// The last report to all nodes, and its time.
    reported: (Option<Impairment>, Monotonic),
    /// As of the last tick: why this node leaves its work to others.
    pub yields_for: Option<Impairment>,
    /// As of the last tick: the other nodes that should not lead, and those that answer late.
    avoided: BTreeMap<NodeId, Impairment>,
    pub unsteady: BTreeSet<NodeId>,
}

impl Conditions {
    /// Whether a peer can be expected to answer promptly.
    #[inline]
    pub fn is_well(&self, node: NodeId) -> bool {
        !self.avoided.contains_key(&node) && !self.unsteady.contains(&node)
    }

    /// Whether a peer's leaders fall silent if they cannot transfer their groups.
    pub fn may_abdicate(&self, node: NodeId) -> bool {
        self.avoided.get(&node) == Some(&Impairment::SlowDisk)
    }

    /// Whether a peer's disk is full or slow while this node keeps up, or their link is known to be bad.
    pub fn delays_commits(&self, node: NodeId) -> bool {
        use Impairment::{BadLink, DiskFull, SlowDisk, Stalls};
        let has_bad_disk = matches!(self.avoided.get(&node), Some(DiskFull | SlowDisk));
        has_bad_disk && !matches!(self.yields_for, Some(DiskFull | SlowDisk | Stalls))
            || self.yields_for == Some(BadLink) && self.unsteady.contains(&node)
    }

    /// Whether a peer would make a better leader than this node.
    pub fn is_better_off(&self, node: NodeId) -> bool {
        let own = self.yields_for.map_or(0, Impairment::grade);
        self.avoided.get(&node).is_none_or(|it| it.grade() < own)
    }

    /// Reads the node's current knowledge.
    pub fn refresh(&mut self, cx: &Context) {
        let mut avoided = cx.shared.avoided_nodes();
        let before = std::mem::replace(&mut self.yields_for, avoided.remove(&cx.shared.node_id()));
        self.avoided = avoided;
        self.unsteady = cx.shared.impairments.troubled_links();
        let lags = matches!(
            self.yields_for,
            Some(Impairment::DiskFull | Impairment::SlowDisk)
        );
        cx.shared.leadership.set_lagging(lags);
        match self.yields_for {
            now if now.is_some() == before.is_some() || cx.number > 0 => {}
            Some(it) => tracing::warn!(
                cause = it.cause(),
                "this node is impaired; handing over its leaderships and read leases"
            ),
            None => tracing::info!("this node accepts leaderships again"),
        }
    }
}

/// Runs first in every Raft tick.
pub(crate) fn tick(mut parts: RaftParts) {
    let (now, state) = (parts.cx.refresh_monotonic(), &mut parts.raft.conditions);
    let shared = &parts.cx.shared;
    let are_others_executing = shared.executions.has_others(now);
    shared.topology.lease.tick(now, are_others_executing);
    let gap_us = state
        .ticked_at
        .replace(now)
        .map_or(0, |at| now.since_us(at));
    let executed_us = (parts.cx.execution).tick(gap_us, are_others_executing);
    if are_others_executing || executed_us > 0 {
        shared.topology.flush_barrier.restart_wait();
    }
    if executed_us > 0 {
        parts.raft.contacts.discount(executed_us, now);
        // The replicas of a long command fall silent at different times, which looks like a bad link.
        state.links = LinkCheck::default();
    }
    // Another node would take as long for the same commands.
    let gap_us = gap_us - executed_us;
    if gap_us > LOGGED_STALL_US {
        let (worker, ms) = (parts.cx.number, gap_us / 1000);
        tracing::warn!(
            worker,
            ms,
            "worker stalled; other nodes may have taken over its shards"
        );
    }
    if gap_us > STALL_US_MIN
        && (state.stalls).is_spent_by(gap_us.min(STALL_US_MAX), STALLS_US_MAX, now)
    {
        shared.impairments.note(Impairment::Stalls, now);
    }
    if shared.clock_check.is_far() {
        shared.impairments.note(Impairment::ClockSkew, now);
    }
    if parts.cx.number == 0 {
        check_links(&mut parts, now);
        report_impairment(&mut parts, now);
    }
    parts.raft.conditions.refresh(parts.cx);
}

fn check_links(parts: &mut RaftParts, now: Monotonic) {
    let awaited = parts.cx.shared.impairments.take_suspects();
    for node in parts.raft.silent_nodes(now).into_iter().chain(awaited) {
        parts.raft.conditions.links.suspect(node);
    }
    suspect_unlinked(parts, now);
    // Findings are still published if the checks were reset.
    if parts.raft.conditions.links.is_idle() && parts.raft.conditions.unsteady.is_empty() {
        return;
    }
    let (peers, mut loaded) = (checked_peers(parts.cx), liveness::loaded_nodes(parts));
    loaded.extend(parts.cx.shared.executions.others(now));
    let (links, known) = (
        &mut parts.raft.conditions.links,
        &parts.cx.shared.impairments,
    );
    loaded.into_iter().for_each(|node| links.on_answer(node));
    if let Some(node) = links.tick(&peers) {
        note_bad_link(known, node, now);
    }
    if known.set_links(links.troubles()) {
        // The node's readiness depends on them.
        parts.cx.shared.topology.wake();
    }
    let nodes = links.to_ping(&peers);
    if let Some(transport) = parts
        .transport
        .as_deref()
        .filter(|_| needs_relays(parts.cx))
    {
        links
            .lossy()
            .into_iter()
            .for_each(|it| transport.bypass(it));
    }
    send(parts, ReportKind::Ping, &nodes);
}

/// With three replicas, a group can instead be led from a node that both ends of a bad link reach.
fn needs_relays(cx: &Context) -> bool {
    let topology = cx.shared.topology.current();
    topology.replicas < 3
}

/// A peer that shares no group with this node, or has never been reached, does not fall silent. It may still need a relay.
fn suspect_unlinked(parts: &mut RaftParts, now: Monotonic) {
    let (state, cx) = (&mut parts.raft.conditions, &*parts.cx);
    if now.since_us(state.unlinked.1) < UNLINKED_US {
        return;
    }
    let peers = needs_relays(cx)
        .then(|| checked_peers(cx))
        .into_iter()
        .flatten();
    let unlinked = BTreeSet::from_iter(peers.filter(|it| !cx.shared.links.has(*it)));
    (unlinked.intersection(&state.unlinked.0)).for_each(|it| state.links.suspect(*it));
    state.unlinked = (unlinked, now);
}

fn note_bad_link(known: &Impairments, node: NodeId, now: Monotonic) {
    if known.own(now).is_none() {
        tracing::warn!(%node, "peer link is lossy or cut; other nodes reach that peer");
    }
    known.note(Impairment::BadLink, now);
}

fn report_impairment(parts: &mut RaftParts, now: Monotonic) {
    let (impairment, reported) = (
        parts.cx.shared.impairment(),
        &mut parts.raft.conditions.reported,
    );
    if impairment != reported.0
        || impairment.is_some() && now.since(reported.1) >= timers::IMPAIRMENT_REPEAT
    {
        *reported = (impairment, now);
        let peers = peers_of(parts.cx);
        send(parts, ReportKind::Notice, &peers);
    }
}

/// Handles a report on the first worker.
pub(crate) fn receive(mut parts: RaftParts, from: NodeId, report: &ConditionReport) {
    let (shared, links) = (&parts.cx.shared, &mut parts.raft.conditions.links);
    shared
        .impairments
        .heard(from, report.impairment, parts.cx.monotonic());
    links.on_scores(shared.node_id(), from, &report.links);
    match report.kind {
        ReportKind::Notice => {}
        ReportKind::Ping => {
            let ends = links.witnessed(from, &report.links);
            send(&mut parts, ReportKind::Pong, &[from]);
            send(&mut parts, ReportKind::BadLinkTo(from), &ends);
        }
        ReportKind::BadLinkTo(node) => {
            links.suspect(node);
            note_bad_link(&shared.impairments, node, parts.cx.monotonic());
        }
        ReportKind::Pong => links.on_answer(from),
    }
}

fn send(parts: &mut RaftParts, kind: ReportKind, nodes: &[NodeId]) {
    if nodes.is_empty() {
        return;
    }
    let report = ConditionReport {
        kind,
        impairment: parts.cx.shared.impairment(),
        links: parts.raft.conditions.links.scores(),
    };
    if let (Some(transport), Ok(bytes)) = (&mut parts.transport, codec::encode(&report)) {
        nodes
            .iter()
            .for_each(|node| transport.send_condition(*node, &bytes));
        parts.cx.flush_wanted = true;
    }
}

/// The peers whose links matter. Those of a drained node close one by one as the nodes learn of its removal, which looks like a
/// bad link.
fn checked_peers(cx: &Context) -> Vec<NodeId> {
    let topology = cx.shared.topology.current();
    let stays = |id: &NodeId| {
        topology
            .nodes
            .get(id)
            .is_some_and(|it| !it.draining || topology.holds_data(*id))
    };
    let mut peers = peers_of(cx);
    peers.retain(|it| stays(it) && stays(&cx.shared.node_id()));
    peers
}

/// The other nodes, starting after this one, so that nodes choose different witnesses.
fn peers_of(cx: &Context) -> Vec<NodeId> {
    let (topology, me) = (cx.shared.topology.current(), cx.shared.node_id());
    let nodes = topology.nodes.range(me..).chain(topology.nodes.range(..me));
    nodes.map(|it| *it.0).filter(|it| *it != me).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: for ten seconds after its own link was bad, a leader made every write wait for its partner's slow disk.
    #[test]
    fn a_slow_disk_delays_commits_unless_this_node_is_slow_too() {
        use Impairment::*;
        for (yields_for, delays) in [
            (None, true),
            (Some(Recovering), true),
            (Some(ClockSkew), true),
            (Some(BadLink), true),
            (Some(Stalls), false),
            (Some(SlowDisk), false),
        ] {
            let conditions = Conditions {
                yields_for,
                avoided: [(NodeId(1), SlowDisk), (NodeId(2), Recovering)].into(),
                ..Conditions::default()
            };
            assert_eq!(conditions.delays_commits(NodeId(1)), delays);
            assert!(!conditions.delays_commits(NodeId(2)));
        }
    }
}
