//! The state that every subsystem of a worker is handed ([`Context`]), and the few operations that
//! subsystems may ask of the worker ([`Dispatcher`]). Knows no subsystem.

pub(crate) mod active;
pub(crate) mod clock;
mod dispatcher;
pub(crate) mod log;
pub(crate) mod rounds;
pub(crate) mod turn;

use std::sync::Arc;

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{slot_of, GroupId, GroupNumber, Index, Monotonic};
use ringfort_protocol::{Proto, ProtocolError, Reply};
use ringfort_settings::LiveView;
use ringfort_store::{EventFilter, Rng, Timestamp};

use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::group::GroupReplica;
use crate::membership::group_numbers::group_of_file;
use crate::membership::view::ViewReader;
use crate::metrics::paths::Path;
use crate::os::clock::{monotonic_clock, wall_ahead_ms};
use crate::reply::io::ReplyRouter;
use crate::request::reader::RequestReader;
use crate::request::target::{ReplyTo, Waiter};
use crate::state::execution::ExecutionTimer;
use crate::state::NodeState;
use active::ActiveGroups;
use clock::WorkerClock;
pub use dispatcher::{Dispatcher, LocalRead};
use log::WorkerLog;
use turn::WorkerTurn;

const CACHED_GROUPS_MAX: usize = 128;

/// A worker's groups, log, clocks and reply buffers.
pub struct Context {
    /// The worker's number on this node.
    pub number: u16,
    /// Maps requests to groups, and groups to workers. Only `worker::places` replaces it.
    pub reader: Arc<RequestReader>,
    pub shared: Arc<NodeState>,
    pub live: LiveView,
    pub(crate) view: ViewReader,
    pub(crate) clock: WorkerClock,
    pub(crate) execution: ExecutionTimer,
    pub rng: Rng,
    /// A group's index is called its place. Divisions add places, or reuse those of forgotten groups.
    pub groups: Vec<GroupReplica>,
    /// The places of the groups for which `worker::splits` has work.
    pub(crate) splitting: Vec<usize>,
    pub active: ActiveGroups,
    pub(crate) turn: WorkerTurn,
    /// When this becomes true, the server must end a turn soon.
    pub flush_wanted: bool,
    pub(crate) log: WorkerLog,
    pub io: ReplyRouter,
    /// The keyspace events that the groups led here record.
    pub(crate) events: EventFilter,
    /// The COUNT of the last SCAN, and the number of runs of groups that it took.
    pub(crate) scan_runs: (usize, usize),
}

impl Context {
    /// Call at the start of each step, so that the whole step sees one time.
    #[inline]
    pub fn refresh_clock(&mut self) -> Timestamp {
        let ticks = self.io.start_clock();
        self.clock.refresh(ticks, &self.io.ticks)
    }

    /// An upper bound on the start of this step, for checking leases.
    #[inline]
    pub fn monotonic(&self) -> Monotonic {
        self.clock.bound()
    }

    /// Reads the monotonic clock, for messages and ticks.
    pub fn refresh_monotonic(&mut self) -> Monotonic {
        self.refresh_clock();
        self.clock.monotonic = monotonic_clock();
        self.clock.monotonic
    }

    /// The steady clock, which drives group clocks and client timeouts.
    #[inline]
    pub fn now(&self) -> Timestamp {
        self.clock.now
    }

    /// The wall clock at the start of this step.
    pub fn wall(&self) -> Timestamp {
        Timestamp(self.now().0.saturating_add_signed(wall_ahead_ms()))
    }

    /// The number of databases.
    pub fn databases(&self) -> usize {
        self.groups[0].databases.count()
    }

    /// The semantics version that all nodes know.
    pub fn semantics(&self) -> u16 {
        self.groups[0].semantics()
    }

    /// Whether all nodes have a capability.
    #[inline]
    pub fn has(&self, capability: Capability) -> bool {
        capability.is_in(self.semantics())
    }

    /// Whether a shortcut is switched on.
    #[inline(always)]
    pub(crate) fn allows(&self, shortcut: Path) -> bool {
        self.shared.shortcuts.allow(shortcut)
    }

    /// Counts a command that takes a path.
    #[inline(always)]
    pub(crate) fn count(&self, path: Path) {
        self.io.stats.count_path(path, 1);
    }

    /// The index in `groups` of a group of this worker.
    #[inline]
    pub fn place(&self, group: GroupId) -> usize {
        self.reader.place(group)
    }

