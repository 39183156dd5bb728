//! Samples the keys of a shard by size or by requests, to find where it divides best.

use std::ops::RangeInclusive;
use std::time::Duration;

use ringfort_cluster::ShardId;
use ringfort_node::api::{OperatorAnswer, OperatorRequest, SampledKey};
use ringfort_node::metrics::key_sample::ByteWalk;
use ringfort_node::Worker;
use tokio::time::{sleep, Instant};

use super::admin::{conflict, find_group, OperatorResult};
use super::ControlPlane;
use crate::calls::CallError;
use crate::wire::{ControlRequest, Response};

/// A walk ends after this long, which is enough for more than ten million keys.
const WALK_MAX: Duration = Duration::from_secs(4);
/// The pause between its steps, during which the worker serves clients.
const WALK_PAUSE: Duration = Duration::from_millis(1);
const WALK_TIMEOUT: Duration = Duration::from_secs(7);
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(1);

impl ControlPlane {
    /// A sample of the recent requests for keys in these slots. A request is sampled on the node
    /// that receives it, so all nodes are asked.
    pub(super) async fn sample_requests(&self, slots: &RangeInclusive<u16>) -> Vec<SampledKey> {
        let mut keys = self.sample_own_requests(slots.clone()).await;
        let slots = (*slots.start(), *slots.end());
        let request = OperatorRequest::SampleRequests { slots };
        let answers = self.broadcast(request, REQUESTS_TIMEOUT);
        for (node, answer) in answers.await {
            match answer {
                Ok(OperatorAnswer::Sample(more)) => keys.extend(more),
                Ok(_) => {}
                Err(error) => tracing::debug!(node = %node.id, error, "cannot sample requests"),
            }
        }
        keys
    }

    /// The same for this node's clients.
    pub(super) async fn sample_own_requests(&self, slots: RangeInclusive<u16>) -> Vec<SampledKey> {
        let samples = self.query_workers(move |there| there.sampler.busy_keys.recent_in(&slots));
        samples.await.concat()
    }

    /// A sample of a shard's keys by size.
    pub(super) async fn sample_bytes(&self, shard: ShardId) -> OperatorResult<Vec<SampledKey>> {
        let slots = self.topology().shard_map().and_then(|map| map.range(shard));
        let mut keys = self.sample_group_bytes(shard).await?;
        keys.retain(|key| slots.as_ref().is_some_and(|it| it.contains(&key.slot)));
        Ok(keys)
    }

    /// The same for the whole group of a shard, from its leader.
    pub(super) async fn sample_group_bytes(
        &self,
        shard: ShardId,
    ) -> OperatorResult<Vec<SampledKey>> {
        let topology = self.topology();
        let group = find_group(&topology, shard.0.into())?;
        let leader = self.leaders.borrow().leader(&topology, group);
        let leader = leader.ok_or_else(|| conflict(format!("shard {shard} has no leader")))?;
        if leader == self.me() {
            return self.sample_own_bytes(shard.0.into()).await;
        }
        let shard = shard.0.into();
        let request = ControlRequest::Operate(Box::new(OperatorRequest::SampleBytes { shard }));
        let error = match self.call(leader, &request, WALK_TIMEOUT).await {
            Ok(Response::Operate(answer)) => match *answer {
                OperatorAnswer::Sample(keys) => return Ok(keys),
                OperatorAnswer::Refused(error) => return Err(conflict(error.reason)),
                _ => CallError::Unexpected,
            },
            other => other.err().unwrap_or(CallError::Unexpected),
        };
        let reason = format!("the leader of shard {shard} does not answer: {error}");
        Err(conflict(reason))
    }

    /// The same from this node's replica.
    pub(super) async fn sample_own_bytes(&self, shard: u32) -> OperatorResult<Vec<SampledKey>> {
        let topology = self.topology();
        let group = find_group(&topology, shard)?;
        let (mut walk, deadline) = (ByteWalk::START, Instant::now() + WALK_MAX);
        loop {
            let step = move |there: &mut Worker| {
                let place = there.cx.held_place(group)?;
                Some((walk.step(&there.cx.groups[place].databases), walk))
            };
            let stepped = self.query_group(group, step).await;
            let stepped = stepped.map_err(|error| conflict(error.to_string()))?;
            let has_moved = || conflict(format!("shard {shard} has moved to another node"));
            let (is_complete, rest) = stepped.ok_or_else(has_moved)?;
            if is_complete || Instant::now() >= deadline {
                return Ok(rest.into_keys());
            }
            walk = rest;
            sleep(WALK_PAUSE).await;
        }
    }
}
