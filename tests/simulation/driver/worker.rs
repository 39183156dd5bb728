//! The calls that the server's tasks make into one worker: `event_loop/turn.rs`, `peer/links.rs`
//! and `lifecycle/shutdown.rs` of `src/server`.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

use ringfort::node::multikey::{key_walks, many_keys};
use ringfort::node::peer::links_table::LinkName;
use ringfort::node::peer::{Channel, PeerWorker};
use ringfort::node::raft::topology::ReplicaChanges;
use ringfort::node::shard::Shard;
use ringfort::node::testing::SimulatedLinks;
use ringfort::node::{
    forward, forward_link, peers_of, raft, testing, ReadingThread, SharedWorker, ThreadTurn,
    Worker, WorkerGuard, WorkerParts,
};
use ringfort_cluster::controller::{BegunOrder, Order, OrderRefused, Task};
use ringfort_cluster::sim::Micros;
use ringfort_cluster::{Epoch, NodeId, ReplicaId, Term};

use super::connection::Connection;
use super::snapshots::Transfer;
use crate::bugs::{change_voters_one_by_one, forget_read_leases, plant_flaw, Bug};
use crate::cluster::machine_of;
use crate::context::{Context, Event, ProcessId, Timer};
use crate::links::{LinkEvent, WorkerLinks};
use crate::plan::MILLISECOND;
use crate::system;

/// With [`Plan::has_false_alarms`](crate::plan::Plan), one tick in this many brings one.
const TICKS_PER_FALSE_ALARM: u64 = 10;
/// What arrives within this time may share a turn.
const TURN_DELAY_US_MAX: Micros = 120;

/// What forward frames are searched for, to show that the workloads reach each part of the
/// protocols. The last is the start of a reply to RF.LOCK without values.
const COUNTED_IN_FRAMES: [(&str, &str); 8] = [
    ("RF.LZ", "compressed writes"),
    ("SETTLE", "sessions settled"),
    ("RF.READ", "reads logged"),
    ("RF.COMMIT", "RF.COMMIT sent"),
    ("RF.STAGE", "RF.STAGE sent"),
    ("RF.RESOLVE", "RF.RESOLVE sent"),
    ("RF.DELEGATE", "RF.DELEGATE sent"),
    ("*2\r\n$0\r\n\r\n$", "values omitted"),
];

pub struct SimWorker {
    pub(super) process: ProcessId,
    number: usize,
    pub(super) worker: SharedWorker,
    pub links: Rc<WorkerLinks>,
    /// By socket.
    pub(super) connections: BTreeMap<usize, Connection>,
    pub(super) reads: ReadingThread,
    pub(super) writes: ThreadTurn,
    /// Simple writes are staged, as when several threads serve the worker's clients.
    pub(super) stages_writes: bool,
    pub(super) transfers: Vec<Transfer>,
    /// When the next turn is scheduled.
    turn_at: Option<Micros>,
    /// By place: what the oracle and the losses were last told.
    seen: Vec<ReplicaState>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ReplicaState {
    id: Option<ReplicaId>,
    leads_in: Option<Term>,
    membership: Epoch,
}

impl SimWorker {
    pub fn start(process: ProcessId, parts: WorkerParts) -> Self {
        let (shared, number, seed) = (parts.shared.clone(), parts.number, parts.seed);
        let node = shared.node_id();
        let links = Rc::new(WorkerLinks::new(
            process,
            PeerWorker {
                node,
                worker: number,
            },
            shared.workers(),
        ));
        links.set_peers(&peers_of(&shared.topology.current(), node));
        let mut worker = Worker::start(parts);
        testing::connect(&mut worker, links.clone());
        let stats = shared.stats.reading()[usize::from(number)].clone();
        Self {
            process,
            number: number.into(),
            links,
            connections: BTreeMap::new(),
            reads: ReadingThread::new(shared, stats, seed),
            writes: ThreadTurn::new(&worker.cx.reader),
            stages_writes: seed % 2 == 0,
            transfers: Vec::new(),
            turn_at: None,
            seen: Vec::new(),
            worker: SharedWorker::new(worker, 1),
        }
    }

