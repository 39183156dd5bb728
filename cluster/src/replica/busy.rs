//! Delays elections when the driver knows that a silent peer's process is alive. On an overloaded machine a thread can
//! go unscheduled for longer than an election timeout, and electing a new leader would cost the clients of the old one
//! their replies. How the driver finds out is not this module's concern.
//!
//! The hint may be wrong (the process may be alive but never answer), so it is honored only for a limited time. It
//! neither shortens a promise nor extends a lease. It only delays the time at which a follower campaigns or a leader
//! steps down.

use super::Replica;
use crate::timers;
use crate::types::{Monotonic, ReplicaId};

/// The same for a hint that it executes a command. Ticks do not pass while this replica's worker executes one too.
const EXECUTING_TICKS: u8 = 10;

impl Replica {
    /// Reports that the node of replica `id` is executing a long command. Another leader would have to execute it too, so this is
    /// honored for as long as it is repeated.
    pub fn note_executing(&mut self, id: ReplicaId, now: Monotonic) {
        let now = self.note_time(now);
        if self.is_leader() {
            self.ties.excused_until = now.plus(timers::PROBE_VALID);
            self.count_as_active(id);
        } else if self.leader() == Some(id) && !self.ties.is_tied_follower() {
            self.leader_executing_ticks = EXECUTING_TICKS;
        } else {
            self.note_busy(id, now);
        }
    }

    /// Reports that the process of replica `id` is alive.
    pub fn note_busy(&mut self, id: ReplicaId, now: Monotonic) {
        let now = self.note_time(now);
        if !self.is_leader() {
            if self.leader() == Some(id) {
                self.leader_busy_until = now.plus(timers::PROBE_VALID);
            }
            return;
        }
        self.ties.excused_until = now.plus(timers::PROBE_VALID);
        let last = self.heard.last_or_since(self.raw.raft.term, id);
        if last.is_some_and(|last| now < last.plus(timers::BUSY_MAX)) {
            self.count_as_active(id);
        }
    }

    /// `raft` uses this flag to check that the leader still has a quorum.
    pub(super) fn count_as_active(&mut self, id: ReplicaId) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(id.get()) {
            progress.recent_active = true;
        }
    }

    /// Whether the leader is believed to be busy rather than dead.
    pub(super) fn waits_for_busy_leader(&self) -> bool {
        // The promise was last renewed by the leader's last message.
        let wait_deadline = self.promise.until.plus(timers::BUSY_MAX);
        self.now < self.leader_busy_until.min(wait_deadline) || self.leader_executing_ticks > 0
    }
}
