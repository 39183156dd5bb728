//! Takes a worker's groups through the changes of their slots (docs/design/groups.md, "Divisions" and "Joins").
//!
//! The leader logs the split when no transaction is in progress. Every replica delays the committed
//! entry until its keys are sorted and the child has a place. It then applies the entry and
//! [adopts](super::group_map) the new map in one step, between two turns.

use ringfort_cluster::entry::{RegroupEntry, RegroupStep};
use ringfort_cluster::{timers, HardState, Index, MapVersion, Monotonic, SlotSet, Stamp};
use ringfort_controller::{JoinStage, RegroupProgress};
use ringfort_durability::wal::{record_bytes, Purpose};

use super::Worker;
use crate::group::standing::Splitting;
use crate::os::process::stop_the_process;
use crate::os::scaled;
use crate::raft::{children, joins, leadership};
use crate::recovery::ChildDisposition;
use crate::request::target::{ConnKey, Seq};
use crate::snapshot::digests::propose_stamped;
use crate::txn::steps;

/// Keys that are sorted in one slice.
const SLICE_KEYS: usize = 4096;
/// How long commands wait for the transactions in progress at the first attempt. It doubles with
/// every attempt that fails.
const DRAIN_US_MIN: u64 = 40_000;
const DRAIN_US_MAX: u64 = 1_280_000;

#[derive(Default)]
pub(super) struct Splits {
    /// [`TopologyCell::map_changes`](crate::membership::topology::TopologyCell::map_changes), as
    /// last seen.
    pub map_changes: u32,
    /// As of the last tick.
    progress: Option<RegroupProgress>,
    /// Of the last attempt, if it has failed.
    drain_us: u64,
    pub joins: super::joins::Joins,
    /// The connections that had commands in flight when a change was announced, each with the number of its next one.
    in_flight: Vec<(ConnKey, Seq)>,
    announced_at: Monotonic,
}

impl Worker {
    /// Prepares for the division or join that is under way. To be called on every tick.
    pub(super) fn prepare_split(&mut self) {
        if let Some((place, split)) = children::pending_split(&self.cx) {
            let group = &mut self.cx.groups[place];
            if group.delayed_split().is_none() && !group.membership.is_unknown() {
                group.begin_sorting(&split);
                self.cx.note_splitting(place);
            }
        }
        self.tick_joins();
        self.forget_answered();
        let progress = self.regroup_progress();
        if std::mem::replace(&mut self.splits.progress, progress) != progress {
            self.cx.shared.topology.wake();
        }
        if matches!(
            progress,
            Some(RegroupProgress::Ready(_) | RegroupProgress::Join(_, JoinStage::Ready))
        ) {
            // The split waits for an fsync, which is short if there is little left to write.
            self.snapshots.sync_log_soon(&self.cx);
        }
    }

    /// A division or join has been announced. A command that is in flight would fail if its keys were separated, or if it
    /// covers all groups and two of them were mixed.
    pub(super) fn note_commands_in_flight(&mut self) {
        if self.cx.shared.topology.current().sharing.is_some() {
            self.splits.in_flight = self.cx.io.waiting_connections().collect();
            self.splits.announced_at = self.cx.refresh_monotonic();
            self.forget_answered();
        }
    }

    fn forget_answered(&mut self) {
        let (cx, blocking, splits) = (&self.cx, &self.blocking, &mut self.splits);
        if cx.monotonic().since(splits.announced_at) >= timers::REGROUP_IN_FLIGHT {
            splits.in_flight = Vec::new();
        }
        splits.in_flight.retain(|&(conn, next)| {
            // A blocking command is the last one of its connection, and starts again after a division.
            let is_blocked = blocking.timeout_ms(conn).is_some();
            (cx.io.outbox_of(conn)).is_some_and(|it| {
                let end = next
                    .0
                    .min(it.next_place().0.saturating_sub(is_blocked.into()));
                it.first_unanswered() < end
            })
        });
    }

    fn is_draining(&self) -> bool {
        let topology = self.cx.shared.topology.current();
        let is_unannounced = self.cx.reader.next_map.version() <= topology.map_version();
        topology.sharing.is_some()
            && topology.is_regrouping()
            && (is_unannounced || !self.splits.in_flight.is_empty())
    }

