//! Drives a worker's Raft replicas: ticks, messages, leadership and the replica lifecycle.
//!
//! [`RaftDriver`] holds the state that spans a worker's replicas. An operation that can change a
//! replica's role is a function over [`RaftHost`], because the subsystems above must be notified
//! at once. The consensus algorithm and all placement decisions are in `ringfort_cluster`.

pub(crate) mod children;
pub(crate) mod conditions;
mod deferred_acks;
pub mod handover;
pub mod healing;
pub mod install;
pub(crate) mod joins;
pub mod leadership;
mod link_check;
pub mod liveness;
pub mod messages;
pub mod meta;
mod pairs;
mod read_leases;
pub mod recover;
pub mod replicas;
mod support;
pub mod suspects;
pub mod topology;
pub(crate) mod verdicts;
mod watch;

use bytes::Bytes;
use ringfort_cluster::entry::Omission;
use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::replica::support::Supports;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Epoch, GroupId, Monotonic, NodeId};

use crate::context::log::WorkerLog;
use crate::context::{Context, Dispatcher};
use crate::group::GroupReplica;
use crate::membership::impairment::Impairment;
use crate::membership::shutdown::ShutdownHandshake;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::snapshot::replica_gc::ReplicaGc;
use crate::snapshot::writer::WorkerSnapshots;
use messages::RaftTransport;

/// Followers pause below this much free log space. It exceeds one round of messages.
const FOLLOWER_SPACE_BYTES_MIN: u64 = 8 << 20;
/// Minimum interval between warnings about operations that are retried on every tick.
const WARNING_INTERVAL_US: u64 = 5_000_000;

/// The Raft state of one worker, apart from the replicas themselves.
pub struct RaftDriver {
    /// The epoch of the topology that this worker has applied.
    pub topology_epoch: Epoch,
    /// That topology is applied again until they are dropped.
    has_replicas_to_drop: bool,
    /// The cluster has removed this node.
    pub is_removed: bool,
    pub healing: healing::Healing,
    contacts: liveness::NodeContacts,
    conditions: conditions::Conditions,
    exclusions: pairs::KnownExclusions,
    pub supports: Supports,
    /// The workers that may have blocked commands or locks on this node.
    pub(crate) watch: watch::PeerWatch,
    /// Set while the worker gives up all its leaderships.
    handover: Option<handover::Handover>,
    readers: read_leases::Readers,
    installation: install::Installation,
    gc: ReplicaGc,
    /// Lagging followers of the groups led here at the last count; `None` after a membership
    /// change.
    lagging_followers: Option<usize>,
    /// Their number by place, as of each group's last visit.
    lagging_by_place: Vec<usize>,
    warned_at: Option<Monotonic>,
}

/// The parts of a worker that Raft operations use, borrowed together.
pub struct RaftParts<'a> {
    pub raft: &'a mut RaftDriver,
    pub cx: &'a mut Context,
    pub snapshots: &'a mut WorkerSnapshots,
    /// `None` without a peer port.
    pub transport: Option<&'a mut dyn RaftTransport>,
    /// Knows which other nodes are shutting down.
    pub shutdowns: &'a ShutdownHandshake,
}

/// What Raft needs from the worker, and the events that it reports to higher subsystems.
pub trait RaftHost: Dispatcher {
    fn raft_parts(&mut self) -> RaftParts<'_>;

    /// Waits for a log record that another thread is writing.
    fn await_log(&mut self);

    /// Adds a command to the turn of the replica at `place`, without routing it.
    fn propose_at(&mut self, place: usize, invocation: &Invocation, target: ReplyTo);

    /// Completes an abridged entry with the commands that this worker has forwarded, if it still has them.
    fn restore_entry(&mut self, sent: &[u8], omissions: &[Omission]) -> Option<Bytes>;

    /// Proposes the configured encoding limits in the groups led here that have other ones.
    fn propose_limits(&mut self);

    /// Has the leader at `place` log a change of its slots, once its transactions allow that.
    fn begin_split(&mut self, place: usize, entry: RegroupEntry);

    /// The replica at `place` has started to accept commands.
    fn on_leadership_gained(&mut self, place: usize);

    /// The local replica of `group` no longer accepts commands.
    fn on_leadership_lost(&mut self, group: GroupId);

