//! Tick handling: heartbeats, elections and timeouts. Promises are measured in time (see `lease.rs`); ticks only decide
//! when something is attempted.

use super::Replica;
use crate::types::Monotonic;
use raft::StateRole;

/// A pre-candidate without responses retries after this many ticks plus jitter, and a candidate after twice as many.
/// Otherwise one late message would cost a whole election timeout.
const CANDIDACY_TICKS_MIN: usize = 2;

/// Exclusive upper bound on the jitter during a fast failover, in which candidates already have a fixed order.
const LITTLE_TICKS: usize = 3;

/// The additional ticks that a replica waits if it should leave the leadership to others: more than any jitter. It
/// may be the only one that can win, and commands must not wait two seconds then.
const STAND_BACK_TICKS: usize = 8;

/// In a new group the other voters leave the first election to the voter with the lowest id for this many ticks.
const FIRST_ELECTION_TICKS: usize = 60;

/// The delay before a campaign, in addition to the election timeout of `raft`.
#[derive(Debug)]
pub(super) struct Jitter {
    ticks_max: usize,
    /// The state of splitmix64.
    state: u64,
    drawn: usize,
    waited: usize,
    /// Whether other replicas should preferably be elected.
    stands_back: bool,
    /// The remainder of [`FIRST_ELECTION_TICKS`].
    deferred_ticks: usize,
}

impl Jitter {
    pub(super) fn new(ticks_max: usize, seed: u64) -> Self {
        let mut jitter = Self {
            ticks_max,
            state: seed,
            drawn: 0,
            waited: 0,
            stands_back: false,
            deferred_ticks: 0,
        };
        jitter.draw();
        jitter
    }

    fn draw(&mut self) {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^= mixed >> 31;
        self.drawn = (mixed % (self.ticks_max as u64 + 1)) as usize;
        self.waited = 0;
    }

    /// Draws a short jitter, for when few simultaneous candidates are expected.
    pub(super) fn draw_little(&mut self) {
        self.draw();
        self.drawn %= LITTLE_TICKS;
    }

    /// The ticks that this replica waits to let others campaign first.
    pub(super) fn ticks_behind_others(&self) -> usize {
        match self.stands_back {
            true => STAND_BACK_TICKS,
            false => 0,
        }
    }

    /// Counts one tick. Returns false once `ticks` and the jitter have elapsed.
    fn waits(&mut self, ticks: usize) -> bool {
        let waits = self.waited < ticks + self.drawn;
        self.waited += usize::from(waits);
        waits
    }
}

impl Replica {
    /// Sets whether this replica lets others be elected first. It still campaigns if there is no leader after an extra
    /// 400 ms.
    pub fn stand_back(&mut self, stands_back: bool) {
        self.jitter.stands_back = stands_back;
    }

    /// Starts the first election of a new group, and does nothing in any other. The voter with the lowest id campaigns
    /// at once, and the others wait a few seconds for it. Otherwise the node that starts first would win every group.
    pub fn begin_first_election(&mut self) {
        let raft = &self.raw.raft;
        if raft.term > 0 || !raft.promotable() {
            return;
        }
        match raft.prs().conf().voters().ids().iter().min() == Some(raft.id) {
            true => self.campaign(),
            false => self.jitter.deferred_ticks = FIRST_ELECTION_TICKS,
        }
    }

    /// Advances time by one tick. Ticks missed during a pause must not be replayed (invariant 6), so a tick within half
    /// an interval of the previous one is ignored. Ticks during a write are coalesced into one, which runs after the
    /// write.
    pub fn tick(&mut self, now: Monotonic) {
        let now = self.note_time(now);
        let is_too_soon = |last: Monotonic| now < last.plus_us(self.timing.tick_us / 2);
        if self.last_tick.is_some_and(is_too_soon) {
            return;
        }
        self.last_tick = Some(now);
        if self.solo.is_some() {
            return;
        }
        if self.in_flight.is_some() {
            self.tick_owed = true;
        } else {
            self.tick_now();
        }
    }

    pub(super) fn tick_now(&mut self) {
        self.review_ties();
        self.leader_executing_ticks = self.leader_executing_ticks.saturating_sub(1);
        if self.ties.is_fortified() {
            self.tick_fortified();
        } else if self.is_leader() {
            self.join_round_to_heartbeat();
            self.raw.tick();
            if !self.is_leader() {
                // It has failed its quorum check. Followers that have heard it until now would otherwise wait for a
                // whole election timeout (`note_step_down`).
                self.campaign();
            }
        } else if !self.ties.is_tied_follower() && self.may_tick_to_election() {
            self.raw.tick();
        }
        self.review_role();
        self.tick_grants();
        self.expire_transfer();
        self.expire_snapshot_transfers();
        self.end_joint_state();
    }

    /// Whether a follower's or candidate's tick may be passed to `raft`. The tick that would start an election is
    /// withheld until the promises have expired and the jitter has elapsed.
    fn may_tick_to_election(&mut self) -> bool {
        let raft = &self.raw.raft;
        if !raft.promotable() {
            return true;
        }
        if self.jitter.deferred_ticks > 0 && raft.term == 0 {
            self.jitter.deferred_ticks -= 1;
            return false;
        }
        let wait_ticks = match raft.state {
            StateRole::PreCandidate => CANDIDACY_TICKS_MIN,
            StateRole::Candidate => 2 * CANDIDACY_TICKS_MIN,
            _ if self.hurries() => {
                self.tick_fast_failover();
                return false;
            }
            _ if raft.election_elapsed + 1 < raft.randomized_election_timeout() => {
                self.jitter.waited = 0;
                return true;
            }
            _ => 0,
        };
        let may_not = self.is_silent()
            || self.is_bound()
            || self.must_not_stand()
            || self.waits_for_busy_leader();
        // The others have had their turn before a retry.
        let ticks = match wait_ticks {
            0 => self.jitter.ticks_behind_others(),
            _ => wait_ticks,
        };
        if self.jitter.waits(ticks) || may_not {
            return false;
        }
        self.jitter.draw();
        if wait_ticks > 0 {
            // The last attempt failed: a voter was still bound by a promise, or the vote was split.
            let _ = self.raw.campaign();
        }
        wait_ticks == 0
    }
}
