//! Finds the shards that have far more than their part of a shared group's bytes or load.
//!
//! Nodes report figures only for groups, and [`ClusterStats`] divides them by slots. That would hide
//! one large hash tag or hot key, so each group that could contain one is sampled.

use super::limits::Limit;
use super::{ClusterStats, Measure, SplitRules, BYTE_SAMPLE_US_MAX, RESAMPLE_US};
use ringfort_cluster::types::{GroupId, Monotonic, ShardId, Slot};
use std::collections::BTreeMap;

/// A sample is trusted as far as this many independent draws would be.
const DRAWS: f64 = 256.0;
/// A sample of bytes visits every key. The next one waits a second for each so many bytes.
const BYTES_PER_SECOND: u64 = 20 << 20;

/// The meta leader's samples of shared groups.
#[derive(Debug, Default)]
pub struct ShardShares(BTreeMap<(GroupId, Measure), GroupSample>);

#[derive(Debug)]
struct GroupSample {
    at: Monotonic,
    /// The group's number of slots, and its bytes or load, at that time.
    slots: usize,
    amount: u64,
    weights: Vec<(Slot, u64)>,
}

/// A request to sample a group, and to pass the result to [`ShardShares::sampled`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedSample {
    /// Any shard of the group.
    pub shard: ShardId,
    pub measure: Measure,
    group: GroupId,
    slots: usize,
    amount: u64,
}

impl ShardShares {
    /// Corrects the figures of shards in shared groups. `groups` has the group of each shard.
    pub fn correct(
        &mut self,
        now: Monotonic,
        (cluster, groups): (&mut ClusterStats, &[GroupId]),
        rules: &SplitRules,
    ) -> Option<WantedSample> {
        let mut members: BTreeMap<GroupId, Vec<ShardId>> = BTreeMap::new();
        for (shard, group) in cluster.map.iter().zip(groups) {
            members.entry(*group).or_default().push(shard);
        }
        let (mut known, mut wanted) = (std::mem::take(&mut self.0), None);
        for measure in [Measure::Bytes, Measure::Load] {
            let notice = Limit::of(measure, cluster, rules).notice;
            for (&group, shards) in members.iter().filter(|it| it.1.len() > 1) {
                let amount = shards.iter().map(|it| cluster.shard(*it).of(measure)).sum();
                if amount <= notice - notice / 8 {
                    continue;
                }
                let slots = shards.iter().map(|it| width(cluster, *it)).sum();
                let sample = known
                    .remove(&(group, measure))
                    .filter(|it| it.slots == slots);
                if sample
                    .as_ref()
                    .is_none_or(|it| it.is_outdated(now, measure, amount))
                {
                    let shard = shards[0];
                    wanted.get_or_insert(WantedSample {
                        shard,
                        measure,
                        group,
                        slots,
                        amount,
                    });
                }
                if let Some(sample) = sample {
                    sample.divide(amount, measure, shards, cluster);
                    self.0.insert((group, measure), sample);
                }
            }
        }
        wanted
    }

    /// Records a sample, which is empty if it could not be taken. It may include slots of other groups.
    pub fn sampled(&mut self, now: Monotonic, wanted: WantedSample, weights: Vec<(Slot, u64)>) {
        let (at, slots, amount) = (now, wanted.slots, wanted.amount);
        let sample = GroupSample {
            at,
            slots,
            amount,
            weights,
        };
        self.0.insert((wanted.group, wanted.measure), sample);
    }
}

fn width(cluster: &ClusterStats, shard: ShardId) -> usize {
    cluster.map.range(shard).map_or(0, |range| range.len())
}

impl GroupSample {
    fn is_outdated(&self, now: Monotonic, measure: Measure, amount: u64) -> bool {
        let age_us = now.since_us(self.at);
        let is_due = measure == Measure::Load
            || age_us / 1_000_000 >= amount / BYTES_PER_SECOND
                && (age_us >= BYTE_SAMPLE_US_MAX
                    || self.weights.is_empty()
                    || amount.abs_diff(self.amount) > self.amount / 8);
        is_due && age_us >= RESAMPLE_US
    }

