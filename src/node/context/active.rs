//! The groups that a worker's periodic tasks visit. A group is active from an entry or a message
//! until it has had nothing to do for a while, so idle groups cost no time. Knows no task.

/// A group stays active for this many cycles after it was woken. The tasks that follow its activity
/// need about a second to see that it has ended.
const LINGER_CYCLES: u8 = 12;
/// Each group is also visited once in this many seconds, for what changes with time alone.
pub const SWEEP_SECONDS: usize = 10;

/// Groups are named by their place.
#[derive(Debug, Default)]
pub struct ActiveGroups {
    /// Each at most once. Until the cycle ends, it only grows.
    places: Vec<usize>,
    /// By place; 0 for those that are not in `places`.
    cycles_left: Vec<u8>,
    /// The groups that [`ActiveGroups::adopt`] has seen.
    known: usize,
    /// Some group has been woken in the last [`LINGER_CYCLES`] cycles, or still has work.
    has_work: bool,
}

impl ActiveGroups {
    #[inline]
    pub fn wake(&mut self, place: usize) {
        self.has_work = true;
        self.keep(place, LINGER_CYCLES);
    }

    /// For a change that concerns every group.
    pub fn wake_all(&mut self) {
        (0..self.known).for_each(|place| self.wake(place));
    }

    /// The worker has `count` groups. Those that are new start active.
    pub fn adopt(&mut self, count: usize) {
        let known = std::mem::replace(&mut self.known, count);
        (known..count).for_each(|place| self.wake(place));
    }

    /// Adds this second's share of all groups, for one cycle.
    pub fn sweep(&mut self, second: usize) {
        let places = (second % SWEEP_SECONDS..self.known).step_by(SWEEP_SECONDS);
        places.for_each(|place| self.keep(place, 1));
    }

    /// Drops the groups whose time is up, unless they are still busy.
    pub fn end_cycle(&mut self, mut is_busy: impl FnMut(usize) -> bool) {
        self.has_work = false;
        self.places.retain(|&place| {
            let left = &mut self.cycles_left[place];
            *left = match *left {
                1 if is_busy(place) => LINGER_CYCLES,
                _ => *left - 1,
            };
            self.has_work |= *left > 0;
            *left > 0
        });
        // Messages of consecutive groups are encoded more briefly.
        self.places.sort_unstable();
    }

    pub fn places(&self) -> &[usize] {
        &self.places
    }

    /// Whether any group is active for another reason than the sweep.
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    #[inline]
    fn keep(&mut self, place: usize, cycles: u8) {
        if self.cycles_left.len() <= place {
            self.cycles_left.resize(place + 1, 0);
        }
        let left = &mut self.cycles_left[place];
        if *left == 0 {
            self.places.push(place);
        }
        *left = cycles.max(*left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settled(count: usize) -> ActiveGroups {
        let mut active = ActiveGroups::default();
        active.adopt(count);
        assert_eq!(active.places().len(), count);
        (0..LINGER_CYCLES).for_each(|_| active.end_cycle(|_| false));
        assert!(active.places().is_empty() && !active.has_work());
        active
    }

    #[test]
    fn a_group_stays_active_while_it_is_busy() {
        let mut active = settled(4);
        [2, 1, 2].into_iter().for_each(|place| active.wake(place));
        (0..100).for_each(|_| active.end_cycle(|place| place == 2));
        assert_eq!(active.places(), [2]);
        active.adopt(5);
        assert_eq!(active.places(), [2, 4], "a new shard");
    }

    #[test]
    fn the_sweep_visits_every_group_once_and_is_no_work() {
        let (mut active, mut visited) = (settled(25), Vec::new());
        for second in 7..7 + SWEEP_SECONDS {
            active.sweep(second);
            assert!(!active.has_work());
            visited.extend_from_slice(active.places());
            active.end_cycle(|_| false);
        }
        visited.sort_unstable();
        assert_eq!(visited, (0..25).collect::<Vec<_>>());
    }
}
