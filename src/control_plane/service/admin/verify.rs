//! `ringfort verify`: checks that the replicas of each shard hold the same data. All replicas are
//! told to expect a marker, the leader appends it to the log, and each replica digests its state at
//! that entry (`node/snapshot/digests.rs`). Any node can coordinate this. `compare` judges the
//! results.

mod compare;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use ringfort_cluster::topology::PlacedReplica;
use ringfort_cluster::{GroupId, Index, NodeId, ReplicaId};
use ringfort_cluster::{MapVersion, ShardId};
use ringfort_node::api::{OperatorAnswer, VerifiedShard};
use ringfort_node::os::tasks::{join_all, join_bounded};
use ringfort_node::snapshot::digests::{DigestAnswer, DigestAsk, DigestRequest};
use tokio::time::{sleep, Instant};

use self::compare::{is_incomplete, is_marker_lost, note_skipped, should_retry, verified, view};
use self::compare::{Progress, ReplicaCheck};
use super::{conflict, find_shard, unavailable, OperatorResult};
use crate::calls::CallError;
use crate::service::{ControlPlane, GroupQueryError};
use crate::wire::{ControlRequest, Response};

const GROUPS_IN_FLIGHT_MAX: usize = 8;
/// The limit for all shards together. After it, the partial result is returned.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(50 * 60);
/// How long a replica may take to get ready: it may be writing a snapshot.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(120);
/// Failed requests after which a replica that is not ready yet is given up.
const PREPARE_FAILURES_MAX: usize = 2;
/// How long appending the marker may take, across leader changes.
const MARKER_TIMEOUT: Duration = Duration::from_secs(15);
/// Markers per comparison: one is lost if its leader is deposed before it commits.
const MARKERS_MAX: usize = 3;
/// Comparisons per shard, if its replicas move or its leader changes meanwhile.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A replica that makes no progress for this long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);

impl ControlPlane {
    /// Verifies one shard, or all.
    pub(super) async fn verify(&self, only: Option<u32>) -> OperatorResult {
        let topology = self.topology();
        if !topology.is_formed() {
            return Err(unavailable(
                "this node has not received the topology yet; try again",
            ));
        }
        let only = only.map(|shard| find_shard(&topology, shard)).transpose()?;
        let busy = |_| conflict("this node is already running a verification; wait until it ends");
        let _permit = self.verifying.try_acquire().map_err(busy)?;
        let deadline = Instant::now() + TOTAL_TIMEOUT;
        // By group: its result, and the version of the map before it was compared.
        let mut results: BTreeMap<GroupId, (VerifiedShard, MapVersion)> = BTreeMap::new();
        loop {
            let topology = self.topology();
            let map = topology
                .group_map()
                .ok_or_else(|| unavailable("the topology is invalid"))?;
            let mut shards = Vec::from_iter((0..).map(ShardId).zip(topology.groups_of_shards()));
            shards.retain(|(shard, _)| only.is_none_or(|only| only == *shard));
            // A division or a join may have moved keys that were not compared.
            let is_compared = |group: &GroupId| {
                (results.get(group)).is_some_and(|it| {
                    map.last_join_into(*group) <= it.1 || Instant::now() >= deadline
                })
            };
            let groups: BTreeSet<GroupId> = shards
                .iter()
                .map(|it| it.1)
                .filter(|it| !is_compared(it))
                .collect();
            if groups.is_empty() {
                let result = |(shard, group): (ShardId, GroupId)| VerifiedShard {
                    shard: shard.0.into(),
                    ..results[&group].0.clone()
                };
                return Ok(OperatorAnswer::Verify(view(
                    shards.into_iter().map(result).collect(),
                )));
            }
            let checks = groups.iter().map(|it| self.verify_group(*it, deadline));
            let checked = join_bounded(checks, GROUPS_IN_FLIGHT_MAX).await;
            results.extend(
                checked
                    .into_iter()
                    .map(|it| (GroupId(it.shard), (it, map.version()))),
            );
        }
    }

