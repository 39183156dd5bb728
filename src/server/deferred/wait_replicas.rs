//! WAIT and WAITAOF: polls the leaders of the groups that a connection has written to, until enough
//! replicas have the writes or the timeout expires. The connection's earlier commands are answered
//! first, so the leaders have applied all its writes by then.

use std::collections::BTreeMap;

use std::time::Duration;

use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout, Instant};

use ringfort_cluster::{GroupId, GroupMap, MapVersion};
use ringfort_node::blocking::wait_replicas::{query, ReplicationStatus};
use ringfort_node::Local;
use ringfort_node::{Acknowledged, Client, ConnKey};

/// The bounds of the polling backoff. Healthy replicas have a write within one round trip.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(100);
/// How long to wait for the leaders before asking again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// The replication status by group.
type Known = BTreeMap<GroupId, ReplicationStatus>;

/// Waits and returns the reply.
pub async fn answer(local: &Local, client: &Client, conn: ConnKey, asked: Acknowledged) -> Vec<u8> {
    let deadline = asked
        .timeout_ms
        .map(|ms| Instant::now() + Duration::from_millis(ms));
    client.set_blocked(true);
    while local.worker.lock().cx.io.is_waiting(conn) {
        sleep(POLL_MIN).await;
    }
    let (mut known, mut version) = (Known::new(), MapVersion::ZERO);
    let mut pause = POLL_MIN;
    let reply = loop {
        let map = local.worker.lock().cx.reader.map.clone();
        if std::mem::replace(&mut version, map.version()) != map.version() {
            known = groups(&map, asked.wrote)
                .into_iter()
                .map(|group| (group, ReplicationStatus::default()))
                .collect();
        }
        ask_all(local, &mut known, asked.synced.is_some(), deadline).await;
        let unblocked = client.was_unblocked();
        if unblocked == Some(true) {
            break UNBLOCKED.to_vec();
        }
        let replicas = known.values().map(|status| status.replicas).min();
        let replicas = replicas.unwrap_or(0);
        let synced = u64::from(known.values().all(|status| status.is_synced));
        let is_enough =
            replicas >= asked.replicas && asked.synced.is_none_or(|wanted| synced >= wanted);
        let is_over = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        if is_enough || is_over || unblocked.is_some() {
            break match asked.synced {
                None => format!(":{replicas}\r\n").into_bytes(),
                Some(_) => format!("*2\r\n:{synced}\r\n:{replicas}\r\n").into_bytes(),
            };
        }
        sleep(pause.min(left(deadline))).await;
        pause = (pause * 2).min(POLL_MAX);
    };
    client.set_blocked(false);
    reply
}

fn left(deadline: Option<Instant>) -> Duration {
    deadline.map_or(POLL_MAX, |deadline| {
        deadline.saturating_duration_since(Instant::now())
    })
}

/// The groups that a connection may have written to. All groups if it wrote nothing: the reply then
/// counts the replicas.
fn groups(map: &GroupMap, wrote: u64) -> Vec<GroupId> {
    // Its keys may have been written in another group.
    let is_written = |group: &GroupId| wrote == 0 || wrote & map.predecessor_bits(*group) != 0;
    map.serving().iter().copied().filter(is_written).collect()
}

async fn ask_all(local: &Local, known: &mut Known, syncs: bool, deadline: Option<Instant>) {
    let (sender, mut results) = unbounded_channel();
    {
        let mut worker = local.worker.lock();
        for (group, status) in known.iter() {
            query(&mut *worker, *group, *status, syncs, sender.clone());
        }
    }
    drop(sender);
    local.want_turn();
    let all = async {
        while let Some((group, status)) = results.recv().await {
            if let Some(status) = status {
                known.insert(group, status);
            }
        }
    };
    // A group without a leader does not respond for a while.
    let limit = deadline.map_or(RESPONSE_TIMEOUT, |_| {
        left(deadline).clamp(POLL_MAX, RESPONSE_TIMEOUT)
    });
    let _ = timeout(limit, all).await;
}
