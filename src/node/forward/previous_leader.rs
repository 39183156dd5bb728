//! Timeouts for the replies that a group's previous leader still owes. A live node replies at once,
//! but on a busy machine this node may not have read the reply yet. So a timeout expires only after
//! both enough time and enough local ticks: between two ticks this node reads its input.

use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, Monotonic};

const WAIT_US: u64 = 200_000;
/// `WAIT_US` in production ticks of 50 ms, plus one because the first may come at once.
const WAIT_TICKS: u64 = 5;

/// Groups whose previous leader still owes replies. Later commands are held meanwhile, so that they
/// do not overtake one that it refuses.
#[derive(Default)]
pub struct PreviousLeaders {
    /// Raft ticks so far.
    pub ticks: u64,
    /// The time and the tick until which each is awaited.
    until: BTreeMap<GroupId, (Monotonic, u64)>,
}

impl PreviousLeaders {
    /// Starts a group's timeout, unless it is already running.
    pub fn wait_for(&mut self, group: GroupId, now: Monotonic) {
        let until = (now.plus_us(WAIT_US), self.ticks + WAIT_TICKS);
        self.until.entry(group).or_insert(until);
    }

    pub fn is_awaited(&self, group: GroupId) -> bool {
        self.until.contains_key(&group)
    }

    pub fn is_late(&self, group: GroupId, now: Monotonic) -> bool {
        let until = self.until.get(&group);
        until.is_none_or(|&(time, tick)| now >= time && self.ticks >= tick)
    }

    pub fn forget(&mut self, group: GroupId) {
        self.until.remove(&group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_pause_does_not_time_out_the_previous_leader() {
        let mut previous = PreviousLeaders::default();
        previous.wait_for(GroupId(3), Monotonic(0));
        assert!(previous.is_awaited(GroupId(3)) && !previous.is_awaited(GroupId(4)));
        let after_a_pause = Monotonic(10 * WAIT_US);
        assert!(!previous.is_late(GroupId(3), after_a_pause));
        previous.ticks += WAIT_TICKS - 1;
        assert!(!previous.is_late(GroupId(3), after_a_pause));
        previous.ticks += 1;
        assert!(
            previous.is_late(GroupId(3), after_a_pause)
                && !previous.is_late(GroupId(3), Monotonic(WAIT_US - 1))
        );
        previous.wait_for(GroupId(3), after_a_pause);
        assert!(
            previous.is_late(GroupId(3), after_a_pause),
            "the timeout is not restarted"
        );
        previous.forget(GroupId(3));
        assert!(!previous.is_awaited(GroupId(3)));
    }
}
