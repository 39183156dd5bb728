//! Drives replicas through Raft's ready loop: writes their entries to the log, then applies what is
//! committed. Knows no commands.

use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::LogEntry;

use super::turn::TURN_BYTES_MAX;
use super::Worker;
use crate::context::Context;
use crate::group::split::split_in;
use crate::notify;
use crate::offload::large_applies;
use crate::os::clock::steady_clock;
use crate::os::process::stop_the_process;
use crate::raft::{self, leadership, RaftHost};
use crate::request::look_ahead::LookupStep;
use crate::snapshot::digests::check_for_mark;
use crate::state::execution::CommittedEntry;

/// A log write or fsync that takes longer is logged.
const SLOW_DISK_NS: u64 = 250_000_000;

impl Worker {
    /// Drives the replicas at these places until they are idle, and empties the list. After
    /// `TURN_BYTES_MAX`, replicated groups are left for the next turn, so that heartbeats flow.
    pub(crate) fn drive(&mut self, active: &mut Vec<usize>) {
        if self.cx.log.is_writing_async() {
            return self.drive_during_async_write(active);
        }
        let mut bytes = 0;
        while !active.is_empty() {
            if let Some(wal) = &mut self.cx.log.wal {
                wal.begin();
            }
            let mut left = 0;
            for at in 0..active.len() {
                self.cx.prefetch_replica(active.get(at + 1).copied());
                let place = active[at];
                if bytes > TURN_BYTES_MAX && !self.cx.groups[place].standing.decides_alone {
                    self.cx.turn.put_off.push(place);
                    self.cx.mark_ready(place);
                } else if self.collect_ready(place) {
                    let entries = self.cx.turn.outputs.entries.iter();
                    bytes += entries.map(|entry| entry.data.len()).sum::<usize>();
                    active[left] = place;
                    left += 1;
                }
            }
            active.truncate(left);
            self.send_early();
            if self.write_async(active) {
                break;
            }
            if planted!(AnswerBeforeWrite) {
                self.apply_written(active);
                self.send_early();
                self.write_record();
                continue;
            }
            self.write_record();
            self.apply_written(active);
        }
        // Do not keep a huge entry alive until the next one.
        self.cx.turn.outputs.clear();
    }

    /// Applies what the write has committed. Keeps the replicas that may have more work.
    pub(super) fn apply_written(&mut self, active: &mut Vec<usize>) {
        self.cx.io.start_clock();
        for at in 0..3 {
            self.prefetch_turn(active, at, LookupStep::Segment);
        }
        self.prefetch_turn(active, 0, LookupStep::Place);
        self.prefetch_turn(active, 1, LookupStep::Place);
        self.prefetch_turn(active, 0, LookupStep::Entry);
        let mut left = 0;
        for at in 0..active.len() {
            self.prefetch_turn(active, at + 3, LookupStep::Segment);
            self.prefetch_turn(active, at + 2, LookupStep::Place);
            self.prefetch_turn(active, at + 1, LookupStep::Entry);
            let place = active[at];
            self.apply_committed(place);
            if !self.cx.groups[place].replica.is_at_rest() {
                active[left] = place;
                left += 1;
            }
        }
        active.truncate(left);
    }

    /// Prefetches the keys of a later group while an earlier one is applied.
    #[inline]
    fn prefetch_turn(&mut self, active: &[usize], at: usize, step: LookupStep) {
        if let Some(&place) = active.get(at) {
            self.cx.groups[place].look_up_turn(step);
        }
    }

    /// Adds the replica's entries and hard state to the record. False if it has no work, or has to
    /// wait for room in the log.
    pub(super) fn collect_ready(&mut self, place: usize) -> bool {
        if !self.reserve_for_replica(place) && !planted!(FollowerIgnoresLogSpace) {
            return false;
        }
        let group = &mut self.cx.groups[place];
        if !group.replica.ready(&mut self.cx.turn.outputs) {
            return false;
        }
        if !group.standing.decides_alone {
            raft::handle_outputs(self, place);
        }
        let group = &mut self.cx.groups[place];
        let Some(wal) = &mut self.cx.log.wal else {
            return true;
        };
        let commit = group.replica.known_commit_if_persisted();
        for entry in &self.cx.turn.outputs.entries {
            wal.push(group.stored.file_id, commit, entry);
            // Nodes store a topology and act on it at once, so no power cut may undo it.
            self.cx.log.sync_once |= group.meta.as_ref().is_some_and(|it| it.nodes.len() > 1)
                && !entry.data.is_empty()
                && !planted!(MetaEntryNotSynced);
        }
        let hard_state = self.cx.turn.outputs.hard_state;
        if let Some(state) = hard_state.filter(|_| !planted!(VoteNotWritten)) {
            wal.push_hard_state(group.stored.file_id, state);
        }
        true
    }

