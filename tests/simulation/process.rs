//! One process of a node: starts the production `serve`, and inspects the workers between their steps.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringfort::daemon::{self, StopSignals};
use ringfort::node::group::GroupReplica;
use ringfort::node::metrics::report::ServingState;
use ringfort::node::os::simulated::Machine;
use ringfort::node::peer::PeerWorker;
use ringfort::node::raft::meta;
use ringfort::node::{monotonic_clock, testing, Shared, Worker};
use ringfort::settings::Builder;
use ringfort_cluster::sim::Clock;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{Epoch, NodeId, ReplicaId, Term, Topology};
use tokio::sync::mpsc::{unbounded_channel, UnboundedSender};

use crate::cluster::{host_of, Flags};
use crate::context::Context;
use crate::faults::crash_during_split;
use crate::kernel::{self, Exit, Pid};

pub struct Process {
    pub pid: Pid,
    pub machine: usize,
    /// Once it has found its cluster and loaded its data.
    pub shared: Option<Arc<Shared>>,
    pub is_shutting_down: bool,
    /// As of the last inspection: the worker that leads the meta group.
    pub meta_leader: Option<u16>,
    system: Rc<Machine>,
    signals: UnboundedSender<()>,
    /// By worker and place: what the oracle and the losses were last told.
    seen: BTreeMap<u16, Vec<ReplicaState>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ReplicaState {
    id: Option<ReplicaId>,
    leads_in: Option<Term>,
    membership: Epoch,
}

impl Process {
    pub fn start(machine: usize, system: Rc<Machine>, clock: Clock, flags: Flags) -> Self {
        let pid = kernel::with(|it| it.new_process(host_of(machine), system.clone(), clock));
        let (signals, receiver) = unbounded_channel();
        kernel::spawn(pid, move || {
            let flags = flags.iter().map(|(name, value)| (*name, value.as_str()));
            let settings = Builder::new().flags(flags).expect("valid settings").build();
            let signals = Some(StopSignals::Channel(receiver));
            match daemon::serve(&Arc::new(settings), None, signals) {
                Ok(()) => Exit::Stopped,
                Err(error) if daemon::is_rejection(&error) => Exit::Rejected(error.to_string()),
                Err(error) => Exit::Failed(error.to_string()),
            }
        });
        Self {
            pid,
            machine,
            shared: None,
            is_shutting_down: false,
            meta_leader: None,
            system,
            signals,
            seen: BTreeMap::new(),
        }
    }

    /// SIGTERM.
    pub fn terminate(&mut self) {
        self.is_shutting_down = true;
        let _ = self.signals.send(());
    }

    /// SIGKILL.
    pub fn kill(self, context: &mut Context) {
        kernel::with(|it| it.kill(self.pid));
        for (name, count) in self.system.reached.take() {
            context.count(name, count as u64);
        }
        if let Some(stats) = self.shared.as_ref().map(|it| &it.stats) {
            context.count("snapshots", stats.sum(|worker| &worker.snapshots_taken));
            context.count("evictions", stats.totals().evicted_keys);
        }
        // No destructor runs in a process that was killed.
        std::mem::forget(self);
    }

    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.shared.as_ref().map(|it| it.topology.current())
    }

    /// Whether it has finished its start, and was not told to stop.
    pub fn is_serving(&self) -> bool {
        self.is_ready() && !self.is_shutting_down
    }

    pub fn has_used_relay(&self) -> bool {
        self.system.reached.borrow().contains_key("relays used")
    }

    /// Also while it delays its stop.
    pub fn is_ready(&self) -> bool {
        self.shared.as_ref().map(|it| it.lifecycle.phase()) == Some(ServingState::Ready)
    }

    pub fn reports_lack_of_room(&self) -> bool {
        (self.shared.iter()).any(|it| it.stats.sum(|worker| &worker.shards_without_room) > 0)
    }

    /// Skips workers that are in the middle of a turn, where they wait for their disk.
    pub fn map_workers<T>(&self, mut act: impl FnMut(&mut Worker) -> T) -> Vec<T> {
        kernel::with(|it| it.enter(self.pid));
        let workers = self.shared.iter().flat_map(|it| testing::workers(it));
        workers
            .filter_map(|it| Some(act(&mut *testing::try_lock(&it)?)))
            .collect()
    }

    /// Whether it tells other nodes that it executes a long command.
    pub fn is_executing(&self) -> bool {
        kernel::with(|it| it.enter(self.pid));
        self.shared
            .as_ref()
            .is_some_and(|it| it.execution_report().is_some())
    }

