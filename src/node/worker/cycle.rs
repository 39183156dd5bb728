//! A worker's periodic work: settings, clocks, expiry and statistics.

use crate::context::active::SWEEP_SECONDS;
use crate::context::Dispatcher;
use crate::group::GroupReplica;
use crate::reply::limits::ReplyLimits;
use ringfort_cluster::timers;

use ringfort_cluster::GroupId;
use ringfort_commands::internal::sessions::expire_args;
use ringfort_commands::internal::uploads::discard_args;
use ringfort_commands::{limits_args, set_here, wall_args};
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_settings::{Live, Named};
use ringfort_store::{Limits, Timestamp};

use super::Worker;
use crate::memory::budgets::enforce;
use crate::notify;
use crate::os::clock::{measure_wall_clock, monotonic_clock};
use crate::reply::io::Callback;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::txn::orphans;

/// Statistics are published at this interval in cycles, and on request.
const STATS_CYCLES: u32 = 5;
/// With `maxmemory`, they are published on every cycle while one group in this many is active.
const ACTIVE_PART: usize = 8;
const SECOND_CYCLES: u32 = timers::cycles(std::time::Duration::from_secs(1));
const SWEEP_CYCLES: u32 = SECOND_CYCLES * SWEEP_SECONDS as u32;

impl Worker {
    /// Call every [`timers::CYCLE`].
    pub fn cycle(&mut self) {
        self.cx.refresh_clock();
        self.cx.clock.cycles = self.cx.clock.cycles.wrapping_add(1);
        self.cx.active.adopt(self.cx.groups.len());
        if self.cx.clock.cycles.is_multiple_of(SECOND_CYCLES) {
            (self.cx.active).sweep((self.cx.clock.cycles / SECOND_CYCLES) as usize);
            if self.cx.number == 0 {
                self.cx.shared.held_reads.expire();
            }
            // How much log a replica keeps depends on how long its followers have been silent.
            for &place in self.cx.active.places() {
                (self.cx.groups[place].replica).follow_supports(self.cx.clock.monotonic);
            }
        }
        self.follow_clock();
        self.take_up_changes();
        self.update_turn_limit();
        self.update_reply_limits();
        self.expiry.begin_cycle(&self.cx);
        self.expire_step();
        self.search_cycle();
        self.evictor.run_cycle(&mut self.cx, self.peers.as_mut());
        self.cx.io.stats.health.cycles.add(1);
        let is_due = self.cx.clock.cycles.is_multiple_of(STATS_CYCLES);
        self.raft.count_lagging_followers(&self.cx, is_due);
        self.published.is_stale |= self.cx.active.has_work();
        if self.cx.live.maxmemory_bytes > 0 || is_due {
            // Turn buffers count against `maxmemory`. They would cause evictions, which enlarge
            // turns further.
            for &place in self.cx.active.places() {
                self.cx.groups[place].turn.shrink();
            }
            if self.take_totals_due(is_due) {
                self.publish_groups(false);
            }
            self.publish_worker();
            if self.cx.number == 0 {
                self.shared.measure_memory();
            }
        }
        if self.cx.clock.cycles.is_multiple_of(SECOND_CYCLES) {
            self.sampler.busy_keys.second();
            self.drop_unused_state();
            if self.cx.number == 0 {
                self.shared.measure_writes();
            }
        }
        self.sampler.advance_survey(&self.cx);
        if self.cx.number == 0 {
            let began = self.cx.io.nanos();
            self.shared.record_cache_history();
            self.cx.io.count_sampling(began);
        }
        if self
            .cx
            .clock
            .cycles
            .is_multiple_of(timers::cycles(timers::LOCK_CHECK))
        {
            orphans::clean_up(self);
        }
        orphans::recover(self);
        enforce::cycle(
            &mut self.cx,
            &mut self.log_shares,
            &mut self.forwarding,
            self.peers.as_mut(),
            self.transactions.held_bytes(),
        );
        let now = self.cx.monotonic();
        let is_silent = |node| self.shared.impairments.is_silent(node);
        self.host.notifier.pubsub.on_cycle(now, is_silent);
        self.cx.flush_wanted |= !self.host.notifier.catch_ups.is_empty();
        notify::report_gaps(self);
        notify::run_actions(self);
        crate::blocking::on_cycle(self, now);
        self.close_killed();
        super::key_load::cycle(self);
        if self.feeds.poll_readers(&mut self.cx, &self.shared.backups) {
            let files = self.snapshots.files(&self.cx);
            self.shared.backups.note_files(self.cx.number, files);
        }
        self.snapshots.cycle(&mut self.cx);
        self.snapshots.remove_spare_segments(&self.cx);
        self.check_log_space();
        crate::raft::check_follower_space(&mut self.raft, &mut self.cx);
        let (groups, ahead_ms) = (&self.cx.groups, self.cx.clock.followed_ahead_ms);
        (self.cx.active).end_cycle(|place| groups[place].needs_upkeep(ahead_ms));
        (self.cx.io.stats.groups_active).set(self.cx.active.places().len() as u64);
        self.cx.flush_wanted = true;
    }

