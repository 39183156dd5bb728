//! Graceful shutdown in a cluster: the workers transfer their leaderships while they keep serving,
//! and wait until other nodes expect nothing more from them. This file sets the time limits.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout_at, Instant};

use ringfort_node::on_all_workers;
use ringfort_node::raft;
use ringfort_node::{peers_of, Shared, Worker};

/// Groups that are not transferred by then elect a new leader.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The minimum stay after a transfer, so that other nodes learn of the new leaders.
const LINGER: Duration = Duration::from_millis(150);
/// The same for a node with cluster clients, which it redirects to the new masters of its slots.
const REDIRECT_LINGER: Duration = Duration::from_millis(350);
/// How long other nodes have to release this one. Versions without the handshake never do.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Transfers this node's leaderships and completes the shutdown handshake. Returns at once if there
/// are no other nodes.
pub async fn hand_over(shared: &Arc<Shared>) {
    let has_others = !peers_of(&shared.topology.current(), shared.node_id()).is_empty();
    if has_others {
        hand_over_to_others(shared).await;
    }
}

/// [`hand_over`] for a node that has peers.
pub async fn hand_over_to_others(shared: &Arc<Shared>) {
    let began = Instant::now();
    let handed = transfer_all(shared, began + HANDOVER_TIMEOUT).await;
    let given = handed.unwrap_or(0);
    if handed.is_none() {
        tracing::warn!("leadership transfer timed out; stopping anyway, the remaining groups will elect new leaders");
    } else if given > 0 {
        let took_ms = began.elapsed().as_millis();
        tracing::info!(
            groups = given,
            took_ms,
            "transferred leaderships to other nodes"
        );
    }
    let linger = match shared.stats.sum(|it| &it.cluster_port.commands) {
        0 if given == 0 => Duration::ZERO,
        0 => LINGER,
        _ => REDIRECT_LINGER,
    };
    tokio::join!(sleep(linger), await_release(shared, handed.is_some()));
}

/// Returns how many groups were transferred, or `None` on timeout. The shutdown is announced first,
/// or other nodes might transfer the leaderships back.
async fn transfer_all(shared: &Arc<Shared>, deadline: Instant) -> Option<usize> {
    loop {
        let poll = |there: &mut Worker| {
            there.raft.start_handover();
            ringfort_node::forward::shutdown::announce(there);
            (
                raft::handover::groups_remaining(there),
                there.raft.groups_handed_over(),
            )
        };
        let (left, given) = sum_over_workers(shared, deadline, poll).await?;
        if left == 0 {
            return Some(given);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until no other node expects a response or a keyspace event, or sends more commands. If all groups were
/// transferred, any that have come back are transferred again.
async fn await_release(shared: &Arc<Shared>, leads_nothing: bool) {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        let poll = |there: &mut Worker| {
            (
                raft::handover::groups_remaining(there),
                there.forwarding.handshake.unreleased()
                    + there.host.notifier.pubsub.unattended_batches(),
            )
        };
        match sum_over_workers(shared, deadline, poll).await {
            Some((left, 0)) if left == 0 || !leads_nothing => return,
            Some(_) => sleep(POLL_INTERVAL).await,
            None => {
                return tracing::info!(
                    "other nodes did not acknowledge the shutdown in time; stopping anyway"
                )
            }
        }
    }
}

/// Sums two counts over all workers. `None` on timeout.
async fn sum_over_workers(
    shared: &Arc<Shared>,
    deadline: Instant,
    ask: impl Fn(&mut Worker) -> (usize, usize) + Copy + Send + 'static,
) -> Option<(usize, usize)> {
    let parts = timeout_at(deadline, on_all_workers(shared, ask))
        .await
        .ok()?;
    let sum = (parts.iter()).fold((0, 0), |sum, part| (sum.0 + part.0, sum.1 + part.1));
    (Instant::now() < deadline).then_some(sum)
}
