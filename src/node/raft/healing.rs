//! A worker's part in self-healing: it stops serving without a node lease, starts the first
//! replicas of groups that were reset, and persists what a restart of a diskless meta group needs.
//! The decisions are made in `ringfort_cluster::heal`.

use std::collections::BTreeSet;

use ringfort_cluster::heal::{meta, MetaStatus, NodeLease};
use ringfort_cluster::replica::Force;
use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_cluster::{timers, Config, Epoch, Monotonic, Replica, Restored, Term};
use ringfort_settings::Durability;
use ringfort_store::{Databases, Limits};

use super::meta::local_group;
use super::{leadership, replicas, RaftHost, RaftParts};
use crate::context::Context;
use crate::group::GroupReplica;

/// The self-healing state of one worker.
pub struct Healing {
    pub lease: NodeLease,
    /// The lease had expired at the last check: groups accept no commands and send no messages.
    is_fenced: bool,
    fenced_at: Monotonic,
    /// Places of new or reset groups, which keep the default limits until a leader proposes the
    /// configured ones.
    pub(super) unconfigured: BTreeSet<usize>,
    /// The epochs of the topology and of the meta group's membership at the last check.
    checked: (Epoch, Epoch),
    /// The topology last written by [`Healing::persist_meta`].
    persisted: Option<Topology>,
}

impl Healing {
    pub(super) fn new(topology: &Topology) -> Self {
        let lease = NodeLease::at_start(topology);
        Self {
            is_fenced: lease.required_since().is_some(),
            fenced_at: Monotonic::ZERO,
            lease,
            unconfigured: BTreeSet::new(),
            checked: Default::default(),
            persisted: None,
        }
    }

    /// Whether the lease permits answering a request that arrived before `now`.
    #[inline]
    pub(crate) fn may_serve(&self, now: Monotonic) -> bool {
        self.lease.holds(now)
    }

    /// Whether the lease had expired at the last check.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Whether this replica must neither serve nor send. The meta group is exempt, because its
    /// leader grants the leases.
    #[inline]
    pub(super) fn fences(&self, group: &GroupReplica) -> bool {
        self.is_fenced && group.replica.group() != META_GROUP
    }

    /// Whether this replica's timeouts stand still, so that a leader does not step down just before its node gets a new lease.
    pub(super) fn awaits_renewal(&self, group: &GroupReplica, now: Monotonic) -> bool {
        self.fences(group)
            && group.replica.is_leader()
            && now < self.fenced_at.plus(timers::NODE_LEASE_RENEWAL)
    }

    /// The epoch since which this worker serves only under a lease, if it does.
    pub fn leases_since(&self) -> Option<Epoch> {
        self.lease.required_since()
    }

    /// On a diskless node, persists what a restart of the meta group builds on (membership, nodes,
    /// users, functions, settings) before the change is acknowledged. These rare changes can afford
    /// to block on the disk. Placement is persisted in the background.
    pub(super) fn persist_meta(&mut self, cx: &Context, group: &GroupReplica, topology: &Topology) {
        let epochs = (topology.epoch, group.membership.epoch);
        let is_new = std::mem::replace(&mut self.checked, epochs) != epochs;
        if !is_new || topology.nodes.len() <= 1 || !is_diskless(cx) {
            return;
        }
        let next = meta::with_membership(topology, &group.membership);
        let is_unchanged = self.persisted.as_ref().is_some_and(|last| {
            (&last.meta.members, &last.nodes) == (&next.meta.members, &next.nodes)
                && (&last.users, &last.functions) == (&next.users, &next.functions)
                && (&last.splits, last.splitting) == (&next.splits, next.splitting)
                && (&last.settings, &last.indexes) == (&next.settings, &next.indexes)
        });
        if is_unchanged {
            return;
        }
        match cx.shared.topology.keep(&next) {
            Ok(()) => self.persisted = Some(next),
            Err(error) => tracing::error!(
                error,
                "cannot persist the topology; until a retry succeeds, a full cluster restart may lose this change"
            ),
        }
    }
}