    /// A shard gets its sampled share only if chance cannot explain it. The others divide the rest by slots.
    fn divide(
        &self,
        amount: u64,
        measure: Measure,
        shards: &[ShardId],
        cluster: &mut ClusterStats,
    ) {
        let mut weights: BTreeMap<ShardId, f64> = shards.iter().map(|it| (*it, 0.0)).collect();
        for (slot, weight) in &self.weights {
            if let Some(sum) = weights.get_mut(&cluster.map.shard_of(*slot)) {
                *sum += *weight as f64;
            }
        }
        let total = weights.values().sum::<f64>().max(1.0);
        weights.retain(|shard, weight| {
            let expected = width(cluster, *shard) as f64 / self.slots as f64;
            *weight /= total;
            *weight > expected + 4.0 * (expected * (1.0 - expected) / DRAWS).sqrt() + 4.0 / DRAWS
        });
        if weights.is_empty() {
            return;
        }
        let others = shards.iter().filter(|it| !weights.contains_key(it));
        let other_slots: usize = others.map(|it| width(cluster, *it)).sum();
        let per_slot = (1.0 - weights.values().sum::<f64>()) / other_slots.max(1) as f64;
        for shard in shards {
            let share =
                (weights.get(shard).copied()).unwrap_or(per_slot * width(cluster, *shard) as f64);
            let (stats, part) = (
                &mut cluster.shards[shard.as_usize()],
                (amount as f64 * share) as u64,
            );
            match measure {
                Measure::Bytes => stats.bytes = part,
                Measure::Load => stats.commands_per_sec = part,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeStats, ShardStats};
    use ringfort_cluster::slot::ShardMap;

    const MIB: u64 = 1 << 20;
    const RULES: SplitRules = SplitRules {
        is_automatic: true,
        shard_bytes_max: 1024 * MIB,
        hot_commands_min: 2500,
    };

    /// One group of 64 shards. Returns their sizes in MiB, and the sample that is wanted.
    fn correct(
        shares: &mut ShardShares,
        second: u64,
        mib: u64,
    ) -> (Vec<u64>, Option<WantedSample>) {
        let shard = ShardStats {
            bytes: mib * MIB / 64,
            ..ShardStats::default()
        };
        let mut cluster = ClusterStats {
            map: ShardMap::new(64).unwrap(),
            replicas: 3,
            shards: vec![shard; 64],
            nodes: vec![
                NodeStats {
                    weight: 100,
                    memory_limit_bytes: None
                };
                3
            ],
        };
        let wanted = shares.correct(
            Monotonic(second * 1_000_000),
            (&mut cluster, &[GroupId(0); 64]),
            &RULES,
        );
        (
            cluster.shards.iter().map(|it| it.bytes / MIB).collect(),
            wanted,
        )
    }

    /// Each shard has a weight of 10, and the second one more.
    fn sampled(more: u64) -> ShardShares {
        let mut shares = ShardShares::default();
        let wanted = correct(&mut shares, 0, 640).1.expect("the group is large");
        let weights = (0..64)
            .map(|at| (Slot(at * 256), 10))
            .chain([(Slot(300), more)]);
        shares.sampled(Monotonic(0), wanted, weights.collect());
        shares
    }

    #[test]
    fn an_outlier_gets_its_sampled_share_and_noise_changes_nothing() {
        assert_eq!(correct(&mut sampled(640), 1, 640).0[..3], [5, 325, 5]);
        assert_eq!(correct(&mut sampled(20), 1, 640).0, [10; 64]);
    }

    #[test]
    fn a_group_is_sampled_again_when_it_has_changed_but_not_soon_if_it_is_large() {
        let is_wanted = |second, mib| correct(&mut sampled(0), second, mib).1.is_some();
        assert!(!is_wanted(100, 640) && is_wanted(600, 640));
        assert!(!is_wanted(30, 1280) && is_wanted(64, 1280));
        assert_eq!(
            correct(&mut ShardShares::default(), 0, 2).1,
            None,
            "no shard can be oversized"
        );
    }
}
