//! Group commit for replication. A Raft round costs every node a message, a wake-up and a turn,
//! whether it carries one command or a hundred. So while a round is in flight, a small amount of
//! new writes waits for it to end. Unreplicated groups have no rounds.

use ringfort_cluster::Index;

use crate::group::GroupReplica;
use crate::reply::io::ReplyRouter;

/// This many pending bytes justify a round of their own.
const WORTH_BYTES: usize = 16 << 10;
/// The longest wait. A slower round is waiting for a distant or failed node.
const WAIT_NS: u64 = 1_000_000;

/// A worker's round in flight. Times are in nanoseconds.
#[derive(Debug, Default)]
pub struct Rounds {
    /// The place of each group in the round, and the index that it has to commit.
    open: Vec<(usize, Index)>,
    since: u64,
}

impl Rounds {
    /// Whether the round is still in flight and has not timed out.
    fn goes_on(&mut self, now: u64, mut is_open: impl FnMut(usize, Index) -> bool) -> bool {
        self.open.retain(|&(place, index)| is_open(place, index));
        if now.saturating_sub(self.since) > WAIT_NS {
            self.open.clear();
        }
        !self.open.is_empty()
    }

    /// Adds entries to the round. A group's newest one replaces its earlier one.
    fn open(&mut self, entries: impl Iterator<Item = (usize, Index)>, now: impl FnOnce() -> u64) {
        let earlier = self.open.len();
        self.open.extend(entries);
        if self.open.len() == earlier {
            return;
        }
        self.since = now();
        if earlier > 0 {
            self.open.reverse();
            self.open.sort_by_key(|(place, _)| *place);
            self.open.dedup_by_key(|(place, _)| *place);
        }
    }

    /// Whether the `bytes` of writes in the `dirty` groups should wait for the current round.
    #[inline]
    pub fn keeps(
        &mut self,
        groups: &[GroupReplica],
        dirty: &[usize],
        bytes: usize,
        io: &ReplyRouter,
    ) -> bool {
        if self.open.is_empty() || dirty.is_empty() || bytes >= WORTH_BYTES {
            return false;
        }
        let goes_on = self.goes_on(io.nanos(), |place, index| {
            let replica = &groups[place].replica;
            replica.is_leader() && replica.committed() < index
        });
        goes_on && dirty.iter().all(|&place| has_rounds(&groups[place]))
    }

    /// Starts a round with the entries that the `dirty` groups have just proposed.
    #[inline]
    pub fn begin(&mut self, groups: &[GroupReplica], dirty: &[usize], io: &ReplyRouter) {
        let entries = dirty.iter().filter_map(|&place| {
            let group = &groups[place];
            (has_rounds(group) && group.replica.is_leader())
                .then(|| (place, group.replica.last_index()))
        });
        self.open(entries, || io.nanos());
    }
}

fn has_rounds(group: &GroupReplica) -> bool {
    !group.standing.decides_alone
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use super::*;

    const US: u64 = 1_000;

    #[test]
    fn a_round_goes_on_until_every_group_of_it_has_its_entry() {
        let mut rounds = Rounds::default();
        rounds.open(once((3, Index(7))), || 0);
        rounds.open(once((4, Index(9))), || 0);
        assert!(rounds.goes_on(10 * US, |place, index| (place, index) == (4, Index(9))));
        assert!(!rounds.goes_on(20 * US, |place, _| {
            assert_eq!(place, 4, "what has ended is not asked for again");
            false
        }));
    }

    #[test]
    fn nobody_waits_for_a_round_that_takes_more_than_a_millisecond() {
        let mut rounds = Rounds::default();
        rounds.open(once((3, Index(7))), || 5 * US);
        assert!(rounds.goes_on(1_005 * US, |_, _| true));
        assert!(!rounds.goes_on(1_006 * US, |_, _| true));
        assert!(!rounds.goes_on(1_007 * US, |_, _| true));
    }

    #[test]
    fn a_group_that_proposes_again_has_one_place_in_the_round() {
        let mut rounds = Rounds::default();
        rounds.open(once((3, Index(7))), || 0);
        rounds.open(once((3, Index(8))), || US);
        assert!(!rounds.goes_on(2 * US, |_, index| index == Index(7)));
    }
}
