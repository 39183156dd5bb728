//! One process: the real `LoadedNode` and its real workers, driven as `src/server` drives them from
//! its tokio tasks. This module and its children make all calls into a worker.

mod connection;
mod snapshots;
mod worker;

use std::rc::Rc;
use std::sync::Arc;

use ringfort::node::metrics::report::Identity;
use ringfort::node::raft::meta::{self, ReplicaReports};
use ringfort::node::recovery::Directory;
use ringfort::node::shard::Shard;
use ringfort::node::{steady_clock, stop_the_process, LoadedNode, Shared, StartError};
use ringfort::settings::Settings;
use ringfort_cluster::controller::{NodeLoad, NodeReport, Order, Task};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::sim::Micros;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{NodeId, ShardId, Term, Topology};

use crate::cluster::{describe, machine_of};
use crate::context::{Context, Event, ProcessId, Timer};
use crate::control_plane::ControlState;
use crate::disk::ProcessDisk;
use crate::system::System;
pub use snapshots::SentSnapshot;
use worker::SimWorker;

/// The server's pause between two slices of background work.
const SLICE_PAUSE_US: Micros = 500;

pub struct Process {
    pub id: ProcessId,
    pub system: Rc<System>,
    pub shared: Arc<Shared>,
    pub control: ControlState,
    pub is_shutting_down: bool,
    disk: ProcessDisk,
    /// `None` after a clean stop.
    node: Option<LoadedNode>,
    workers: Vec<SimWorker>,
    is_slice_scheduled: bool,
}

impl Process {
    /// Recovers the data and starts the workers.
    pub fn load(
        id: ProcessId,
        system: Rc<System>,
        disk: ProcessDisk,
        settings: Settings,
        directory: Directory,
        topology: Arc<Topology>,
    ) -> Result<Self, StartError> {
        let identity = Identity {
            started: steady_clock(),
            ..Identity::default()
        };
        let shared = Shared::new(Arc::new(settings), identity);
        shared.topology.offer(topology.clone());
        let state = directory.state.clone();
        shared.topology.set_keeper(Box::new(move |topology| {
            state.keep_topology(topology).map_err(|it| it.to_string())
        }));
        let mut node = LoadedNode::load(shared.clone(), directory, &topology)?;
        let parts = node.take_parts().into_iter();
        Ok(Self {
            workers: parts.map(|parts| SimWorker::start(id, parts)).collect(),
            id,
            system,
            shared,
            control: ControlState::default(),
            is_shutting_down: false,
            disk,
            node: Some(node),
            is_slice_scheduled: false,
        })
    }

    /// Compares what was recovered with what other replicas had at the same index.
    pub fn check_recovered(&self, context: &mut Context) {
        self.map_replicas(|shard| context.oracle.borrow_mut().restored(shard));
    }

    /// The worker that takes a connection with this number.
    pub fn worker(&mut self, number: usize) -> &mut SimWorker {
        let count = self.workers.len();
        &mut self.workers[number % count]
    }

    /// A shard that was split off may not be known yet. Any worker then refuses what concerns it.
    fn worker_number(&self, group: ShardId) -> usize {
        let number = self.workers[0].lock().cx.worker_of_group(group);
        number.unwrap_or(0).into()
    }

    /// To be called after each step: sends what it has produced, and schedules what it asks for.
    pub fn end_step(&mut self, context: &mut Context) {
        self.workers.iter_mut().for_each(|it| it.end_step(context));
    }

    pub fn tick(&mut self, context: &mut Context) {
        self.workers.iter_mut().for_each(|it| it.tick(context));
    }

    pub fn cycle(&mut self, context: &mut Context) {
        self.workers.iter_mut().for_each(|it| it.cycle(context));
        if !self.is_slice_scheduled {
            self.slice(context);
        }
    }

    pub fn slice(&mut self, context: &mut Context) {
        self.is_slice_scheduled = self.workers.iter().filter(|it| it.slice()).count() > 0;
        if self.is_slice_scheduled {
            let at = self.system.now() + SLICE_PAUSE_US;
            context.agenda.at(at, Event::Process(self.id, Timer::Slice));
        }
    }

    /// What the disk thread does every second under `durability everysec`.
    pub fn sync(&self) {
        if let Err(error) = self.system.machine.disk_worker.sync_now() {
            stop_the_process(&error);
        }
    }

    pub fn receive_snapshot(&mut self, snapshot: &SentSnapshot, context: &mut Context) {
        let number = self.worker_number(snapshot.group());
        self.workers[number].receive_snapshot(snapshot, context);
    }

    // ---- the end of the process ----

    /// One look of a graceful shutdown. True when other nodes need this one no more.
    pub fn hand_over(&mut self) -> bool {
        self.is_shutting_down = true;
        self.workers.iter().filter(|it| !it.hand_over()).count() == 0
    }