    /// What this worker has to report.
    pub(super) fn regroup_progress(&self) -> Option<RegroupProgress> {
        let own = children::split_progress(&self.cx);
        let draining = self.is_draining().then_some(RegroupProgress::Draining);
        (own.into_iter()
            .chain(draining)
            .max_by_key(|it| it.precedence()))
        .or_else(|| joins::progress(&self.cx, &self.snapshots))
        .or_else(|| {
            self.snapshots
                .group_to_divide(&self.cx)
                .map(RegroupProgress::TooLarge)
        })
        .or_else(|| self.unused_group().map(RegroupProgress::Unused))
    }

    /// A slice of sorting keys. Returns whether another should follow soon.
    pub(super) fn sort_step(&mut self) -> bool {
        let cx = &mut self.cx;
        let mut places = cx.splitting.iter().copied();
        let Some(place) = places.find(|&place| cx.groups[place].has_unsorted_keys()) else {
            return false;
        };
        if cx.groups[place].databases.sort_step(scaled(SLICE_KEYS)) {
            cx.shared.topology.wake();
            cx.flush_wanted = true;
        }
        true
    }

    /// The leader at `place` is to log `entry`.
    pub(super) fn close_for_split(&mut self, place: usize, entry: RegroupEntry) {
        self.splits.drain_us = (2 * self.splits.drain_us).clamp(DRAIN_US_MIN, DRAIN_US_MAX);
        let ordered_at = self.cx.refresh_monotonic();
        let group = &mut self.cx.groups[place];
        group.standing.splitting = Some(Box::new(Splitting {
            entry,
            term: group.replica.term(),
            based_on: group.replica.epoch(),
            ordered_at,
            until: None,
            is_proposed: false,
        }));
        self.begin_drain(place);
        self.cx.note_splitting(place);
        self.cx.flush_wanted = true;
    }

    /// Makes new commands wait for the split at `place`, while that waits for transactions. It first lets the long commands finish
    /// that were running when it was ordered: they would lose their locks and run again. Later ones cannot delay it.
    fn begin_drain(&mut self, place: usize) {
        let until = self.cx.refresh_monotonic().plus_us(self.splits.drain_us);
        let group = &mut self.cx.groups[place];
        let Some(splitting) = (group.standing.splitting.as_ref()).filter(|it| it.until.is_none())
        else {
            return;
        };
        let waits = waits_for_transactions(&splitting.entry);
        // Its lost parts need their keys. A join need not wait, and must not: the repair asks its frozen source.
        let awaits_repair = group.needs_repair() && !group.standing.is_misaligned;
        if waits && (awaits_repair || group.has_long_command(splitting.ordered_at)) {
            return;
        }
        (group.standing.splitting.iter_mut()).for_each(|it| it.until = Some(until));
        if waits && group.is_locked() {
            group.locks_mut().set_closed(true);
            steps::track_locks(self, place);
        }
    }

    /// Takes the next steps of all splits. No turn may be ending.
    #[cold]
    pub(super) fn advance_splits(&mut self) {
        for place in self.cx.splitting.clone() {
            joins::release(self, place);
            self.assign_if_reset(place);
            self.lead_join(place);
            self.begin_drain(place);
            self.propose_split(place);
            while self.apply_split(place) {}
        }
        let cx = &mut self.cx;
        cx.splitting.retain(|&place| {
            let group = &cx.groups[place];
            group.standing.splitting.is_some()
                || group.delayed_split().is_some()
                || group.has_unsorted_keys()
                || group.holds_join()
                || group.standing.is_misaligned && group.replica.is_leader()
        });
    }

    /// A group that was restarted empty does not know of the changes of its slots, so its leader has to log them.
    fn assign_if_reset(&mut self, place: usize) {
        let group = &self.cx.groups[place];
        if !group.standing.is_misaligned || !group.may_log_split() {
            return;
        }
        // The change that is under way is logged again in the usual way.
        let topology = self.cx.shared.topology.current();
        let map = self.cx.reader.map.as_of(topology.map_version());
        let version = if topology.sharing.is_some() {
            map.version()
        } else {
            MapVersion::ZERO
        };
        let is_behind = |slots: &&SlotSet| {
            *slots != group.slots() || map.last_join_into(group.id) > group.ownership().version
        };
        let entry = (map.slots(group.id).filter(is_behind)).map(|slots| RegroupEntry {
            version,
            slots: slots.clone(),
            step: RegroupStep::Assign,
        });
        if let Some(entry) = entry.filter(|it| !group.ownership().covers(it)) {
            self.close_for_split(place, entry);
        }
    }

