//! The controller's part in placement by capacity: when to measure usage again, which nodes must make room, and what to
//! report to operators.

use super::measure::History;
use super::Controller;
use crate::placement::{Reservation, Reservations, Shortage, Usage};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::types::Monotonic;
use ringfort_cluster::NodeId;

/// Usage changes constantly. On its own it triggers at most one decision per second, and fewer in a cluster with
/// thousands of groups, where each decision takes longer.
const MEASURE_US_MIN: u64 = 1_000_000;
const MEASURE_US_PER_SHARD: u64 = 500;
/// A cluster-wide change of `maxmemory` reaches the reports one by one, so weights wait this long.
const LIMITS_SETTLE_US: u64 = 5_000_000;

#[derive(Debug, Default)]
pub(super) struct CapacityState {
    pub history: History,
    /// See [`Usage::shard_bytes`].
    pub shard_bytes: Vec<u64>,
    pub limit_changed_at: Option<Monotonic>,
    measured_at: Option<Monotonic>,
    /// As of the last decision.
    pub shortage: Shortage,
    pub reservations: Reservations,
    /// The reservations that were last sent to the nodes, and when.
    sent: Reservations,
    sent_at: Option<Monotonic>,
}

/// The inputs of a decision that are sampled periodically, because they change constantly.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Measured {
    pub usage: Option<Usage>,
    /// Weights to store.
    pub weights: Vec<MetaCommand>,
}

impl Controller {
    pub(super) fn is_measurement_due(&self, now: Monotonic, topology: &Topology) -> bool {
        let every_us = MEASURE_US_MIN.max(topology.groups.len() as u64 * MEASURE_US_PER_SHARD);
        (self.capacity.measured_at).is_none_or(|at| now.since_us(at) >= every_us)
    }

    pub(super) fn measure_for_decision(&mut self, now: Monotonic, topology: &Topology) -> Measured {
        self.capacity.measured_at = Some(now);
        let Some(mut usage) = self.measure(now, topology) else {
            return Measured::default();
        };
        let mut weights = self.weight_changes(topology);
        usage.is_provisional |= !weights.is_empty();
        if (self.capacity.limit_changed_at).is_some_and(|at| now.since_us(at) < LIMITS_SETTLE_US) {
            weights.clear();
        }
        let usage = Some(usage);
        Measured { usage, weights }
    }

    /// Records the size of each shard, as far as samples have shown it.
    pub fn set_shard_bytes(&mut self, bytes: Vec<u64>) {
        self.capacity.shard_bytes = bytes;
    }

    /// The replicas for which no node has room, as of the last tick.
    #[must_use]
    pub fn shortage(&self) -> &Shortage {
        &self.capacity.shortage
    }

    /// The reservations to send to nodes now. Each list replaces the node's previous one. Call it after
    /// [`Controller::tick`]. The lists are repeated periodically, and expire on the node otherwise.
    pub fn reservations_due(&mut self, now: Monotonic) -> Vec<(NodeId, Vec<Reservation>)> {
        let (state, repeat_us) = (&mut self.capacity, self.limits.repeat_after_us);
        let groups = |all: &Reservations, node: &NodeId| {
            let of_node = all.get(node).into_iter().flatten();
            of_node.map(|it| it.group).collect::<Vec<_>>()
        };
        let repeats = state.sent_at.is_none_or(|at| now.since_us(at) >= repeat_us);
        if repeats {
            state.sent_at = Some(now);
        }
        let mut due = state.reservations.clone();
        for node in state.sent.keys() {
            due.entry(*node).or_default();
        }
        due.retain(|node, _| {
            repeats || groups(&state.sent, node) != groups(&state.reservations, node)
        });
        state.sent.clone_from(&state.reservations);
        due.into_iter().collect()
    }
}

#[cfg(test)]
mod tests;