    /// Whether all workers run, and [`Process::map_workers`] skips none.
    pub fn is_inspectable(&self) -> bool {
        let workers = self.shared.as_ref().map(|it| usize::from(it.workers()));
        Some(self.map_workers(|_| ()).len()) == workers
    }

    /// Reads every replica that takes part in its group.
    pub fn map_replicas<T>(&self, mut read: impl FnMut(&GroupReplica) -> T) -> Vec<T> {
        let mut all = Vec::new();
        self.map_workers(|worker| {
            let held = worker.cx.groups.iter().filter(|it| it.standing.is_held);
            all.extend(held.map(&mut read));
        });
        all
    }

    /// Whether a blocked command from the first worker of another node waits here.
    pub fn has_waiter_of(&self, node: NodeId) -> bool {
        let peer = PeerWorker { node, worker: 0 };
        self.map_workers(|it| testing::has_waiter_of(it, peer))
            .contains(&true)
    }

    /// By worker: the number of the log segment that is being written.
    pub fn last_segments(&self) -> BTreeMap<u64, u64> {
        let segments = self.map_workers(|it| (it.cx.number.into(), testing::log_segment(it)));
        segments.into_iter().collect()
    }

    /// Records elections and changes of membership. To be called after each step of a worker.
    pub fn inspect(&mut self, context: &mut Context) {
        let (mut seen, mut meta_leader) = (std::mem::take(&mut self.seen), self.meta_leader);
        self.map_workers(|Worker { cx, .. }| {
            if cx.worker_of_group(META_GROUP) == Some(cx.number) {
                meta_leader = meta::leader_term(cx).map(|_| cx.number);
            }
            let seen = seen.entry(cx.number).or_default();
            seen.resize(cx.groups.len(), ReplicaState::default());
            for (group, seen) in cx.groups.iter().zip(seen) {
                let origin = cx.reader.next_map.parent(group.id);
                if origin
                    .is_some_and(|parent| context.losses.split(parent, group.id, &group.membership))
                {
                    context.count("shards split", 1);
                }
                if group.recovered_from().is_some() {
                    crash_during_split(self.machine, context);
                }
                seen.update(group, self.machine, context);
            }
        });
        (self.seen, self.meta_leader) = (seen, meta_leader);
    }

    /// To be called every tick.
    pub fn check_leases(&self, context: &mut Context) {
        self.map_workers(|Worker { cx, .. }| {
            let now = monotonic_clock();
            for (place, group) in cx.groups.iter().enumerate() {
                let (replica, is_holder) = (&group.replica, group.holds_read_lease(now));
                context.count("ticks with a read lease", is_holder.into());
                if replica.lease_end() > Some(now) {
                    (context.probe.state().oracle).holds_lease(replica.group(), replica.term());
                }
                if !group.standing.decides_alone && !cx.active.places().contains(&place) {
                    context.count("ticks of idle leaders", group.may_read(now).into());
                    context.count("ticks of idle lease holders", is_holder.into());
                }
            }
        });
    }
}

impl ReplicaState {
    fn update(&mut self, local: &GroupReplica, machine: usize, context: &mut Context) {
        let (replica, group) = (&local.replica, local.replica.group());
        let now = Self {
            id: local.standing.is_held.then(|| replica.id()),
            leads_in: replica.is_leader().then(|| replica.term()),
            membership: local.membership.epoch,
        };
        let before = std::mem::replace(self, now);
        if now == before {
            return;
        }
        if let Some(id) = before.id.filter(|_| now.id != before.id) {
            context.log(|| format!("machine {machine} drops replica {id} of group {group}"));
            context.losses.dropped((group, id));
        }
        let Some(id) = now.id else {
            return;
        };
        let (applied, membership) = (local.applied().0, &local.membership);
        let role = now
            .leads_in
            .map_or("follows".into(), |term| format!("leads in term {term}"));
        context.log(|| {
            format!("machine {machine}, group {group}: replica {id} {role} at {applied}, {membership:?}")
        });
        context.losses.started((group, id), machine);
        context.losses.note_membership(group, membership);
        context.count(
            "replicas started",
            u64::from(before.id != now.id && membership.is_unknown()),
        );
        if let Some(term) = now.leads_in.filter(|_| now.leads_in != before.leads_in) {
            context.probe.state().oracle.elected(group, term, id);
        }
    }
}
