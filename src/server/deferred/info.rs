//! Collects what INFO shows beyond the node's counters: the keyspace of the whole cluster or of a master's slots, and the keys of blocked clients.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use ringfort_cluster::{GroupId, SlotSet};
use ringfort_control_plane::replica_sizes;
use ringfort_node::capability::Capability;
use ringfort_node::metrics::{info_sections, DatabaseSize, GatheredInfo};
use ringfort_node::os::tasks::join_all;
use ringfort_node::{on_all_workers, GroupSizes, Local, Session, Worker};
use ringfort_protocol::OwnedArgs;

use super::slot_walks::catch_up;

/// How long the other sections wait for a group's leader: monitors need them most when there is none.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The same if this node has a replica of every group to count instead.
const LEADER_TIMEOUT_WITH_REPLICAS: Duration = Duration::from_millis(250);
/// How often the count starts over because groups were divided or joined.
const ATTEMPTS_MAX: usize = 4;
const UNCOUNTED: &[u8] =
    b"-CLUSTERDOWN some keys cannot be counted, because no replica of their group answers\r\n";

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
        && shared.settings.has_others()
        && (asks_leaders(local) || session.is_cluster)
    {
        let wait = match () {
            // It waits for leaders as DBSIZE does.
            () if sections.len() == 1 => None,
            () if shared.serving.outage().is_some() => Some(Duration::ZERO),
            () if shared.topology.current().is_fully_replicated() => {
                Some(LEADER_TIMEOUT_WITH_REPLICAS)
            }
            () => Some(LEADER_TIMEOUT),
        };
        let (databases, is_complete) = count_keys(local, session, wait).await;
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

/// Older leaders cannot count. A master then counts its own replicas.
fn asks_leaders(local: &Local) -> bool {
    Capability::KEYSPACE_SIZES.is_in(local.shared.topology.semantics())
}

/// The groups that have yet to be counted; see [`Worker::counted_groups`].
type Uncounted = BTreeMap<GroupId, Option<SlotSet>>;

/// Adds up the groups, and returns whether all were counted. `wait` limits the time for each answer of a leader.
async fn count_keys(
    local: &Local,
    session: &Session,
    wait: Option<Duration>,
) -> (Vec<DatabaseSize>, bool) {
    let (mut total, mut left) = (Vec::new(), Uncounted::new());
    for _ in 0..ATTEMPTS_MAX {
        let version = {
            let worker = local.worker.lock();
            (total, left) = (Vec::new(), worker.counted_groups(session));
            worker.cx.reader.map.version()
        };
        match wait {
            Some(Duration::ZERO) => {}
            _ if asks_leaders(local) => ask_leaders(local, &mut left, &mut total, wait).await,
            _ => {
                let replicas = async {
                    for group in left.keys() {
                        catch_up(local, *group).await;
                    }
                };
                _ = timeout(wait.unwrap_or(LEADER_TIMEOUT), replicas).await;
            }
        }
        ask_replicas(local, &mut left, &mut total).await;
        if asks_leaders(local) {
            ask_other_replicas(local, &mut left, &mut total).await;
        }
        let mut worker = local.worker.lock();
        worker.take_up_changes();
        if worker.cx.reader.map.version() == version {
            break;
        }
    }
    (total, left.is_empty())
}

async fn ask_leaders(
    local: &Local,
    left: &mut Uncounted,
    total: &mut Vec<DatabaseSize>,
    wait: Option<Duration>,
) {
    let (sender, mut replies) = mpsc::unbounded_channel();
    let ask = |group, slots: &Option<SlotSet>, sender: mpsc::UnboundedSender<Answer>| {
        let done = move |sizes| drop(sender.clone().send(Answer(group, sizes, sender)));
        local.worker.lock().ask_sizes((group, slots.as_ref()), done);
        local.want_turn();
    };
    left.iter()
        .for_each(|(group, slots)| ask(*group, slots, sender.clone()));
    drop(sender);
    loop {
        let answer = match wait {
            Some(wait) => timeout(wait, replies.recv()).await.ok().flatten(),
            None => replies.recv().await,
        };
        match answer {
            Some(Answer(group, GroupSizes::Counting, sender)) => {
                // Other clients run between the steps.
                tokio::task::yield_now().await;
                ask(group, &left[&group], sender);
            }
            Some(Answer(group, sizes, _)) => add(group, sizes, left, total),
            None => return,
        }
    }
}

/// A leader's answer, and the channel for its next one. The channel closes when no answer is awaited.
struct Answer(GroupId, GroupSizes, mpsc::UnboundedSender<Answer>);

/// Adds the groups that this node has a replica of.
async fn ask_replicas(local: &Local, left: &mut Uncounted, total: &mut Vec<DatabaseSize>) {
    let mut is_counting = !left.is_empty();
    while std::mem::take(&mut is_counting) {
        let asked = left.clone();
        let count = move |worker: &mut Worker| {
            let sizes = |(group, slots): (&GroupId, &Option<SlotSet>)| {
                (*group, worker.replica_sizes(*group, slots.as_ref()))
            };
            Vec::from_iter(asked.iter().map(sizes))
        };
        for (group, sizes) in on_all_workers(&local.shared, count)
            .await
            .into_iter()
            .flatten()
        {
            is_counting |= matches!(sizes, GroupSizes::Counting);
            add(group, sizes, left, total);
        }
    }
}

/// Adds the groups that only other nodes have replicas of. A master has one of each group that it serves a part of.
async fn ask_other_replicas(local: &Local, left: &mut Uncounted, total: &mut Vec<DatabaseSize>) {
    let whole = left.iter().filter(|it| it.1.is_none()).map(|it| *it.0);
    let fetch = async |group| (group, replica_sizes::fetch(&local.shared, group).await);
    for (group, sizes) in join_all(whole.map(fetch)).await {
        add(group, sizes, left, total);
    }
}

fn add(group: GroupId, sizes: GroupSizes, left: &mut Uncounted, total: &mut Vec<DatabaseSize>) {
    if let GroupSizes::Known(sizes) = sizes {
        left.remove(&group);
        sizes.into_iter().for_each(|it| it.add_to(total));
    }
}
