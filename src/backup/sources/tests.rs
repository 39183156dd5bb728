//! One group whose replicas move between three nodes. A node's number is also the run of its feed.

use std::cell::Cell;

use bytes::Bytes;
use ringfort_api::ReachedView;
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{Index, LogEntry, Term};
use ringfort_node::changefeed::feed_wire::put_entry;

use super::*;

const GROUP: GroupId = GroupId(0);

/// For each node: the entries in its feed, and the index of its replica if it has one.
type Cluster<'a> = [(&'a [u64], Option<u64>); 3];

fn starts_of(cluster: Cluster) -> Vec<BackupStart> {
    let start = |(run, (entries, index)): (u64, (&[u64], Option<u64>))| BackupStart {
        node: run.to_string(),
        shards: 1,
        groups: vec![0],
        feeds: vec![FeedView {
            worker: 0,
            run,
            first: 0,
            next: entries.len() as u64,
            reached: Vec::from_iter(index.map(|index| ReachedView { shard: 0, index })),
        }],
        ..BackupStart::default()
    };
    (0..).zip(cluster).map(start).collect()
}

fn seen(indexes: &[u64]) -> SeenEntries {
    let mut bytes = Vec::new();
    for &index in indexes {
        let entry = LogEntry {
            index: Index(index),
            term: Term(1),
            kind: EntryKind::Empty,
            data: Bytes::new(),
        };
        put_entry(index, GROUP, &entry, &mut bytes);
    }
    SeenEntries::of(bytes.into())
}

/// How far a log gets that has followed the first node up to entry 10.
fn follow(cluster: Cluster) -> Result<u64, BackupError> {
    let (mut sources, reading) = (Sources::default(), Cell::new(None));
    let read = |feed: ReadFeed| reading.set(Some(feed));
    sources.choose(
        &starts_of([(&[], Some(10)), (&[], None), (&[], None)]),
        [GROUP].into(),
        &read,
    )?;
    let starts = starts_of(cluster);
    for _ in 0..30 {
        sources.observe(&starts);
        sources.choose(&starts, sources.moved(&starts), &read)?;
        while let Some(feed) = reading.take() {
            let new = sources.take(feed.reader, &seen(cluster[feed.run as usize].0))?;
            sources.try_other_feeds(&starts, new.gaps, &read)?;
        }
        let stalled = sources.stalled(&starts);
        sources.try_other_feeds(&starts, stalled, &read)?;
    }
    Ok(sources.last[&GROUP])
}

#[test]
fn entries_before_the_snapshot_of_a_new_replica_come_from_an_older_one() {
    let last = follow([(&[], None), (&[11, 12, 13], Some(13)), (&[13], Some(13))]);
    assert_eq!(last.unwrap(), 13);
}

#[test]
fn entries_come_from_removed_replicas_if_no_other_has_them() {
    let last = follow([(&[11], None), (&[12], None), (&[13], Some(13))]);
    assert_eq!(last.unwrap(), 13);
}

#[test]
fn a_replica_that_has_skipped_entries_or_gets_none_is_left() {
    for index in [10, 12] {
        let last = follow([(&[], Some(index)), (&[11, 12], Some(12)), (&[], Some(12))]);
        assert_eq!(last.unwrap(), 12);
    }
}

#[test]
fn a_gap_that_no_node_can_fill_is_an_error() {
    let error = follow([(&[11], None), (&[], None), (&[13], Some(13))]).unwrap_err();
    assert!(error.to_string().contains("gap after entry 11"), "{error}");
}
