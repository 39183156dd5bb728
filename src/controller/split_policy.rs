//! Decides which shards are too large or too busy, and which shard is split next. Knows nothing of how a split is
//! carried out.
//!
//! There are three reasons to split, and each leads to a finite number of splits:
//!
//! - **Nodes.** The cluster has too few shards for its nodes.
//! - **Bytes** and **load.** A shard is over a limit, and a sample of its keys shows that a split would relieve it
//!   significantly. A shard that one slot dominates is therefore split at most twice, once on each side of that slot.

mod limits;
mod shares;
mod stats;

pub use limits::splits_for_nodes;
pub use shares::{ShardShares, WantedSample};
pub use stats::{ClusterStats, NodeStats, ShardStats};

use super::Skew;
use limits::{next_split_for_nodes, Limit};
use ringfort_cluster::slot::Split;
use ringfort_cluster::types::{Monotonic, ShardId, Slot};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A shard must be over a limit for this long before it is sampled. Reports from before its last split are gone by then.
const NOTICE_US: u64 = 3_000_000;
/// A shard must be hot for this long before it is split.
const HOT_US: u64 = 20_000_000;
/// The shortest time between two samples of a shard, and the age at which a sample of requests is replaced.
const RESAMPLE_US: u64 = 10_000_000;
/// A sample of bytes is replaced at this age, or when the shard's size has changed by an eighth.
const BYTE_SAMPLE_US_MAX: u64 = 600_000_000;
/// A split must move at least this fraction out of a shard. Less may be sampling noise.
const GAIN_PER_MILLE_MIN: u16 = 50;
/// It must also move at least the limit divided by this, so that a moving hot spot does not fragment every shard that
/// it visits.
const GAIN_PART_OF_LIMIT: u64 = 8;
/// How many shards are reported for each measure.
const FINDINGS_MAX: usize = 4;

/// The operator's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitRules {
    pub is_automatic: bool,
    pub shard_bytes_max: u64,
    /// A shard with fewer commands per second is never hot.
    pub hot_commands_min: u64,
}

/// The quantity by which a shard can exceed a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    Bytes,
    Load,
}

/// What to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SplitStep {
    /// Sample the keys in these slots, and pass the result to [`SplitPolicy::sampled`].
    Sample(ShardId, Measure, RangeInclusive<u16>),
    /// Begin the split, because of this measure or, with `None`, because of the number of nodes.
    Begin(Split, Option<Measure>),
}

/// A shard that is oversized or hot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Finding {
    pub shard: ShardId,
    pub measure: Measure,
    /// Its bytes or commands per second, and those of all shards.
    pub amount: u64,
    pub total: u64,
    pub remedy: Remedy,
}

/// Whether a split helps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// It will be split at this slot.
    Split(Slot),
    /// A split at this slot would help, but the cluster does not split by itself.
    ManualSplit(Slot),
    /// One slot has nearly all of the bytes or load.
    Indivisible,
    /// There is no other node for one of the halves.
    NowhereToMove,
}

/// The meta leader's record of the shards that are over a limit.
#[derive(Debug, Default)]
pub struct SplitPolicy {
    watched: BTreeMap<(ShardId, Measure), Watched>,
    findings: Vec<Finding>,
}

#[derive(Debug)]
struct Watched {
    slots: RangeInclusive<u16>,
    since: Monotonic,
    amount: u64,
    sample: Option<Sample>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Monotonic,
    /// The shard's bytes or load at that time.
    amount: u64,
    /// `None` if sampling failed or found nothing.
    skew: Option<Skew>,
}

impl SplitRules {
    /// Whether a cluster with this many shards splits by itself. With one shard, every command is atomic and scripts see all keys,
    /// so only an operator may give that up.
    #[must_use]
    pub fn splits_with(&self, shards: u16) -> bool {
        self.is_automatic && shards > 1
    }
}

impl SplitPolicy {
    /// Evaluates the current figures. Call it about once a second, while no split is in progress. The returned step may
    /// be ignored.
    pub fn step(
        &mut self,
        now: Monotonic,
        cluster: &ClusterStats,
        rules: &SplitRules,
    ) -> Option<SplitStep> {
        let may_split = rules.splits_with(cluster.map.shards());
        let (mut begin, mut sample) = (None, None);
        self.findings.clear();
        for measure in [Measure::Bytes, Measure::Load] {
            let (limit, total) = (Limit::of(measure, cluster, rules), cluster.total(measure));
            let mut reported = 0;
            for shard in self.watch(now, cluster, measure, limit) {
                let watched = &self.watched[&(shard, measure)];
                let is_reported = reported < FINDINGS_MAX;
                if (is_reported || may_split) && watched.needs_sample(now, measure) {
                    sample.get_or_insert(SplitStep::Sample(shard, measure, watched.slots.clone()));
                }
                let Some(remedy) = watched.remedy(limit, may_split) else {
                    continue;
                };
                let is_due = watched.is_due(now, measure) && cluster.shard(shard).is_stable;
                if let (Remedy::Split(at), true) = (remedy, is_due) {
                    let split = Split { parent: shard, at };
                    begin.get_or_insert(SplitStep::Begin(split, Some(measure)));
                }
                reported += 1;
                self.findings.extend(is_reported.then_some(Finding {
                    shard,
                    measure,
                    amount: watched.amount,
                    total,
                    remedy,
                }));
            }
        }
        let for_nodes = || {
            let is_stable = |shard| cluster.shard(shard).is_stable;
            let split = next_split_for_nodes(&cluster.map, cluster.nodes.len(), is_stable)?;
            may_split.then_some(SplitStep::Begin(split, None))
        };
        begin.or_else(for_nodes).or(sample)
    }

