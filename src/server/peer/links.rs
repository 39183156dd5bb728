//! Connects a worker to other nodes: delivers their frames, keeps links and replicas in line with
//! the topology, and ticks the Raft groups.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringfort_cluster::{codec, timers, NodeId};
use ringfort_node::peer::links_table::LinkName;
use ringfort_node::peer::{
    probe, AcceptedPeer, Channel, ControlHandler, LocalNode, PeerHandler, PeerServer, PeerWorker,
    WorkerLinks,
};
use ringfort_node::peers_of;
use ringfort_node::raft::{self, replicas::ReplicaError};
use ringfort_node::{forward, forward_link, planted};

use super::catch_up::{self, CatchUp};
use ringfort_node::os::tasks::{next_period, spawn_local};
use ringfort_node::Local;

/// The pause between liveness probes of a silent node.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// A worker's connections to other nodes, on its main thread.
pub(crate) struct WorkerPeers {
    local: Rc<Local>,
    home: Arc<LocalNode>,
    pub catch_up: Rc<CatchUp>,
    pub links: Rc<WorkerLinks>,
    serving: Rc<PeerServer>,
    /// The links hold it weakly.
    _sink: Rc<dyn PeerHandler>,
}

impl WorkerPeers {
    /// Takes over a connection that another node has opened.
    pub fn take_over(&self, accepted: AcceptedPeer) {
        self.serving.take_over(accepted);
    }
}

/// Delivers link events to the worker.
struct Sink {
    local: Weak<Local>,
    links: OnceCell<Rc<WorkerLinks>>,
}

impl Sink {
    fn with(&self, act: impl FnOnce(&Local)) {
        if let Some(local) = self.local.upgrade() {
            act(&local);
        }
    }
}

fn outgoing(local: &Local, node: NodeId, channel: Channel) -> LinkName {
    LinkName {
        node,
        is_outgoing: true,
        worker: local.number as u16,
        their_worker: 0,
        channel: channel.place(),
    }
}

fn incoming(local: &Local, from: PeerWorker, channel: Channel) -> LinkName {
    LinkName {
        node: from.node,
        is_outgoing: false,
        their_worker: from.worker,
        ..outgoing(local, from.node, channel)
    }
}

impl PeerHandler for Sink {
    fn frame(&self, from: PeerWorker, channel: Channel, frame: Bytes) -> bool {
        let mut is_readable = true;
        self.with(|local| {
            let mut worker = local.worker.lock();
            worker.cx.refresh_clock();
            worker.take_up_changes();
            is_readable = match channel {
                Channel::Raft => forward_link::on_raft_frame(&mut worker, from.node, frame),
                Channel::Forward => forward_link::on_frame(&mut worker, from, &frame),
            };
        });
        is_readable
    }

    fn end_of_batch(&self) {
        self.with(|local| {
            if local.worker.lock().cx.flush_wanted {
                local.want_turn();
            }
        });
    }

    fn peer_workers(&self, from: PeerWorker, channel: Channel, workers: u16) {
        self.with(|local| {
            local
                .shared
                .links
                .set_workers(incoming(local, from, channel), workers)
        });
    }

    fn workers_of(&self, node: NodeId) -> u16 {
        let local = self.local.upgrade();
        local.map_or(0, |local| local.shared.links.workers_of(node))
    }

    fn incoming_up(&self, from: PeerWorker, channel: Channel) {
        if let Some(links) = self.links.get() {
            links.nudge(from.node);
        }
        self.with(|local| {
            local.shared.links.up(incoming(local, from, channel));
            if channel == Channel::Forward {
                forward_link::on_incoming_up(&mut local.worker.lock(), from);
                local.want_turn();
            }
        });
    }

    fn incoming_down(&self, from: PeerWorker, channel: Channel) {
        self.with(|local| local.shared.links.down(&incoming(local, from, channel)));
        if channel == Channel::Forward {
            self.with(|local| {
                forward_link::on_incoming_down(&mut local.worker.lock(), from);
                local.want_turn();
            });
        }
    }

    fn link_up(&self, to: NodeId, channel: Channel) {
        tracing::debug!(node = %to, ?channel, "peer link up");
        self.with(|local| {
            local.shared.links.up(outgoing(local, to, channel));
            local.shared.topology.wake();
            let mut worker = local.worker.lock();
            if channel == Channel::Forward {
                forward_link::on_outgoing_up(&mut worker, to);
            }
            forward::retry_held(&mut *worker);
            local.want_turn();
        });
    }

    fn link_down(&self, to: NodeId, channel: Channel) {
        tracing::debug!(node = %to, ?channel, "peer link down");
        self.with(|local| {
            local.shared.links.down(&outgoing(local, to, channel));
            local.shared.topology.wake();
            if channel == Channel::Forward && !planted!(BrokenLinkNotReported) {
                forward_link::on_outgoing_down(&mut local.worker.lock(), to);
            }
            local.want_turn();
        });
    }

    fn connection_refused(&self, to: NodeId) {
        self.with(|local| {
            local.shared.links.note_refusal(to);
            raft::liveness::node_is_gone(&mut local.worker.lock().cx, to);
        });
    }

    fn wrong_node(&self, expected: NodeId, found: NodeId, address: &str) {
        tracing::warn!(address, %expected, %found, "a different node answers at a peer's address");
        self.with(|local| local.shared.links.note_replacement(expected));
    }
}

