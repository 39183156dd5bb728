//! What a replica puts off because its driver knows that another's process is there, though nothing is heard of it: on a machine with too much to do a
//! thread may wait for its turn for longer than an election takes, and to elect another leader then costs those who wait for the old one their
//! answers. Knows nothing of how that became known.
//!
//! The word may be wrong (the process is there, and will never answer), so it counts for a while only. It shortens no promise and lengthens no lease: it
//! moves only the moment at which a follower stands for election, or a leader gives up.

use super::Replica;
use crate::types::{Monotonic, ReplicaId};

/// A silent replica may count as busy for so long after it was last heard.
pub const BUSY_US_MAX: u64 = 5_000_000;
/// How long the word that the leader's process is there holds.
const WORD_US: u64 = 500_000;

impl Replica {
    /// The process of this replica is there.
    pub fn note_busy(&mut self, id: ReplicaId, now: Monotonic) {
        let now = self.note_time(now);
        if !self.is_leader() {
            if self.leader() == Some(id) {
                self.leader_busy_until = now.plus_us(WORD_US);
            }
            return;
        }
        self.ties.excused_until = now.plus_us(WORD_US);
        let last = self.heard.last_or_since(self.raw.raft.term, id);
        if last.is_some_and(|last| now < last.plus_us(BUSY_US_MAX)) {
            // By this `raft` decides whether the leader still has a majority.
            if let Some(progress) = self.raw.raft.mut_prs().get_mut(id.get()) {
                progress.recent_active = true;
            }
        }
    }

    /// Whether the leader is merely busy, as far as is known.
    pub(super) fn waits_for_busy_leader(&self) -> bool {
        // The promise began when the leader was last heard.
        let patience_ends = self.promise.until.plus_us(BUSY_US_MAX);
        self.now < self.leader_busy_until.min(patience_ends)
    }
}
