//! The end of a turn: proposes one entry per group, writes them as one log record, applies what is
//! committed, and sends replies and messages (docs/design/requests.md, "One entry per group and turn").

use super::{forward, Worker};
use crate::forward::peer_outbox::PeerOutbox;
use crate::forward::{anchors, deliver_settlements, inbound, retry_held, shutdown};
use crate::memory::budgets::enforce;
use crate::memory::eviction;
use crate::multikey::snapshot_reads;
use crate::offload::{large_applies, large_reads, large_writes};
use crate::scripting::{denials, speculation};
use crate::txn::{self, batches, runs, steps};
use crate::{blocking, notify, raft};

/// A turn ends early when its entries exceed this, even if they would be held back.
pub(super) const TURN_BYTES_MAX: usize = 4 << 20;
/// The limit when a turn costs no fsync. This much is still in the CPU cache when it is
/// checksummed, sent, and copied to the log and to the group.
const CACHED_TURN_BYTES_MAX: usize = 256 << 10;
/// At least this many bytes of Raft messages are sent before the leader writes its own log.
const SEND_EARLY_BYTES: usize = 16 << 10;

impl Worker {
    /// Ends the turn, as the event loop does. A large record is written in the background, and
    /// writes and messages may be held back for batching. Returns whether any are: another turn is
    /// then due within a millisecond.
    pub fn flush_in_rounds(&mut self) -> bool {
        #[cfg(feature = "testing")]
        crate::testing::observe(|it| it.before_turn(self));
        self.end_turn(true);
        if !self.cx.splitting.is_empty() {
            self.advance_splits();
        }
        self.sampler.end_timed_requests(&self.cx);
        let (turn, peers) = (&self.cx.turn, self.peers.as_ref());
        !turn.dirty.is_empty()
            || turn.has_pending_invalidations
            || peers.is_some_and(PeerOutbox::keeps_something)
    }

    /// Ends the turn and waits until everything is written, however long that takes. Returns false
    /// if the log had no room and the writes were refused.
    pub fn flush(&mut self) -> bool {
        self.cx.execution.end();
        let was_awaited = large_applies::set_awaited(&mut self.cx, true);
        self.await_log();
        large_applies::wait_for_all(self);
        let is_written = self.end_turn(false);
        large_applies::set_awaited(&mut self.cx, was_awaited);
        is_written
    }

    /// Ends the turn before more commands join it, unless it is empty or held.
    pub fn end_turn_before(&mut self) {
        if !self.cx.turn.dirty.is_empty() && !self.cx.turn.is_held {
            self.end_turn(true);
        }
    }

    /// Ends a turn that has reached its limit, or that has a command while the log is full: one that frees memory must not be
    /// refused along with others.
    #[cold]
    pub(super) fn end_full_turn(&mut self) {
        let turn = &self.cx.turn;
        // Writes are still throttled for a follower that catches up.
        let may_wait = turn.is_distributed
            && turn.bytes <= TURN_BYTES_MAX
            && self.cx.log.write_error.is_none();
        self.end_turn(may_wait);
        self.cx.flush_wanted |= may_wait;
    }

    /// Call when nodes may have joined or left.
    pub(super) fn update_turn_limit(&mut self) {
        self.cx.turn.is_distributed = self.has_others() || self.cx.reader.workers > 1;
        (self.cx.shared.leadership).set_distributed(self.cx.turn.is_distributed);
        self.cx.turn.bytes_max = match self.cx.log.sync_always {
            true => TURN_BYTES_MAX,
            false => CACHED_TURN_BYTES_MAX,
        };
    }

    /// The next command may use more memory. On a full log it does not share a turn with others.
    #[inline]
    pub(super) fn expect_growth(&mut self) {
        let turn = &self.cx.turn;
        if self.cx.log.write_error.is_some() && !turn.is_held && !turn.dirty.is_empty() {
            self.flush();
        }
        self.cx.turn.grows = true;
    }