    fn propose_split(&mut self, place: usize) {
        let is_waiting = |worker: &Self| {
            let splitting = worker.cx.groups[place].standing.splitting.as_deref();
            (splitting.filter(|it| it.until.is_some() && !it.is_proposed)).cloned()
        };
        let is_alone = self.cx.groups[place].standing.decides_alone;
        if is_alone && is_waiting(self).is_some() {
            // Its turn may have a part of a command, which must stay in one record with the others.
            self.flush();
        }
        let Some((until, splitting)) = is_waiting(self).and_then(|it| Some((it.until?, it))) else {
            return;
        };
        let now = self.cx.refresh_monotonic();
        let group = &mut self.cx.groups[place];
        let is_void = group.replica.epoch() != splitting.based_on || group.replica.is_changing();
        let has_transactions = group.databases.has_prepared()
            || group
                .locks
                .as_ref()
                .is_some_and(|it| it.delays_regrouping());
        let has_transactions = has_transactions && !planted!(SplitIgnoresTransactions);
        // The source of a join may have finished a swap, which must not be applied to its keys again.
        let would_repeat = splitting.entry.source().is_some() && group.has_exclusive_transaction();
        // Every replica must have a script's verdict before the split, which it waits for in turn.
        let has_scripts = group.may_need_verdict();
        let may_propose = !(is_void
            || has_scripts
            || would_repeat
            || has_transactions && waits_for_transactions(&splitting.entry));
        let semantics = group.semantics();
        let entry = |clock_ms| (splitting.entry).encode(Stamp { clock_ms, seed: 0 }, semantics);
        let is_proposed = may_propose && propose_stamped(&mut self.cx, place, entry).is_ok();

        if has_scripts {
            // New commands wait behind the closed lock table.
            steps::track_locks(self, place);
        }
        let group = &mut self.cx.groups[place];
        if !is_proposed {
            let is_over = is_void || now >= until && !has_scripts;
            group.standing.splitting.take_if(|_| is_over);
            let is_closed = !is_over || group.repair.is_some();
            (group.locks.iter_mut()).for_each(|it| it.set_closed(is_closed));
            self.cx.flush_wanted |= is_over;
            return;
        }
        group.standing.splitting = Some(Box::new(Splitting {
            is_proposed: true,
            ..splitting
        }));
        self.splits.drain_us = 0;
        self.raft.refresh_membership(&mut self.cx, place);
        leadership::refresh(self, place);
        if is_alone {
            self.flush();
        }
    }

