//! `ringfort shard split`: chooses the split point, begins the split, and waits for its end.

use std::time::Duration;

use ringfort_cluster::meta::{MetaCommand, MetaError};
use ringfort_cluster::slot::SplitError;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{ShardId, Slot, Split, SLOTS};
use ringfort_controller::{middle_slot, Skew};
use ringfort_node::api::{OperatorAnswer, OperatorRequest, SplitView};
use tokio::time::{sleep, Instant};

use super::{conflict, find_shard, invalid, unknown_outcome, OperatorResult};
use crate::service::ControlPlane;

/// How long a request waits for the end of its split. The split continues after that.
const END_WAIT: Duration = Duration::from_secs(10);
/// How long the leader waits for its topology to show a split that it has begun.
const VIEW_WAIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);
/// A smaller shard is divided by slots: its few keys say little about those to come.
const SAMPLED_BYTES_MIN: u64 = 1 << 20;

impl ControlPlane {
    /// Runs on the node that received the request, which then routes by the new slot map.
    pub(super) async fn split(&self, shard: u32, at: Option<u16>) -> OperatorResult {
        let request = OperatorRequest::Split { shard, at };
        let mut answer = self.ask_leader(&request).await;
        if let OperatorAnswer::Split(split) = &mut answer {
            let child = split.child as usize;
            split.done = (self.await_topology(END_WAIT, |it| it.shard_count() > child)).await;
        }
        Ok(answer)
    }

    /// Runs on the meta leader.
    pub(super) async fn begin_split(&self, shard: u32, at: Option<u16>) -> OperatorResult {
        let parent = find_shard(&self.topology(), shard)?;
        let at = match at {
            Some(at) if at >= SLOTS => {
                return Err(invalid(format!("slots range from 0 to {}", SLOTS - 1)));
            }
            Some(at) => Slot(at),
            None => self.split_point(parent).await?,
        };
        let (split, begin) = (
            Split { parent, at },
            MetaCommand::BeginSplit { shard: parent, at },
        );
        if self.commit(&begin).await?.changed {
            tracing::info!(shard, %at, reason = "requested", "splitting a shard");
        }
        (self.await_topology(VIEW_WAIT, |it| view(it, split).is_some())).await;
        let view = view(&self.topology(), split).map(OperatorAnswer::Split);
        view.ok_or_else(|| unknown_outcome("the split is not in the topology yet"))
    }

    /// The slot that halves a shard's bytes, or else its slots.
    async fn split_point(&self, shard: ShardId) -> OperatorResult<Slot> {
        let topology = self.topology();
        if let Some(other) = topology.splitting {
            return Err(conflict(MetaError::SplitUnderWay(other.parent).to_string()));
        }
        let range = topology.shard_map().and_then(|map| map.range(shard));
        let range = range.ok_or_else(|| conflict(SplitError::NoSuchShard(shard).to_string()))?;
        let middle = middle_slot(&range);
        let middle = middle.ok_or_else(|| conflict(SplitError::OneSlot(shard).to_string()))?;
        let keys = self.sample_bytes(shard).await.map_err(|error| {
            conflict(format!("{error}; try again, or name the slot to split at"))
        })?;
        let bytes = (keys.iter().map(|key| key.weight)).fold(0, u64::saturating_add);
        let skew = Skew::of(&range, keys.iter().map(|key| (Slot(key.slot), key.weight)));
        let halving = skew.filter(|_| bytes >= SAMPLED_BYTES_MIN);
        let halving = halving.and_then(|skew| skew.halving);
        Ok(halving.map_or(middle, |halving| halving.slot))
    }

    /// Returns whether the condition came to hold within `limit`.
    async fn await_topology(&self, limit: Duration, holds: impl Fn(&Topology) -> bool) -> bool {
        let deadline = Instant::now() + limit;
        while !holds(&self.topology()) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(POLL).await;
        }
        true
    }
}

/// `None` if the split has not begun.
pub(crate) fn view(topology: &Topology, split: Split) -> Option<SplitView> {
    let mut begun = topology.splits.iter().chain(&topology.splitting);
    let position = begun.position(|it| *it == split)?;
    Some(SplitView {
        shard: split.parent.0.into(),
        child: u32::from(topology.founding_shards()) + position as u32,
        at: split.at.0,
        done: position < topology.splits.len(),
    })
}