    async fn verify_group(&self, group: GroupId, deadline: Instant) -> VerifiedShard {
        let mut attempts = 0;
        loop {
            let version = self.topology().map_version();
            let comparison = Comparison {
                plane: self,
                group,
                token: RandomState::new().build_hasher().finish(),
                replicas: self.replicas_to_check(group),
                deadline,
            };
            let replicas = comparison.run().await;
            let result = verified(group, &replicas);
            let current = self.replicas_to_check(group);
            let current = current.iter().map(|check| check.replica).collect();
            attempts += 1;
            let is_last = attempts == ATTEMPTS_MAX || Instant::now() + RETRY_DELAY >= deadline;
            // A division or a join cancels the digests of the replicas that have not finished.
            let topology = self.topology();
            let map = topology.next_group_map();
            if topology.group_map().is_some_and(|it| it.has_joined(group)) {
                return result;
            }
            let is_cut_short = map.is_some_and(|it| !it.is_unchanged_since(group, version))
                && is_incomplete(&result);
            // The replicas of a source give up their keys at different times.
            let is_cut_short =
                is_cut_short || topology.pending_join().is_some_and(|it| it.0 == group);
            if is_last || !(is_cut_short || should_retry(&replicas, &result, &current)) {
                return result;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn replicas_to_check(&self, group: GroupId) -> Vec<ReplicaCheck> {
        let (topology, down) = (self.topology(), self.down.borrow());
        let Some(place) = topology.groups.of(group) else {
            return Vec::new();
        };
        let check = |(id, placed): (&ReplicaId, &PlacedReplica)| ReplicaCheck {
            replica: *id,
            node: placed.node,
            is_voter: place.members.voters.contains(id),
            progress: match () {
                () if placed.lost => Progress::Failed("its node has lost its data".into()),
                () if down.contains(&placed.node) => Progress::Failed("its node is down".into()),
                () => Progress::NotReady("the verification timed out before reaching it".into()),
            },
        };
        place.replicas.iter().map(check).collect()
    }

    pub(crate) async fn handle_digest(&self, request: DigestRequest) -> DigestAnswer {
        let answer = self.query_group(request.group, move |there| {
            there.snapshots.answer_digest(&mut there.cx, request)
        });
        match answer.await {
            Ok(answer) => answer,
            Err(error @ GroupQueryError::TimedOut) => DigestAnswer::busy(error.to_string()),
            Err(error) => DigestAnswer::failed(error.to_string()),
        }
    }
}

/// One attempt to compare the replicas of a shard.
struct Comparison<'a> {
    plane: &'a ControlPlane,
    group: GroupId,
    token: u64,
    replicas: Vec<ReplicaCheck>,
    deadline: Instant,
}

impl Comparison<'_> {
    async fn run(mut self) -> Vec<ReplicaCheck> {
        self.prepare().await;
        for _ in 0..MARKERS_MAX {
            if !self.replicas.iter().any(|it| it.progress.is_awaiting()) {
                break;
            }
            match self.append_marker().await {
                Ok(marker) => self.collect_digests(marker).await,
                Err(why) => (self.replicas.iter_mut())
                    .filter(|check| check.progress.is_awaiting())
                    .for_each(|check| check.progress = Progress::Failed(why.clone())),
            }
        }
        // Otherwise the next comparison would find these replicas busy.
        self.ask_all(DigestAsk::End, Progress::needs_cleanup).await;
        self.replicas
    }

    /// Tells all replicas to expect the marker.
    async fn prepare(&mut self) {
        let deadline = (Instant::now() + PREPARE_TIMEOUT).min(self.deadline);
        let mut failures = vec![0; self.replicas.len()];
        while Instant::now() < deadline {
            // Ready replicas are asked again too, so that their wait does not expire.
            for (at, answer) in self.ask_all(DigestAsk::Await, Progress::is_open).await {
                match answer {
                    Ok(answer) => drop(self.replicas[at].update(answer)),
                    Err(why) => {
                        failures[at] += 1;
                        self.replicas[at].progress = match failures[at] < PREPARE_FAILURES_MAX {
                            true => Progress::NotReady(why),
                            false => Progress::Failed(why),
                        };
                    }
                }
            }
            if !(self.replicas.iter()).any(|it| matches!(it.progress, Progress::NotReady(_))) {
                return;
            }
            sleep(POLL_MAX).await;
        }
        for check in &mut self.replicas {
            if let Progress::NotReady(why) = &check.progress {
                check.progress = Progress::Failed(why.clone());
            }
        }
    }

    /// Has the leader append the marker. Returns the index that it gets unless the leader changes.
    async fn append_marker(&self) -> Result<Index, String> {
        let deadline = (Instant::now() + MARKER_TIMEOUT).min(self.deadline);
        let mut why = "the verification timed out".to_owned();
        for attempt in (0..).take_while(|_| Instant::now() < deadline) {
            let topology = self.plane.topology();
            let leader = self.plane.leaders.borrow().leader(&topology, self.group);
            // The known leader may be out of date, so try the other replicas as well.
            let others = self.replicas.iter().map(|check| check.node);
            let Some(node) = leader.into_iter().chain(others).cycle().nth(attempt) else {
                break;
            };
            why = match self.ask(node, DigestAsk::Mark).await {
                Ok(DigestAnswer::Marked(index)) => return Ok(index),
                Ok(DigestAnswer::Busy(reason) | DigestAnswer::Failed(reason)) | Err(reason) => {
                    format!("cannot find the leader of the group: {reason}")
                }
                Ok(other) => format!("unexpected response from node {node}: {other:?}"),
            };
            sleep(POLL_MIN).await;
        }
        Err(why)
    }

    /// Polls until every replica has finished or stalled, or the marker turns out to be lost.
    async fn collect_digests(&mut self, marker: Index) {
        let mut advanced_at = vec![Instant::now(); self.replicas.len()];
        let mut pause = POLL_MIN;
        loop {
            sleep(pause).await;
            pause = (pause * 3 / 2).min(POLL_MAX);
            for (at, answer) in self.ask_all(DigestAsk::Tell, Progress::is_open).await {
                match answer.map(|answer| self.replicas[at].update(answer)) {
                    Ok(true) => advanced_at[at] = Instant::now(),
                    Err(why) if advanced_at[at].elapsed() >= STALL_TIMEOUT => {
                        self.replicas[at].progress = Progress::Failed(why);
                    }
                    _ => {}
                }
            }
            note_skipped(&mut self.replicas);
            for (check, advanced_at) in self.replicas.iter_mut().zip(&advanced_at) {
                if advanced_at.elapsed() >= STALL_TIMEOUT {
                    check.give_up();
                }
            }
            let is_open = self.replicas.iter().any(|check| check.progress.is_open());
            let is_late = Instant::now() >= self.deadline;
            if !is_open || is_late || is_marker_lost(&self.replicas, marker) {
                return;
            }
        }
    }

    /// Asks the selected replicas concurrently. Returns their positions and answers.
    async fn ask_all(
        &self,
        ask: DigestAsk,
        selects: fn(&Progress) -> bool,
    ) -> Vec<(usize, Result<DigestAnswer, String>)> {
        let selected = (0..)
            .zip(&self.replicas)
            .filter(|(_, it)| selects(&it.progress));
        join_all(selected.map(|(at, it)| async move { (at, self.ask(it.node, ask).await) })).await
    }

    async fn ask(&self, node: NodeId, ask: DigestAsk) -> Result<DigestAnswer, String> {
        let (shard, token) = (self.group, self.token);
        let request = DigestRequest {
            group: shard,
            token,
            ask,
        };
        if node == self.plane.me() {
            return Ok(self.plane.handle_digest(request).await);
        }
        let control = ControlRequest::Digest(request);
        let error = match self.plane.call(node, &control, REQUEST_TIMEOUT).await {
            Ok(Response::Digest(answer)) => return Ok(answer),
            other => other.err().unwrap_or(CallError::Unexpected),
        };
        Err(format!("the request to its node failed: {error}"))
    }
}
