//! Detects nodes whose wall clock is far from that of the majority. Each node reports its offset from the meta leader's
//! clock, and the leader computes the majority's offset here. Reads no clock.

use super::Controller;
use bincode::{Decode, Encode};
use ringfort_cluster::topology::{Topology, NODES_MAX};
use ringfort_cluster::types::Monotonic;
use ringfort_cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// A node whose clock is further than this from the majority's should not lead, in microseconds.
pub const CLOCK_FAR_US: u64 = 500_000;
/// How long a reading remains valid.
const READING_US_MAX: u64 = 10_000_000;
/// With fewer nodes than this, a wrong clock cannot be identified.
pub const CLOCKS_MIN: usize = 3;

/// How far a node's wall clock is ahead of the meta leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub struct ClockReading {
    pub ahead_us: i64,
    /// The uncertainty of the reading: half of the round-trip time.
    pub within_us: u64,
}

impl ClockReading {
    /// Whether the clock is certainly far from one that is `most_us` ahead.
    #[must_use]
    pub fn is_far_from(self, most_us: i64) -> bool {
        self.ahead_us.abs_diff(most_us) > CLOCK_FAR_US.saturating_add(self.within_us)
    }
}

/// The clock readings that the meta leader has received.
#[derive(Debug, Default)]
pub(super) struct ClockReadings {
    readings: BTreeMap<NodeId, (ClockReading, Monotonic)>,
}

impl Controller {
    /// Records a node's offset from the local clock. This node itself is recorded with an offset of zero.
    pub fn heard_clock(&mut self, node: NodeId, reading: ClockReading, now: Monotonic) {
        let readings = &mut self.clocks.readings;
        if readings.len() < NODES_MAX || readings.contains_key(&node) {
            readings.insert(node, (reading, now));
        }
    }

    /// Discards all readings, which are invalid after the local clock has been corrected.
    pub fn forget_clocks(&mut self) {
        self.clocks.readings.clear();
    }

    /// The recently reported offsets of the cluster's nodes from the local clock.
    pub fn clocks<'a>(
        &'a self,
        topology: &'a Topology,
        now: Monotonic,
    ) -> impl Iterator<Item = (NodeId, ClockReading)> + 'a {
        let readings = self.clocks.readings.iter();
        readings
            .filter(move |(node, (_, at))| {
                topology.nodes.contains_key(node) && now.since_us(*at) <= READING_US_MAX
            })
            .map(|(node, (reading, _))| (*node, *reading))
    }

    /// How far the majority's clock is ahead of the local one. `None` if no majority of all nodes agrees, or there are
    /// too few nodes.
    #[must_use]
    pub fn clock_of_most(&self, topology: &Topology, now: Monotonic) -> Option<i64> {
        let nodes = topology.nodes.len();
        let clocks = self.clocks(topology, now);
        let mut ahead: Vec<i64> = clocks.map(|(_, reading)| reading.ahead_us).collect();
        if nodes < CLOCKS_MIN || ahead.is_empty() {
            return None;
        }
        ahead.sort_unstable();
        let middle = ahead[ahead.len() / 2];
        let agree = |one: &&i64| one.abs_diff(middle) <= CLOCK_FAR_US;
        (ahead.iter().filter(agree).count() > nodes / 2).then_some(middle)
    }

    /// The nodes whose clocks are too far off for them to lead.
    #[must_use]
    pub fn far_clocks(&self, topology: &Topology, now: Monotonic) -> BTreeSet<NodeId> {
        let Some(most) = self.clock_of_most(topology, now) else {
            return BTreeSet::new();
        };
        let clocks = self.clocks(topology, now);
        let far = clocks.filter(|(_, reading)| reading.is_far_from(most));
        far.map(|(node, _)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ControllerLimits;
    use ringfort_cluster::meta::MetaCommand;
    use ringfort_cluster::topology::{ClusterId, Node, NodePorts};

    const NOW: Monotonic = Monotonic(50_000_000);
    const HOUR_US: i64 = 3_600_000_000;

    fn cluster(nodes: u128) -> Topology {
        let node = |id| Node::new(NodeId(id), format!("host{id}"), NodePorts::default());
        let mut topology = Topology::default();
        let init = MetaCommand::Init {
            cluster_id: ClusterId(9),
            shards: 4,
            replicas: 3,
            node: node(1),
        };
        topology.apply(&init).unwrap();
        for id in 2..=nodes {
            let join = MetaCommand::Join {
                cluster_id: None,
                node: node(id),
            };
            topology.apply(&join).unwrap();
        }
        topology
    }

    fn controller(ahead: &[i64]) -> Controller {
        let mut controller = Controller::new(ControllerLimits::default());
        for (id, &ahead_us) in (1..).zip(ahead) {
            let reading = ClockReading {
                ahead_us,
                within_us: 1_000,
            };
            controller.heard_clock(NodeId(id), reading, NOW);
        }
        controller
    }

    #[test]
    fn one_of_three_is_far_from_the_others_also_where_it_is_the_leader_itself() {
        let topology = cluster(3);
        for (ahead, most, far) in [
            ([0, 2_000, HOUR_US], 2_000, 3),
            ([0, -HOUR_US, -HOUR_US - 4_000], -HOUR_US, 1),
        ] {
            let controller = controller(&ahead);
            assert_eq!(controller.clock_of_most(&topology, NOW), Some(most));
            let far = BTreeSet::from([NodeId(far)]);
            assert_eq!(controller.far_clocks(&topology, NOW), far);
            assert!(controller.far_clocks(&cluster(2), NOW).is_empty());
            let later = NOW.plus_us(READING_US_MAX + 1);
            assert_eq!(controller.clock_of_most(&topology, later), None);
        }
    }

    #[test]
    fn nobody_is_far_where_no_majority_agrees() {
        for ahead in [
            &[0, HOUR_US][..],
            &[0, HOUR_US, 2 * HOUR_US],
            &[0, 600_000, 1_200_000],
        ] {
            let (controller, topology) = (controller(ahead), cluster(3));
            assert_eq!(controller.clock_of_most(&topology, NOW), None);
            assert!(controller.far_clocks(&topology, NOW).is_empty());
        }
    }

    #[test]
    fn what_a_slow_answer_leaves_open_is_held_against_nobody() {
        let reading = |within_us| ClockReading {
            ahead_us: 600_000,
            within_us,
        };
        assert!(reading(50_000).is_far_from(0));
        assert!(!reading(150_000).is_far_from(0));
    }
}