    pub fn lock(&self) -> WorkerGuard<'_> {
        self.worker.lock()
    }

    pub(super) fn want_turn(&self) {
        self.worker.wake(0).notify_one();
    }

    pub(super) fn end_step(&mut self, context: &mut Context) {
        self.links.transmit(context);
        let worker = self.worker.lock();
        (self.seen).resize(worker.cx.shards.len(), ReplicaState::default());
        for (shard, seen) in worker.cx.shards.iter().zip(&mut self.seen) {
            if let Some(split) = worker.cx.reader.next_map.origin(shard.id) {
                let is_first = (context.losses).split(split.parent, shard.id, &shard.membership);
                context.count("shards split", is_first.into());
            }
            seen.update(shard, self.process.machine, context);
        }
        let is_woken = pin!(self.worker.wake(0).notified()).enable();
        let is_wanted = worker.cx.flush_wanted || !worker.cx.io.pending_io[0].is_empty();
        drop(worker);
        if is_woken || is_wanted {
            let delay = context.rng.between(5, TURN_DELAY_US_MAX);
            self.schedule_turn(delay, context);
        }
    }

    fn schedule_turn(&mut self, delay: Micros, context: &mut Context) {
        let at = system::now() + delay;
        if self
            .turn_at
            .is_none_or(|scheduled| scheduled > at + TURN_DELAY_US_MAX)
        {
            self.turn_at = Some(at);
            let turn = Timer::Turn {
                worker: self.number,
            };
            context.agenda.at(at, Event::Process(self.process, turn));
        }
    }

    pub fn turn(&mut self, context: &mut Context) {
        if self.turn_at.take_if(|at| *at <= system::now()).is_none() {
            return;
        }
        context.count("turns", 1);
        let (some_wait, errands) = {
            let worker = &mut *self.worker.lock();
            if !worker.cx.shared.inboxes[self.number].is_empty() {
                worker.receive();
            }
            if !self.writes.is_empty() {
                self.writes.submit(worker);
            }
            for shard in &mut worker.cx.shards {
                forget_read_leases(context.plan.bug, &mut shard.replica);
            }
            many_keys::send_next_batch(worker);
            let some_wait = worker.flush_in_rounds();
            if worker.wants_turn() {
                self.want_turn();
            }
            (some_wait, std::mem::take(&mut worker.cx.io.pending_io[0]))
        };
        self.send_replies(errands, context);
        if some_wait {
            self.schedule_turn(MILLISECOND, context);
        }
    }

    pub(super) fn tick(&mut self, context: &mut Context) {
        self.handle(self.links.maintain(context), context);
        self.end_overdue_waits();
        let worker = &mut *self.worker.lock();
        if worker.raft.has_new_topology(&worker.cx) {
            self.follow_topology(worker);
        }
        raft::replicas::collect_garbage(worker);
        plant_flaw(context.plan.bug, &mut worker.raft.supports);
        worker.tick_groups();
        let now = worker.cx.monotonic();
        let holders = (worker.cx.shards.iter()).filter(|it| it.holds_read_lease(now));
        context.count("ticks with a read lease", holders.count() as u64);
        for (place, shard) in worker.cx.shards.iter().enumerate() {
            let replica = &shard.replica;
            if replica.lease_end() > Some(ringfort::node::monotonic_clock()) {
                (context.oracle.borrow_mut()).holds_lease(replica.shard(), replica.term());
            }
            if !shard.standing.decides_alone && !worker.cx.active.places().contains(&place) {
                context.count("ticks of idle leaders", shard.may_read(now).into());
                context.count(
                    "ticks of idle lease holders",
                    shard.holds_read_lease(now).into(),
                );
            }
        }
        let silent = worker.raft.silent_nodes(worker.cx.monotonic());
        for node in silent {
            let listener = context.listeners[machine_of(node)];
            let is_there = listener.is_some_and(|it| it.node == node)
                && context.connects(self.process.machine, machine_of(node));
            if is_there && context.plan.answers_probes {
                raft::liveness::node_is_busy(&mut worker.cx, node);
            }
        }
        for node in self.links.nodes() {
            let is_cut = || !context.connects(self.process.machine, machine_of(node));
            if context.plan.refuses_when_cut && is_cut() {
                raft::liveness::node_is_gone(&mut worker.cx, node);
            }
        }
        if context.plan.has_false_alarms && context.rng.one_in(TICKS_PER_FALSE_ALARM) {
            let nodes = self.links.nodes();
            if let Some(node) = nodes.get(context.rng.index(nodes.len())) {
                raft::liveness::node_is_gone(&mut worker.cx, *node);
            }
        }
        self.want_turn();
    }

