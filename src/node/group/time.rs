//! The time of a group: the stamp of its entries, and the clock of its TTLs and access times. It
//! advances with elapsed time, whatever the wall clock does, and never goes back (invariant 2).
//!
//! Normally it equals the wall clock. Small differences, such as those between two leaders, are
//! slewed away. If the wall clock steps by more than [`SLEW_MS_MAX`], or a new leader's clock
//! differs by that much, the group's time continues unchanged and the leader logs the new offset
//! (`store/wall.rs`). A TTL of half a second thus still ends after half a second, absolute times
//! (EXAT, EXPIRETIME, TIME) follow the corrected clock, and no key has to be rewritten.
//!
//! `now` is always the steady clock (`node/os/clock.rs`), which never steps.

use super::GroupReplica;
use ringfort_store::Timestamp;

/// Smaller differences are slewed. Twice the distance that a leader's clock may have from the
/// majority.
pub(crate) const SLEW_MS_MAX: i64 = 1_000;
/// Slewing gains or loses one millisecond in this many.
const SLEW_RATIO: i64 = 8;

/// A follower must be found caught up this often before it takes a stamp for a current one.
const IN_SYNC_CHECKS_MIN: u8 = 5;

/// Within this time of a step of all wall clocks, the leaders have logged it.
const STEP_LOGGED_MS: u64 = 10_000;

/// The part of the wall clock's steps that a follower may count as elapsed time.
///
/// A follower that has no current stamp estimates its group's time from the wall clock, and keeps
/// that estimate if it becomes the leader. After a forward step that the log does not account for,
/// it would expire keys early. An estimate that is too low is safe, so backward steps count at once.
#[derive(Debug, Default)]
pub struct SettledWall {
    ahead_ms: i64,
    /// A later offset that the majority agrees with, and since when it does.
    verified: Option<(i64, Timestamp)>,
}

impl SettledWall {
    /// Returns what followers use in place of `wall_ahead_ms`.
    pub fn update(&mut self, now: Timestamp, wall_ahead_ms: i64, is_verified: bool) -> i64 {
        let known = self.verified.filter(|it| it.0 == wall_ahead_ms);
        self.verified = is_verified.then(|| known.unwrap_or((wall_ahead_ms, now)));
        if (self.verified).is_some_and(|(_, since)| now.0 >= since.0 + STEP_LOGGED_MS) {
            self.ahead_ms = wall_ahead_ms;
        }
        self.ahead_ms.min(wall_ahead_ms)
    }
}

/// The time at which a group stamps entries and runs reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupClock {
    /// The time of the last entry applied or proposed. No new stamp is older (invariant 2).
    pub last: Timestamp,
    /// How far the group's time is ahead of this node's steady clock.
    pub(super) ahead_ms: i64,
}

impl GroupClock {
    pub(super) fn at(last: Timestamp) -> Self {
        Self { last, ahead_ms: 0 }
    }

    #[inline]
    fn read(self, now: Timestamp) -> Timestamp {
        Timestamp(now.0.saturating_add_signed(self.ahead_ms)).max(self.last)
    }

    /// The data has reached this time.
    #[inline]
    pub(super) fn advance_to(&mut self, time: Timestamp) {
        self.last = self.last.max(time);
    }
}

/// What a replica knows about the clock of its group's leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderClock {
    offset: Offset,
    /// How many consecutive checks have found it caught up.
    in_sync: u8,
}

/// How far the group's time is ahead of the steady clock, from stamps or from having led.
#[derive(Clone, Copy, Debug, Default)]
enum Offset {
    #[default]
    Unknown,
    /// A lower bound: the last stamp may be old, because the node may have been down.
    AtLeast(i64),
    /// Independent of the wall clock.
    Exactly(i64),
}

impl Offset {
    /// The offset to use, if the wall clock suggests `by_wall`.
    fn ahead_ms(self, by_wall: i64) -> i64 {
        match self {
            Self::Unknown => by_wall,
            Self::Exactly(offset) if by_wall.abs_diff(offset) > SLEW_MS_MAX as u64 => offset,
            Self::AtLeast(offset) | Self::Exactly(offset) => by_wall.max(offset),
        }
    }
}

