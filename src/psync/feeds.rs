//! Reads the nodes' effect feeds. While the cluster is at rest, each group is read from one node, preferably this one. While it
//! changes, or a group makes no progress, all feeds are read. They are kept running meanwhile, so that they have the recent entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{sync_channel, Receiver, SyncSender};
use std::sync::{Arc, Weak};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringfort_api::BackupStart;
use ringfort_backup::{feeds_of, positions, shards_in, ClusterNodes};
use ringfort_cluster::{Epoch, GroupId, NodeId};
use ringfort_node::changefeed::feed::{FedEntry, FeedPosition};
use ringfort_node::changefeed::feed_rpc::FeedKind;
use ringfort_node::changefeed::feed_wire::FedEntries;

use crate::merge::{join_source, Merge};

/// Messages in the queue from the threads.
const QUEUED_MAX: usize = 8;
/// How often each node is asked for its positions.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// All feeds are read for this long after the last sign of a change.
const UNSETTLED: Duration = Duration::from_secs(5);
/// A group that lags without progress for this long is such a sign.
const STALL: Duration = Duration::from_millis(300);
/// After this long, no feed has its next entry.
const GAP: Duration = Duration::from_secs(10);

/// A node and one of its workers.
type FeedId = (NodeId, u16);

enum Message {
    Positions(NodeId, BackupStart),
    /// With the position after them.
    Entries(FeedId, FeedPosition, Vec<FedEntry>),
    /// A reader has stopped.
    Failed(FeedId),
}

/// A thread runs until this is dropped.
type Running = Arc<()>;

struct Feed {
    /// Where its next reader starts.
    at: FeedPosition,
    groups: BTreeSet<GroupId>,
    reader: Option<Running>,
    /// Its node has not answered since a read failed.
    is_down: bool,
}

/// The entries of all groups, in order. Dropping it stops its threads.
pub struct EffectFeeds {
    nodes: ClusterNodes,
    merge: Merge,
    feeds: BTreeMap<FeedId, Feed>,
    pollers: BTreeMap<NodeId, Running>,
    sender: SyncSender<Message>,
    messages: Receiver<Message>,
    /// The topology's at the start, and at the last review.
    first_epoch: Epoch,
    epoch: Epoch,
    /// The topology's at the start.
    history: u64,
    next_review: Instant,
    unsettled_until: Instant,
    /// Since when each group that lags has been at its entry.
    stalls: BTreeMap<(GroupId, u64), Instant>,
}

impl EffectFeeds {
    /// Also returns the entry after which each group continues: the last one that any node has applied.
    pub fn begin(nodes: &ClusterNodes) -> Result<(Self, BTreeMap<GroupId, u64>), String> {
        let topology = nodes.node.topology.current();
        let (epoch, history) = (topology.epoch, topology.history());
        let starts = nodes.start_all(FeedKind::Effects)?;
        let (groups, mut reached) = (shards_in(&starts), BTreeMap::new());
        for (group, index) in feeds_of(&starts).flat_map(|(start, feed)| positions(start, feed)) {
            if groups.contains(&group) {
                let last = reached.entry(group).or_default();
                *last = index.max(*last);
            }
        }
        if let Some(group) = groups.iter().find(|it| !reached.contains_key(it)) {
            return Err(format!("no reachable node has group {group}"));
        }
        let ((sender, messages), now) = (sync_channel(QUEUED_MAX), Instant::now());
        let mut all = Self {
            nodes: nodes.clone(),
            merge: Merge::after(&reached),
            feeds: BTreeMap::new(),
            pollers: BTreeMap::new(),
            sender,
            messages,
            first_epoch: epoch,
            epoch,
            history,
            next_review: now,
            unsettled_until: now,
            stalls: BTreeMap::new(),
        };
        for start in &starts {
            all.observe(start.node.parse().map_err(|_| "invalid node id")?, start);
        }
        Ok((all, reached))
    }

    /// The next entries; none if they do not arrive in time.
    pub fn next(&mut self, timeout: Duration) -> Result<Vec<FedEntry>, String> {
        if Instant::now() >= self.next_review {
            self.review(Instant::now())?;
        }
        match self.messages.recv_timeout(timeout) {
            Ok(Message::Entries(id, end, entries)) => {
                if let Some(feed) = self.feeds.get_mut(&id).filter(|it| it.at.run == end.run) {
                    feed.at.from = feed.at.from.max(end.from);
                }
                return self.merge.push(entries);
            }
            Ok(Message::Positions(node, start)) => self.observe(node, &start),
            Ok(Message::Failed(id)) => {
                self.feeds
                    .entry(id)
                    .and_modify(|it| (it.reader, it.is_down) = (None, true));
                self.unsettled_until = Instant::now() + UNSETTLED;
            }
            Err(_) => {}
        }
        Ok(Vec::new())
    }