    /// `may_wait` allows writes and messages to be held back for a later turn.
    pub(super) fn end_turn(&mut self, may_wait: bool) -> bool {
        self.cx.execution.end();
        self.cx.flush_wanted = false;
        let is_written = self.write_turn(may_wait);
        eviction::driver::end_turn(self);
        snapshot_reads::repeat(self);
        deliver_settlements(self);
        anchors::answer_failed(&mut self.cx);
        self.search.end_turn(&mut self.cx);
        blocking::log_syncs::answer_steps(self);
        if txn::end_turn(self) {
            self.cx.flush_wanted |= self.blocking.has_work(&self.cx);
        }
        self.start_offloaded_work();
        self.notify_clients();
        // Writes that were held back may still use more memory.
        self.cx.turn.grows &= !self.cx.turn.dirty.is_empty();
        self.cx.io.stats.turns.add(1);
        // Before the replies leave, so that a client finds its script's denial in ACL LOG.
        denials::settle(&mut self.cx, self.peers.as_mut());
        if !self.cx.io.queues.script_reads.is_empty() {
            notify::tracking::script_reads::report(self);
        }
        self.send_messages(may_wait);
        enforce::check_congestion(&self.cx, &self.forwarding);
        self.cx.io.large_replies.end_turn();
        is_written
    }

    /// Commits the turn's commands, and then those of the blocked clients that they wake.
    #[inline]
    fn write_turn(&mut self, may_wait: bool) -> bool {
        if self.forwarding.needs_retry {
            retry_held(self);
        }
        runs::release(self);
        batches::begin_due(self);
        let is_written = self.commit_timed(may_wait);
        while self.blocking.has_work(&self.cx) {
            blocking::serve_ready(self);
            self.commit_timed(may_wait);
        }
        is_written
    }

    #[inline]
    fn start_offloaded_work(&mut self) {
        large_writes::propose_queued(self);
        steps::admit_large(self);
        if !self.cx.io.queues.deferred_scripts.is_empty() {
            speculation::start_deferred(self);
        }
        large_reads::start_queued(self);
    }

    /// Keyspace events, MONITOR and invalidations.
    #[inline]
    fn notify_clients(&mut self) {
        if self.cx.events.misses {
            notify::events::collect_misses(&mut self.cx);
        }
        notify::commit_messages::publish_applied(self, None);
        if !self.cx.io.queues.key_changes.is_empty() {
            notify::events::report_changes(self);
        }
        if self.host.notifier.pubsub.has_batch() {
            notify::end_batch(self);
        }
        if self.shared.interests.is_monitored() {
            notify::monitor::report_script_calls(self);
        }
        self.cx.turn.has_pending_invalidations =
            !self.host.notifier.caches.is_empty() && notify::send_invalidations(self);
        if self.host.notifier.publishers.is_due() {
            notify::behind_commits::begin_catch_up(self);
        }
        if !self.host.notifier.catch_ups.is_empty() {
            notify::catch_up::answer(self);
        }
    }

    /// One frame for each other node, and one batch for each other worker.
    #[inline]
    fn send_messages(&mut self, may_wait: bool) {
        if !self.cx.io.queues.remote_replies.is_empty() {
            inbound::send_replies(self);
        }
        if self.batched_reads.has_unsent() {
            crate::batched_reads::send(self);
        }
        shutdown::release_drained_nodes(self);
        self.send_to_peers(may_wait);
        self.peers.iter_mut().for_each(PeerOutbox::end_turn);
        for (batch, inbox) in self.cx.io.outgoing.iter_mut().zip(&self.cx.shared.inboxes) {
            if !batch.is_empty() {
                inbox.send(batch);
            }
        }
    }

    #[inline]
    fn commit_timed(&mut self, may_wait: bool) -> bool {
        if self.cx.turn.dirty.is_empty() && self.cx.turn.ready_replicas.is_empty() {
            return true;
        }
        let started = self.cx.io.start_clock();
        let is_written = self.commit(may_wait);
        let (ticks, stats) = (&self.cx.io.ticks, &self.cx.io.stats);
        stats
            .turn_ns
            .add(ticks.delta_as_nanos(started, ticks.raw()));
        is_written
    }

