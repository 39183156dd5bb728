//! Tracks the node that gets the batched reads of each group. A node is used only after it has accepted a probe, and until it refuses
//! too much, so that few reads pay for two round trips. Does no I/O. Times are in Raft ticks.

use ringfort_cluster::timers;
use ringfort_cluster::NodeId;

/// A follower has its read lease this long after the first probe.
const PROBE_TICKS: u64 = 2;
/// After the preferred replica has failed, the leader is used for this long.
const DEMOTED_TICKS: u64 = 100;
/// After the leader has failed too, reads are not batched for this long.
const PAUSE_TICKS: u64 = 20;
/// A refusal outweighs this many answers.
const REFUSAL_COST: u16 = 16;
const CREDIT_MAX: u16 = 16 * REFUSAL_COST;

/// Recent answers against refusals.
#[derive(Clone, Copy, Default)]
struct Credit(u16);

impl Credit {
    /// Returns false if it is used up.
    #[inline]
    pub fn count(&mut self, is_answered: bool) -> bool {
        let left = match is_answered {
            true => Some(CREDIT_MAX.min(self.0 + 1)),
            false => self.0.checked_sub(REFUSAL_COST),
        };
        self.0 = left.unwrap_or(0);
        left.is_some()
    }
}

#[derive(Clone, Default)]
pub(super) struct Route {
    pub node: Option<NodeId>,
    credit: Credit,
    answered_at: u64,
    probe_at: u64,
    demoted_until: u64,
}

impl Route {
    #[inline]
    pub fn needs_review(&self, now: u64) -> bool {
        now >= self.probe_at
    }

    /// Returns the nodes to probe.
    pub fn review(
        &mut self,
        now: u64,
        preferred: Option<NodeId>,
        leader: Option<NodeId>,
    ) -> [Option<NodeId>; 2] {
        self.probe_at = now + PROBE_TICKS;
        let preferred = preferred.filter(|it| now >= self.demoted_until && self.node != Some(*it));
        [
            preferred,
            leader.filter(|_| self.node.is_none() && leader != preferred),
        ]
    }

    pub fn is_idle(&self, now: u64) -> bool {
        self.node.is_some() && now > self.answered_at + timers::ticks(timers::READ_ROUTE_IDLE)
    }

    pub fn begin(&mut self, node: NodeId, now: u64) {
        (self.node, self.answered_at, self.credit) = (Some(node), now, Credit(2 * REFUSAL_COST));
    }

    /// Returns false if the node refuses too much.
    #[inline]
    pub fn count(&mut self, is_answered: bool, now: u64) -> bool {
        self.answered_at = now;
        self.credit.count(is_answered)
    }

    /// The node has failed.
    pub fn demote(&mut self, now: u64) {
        match now < self.demoted_until {
            true => self.probe_at = now + PAUSE_TICKS,
            false => self.demoted_until = now + DEMOTED_TICKS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_refuses_gives_way_to_the_leader_and_is_tried_again_later() {
        let (mut route, near, leader) = (Route::default(), Some(NodeId(1)), Some(NodeId(2)));
        assert_eq!(route.review(0, near, leader), [near, leader]);
        route.begin(NodeId(1), 0);
        assert_eq!(route.review(2, near, leader), [None, None]);
        assert!((0..1000).all(|read| route.count(read % 20 > 0, 2)));
        assert!(!(0..1000).all(|read| route.count(read % 10 > 0, 2)));
        route.demote(2);
        route.node = None;
        assert_eq!(route.review(4, near, leader), [None, leader]);
        route.begin(NodeId(2), 4);
        assert_eq!(route.review(2 + DEMOTED_TICKS, near, leader), [near, None]);
    }
}
