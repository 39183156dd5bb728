//! Collects what INFO shows beyond the node's counters: the keyspace of the whole cluster, and the keys of blocked clients.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use ringfort_cluster::GroupId;
use ringfort_node::capability::Capability;
use ringfort_node::metrics::{info_sections, DatabaseSize, GatheredInfo};
use ringfort_node::{on_all_workers, Local, Session, Worker};
use ringfort_protocol::OwnedArgs;

/// How long the other sections wait for a group's leader: monitors need them most when there is none.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The same if this node has a replica of every group to count instead.
const LEADER_TIMEOUT_WITH_REPLICAS: Duration = Duration::from_millis(250);
/// How often the count starts over because groups were divided or joined.
const ATTEMPTS_MAX: usize = 4;
const UNCOUNTED: &[u8] =
    b"-CLUSTERDOWN some keys cannot be counted, because their group has no leader\r\n";

/// Has all workers publish their statistics, and returns the rest.
///
/// # Errors
/// The reply, if the call asks only for the keyspace and that cannot be counted.
pub async fn gather(
    local: &Local,
    session: &Session,
    args: &OwnedArgs,
) -> Result<GatheredInfo, Vec<u8>> {
    let (shared, sections) = (&local.shared, info_sections(&args.as_args()));
    let mut gathered = GatheredInfo::default();
    if sections.contains(&"keyspace")
        && !session.is_cluster
        && shared.settings.has_others()
        && Capability::KEYSPACE_SIZES.is_in(shared.topology.semantics())
    {
        let (databases, is_complete) = count_keys(local, sections.len() == 1).await;
        if !is_complete && sections.len() == 1 {
            return Err(UNCOUNTED.to_vec());
        }
        gathered.databases = Some(databases);
    }
    let shows_clients = sections.contains(&"clients");
    let publish = move |worker: &mut Worker| {
        worker.publish();
        shows_clients.then(|| worker.blocking.awaited_keys())
    };
    let mut keys = HashMap::new();
    let by_worker = on_all_workers(shared, publish).await;
    for (database, key, needs_key) in by_worker.into_iter().flatten().flatten() {
        *keys.entry((database, key)).or_insert(false) |= needs_key;
    }
    gathered.blocking_keys = keys.len() as u64;
    gathered.blocking_keys_on_nokey = keys.values().filter(|it| **it).count() as u64;
    Ok(gathered)
}

/// The sizes of each group's databases, as far as they are known.
type Counts = BTreeMap<GroupId, Option<Vec<DatabaseSize>>>;

/// Adds up the groups, and returns whether all were counted. With `is_patient` it waits for leaders as DBSIZE does.
async fn count_keys(local: &Local, is_patient: bool) -> (Vec<DatabaseSize>, bool) {
    let shared = &local.shared;
    let wait = match () {
        () if is_patient => None,
        () if shared.serving.outage().is_some() => Some(Duration::ZERO),
        () if shared.topology.current().is_fully_replicated() => Some(LEADER_TIMEOUT_WITH_REPLICAS),
        () => Some(LEADER_TIMEOUT),
    };
    let mut counts = Counts::new();
    for _ in 0..ATTEMPTS_MAX {
        let reader = local.worker.lock().cx.reader.clone();
        counts = reader.map.serving().iter().map(|it| (*it, None)).collect();
        match wait {
            None => ask_leaders(local, &mut counts).await,
            Some(Duration::ZERO) => {}
            Some(wait) => _ = timeout(wait, ask_leaders(local, &mut counts)).await,
        }
        if counts.values().any(Option::is_none) {
            ask_replicas(local, &mut counts).await;
        }
        let mut worker = local.worker.lock();
        worker.take_up_changes();
        if worker.cx.reader.map.version() == reader.map.version() {
            break;
        }
    }
    let (mut total, is_complete) = (Vec::new(), counts.values().all(Option::is_some));
    for size in counts.into_values().flatten().flatten() {
        size.add_to(&mut total);
    }
    (total, is_complete)
}

async fn ask_leaders(local: &Local, counts: &mut Counts) {
    let (sender, mut replies) = mpsc::unbounded_channel();
    for &group in counts.keys() {
        let sender = sender.clone();
        let done = move |sizes| drop(sender.send((group, sizes)));
        local.worker.lock().ask_sizes(group, done);
    }
    local.want_turn();
    drop(sender);
    while let Some((group, sizes)) = replies.recv().await {
        counts.insert(group, sizes);
    }
}

/// Fills in the groups that this node has a replica of.
async fn ask_replicas(local: &Local, counts: &mut Counts) {
    let own = on_all_workers(&local.shared, |worker| worker.replica_sizes()).await;
    for (group, sizes) in own.into_iter().flatten() {
        if let Some(count) = counts.get_mut(&group) {
            count.get_or_insert(sizes);
        }
    }
}
