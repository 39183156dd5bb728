//! A worker: a share of the node's groups and connections, and the subsystems that serve them. This
//! folder is the top layer. It runs the request path and the turn, and has one file per subsystem
//! that implements the subsystem's host trait. Knows no sockets.

mod admission;
mod async_log;
mod batched_reads;
pub(crate) mod cycle;
mod drive;
mod execute;
mod follower_reads;
pub mod forward;
mod group_map;
pub(crate) mod host;
mod joins;
mod key_load;
mod key_survey;
pub(crate) mod local;
pub(crate) mod lock;
mod log_room;
mod memory;
mod multikey;
pub mod node_commands;
mod offload;
pub(crate) mod places;
mod positions;
mod publishers;
mod raft;
mod requests;
mod sampling;
mod search;
mod shard_totals;
pub(crate) mod shared_worker;
mod splits;
pub(crate) mod staged_writes;
mod sync;
mod tasks;
#[cfg(test)]
pub(crate) mod tests;
mod turn;
mod txn;
mod upkeep;
pub(crate) mod usage;
mod users;
mod watch;

use std::rc::Rc;
use std::sync::Arc;

use crate::context::Dispatcher;
use ringfort_cluster::GroupMap;
use ringfort_commands::CommandNames;
use ringfort_durability::wal::Wal;
use ringfort_settings::LiveView;
use ringfort_store::{EventFilter, Rng};

use super::blocking::Blocking;
use super::forward::Forwarding;
use super::group::GroupReplica;
use super::host::NodeHost;
use crate::batched_reads::BatchedReads;
use crate::changefeed::feed::WorkerFeeds;
use crate::context::clock::WorkerClock;
use crate::context::log::WorkerLog;
use crate::context::turn::WorkerTurn;
use crate::context::Context;
use crate::forward::peer_outbox::PeerOutbox;
use crate::membership::view::ViewReader;
use crate::memory::budgets::LogShares;
use crate::memory::defrag::Defragmenter;
use crate::memory::eviction::Evictor;
use crate::memory::expiry::Expiry;
use crate::metrics::hot_keys::HotKeySampler;
use crate::metrics::key_load::KeyLoadSampler;
use crate::multikey::BatchedCommands;
use crate::offload::Offload;
use crate::os::allocator::begin_worker_memory;
use crate::peer::links_table::LinkBacklog;
use crate::peer::WorkerLinks;
use crate::raft::RaftDriver;
use crate::reply::io::{Message, ReplyRouter};
use crate::request::reader::RequestReader;
use crate::search::WorkerSearch;
use crate::shared::Shared;
use crate::snapshot::writer::WorkerSnapshots;
use crate::state::execution::ExecutionTimer;
use crate::txn::driver::Transactions;
use follower_reads::FollowerReads;

/// [`Worker::run_part`] takes clients' requests, [`Worker::receive`] takes other workers' messages,
/// and [`Worker::flush_in_rounds`] ends the turn that they have joined.
pub struct Worker {
    pub cx: Context,
    pub shared: Arc<Shared>,
    pub raft: RaftDriver,
    pub snapshots: WorkerSnapshots,
    pub(super) offload: Offload,
    batched: BatchedCommands,
    /// Messages for other nodes; `None` without a peer port.
    pub(super) peers: Option<PeerOutbox>,
    pub(super) feeds: WorkerFeeds,
    /// What commands see of the node. It owns the subscriptions, because commands change them.
    pub host: NodeHost,
    pub forwarding: Forwarding,
    batched_reads: BatchedReads,
    follower_reads: FollowerReads,
    splits: splits::Splits,
    pub(super) evictor: Evictor,
    pub(super) expiry: Expiry,
    defrag: Defragmenter,
    log_shares: LogShares,
    published: shard_totals::Published,
    known_sizes: usage::KnownSizes,
    pub blocking: Blocking,
    pub(super) transactions: Transactions,
    pub sampler: sampling::Sampler,
    search: WorkerSearch,
}