    /// Closes the logs and marks the directory as clean.
    pub fn stop(&mut self, context: &mut Context) {
        self.workers
            .iter_mut()
            .for_each(|it| it.disconnect(context));
        self.workers.drain(..).for_each(SimWorker::stop);
        self.node.take().expect("it stops once").close();
    }

    pub fn kill(mut self, context: &mut Context) {
        self.disk.end_process();
        self.workers
            .iter_mut()
            .for_each(|it| it.disconnect(context));
        let stats = &self.shared.stats;
        context.count("snapshots", stats.sum(|worker| &worker.snapshots_taken));
        context.count("evictions", stats.totals().evicted_keys);
    }

    // ---- what the control plane and the checks need ----

    pub fn topology(&self) -> Arc<Topology> {
        self.shared.topology.current()
    }

    /// Reads every replica that takes part in its group.
    pub fn map_replicas<T>(&self, mut read: impl FnMut(&Shard) -> T) -> Vec<T> {
        let mut all = Vec::new();
        for worker in &self.workers {
            let shards = &worker.lock().cx.shards;
            all.extend(
                shards
                    .iter()
                    .filter(|it| it.standing.is_held)
                    .map(&mut read),
            );
        }
        all
    }

    /// By worker: the number of the log segment that is being written.
    pub fn last_segments(&self) -> Vec<u64> {
        self.workers.iter().map(SimWorker::last_segment).collect()
    }

    pub fn has_link_to(&self, node: NodeId) -> bool {
        self.shared.links.has(node)
    }

    fn meta_worker(&self) -> &SimWorker {
        &self.workers[self.worker_number(META_GROUP)]
    }

    /// The term in which this node leads the meta group, if it does.
    pub fn meta_term(&self) -> Option<Term> {
        meta::leader_term(&self.meta_worker().lock().cx)
    }

    pub fn meta_leader(&self) -> Option<NodeId> {
        meta::leader(&self.meta_worker().lock().cx)
    }

    pub fn report(&self) -> NodeReport {
        let doubts = self.shared.topology.doubts();
        let groups = |worker: &SimWorker| ReplicaReports::of(&worker.lock().cx).groups;
        NodeReport {
            node: describe(self.shared.node_id()),
            epoch: self.shared.topology.epoch(),
            groups: self.workers.iter().flat_map(groups).collect(),
            lost: doubts.lost,
            suspect: doubts.suspect,
            load: NodeLoad::default(),
        }
    }

    /// The simulated disks have no size that placement could respect.
    pub fn usage(&self) -> ringfort_cluster::controller::NodeUsage {
        let parts = self.workers.iter().map(|worker| worker.lock().usage());
        ringfort::node::node_usage(&self.shared, parts.collect(), &Default::default())
    }

    pub fn reserve_room(&self, reservations: Vec<ringfort_cluster::placement::Reservation>) {
        self.workers[0].lock().reserve_room(reservations);
    }

    /// The outcome shows in the topology.
    pub fn propose(&mut self, command: &MetaCommand, context: &mut Context) {
        context.log(|| format!("proposed to the meta group: {command:?}"));
        let worker = &self.workers[self.worker_number(META_GROUP)];
        meta::propose(&mut *worker.lock(), command, Box::new(|_| {}));
    }

    /// Whether the order was begun.
    pub fn obey(&mut self, order: &Order, context: &mut Context) -> bool {
        let (machine, worker) = (self.id.machine, self.worker_number(order.shard));
        let begun = self.workers[worker].obey(order, context);
        context.log(|| format!("machine {machine} is ordered {order:?}: {begun:?}"));
        if let (Ok(_), Task::ChangeVoters { promote, .. }) = (&begun, &order.task) {
            if context.plan.cuts_changes {
                // The network parts before all replicas know of the change.
                let topology = self.topology();
                let place = topology
                    .place_or_parents(order.shard)
                    .expect("a group of this cluster");
                let promoted = promote.iter().filter_map(|id| place.node_of(*id));
                let machines = promoted.fold(1 << machine, |all, node| all | 1 << machine_of(node));
                let within_us = 1 << context.rng.between(9, 14);
                let delay = context.rng.below(within_us);
                context.agenda.after(delay, Event::Split { machines });
            }
        }
        begun.is_ok()
    }

    /// Orders every leader here to hand over to a random voter. Whether one has begun to.
    pub fn transfer_leaderships(&mut self, context: &mut Context) -> bool {
        let orders = self.map_replicas(|shard| {
            let (replica, voters) = (&shard.replica, &shard.membership.voters);
            shard.leads().then(|| Order {
                to: self.shared.node_id(),
                shard: replica.shard(),
                term: replica.term(),
                based_on: replica.epoch(),
                task: Task::TransferLeader(voters[context.rng.index(voters.len())]),
            })
        });
        let orders = orders.iter().flatten();
        orders.filter(|order| self.obey(order, context)).count() > 0
    }
}