    /// Whether to add up all groups now. That is done at the interval of the statistics if anything
    /// has happened, in between only if many groups have work, and otherwise once per sweep.
    fn take_totals_due(&mut self, is_stats_cycle: bool) -> bool {
        let (cx, published) = (&mut self.cx, &mut self.published);
        let is_due = match is_stats_cycle {
            true => {
                cx.has_new_commands(&mut published.commands_seen)
                    || published.is_stale
                    || cx.clock.cycles % SWEEP_CYCLES == 0
            }
            false => {
                published.is_stale && cx.active.places().len() * ACTIVE_PART >= cx.groups.len()
            }
        };
        published.is_stale &= !is_due;
        is_due
    }

    /// Has the groups that are led here drop the sessions and the uploads that are no longer used.
    fn drop_unused_state(&mut self) {
        for at in 0..self.cx.active.places().len() {
            let group = &self.cx.groups[self.cx.active.places()[at]];
            let (id, now) = (group.id, group.read_clock(self.cx.now()));
            let time = Timestamp(now.0.saturating_sub(timers::ms(timers::SESSION_IDLE)));
            let uploads = group.databases.abandoned_uploads(now);
            if group.leads() && group.databases.sessions.has_unused_since(time) {
                self.propose_own(&expire_args(time), 0, id);
            }
            for upload in uploads {
                self.propose_own(&discard_args(b"", &upload), 0, id);
            }
        }
    }

    /// Initializes the groups' clocks, which never go back before their last applied entry.
    pub(crate) fn begin_with_clock(&mut self) {
        let now = self.cx.now();
        for group in &mut self.cx.groups {
            group.observe_stamp(now, None);
        }
        self.follow_clock();
    }

    /// Steers the groups' clocks towards the wall clock. If that was stepped, leaders log the
    /// offset.
    fn follow_clock(&mut self) {
        let now = self.cx.now();
        let since_ms = now.0.saturating_sub(self.cx.clock.followed_at.0);
        if since_ms < timers::ms(timers::CYCLE) / 2 {
            return;
        }
        self.cx.clock.followed_at = now;
        let ahead_ms = measure_wall_clock();
        // Only a verified wall clock is written to the log.
        let is_alone = self.cx.shared.topology.current().nodes.len() <= 1;
        let may_note = is_alone || self.cx.shared.clock_check.is_right(ahead_ms);
        let clock = &mut self.cx.clock;
        let settled_ms = clock.settled_wall.update(now, ahead_ms, may_note);
        let settled_ms = self.cx.shared.clock_check.capped(settled_ms);
        let is_trusted = self.cx.shared.clock_check.is_trusted(ahead_ms);
        clock.trusted_ahead_ms = is_trusted.then_some(settled_ms);
        if (clock.followed_ahead_ms, clock.settled_ahead_ms) != (ahead_ms, settled_ms) {
            (clock.followed_ahead_ms, clock.settled_ahead_ms) = (ahead_ms, settled_ms);
            self.cx.active.wake_all();
        }
        for at in 0..self.cx.active.places().len() {
            let group = &mut self.cx.groups[self.cx.active.places()[at]];
            let wall_ms = if group.leads() { ahead_ms } else { settled_ms };
            let Some(noted) = group.follow_clock(now, wall_ms, since_ms) else {
                continue;
            };
            let number = group.id;
            // The meta group has no TTLs.
            if group.meta.is_none() && may_note {
                self.propose_own(&wall_args(noted), 0, number);
            }
        }
    }