    /// Starts and drops replicas. What fails is tried again with the next tick.
    fn follow_topology(&self, worker: &mut Worker) {
        let (shared, ahead) = (
            worker.cx.shared.clone(),
            ReplicaChanges::pending(&worker.cx),
        );
        if !ahead.is_empty() {
            let _ = ahead.persist(&shared);
        }
        let Some(changes) = raft::topology::apply(worker) else {
            return;
        };
        self.links
            .set_peers(&peers_of(&changes.topology, shared.node_id()));
        worker.nodes_changed();
        let mut done = Ok(());
        let _ = shared.cluster_state().end_replicas(&changes.drop);
        for (group, id) in changes.drop {
            done = done.and(raft::replicas::drop_replica(worker, group, id));
        }
        let _ = shared.cluster_state().begin_replicas(&changes.start);
        for (group, id) in changes.start {
            done = done.and(raft::replicas::start_replica(worker, group, id));
        }
        raft::healing::start_reset_groups(worker);
        if done.is_err() {
            worker.raft.retry_topology();
        }
    }

    pub(super) fn cycle(&mut self, context: &mut Context) {
        self.lock().cycle();
        self.send_snapshots(context);
        self.want_turn();
    }

    /// A slice of background work. True while there is more.
    pub(super) fn slice(&self) -> bool {
        let worker = &mut *self.lock();
        worker.background_step() | worker.expire_step() | key_walks::step(worker)
    }

    /// Passes on what the transport reports.
    pub fn handle(&self, events: impl IntoIterator<Item = LinkEvent>, context: &mut Context) {
        let worker = &mut *self.lock();
        for event in events {
            if !matches!(event, LinkEvent::Frame(..) | LinkEvent::NobodyListens(_)) {
                let (machine, number) = (self.process.machine, self.number);
                context.log(|| format!("machine {machine}, worker {number}: {event:?}"));
                self.want_turn();
            }
            let links = &worker.cx.shared.links;
            match event {
                LinkEvent::Frame(from, channel, frame) => {
                    worker.cx.refresh_clock();
                    worker.take_up_changes();
                    if channel == Channel::Raft {
                        raft::messages::receive_frame(worker, from.node, frame);
                    } else {
                        count_forward_frame(&frame, context);
                        assert!(
                            forward_link::on_frame(worker, from, &frame),
                            "an unreadable frame"
                        );
                    }
                }
                LinkEvent::IncomingUp(from, channel, workers) => {
                    links.set_workers(from.node, workers);
                    links.up(self.link_name(from.node, Some(from.worker), channel));
                    if channel == Channel::Forward {
                        forward_link::on_incoming_up(worker, from);
                    }
                }
                LinkEvent::IncomingDown(from, channel) => {
                    links.down(&self.link_name(from.node, Some(from.worker), channel));
                    if channel == Channel::Forward {
                        forward_link::on_incoming_down(worker, from);
                    }
                }
                LinkEvent::Up(to, channel) => {
                    links.up(self.link_name(to, None, channel));
                    if channel == Channel::Forward {
                        forward_link::on_outgoing_up(worker, to);
                    }
                    forward::retry_held(worker);
                }
                LinkEvent::Down(to, channel) => {
                    links.down(&self.link_name(to, None, channel));
                    if channel == Channel::Forward {
                        forward_link::on_outgoing_down(worker, to);
                    }
                }
                LinkEvent::NobodyListens(to) => raft::liveness::node_is_gone(&mut worker.cx, to),
            }
        }
    }

