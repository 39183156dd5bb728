//! Moves the keys of a join's source to its target, and ends the source (docs/design/groups.md, "Joins"). `splits` logs and
//! applies the entries.

use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::{timers, GroupId, MapVersion, Monotonic};
use ringfort_commands::steps::{id_of, StepKind, ABORTED, FORGOTTEN};
use ringfort_store::Databases;

use super::Worker;
use crate::context::Dispatcher;
use crate::group::discard;
use crate::raft::{joins, leadership};
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;

/// The target takes a snapshot once no group has joined it for this long. Joins come in series.
const SAVE_AFTER_US: u64 = 2_000_000;

#[derive(Default)]
pub(super) struct Joins {
    /// This worker's groups that have joined others and are not retired, and when this worker learned of that.
    sources: Vec<(GroupId, Monotonic)>,
    last_applied: Monotonic,
}

impl Worker {
    /// To be called on every tick.
    pub(super) fn tick_joins(&mut self) {
        let topology = self.cx.shared.topology.current();
        if topology.sharing.is_none() {
            return;
        }
        if let Some((source, target)) = topology.pending_join() {
            for place in [source, target]
                .into_iter()
                .filter_map(|it| self.cx.held_place(it))
                .collect::<Vec<_>>()
            {
                self.cx.groups[place].databases.begin_merging();
                self.cx.note_splitting(place);
            }
        }
        let is_due = self.cx.monotonic().since_us(self.splits.joins.last_applied) >= SAVE_AFTER_US;
        for at in 0..self.cx.active.places().len() {
            let place = self.cx.active.places()[at];
            self.drop_unneeded_keys(place);
            // Any other snapshot may be that of a source, which has to wait for this one.
            if self.cx.groups[place].has_unsaved_join()
                && (is_due || self.snapshots.pending() > 0 || topology.pending_child().is_some())
            {
                self.snapshots.queue_unless_failing(&self.cx, place);
            }
        }
        let cx = &self.cx;
        (self.splits.joins.sources).retain(|it| !cx.is_retired(it.0));
    }

    /// Tells the other workers that the slots or the frozen keys at `place` may have changed.
    pub(super) fn publish_ownership(&self, place: usize) {
        let cx = &self.cx;
        cx.shared.joins.publish(&cx.groups[place], cx.now());
    }

    /// The worker's map has a group at `place` that has joined another one.
    pub(super) fn note_source(&mut self, place: usize) {
        let (sources, group) = (&mut self.splits.joins.sources, self.cx.groups[place].id);
        if !self.cx.is_retired(group) && sources.iter().all(|it| it.0 != group) {
            sources.push((group, self.cx.refresh_monotonic()));
        }
    }

    /// A source that can be retired. It gets no new transaction records, so any of its replicas can tell.
    pub(super) fn unused_group(&self) -> Option<GroupId> {
        let sources = self.splits.joins.sources.iter();
        let old = sources.filter(|it| {
            self.cx.monotonic().since(it.1) >= timers::JOINED_SOURCE_KEPT || planted!(RetiredAtOnce)
        });
        let mut groups = old
            .map(|it| &self.cx.groups[self.cx.place(it.0)])
            .filter(|it| it.standing.is_held && it.slots().is_empty());
        groups
            .find(|it| !it.has_records() || planted!(RetiredAtOnce))
            .map(|it| it.id)
    }

    /// The leader of the target logs the join as soon as the source has frozen on its node.
    pub(super) fn lead_join(&mut self, place: usize) {
        let group = &self.cx.groups[place];
        if !group.may_log_split()
            || group.standing.is_handing_over()
            || group.databases.is_sorting()
        {
            return;
        }
        if let Some((entry, clock)) = joins::pending_join(&self.cx, place) {
            // A key that the source has seen expire must not come back.
            if !planted!(JoinTurnsClockBack) {
                self.cx.groups[place].advance_clock_to(clock);
            }
            self.close_for_split(place, entry);
        }
    }

    /// The source at `place` has durably applied its freeze.
    pub(super) fn on_frozen(&mut self, place: usize, target: GroupId) {
        self.publish_ownership(place);
        self.cx.active.wake(place);
        if let Some(worker) = self.cx.worker_of_group(target) {
            self.task_after_turn(worker, move |there| {
                if let Some(place) = there.cx.held_place(target) {
                    there.cx.note_splitting(place);
                }
            });
        }
    }