    /// Applies changes of the group map, settings and users. It costs four loads if there are none.
    #[inline]
    pub fn take_up_changes(&mut self) {
        // First, because it confirms only the users and functions that are read after it.
        self.host.has_lease = (self.cx.shared.topology.lease).is_held_at(self.cx.monotonic());
        self.take_up_map();
        if self.cx.live.refresh() {
            self.take_up_settings();
        }
        if self.host.poll_users() {
            super::users::recheck_connections(self);
        }
        if self.host.has_lease == self.host.notifier.held.is_some() {
            notify::follow_lease(self, self.host.has_lease);
        }
    }

    /// After a command that may have changed settings: later commands must see them, on every
    /// worker. Returns whether other nodes must know of the change before the reply is sent.
    pub(crate) fn spread_changed_settings(&mut self) -> bool {
        let events = self.cx.live.notify_keyspace_events;
        if !self.cx.live.refresh() {
            return false;
        }
        let must_know = notify::events::broadcast_setting(self, events);
        self.take_up_settings();
        let own = self.cx.number;
        for worker in (0..self.cx.reader.workers).filter(|&worker| worker != own) {
            self.task(worker, Worker::take_up_changes);
        }
        must_know
    }

    /// Applies the part of a CONFIG SET that the cluster has not `stored`. `done` gets the reply
    /// once every node that must know of the change does.
    pub fn change_settings(&mut self, args: &OwnedArgs, stored: &[Named], done: Callback) {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        match set_here(&self.cx.shared.settings, &args.as_args(), stored) {
            Ok(()) => reply.ok(),
            Err(error) => error.write(&mut reply),
        }
        let must_know = self.spread_changed_settings();
        let target = self.cx.io.call_back(done);
        match must_know {
            true => notify::answer_after_barrier(self, target, out),
            false => self.cx.io.complete(target, &out),
        }
    }

    /// Applies the live settings. Those that affect stored data go through the log.
    pub fn take_up_settings(&mut self) {
        self.cx.active.wake_all();
        self.evictor.configure(self.cx.shared.settings.live());
        for group in &mut self.cx.groups {
            self.evictor.set_access_rules(group);
        }
        self.take_up_limits();
        self.update_reply_limits();
        notify::events::apply_setting(
            &mut self.cx,
            &self.shared.trackers,
            self.feeds.propagation.is_on(),
        );
        self.cx.io.closes_on_unknown = self.cx.live.close_on_unknown;
        self.cx.io.has_backup_log = self.cx.shared.settings.startup().backup_log.is_some();
        self.cx.io.set_slow(
            self.cx.live.slowlog_log_slower_than_us,
            self.cx.live.slowlog_max_len,
            self.cx.live.latency_monitor_threshold_ms,
        );
    }

    fn update_reply_limits(&mut self) {
        let (node, groups) = (self.cx.shared.node_id(), self.cx.reader.map.serving().len());
        self.cx.io.reply_limits =
            ReplyLimits::new(&self.cx.live, self.evictor.used_bytes(), node, groups);
    }

