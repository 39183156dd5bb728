//! The waits that make a rolling restart safe: a restarted node finds out when it has caught up,
//! and a stopping node stays while a quorum depends on it. `ringfort_cluster::heal::restart` has
//! the conditions; this file sets the time limits.

use std::collections::BTreeSet;
use std::time::Duration;

use ringfort_cluster::heal::restart::{
    groups_that_delay_a_stop, groups_to_refill, pairs_with_one_copy,
};
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{GroupId, Monotonic, NodeId, ObservedClock, Slot, SLOTS};
use ringfort_node::api::{
    OperatorAnswer, OperatorRequest, ReplicaState, ReplicaView, Role, ShardView,
};
use ringfort_node::health::kind;
use ringfort_node::metrics::report::ServingState;
use ringfort_node::os::tasks::poll_until;
use ringfort_node::{monotonic_clock, planted, NodeHandle, Shared};
use ringfort_settings::Durability;
use tokio::time::{sleep, timeout};

use super::survey::Survey;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const VIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// A longer gap between two polls means that this node was paused.
const POLL_STEP_US_MAX: u64 = 4_000_000;
/// A wait ends if no group has finished for this long.
const STALLED_US: u64 = 600_000_000;
/// Catching up ends if the remaining groups have had no leader for this long. They may need a node
/// that is lost, or one that a script starts only after this one.
const LEADERLESS_US: u64 = 15_000_000;
/// A peer that hangs delays a stop by this much.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const REPORT_POLL: Duration = Duration::from_millis(10);

/// Waits briefly until the topology shows the replicas that this node has lost. Other nodes need
/// that for [`await_safe_stop`], as soon as this one looks ready.
pub async fn report_lost_replicas(shared: &Shared) {
    let lost = shared.topology.doubts().lost;
    let is_recorded = || {
        let topology = shared.topology.current();
        let mut placed = lost
            .iter()
            .filter_map(|(group, id)| topology.place(*group)?.replicas.get(id));
        placed.all(|replica| replica.lost).then_some(())
    };
    poll_until(REPORT_TIMEOUT, REPORT_POLL, is_recorded).await;
}