    /// Proposes the entries of the dirty groups, and drives all replicas that have work.
    fn commit(&mut self, may_wait: bool) -> bool {
        let now = self.cx.refresh_clock();
        raft::healing::check_lease(self);
        let cx = &mut self.cx;
        let mut dirty = std::mem::take(&mut cx.turn.dirty);
        // A group with only reads needs no room in the log.
        dirty.retain(|&place| {
            let has_writes = cx.groups[place].has_writes();
            cx.active.wake(place);
            if !has_writes {
                let (began, seed) = (cx.monotonic(), cx.rng.next_u64());
                (cx.execution).run(began, None, || {
                    cx.groups[place].propose(now, seed, &mut cx.io)
                });
                if cx.groups[place].is_locked() && !cx.groups[place].standing.decides_alone {
                    // An RF.LOCK may have told the followers the commit index.
                    cx.mark_ready(place);
                }
            }
            has_writes
        });
        let delayed = match may_wait && cx.live.maxmemory_bytes > 0 {
            true => self.take_delayed(&mut dirty),
            false => Vec::new(),
        };
        let (cx, mut waiting) = (&mut self.cx, Vec::new());
        let (rounds, bytes) = (&mut cx.turn.rounds, cx.turn.bytes);
        let waits_for_round = may_wait && rounds.keeps(&cx.groups, &dirty, bytes, &cx.io);
        if waits_for_round || self.waits_for_log(&dirty) {
            std::mem::swap(&mut waiting, &mut dirty);
        } else {
            self.cx.turn.bytes = 0;
        }
        if let Err(error) = self.reserve(&dirty) {
            dirty
                .retain(|&place| !(error.is_full() && raft::handover::leave_full_log(self, place)));
            if !dirty.is_empty() {
                self.refuse(&dirty, &error);
            }
            dirty.clear();
        }
        let cx = &mut self.cx;
        let is_written = !dirty.is_empty() || cx.log.write_error.is_none();
        for (at, &place) in dirty.iter().enumerate() {
            cx.prefetch_replica(dirty.get(at + 1).copied());
            cx.groups[place].propose(now, cx.rng.next_u64(), &mut cx.io);
        }
        if waiting.is_empty() {
            cx.turn.rounds.begin(&cx.groups, &dirty, &cx.io);
        }
        raft::take_ready_replicas(cx, &mut dirty);
        if !cx.turn.put_off.is_empty() {
            let first = std::mem::take(&mut cx.turn.put_off);
            let rank = |place: &usize| first.iter().position(|it| it == place);
            dirty.sort_by_key(|place| rank(place).unwrap_or(first.len()));
        }
        self.drive(&mut dirty);
        self.feeds.end_turn(&self.shared.backups, self.cx.number);
        self.truncate_log_if_urgent();
        debug_assert!(self.cx.turn.dirty.is_empty());
        self.cx.turn.dirty = if waiting.is_empty() { dirty } else { waiting };
        self.cx.turn.dirty.extend(delayed);
        is_written
    }

    /// Removes and returns the groups whose writes are throttled so that a follower can catch up.
    fn take_delayed(&self, dirty: &mut Vec<usize>) -> Vec<usize> {
        let mut delayed = Vec::new();
        dirty.retain(|&place| {
            let group = &self.cx.groups[place];
            if group.standing.decides_alone {
                return true;
            }
            let delay_us = group.replica.write_delay_us(group.turn.bytes());
            let (ticks, now) = (&self.cx.io.ticks, self.cx.io.last_reading());
            let waits = ticks.delta_as_nanos(group.turn.began_at(), now) < delay_us * 1_000;
            delayed.extend(waits.then_some(place));
            !waits
        });
        delayed
    }

    /// A leader's messages need not wait for its own disk. But if the disk write is fast and they
    /// are small, they go with the responses to other leaders: one write per node instead of two.
    pub(super) fn send_early(&mut self) {
        let is_slow_disk = self.cx.log.sync_always;
        let peers = self.peers.as_ref();
        if peers.is_some_and(|peers| is_slow_disk || peers.urgent_bytes() >= SEND_EARLY_BYTES) {
            self.send_to_peers(true);
        }
    }

    fn send_to_peers(&mut self, may_wait: bool) {
        self.cx.io.anchored.close();
        let now = may_wait.then(|| self.cx.io.nanos());
        let Some(peers) = &mut self.peers else {
            return;
        };
        for node in peers.flush(now) {
            forward::on_node_lost(self, node);
        }
        // These nodes missed changes of subscriptions while their links were congested.
        while let Some(node) = self.peers.as_mut().and_then(PeerOutbox::take_caught_up) {
            notify::resync(self, node);
        }
    }
}
