//! Runs the split policy on the meta leader: takes the samples that it asks for, and begins its
//! splits.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::{ShardId, Slot, Split, SLOTS};
use ringfort_controller::{
    Measure, ShardShares, Skew, SplitPolicy, SplitRules, SplitStep, WantedSample,
};
use ringfort_node::api::{SkewCause, SkewedShard};
use ringfort_node::raft::meta::Proposed;
use tokio::time::{sleep, Instant};

use super::status::skew;
use super::ControlPlane;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// While a split is under way, so that the next one follows soon.
const SPLITTING_POLL: Duration = Duration::from_millis(50);

/// The meta leader's state.
#[derive(Default)]
pub(super) struct AutoSplit {
    policy: SplitPolicy,
    shares: ShardShares,
    wanted_sample: Option<WantedSample>,
    /// For the shards that the policy watches.
    causes: BTreeMap<(ShardId, Measure), SkewCause>,
}

impl AutoSplit {
    pub fn skewed_shards(&self) -> Vec<SkewedShard> {
        let findings = self.policy.findings().iter();
        let view = |it| skew::view(it, self.causes.get(&(it.shard, it.measure)).cloned());
        findings.map(view).collect()
    }
}

impl ControlPlane {
    pub(super) fn split_rules(&self) -> SplitRules {
        let live = self.shared.settings.live();
        SplitRules {
            is_automatic: live.auto_split,
            shard_bytes_max: live.shard_max_bytes,
            hot_commands_min: live.hot_shard_ops,
        }
    }

    pub(super) async fn auto_split_loop(self: Rc<Self>) {
        let mut pause = STEP_INTERVAL;
        loop {
            sleep(pause).await;
            let mut step = self.split_step();
            if let Some(SplitStep::Sample(shard, measure, slots)) = step {
                let keys = match measure {
                    Measure::Bytes => self.sample_bytes(shard).await.unwrap_or_default(),
                    Measure::Load => self.sample_requests(&slots).await,
                };
                let skew = Skew::of(&slots, keys.iter().map(|it| (Slot(it.slot), it.weight)));
                self.as_leader(|state, now| {
                    let AutoSplit { policy, causes, .. } = &mut state.auto_split;
                    policy.sampled(now, shard, measure, skew);
                    match skew.and_then(|skew| skew::cause(&keys, skew.heaviest)) {
                        Some(cause) => causes.insert((shard, measure), cause),
                        None => causes.remove(&(shard, measure)),
                    };
                });
                step = self.split_step();
            }
            if let Some(SplitStep::Begin(split, measure)) = step {
                self.begin_automatic_split(split, measure).await;
            }
            self.sample_shared_group().await;
            pause = match self.topology().splitting.is_some() && self.is_leader() {
                true => SPLITTING_POLL,
                false => STEP_INTERVAL,
            };
        }
    }

    async fn sample_shared_group(&self) {
        let wanted = self.as_leader(|state, _| state.auto_split.wanted_sample.take());
        let Some(wanted) = wanted.flatten() else {
            return;
        };
        let keys = match wanted.measure {
            Measure::Bytes => self
                .sample_group_bytes(wanted.shard)
                .await
                .unwrap_or_default(),
            Measure::Load => self.sample_requests(&(0..=SLOTS - 1)).await,
        };
        let weights = keys.iter().map(|it| (Slot(it.slot), it.weight)).collect();
        self.as_leader(|state, now| state.auto_split.shares.sampled(now, wanted, weights));
    }

    fn split_step(&self) -> Option<SplitStep> {
        let (topology, limits, rules) = (self.topology(), self.limits(), self.split_rules());
        let is_paused = self.control_paused_until.get() > Some(Instant::now())
            || self.shared.lifecycle.shutdown_requested().is_some();
        let mut counts = [0, 0];
        let step = self.as_leader(|state, now| {
            let is_ready =
                !is_paused && topology.splitting.is_none() && !state.is_new(now, &limits);
            let cluster_stats = is_ready.then(|| state.controller.split_stats(now, &topology));
            let AutoSplit {
                policy,
                shares,
                wanted_sample,
                causes,
            } = &mut state.auto_split;
            let step = cluster_stats.flatten().and_then(|mut stats| {
                *wanted_sample =
                    shares.correct(now, (&mut stats, &topology.groups_of_shards()), &rules);
                // The sizes from an earlier sample are better than none.
                if wanted_sample.is_none_or(|it| it.measure != Measure::Bytes) {
                    state
                        .controller
                        .set_shard_bytes(stats.shards.iter().map(|it| it.bytes).collect());
                }
                policy.step(now, &stats, &rules)
            });
            causes.retain(|(shard, measure), _| policy.is_watching(*shard, *measure));
            for finding in policy.findings() {
                counts[usize::from(finding.measure == Measure::Load)] += 1;
            }
            step
        });
        let stats = &self.shared.stats.workers()[self.local.number];
        stats.shards_oversized.set(counts[0]);
        stats.shards_hot.set(counts[1]);
        step.flatten()
    }

    async fn begin_automatic_split(&self, split: Split, measure: Option<Measure>) {
        let Split { parent: shard, at } = split;
        let reason = match measure {
            Some(Measure::Bytes) => "size",
            Some(Measure::Load) => "load",
            None => "too few shards for the nodes",
        };
        match self.propose(&MetaCommand::BeginSplit { shard, at }).await {
            Proposed::Done(_) => tracing::info!(%shard, %at, reason, "splitting a shard"),
            Proposed::Refused(error) | Proposed::NotApplied(error) | Proposed::Unknown(error) => {
                tracing::info!(%shard, error, "split not confirmed; will retry");
            }
        }
    }
}