    pub(super) fn write_record(&mut self) {
        let cx = &mut self.cx;
        let Some(wal) = cx.log.wal.as_mut().filter(|wal| !wal.is_record_empty()) else {
            return;
        };
        // Room was reserved, so a failure is the disk's. Raft already has the entries: continuing
        // could acknowledge a write that is not on disk.
        let (begun, bytes) = (cx.io.ticks.raw(), wal.record_len());
        wal.write().unwrap_or_else(|error| stop_the_process(&error));
        let mut ended = note_disk_time(cx, "aof-write", begun);
        let must_sync = std::mem::take(&mut cx.log.sync_once)
            || cx.log.sync_always && !planted!(AnswerBeforeSync);
        if let Some(wal) = cx.log.wal.as_mut().filter(|_| must_sync) {
            wal.sync().unwrap_or_else(|error| stop_the_process(&error));
            cx.io.stats.log_syncs.add(1);
            ended = note_disk_time(cx, "aof-fsync-always", ended);
        }
        let nanos = cx.io.ticks.delta_as_nanos(begun, ended);
        self.note_write_time(bytes, nanos);
    }

    /// Call before the replicas learn of the write. No tick sees a stuck write that the worker waits
    /// for, and the messages that follow it would postpone the election.
    #[inline]
    pub(super) fn note_write_time(&mut self, bytes: usize, nanos: u64) {
        if self.cx.log.is_stuck(nanos, self.cx.monotonic()) {
            raft::handover::abdicate(self.raft_parts());
        }
        self.cx.log.note_duration(&self.cx.shared, bytes, nanos);
    }

    pub(super) fn apply_committed(&mut self, place: usize) {
        let group = &mut self.cx.groups[place];
        group.replica.persisted(&mut self.cx.turn.outputs);
        let was_alone = group.standing.decides_alone;
        if !was_alone {
            raft::handle_outputs(self, place);
            leadership::refresh(self, place);
        }
        self.apply_all(place);
        if !was_alone || !self.cx.groups[place].standing.leads {
            leadership::refresh(self, place);
        }
        if self.forwarding.has_waiting(self.cx.groups[place].id) {
            self.serve_held_soon(place);
        }
    }

    /// A new leader holds reads until it has a lease, and later commands behind them. They must not
    /// have to wait for a tick.
    #[cold]
    fn serve_held_soon(&mut self, place: usize) {
        let now = self.cx.refresh_monotonic();
        let group = &mut self.cx.groups[place];
        if !group.leads() {
            return;
        }
        if group.replica.lease_valid(now) {
            (self.forwarding.needs_retry, self.cx.flush_wanted) = (true, true);
        } else if group.replica.renew_lease(now) {
            self.cx.mark_ready(place);
        }
    }

    /// Applies the committed entries in order, and notifies the subsystems that follow them.
    pub(crate) fn apply_all(&mut self, place: usize) {
        self.apply_delivered(place);
        while let Some(entries) = self.cx.groups[place].take_decided() {
            self.cx.turn.outputs.committed = entries;
            self.apply_delivered(place);
        }
        if self.cx.groups[place].awaits_verdict() {
            raft::verdicts::advance(&mut self.cx, place);
        }
    }