    /// Like [`Context::place`], if the group is on this worker.
    #[inline]
    pub fn place_here(&self, group: GroupId) -> Option<usize> {
        (self.worker_of(group) == self.number).then(|| self.place(group))
    }

    #[inline]
    pub fn worker_of(&self, group: GroupId) -> u16 {
        self.reader.worker_of(group)
    }

    #[inline]
    pub fn group_of(&self, key: &[u8]) -> GroupId {
        self.reader.map.group_of(slot_of(key))
    }

    /// Whether a group has a place on this node. Check that for an id from another node.
    #[inline]
    pub fn knows(&self, group: GroupId) -> bool {
        group == META_GROUP || self.reader.next_map.knows(group)
    }

    /// The worker on which a group lives; `None` if there is no such group.
    pub fn worker_of_group(&self, group: GroupId) -> Option<u16> {
        self.knows(group).then(|| self.worker_of(group))
    }

    /// The place of a group, if it lives on this worker.
    pub fn place_of_group(&self, group: GroupId) -> Option<usize> {
        let place = self.knows(group).then(|| self.place_here(group))?;
        place.filter(|&place| self.groups.get(place).is_some_and(|it| it.id == group))
    }

    /// Like [`Context::place_of_group`], if this node has an active replica of the group.
    pub fn held_place(&self, group: GroupId) -> Option<usize> {
        let place = self.place_of_group(group);
        place.filter(|&place| self.groups[place].standing.is_held)
    }

    /// The group that has this number in the log.
    pub(crate) fn group_of_file(&self, number: GroupNumber) -> GroupId {
        group_of_file(number, self.reader.map.founding())
    }

    /// The group at `place` has something to do for a split.
    pub(crate) fn note_splitting(&mut self, place: usize) {
        if !self.splitting.contains(&place) {
            self.splitting.push(place);
            self.flush_wanted = true;
        }
    }

    /// Whether another replica of this node depends on the one at `place`, which must therefore neither be dropped nor
    /// replace its data by a snapshot.
    pub(crate) fn is_depended_on(&self, place: usize) -> bool {
        let (group, joins) = (&self.groups[place], &self.shared.joins);
        let awaits_keys = |target| {
            joins.applied_version(target) < group.ownership().version
                && self.may_apply_join(group.id, target)
        };
        self.must_keep_files(place) || group.frozen_for().is_some_and(awaits_keys)
    }

    /// Whether a restart needs the snapshot and the log of this group to recover one that has its keys, after a division
    /// or a join. They must be kept until that one has a snapshot.
    pub(crate) fn must_keep_files(&self, place: usize) -> bool {
        let (group, map) = (&self.groups[place], &self.reader.next_map);
        let is_unsaved = |target| {
            self.shared.joins.saved_version(target) < group.ownership().version
                && self.may_apply_join(group.id, target)
        };
        map.version() > map.founding_version()
            && (self.groups.iter()).any(|it| it.recovered_from() == Some(group.id))
            || self.log.wal.is_some() && group.taken_by().is_some_and(is_unsaved)
    }

    /// Whether this node's replica of `target` may apply the join from its log. One that is still empty when the source is
    /// retired has acknowledged nothing, and may never be filled: the frozen keys can take the room that it needs.
    fn may_apply_join(&self, source: GroupId, target: GroupId) -> bool {
        let is_empty = |place: usize| self.groups[place].replica.last_index() == Index::ZERO;
        self.has_recorded(target)
            && !(self.held_place(target).is_some_and(is_empty) && self.is_retired(source))
    }

    /// Whether this node has a replica of a group, on any worker, even if it is inactive.
    pub(crate) fn has_recorded(&self, group: GroupId) -> bool {
        self.shared.cluster_state().replica(group).is_some()
    }

    /// Whether the groups of a transaction keep each other's parts, to redo them after a power cut.
    pub(crate) fn keeps_parts(&self) -> bool {
        self.log.syncs_later() && self.has(Capability::REDONE_PARTS)
    }

    /// Whether a group has joined another one and has been dissolved.
    pub(crate) fn is_retired(&self, group: GroupId) -> bool {
        self.reader.map.has_joined(group)
            && (self.shared.topology.current().place(group)).is_some_and(|it| it.is_retired())
    }

