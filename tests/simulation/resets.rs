//! Decides when a cache may restart a shard empty: after faults have taken a quorum's data, or have
//! kept nodes apart for long. Any other reset has lost data without a need.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_cluster::heal::restart::pairs_with_one_copy;
use ringfort_cluster::sim::{Micros, Shape};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::GroupId;

use crate::kernel::{self, NameService};
use crate::plan::{SECOND, TICK_US};
use crate::simulation::Simulation;
use crate::single_failures::has_lagging_voter;

/// `reset-lost-shards-after` is 10 s. Reconnecting and an election add to an outage.
const OUTAGE_US_MIN: Micros = 6 * SECOND;
const META_OVERDUE_US: Micros = 5 * SECOND;
/// A node that has been reachable for this long has checked in again.
const RETURN_US: Micros = 4 * SECOND;
/// A decision to abandon a group reaches the topology within this time.
const DECISION_US: Micros = SECOND;

#[derive(Default)]
pub struct Resets {
    /// The total time for which a node was running and could not reach another.
    outage_us: Micros,
    are_allowed: bool,
    has_lost_copy: bool,
    /// A group has restarted empty while it had shards. One that has joined another loses nothing.
    pub has_emptied_shards: bool,
    last_topology: Option<Arc<Topology>>,
    /// By machine: for how long it has been out of reach since it last returned, and when that last was.
    absences: BTreeMap<usize, (Micros, Micros)>,
    /// Since when each group has had a quorum of intact voters that the cluster must wait for.
    intact_since: BTreeMap<GroupId, Micros>,
}

impl Simulation {
    /// From now on each key may vanish once more, and the logs may begin again.
    pub fn allow_reset(&mut self) {
        self.context.log(|| "shards may restart empty".into());
        self.resets.are_allowed = true;
        self.context.probe.state().oracle.may_restart_meta = true;
        if self.context.plan.loses_quorums {
            self.context.probe.state().oracle.is_suspended = true;
            self.clients.allow_reset(self.context.now());
        }
    }

    /// To be called every tick.
    pub fn check_resets(&mut self) {
        self.watch_restarts();
        if self.context.plan.has_few_replicas() {
            self.watch_pairs();
        }
        if !self.context.plan.is_cache() {
            return;
        }
        // Its voters have been without a leader, or out of reach, for so long that they restart the meta group as soon as one is lost.
        let was_never_led =
            self.elections.last() == Some(&0) && self.context.now() >= META_OVERDUE_US;
        if was_never_led || self.resets.outage_us >= META_OVERDUE_US {
            self.context.probe.state().oracle.may_restart_meta = true;
        }
        if self.has_outage() {
            self.resets.outage_us += TICK_US;
            if self.resets.outage_us.checked_rem(OUTAGE_US_MIN) == Some(0) {
                self.allow_reset();
            }
        }
        if self.shards_reset() > 0 && !self.resets.are_allowed {
            (self.context).check(Err(
                "a shard has restarted empty although it had a quorum".into()
            ));
        }
        self.check_last_resort();
        self.has_ended |= self.is_ended_by_reset();
    }

    /// Does not use the count of reset shards, which is what the nodes report.
    pub fn watch_restarts(&mut self) {
        let Some(topology) = self.newest_topology() else {
            return;
        };
        let last = self.resets.last_topology.replace(topology.clone());
        if let Some(last) = last.filter(|it| it.epoch < topology.epoch) {
            let with_shards = last.groups_of_shards();
            self.resets.has_emptied_shards |= (topology.restart_epochs().pairs())
                .any(|(group, epoch)| *epoch > last.epoch && with_shards.contains(&group));
        }
    }