    fn apply_delivered(&mut self, place: usize) {
        let is_membership = |entry: &LogEntry| entry.kind == EntryKind::Membership;
        let (trackers, propagation) = (&self.shared.trackers, self.feeds.propagation.is_on());
        let now = self.cx.monotonic();
        let group = &mut self.cx.groups[place];
        let mut last = group.stored.taken_in.take();
        let mut is_delayed = false;
        let unsynced_before = self.cx.io.queues.unsynced_replies.len();
        for entry in &self.cx.turn.outputs.committed {
            if group.delays(entry) {
                is_delayed = true;
                continue;
            }
            if !group.is_paused() {
                let is_own = group.leads() || group.has_led(entry.term);
                group.databases.set_event_filter(notify::events::filter(
                    is_own,
                    self.cx.events,
                    trackers,
                    propagation,
                ));
            }
            let committed = CommittedEntry {
                group: group.replica.group(),
                replica: group.replica.id(),
                index: entry.index,
                term: entry.term,
            };
            let is_applied = self.cx.execution.run(now, Some(committed), || {
                #[cfg(feature = "testing")]
                crate::testing::observe(|it| it.applying(group, entry));
                group.apply(entry, &mut self.cx.io)
            });
            let is_settled = || is_applied || group.is_paused_without_scripts();
            if self.feeds.feed.is_on() && is_settled() && group.has_run_all_of(entry) {
                let settled = group.without_skipped(entry);
                (self.feeds.feed).add(committed.group, settled.as_ref().unwrap_or(entry));
            }
            if !is_applied {
                continue;
            }
            if let Some((effects, peers)) = group.take_effects().zip(self.peers.as_mut()) {
                let followers = group
                    .standing
                    .nodes
                    .iter()
                    .filter(|it| it.0 != committed.replica);
                for &(to, node) in followers {
                    peers.push_effects(node, (committed.group, to), entry.index, &effects);
                }
            }
            if propagation {
                // A reader has to know of a join, to keep the order of the source's keys.
                let is_join = split_in(entry).is_some_and(|it| it.source().is_some());
                let data = if is_join {
                    entry.data.clone()
                } else {
                    group.propagation.take()
                };
                if group.has_run_all_of(entry) {
                    let entry = LogEntry { data, ..*entry };
                    self.feeds.propagation.add(group.replica.group(), &entry);
                }
            }
            self.feeds.note_child(group, entry.index);
            check_for_mark(group, entry);
            #[cfg(feature = "testing")]
            crate::testing::observe(|it| it.applied(group, entry));
            if is_membership(entry) {
                let carried_out = group.replica.apply_membership(entry);
                let membership = carried_out.expect("a committed change can be read");
                // Invariant 8: log replay would arrive at the same membership.
                assert!(
                    membership == group.membership,
                    "invariant 8: {} has {membership:?} and {:?}",
                    group.replica.group().name(),
                    group.membership
                );
            }
            last = Some(entry.index);
        }
        for reply in &mut self.cx.io.queues.unsynced_replies[unsynced_before..] {
            reply.after = Some((group.id, group.replica.committed()));
        }
        if let Some(index) = last {
            group.replica.applied(index);
            if !group.standing.leads {
                group.observe_stamp(steady_clock(), self.cx.clock.trusted_ahead_ms);
                group.note_applied();
            }
            self.evictor.note_changed(place);
        }
        notify::events::update_filter(&mut self.cx, trackers, place, propagation);
        if is_delayed {
            // The followers should apply a split at the same time as their leader.
            self.cx.groups[place].replica.announce_commit();
            self.raft.refresh_membership(&mut self.cx, place);
            self.cx.note_splitting(place);
            self.cx.mark_ready(place);
        }
        if let Some(commands) = self.cx.groups[place].take_lost_commands() {
            crate::forward::take_back(self, commands);
        }
        if self.cx.groups[place].is_paused() {
            large_applies::start(self, place);
        }
        if self.cx.turn.outputs.committed.iter().any(is_membership) {
            self.raft.refresh_membership(&mut self.cx, place);
            self.cx.shared.topology.wake();
        }
        self.raft.publish_topology(&self.cx, place);
        notify::commit_messages::publish_applied(self, Some(place));
        if self.cx.groups[place].databases.is_watched() {
            let group = &mut self.cx.groups[place];
            self.blocking
                .waiters
                .on_keys_changed(group.id, group.databases.take_changed());
        }
    }
}

/// Reports how long the disk has blocked the worker. Returns the current tick.
#[inline]
fn note_disk_time(cx: &Context, event: &'static str, begun: u64) -> u64 {
    let (now, nanos) = cx.note_event(event, begun);
    if nanos > SLOW_DISK_NS {
        let ms = nanos / 1_000_000;
        tracing::warn!(event, ms, "slow write to the log; clients were delayed");
    }
    now
}

#[cfg(test)]
mod tests {
    use crate::testing::{key_in, Alone, FakeClient};
    use ringfort_cluster::GroupId;

    /// A turn of 8 MB had left the CPU cache before it was copied: a SET of 10 KB cost 50 % more.
    #[test]
    fn a_turn_ends_while_its_writes_are_in_the_cpu_cache() {
        let value = "x".repeat(300 << 10);
        for (durability, heard) in [("everysec", "+OK +OK "), ("always", "")] {
            let dir = tempfile::tempdir().unwrap();
            let mut alone = Alone::with_two_groups(dir.path(), durability);
            let worker = &mut alone.worker;
            let mut client = FakeClient::of(worker);
            for group in [0, 1] {
                let key = key_in(worker, GroupId(group));
                client.send(worker, &["SET", &key, &value]);
            }
            // A sync for each half megabyte would cost more than it saves.
            assert_eq!(client.heard(worker), heard, "{durability}");
            alone.stop();
        }
    }
}