    /// Applies the delayed split of the group at `place`, if it is ready. Returns whether it did.
    fn apply_split(&mut self, place: usize) -> bool {
        let local = &mut self.cx.groups[place];
        let Some((index, split)) = local.delayed_split() else {
            return false;
        };
        if local.applied().0.next() != index || local.has_messages_in_flight() {
            return false;
        }
        local.begin_sorting(&split);
        let is_sorted =
            local.is_sorted_for(&split) || local.databases.sort_step(scaled(SLICE_KEYS));
        if !is_sorted || !self.is_prepared_for(place, &split) {
            return false;
        }
        // Blocked commands leave the group while it is closed. Their keys may be about to move.
        self.await_log();
        self.end_turn(false);
        self.await_log();
        let is_unchanged = (self.cx.groups[place].delayed_split()).is_some_and(|it| it.0 == index);
        if !is_unchanged || !self.make_durable(place, index) {
            return false;
        }

        let disposition = children::disposition(&self.cx, place, &split);
        self.snapshots.interrupt(&mut self.cx, place);
        let is_new = !self.cx.groups[place].ownership().covers(&split);
        if self.cx.log.wal.is_some()
            && matches!(split.step, RegroupStep::Assign | RegroupStep::Divide(_))
        {
            // Its last snapshot has the keys of both groups.
            self.snapshots.queue_unless_failing(&self.cx, place);
        }
        self.cx.turn.outputs.committed = self.cx.groups[place].release_split();
        let was_held = std::mem::replace(&mut self.cx.turn.is_held, true);
        self.apply_all(place);
        self.cx.turn.outputs.committed.clear();
        let child = self.cx.groups[place].take_child();
        if let Some(child) = child.filter(|_| disposition == ChildDisposition::Kept) {
            let child = children::begin(self, place, child);
            self.evictor.set_access_rules(&mut self.cx.groups[child]);
            self.evictor.note_changed(child);
        }
        self.cx.turn.is_held = was_held;

        let (group, slots, version) =
            (self.cx.groups[place].id.name(), &split.slots, split.version);
        match split.step {
            RegroupStep::Freeze { target } if is_new => self.on_frozen(place, target),
            RegroupStep::Join { source, .. } if is_new => self.on_joined(place, source, version),
            RegroupStep::Freeze { .. } | RegroupStep::Join { .. } => {}
            RegroupStep::Assign | RegroupStep::Divide(_) => {
                let child = split.child().map(|it| it.id.0);
                if version > MapVersion::ZERO {
                    self.cx.groups[place].note_divided(index);
                }
                let (first, last) = (
                    slots.iter().next().map(|it| it.0),
                    slots.ranges().last().map(|it| it.1),
                );
                tracing::info!(%group, first, last, child, "split applied");
                self.cx
                    .io
                    .stats
                    .group_divisions
                    .add(u64::from(is_new && child.is_some()));
                let next = child.map_or(MapVersion::ZERO, |child| match version {
                    // While every shard has its own group, the version of a map is its number of groups.
                    MapVersion::ZERO => MapVersion(child + 1),
                    version => version,
                });
                self.cx.shared.topology.note_map_version(next);
            }
        }
        self.publish_ownership(place);
        self.take_up_map();
        self.raft.refresh_membership(&mut self.cx, place);
        leadership::refresh(self, place);
        self.cx.mark_ready(place);
        self.cx.shared.topology.wake();
        self.forwarding.needs_retry = true;
        self.end_turn(false);
        true
    }

    /// Whether the other replicas of this node are ready for an entry of the one at `place`.
    fn is_prepared_for(&mut self, place: usize, entry: &RegroupEntry) -> bool {
        let group = &self.cx.groups[place];
        match entry.step {
            RegroupStep::Assign => true,
            // A replay must have applied the join when it reads the child's entries, and may read the source's log later.
            RegroupStep::Divide(_) => {
                !group.has_unsaved_join()
                    && children::disposition(&self.cx, place, entry) != ChildDisposition::Unknown
            }
            // The target may be its parent, and each would wait for the other's snapshot.
            RegroupStep::Freeze { .. } => group.recovered_from().is_none(),
            RegroupStep::Join { .. } => self.fetch_keys(place, entry),
        }
    }

    /// Syncs a record which says that the split at `index` is committed, in every durability mode.
    /// A restart must find it before the child's entries. And once another node has seen the split,
    /// a power failure must not undo it. Returns false if the log is full.
    fn make_durable(&mut self, place: usize, commit: Index) -> bool {
        let (group, wal) = (&self.cx.groups[place], self.cx.log.wal.as_mut());
        let Some(wal) = wal.filter(|_| !planted!(SplitNotRecorded)) else {
            return true;
        };
        if wal.reserve(record_bytes(1, 0, 0), Purpose::Frees).is_err() {
            return false;
        }
        let state = HardState {
            commit,
            ..group.replica.hard_state()
        };
        wal.begin();
        wal.push_hard_state(group.stored.file_id, state);
        let synced = wal.write().and_then(|_| wal.sync());
        synced.unwrap_or_else(|error| stop_the_process(&error));
        self.cx.io.stats.log_syncs.add(1);
        true
    }
}

/// Keys leave a group only while no transaction has them. But one that was prepared before a reset cannot end until the
/// group has its slots.
fn waits_for_transactions(entry: &RegroupEntry) -> bool {
    matches!(
        entry.step,
        RegroupStep::Divide(_) | RegroupStep::Freeze { .. }
    )
}
