//! Which nodes run but cannot do their job well, and should therefore lead nothing
//! (docs/replication.md, "Impaired nodes"). This is only advice: no lease or quorum depends on it.
//! `raft/conditions.rs` exchanges it between the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use ringfort_cluster::{timers, Monotonic, NodeId};

use crate::os::lock::Lock;

/// A node stays impaired for this long after the last symptom.
pub const RECOVERY_US: u64 = 10_000_000;
/// After this long it is only [recovering](Impairment::Recovering).
const ACUTE_US: u64 = 2_500_000;

/// Ordered by severity, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
pub enum Impairment {
    DiskFull,
    SlowDisk,
    Stalls,
    BadLink,
    ClockSkew,
    /// Its symptoms have ended, but not long enough ago.
    Recovering,
}

impl Impairment {
    pub fn cause(self) -> &'static str {
        match self {
            Self::DiskFull => "its disk is full",
            Self::SlowDisk => "writes to its log are slow",
            Self::Stalls => "a worker stalls repeatedly",
            Self::BadLink => "its link to a node that others reach is lossy or cut",
            Self::ClockSkew => "its clock is skewed",
            Self::Recovering => "it has only just recovered",
        }
    }

    /// A node hands its work only to one with a lower grade. A healthy node has 0.
    pub(crate) fn grade(self) -> u8 {
        match self {
            Self::DiskFull => 4,
            Self::SlowDisk | Self::Stalls => 3,
            Self::BadLink | Self::ClockSkew => 2,
            Self::Recovering => 1,
        }
    }

    /// Whether clients are better served by another node.
    pub fn affects_clients(self) -> bool {
        self != Self::ClockSkew
    }
}

/// How well a peer answers this node's pings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkTrouble {
    Unsteady,
    Silent,
}

/// What this node knows about its own impairments and those of others.
#[derive(Default)]
pub struct Impairments(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// Each with the time of its last symptom.
    own: BTreeMap<Impairment, Monotonic>,
    peers: BTreeMap<NodeId, (Impairment, Monotonic)>,
    links: BTreeMap<NodeId, LinkTrouble>,
    suspects: BTreeSet<NodeId>,
}

impl Impairments {
    /// Records a symptom of this node.
    pub fn note(&self, impairment: Impairment, now: Monotonic) {
        self.0.locked().own.insert(impairment, now);
    }

    /// This node's worst impairment.
    pub fn own(&self, now: Monotonic) -> Option<Impairment> {
        let own = &mut self.0.locked().own;
        own.retain(|_, at| now.since_us(*at) < RECOVERY_US);
        let current = |(it, at): (&Impairment, &Monotonic)| match it.affects_clients() {
            true if now.since_us(*at) > ACUTE_US => Impairment::Recovering,
            _ => *it,
        };
        own.iter().map(current).min()
    }

    /// Records another node's report.
    pub fn heard(&self, node: NodeId, impairment: Option<Impairment>, now: Monotonic) {
        let peers = &mut self.0.locked().peers;
        peers.remove(&node);
        peers.extend(impairment.map(|it| (node, (it, now.plus(timers::IMPAIRMENT_VALID)))));
    }

    pub fn of_peers(&self, now: Monotonic) -> BTreeMap<NodeId, Impairment> {
        let peers = &mut self.0.locked().peers;
        peers.retain(|_, (_, until)| now < *until);
        peers.iter().map(|(node, it)| (*node, it.0)).collect()
    }

    /// Returns whether they have changed.
    pub fn set_links(&self, links: BTreeMap<NodeId, LinkTrouble>) -> bool {
        let known = &mut self.0.locked().links;
        std::mem::replace(known, links) != *known
    }

    /// Asks for a check of the link to a peer.
    pub fn suspect(&self, node: NodeId) {
        self.0.locked().suspects.insert(node);
    }

    pub fn take_suspects(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.0.locked().suspects)
    }

    /// The peers that answer late or not at all.
    pub fn troubled_links(&self) -> BTreeSet<NodeId> {
        self.0.locked().links.keys().copied().collect()
    }

    pub fn is_silent(&self, node: NodeId) -> bool {
        self.0.locked().links.get(&node) == Some(&LinkTrouble::Silent)
    }
}

/// Those of the `impaired` nodes whose work others can take over. `reachable` of the cluster's
/// `nodes` answer, including this one.
pub fn avoided(
    mut impaired: BTreeMap<NodeId, Impairment>,
    reachable: &[NodeId],
    nodes: usize,
) -> BTreeMap<NodeId, Impairment> {
    let grade = |node| impaired.get(node).map_or(0, |it| it.grade());
    let best = reachable.iter().map(grade).min().unwrap_or(u8::MAX);
    // A full node stops replicating as a follower, but as a leader it still completes a quorum.
    let has_room = |node: &&NodeId| impaired.get(node) != Some(&Impairment::DiskFull);
    let has_quorum = reachable.iter().filter(has_room).count() > nodes / 2;
    impaired.retain(|_, it| it.grade() > best && (has_quorum || *it != Impairment::DiskFull));
    impaired
}

/// Adds up delays, and forgives a tenth of the time that passes.
#[derive(Default)]
pub struct DelayBudget {
    used_us: u64,
    at: Monotonic,
}

impl DelayBudget {
    /// Adds a delay, and returns whether the recent ones have reached the limit.
    pub fn is_spent_by(&mut self, delay_us: u64, limit_us: u64, now: Monotonic) -> bool {
        let forgiven_us = now.since_us(std::mem::replace(&mut self.at, now)) / 10;
        self.used_us = (self.used_us.saturating_sub(forgiven_us) + delay_us).min(limit_us);
        self.used_us == limit_us
    }
}

#[cfg(test)]
mod tests {
    use super::Impairment::*;
    use super::*;

    #[test]
    fn an_impairment_outlasts_its_last_symptom() {
        let known = Impairments::default();
        known.note(BadLink, Monotonic(5));
        known.note(DiskFull, Monotonic(0));
        let found = [ACUTE_US, ACUTE_US + 1, RECOVERY_US, RECOVERY_US + 5]
            .map(|it| known.own(Monotonic(it)));
        assert_eq!(
            found,
            [Some(DiskFull), Some(BadLink), Some(Recovering), None]
        );
    }

    #[test]
    fn a_node_is_avoided_only_if_others_can_do_its_work() {
        let count = |impaired: &[Impairment], reachable: u128| {
            let impaired = (1..).map(NodeId).zip(impaired.iter().copied()).collect();
            avoided(impaired, &Vec::from_iter((1..=reachable).map(NodeId)), 3).len()
        };
        assert_eq!(count(&[DiskFull], 3), 1);
        assert_eq!(count(&[DiskFull], 2), 0);
        assert_eq!(count(&[DiskFull, DiskFull], 3), 0);
        assert_eq!(count(&[BadLink, BadLink], 3), 2);
        assert_eq!(count(&[BadLink, BadLink, DiskFull], 3), 1);
        assert_eq!(count(&[SlowDisk], 2), 1);
        assert_eq!(count(&[SlowDisk; 3], 3), 0);
    }

    #[test]
    fn only_frequent_delays_spend_the_budget() {
        for (interval_us, is_spent) in [(500, true), (2_000, false)] {
            let mut budget = DelayBudget::default();
            let mut times = (1..100).map(|it| Monotonic(it * interval_us));
            assert_eq!(
                times.any(|now| budget.is_spent_by(200, 1_000, now)),
                is_spent
            );
        }
    }
}