/// Waits until the voters of this restarted node are replaced or in sync, or cannot become so. Then
/// marks the node as caught up. `started` is called by then, and earlier if groups stay leaderless.
pub async fn catch_up(shared: &Shared, started: impl FnOnce()) {
    let mut started = Some(started);
    let [mut start_wait, mut wait] = [(); 2].map(|()| Wait::new(monotonic_clock()));
    loop {
        let shards = view_of_leader(shared).await;
        let (behind, has_leader) = groups_behind(shared, shards.as_deref());
        let is_loading = shared.lifecycle.phase() == ServingState::Loading;
        if (behind == 0 && shards.is_some() || planted!(RestartIgnoresRefill)) && !is_loading {
            tracing::info!("caught up after the restart; the next node may stop");
            break;
        }
        let now = monotonic_clock();
        if let Some(started) = started.take_if(|_| start_wait.is_futile(now, behind, has_leader)) {
            tracing::warn!(
                groups = behind,
                "cannot catch up after the restart; check `ringfort status` before another node stops"
            );
            started();
        }
        // A node that is not ready gains nothing by giving up. It would look caught up as soon as its
        // stall or partition ends, while it is still empty. A stall of all nodes leaves them ready.
        let is_stalled = (shared.health.failing_kinds().iter()).any(|it| it == kind::STALL);
        let keeps_waiting = has_leader || is_stalled || !shared.ready_answer().is_ready;
        if wait.is_futile(now, behind, keeps_waiting) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    shared.health.end_catch_up();
    if let Some(started) = started {
        started();
    }
}

/// Waits while a stop of this node would take the quorum from groups that are replacing a lost
/// voter. The node must keep serving and reporting meanwhile.
pub async fn await_safe_stop(shared: &Shared) {
    let (mut wait, mut has_logged) = (Wait::new(monotonic_clock()), false);
    while let groups @ 1.. = groups_at_risk(shared).await {
        if !std::mem::replace(&mut has_logged, true) {
            tracing::warn!(
                groups,
                "delaying the stop until a restarted node is refilled, or groups would lose their quorum; a second signal or SHUTDOWN NOW stops at once"
            );
        }
        if wait.is_futile(monotonic_clock(), groups, true) {
            return tracing::warn!(groups, "the refill makes no progress; stopping anyway");
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn groups_at_risk(shared: &Shared) -> usize {
    let (topology, me) = (shared.topology.current(), shared.node_id());
    // Without a disk, the stop destroys this node's replicas. That is worth a round trip.
    let is_diskless = shared.settings.startup().durability == Durability::None;
    let survey = match shared.home.get().filter(|_| is_diskless) {
        Some(home) => Survey::take(home, &topology, me, SURVEY_TIMEOUT).await,
        None => Survey::default(),
    };
    // Not the meta leader's opinion, which is never corrected if that leader stops too.
    let is_up = |node: NodeId| {
        (shared.links.has(node) || survey.has_answered(node)) && !planted!(RestartIgnoresRefill)
    };
    groups_that_delay_a_stop(&survey.with_known_losses(&topology), me, is_up).len()
}

async fn view_of_leader(shared: &Shared) -> Option<Vec<ShardView>> {
    match timeout(
        VIEW_TIMEOUT,
        shared.admin_queue.ask(OperatorRequest::Shards),
    )
    .await
    {
        Ok(OperatorAnswer::Shards(all)) if all.iter().all(|it| it.seen_by.is_none()) => Some(all),
        _ => None,
    }
}

/// How many groups cannot count on this node's vote, and whether any of them has a leader. `shards`
/// is the meta leader's view, if there is one.
fn groups_behind(shared: &Shared, shards: Option<&[ShardView]>) -> (usize, bool) {
    let (me, lost) = (shared.node_id(), shared.topology.doubts().lost);
    let topology = shared.topology.current();
    let mut behind = groups_to_refill(&topology, me, &lost);
    let is_second = |(group, on): &(GroupId, NodeId)| {
        *on != me && topology.groups[*group].desired.voters.contains(&me)
    };
    behind.extend(
        pairs_with_one_copy(&topology)
            .filter(is_second)
            .map(|it| it.0),
    );
    let mut led = BTreeSet::from_iter(shards.map(|_| META_GROUP));
    let me = me.to_string();
    let is_behind = |it: &ReplicaView| {
        let lags = matches!(it.state, ReplicaState::Behind | ReplicaState::Down);
        // This node's topology may be from before its demotion.
        let is_demoted = it.role == Role::Learner
            && it.state != ReplicaState::Leaving
            && topology.voters_among(2) == 2;
        it.node == me && (it.role == Role::Voter && lags || is_demoted)
    };
    // By slot, because this node's topology may be older than the view.
    if let Some(map) = topology.group_map() {
        for shard in shards.unwrap_or_default() {
            let group = map.group_of(Slot(shard.slots.0.min(SLOTS - 1)));
            behind.extend(shard.replicas.iter().any(is_behind).then_some(group));
            led.extend(shard.leader.is_some().then_some(group));
        }
    }
    (behind.len(), !behind.is_disjoint(&led))
}

/// Tells when a wait for some groups should be given up.
struct Wait {
    clock: ObservedClock,
    remaining: usize,
    progressed_at: Monotonic,
    led_at: Monotonic,
}

impl Wait {
    fn new(now: Monotonic) -> Self {
        Self {
            clock: ObservedClock::new(now, POLL_STEP_US_MAX),
            remaining: 0,
            progressed_at: now,
            led_at: now,
        }
    }

    /// `has_leader`: at least one of the `remaining` groups has a leader.
    fn is_futile(&mut self, now: Monotonic, remaining: usize, has_leader: bool) -> bool {
        let now = self.clock.read(now);
        if remaining < std::mem::replace(&mut self.remaining, remaining) {
            self.progressed_at = now;
        }
        if has_leader {
            self.led_at = now;
        }
        now.since_us(self.progressed_at) >= STALLED_US || now.since_us(self.led_at) >= LEADERLESS_US
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a wait is given up, if it is within two hours.
    fn given_up_at(state: impl Fn(u64) -> (u64, bool)) -> Option<u64> {
        let mut wait = Wait::new(Monotonic::ZERO);
        (0..7_200).find(|&second| {
            let (remaining, has_leader) = state(second);
            wait.is_futile(
                Monotonic(second * 1_000_000),
                remaining as usize,
                has_leader,
            )
        })
    }

    #[test]
    fn a_slow_refill_is_awaited_but_not_one_that_cannot_end() {
        assert_eq!(given_up_at(|s| (64 - s / 300, s % 100 > 10)), None);
        assert_eq!(given_up_at(|_| (64, true)), Some(600));
        assert_eq!(given_up_at(|s| (64, s <= 100)), Some(115));
    }
}
