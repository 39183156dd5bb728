//! Schedules the work that runs between turns: Raft ticks, and slices of snapshots, digests,
//! expiry, defragmentation and KEYS. Each `*_step` returns whether another should follow soon.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::Worker;
use crate::offload::large_applies;
use crate::raft::{self, RaftHost};
use crate::snapshot::writer::reload;

impl Worker {
    /// One Raft tick, and the timers that count in ticks.
    pub fn tick_groups(&mut self) {
        self.take_up_map();
        self.prepare_split();
        self.cx.active.adopt(self.cx.groups.len());
        raft::conditions::tick(self.raft_parts());
        raft::handover::tick(self);
        crate::batched_reads::tick(self);
        crate::forward::tick(self);
        let now = raft::tick(self);
        super::forward::give_up_on_silent_peers(self);
        self.follower_reads.tick(&mut self.cx, now);
        crate::forward::retry_held(self);
        self.cx.flush_wanted = true;
    }

    /// A slice of a split, one of a snapshot or of a digest, and one of the scan for a search index.
    pub fn background_step(&mut self) -> bool {
        self.sort_step() | self.capture_step() | self.search.scan_step(&mut self.cx)
    }

    fn capture_step(&mut self) -> bool {
        let has_snapshots = self.snapshots.pending() > 0;
        let digests = &mut self.snapshots.digests;
        let has_digests = digests.maintain(&mut self.cx.groups);
        if digests.takes_slice(has_snapshots) && has_digests {
            let slice = Duration::from_micros(self.cx.live.snapshot_slice_us);
            return digests.step(&mut self.cx.groups, slice) || has_snapshots;
        }
        self.snapshot_step() || has_digests
    }

    /// A slice of a snapshot.
    pub fn snapshot_step(&mut self) -> bool {
        if self.snapshots.is_blocked(&self.cx.groups) {
            large_applies::wait_for_all(self);
        }
        self.snapshots.step(&mut self.cx)
    }

    /// A slice of active expiry.
    pub fn expire_step(&mut self) -> bool {
        // On a full disk expired keys stay, invisible: the remaining space is for the operator.
        let is_enabled =
            self.cx.shared.active_expire.load(Relaxed) && self.cx.log.write_error.is_none();
        if self.expiry.is_cycle_over() || !is_enabled || self.offload.is_behind(&self.cx) {
            return false;
        }
        let (begun, ticks) = (Instant::now(), self.cx.io.ticks.raw());
        let now = self.cx.refresh_clock();
        // As in Redis, CLIENT PAUSE freezes the data: a cut-over waits for a stable offset.
        if self.cx.shared.pause.active(now).is_some() {
            return false;
        }
        let sweeps = self.expiry.scan(&mut self.cx.groups, now);
        for sweep in &sweeps {
            self.propose_own(&sweep.args, sweep.database, sweep.group);
        }
        let log = &self.cx.log;
        let is_log_busy = log.is_writing_async() || log.is_slow(self.cx.monotonic());
        match (sweeps.is_empty(), is_log_busy) {
            (true, _) => {}
            // Waiting for the disk would block all clients. The next cycle continues the scan.
            (false, true) => self.cx.flush_wanted = true,
            // Unreplicated groups apply the sweeps now, so that they count against the time budget.
            (false, false) => _ = self.flush(),
        }
        self.cx.note_event("expire-cycle", ticks);
        self.expiry.end_slice(&self.cx, &sweeps, begun.elapsed()) && !is_log_busy
    }

    /// A slice of defragmentation, if one is due. Returns the time after which to call again.
    pub fn defrag_step(&mut self) -> Duration {
        let (ticks, cx) = (self.cx.io.ticks.raw(), &mut self.cx);
        let pause = (self.defrag).step(&mut cx.groups, &cx.live, &cx.io.stats.defrag);
        cx.note_event("active-defrag-cycle", ticks);
        pause
    }

    /// DEBUG RELOAD.
    pub fn reload(&mut self) {
        self.flush();
        (self.snapshots.digests).cancel_all(&mut self.cx.groups, "DEBUG RELOAD");
        // A running snapshot owns the group's capture, so it has to finish first.
        while self.snapshot_step() {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.cx.groups.iter_mut().for_each(reload);
        self.cx.active.wake_all();
    }
}