/// The inputs of [`Worker::start`].
pub struct WorkerParts {
    pub number: u16,
    pub workers: u16,
    /// [`RequestReader::map`] and [`RequestReader::next_map`].
    pub maps: (GroupMap, GroupMap),
    /// At least one.
    pub groups: Vec<GroupReplica>,
    pub io: ReplyRouter,
    pub shared: Arc<Shared>,
    pub live: LiveView,
    pub wal: Option<Wal>,
    pub sync_always: bool,
    pub snapshots: WorkerSnapshots,
    pub seed: u64,
}

impl Worker {
    fn new(parts: WorkerParts) -> Self {
        let host = NodeHost::new(parts.shared.clone(), parts.number);
        parts.shared.busy_scripts.join(Some(parts.number));
        crate::host::answer_scripts(&parts.shared);
        let key_load = KeyLoadSampler::new(parts.shared.hot_keys.clone());
        let hash_seed = parts.groups[0].databases.seed();
        let names = CommandNames::of(parts.shared.settings.startup()).map(Arc::new);
        let reader = RequestReader::new(
            parts.maps.clone(),
            parts.number,
            parts.workers,
            hash_seed,
            names,
        );
        Self {
            host,
            search: WorkerSearch::new(parts.shared.search.clone()),
            evictor: Evictor::new(parts.number, parts.shared.eviction.clone()),
            raft: RaftDriver::new(&parts.shared.topology.current(), parts.number, parts.seed),
            cx: Context {
                number: parts.number,
                reader: Arc::new(reader),
                view: ViewReader::new(&parts.shared.view),
                shared: parts.shared.node.clone(),
                live: parts.live,
                clock: WorkerClock::new(),
                execution: ExecutionTimer::new(&parts.shared.executions, parts.number),
                rng: Rng::new(parts.seed),
                groups: parts.groups,
                splitting: Vec::new(),
                active: Default::default(),
                turn: WorkerTurn::default(),
                flush_wanted: false,
                log: WorkerLog::new(parts.wal, parts.sync_always),
                io: parts.io,
                events: EventFilter::default(),
                scan_runs: (0, 0),
            },
            shared: parts.shared,
            offload: Offload::default(),
            batched: BatchedCommands::default(),
            snapshots: parts.snapshots,
            peers: None,
            forwarding: Forwarding::new(parts.seed),
            batched_reads: BatchedReads::new(parts.seed),
            follower_reads: FollowerReads::default(),
            splits: Default::default(),
            blocking: Blocking::new(parts.number, parts.maps.0),
            transactions: Transactions::default(),
            expiry: Expiry::default(),
            defrag: Defragmenter::default(),
            log_shares: LogShares::default(),
            published: Default::default(),
            known_sizes: Default::default(),
            feeds: WorkerFeeds::default(),
            sampler: sampling::Sampler::new(HotKeySampler::new(parts.seed, hash_seed), key_load),
        }
    }

    /// Call once on each additional thread of the worker.
    pub fn begin_thread(&self) {
        begin_worker_memory(self.cx.number);
        self.cx.shared.busy_scripts.join(Some(self.cx.number));
        crate::host::answer_scripts(&self.shared);
        self.cx.io.configure_thread();
    }

    /// Whether another turn should run soon.
    #[inline]
    pub fn wants_turn(&self) -> bool {
        self.cx.flush_wanted || !self.batched.is_empty()
    }

    /// Whether there are other nodes.
    pub fn has_others(&self) -> bool {
        let peers = self.peers.as_ref();
        peers.is_some_and(|peers| !peers.nodes().is_empty())
    }

    /// Connects the worker to the other nodes.
    pub fn meet(&mut self, links: Rc<WorkerLinks>) {
        self.peers = Some(PeerOutbox::new(links));
        self.update_turn_limit();
    }

