//! The lease under which a node serves its shards while `reset-lost-shards-after` is set. The meta leader grants it.
//! Requesting and enforcing it is up to the node.

use crate::timers;
use crate::topology::Topology;
use crate::types::{Epoch, Monotonic};

/// How long the leader waits for the end of a lease under this topology.
pub(super) fn lease_over_us(topology: &Topology) -> u64 {
    match topology.has_short_leases() {
        true => timers::us(timers::SHORT_NODE_LEASE_OVER),
        false => timers::us(timers::NODE_LEASE_OVER),
    }
}

const NEVER_ENDS: Monotonic = Monotonic(u64::MAX);

/// The deadline until which one worker may serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLease {
    until: Monotonic,
    /// [`Topology::leases_since`] of the topology that the worker follows.
    required_since: Option<Epoch>,
    /// The last grant, and when it was requested. It takes effect once the worker has adopted a topology of at least that epoch.
    granted: Option<(Epoch, Monotonic)>,
}

impl NodeLease {
    /// For a node that starts with this topology. Its shards may have been reset while it was down, so it has no lease.
    #[must_use]
    pub fn at_start(topology: &Topology) -> Self {
        let required_since = topology.leases_since();
        Self {
            until: required_since.map_or(NEVER_ENDS, |_| Monotonic::ZERO),
            required_since,
            granted: None,
        }
    }

    /// Whether the worker may serve a request that arrived before `now`.
    #[inline]
    #[must_use]
    pub fn holds(&self, now: Monotonic) -> bool {
        now < self.until
    }

    /// Since which epoch the worker needs a lease, if it does.
    #[must_use]
    pub fn required_since(&self) -> Option<Epoch> {
        self.required_since
    }

    /// Records that the leader, whose topology had `epoch`, has answered a check-in that was sent at `sent`.
    pub fn grant(&mut self, epoch: Epoch, sent: Monotonic) {
        self.granted = Some((epoch, sent));
    }

    /// Adopts a topology. The worker must have dropped all replicas that it marks as lost or removed.
    pub fn follow(&mut self, topology: &Topology, now: Monotonic) {
        let before = std::mem::replace(&mut self.required_since, topology.leases_since());
        let lease_us = if topology.has_short_leases() {
            timers::us(timers::SHORT_NODE_LEASE)
        } else {
            timers::us(timers::NODE_LEASE)
        };
        match (before, self.required_since) {
            (_, None) => self.until = NEVER_ENDS,
            // No gap in service: no leader relies on this node's lease before its next check-in.
            (before, since) if before != since => {
                self.until = self.until.min(now.plus_us(lease_us))
            }
            _ => {}
        }
        if let Some((_, sent)) = self.granted.take_if(|(epoch, _)| *epoch <= topology.epoch) {
            self.until = self.until.max(sent.plus_us(lease_us));
        }
    }
}
