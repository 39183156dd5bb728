//! Decides when the controller follows a [`Consolidation`] instead of ordinary placement.

use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::Monotonic;

use crate::placement::{Consolidation, Observed};
use crate::Controller;

/// The pause doubles after each attempt that did not last, up to this many times. Moves for load could otherwise alternate with it.
const DOUBLINGS_MAX: u32 = 12;

#[derive(Debug, Default)]
pub(super) struct ConsolidationState {
    plan: Option<Consolidation>,
    /// The attempts since the number of nodes last changed, and that number.
    attempts: (u32, usize),
    checked_at: Monotonic,
}

impl Controller {
    /// To be called on every tick, before the decision.
    pub(super) fn consider_consolidation(&mut self, now: Monotonic, topology: &Topology) {
        let state = &mut self.consolidation;
        if state.attempts.1 != topology.nodes.len() {
            state.attempts = (0, topology.nodes.len());
        }
        let pause_us = self.limits.consolidate_after_us << state.attempts.0.min(DOUBLINGS_MAX);
        if self
            .regroup
            .at_rest_since
            .is_none_or(|it| now.since_us(it.max(state.checked_at)) < pause_us)
        {
            return;
        }
        state.checked_at = now;
        if self.regroup.shares_groups()
            && Consolidation::is_needed(topology)
            && topology.nodes.keys().all(|it| self.is_up(*it, now))
        {
            self.consolidation.plan = Some(Consolidation::plan(topology));
            self.consolidation.attempts.0 += 1;
            self.decided = None;
        }
    }

    /// `None` unless a consolidation is under way. An operator's rebalance ends it.
    pub(super) fn consolidate(
        &mut self,
        topology: &Topology,
        observed: &Observed,
    ) -> Option<Vec<MetaCommand>> {
        let plan = self
            .consolidation
            .plan
            .take()
            .filter(|_| self.rebalancing.is_none() && self.regroup.shares_groups())?;
        let commands = plan.next(topology, observed, &self.limits.placement)?;
        self.consolidation.plan = Some(plan);
        Some(commands)
    }
}
