//! Tracks the clusters that were discovered, and chooses the node to send the next join request to. Knows nothing of
//! pledges.

use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::types::Monotonic;
use std::collections::{BTreeMap, BTreeSet};

/// The interval between join attempts.
const JOIN_EVERY_US: u64 = 1_000_000;

/// A member that has not responded for this long is forgotten.
const FOUND_US: u64 = 10_000_000;

/// The number of redirects that are followed immediately. Further ones wait for the next attempt.
const REDIRECTS_MAX: u8 = 3;

/// A cluster member that has responded.
#[derive(Debug)]
struct Found {
    cluster_id: ClusterId,
    leader: Option<String>,
    at: Monotonic,
}

/// The discovered members, by address.
#[derive(Debug, Default)]
pub(super) struct Finder {
    found: BTreeMap<String, Found>,
    next: Option<Monotonic>,
    turns: usize,
    redirects: u8,
}

impl Finder {
    pub fn heard(
        &mut self,
        address: &str,
        cluster_id: ClusterId,
        leader: Option<String>,
        now: Monotonic,
    ) {
        let found = Found {
            cluster_id,
            leader,
            at: now,
        };
        self.found.insert(address.to_owned(), found);
    }

    /// Records that the node at this address belongs to no cluster.
    pub fn gone(&mut self, address: &str) {
        self.found.remove(address);
    }

    pub fn forget(&mut self, now: Monotonic) {
        self.found
            .retain(|_, found| now.since_us(found.at) <= FOUND_US);
    }

    pub fn has(&self, wanted: Option<ClusterId>) -> bool {
        let fits = |found: &Found| wanted.is_none_or(|id| id == found.cluster_id);
        self.found.values().any(fits)
    }

    /// The distinct clusters that were found.
    pub fn clusters(&self) -> BTreeSet<ClusterId> {
        self.found.values().map(|found| found.cluster_id).collect()
    }

    /// The address for the next join request to the `wanted` cluster, or to any if that is `None`. Rotates through the
    /// members that have responded and the leaders that they named.
    pub fn next(&mut self, wanted: Option<ClusterId>, now: Monotonic) -> Option<String> {
        if self.next.is_some_and(|next| now < next) {
            return None;
        }
        let fits = |found: &&Found| wanted.is_none_or(|id| id == found.cluster_id);
        let leaders = self.found.values().filter(fits);
        let leaders: BTreeSet<&String> =
            leaders.filter_map(|found| found.leader.as_ref()).collect();
        let members = self.found.iter().filter(|(_, found)| fits(found));
        let members = members.map(|(address, _)| address);
        let targets: Vec<&String> = leaders.into_iter().chain(members).collect();
        let target = (*targets.get(self.turns % targets.len().max(1))?).clone();
        self.turns = self.turns.wrapping_add(1);
        self.next = Some(now.plus_us(JOIN_EVERY_US));
        self.redirects = REDIRECTS_MAX;
        Some(target)
    }

    /// Whether a redirect may be followed immediately. Counts it if so.
    pub fn may_follow(&mut self) -> bool {
        let follow = self.redirects > 0;
        self.redirects = self.redirects.saturating_sub(1);
        follow
    }
}
