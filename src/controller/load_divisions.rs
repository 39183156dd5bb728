//! Decides which groups are divided because their leader is out of CPU, and for how long. Placement then spreads the
//! leaders of the pieces.
//!
//! A division can also lower the throughput: entries get smaller, and multi-key commands become transactions. So each one
//! is a trial, and is kept only if the cluster then serves more commands.

use ringfort_cluster::slot_set::SlotSet;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::types::{GroupId, Monotonic};

/// The throughput is averaged over this time, before a trial and in it. The leader must be saturated throughout the first.
const MEASURE_US: u64 = 10_000_000;
/// The time for the leaders of the pieces to spread.
const SPREAD_US: u64 = 15_000_000;
/// A trial is abandoned if its divisions take longer.
const DIVIDE_US_MAX: u64 = 120_000_000;
/// A trial succeeds with this percentage of the throughput before it.
const GAIN_PERCENT_MIN: u64 = 105;
/// The pieces are joined once the throughput has been below half of that before the trial for this long.
const CALM_US: u64 = 300_000_000;
/// The pause after a failed trial. It doubles with each further one.
const PAUSE_US_MIN: u64 = 600_000_000;
const PAUSE_US_MAX: u64 = 86_400_000_000;

#[derive(Debug, Default)]
pub(super) struct LoadDivisions {
    saturated: Option<(GroupId, Average)>,
    trial: Option<Trial>,
    kept: Vec<Divided>,
    /// When the last trial has failed, and the pause after it.
    pause: Option<(Monotonic, u64)>,
}

#[derive(Debug)]
struct Divided {
    /// Those of the whole group.
    slots: SlotSet,
    /// The cluster's commands per second while it was whole.
    commands: u64,
    /// When the throughput was last above half of that.
    needed_at: Monotonic,
}

#[derive(Debug)]
struct Trial {
    group: Divided,
    pieces: usize,
    began_at: Monotonic,
    /// From the time at which the leaders have spread.
    throughput: Option<Average>,
}

#[derive(Debug)]
struct Average {
    since: Monotonic,
    sum: u64,
    samples: u64,
}

impl Average {
    const fn from(since: Monotonic) -> Self {
        Self {
            since,
            sum: 0,
            samples: 0,
        }
    }

    /// Adds a sample, and returns the average once it is complete.
    fn add(&mut self, now: Monotonic, value: u64) -> Option<u64> {
        if now >= self.since {
            (self.sum, self.samples) = (self.sum + value, self.samples + 1);
        }
        (now >= self.since.plus_us(MEASURE_US)).then(|| self.sum / self.samples)
    }
}

impl LoadDivisions {
    /// The slots whose groups must not be joined.
    pub fn divided(&self) -> Vec<&SlotSet> {
        let trial = self.trial.iter().map(|it| &it.group);
        self.kept.iter().chain(trial).map(|it| &it.slots).collect()
    }

    /// Takes the cluster's commands per second, and the group whose leader is saturated. Returns a group to divide now, and
    /// the number of pieces that it is to become.
    pub fn update(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        commands: u64,
        saturated: Option<GroupId>,
    ) -> Option<(GroupId, usize)> {
        for kept in self.kept.iter_mut().filter(|it| 2 * commands > it.commands) {
            kept.needed_at = now;
        }
        self.kept.retain(|it| now.since_us(it.needed_at) < CALM_US);
        if self.trial.is_none() {
            self.trial = self.begin_trial(now, topology, commands, saturated);
        }
        let trial = self.trial.as_mut()?;
        if trial.throughput.is_none() && now.since_us(trial.began_at) < DIVIDE_US_MAX {
            let next = trial.next_division(topology);
            trial.throughput = next
                .is_none()
                .then(|| Average::from(now.plus_us(SPREAD_US)));
            return next;
        }
        let after = trial
            .throughput
            .as_mut()
            .map_or(Some(0), |it| it.add(now, commands))?;
        let group = self.trial.take()?.group;
        if after * 100 >= group.commands * GAIN_PERCENT_MIN {
            self.kept.push(Divided {
                needed_at: now,
                ..group
            });
            self.pause = None;
        } else {
            let pause_us = self
                .pause
                .map_or(PAUSE_US_MIN, |it| PAUSE_US_MAX.min(2 * it.1));
            self.pause = Some((now, pause_us));
        }
        None
    }

    fn begin_trial(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        commands: u64,
        saturated: Option<GroupId>,
    ) -> Option<Trial> {
        let is_paused = self.pause.is_some_and(|(at, us)| now.since_us(at) < us);
        let saturated = saturated.filter(|_| !is_paused && !topology.is_regrouping());
        self.saturated.take_if(|it| Some(it.0) != saturated);
        let (group, before) = self
            .saturated
            .get_or_insert((saturated?, Average::from(now)));
        let (group, commands) = (*group, before.add(now, commands)?);
        self.saturated = None;
        let slots = topology.group_map()?.slots(group)?.clone();
        let shards = topology
            .groups_of_shards()
            .into_iter()
            .filter(|it| *it == group);
        let pieces = shards
            .count()
            .min(topology.place(group)?.desired.voters.len());
        let is_piece = self.kept.iter().any(|it| it.slots.includes(&slots));
        (pieces > 1 && !is_piece).then_some(Trial {
            group: Divided {
                slots,
                commands,
                needed_at: now,
            },
            pieces,
            began_at: now,
            throughput: None,
        })
    }
}

impl Trial {
    /// Its largest piece and the number of pieces that it is to become, unless there are enough.
    fn next_division(&self, topology: &Topology) -> Option<(GroupId, usize)> {
        let map = topology.group_map()?;
        let all = map
            .serving()
            .iter()
            .filter_map(|it| Some((map.slots(*it)?, *it)));
        let pieces = all.filter(|(slots, _)| self.group.slots.includes(slots));
        let missing = self.pieces.saturating_sub(pieces.clone().count());
        let (_, largest) = pieces.max_by_key(|(slots, _)| slots.len())?;
        (missing > 0).then_some((largest, missing + 1))
    }
}

#[cfg(test)]
mod tests;
