//! Backups of fake nodes whose only shard splits, or moves, at a chosen step.

use std::io::{Cursor, Read};

use bytes::Bytes;
use ringfort_api::{FeedView, GroupPosition, PositionsView, ReachedView};
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{Index, LogEntry, Membership, Term};
use ringfort_durability::snapshot::SnapshotMeta;
use ringfort_durability::{RealDisk, SnapshotWriter};
use ringfort_node::changefeed::feed_wire::put_entry;
use ringfort_node::changefeed::split_record::SplitRecord;

use super::super::{survey, DirectoryStore, LogRead};
use super::*;
use crate::format::Manifest;

/// The numbers by which nodes name these groups.
const META: u32 = 1;
const CHILD: u32 = 16_384;
const SPLIT: SplitRecord = SplitRecord {
    parent: GroupId(0),
    child: GroupId(1),
    index: Index(6),
    term: Term(1),
};

/// Group 0 is at index 5 until its snapshot is requested. It then splits, and the child applies one
/// entry.
#[derive(Default)]
struct SplittingNodes {
    has_split: AtomicBool,
    /// The index of the parent's snapshot.
    snapshot_index: u64,
    /// The child moves from node `b` to node `a` before its entry.
    child_moves: bool,
    /// The positions are those of a replica that has not applied the split, and the feed is late.
    lags_until: Option<Instant>,
}

impl SplittingNodes {
    fn shows_split(&self) -> bool {
        self.has_split.load(Relaxed) && self.lags_until.is_none_or(|it| it < Instant::now())
    }

    fn start(&self, node: &str, run: u64, groups: &[(u32, u64)]) -> BackupStart {
        let reached = groups.iter().map(|&(group, index)| ReachedView {
            shard: group,
            index,
        });
        BackupStart {
            cluster: "c".into(),
            node: node.into(),
            shards: 1,
            groups: vec![0],
            databases: 1,
            clock_ms: 1_000,
            feeds: vec![FeedView {
                run,
                reached: reached.collect(),
                ..FeedView::default()
            }],
            ..BackupStart::default()
        }
    }
}

impl Nodes for SplittingNodes {
    fn begin(&self) -> Result<Vec<BackupStart>, BackupError> {
        Ok(match (self.shows_split(), self.child_moves) {
            (false, _) => vec![self.start("b", 7, &[(0, 5), (META, 0)])],
            (true, false) => vec![self.start("b", 7, &[(0, 6), (CHILD, 7), (META, 0)])],
            (true, true) => vec![
                self.start("a", 8, &[(CHILD, 7)]),
                self.start("b", 7, &[(0, 6), (META, 0)]),
            ],
        })
    }

    fn confirm(&self) -> Result<PositionsView, BackupError> {
        let position = |group: GroupId| GroupPosition {
            group: group.0,
            index: 0,
            term: 1,
        };
        let groups = [SPLIT.parent, SPLIT.child, META_GROUP].map(position).into();
        Ok(PositionsView { history: 0, groups })
    }

    fn log(&self, node: &str, _: u16, _: u64, from: u64) -> Result<LogRead, BackupError> {
        let empty = |index| LogEntry {
            index: Index(index),
            term: Term(1),
            kind: EntryKind::Empty,
            data: Bytes::new(),
        };
        let all = [(0, empty(6)), (1, SPLIT.to_entry()), (1, empty(7))];
        let entries = match (self.shows_split(), node) {
            (false, _) => &all[..0],
            (true, "a") => &all[2..],
            (true, _) => &all[..3 - usize::from(self.child_moves)],
        };
        let mut bytes = Vec::new();
        for (group, entry) in entries.iter().skip(from as usize) {
            put_entry(0, GroupId(*group), entry, &mut bytes);
        }
        std::thread::sleep(Duration::from_millis(5));
        Ok(LogRead::Entries(vec![bytes.into()]))
    }

    fn snapshot(&self, _: &str, group: u32, _: u64) -> Result<Box<dyn Read + Send>, BackupError> {
        self.has_split.fetch_or(group == 0, Relaxed);
        let index = match group {
            0 => self.snapshot_index,
            META => 0,
            _ => 7,
        };
        let meta = SnapshotMeta {
            group: ringfort_cluster::GroupNumber(0),
            index: Index(index),
            term: Term(1),
            membership: Membership::default(),
            semantics: 1,
            extra: Vec::new(),
        };
        let dir = tempfile::tempdir().unwrap();
        let writer = SnapshotWriter::begin(std::sync::Arc::new(RealDisk), dir.path(), meta);
        let file = writer.unwrap().finish(0).unwrap();
        Ok(Box::new(Cursor::new(std::fs::read(file.path).unwrap())))
    }
}