/// Whether this node runs with `durability none`.
pub fn is_diskless(cx: &Context) -> bool {
    cx.shared.settings.startup().durability == Durability::None
}

pub(super) fn tick(host: &mut impl RaftHost, now: Monotonic) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let topology = cx.shared.topology.current();
    if topology.epoch == raft.topology_epoch {
        let was_required = raft.healing.leases_since().is_some();
        raft.healing.lease.follow(&topology, now);
        if was_required != raft.healing.leases_since().is_some() {
            (0..cx.groups.len()).for_each(|place| raft.refresh_membership(cx, place));
        }
    }
    check_lease(host);
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let (unconfigured, mut leads_any) = (&mut raft.healing.unconfigured, false);
    for place in cx.active.places() {
        let group = &cx.groups[*place];
        let has_defaults =
            || group.applied().0.get() == 0 || *group.databases.limits() == Limits::default();
        if group.leads() || !has_defaults() {
            leads_any |= !unconfigured.is_empty() && unconfigured.remove(place) && group.leads();
        }
    }
    if leads_any {
        host.propose_limits();
    }
}

/// Stops or resumes serving according to the lease. Call it before commands are proposed, with
/// the clock read after they arrived.
#[inline]
pub(crate) fn check_lease(host: &mut impl RaftHost) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    if raft.healing.may_serve(cx.monotonic()) == raft.healing.is_fenced {
        toggle_fence(host);
    }
}

#[cold]
fn toggle_fence(host: &mut impl RaftHost) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    raft.healing.is_fenced ^= true;
    raft.healing.fenced_at = cx.monotonic();
    raft.supports.end_all();
    cx.active.wake_all();
    match (cx.number, raft.healing.is_fenced) {
        (0, true) => tracing::warn!(
            "lease expired: the leader of the meta group is unreachable; this node stops serving \
             its shards, which may be reset elsewhere (reset-lost-shards-after)"
        ),
        (0, false) => tracing::info!("lease acquired; this node serves its shards"),
        _ => {}
    }
    (0..cx.groups.len()).for_each(|place| leadership::refresh(host, place));
    host.on_lease_changed();
}

/// Initializes the new replicas that are among the first voters of a group that was reset. All
/// other new replicas wait for a snapshot.
pub fn start_reset_groups(host: &mut impl RaftHost) {
    let topology = host.cx().shared.topology.current();
    for place in 0..host.cx().groups.len() {
        let local = &host.cx().groups[place];
        let (group, id) = (local.replica.group(), local.replica.id());
        if !local.standing.is_held || local.replica.term() > Term::ZERO {
            continue;
        }
        match topology.place(group).and_then(|it| it.initial_state(id)) {
            Some(initial) if group == META_GROUP => start_meta(host, place, initial, &topology),
            Some(initial) => start_group(host, place, initial),
            None => {}
        }
    }
}

fn start_meta(host: &mut impl RaftHost, place: usize, initial: Restored, topology: &Topology) {
    if !is_diskless(host.cx()) || !meta::is_initial(topology) {
        return;
    }
    // Invariant 12: a higher ballot relies on this node staying out.
    if topology.epoch < host.cx().shared.cluster_state().promised_ballot() {
        return drop_meta_replica(host, topology);
    }
    start_empty(host, place, initial);
    host.cx_mut().groups[place].meta = Some(Box::new(topology.clone()));
}

fn start_group(host: &mut impl RaftHost, place: usize, initial: Restored) {
    if is_diskless(host.cx()) {
        start_empty(host, place, initial);
    } else if initial.membership.is_one_voter() {
        // Log replay knows no initial membership, so it has to be written to the log.
        let force = Force {
            term: initial.hard_state.term,
            learners: Vec::new(),
            epoch: initial.membership.epoch,
        };
        host.await_log();
        host.cx_mut().groups[place].replica.force(&force);
        host.cx_mut().mark_ready(place);
    }
    host.raft_parts().raft.healing.unconfigured.insert(place);
}