impl LeaderClock {
    /// The last stamp is this far ahead of the steady clock. A trusted wall clock suggests `by_wall`.
    fn observe(&mut self, ahead: i64, by_wall: Option<i64>) {
        let is_behind = |offset: i64| ahead < offset.saturating_sub(SLEW_MS_MAX);
        let is_late = by_wall.is_some_and(is_behind);
        self.offset = match self.offset {
            Offset::Exactly(offset) if is_late || is_behind(offset) => {
                Offset::Exactly(offset.max(ahead))
            }
            Offset::Exactly(_) => Offset::Exactly(ahead),
            _ if self.in_sync >= IN_SYNC_CHECKS_MIN && !is_late => Offset::Exactly(ahead),
            _ => Offset::AtLeast(ahead),
        };
    }
}

impl GroupReplica {
    /// The group's time. Never before the stamp of an applied or proposed entry.
    #[inline]
    pub fn read_clock(&self, now: Timestamp) -> Timestamp {
        if planted!(StampGoesBack) {
            return now;
        }
        self.clock.read(now)
    }

    /// How far [`GroupReplica::read_clock`] is ahead of the steady clock.
    pub(crate) fn clock_ahead_ms(&self, now: Timestamp) -> i64 {
        self.read_clock(now).0.wrapping_sub(now.0) as i64
    }

    /// Continues from the last stamp, after entries of another leader were applied or replayed.
    ///
    /// A late entry looks like one from a leader with a slow clock. Only a wall clock that agrees
    /// with the other nodes' can tell them apart; `trusted_wall_ms` is its offset from the steady one.
    pub fn observe_stamp(&mut self, now: Timestamp, trusted_wall_ms: Option<i64>) {
        let ahead = self.clock.last.0.wrapping_sub(now.0) as i64;
        let by_wall = trusted_wall_ms.map(|it| it.saturating_sub(self.databases.wall_ahead_ms()));
        self.leader_clock.observe(ahead, by_wall);
        self.set_ahead_ms(self.clock.ahead_ms.max(ahead));
    }

    /// Slews the group's time towards the wall clock, which is `wall_ahead_ms` ahead of the steady
    /// one. `since_ms` have passed since the last call. If the wall clock has stepped, returns the
    /// offset that the leader has to log with RF.WALL.
    pub fn follow_clock(
        &mut self,
        now: Timestamp,
        wall_ahead_ms: i64,
        since_ms: u64,
    ) -> Option<i64> {
        let by_wall = wall_ahead_ms.saturating_sub(self.databases.wall_ahead_ms());
        if !self.leads() {
            let is_in_sync =
                self.replica.leader().is_some() && self.replica.last_index() == self.applied.0;
            let checks = self.leader_clock.in_sync.saturating_add(1);
            self.leader_clock.in_sync = if is_in_sync { checks } else { 0 };
            let offset = self.leader_clock.offset;
            // A leader that pauses for a split or a transfer has granted read leases, which allow for no step.
            let by_wall = match offset {
                Offset::Exactly(_) if self.replica.is_leader() => by_wall.min(self.clock.ahead_ms),
                _ => by_wall,
            };
            self.set_ahead_ms(offset.ahead_ms(by_wall));
            self.follow_leader_clock(now);
            return None;
        }
        let missing = by_wall.saturating_sub(self.clock.ahead_ms);
        let is_slewed = missing.abs() <= SLEW_MS_MAX;
        if missing != 0 && is_slewed {
            // Slowing down must not move the time back behind what a read has seen.
            self.clock.last = self.read_clock(now);
            let step = (since_ms as i64 / SLEW_RATIO).max(1);
            self.set_ahead_ms(self.clock.ahead_ms + missing.clamp(-step, step));
        }
        self.leader_clock.offset = Offset::Exactly(self.clock.ahead_ms);
        (!is_slewed).then(|| wall_ahead_ms.saturating_sub(self.clock.ahead_ms))
    }