    /// Returns whether the target at `place` has the keys for this entry. If not, asks the source for them.
    pub(super) fn fetch_keys(&mut self, place: usize, entry: &RegroupEntry) -> bool {
        let (group, version) = (&self.cx.groups[place], entry.version);
        let (Some(source), target, home) = (group.lacks_keys_for(entry), group.id, self.cx.number)
        else {
            return true;
        };
        let worker = self.cx.worker_of_group(source);
        if let Some(worker) = worker.filter(|_| self.cx.groups[place].begin_fetching_keys()) {
            self.task(worker, move |there| {
                let keys = there.take_keys(there.cx.place(source), version);
                there.task(home, move |home| home.deliver_keys(target, version, keys));
            });
        }
        self.cx.groups[place].lacks_keys_for(entry).is_none()
    }

    fn take_keys(&mut self, place: usize, version: MapVersion) -> Option<Databases> {
        self.cx.groups[place].frozen_for()?;
        self.snapshots.interrupt(&mut self.cx, place);
        let keys = self.cx.groups[place].take_frozen_keys(version);
        self.publish_ownership(place);
        self.evictor.note_changed(place);
        self.raft.refresh_membership(&mut self.cx, place);
        leadership::refresh(self, place);
        keys
    }

    fn deliver_keys(&mut self, target: GroupId, version: MapVersion, keys: Option<Databases>) {
        let place = self.cx.place(target);
        let group = &mut self.cx.groups[place];
        // A snapshot may have replaced the join meanwhile.
        let Some((index, _)) = group.delayed_split().filter(|it| it.1.version == version) else {
            return keys.into_iter().for_each(discard);
        };
        match keys {
            Some(keys) => group.give_keys(keys),
            None => {
                tracing::error!(
                    group = target.0,
                    "the keys of a join are missing on this node; requesting a snapshot"
                );
                group.replica.skip_by_snapshot(index);
            }
        }
        self.cx.note_splitting(place);
        self.cx.flush_wanted = true;
    }

    /// The target at `place` has durably applied the join to this version.
    pub(super) fn on_joined(&mut self, place: usize, source: GroupId, version: MapVersion) {
        let group = &mut self.cx.groups[place];
        tracing::info!(group = group.id.0, source = source.0, "groups joined");
        self.cx.io.stats.group_joins.add(1);
        if self.cx.log.wal.is_none() {
            group.note_saved();
        }
        self.splits.joins.last_applied = self.cx.monotonic();
        self.evictor.note_changed(place);
        self.cx.shared.topology.note_map_version(version);
    }

    /// Drops the frozen keys at `place` if the join is over, and the target has not needed them on this node.
    fn drop_unneeded_keys(&mut self, place: usize) {
        let (group, cx) = (&self.cx.groups[place], &self.cx);
        let version = group.ownership().version;
        if group.frozen_for().is_some()
            && cx.shared.topology.map_version() >= version
            && !cx.is_depended_on(place)
        {
            let keys = self.take_keys(place, version);
            keys.into_iter().for_each(discard);
        }
    }

    /// Answers a command about the sessions or the transaction records of a retired group. It had no record left, and
    /// never gets another.
    pub(super) fn answer_for_retired(&mut self, call: &Invocation, target: ReplyTo) {
        let restarts = self.cx.shared.topology.current().restart_epochs();
        // The group may have lost the record in a reset, or have voided it after another group's.
        let is_forgotten =
            id_of(&call.args).is_some_and(|id| restarts.iter().any(|it| id.epoch() < it.0));
        let forgotten = format!("-{FORGOTTEN}\r\n");
        let reply: &[u8] = match call.command.step {
            Some(StepKind::Resolve | StepKind::Outcome) if is_forgotten => forgotten.as_bytes(),
            Some(StepKind::Resolve) => ABORTED,
            Some(StepKind::Outcome | StepKind::Release) => b":0\r\n",
            _ => b"+OK\r\n",
        };
        self.cx.io.complete(target, reply);
    }
}