/// Takes a backup, and checks that its log is complete.
fn manifest_of(nodes: &dyn Nodes) -> Manifest {
    let dir = tempfile::tempdir().unwrap();
    let (store, stop) = (
        DirectoryStore::new(dir.path().into()),
        AtomicBool::new(false),
    );
    back_up(nodes, &store, &BackupOptions::default(), &stop, &mut |_| ()).unwrap();
    let found = survey(&store, true).unwrap();
    assert_eq!((found.problems, found.backups.len()), (Vec::new(), 1));
    Manifest::read(&store, found.backups[0].moment_ms).unwrap()
}

#[test]
fn a_child_has_a_snapshot_only_if_that_of_its_parent_lacks_its_keys() {
    for (snapshot_index, child_moves) in [(5, false), (6, false), (5, true)] {
        let manifest = manifest_of(&SplittingNodes {
            snapshot_index,
            child_moves,
            ..SplittingNodes::default()
        });
        let has_snapshot = manifest.snapshot_of(SPLIT.child).is_some();
        assert_eq!(has_snapshot, snapshot_index == 6);
        assert_eq!(manifest.replayed.len(), usize::from(!has_snapshot));
        let cut = [(SPLIT.parent, 6), (SPLIT.child, 7), (META_GROUP, 0)];
        assert_eq!(manifest.cut(), cut.into());
    }
}

/// The backup ended before its log showed a split that the parent's snapshot included, and lacked the child's slots.
#[test]
fn a_backup_waits_for_the_log_up_to_its_snapshots() {
    let manifest = manifest_of(&SplittingNodes {
        snapshot_index: 6,
        lags_until: Some(Instant::now() + Duration::from_secs(1)),
        ..SplittingNodes::default()
    });
    assert!(manifest.snapshot_of(SPLIT.child).is_some());
}

/// Group 0 leaves node `b` when its snapshot is requested there.
#[derive(Default)]
struct LeavingNodes {
    has_left: AtomicBool,
    /// It is retired, and has not moved to node `a`.
    retires: bool,
    inner: SplittingNodes,
}

impl Nodes for LeavingNodes {
    fn begin(&self) -> Result<Vec<BackupStart>, BackupError> {
        let start = |node, run, groups: &[(u32, u64)], retired: Option<Vec<u32>>| BackupStart {
            splits: 1,
            groups: retired.as_ref().map_or(vec![0, 1], |_| vec![1]),
            retired,
            ..self.inner.start(node, run, groups)
        };
        let others = [(CHILD, 7), (META, 0)];
        Ok(match (self.has_left.load(Relaxed), self.retires) {
            (false, _) => vec![start("b", 7, &[(0, 5), others[0], others[1]], None)],
            (true, true) => vec![start("b", 7, &others, Some(vec![0]))],
            (true, false) => vec![start("a", 8, &[(0, 5)], None), start("b", 7, &others, None)],
        })
    }

    fn confirm(&self) -> Result<PositionsView, BackupError> {
        self.inner.confirm()
    }

    fn log(&self, _: &str, _: u16, _: u64, _: u64) -> Result<LogRead, BackupError> {
        std::thread::sleep(Duration::from_millis(5));
        Ok(LogRead::Entries(Vec::new()))
    }

    fn snapshot(
        &self,
        node: &str,
        group: u32,
        from: u64,
    ) -> Result<Box<dyn Read + Send>, BackupError> {
        if (node, group) == ("b", 0) {
            self.has_left.store(true, Relaxed);
            return Err(BackupError::Nodes(
                "this node has no replica of the shard".into(),
            ));
        }
        self.inner.snapshot(node, group, from)
    }
}

/// Regression: the backup waited for a snapshot that no node would ever write.
#[test]
fn a_backup_starts_over_if_a_group_leaves_before_its_snapshot_is_taken() {
    for retires in [false, true] {
        let inner = SplittingNodes {
            snapshot_index: 5,
            ..SplittingNodes::default()
        };
        let manifest = manifest_of(&LeavingNodes {
            retires,
            inner,
            ..LeavingNodes::default()
        });
        assert_eq!(manifest.snapshot_of(GroupId(0)).is_some(), !retires);
        assert!(manifest.snapshot_of(SPLIT.child).is_some());
        assert_eq!(manifest.retired, Vec::from_iter(retires.then_some(0)));
    }
}
