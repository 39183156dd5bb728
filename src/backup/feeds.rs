//! The interface through which a backup reads from nodes, and the threads that read their change
//! feeds. Stores nothing.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::SyncSender;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ringfort_api::{BackupStart, FeedView, PositionsView};
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::GroupId;
use ringfort_node::changefeed::feed_rpc::numbered_group;
use ringfort_node::changefeed::feed_wire::{BadFeed, FedHead, FedHeads, FeedSum};

use super::format::GroupBackup;
use super::snapshots::SnapshotToFetch;
use super::BackupError;

/// What a node has answered to the question for entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRead {
    /// Whole ones in the form of `feed_wire`.
    Entries(Vec<Bytes>),
    /// They are not all there any more.
    Lost,
}

/// The nodes of a cluster, as a backup asks them. Nodes are called by their ids.
pub trait Nodes: Sync {
    /// Has all nodes that can be reached keep what they apply, and say how far they are.
    ///
    /// # Errors
    /// When none answers, or one refuses.
    fn begin(&self) -> Result<Vec<BackupStart>, BackupError>;

    /// The positions that the groups' leaders confirm now.
    ///
    /// # Errors
    /// When no node answers.
    fn confirm(&self) -> Result<PositionsView, BackupError>;

    /// The entries of a feed from a number on. Waits a little where there are none.
    ///
    /// # Errors
    /// When the node does not answer.
    fn log(&self, node: &str, worker: u16, run: u64, from: u64) -> Result<LogRead, BackupError>;

    /// A snapshot that reaches at least as far as an entry.
    ///
    /// # Errors
    /// When the node does not answer, or has none.
    fn snapshot(
        &self,
        node: &str,
        group: u32,
        from: u64,
    ) -> Result<Box<dyn Read + Send>, BackupError>;
}

/// The groups of a feed, each with its last index.
pub fn positions<'a>(
    start: &'a BackupStart,
    feed: &'a FeedView,
) -> impl Iterator<Item = (GroupId, u64)> + 'a {
    (feed.reached.iter()).map(|it| (numbered_group(it.shard, start.shards), it.index))
}

/// The shards that any of these nodes knows of. A node applies a split before its topology has it.
pub fn shards_in(starts: &[BackupStart]) -> BTreeSet<GroupId> {
    let listed = starts.iter().flat_map(|start| start.groups.iter().copied());
    let held = feeds_of(starts).flat_map(|(start, feed)| positions(start, feed));
    let held = held.map(|(group, _)| group).filter(|it| *it != META_GROUP);
    let retired = retired_in(starts);
    listed
        .map(GroupId)
        .chain(held)
        .filter(|it| !retired.contains(it))
        .collect()
}

/// The groups that some node knows to be retired. There can be too many to list.
#[derive(Clone, Default)]
pub struct RetiredGroups {
    /// [`BackupStart::groups`] of each node.
    existing: BTreeSet<Vec<u32>>,
}

impl RetiredGroups {
    pub fn contains(&self, group: &GroupId) -> bool {
        let is_missing =
            |ids: &Vec<u32>| ids.binary_search(&group.0).is_err_and(|at| at < ids.len());
        *group != META_GROUP && self.existing.iter().any(is_missing)
    }
}

pub fn retired_in(starts: &[BackupStart]) -> RetiredGroups {
    RetiredGroups {
        existing: starts.iter().map(|it| it.groups.clone()).collect(),
    }
}

/// The feeds of all these nodes.
pub fn feeds_of(starts: &[BackupStart]) -> impl Iterator<Item = (&BackupStart, &FeedView)> {
    (starts.iter()).flat_map(|start| start.feeds.iter().map(move |feed| (start, feed)))
}

/// The cluster's clock, continued by ours from one reading.
#[derive(Clone, Copy)]
pub(super) struct ClusterClock(u64, Instant);

impl ClusterClock {
    pub fn showing(now_ms: u64) -> Self {
        Self(now_ms, Instant::now())
    }

    pub fn now_ms(self) -> u64 {
        self.0 + self.1.elapsed().as_millis() as u64
    }
}

/// So much is summed at a time, and is near the processor then.
const SUMMED_BYTES: usize = 16 << 10;

/// A feed that is read.
#[derive(Clone, Debug)]
pub(super) struct ReadFeed {
    pub node: String,
    pub worker: u16,
    pub run: u64,
    pub from: u64,
    /// Identifies this reader: a feed may be read again from an earlier position.
    pub reader: u64,
    /// Set when another reader has taken over.
    pub is_retired: Arc<AtomicBool>,
}

/// Entries that were looked through once, from the first to the last: a node has just written them, and to go back to such memory takes long.
pub(super) struct SeenEntries {
    pub bytes: Bytes,
    pub heads: Vec<FedHead>,
    /// Of all bytes.
    pub sum: FeedSum,
    /// What follows the last head, if that is no entry.
    pub error: Option<BadFeed>,
}

impl SeenEntries {
    pub fn of(bytes: Bytes) -> Self {
        let (mut heads, mut error) = (Vec::new(), None);
        let (mut sum, mut summed) = (FeedSum::default(), 0);
        // The sum goes first, as memory comes fastest to those who read all of it.
        let mut sum_behind = |end| {
            if summed < end + SUMMED_BYTES / 2 && summed < bytes.len() {
                let next = bytes.len().min(end + SUMMED_BYTES);
                sum.add(&bytes[summed..next]);
                summed = next;
            }
        };
        sum_behind(0);
        for head in FedHeads::new(&bytes) {
            match head {
                Ok(head) => {
                    sum_behind(head.place.end);
                    heads.push(head);
                }
                Err(bad) => error = Some(bad),
            }
        }
        sum_behind(bytes.len());
        Self {
            bytes,
            heads,
            sum,
            error,
        }
    }
}

/// What the threads have to say.
pub(super) enum Heard {
    /// With the number of their reader.
    Entries(u64, Vec<SeenEntries>),
    /// The feed of a reader has ended, and why.
    Ended(u64, String),
    Snapshot(SnapshotToFetch, Result<(GroupBackup, u64), BackupError>),
    PruneFailed(BackupError),
}

/// Reads a feed until it ends or nobody hears any more.
pub(super) fn read_feed(
    nodes: &dyn Nodes,
    mut feed: ReadFeed,
    heard: &SyncSender<Heard>,
    is_over: &AtomicBool,
) {
    while !is_over.load(Relaxed) && !feed.is_retired.load(Relaxed) {
        let ended = match nodes.log(&feed.node, feed.worker, feed.run, feed.from) {
            Ok(LogRead::Entries(pieces)) if pieces.iter().all(Bytes::is_empty) => continue,
            Ok(LogRead::Entries(pieces)) => {
                let seen: Vec<_> = pieces.into_iter().map(SeenEntries::of).collect();
                feed.from += seen.iter().map(|it| it.heads.len() as u64).sum::<u64>();
                if heard.send(Heard::Entries(feed.reader, seen)).is_err() {
                    return;
                }
                continue;
            }
            Ok(LogRead::Lost) => {
                "the backup fell behind the node's change feed, or the node restarted".into()
            }
            Err(error) => error.to_string(),
        };
        let _ = heard.send(Heard::Ended(
            feed.reader,
            format!("node {}: {ended}", feed.node),
        ));
        return;
    }
}
