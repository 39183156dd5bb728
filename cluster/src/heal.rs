//! Restarts groups that have lost their quorum, without an operator. Pure: the node sends, stores and proposes.
//!
//! - [`meta`]: nodes without a disk restart the meta group from the topology that they have stored.
//! - [`GroupResets`]: the leader of the meta group restarts shards empty.
//! - [`restart`]: a rolling restart waits until lost replicas are replaced, so that no group loses its quorum.
//! - [`NodeLease`]: a node stops serving before its shards can be restarted elsewhere.
//!
//! A restarted group has new replica ids, and nothing in common with the old one. The safety argument is in docs/replication.md,
//! "Self-healing".

mod groups;
mod lease;
pub mod meta;
pub mod restart;
mod wire;

pub use groups::{GroupResets, ResetPolicy};
pub use lease::NodeLease;
pub use wire::{CheckIn, HealAnswer, HealRequest, MetaStatus};

use crate::replica::{HardState, Membership, Restored};
use crate::topology::{GroupPlacement, Members, PlacedReplica};
use crate::types::{Epoch, Index, ReplicaId, Term};
use crate::NodeId;

/// A restarted group's first term is its first replica id times this. Ids only grow, so its leaders outrank those of
/// the old group wherever leaders are compared by term.
pub(crate) const TERMS_PER_ID: u64 = 1 << 16;

/// Whether an entry is the first one of a restarted group. A log reader that has read further must start over.
#[must_use]
pub fn is_first_after_restart(index: Index, term: Term) -> bool {
    index == Index(1) && term.0 >= TERMS_PER_ID
}

impl GroupPlacement {
    /// Replaces all replicas by new voters on these nodes, with ids from `first` on.
    pub(crate) fn restart(&mut self, nodes: &[NodeId], first: ReplicaId, changed: Epoch) {
        let placed = |(id, &node)| {
            let replica = PlacedReplica {
                node,
                based_on: changed,
                lost: false,
            };
            (ReplicaId(id), replica)
        };
        self.replicas = (first.0..).zip(nodes).map(placed).collect();
        let voters: Vec<ReplicaId> = self.replicas.keys().copied().collect();
        self.members = Members::new(&voters, &[]);
        self.changed = changed;
        self.next_replica = ReplicaId(first.0 + nodes.len() as u64);
    }

    /// The state from which a replica starts if it is one of the first voters of a restarted group. Any other replica
    /// became a member after its id was allocated, and starts from a snapshot.
    #[must_use]
    pub fn initial_state(&self, id: ReplicaId) -> Option<Restored> {
        let voters = &self.members.voters;
        let is_first = self.changed > Epoch::ZERO
            && self.replicas.get(&id)?.based_on == self.changed
            && voters.contains(&id);
        is_first.then(|| Restored {
            hard_state: HardState {
                term: Term(voters[0].0.saturating_mul(TERMS_PER_ID)),
                ..HardState::default()
            },
            membership: Membership {
                epoch: self.changed,
                ..Membership::of_voters(voters.iter().copied())
            },
            ..Restored::default()
        })
    }

    /// Whether every replica is lost: nothing of the group is left.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.replicas.values().all(|replica| replica.lost)
    }

    /// Whether a replica is lost and not yet replaced.
    #[must_use]
    pub fn has_lost_replica(&self) -> bool {
        self.replicas.values().any(|replica| replica.lost)
    }
}

#[cfg(test)]
mod tests;
