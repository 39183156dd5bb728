//! Finds the *writer*, the node whose plain clients send nearly all writes, and decides whether the
//! leaders belong on it. Knows nothing of shards.
//!
//! Commands are counted on the node that received them, so the shares do not depend on where the
//! leaders are. CPU load does. An overloaded writer is therefore remembered until its workload
//! changes: otherwise it would get the leaders back as soon as it was relieved of them.

use crate::placement::PreferredWriter;
use bincode::{Decode, Encode};
use ringfort_cluster::types::Monotonic;
use ringfort_cluster::NodeId;
use std::collections::BTreeMap;

/// A node becomes the writer if it meets `ENTER` for `ENTER_AFTER_US`.
const ENTER: WriteThreshold = WriteThreshold {
    per_sec: 200,
    percent: 90,
};
const ENTER_AFTER_US: u64 = 4_000_000;
/// It remains the writer until it has missed `STAY` for `LEAVE_AFTER_US`.
const STAY: WriteThreshold = WriteThreshold {
    per_sec: 50,
    percent: 70,
};
const LEAVE_AFTER_US: u64 = 10_000_000;
/// Below this utilization a node has CPU to spare.
const SPARE_PERCENT: u32 = 75;
/// The writer is overloaded after `OVERLOAD_AFTER_US` at this utilization.
const SATURATED_PERCENT: u32 = 90;
const OVERLOAD_AFTER_US: u64 = 5_000_000;
/// The time for the leaders to spread after an overload, and for the rates to show it.
const SPREAD_US: u64 = 5_000_000;

/// The data commands that a node received per second, over about the last second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Traffic {
    /// From all clients except those of the cluster port. The commands include the writes.
    pub plain_commands: u32,
    pub plain_writes: u32,
    /// From clients of the cluster port, which go to the masters of their slots.
    pub cluster_commands: u32,
    pub cluster_writes: u32,
    /// The utilization of the busiest worker's main thread.
    pub busy_percent: u32,
}

/// Whether the leaders are on the writer, and why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterState {
    /// It leads every shard that it can.
    Leads,
    /// It ran out of CPU as the leader.
    Overloaded,
    /// An operator has spread the leaders.
    Rebalanced,
}

/// The latest traffic of all live nodes.
pub(super) struct ClusterTraffic {
    pub nodes: BTreeMap<NodeId, Traffic>,
    pub commands: u64,
    pub writes: u64,
}

struct WriteThreshold {
    per_sec: u64,
    /// Of all writes in the cluster.
    percent: u64,
}

/// Tracks the writer over time.
#[derive(Debug, Default)]
pub(super) struct WriterTracker {
    writer: Option<Writer>,
    /// A node that is about to become the writer, and since when it has qualified.
    candidate: Option<(NodeId, Monotonic)>,
}

#[derive(Debug)]
struct Writer {
    node: NodeId,
    phase: Phase,
    /// Since when the traffic no longer justifies `phase`.
    lapsed_since: Option<Monotonic>,
}

#[derive(Debug)]
enum Phase {
    Leads {
        saturated_since: Option<Monotonic>,
    },
    Overloaded {
        since: Monotonic,
        /// The cluster's commands per second once the leaders had spread.
        commands: u64,
    },
    Rebalanced {
        until: Monotonic,
    },
}

impl WriterTracker {
    /// Updates the state from the current traffic. `may_lead` returns whether a node can be the writer.
    pub fn update(
        &mut self,
        traffic: &ClusterTraffic,
        may_lead: impl Fn(NodeId) -> bool,
        now: Monotonic,
    ) {
        if let Some(writer) = &mut self.writer {
            writer.update(traffic, now);
        }
        let is_over = |it: &mut Writer| {
            !may_lead(it.node) || has_lasted(it.lapsed_since, LEAVE_AFTER_US, now)
        };
        self.writer.take_if(is_over);

        let current = self.writer.as_ref().map(|it| it.node);
        let qualifies = |node: &NodeId| {
            Some(*node) != current
                && traffic.meets(*node, &ENTER)
                && !traffic.is_busy(*node, SPARE_PERCENT)
                && may_lead(*node)
        };
        let before = self.candidate;
        self.candidate = (traffic.nodes.keys().copied().find(qualifies))
            .map(|node| before.filter(|it| it.0 == node).unwrap_or((node, now)));
        let has_waited = |it: &mut (NodeId, Monotonic)| now.since_us(it.1) >= ENTER_AFTER_US;
        if let Some((node, _)) = self.candidate.take_if(has_waited) {
            let saturated_since = None;
            self.writer = Some(Writer::new(node, Phase::Leads { saturated_since }));
        }
    }

