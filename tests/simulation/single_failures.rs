//! One machine or link fails at a time. The clients of all other machines must get no error, keep
//! their connections, and wait at most two seconds. Only a search cursor is lost with its node.

use ringfort::node::group::GroupReplica;
use ringfort::node::search::CursorId;
use ringfort_cluster::heal::restart::pairs_with_one_copy;
use ringfort_cluster::sim::{Micros, Shape};
use ringfort_cluster::NodeId;

use crate::context::{Context, Event};
use crate::plan::{Fault, MILLISECOND, SECOND};
use crate::process::Process;
use crate::simulation::Simulation;

const WAIT_US_MAX: Micros = 2 * SECOND;
/// A failure lasts up to this long, and mostly longer than clients may wait.
const FAILURE_US_MAX: Micros = 3500 * MILLISECOND;
/// The minimum time between two failures. The next one also waits until all voters have caught up.
pub const INTERVAL_US: Micros = 7 * SECOND;
pub const FAILURES_PER_RUN: u64 = 2;

#[derive(Clone, Copy, Debug)]
enum Failure {
    Kill,
    /// Of the process, or of its workers ([`Plan::pauses_only_workers`](crate::plan::Plan)).
    Hang,
    Cut,
    OneWayCut,
    FullDisk,
    SlowSync,
    /// TCP turns heavy loss into repeated stalls.
    LossyLink,
    CutLink,
}

const FAILURES: [Failure; 8] = [
    Failure::Kill,
    Failure::Hang,
    Failure::Cut,
    Failure::OneWayCut,
    Failure::FullDisk,
    Failure::SlowSync,
    Failure::LossyLink,
    Failure::CutLink,
];

/// The latest failure.
#[derive(Clone, Copy, Debug)]
pub struct Failed {
    failure: Failure,
    /// The two ends of a link, or the same machine twice.
    machines: [usize; 2],
    /// The node on the first of them.
    node: NodeId,
    at: Micros,
}

impl Failed {
    /// Whether a symptom names a call for a cursor that only the failed node has (docs/search.md).
    fn has_cursor_in(&self, symptom: &str) -> bool {
        let call = symptom.split_once("FT.CURSOR ").map(|it| it.1);
        let id = call.and_then(|it| it.split(' ').nth(2)?.parse().ok());
        self.machines[0] == self.machines[1]
            && id.is_some_and(|id| CursorId(id).may_be_on(self.node.get()))
    }
}

impl Simulation {
    pub fn fail_one_machine(&mut self) {
        // With a low `move-bytes-per-sec`, a voter may still wait for its snapshot. Its group would
        // then have two failures.
        if self.context.failed.is_some() {
            if !self.processes().all(Process::is_inspectable) {
                return self.context.agenda.after(MILLISECOND, Event::Fault);
            } else if self.map_replicas(has_lagging_voter).contains(&true)
                || (self.newest_topology())
                    .is_some_and(|it| pairs_with_one_copy(&it).next().is_some())
            {
                return self.context.agenda.after(SECOND / 10, Event::Fault);
            }
        }
        let (context, count) = (&mut self.context, self.nodes.len());
        context.agenda.after(INTERVAL_US, Event::Fault);
        // Consecutive seeds begin with different failures, so that a short run has them all.
        let failure = match context.failed {
            None => FAILURES[context.plan.seed as usize % FAILURES.len()],
            Some(_) => FAILURES[context.rng.index(FAILURES.len())],
        };
        let (at, machine) = (context.now(), context.rng.index(count));
        let other = match failure {
            Failure::LossyLink | Failure::CutLink => {
                (machine + 1 + context.rng.index(count - 1)) % count
            }
            _ => machine,
        };
        let until = at + context.rng.below(3 * FAILURE_US_MAX).min(FAILURE_US_MAX);
        context.failed = Some(Failed {
            failure,
            machines: [machine, other],
            node: self.nodes[machine].id(),
            at,
        });
        context.failed_machines |= (1 << machine) | (1 << other);
        context.count("single failures", 1);
        context.log(|| format!("fault: {:?}", context.failed));
        let (node, links) = (&mut self.nodes[machine], &mut context.network.links);
        match failure {
            Failure::Kill => {
                node.crash(false, context);
                context.agenda.at(until, Event::Start { machine });
            }
            Failure::Hang => node.paused_until = until,
            Failure::Cut => links.set(Shape::Isolated(machine), 0),
            Failure::OneWayCut => {
                links.set([Shape::Deaf, Shape::Mute][context.rng.index(2)](machine), 0)
            }
            Failure::FullDisk => node.disk.set_capacity(node.disk.used()),
            Failure::SlowSync => node.set_sync_delay(SECOND / 2),
            Failure::LossyLink => links.set(
                Shape::Pair(machine, other),
                context.rng.between(200, 600) * MILLISECOND,
            ),
            Failure::CutLink => links.set(Shape::Pair(machine, other), 0),
        }
        for fault in [Fault::Partition, Fault::FullDisk, Fault::SlowDisk] {
            context.agenda.at(until, Event::Relief { fault, machine });
        }
    }
}

pub fn has_lagging_voter(shard: &GroupReplica) -> bool {
    let (replica, mut voters) = (&shard.replica, shard.membership.voters.iter());
    replica.is_leader() && voters.any(|&id| id != replica.id() && !replica.has_caught_up(id))
}

impl Context {
    /// False in a run with other faults, which may strike any machine.
    pub fn has_stayed_healthy(&self, machine: usize) -> bool {
        self.plan.has_single_failures && self.failed_machines & (1 << machine) == 0
    }

    /// Fails the run if `machine` is not the one that has failed.
    pub fn check_has_failed(&mut self, machine: usize, symptom: impl FnOnce() -> String) {
        let Some(it) = self.failed.filter(|it| !it.machines.contains(&machine)) else {
            return;
        };
        let (failure, machines, symptom) = (it.failure, it.machines, symptom());
        if !it.has_cursor_in(&symptom) {
            self.check(Err(format!(
                "after {failure:?} of {machines:?}, machine {machine} {symptom}"
            )));
        }
    }

    /// A client of `machine` has had no reply to `request` since then.
    pub fn check_wait(&mut self, machine: usize, since: Micros, request: &impl std::fmt::Display) {
        let waited_us = self.failed.map_or(0, |it| self.now() - since.max(it.at));
        if waited_us > WAIT_US_MAX {
            self.check_has_failed(machine, || {
                format!("takes {} ms for {request}", waited_us / MILLISECOND)
            });
        }
    }
}