fn start_empty(host: &mut impl RaftHost, place: usize, initial: Restored) {
    let cx = host.cx_mut();
    // Invariant 4: all first voters start with the same data, whatever their settings.
    let empty = Databases::new(cx.databases(), cx.reader.hash_seed, Limits::default());
    let local = &mut cx.groups[place];
    let config = Config::new(local.replica.group(), local.replica.id());
    match Replica::new(&config, initial) {
        Ok(replica) => local.vacate(empty, replica),
        Err(error) => {
            let group = config.group.name();
            return tracing::error!(%group, %error, "cannot start the replica of a reset group");
        }
    }
    host.on_group_cleared(place);
    let RaftParts { raft, cx, .. } = host.raft_parts();
    raft.refresh_membership(cx, place);
    if cx.groups[place].standing.decides_alone {
        cx.groups[place].replica.campaign();
    }
    cx.mark_ready(place);
}

// The following functions must be called on the meta group's worker.

/// Whether this node leads the meta group under a Raft lease, and so may grant node leases.
pub fn may_grant_leases(cx: &mut Context) -> bool {
    let now = cx.refresh_monotonic();
    local_group(cx).is_some_and(|group| group.may_read(now))
}

/// Whether the local replica of the meta group is the leader or in contact with one.
pub fn has_meta_leader(cx: &Context) -> bool {
    local_group(cx).is_some_and(|group| group.replica.hears_leader())
}

/// The local state of the meta group, for a node that has the `known` topology and membership.
pub fn meta_status(cx: &Context, known: (Epoch, Epoch)) -> MetaStatus {
    let state = cx.shared.cluster_state();
    let lost = cx.shared.topology.doubts().lost.into_iter();
    let lost = lost.filter_map(|(group, id)| (group == META_GROUP).then_some(id));
    let lost_up_to = lost.chain(state.tombstone(META_GROUP)).max();
    let member = local_group(cx).filter(|local| !local.membership.is_unknown());
    let stored = state.topology().filter(|it| meta::has_newer(it, known));
    MetaStatus {
        is_diskless: is_diskless(cx),
        has_leader: has_meta_leader(cx),
        replica: member.map(|local| local.replica.id()),
        lost_up_to: lost_up_to.unwrap_or_default(),
        promised: state.promised_ballot(),
        stored: stored.and_then(|stored| stored.encode().ok()),
    }
}

/// Promises a ballot for restarting the meta group from `base`, and drops the local replica.
/// Returns whether both are durable.
pub fn promise_ballot(host: &mut impl RaftHost, ballot: Epoch, base: &Topology) -> bool {
    let cx = host.cx();
    let state = cx.shared.cluster_state();
    let may_promise = |stored| meta::may_promise(&stored, state.promised_ballot(), base, ballot);
    if !is_diskless(cx) || has_meta_leader(cx) || !state.topology().is_some_and(may_promise) {
        return false;
    }
    let promised = state.keep_topology(base).and_then(|()| {
        state.change(|state| state.promise_ballot(ballot, base.meta.next_replica.previous()))
    });
    if let Err(error) = &promised {
        tracing::error!(%error, "cannot persist the vote to restart the meta group");
    }
    drop_meta_replica(host, base);
    promised.is_ok() && local_group(host.cx()).is_none()
}

/// If the meta group survives after all, it assigns this node a new replica.
fn drop_meta_replica(host: &mut impl RaftHost, topology: &Topology) {
    let running = local_group(host.cx()).map(|group| group.replica.id());
    let assigned = topology.meta.replica_on(host.cx().shared.node_id());
    for id in running.into_iter().chain(assigned) {
        host.cx().shared.topology.note_lost((META_GROUP, id));
        if let Err(error) = replicas::drop_replica(host, META_GROUP, id) {
            tracing::error!(%error, "cannot drop the local replica of the meta group");
        }
    }
}