    /// `sender`: the worker there, for an incoming link.
    fn link_name(&self, node: NodeId, sender: Option<u16>, channel: Channel) -> LinkName {
        LinkName {
            node,
            is_outgoing: sender.is_none(),
            worker: self.number as u16,
            their_worker: sender.unwrap_or(0),
            channel: channel.place(),
        }
    }

    pub(super) fn obey(
        &self,
        order: &Order,
        context: &Context,
    ) -> Result<BegunOrder, OrderRefused> {
        let worker = &mut *self.lock();
        self.want_turn();
        let is_unchecked = context.has_bug(Bug::ChangeUncheckedForOthers);
        if is_unchecked && matches!(order.task, Task::ChangeVoters { .. }) {
            let (cx, now) = (&mut worker.cx, ringfort::node::monotonic_clock());
            let place = cx.place(cx.local_number(order.shard).expect("it is here"));
            cx.mark_ready(place);
            return change_voters_one_by_one(order, &mut cx.shards[place].replica, now);
        }
        raft::meta::execute_order(worker, order)
    }

    /// True when it leads nothing that another node could lead, and no node waits for it.
    pub(super) fn hand_over(&self) -> bool {
        let worker = &mut *self.lock();
        worker.raft.start_handover();
        forward::shutdown::announce(worker);
        raft::handover::groups_remaining(worker) + worker.forwarding.handshake.unreleased() == 0
    }

    pub(super) fn last_segment(&self) -> u64 {
        testing::log_segment(&self.lock())
    }

    /// The process ends: its sockets and links are closed.
    pub(super) fn disconnect(&mut self, context: &mut Context) {
        self.links.close(context);
        for (socket, connection) in std::mem::take(&mut self.connections) {
            if connection.has_socket() {
                context.reset(socket, context.now());
            }
        }
    }

    pub(super) fn stop(self) {
        self.worker.into_inner().stop();
    }
}

fn count_forward_frame(frame: &[u8], context: &mut Context) {
    context.count("forward frames", 1);
    let text = String::from_utf8_lossy(frame);
    for (pattern, name) in COUNTED_IN_FRAMES {
        context.count(name, text.contains(pattern).into());
    }
}

impl ReplicaState {
    fn update(&mut self, shard: &Shard, machine: usize, context: &mut Context) {
        let (replica, group) = (&shard.replica, shard.replica.shard());
        let now = Self {
            id: shard.standing.is_held.then(|| replica.id()),
            leads_in: replica.is_leader().then(|| replica.term()),
            membership: shard.membership.epoch,
        };
        let before = std::mem::replace(self, now);
        if now == before {
            return;
        }
        if let Some(id) = before.id.filter(|_| now.id != before.id) {
            context.log(|| format!("machine {machine} drops replica {id} of shard {group}"));
            context.losses.dropped((group, id));
        }
        let Some(id) = now.id else {
            return;
        };
        let (applied, membership) = (shard.applied().0, &shard.membership);
        let role = now
            .leads_in
            .map_or("follows".into(), |term| format!("leads in term {term}"));
        context.log(|| {
            format!("machine {machine}, shard {group}: replica {id} {role} at {applied}, {membership:?}")
        });
        context.losses.started((group, id), machine);
        context.losses.note_membership(group, membership);
        context.count(
            "replicas started",
            u64::from(before.id != now.id && membership.is_unknown()),
        );
        if let Some(term) = now.leads_in.filter(|_| now.leads_in != before.leads_in) {
            context.oracle.borrow_mut().elected(group, term, id);
        }
    }
}
