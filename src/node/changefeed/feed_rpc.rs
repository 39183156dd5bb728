//! The RPC with which backups and external replicas read a node's feeds and snapshots. Other nodes
//! send it over the peer port. Answering may block on the disk or wait for data.

use std::thread::sleep;
use std::time::{Duration, Instant};

use bincode::{Decode, Encode};
use ringfort_cluster::group_map::RESERVED_IDS;
use ringfort_cluster::GroupId;
use ringfort_cluster::GroupNumber;

use super::backups::BackupSource;
use super::feed::{FeedLost, FeedPosition};
use crate::api::{BackupStart, FeedView, ReachedView};
use crate::membership::group_numbers::{file_number, group_of_file};
use crate::metrics::report::{ServingState, RINGFORT_VERSION};
use crate::os::clock::wall_clock;
use crate::state::NodeState;

/// The approximate size limit of a response.
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// How long a request waits for feeds to start or for a snapshot, before the response is `Busy`.
const BUSY_AFTER: Duration = Duration::from_secs(5);
/// How long a read may wait for entries.
const WAIT_MS_MAX: u64 = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// One of a worker's two feeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FeedKind {
    /// Log entries, for backups.
    Entries,
    /// Their effects as Redis commands, for external replicas.
    Effects,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FeedRequest {
    /// Starts the feeds of all workers, and returns their positions.
    Begin(FeedKind),
    /// A feed's entries from number `from` on. `offset` continues a response that came in parts.
    Read {
        kind: FeedKind,
        worker: u16,
        run: u64,
        from: u64,
        wait_ms: u64,
        offset: u64,
    },
    /// A part of a snapshot that covers `at_least`. `index` is that of the previous part, or 0.
    Snapshot {
        group: u32,
        at_least: u64,
        index: u64,
        offset: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FeedResponse {
    /// A [`BackupStart`] as JSON, so that later versions can add fields.
    Begins(Vec<u8>),
    /// In the format of [`feed_wire`](super::feed_wire).
    Entries(Vec<u8>),
    /// A part of a snapshot that ends at `index`, or of entries (`index` is 0), of `bytes` in all.
    Part {
        index: u64,
        bytes: u64,
        part: Vec<u8>,
    },
    /// The entries are no longer retained, or the snapshot was replaced.
    Lost,
    /// The request may be retried.
    Busy(String),
}

impl FeedRequest {
    pub fn answer(&self, node: &NodeState, source: &BackupSource) -> FeedResponse {
        let busy = |reason: &str| FeedResponse::Busy(reason.into());
        match *self {
            Self::Begin(kind) => {
                match poll(BUSY_AFTER, POLL_INTERVAL, || try_begin(node, source, kind)) {
                    Some(start) => FeedResponse::Begins(start.to_json()),
                    None => busy("the node is busy or still loading its data"),
                }
            }
            Self::Read {
                kind,
                worker,
                run,
                from,
                wait_ms,
                offset,
            } => {
                let at = FeedPosition { run, from };
                let limit = Duration::from_millis(wait_ms.min(WAIT_MS_MAX));
                let read = || source.read(kind, worker, at, RESPONSE_BYTES_MAX);
                let ready = || Some(read()).filter(|it| !it.as_ref().is_ok_and(Vec::is_empty));
                match poll(limit, POLL_INTERVAL, ready).transpose() {
                    Ok(pieces) => entries_part(pieces.unwrap_or_default().concat(), offset),
                    Err(FeedLost) => FeedResponse::Lost,
                }
            }
            Self::Snapshot {
                group,
                at_least,
                index,
                offset,
            } => {
                let part = || snapshot_part(source, group, at_least, index, offset);
                poll(BUSY_AFTER, POLL_INTERVAL * 10, part)
                    .unwrap_or_else(|| busy("the snapshot is still being written"))
            }
        }
    }
}

/// Repeats `attempt` until it returns a value or `limit` has passed.
fn poll<T>(limit: Duration, interval: Duration, attempt: impl Fn() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            None if began.elapsed() < limit => sleep(interval),
            result => return result,
        }
    }
}