    /// Whether it has TTLs, and only the wall clock says that much time has passed since its last stamp.
    pub(crate) fn relies_on_wall_clock(&self, now: Timestamp) -> bool {
        !matches!(self.leader_clock.offset, Offset::Exactly(_))
            && self.read_clock(now).0.saturating_sub(self.clock.last.0) > SLEW_MS_MAX as u64
            && self
                .databases
                .iter()
                .any(|it| it.len_with_deadline() + it.len_with_field_deadline() > 0)
    }

    /// Follows a forward step at once, as a replica does when it applies RF.WALL.
    #[cfg(test)]
    pub fn follow_clock_forward(&mut self, wall_ahead_ms: i64) {
        let by_wall = wall_ahead_ms.saturating_sub(self.databases.wall_ahead_ms());
        self.set_ahead_ms(self.clock.ahead_ms.max(by_wall));
    }

    /// Whether [`GroupReplica::follow_clock`] has nothing left to do for this reading of the wall clock.
    pub(super) fn has_followed_clock(&self, wall_ahead_ms: i64) -> bool {
        let by_wall = wall_ahead_ms.saturating_sub(self.databases.wall_ahead_ms());
        !self.leads() || self.meta.is_some() || by_wall == self.clock.ahead_ms
    }

    /// The holders of standing read leases derive the group's time from the previous value.
    #[inline]
    fn set_ahead_ms(&mut self, ahead_ms: i64) {
        let has_changed = std::mem::replace(&mut self.clock.ahead_ms, ahead_ms) != ahead_ms;
        if has_changed && !planted!(StandingLeaseIgnoresSlew) {
            self.replica.end_standing_grants();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::tests::Lone;

    const HOUR_MS: i64 = 3_600_000;
    const START: Timestamp = Timestamp(1_700_000_000_000);

    /// A leader whose time equals the wall clock.
    fn leader() -> Lone {
        let mut lone = Lone::new();
        lone.group.standing.leads = true;
        lone
    }

    fn after(ms: u64) -> Timestamp {
        Timestamp(START.0 + ms)
    }

    #[test]
    fn wall_clock_step_changes_only_the_offset() {
        for step in [-HOUR_MS, HOUR_MS] {
            let mut lone = leader();
            assert_eq!(lone.group.follow_clock(START, 0, 100), None);
            assert_eq!(lone.group.follow_clock(after(100), step, 100), Some(step));
            assert_eq!(lone.group.read_clock(after(150)), after(150));
            lone.group.databases.set_wall_ahead_ms(step);
            assert_eq!(lone.group.follow_clock(after(200), step, 100), None);
            assert_eq!(lone.group.read_clock(after(250)), after(250));
            // And back again.
            assert_eq!(lone.group.follow_clock(after(300), 0, 100), Some(0));
        }
    }

    #[test]
    fn small_difference_is_slewed_and_time_never_goes_back() {
        for step in [-400, 400] {
            let mut lone = leader();
            let mut seen = lone.group.read_clock(START);
            for at in (0..4_000).step_by(100) {
                assert_eq!(lone.group.follow_clock(after(at), step, 100), None);
                for further in [0, 1, 50, 99] {
                    let clock = lone.group.read_clock(after(at + further));
                    assert!(clock >= seen, "{clock:?} after {seen:?}");
                    seen = clock;
                }
            }
            let wall = after(4_000).0.saturating_add_signed(step);
            assert_eq!(lone.group.read_clock(after(4_000)), Timestamp(wall));
        }
    }

    #[test]
    fn leader_that_pauses_while_it_slews_takes_no_step() {
        let mut lone = leader();
        lone.group.follow_clock(START, 800, 100);
        let ahead_ms = lone.group.clock_ahead_ms(START);
        lone.group.standing.leads = false;
        lone.group.follow_clock(after(100), 800, 100);
        assert_eq!(lone.group.clock_ahead_ms(after(100)), ahead_ms);
    }

    /// Regression: with clocks a few milliseconds apart, an expired key came back after a failover.
    #[test]
    fn time_continues_under_a_new_leader_with_a_slow_clock() {
        let mut lone = Lone::new();
        lone.group.clock.last = after(30);
        lone.group.observe_stamp(START, None);
        assert_eq!(lone.group.follow_clock(after(10), 0, 100), None);
        assert_eq!(lone.group.read_clock(after(10)), after(40));
        lone.group.standing.leads = true;
        assert_eq!(lone.group.follow_clock(after(100), 0, 100), None);
        assert_eq!(lone.group.read_clock(after(100)), after(130));
        assert!(lone.group.read_clock(after(110)) < after(140));
        assert!(lone.group.read_clock(after(110)) >= after(130));
    }

    /// Regression: after a stamp an hour in the future, time stood still for that hour.
    #[test]
    fn time_advances_after_a_stamp_far_in_the_future() {
        let mut lone = Lone::new();
        let stamp = Timestamp(START.0.saturating_add_signed(HOUR_MS));
        lone.group.clock.last = stamp;
        lone.group.observe_stamp(START, None);
        lone.group.follow_clock(START, 0, 100);
        lone.group.standing.leads = true;
        assert_eq!(lone.group.read_clock(after(500)), Timestamp(stamp.0 + 500));
        assert_eq!(lone.group.follow_clock(after(500), 0, 100), Some(-HOUR_MS));
    }

    /// Regression: a follower whose clock was an hour fast expired every key once it led.
    #[test]
    fn caught_up_follower_ignores_its_wall_clock() {
        let mut lone = Lone::new();
        lone.group.applied.0 = lone.group.replica.last_index();
        for at in 0..10 {
            lone.group.follow_clock(after(at * 100), HOUR_MS, 100);
        }
        lone.group.clock.last = after(1_000);
        lone.group.observe_stamp(after(1_002), None);
        lone.group.follow_clock(after(1_100), HOUR_MS, 100);
        assert_eq!(lone.group.read_clock(after(1_100)), after(1_098));
        // A delayed entry does not hold the time back.
        lone.group.observe_stamp(after(9_000), None);
        lone.group.follow_clock(after(9_100), HOUR_MS, 100);
        assert_eq!(lone.group.read_clock(after(9_100)), after(9_098));
        lone.group.standing.leads = true;
        let noted = lone.group.follow_clock(after(9_200), HOUR_MS, 100);
        assert_eq!(noted, Some(HOUR_MS + 2));
    }

    #[test]
    fn late_entries_do_not_hold_back_a_follower_with_a_trusted_clock() {
        // The first entry after a restart is late, or the delay grows slowly.
        for delays in [&[8_000][..], &[0, 700, 1_400, 2_100, 2_800]] {
            let mut lone = Lone::new();
            lone.group.leader_clock.in_sync = IN_SYNC_CHECKS_MIN;
            for (sent, delay) in (0..).step_by(100).zip(delays) {
                lone.group.clock.last = after(sent);
                lone.group.observe_stamp(after(sent + delay), Some(0));
            }
            lone.group.follow_clock(after(9_000), 0, 100);
            assert_eq!(lone.group.read_clock(after(9_000)), after(9_000));
        }
    }

    #[test]
    fn followers_count_a_forward_step_only_once_it_is_verified_and_logged() {
        let mut wall = SettledWall::default();
        assert_eq!(wall.update(START, HOUR_MS, false), 0);
        assert_eq!(wall.update(after(60_000), HOUR_MS, false), 0);
        assert_eq!(wall.update(after(61_000), HOUR_MS, true), 0);
        assert_eq!(wall.update(after(71_000), HOUR_MS, true), HOUR_MS);
        assert_eq!(wall.update(after(72_000), 2 * HOUR_MS, true), HOUR_MS);
        assert_eq!(wall.update(after(73_000), -HOUR_MS, false), -HOUR_MS);
    }

    #[test]
    fn follower_uses_its_own_clock_if_that_is_ahead() {
        let mut lone = Lone::new();
        lone.group.clock.last = START;
        lone.group.observe_stamp(after(5), None);
        lone.group.follow_clock(after(60_000), 0, 100);
        assert_eq!(lone.group.read_clock(after(60_000)), after(60_000));
    }
}