    /// The set of peer links has changed.
    pub fn nodes_changed(&mut self) {
        self.peers.iter_mut().for_each(PeerOutbox::nodes_changed);
        self.update_turn_limit();
    }

    /// The bytes queued on each outgoing link of this worker.
    pub fn backlogs(&self) -> Vec<LinkBacklog> {
        let Some(peers) = &self.peers else {
            return Vec::new();
        };
        let bytes = |node, channel| peers.backlog_bytes(node, channel);
        self.cx.shared.links.backlogs(self.cx.number, bytes)
    }

    /// Whether messages for other nodes are waiting. Only the worker's first thread can send them.
    pub fn waits_for_own_thread(&self) -> bool {
        let peers = self.peers.as_ref();
        peers.is_some_and(PeerOutbox::waits_for_own_thread) || self.batched_reads.has_unsent()
    }

    /// Starts the replicas and applies the settings. The worker is then ready to serve.
    pub fn start(parts: WorkerParts) -> Self {
        let mut worker = Self::start_replicas(parts);
        // Clients can arrive before the first tick applies the topology.
        let topology = worker.cx.shared.topology.current();
        crate::raft::topology::adopt_semantics(&mut worker, &topology);
        worker.flush();
        worker
    }

    /// Leaves each group at the semantics version of its snapshot and log.
    fn start_replicas(parts: WorkerParts) -> Self {
        let mut worker = Self::new(parts);
        worker.cx.io.map_version = worker.cx.reader.map.version();
        let reader = worker.cx.reader.clone();
        worker.replace_maps(reader.map.clone(), reader.next_map.clone());
        worker.align_groups();
        worker.take_up_map();
        worker.cx.active.adopt(worker.cx.groups.len());
        (worker.cx.groups.iter())
            .for_each(|it| worker.cx.shared.joins.publish(it, worker.cx.now()));
        worker.begin_with_clock();
        #[cfg(feature = "testing")]
        crate::testing::observe(|it| it.started(&mut worker));
        let mut places = crate::raft::start(&mut worker);
        worker.drive(&mut places);
        worker.advance_splits();
        (0..worker.cx.groups.len())
            .for_each(|place| worker.raft.publish_topology(&worker.cx, place));
        worker.log_initial_limits();
        worker.take_up_settings();
        worker.flush();
        worker.cycle();
        worker.publish();
        worker.flush();
        worker
    }

    /// Writes what is pending, then syncs and closes the log.
    pub fn stop(mut self) {
        self.flush();
        if let Some(wal) = self.cx.log.wal.take() {
            let error = wal.close().err().map(|error| error.to_string());
            if let Some(error) = &error {
                tracing::error!(error, "cannot close the write-ahead log");
            }
            let lifecycle = &self.cx.shared.lifecycle;
            lifecycle.set_write_error(self.cx.number, error);
        }
    }

    /// Processes the messages of other workers and of background threads.
    pub fn receive(&mut self) {
        let mut batch = self.cx.shared.inboxes[usize::from(self.cx.number)].take();
        self.cx.refresh_clock();
        self.take_up_changes();
        // One batch goes into one record: it may hold the parts of an MSET.
        self.cx.turn.is_held = true;
        for message in batch.drain(..) {
            match message {
                Message::Run(forwarded) => self.run_forwarded(&forwarded),
                Message::Done(done) => self.cx.io.receive_reply(done),
                Message::Raft(from, packet) => {
                    crate::raft::messages::receive_packet(self, from, *packet)
                }
                Message::Published(published) => {
                    self.cx.shared.inboxes[usize::from(self.cx.number)]
                        .message_taken(published.cost());
                    crate::notify::take_message(self, published);
                }
                Message::Slow(target, commands) => self.cx.io.route_slow(target, commands),
                Message::Task(task) => task.run(self),
            }
        }
        self.cx.turn.is_held = false;
        self.cx.flush_wanted = true;
    }
}