    fn observe(&mut self, node: NodeId, start: &BackupStart) {
        for view in &start.feeds {
            positions(start, view).for_each(|(group, index)| self.merge.note_applied(group, index));
            let known = self
                .feeds
                .remove(&(node, view.worker))
                .filter(|it| it.at.run == view.run);
            // What a feed had before this stream may be from a group that has restarted empty since.
            let from = known.as_ref().map_or(view.next, |it| it.at.from);
            let feed = Feed {
                at: FeedPosition {
                    run: view.run,
                    from,
                },
                groups: positions(start, view).map(|it| it.0).collect(),
                reader: known.and_then(|it| it.reader),
                is_down: false,
            };
            self.feeds.insert((node, view.worker), feed);
        }
    }

    /// Starts and stops threads. Fails if the entries cannot continue.
    fn review(&mut self, now: Instant) -> Result<(), String> {
        self.next_review = now + REVIEW_INTERVAL;
        let topology = self.nodes.node.topology.current();
        let has_changed = std::mem::replace(&mut self.epoch, topology.epoch) != topology.epoch;
        if has_changed
            && topology
                .restart_epochs()
                .iter()
                .any(|it| *it > self.first_epoch)
        {
            return Err("a group has restarted empty".into());
        }
        if has_changed && topology.history() != self.history {
            return Err("the cluster was recovered from older copies".into());
        }
        let since = |it| (it, self.stalls.get(&it).copied().unwrap_or(now));
        self.stalls = self.merge.lagging().map(since).collect();
        if let Some(((group, index), _)) = self.stalls.iter().find(|it| now - *it.1 > GAP) {
            return Err(format!(
                "no reachable node has the entry after {index} of group {group}"
            ));
        }
        if has_changed || self.stalls.values().any(|it| now - *it > STALL) {
            self.unsettled_until = now + UNSETTLED;
        }
        self.feeds
            .retain(|id, it| topology.nodes.contains_key(&id.0) || it.reader.is_some());
        self.pollers
            .retain(|node, _| topology.nodes.contains_key(node));
        for &node in topology.nodes.keys() {
            if !self.pollers.contains_key(&node) {
                let poller = self.spawn(move |task| task.poll(node))?;
                self.pollers.insert(node, poller);
            }
        }
        self.choose_feeds(now < self.unsettled_until)
    }

    fn choose_feeds(&mut self, reads_all: bool) -> Result<(), String> {
        let (mut uncovered, mut ids) = (
            self.merge.groups(),
            Vec::from_iter(self.feeds.keys().copied()),
        );
        ids.sort_by_key(|id| id.0 != self.nodes.node.node_id());
        for id in ids {
            let feed = &self.feeds[&id];
            let (at, mut reader) = (feed.at, None);
            if !feed.is_down && (reads_all || !feed.groups.is_disjoint(&uncovered)) {
                uncovered.retain(|it| !feed.groups.contains(it));
                let start = || self.spawn(move |task| task.follow(id, at));
                reader = Some(feed.reader.clone().map_or_else(start, Ok)?);
            }
            self.feeds.entry(id).and_modify(|it| it.reader = reader);
        }
        Ok(())
    }

    fn spawn(&self, run: impl FnOnce(Task) + Send + 'static) -> Result<Running, String> {
        let running = Running::default();
        let task = Task {
            nodes: self.nodes.clone(),
            sender: self.sender.clone(),
            running: Arc::downgrade(&running),
        };
        let spawned = std::thread::Builder::new()
            .name("psync-feed".into())
            .spawn(|| run(task));
        spawned
            .map(|_| running)
            .map_err(|error| format!("cannot start a thread: {error}"))
    }
}

/// What one thread needs.
struct Task {
    nodes: ClusterNodes,
    sender: SyncSender<Message>,
    running: Weak<()>,
}

impl Task {
    fn poll(&self, node: NodeId) {
        while self.running.strong_count() > 0 {
            self.report_positions(node);
            sleep(POLL_INTERVAL);
        }
    }

    fn report_positions(&self, node: NodeId) -> Option<()> {
        let start = self.nodes.start(node, FeedKind::Effects).ok()?;
        self.sender.send(Message::Positions(node, start)).ok()
    }

    fn follow(&self, id: FeedId, mut at: FeedPosition) {
        while self.running.strong_count() > 0 {
            match self.read(id, at) {
                Some(next) => at = next,
                None => return drop(self.sender.send(Message::Failed(id))),
            }
        }
    }

    /// Passes on the next entries of a feed, and returns where it continues.
    fn read(&self, id: FeedId, mut at: FeedPosition) -> Option<FeedPosition> {
        let Some(bytes) = self.nodes.read(id.0, FeedKind::Effects, id.1, at).ok()? else {
            // Another feed may have brought what this one has dropped.
            let feeds = self.nodes.start(id.0, FeedKind::Effects).ok()?.feeds;
            let same = feeds
                .iter()
                .find(|it| it.run == at.run && it.first > at.from)?;
            return Some(FeedPosition {
                from: same.first,
                ..at
            });
        };
        let entries: Vec<FedEntry> = FedEntries::new(bytes.into())
            .collect::<Result<_, _>>()
            .ok()?;
        if entries.iter().any(|it| join_source(it).is_some()) {
            self.report_positions(id.0)?;
        }
        at.from += entries.len() as u64;
        if !entries.is_empty() {
            self.sender.send(Message::Entries(id, at, entries)).ok()?;
        }
        Some(at)
    }
}