    /// Records the result of a [`SplitStep::Sample`].
    pub fn sampled(
        &mut self,
        now: Monotonic,
        shard: ShardId,
        measure: Measure,
        skew: Option<Skew>,
    ) {
        if let Some(watched) = self.watched.get_mut(&(shard, measure)) {
            let (at, amount) = (now, watched.amount);
            watched.sample = Some(Sample { at, amount, skew });
        }
    }

    /// The largest and the busiest of the shards over a limit, as of the last step.
    #[must_use]
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Whether a shard was over a limit at the last step.
    #[must_use]
    pub fn is_watching(&self, shard: ShardId, measure: Measure) -> bool {
        self.watched.contains_key(&(shard, measure))
    }

    /// Updates the shards that are over the limit, and returns them in descending order.
    fn watch(
        &mut self,
        now: Monotonic,
        cluster: &ClusterStats,
        measure: Measure,
        limit: Limit,
    ) -> Vec<ShardId> {
        let mut over = Vec::new();
        for shard in cluster.map.iter() {
            let (amount, slots) = (cluster.shard(shard).of(measure), cluster.map.range(shard));
            let known = self.watched.remove(&(shard, measure));
            let known = known.filter(|it| Some(&it.slots) == slots.as_ref());
            let watched = match known {
                Some(known) if is_near_or_over(amount, limit.notice) => Watched { amount, ..known },
                _ => match slots.filter(|_| amount > limit.notice) {
                    Some(slots) => Watched {
                        slots,
                        since: now,
                        amount,
                        sample: None,
                    },
                    None => continue,
                },
            };
            self.watched.insert((shard, measure), watched);
            over.push((Reverse(amount), shard));
        }
        over.sort_unstable();
        over.into_iter().map(|(_, shard)| shard).collect()
    }
}

/// A shard that was over a limit counts as over it until it is clearly below.
fn is_near_or_over(amount: u64, limit: u64) -> bool {
    amount > limit - limit / 8
}

impl Watched {
    fn needs_sample(&self, now: Monotonic, measure: Measure) -> bool {
        match self.sample {
            None => now.since_us(self.since) >= NOTICE_US,
            Some(sample) => {
                now.since_us(sample.at) >= RESAMPLE_US && !self.is_current(now, measure)
            }
        }
    }

    fn is_current(&self, now: Monotonic, measure: Measure) -> bool {
        let sample = self.sample.filter(|sample| sample.skew.is_some());
        sample.is_some_and(|sample| match measure {
            Measure::Load => now.since_us(sample.at) < RESAMPLE_US,
            Measure::Bytes => {
                now.since_us(sample.at) < BYTE_SAMPLE_US_MAX
                    && self.amount.abs_diff(sample.amount) <= sample.amount / 8
            }
        })
    }

    fn is_due(&self, now: Monotonic, measure: Measure) -> bool {
        let has_lasted = measure == Measure::Bytes || now.since_us(self.since) >= HOT_US;
        has_lasted && self.is_current(now, measure)
    }

    /// `None` without a sample.
    fn remedy(&self, limit: Limit, may_split: bool) -> Option<Remedy> {
        let halving = self.sample?.skew?.halving.filter(|halving| {
            let gain = u128::from(self.amount) * u128::from(halving.per_mille) / 1000;
            let gain_min = limit.notice / GAIN_PART_OF_LIMIT;
            halving.per_mille >= GAIN_PER_MILLE_MIN && gain >= u128::from(gain_min)
        });
        let is_over = (limit.split).is_some_and(|it| it == limit.notice || self.amount > it);
        Some(match halving {
            None => Remedy::Indivisible,
            Some(_) if !is_over => Remedy::NowhereToMove,
            Some(halving) if may_split => Remedy::Split(halving.slot),
            Some(halving) => Remedy::ManualSplit(halving.slot),
        })
    }
}

#[cfg(test)]
mod tests;