/// Starts this node's feeds and returns their positions. `None` while the node loads its data, and
/// until every worker has started its feed.
pub(crate) fn try_begin(
    node: &NodeState,
    source: &BackupSource,
    kind: FeedKind,
) -> Option<BackupStart> {
    if node.state() == ServingState::Loading {
        return None;
    }
    let feeds = source.start(kind)?;
    let topology = node.topology.current();
    let founding = topology.founding_groups();
    let feeds = feeds.into_iter().zip(0..).map(|(start, worker)| FeedView {
        worker,
        run: start.run,
        first: start.first,
        next: start.next,
        reached: (start.reached.into_iter())
            .map(|(group, index)| ReachedView {
                shard: group_number(group, founding.into()),
                index: index.0,
            })
            .collect(),
    });
    let groups: Vec<u32> = topology.data_groups().map(|it| it.0 .0).collect();
    let end = groups.last().map_or(0, |it| it + 1);
    Some(BackupStart {
        cluster: topology.cluster_id.to_string(),
        node: node.node_id().to_string(),
        version: RINGFORT_VERSION.into(),
        shards: founding.into(),
        splits: end - u32::from(founding),
        retired: topology
            .sharing
            .as_ref()
            .map(|_| match end > RESERVED_IDS.end {
                // Readers with 16-bit ids refuse this, instead of confusing groups.
                true => vec![RESERVED_IDS.end],
                false => (0..end)
                    .filter(|it| groups.binary_search(it).is_err())
                    .collect(),
            }),
        groups,
        databases: node.settings.startup().databases,
        clock_ms: wall_clock().0,
        feeds: feeds.collect(),
    })
}

/// The number by which [`BackupStart`] and snapshot requests name a group: that of its files, which
/// no split changes.
pub fn group_number(group: GroupId, founding: u32) -> u32 {
    file_number(group, founding as u16).0
}

/// The reverse of [`group_number`].
pub fn numbered_group(number: u32, founding: u32) -> GroupId {
    group_of_file(GroupNumber(number), founding as u16)
}

/// A single entry may exceed a response. It is then read alone, and returned in parts.
fn entries_part(all: Vec<u8>, offset: u64) -> FeedResponse {
    if all.len() <= 2 * RESPONSE_BYTES_MAX && offset == 0 {
        return FeedResponse::Entries(all);
    }
    let rest = all.get(offset as usize..).unwrap_or_default();
    FeedResponse::Part {
        index: 0,
        bytes: all.len() as u64,
        part: rest[..rest.len().min(RESPONSE_BYTES_MAX)].to_vec(),
    }
}

/// Answers [`FeedRequest::Snapshot`]; `None` while the snapshot is being written. The file stays
/// pinned between parts, so a newer snapshot does not interrupt the transfer.
pub(super) fn snapshot_part(
    source: &BackupSource,
    group: u32,
    at_least: u64,
    index: u64,
    offset: u64,
) -> Option<FeedResponse> {
    if !source.has(GroupNumber(group)) {
        return Some(FeedResponse::Lost);
    }
    let group = GroupNumber(group);
    let pinned = source.pinned(group, at_least).filter(|_| offset > 0);
    let file = match pinned {
        Some(file) => file,
        // Without its index, an unpinned snapshot cannot be identified.
        None if offset > 0 && index == 0 => return Some(FeedResponse::Lost),
        None => match source.snapshot(group, at_least) {
            Ok(file) => file?,
            Err(reason) => return Some(FeedResponse::Busy(reason)),
        },
    };
    let (found, bytes) = (file.meta().index.0, file.bytes());
    if index != 0 && found != index {
        return Some(FeedResponse::Lost);
    }
    let part = match file.read(offset, RESPONSE_BYTES_MAX) {
        Ok(part) => part,
        Err(error) => return Some(FeedResponse::Busy(error.to_string())),
    };
    let is_last = offset + part.len() as u64 >= bytes;
    source.pin(group, at_least, (!is_last).then_some(file));
    if is_last {
        source.snapshot_read(group);
    }
    Some(FeedResponse::Part {
        index: found,
        bytes,
        part,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_cluster::codec::{decode, encode};

    #[test]
    fn requests_and_responses_round_trip() {
        let request = FeedRequest::Read {
            kind: FeedKind::Effects,
            worker: 1,
            run: 1 << 50,
            from: 7,
            wait_ms: 9,
            offset: 0,
        };
        let read = decode::<FeedRequest>(&encode(&request).unwrap()).unwrap();
        assert_eq!(read, request);
        for answer in [FeedResponse::Lost, FeedResponse::Entries(vec![1, 2])] {
            let read = decode::<FeedResponse>(&encode(&answer).unwrap()).unwrap();
            assert_eq!(read, answer);
        }
        assert!(decode::<FeedRequest>(b"what").is_err());
    }
}