    /// Makes this turn process the replica's outputs.
    pub fn mark_ready(&mut self, place: usize) {
        self.active.wake(place);
        if !std::mem::replace(&mut self.groups[place].standing.is_stirred, true) {
            self.turn.ready_replicas.push(place);
        }
        self.flush_wanted = true;
    }

    /// Prefetches the group at `place` for its part in a Raft round, if the worker has too many for
    /// the processor's cache.
    #[inline]
    pub fn prefetch_replica(&self, place: Option<usize>) {
        if self.groups.len() > CACHED_GROUPS_MAX {
            place
                .and_then(|it| self.groups.get(it))
                .inspect(|it| it.prefetch_all());
        }
    }

    /// The groups that periodic tasks visit.
    pub fn active_groups(&self) -> impl Iterator<Item = &GroupReplica> {
        (self.active.places().iter()).map(|&place| &self.groups[place])
    }

    /// Whether the node has seen a command since `seen` was last passed here. Reads wake no group, so
    /// the tasks that follow them ask this before they visit all.
    pub fn has_new_commands(&mut self, seen: &mut u64) -> bool {
        self.io.settle();
        let count = self.shared.stats.commands_seen();
        std::mem::replace(seen, count) != count
    }

    /// Sends a reply after those that the connection is still waiting for.
    pub fn answer(&mut self, conn: &OpenConn, wanted: bool, reply: &[u8]) {
        let outbox = self.io.outbox(conn);
        if outbox.is_waiting() {
            let seq = outbox.reserve(wanted);
            outbox.fill(seq, reply);
        } else if wanted {
            outbox.out.extend_from_slice(reply);
        }
    }

    /// Like [`Context::answer`], for a reply that was collected, and may be an outline.
    pub fn answer_collected(&mut self, conn: &OpenConn, wanted: bool, reply: &[u8]) {
        if !ringfort_commands::held_reads::is_outline(reply) {
            return self.answer(conn, wanted, reply);
        }
        let target = self.io.target(conn, Default::default(), wanted);
        self.io.outbox(conn).hold_messages();
        self.io.complete(target, reply);
    }

    pub fn answer_error(&mut self, conn: &OpenConn, wanted: bool, text: &str) {
        let mut out = Vec::new();
        Reply::new(&mut out, Proto::Resp2).error(text);
        (self.io.stats).error_reply_in(self.io.client_database, &out[1..]);
        self.answer(conn, wanted, &out);
    }

    pub fn answer_protocol_error(&mut self, conn: &OpenConn, error: ProtocolError) {
        let mut out = Vec::new();
        error.write_reply(&mut out);
        self.io.stats.error_reply(&out[1..]);
        self.answer(conn, true, &out);
    }

    pub fn complete_error(&mut self, target: ReplyTo, text: &str) {
        let mut out = Vec::new();
        Reply::new(&mut out, target.proto).error(text);
        let reaches_client = match self.io.waiter_of_whole(&target) {
            // A transaction counts its own outcome.
            Waiter::Transaction { .. }
            | Waiter::Settlement(_)
            | Waiter::Anchor(_)
            | Waiter::Eviction => false,
            // These try again.
            Waiter::Blocked(_) | Waiter::Awaited { .. } | Waiter::Callback(_) => {
                !text.starts_with("TRYAGAIN")
            }
            waiter => !waiter.is_nobody(),
        };
        if reaches_client {
            self.io.stats.error_reply(&out[1..]);
        }
        self.io.complete(target, &out);
    }

    /// Reports an event that began at tick `begun` to LATENCY. Returns the current tick and the
    /// duration in nanoseconds.
    #[inline]
    pub fn note_event(&self, event: &'static str, begun: u64) -> (u64, u64) {
        let now = self.io.ticks.raw();
        let nanos = self.io.ticks.delta_as_nanos(begun, now);
        self.io.slow.note_event(event, nanos);
        (now, nanos)
    }

    /// See [`ExecutionTimer::wait_start`].
    #[inline]
    pub fn wait_start(&self) -> Monotonic {
        self.execution.wait_start(self.monotonic())
    }

    /// See [`ExecutionTimer::wait_clock`].
    pub fn wait_clock(&self) -> Monotonic {
        self.execution.wait_clock(self.monotonic())
    }

    /// Until when, on the wait clock, a command that arrives now may wait for its groups to have leaders.
    pub fn wait_deadline(&self) -> Monotonic {
        let wait_us = self.live.unavailable_wait_ms.saturating_mul(1000);
        self.wait_start().plus_us(wait_us)
    }
}