    /// Invariant 16: no group is abandoned while it has a quorum of intact voters, unless those have been out of reach for long.
    fn check_last_resort(&mut self) {
        let (now, is_impaired) = (self.context.now(), self.is_network_impaired());
        let Some(topology) = self.newest_topology() else {
            return;
        };
        for node in &self.nodes {
            let (away_us, last) = self.resets.absences.entry(node.machine).or_default();
            if is_impaired || node.shared().is_none() {
                (*away_us, *last) = (*away_us + TICK_US, now);
            } else if node.is_stalled(now) {
                // A node that resumes need not reconnect.
                (*away_us, *last) = (*away_us + TICK_US * 3 / 4, now);
            } else if now - *last > RETURN_US {
                *away_us = 0;
            }
        }
        // With short leases, a refused connection is taken for the end of a process.
        let is_exempt = topology.has_short_leases() && self.context.plan.refuses_when_cut;
        for (group, since) in &self.resets.intact_since {
            let place = topology.place(*group).filter(|it| !it.is_retired());
            if !is_exempt && now - since > DECISION_US && place.is_some_and(|it| it.is_abandoned())
            {
                let text = format!("invariant 16: group {group} was abandoned although running nodes could serve it");
                self.context.check(Err(text));
            }
        }
        let is_present = |machine| self.resets.absences[&machine].0 < OUTAGE_US_MIN;
        let intact = self
            .context
            .losses
            .groups_with_quorum(&topology, is_present);
        let since = |group| {
            (
                group,
                self.resets.intact_since.get(&group).copied().unwrap_or(now),
            )
        };
        self.resets.intact_since = intact.into_iter().map(since).collect();
    }

    /// A pair survives the loss of either voter only if no earlier fault has made it depend on that one.
    fn watch_pairs(&mut self) {
        let Some(topology) = self.newest_topology() else {
            return self.context.losses.tick(false);
        };
        let is_calm = !self.has_outage()
            && !self.processes().any(|it| it.is_shutting_down)
            && pairs_with_one_copy(&topology).next().is_none()
            && !self.map_replicas(has_lagging_voter).contains(&true);
        let (losses, plan) = (&mut self.context.losses, &self.context.plan);
        losses.tick(is_calm);
        losses.may_shrink = plan.changes_replicas
            && topology
                .data_groups()
                .any(|it| it.1.members.all().len() > topology.replicas.into());
        // With short leases, a partition that refuses connections is soon taken for the end of a process.
        let is_lost = losses.has_lost_only_copy(&topology) && !plan.has_single_failures
            || topology.has_short_leases() && !is_calm && plan.refuses_when_cut;
        if plan.is_cache() && !std::mem::replace(&mut self.resets.has_lost_copy, is_lost) && is_lost
        {
            self.allow_reset();
        }
    }

    /// Most workloads cannot be checked across a reset, so a run with them ends at one.
    pub fn is_ended_by_reset(&self) -> bool {
        self.resets.are_allowed && !self.context.plan.loses_quorums && self.shards_reset() > 0
    }

    pub fn shards_reset(&self) -> u64 {
        self.newest_topology()
            .map_or(0, |it| it.resets().shards_total)
    }

    fn is_network_impaired(&self) -> bool {
        let network = &self.context.network;
        network.links.shape() != Shape::Whole
            || network.settings.delay_us != self.context.plan.network.delay_us
            || self.cannot_reconnect()
    }

    /// A firewall or a name outage matters only once another fault has broken a link.
    fn cannot_reconnect(&self) -> bool {
        let has_accident = self.context.traffic.firewall.is_some()
            || kernel::with(|it| it.name_service) != NameService::Works;
        let running = || {
            self.nodes
                .iter()
                .filter_map(|it| Some((it.id(), it.shared()?)))
        };
        has_accident
            && running().any(|(id, shared)| {
                let links = shared.links.all();
                let count = |other| {
                    links
                        .iter()
                        .filter(|it| it.0.node == other && it.0.is_outgoing)
                        .count()
                };
                running().any(|(other, _)| {
                    other != id && count(other) < 2 * usize::from(shared.workers())
                })
            })
    }

    fn has_outage(&self) -> bool {
        let now = self.context.now();
        let mut nodes = self.nodes.iter().filter(|it| it.life > 0);
        let is_impaired = self.is_network_impaired()
            || nodes
                .clone()
                .any(|it| it.shared().is_none() || it.is_stalled(now));
        is_impaired && nodes.any(|it| it.process.is_some() && it.paused_until <= now)
    }
}