    /// Keeps the leaders off the present writer until `until`, or until its writes end.
    pub fn suspend(&mut self, until: Monotonic) {
        let candidate = self.candidate.take().map(|(node, _)| node);
        let node = candidate.or(self.writer.as_ref().map(|it| it.node));
        self.writer = node.map(|node| Writer::new(node, Phase::Rebalanced { until }));
    }

    /// The preference for placement. A candidate keeps the leaderships that it has, so a new meta leader does not
    /// spread what its predecessor has gathered. So does a writer whose writes have paused.
    pub fn preferred(&self) -> Option<PreferredWriter> {
        let leads = |it: &&Writer| matches!(it.phase, Phase::Leads { .. });
        let (node, attracts) = match self.writer.as_ref().filter(leads) {
            Some(writer) => (writer.node, writer.lapsed_since.is_none()),
            None => (self.candidate?.0, false),
        };
        Some(PreferredWriter { node, attracts })
    }

    pub fn state(&self) -> Option<(NodeId, WriterState)> {
        let writer = self.writer.as_ref()?;
        let state = match writer.phase {
            Phase::Leads { .. } => WriterState::Leads,
            Phase::Overloaded { .. } => WriterState::Overloaded,
            Phase::Rebalanced { .. } => WriterState::Rebalanced,
        };
        Some((writer.node, state))
    }
}

impl Writer {
    fn new(node: NodeId, phase: Phase) -> Self {
        Self {
            node,
            phase,
            lapsed_since: None,
        }
    }

    fn update(&mut self, traffic: &ClusterTraffic, now: Monotonic) {
        let still_applies = match &mut self.phase {
            Phase::Leads { saturated_since } => {
                let is_busy = traffic.is_busy(self.node, SATURATED_PERCENT);
                *saturated_since = is_busy.then(|| saturated_since.unwrap_or(now));
                if has_lasted(*saturated_since, OVERLOAD_AFTER_US, now) {
                    let (since, commands) = (now, traffic.commands);
                    self.phase = Phase::Overloaded { since, commands };
                }
                true
            }
            Phase::Overloaded { since, commands } => {
                // Spreading may itself slow the clients down, which must not count as less load.
                if now.since_us(*since) <= SPREAD_US {
                    *commands = traffic.commands;
                }
                traffic.commands * 2 > *commands && traffic.has_other_work(self.node, 2)
            }
            Phase::Rebalanced { until } => now < *until,
        };
        let has_lapsed = !still_applies || !traffic.meets(self.node, &STAY);
        self.lapsed_since = has_lapsed.then(|| self.lapsed_since.unwrap_or(now));
    }
}

impl ClusterTraffic {
    pub fn new(nodes: BTreeMap<NodeId, Traffic>) -> Self {
        let (mut commands, mut writes) = (0, 0);
        for node in nodes.values() {
            commands += u64::from(node.plain_commands) + u64::from(node.cluster_commands);
            writes += u64::from(node.plain_writes) + u64::from(node.cluster_writes);
        }
        Self {
            nodes,
            commands,
            writes,
        }
    }

    fn of(&self, node: NodeId) -> Traffic {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    fn meets(&self, node: NodeId, threshold: &WriteThreshold) -> bool {
        let writes = u64::from(self.of(node).plain_writes);
        writes >= threshold.per_sec && writes * 100 >= self.writes * threshold.percent
    }

    /// Whether the node is too busy to lead. It never is if its own writers cause the load, because forwarding a write
    /// and then replicating it costs a node as much as leading it.
    fn is_busy(&self, node: NodeId, percent: u32) -> bool {
        self.of(node).busy_percent >= percent && self.has_other_work(node, 1)
    }

    /// Whether clients other than the node's plain ones send at least a tenth of all commands, or its writes are less
    /// than a twentieth. `margin` relaxes both conditions by that factor.
    fn has_other_work(&self, node: NodeId, margin: u64) -> bool {
        let own = self.of(node);
        let others = self.commands - u64::from(own.plain_commands);
        others * 10 * margin >= self.commands
            || u64::from(own.plain_writes) * 20 < self.commands * margin
    }
}

fn has_lasted(since: Option<Monotonic>, us: u64, now: Monotonic) -> bool {
    since.is_some_and(|since| now.since_us(since) >= us)
}