/// Opens the links. Call it on the worker's main thread, inside its `LocalSet`.
pub(crate) fn start(
    local: Local,
    home: &Arc<LocalNode>,
    peers: &[(NodeId, String)],
    control: ControlHandler,
) -> Rc<WorkerPeers> {
    let local = Rc::new(local);
    let sink = Rc::new(Sink {
        local: Rc::downgrade(&local),
        links: OnceCell::new(),
    });
    let incoming: Rc<dyn PeerHandler> = sink.clone();
    let number = local.number as u16;
    home.workers.get_or_init(|| local.shared.workers());
    let node = Arc::downgrade(&local.shared);
    let report = move || codec::encode(&node.upgrade()?.execution_report()?).ok();
    let _ = (home.execution).set(Box::new(move || report().unwrap_or_default()));
    let _ = home.scripts.set(local.shared.busy_scripts.clone());
    let links = Rc::new(WorkerLinks::new(home.clone(), number, &incoming));
    let _ = sink.links.set(links.clone());
    links.set_peers(peers);
    local.worker.lock().meet(links.clone());
    let catch_up = CatchUp::new(Local::clone(&local), home.clone(), links.clone());
    let snapshots = catch_up::snapshot_handler(&catch_up);
    let serving =
        PeerServer::lending_to(&links, home.clone(), incoming.clone(), control, snapshots);
    let peers = Rc::new(WorkerPeers {
        local,
        home: home.clone(),
        catch_up,
        links,
        serving,
        _sink: incoming,
    });
    spawn_local(ticks(peers.clone()));
    peers
}

/// Applies a newer topology: updates the links, and starts and drops replicas.
fn follow_topology(peers: &WorkerPeers) {
    let local = &peers.local;
    let worker = &mut *local.worker.lock();
    let Some(taken) = raft::topology::apply(worker) else {
        return;
    };
    let others = peers_of(&taken.topology, local.shared.node_id());
    peers.links.set_peers(&others);
    worker.nodes_changed();
    let state = worker.cx.shared.cluster_state().clone();
    let mut done = Ok(());
    // In one batch, because each write is synced. Failures are reported below, per replica.
    let _ = state.end_replicas(&taken.drop);
    for (group, id) in taken.drop {
        done = done.and(raft::replicas::drop_replica(worker, group, id));
    }
    let _ = state.begin_replicas(&taken.start);
    for (group, id) in taken.start {
        done = done.and(raft::replicas::start_replica(worker, group, id));
    }
    raft::healing::start_reset_groups(worker);
    if let Err(error) = done {
        // A removal that is in progress will end soon.
        if !matches!(error, ReplicaError::NotGone(_)) && worker.raft.may_warn(&mut worker.cx) {
            tracing::warn!(%error, "cannot apply the topology; will retry");
        }
        worker.raft.retry_topology();
    }
}

/// Runs [`follow_topology`] after doing its disk writes on a blocking thread, so that the worker's
/// other groups keep ticking.
async fn persist_and_follow(peers: Rc<WorkerPeers>, following: Rc<Cell<bool>>) {
    let local = &peers.local;
    let changes = raft::topology::ReplicaChanges::pending(&local.worker.lock().cx);
    if !changes.is_empty() {
        let shared = local.shared.clone();
        // `follow_topology` repeats a failed write and reports it.
        let _ = tokio::task::spawn_blocking(move || changes.persist(&shared)).await;
    }
    follow_topology(&peers);
    local.want_turn();
    following.set(false);
}

/// Probes whether a silent node's process is alive. `probing` are the nodes with a probe in flight.
async fn probe_silent(
    peers: Rc<WorkerPeers>,
    node: NodeId,
    probing: Rc<RefCell<BTreeSet<NodeId>>>,
) {
    let address = peers.links.address(node).unwrap_or_default();
    if let Some(report) = probe(&peers.home, node, address).await {
        peers.local.update(|worker| {
            raft::liveness::node_has_answered(&mut worker.raft, &mut worker.cx, node, &report);
        });
    }
    tokio::time::sleep(POLL_INTERVAL).await;
    probing.borrow_mut().remove(&node);
}

async fn ticks(peers: Rc<WorkerPeers>) {
    let local = &peers.local;
    let following = Rc::new(Cell::new(false));
    let probing: Rc<RefCell<BTreeSet<NodeId>>> = Rc::default();
    let mut due = tokio::time::Instant::now();
    loop {
        tokio::time::sleep_until(due).await;
        // Invariant 6: ticks missed during a pause are not replayed.
        due = next_period(timers::TICK);
        if let Some(relays) = peers.links.follow_routes().filter(|_| local.number == 0) {
            local.shared.links.set_relays(relays);
        }
        let has_new_topology = {
            let worker = local.worker.lock();
            worker.raft.has_new_topology(&worker.cx)
        };
        if has_new_topology && !following.replace(true) {
            spawn_local(persist_and_follow(peers.clone(), following.clone()));
        }
        // A node that shares no group with this one sends no heartbeats, and the links of one that executes for long time out.
        let mut silent = peers.links.quiet_nodes();
        {
            let worker = &mut *local.worker.lock();
            raft::replicas::collect_garbage(worker);
            worker.tick_groups();
            let now = worker.cx.monotonic();
            silent.extend(worker.raft.silent_nodes(now));
            silent.extend(local.shared.executions.others(now));
        }
        for node in silent {
            if probing.borrow_mut().insert(node) {
                let probe = probe_silent(peers.clone(), node, probing.clone());
                spawn_local(probe);
            }
        }
        local.want_turn();
    }
}