    /// The replica at `place` has gained or lost leadership, or leads in another term. Unless
    /// `same_term`, another replica may have led in between. `unproposed` were in its turn.
    fn on_role_changed(
        &mut self,
        place: usize,
        leads: bool,
        same_term: bool,
        unproposed: Vec<Forwarded>,
    );

    /// `group` has a new leader, or none is known.
    fn on_leader_changed(&mut self, group: GroupId, leader: Option<NodeId>);

    /// The node's lease has expired or was acquired.
    fn on_lease_changed(&mut self);

    /// The cluster has removed this node.
    fn on_node_removed(&mut self);

    /// The data of the group at `place` was discarded.
    fn on_group_cleared(&mut self, place: usize);

    /// The data of the group at `place` was replaced by a snapshot from its leader.
    fn on_snapshot_installed(&mut self, place: usize);
}

impl RaftDriver {
    /// For a worker of a node that starts with this topology. `seed` is random.
    pub(crate) fn new(topology: &Topology, worker: u16, seed: u64) -> Self {
        Self {
            topology_epoch: Epoch::ZERO,
            has_replicas_to_drop: false,
            is_removed: false,
            healing: healing::Healing::new(topology),
            contacts: Default::default(),
            conditions: Default::default(),
            exclusions: Default::default(),
            supports: Supports::new(worker, seed),
            watch: Default::default(),
            handover: None,
            readers: Default::default(),
            installation: Default::default(),
            gc: ReplicaGc::default(),
            lagging_followers: None,
            lagging_by_place: Vec::new(),
            warned_at: None,
        }
    }

    /// Rate limit for warnings about operations that are retried on every tick.
    pub fn may_warn(&mut self, cx: &mut Context) -> bool {
        let now = cx.refresh_monotonic();
        let is_recent = |at| now.since_us(at) < WARNING_INTERVAL_US;
        if self.warned_at.is_some_and(is_recent) {
            return false;
        }
        self.warned_at = Some(now);
        true
    }

    /// Counts the lagging followers of the groups led here, unless there were none and no recount
    /// `is_due`. One that has caught up is reported promptly: it can then be promoted, and the next
    /// move can start.
    pub(crate) fn count_lagging_followers(&mut self, cx: &Context, is_due: bool) {
        if self.lagging_followers == Some(0) && !is_due {
            return;
        }
        self.lagging_by_place.resize(cx.groups.len(), 0);
        for &place in cx.active.places() {
            let group = &cx.groups[place];
            self.lagging_by_place[place] = match group.meta.is_none() && group.leads() {
                true => group.replica.copies_behind(),
                false => 0,
            };
        }
        let lagging = self.lagging_by_place.iter().sum();
        let before = self.lagging_followers.replace(lagging);
        if before.is_none_or(|before| lagging < before) {
            cx.shared.topology.wake();
        }
        cx.io.stats.copies_behind.set(lagging as u64);
    }

    /// The nodes to probe: they are either dead or busy. Call it on every tick.
    pub fn silent_nodes(&mut self, now: Monotonic) -> Vec<NodeId> {
        self.contacts.silent(now, self.supports.is_idle())
    }
}

/// Whether this node has a replica of the group, and other nodes have one too.
fn is_replicated(group: &GroupReplica) -> bool {
    group.standing.is_held && !group.standing.decides_alone
}

/// Starts the replicas when the worker starts. Returns their places, which are to be driven.
pub(crate) fn start(host: &mut impl RaftHost) -> Vec<usize> {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let is_held = |place: &usize| cx.groups[*place].standing.is_held;
    let places: Vec<usize> = (0..cx.groups.len()).filter(is_held).collect();
    for &place in &places {
        raft.refresh_membership(cx, place);
        let group = &mut cx.groups[place];
        if group.standing.decides_alone {
            group.replica.campaign();
        } else if group.applied().0.get() == 0 {
            group.replica.begin_first_election();
            raft.healing.unconfigured.insert(place);
        }
    }
    places
}

