//! Reads the effects of all groups, each from one node, preferably this one. Any replica will do,
//! because all produce the same effects. A group that splits off is read from its parent's feed, which
//! keeps the changes of each key in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{sync_channel, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ringfort_api::BackupStart;
use ringfort_backup::{feeds_of, positions, retired_in, shards_in, ClusterNodes};
use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::{GroupId, NodeId};
use ringfort_node::changefeed::feed::{FedEntry, FeedPosition};
use ringfort_node::changefeed::feed_rpc::FeedKind;
use ringfort_node::changefeed::feed_wire::FedEntries;
use ringfort_node::changefeed::split_record::SplitRecord;

/// Batches in the queue from the reader threads.
const QUEUED_MAX: usize = 8;
/// How long after the topology a feed may announce a split.
const SPLIT_DELAY_MAX: Duration = Duration::from_secs(30);

type Batch = Result<Vec<FedEntry>, String>;

/// A worker's feed, and the groups that are taken from it.
#[derive(Clone)]
struct Source {
    node: NodeId,
    worker: u16,
    at: FeedPosition,
    /// Its reader thread adds the children of splits.
    groups: Arc<Mutex<BTreeSet<GroupId>>>,
}

/// The merged feeds, with one reader thread each. Dropping it stops the threads.
pub struct EffectFeeds {
    sources: Vec<Source>,
    batches: Receiver<Batch>,
    stop: Arc<AtomicBool>,
    /// A group of the topology that no feed has announced, and since when.
    unannounced: Option<(GroupId, Instant)>,
    /// Per group, the last entry that any node had applied at the start. So a child that is read from
    /// one node is not followed by older entries of its parent from another.
    pub reached: BTreeMap<GroupId, u64>,
}

impl EffectFeeds {
    pub fn begin(nodes: &ClusterNodes) -> Result<Self, String> {
        let starts = nodes.start_all(FeedKind::Effects)?;
        let mut missing = shards_in(&starts);
        let (sender, batches) = sync_channel(QUEUED_MAX);
        let mut all = Self {
            sources: Vec::new(),
            batches,
            stop: Arc::default(),
            unannounced: None,
            reached: missing.iter().map(|group| (*group, 0)).collect(),
        };
        for (group, index) in feeds_of(&starts).flat_map(|(start, feed)| positions(start, feed)) {
            (all.reached.entry(group)).and_modify(|reached| *reached = index.max(*reached));
        }
        // This node is the last one.
        for start in starts.iter().rev() {
            all.choose_sources(start, &mut missing)?;
        }
        if let Some(group) = missing.first() {
            return Err(format!("no reachable node has group {group}"));
        }
        for source in all.sources.iter().cloned() {
            let (nodes, sender, stop) = (nodes.clone(), sender.clone(), all.stop.clone());
            let thread = std::thread::Builder::new().name("psync-feed".into());
            let spawned = thread.spawn(move || source.run(&nodes, &sender, &stop));
            spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        }
        Ok(all)
    }

    /// Takes the `missing` groups that this node has from its feeds.
    fn choose_sources(
        &mut self,
        start: &BackupStart,
        missing: &mut BTreeSet<GroupId>,
    ) -> Result<(), String> {
        let node = start.node.parse().map_err(|_| "invalid node id")?;
        for feed in &start.feeds {
            let held = positions(start, feed).map(|(group, _)| group);
            let groups: BTreeSet<GroupId> = held.filter(|group| missing.remove(group)).collect();
            if !groups.is_empty() {
                let (worker, run, from) = (feed.worker, feed.run, feed.next);
                let at = FeedPosition { run, from };
                self.sources.push(Source {
                    node,
                    worker,
                    at,
                    groups: Arc::new(Mutex::new(groups)),
                });
            }
        }
        Ok(())
    }

    /// The next batch; empty if none arrives in time.
    pub fn next(&self, timeout: Duration) -> Batch {
        match self.batches.recv_timeout(timeout) {
            Ok(batch) => batch,
            Err(RecvTimeoutError::Timeout) => Ok(Vec::new()),
            Err(RecvTimeoutError::Disconnected) => Err("all feed readers have stopped".into()),
        }
    }

    /// Fails if a group has moved away from its source node, whose feed would just go quiet.
    pub fn check_replicas(&mut self, nodes: &ClusterNodes) -> Result<(), String> {
        let mut followed = BTreeSet::new();
        for source in &self.sources {
            // Before the request, whose response then has every child that is in here.
            let groups = source.shards().clone();
            followed.extend(groups.iter().copied());
            // A node that does not answer is reported by its reader thread.
            let Ok(start) = nodes.start(source.node, FeedKind::Effects) else {
                continue;
            };
            let feeds = start.feeds.iter();
            let feed = feeds.filter(|it| it.worker == source.worker && it.run == source.at.run);
            let held = feed.flat_map(|feed| positions(&start, feed));
            let held: BTreeSet<GroupId> = held.map(|(group, _)| group).collect();
            let retired = retired_in(std::slice::from_ref(&start));
            if let Some(group) = groups.difference(&held).find(|it| !retired.contains(it)) {
                let node = source.node;
                return Err(format!("group {group} has moved away from node {node}"));
            }
        }
        self.check_splits(nodes, &followed)
    }

    /// Fails if a source has skipped a split, by installing a snapshot of the parent.
    fn check_splits(
        &mut self,
        nodes: &ClusterNodes,
        followed: &BTreeSet<GroupId>,
    ) -> Result<(), String> {
        let topology = nodes.node.topology.current();
        let missing = topology
            .data_groups()
            .map(|it| it.0)
            .find(|it| !followed.contains(it));
        let before = self.unannounced.filter(|it| Some(it.0) == missing);
        self.unannounced = before.or(missing.map(|group| (group, Instant::now())));
        match self.unannounced {
            Some((group, since)) if since.elapsed() > SPLIT_DELAY_MAX => Err(format!(
                "the replica that is read has skipped the split that created group {group}"
            )),
            _ => Ok(()),
        }
    }
}

impl Drop for EffectFeeds {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
    }
}

impl Source {
    fn shards(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(mut self, nodes: &ClusterNodes, sender: &SyncSender<Batch>, stop: &AtomicBool) {
        while !stop.load(Relaxed) {
            let batch = self.read(nodes);
            let (has_failed, is_empty) = (batch.is_err(), batch.as_ref().is_ok_and(Vec::is_empty));
            if !is_empty && sender.send(batch).is_err() || has_failed {
                return;
            }
        }
    }

    fn read(&mut self, nodes: &ClusterNodes) -> Batch {
        let node = self.node;
        let bytes = nodes.read(node, FeedKind::Effects, self.worker, self.at)?;
        let lost = || format!("node {node} restarted, or its feed was read too slowly");
        let entries: Result<Vec<_>, _> = FedEntries::new(bytes.ok_or_else(lost)?.into()).collect();
        let mut entries = entries.map_err(|error| error.to_string())?;
        self.at.from += entries.len() as u64;
        let mut groups = self.shards();
        entries.retain(|fed| {
            let split = SplitRecord::of(fed).filter(|split| groups.contains(&split.parent));
            groups.extend(split.map(|split| split.child));
            groups.contains(&fed.group)
        });
        for fed in &mut entries {
            if let Some(source) = RegroupEntry::of(&fed.entry.data).and_then(|it| it.source()) {
                // Only within one feed do the source's last writes come before the target's next ones.
                if !groups.contains(&source) {
                    return Err(format!(
                        "group {source} has joined group {}, which is read from another feed",
                        fed.group
                    ));
                }
                fed.entry.data = Default::default();
            }
        }
        Ok(entries)
    }
}