    /// Proposes the encoding limits to groups that have other values. Call again when the semantics
    /// version rises, because older nodes do not know all limits.
    pub(crate) fn take_up_limits(&mut self) {
        self.log_limits(|group, limits| group.databases.limits() != limits);
    }

    /// At the start. The only founder of a group begins with the limits of its settings, which may be others when it replays the log.
    /// SPOP, for example, would then remove other members.
    pub(super) fn log_initial_limits(&mut self) {
        self.log_limits(|group, limits| group.databases.limits() == limits);
    }

    fn log_limits(&mut self, is_due: fn(&GroupReplica, &Limits) -> bool) {
        let limits = Limits {
            defers_expiry: self.host.is_importing().into(),
            ..limits(&self.cx.live)
        };
        let mut changed = Vec::new();
        for group in &self.cx.groups {
            let limits = limits.known_under(group.semantics());
            if group.leads() && group.meta.is_none() && is_due(group, &limits) {
                changed.push((group.id, limits));
            }
        }
        for (group, limits) in changed {
            self.propose_own(&limits_args(&limits), 0, group);
        }
    }

    /// Proposes an internal command, if this node leads the group.
    pub(crate) fn propose_own(&mut self, args: &OwnedArgs, database: u16, group: GroupId) {
        self.propose_for(args, database, group, ReplyTo::NOBODY);
    }

    pub(crate) fn propose_for(
        &mut self,
        args: &OwnedArgs,
        database: u16,
        group: GroupId,
        target: ReplyTo,
    ) {
        if !self.cx.groups[self.cx.place(group)].leads() {
            return;
        }
        let invocation = Invocation::internal(args.as_args(), database);
        self.ask(&invocation, group, None, target);
    }

    /// Publishes the worker's current statistics.
    pub fn publish(&mut self) {
        self.publish_groups(true);
        self.publish_worker();
    }

    fn publish_groups(&mut self, is_thorough: bool) {
        let (stats, now) = (&self.cx.io.stats, self.cx.now());
        self.published.publish_data(
            &mut self.cx.groups,
            now,
            stats,
            &self.cx.shared.overhead.clients,
            is_thorough,
        );
        (self.published).publish_replicas(
            &self.cx.groups,
            &self.cx.shared.topology.current(),
            stats,
        );
    }

    fn publish_worker(&mut self) {
        self.cx.io.settle();
        let stats = &self.cx.io.stats;
        if let Some(wal) = &self.cx.log.wal {
            let (bytes, segments) = self.snapshots.old_log(self.cx.number);
            stats.log_bytes.set(wal.bytes() + bytes);
            stats.log_segments.set(wal.segments() + segments);
            stats
                .log_syncs_pending
                .set(u64::from(wal.synced() < wal.written()));
        }
        self.host
            .notifier
            .caches
            .publish(&self.cx.io.stats.tracking);
        if self.cx.number == 0 {
            self.shared.stats.sample_rates(monotonic_clock().0);
        }
    }
}

/// The settings that affect stored data.
pub fn limits(live: &Live) -> Limits {
    Limits {
        hash_max_listpack_entries: live.hash_max_listpack_entries,
        hash_max_listpack_value: live.hash_max_listpack_value,
        list_max_listpack_size: live.list_max_listpack_size,
        set_max_intset_entries: live.set_max_intset_entries,
        set_max_listpack_entries: live.set_max_listpack_entries,
        set_max_listpack_value: live.set_max_listpack_value,
        zset_max_listpack_entries: live.zset_max_listpack_entries,
        zset_max_listpack_value: live.zset_max_listpack_value,
        bulk_len_max: live.proto_max_bulk_len_bytes,
        hll_sparse_max_bytes: live.hll_sparse_max_bytes,
        stream_node_max_bytes: live.stream_node_max_bytes,
        stream_node_max_entries: live.stream_node_max_entries,
        stream_idmp_duration_seconds: live.stream_idmp_duration_seconds,
        stream_idmp_maxsize: live.stream_idmp_maxsize,
        defers_expiry: 0,
    }
}