/// Advances time for the active replicated groups. Returns the time of the tick.
pub(crate) fn tick(host: &mut impl RaftHost) -> Monotonic {
    let now = host.cx_mut().refresh_monotonic();
    healing::tick(host, now);
    liveness::excuse_loaded_nodes(host.raft_parts());
    support::tick(host.raft_parts(), now);
    read_leases::tick(host.raft_parts(), now);
    for at in 0..host.cx().active.places().len() {
        let RaftParts { raft, cx, .. } = host.raft_parts();
        let place = cx.active.places()[at];
        if cx.groups[place].awaits_verdict() {
            verdicts::advance(cx, place);
        }
        if !is_replicated(&cx.groups[place]) || raft.healing.awaits_renewal(&cx.groups[place], now)
        {
            continue;
        }
        raft.fortify(cx, place);
        let group = &mut cx.groups[place];
        let mut needs_tick = !group.replica.is_quiescent();
        group
            .replica
            .stand_back(raft.conditions.yields_for.is_some());
        if (group.standing.leader).is_some_and(|it| raft.conditions.may_abdicate(it)) {
            group.replica.expect_abdication();
        }
        if !cx.log.may_follow && !group.replica.is_leader() {
            // It is not driven, so its responses would pile up for as long as the disk is full.
            group.replica.discard_messages();
        }
        group.replica.tick(now);
        // Commands in flight and transfers have timeouts.
        let has_timeouts = !group.is_drained()
            || group.standing.is_handing_over()
            || group.standing.awaits_clock_check;
        needs_tick |= pairs::has_pair(group) && pairs::tick(host.raft_parts(), place);
        if needs_tick {
            host.cx_mut().mark_ready(place);
        }
        if needs_tick || has_timeouts {
            leadership::refresh(host, place);
        }
    }
    now
}

/// Adds to `active` the replicas that a tick or a message has made ready and that can be driven.
pub(crate) fn take_ready_replicas(cx: &mut Context, active: &mut Vec<usize>) {
    if cx.turn.ready_replicas.is_empty() {
        return;
    }
    // Those that are in both lists are added again below.
    active.retain(|&place| {
        let group = &cx.groups[place];
        !(group.standing.is_stirred && group.standing.is_held && may_drive(group, &cx.log))
    });
    cx.turn.ready_replicas.retain(|&place| {
        let group = &mut cx.groups[place];
        if !may_drive(group, &cx.log) {
            return true;
        }
        group.standing.is_stirred = false;
        if group.standing.is_held {
            active.push(place);
        }
        false
    });
}

fn may_drive(group: &GroupReplica, log: &WorkerLog) -> bool {
    // A follower without log space stays silent; the others can still form a quorum.
    (log.may_follow || group.replica.is_leader()) && !group.replica.is_writing()
}

/// Acts on the outputs of the replica at `place`: messages to send, followers that need a
/// snapshot, a snapshot to install, and new entries.
pub(crate) fn handle_outputs(host: &mut impl RaftHost, place: usize) {
    messages::send_outputs(host.raft_parts(), place);
    let RaftParts { cx, snapshots, .. } = host.raft_parts();
    let now = cx.monotonic();
    for request in cx.turn.outputs.snapshot_requests.drain(..) {
        snapshots.request_transfer(&mut cx.groups[place], request, now);
    }
    if let Some(snapshot) = cx.turn.outputs.snapshot.take() {
        install::replace_data(host, place, &snapshot);
    }
    let cx = host.cx_mut();
    cx.groups[place].note_unapplied(&cx.turn.outputs.entries);
}

/// Pauses followers before the disk is full, and resumes them: they cannot refuse entries.
pub(crate) fn check_follower_space(raft: &mut RaftDriver, cx: &mut Context) {
    let is_paused = &cx.io.stats.health.replication_paused;
    let free_bytes = cx.log.wal.as_ref().map_or(u64::MAX, |wal| wal.room());
    let may_follow = free_bytes >= FOLLOWER_SPACE_BYTES_MIN;
    if may_follow && cx.log.may_follow || !cx.groups.iter().any(is_replicated) {
        return is_paused.set(0);
    }
    if cx.log.may_follow {
        raft.supports.end_all();
    }
    is_paused.set(u64::from(!may_follow));
    if !may_follow {
        cx.shared
            .impairments
            .note(Impairment::DiskFull, cx.monotonic());
    }
    match (
        std::mem::replace(&mut cx.log.may_follow, may_follow),
        may_follow,
    ) {
        (false, true) => tracing::info!("disk space is available again; replication resumed"),
        (true, false) => tracing::error!(
            free_bytes,
            "disk is nearly full; replication to this node is paused until space is freed"
        ),
        _ => {}
    }
}
