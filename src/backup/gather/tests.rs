//! Backups of a fake node with one group, whose entries arrive under the test's control.

use std::io::{self, Cursor, Read};
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use ringfort_api::{FeedView, GroupPosition, PositionsView, ReachedView};
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{Index, LogEntry, Membership, Term};
use ringfort_durability::snapshot::SnapshotMeta;
use ringfort_durability::{RealDisk, SnapshotWriter};
use ringfort_node::changefeed::feed_wire::put_entry;

use super::super::{DirectoryStore, LogRead};
use super::*;
use crate::format::Manifest;

const RUN: u64 = 7;

#[derive(Default)]
struct FakeNode {
    /// A second for each question for how far the node is.
    clock_ms: AtomicU64,
    /// Entries that it has applied, and of these those that whoever reads its log gets.
    applied: AtomicU64,
    given: AtomicU64,
    /// The clock when a snapshot was last asked for, and how many were.
    asked_ms: AtomicU64,
    snapshots: AtomicU64,
    /// Something is applied with each question, and given only when the next snapshots have come.
    is_slow: AtomicBool,
    /// What was asked for of the log.
    read_from: AtomicU64,
    /// Its entries are those of a group that has restarted empty.
    has_restarted: AtomicBool,
    is_leaderless: AtomicBool,
    history: AtomicU64,
    /// Added to the term of all entries.
    elections: AtomicU64,
}

impl FakeNode {
    fn term(&self) -> u64 {
        (1 << (20 * u64::from(self.has_restarted.load(Relaxed)))) + self.elections.load(Relaxed)
    }
}

impl Nodes for FakeNode {
    fn begin(&self) -> Result<Vec<BackupStart>, BackupError> {
        let clock_ms = self.clock_ms.fetch_add(1000, Relaxed) + 1000;
        let slow = u64::from(self.is_slow.load(Relaxed));
        let applied = self.applied.fetch_add(slow, Relaxed) + slow;
        let reached = |group| ReachedView {
            shard: group,
            index: if group == 0 { applied } else { 0 },
        };
        let feed = FeedView {
            worker: 0,
            run: RUN,
            first: 0,
            next: applied,
            reached: vec![reached(0), reached(1)],
        };
        Ok(vec![BackupStart {
            cluster: "c".into(),
            node: "n".into(),
            shards: 1,
            groups: vec![0],
            databases: 1,
            clock_ms,
            feeds: vec![feed],
            ..BackupStart::default()
        }])
    }

    fn confirm(&self) -> Result<PositionsView, BackupError> {
        let position = |group, index| GroupPosition {
            group,
            index,
            term: self.term(),
        };
        let shard =
            (!self.is_leaderless.load(Relaxed)).then(|| position(0, self.applied.load(Relaxed)));
        let meta = GroupPosition {
            term: 1,
            ..position(META_GROUP.0, 0)
        };
        Ok(PositionsView {
            history: self.history.load(Relaxed),
            groups: shard.into_iter().chain([meta]).collect(),
        })
    }

    fn log(&self, _: &str, _: u16, _: u64, from: u64) -> Result<LogRead, BackupError> {
        self.read_from.store(from, Relaxed);
        let mut bytes = Vec::new();
        for number in from..self.given.load(Relaxed) {
            let entry = LogEntry {
                index: Index(number + 1),
                term: Term(self.term()),
                kind: EntryKind::Empty,
                data: Bytes::new(),
            };
            put_entry(number, GroupId(0), &entry, &mut bytes);
        }
        if bytes.is_empty() {
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(LogRead::Entries(vec![bytes.into()]))
    }

    fn snapshot(&self, _: &str, group: u32, _: u64) -> Result<Box<dyn Read + Send>, BackupError> {
        self.asked_ms.store(self.clock_ms.load(Relaxed), Relaxed);
        let index = self.applied.load(Relaxed) * u64::from(group == 0);
        let meta = SnapshotMeta {
            group: ringfort_cluster::GroupNumber(0),
            index: Index(index),
            term: Term(1),
            membership: Membership::default(),
            semantics: 1,
            extra: Vec::new(),
        };
        let dir = tempfile::tempdir().unwrap();
        let disk = std::sync::Arc::new(RealDisk);
        let writer = SnapshotWriter::begin(disk, dir.path(), meta).unwrap();
        let bytes = std::fs::read(writer.finish(0).unwrap().path).unwrap();
        self.snapshots.fetch_add(1, Relaxed);
        Ok(Box::new(Cursor::new(bytes)))
    }
}

fn follow(every: Duration) -> BackupOptions {
    let keep = Duration::from_secs(3600);
    BackupOptions {
        follow: Some(Follow { every, keep }),
        ..BackupOptions::default()
    }
}

/// The question was asked, then the snapshots were begun, and then came what the question had to wait for: the backup was dated by it, and had writes in it that
/// were made after its moment.
#[test]
fn a_backup_is_dated_by_a_question_that_was_asked_after_its_snapshots_were_begun() {
    let dir = tempfile::tempdir().unwrap();
    let store = DirectoryStore::new(dir.path().into());
    let (node, stop) = (FakeNode::default(), AtomicBool::new(false));
    let every = ROUND_EVERY + POLL_INTERVAL * 3;
    let mut timestamps = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Relaxed) {
                // Behind the snapshots of the second backup, and not at once.
                if node.snapshots.load(Relaxed) >= 4 {
                    std::thread::sleep(POLL_INTERVAL * 2);
                    node.is_slow.store(false, Relaxed);
                    node.given.store(node.applied.load(Relaxed), Relaxed);
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let done = back_up(&node, &store, &follow(every), &stop, &mut |event| {
            if let BackupEvent::Done(report) = event {
                node.is_slow.store(true, Relaxed);
                timestamps.push((report.moment_ms, node.asked_ms.load(Relaxed)));
                stop.store(timestamps.len() == 2, Relaxed);
            }
        });
        done.unwrap();
    });
    let (moment_ms, asked_ms) = timestamps[1];
    assert!(moment_ms > asked_ms, "{timestamps:?}");
}

#[test]
fn whoever_comes_next_goes_on_where_the_last_one_has_stopped_unless_something_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let store = DirectoryStore::new(dir.path().into());
    let node = FakeNode::default();
    let run = |rounds: usize| {
        let stop = AtomicBool::new(false);
        let mut reached = 0;
        back_up(
            &node,
            &store,
            &follow(Duration::from_secs(3600)),
            &stop,
            &mut |event| {
                reached += usize::from(matches!(event, BackupEvent::Reached(_)));
                stop.store(reached >= rounds, Relaxed);
            },
        )
    };
    let apply = |count: u64| {
        node.applied.fetch_add(count, Relaxed);
        node.given.fetch_add(count, Relaxed);
    };
    apply(3);
    run(2).unwrap();
    apply(2);
    run(2).unwrap();
    assert_eq!(
        (node.snapshots.load(Relaxed), node.read_from.load(Relaxed)),
        (2, 5)
    );
    assert_eq!(LogSpan::starts(&store).unwrap().len(), 1);
    // Nobody has the next entries any more.
    node.applied.fetch_add(4, Relaxed);
    let error = run(1).unwrap_err().to_string();
    assert!(error.contains("timed out waiting for the log"), "{error}");
    node.given.store(node.applied.load(Relaxed), Relaxed);
    run(1).unwrap();
    assert_eq!(node.snapshots.load(Relaxed), 4);
    assert_eq!(LogSpan::starts(&store).unwrap().len(), 2);
    // The group has restarted empty, and its new log is longer than the old one was.
    node.has_restarted.store(true, Relaxed);
    apply(1);
    let error = run(1).unwrap_err().to_string();
    assert!(error.contains("restarted empty"), "{error}");
    run(1).unwrap();
    assert_eq!(node.snapshots.load(Relaxed), 6);
    // Once more, and now it is shorter.
    node.applied.store(2, Relaxed);
    node.given.store(2, Relaxed);
    run(1).unwrap();
    assert_eq!(node.snapshots.load(Relaxed), 8);
}

#[test]
fn a_copy_that_no_leader_confirms_is_taken_only_on_request_and_is_marked() {
    let dir = tempfile::tempdir().unwrap();
    let store = DirectoryStore::new(dir.path().into());
    let (node, stop) = (FakeNode::default(), AtomicBool::new(false));
    let is_stale = |allows_stale| {
        let options = BackupOptions {
            allows_stale,
            ..BackupOptions::default()
        };
        back_up(&node, &store, &options, &stop, &mut |_| ())?;
        let newest = Manifest::timestamps(&store)?.pop().unwrap();
        Ok::<_, BackupError>(Manifest::read(&store, newest)?.view().stale)
    };
    assert!(!is_stale(true).unwrap());
    node.is_leaderless.store(true, Relaxed);
    assert!(matches!(is_stale(false), Err(BackupError::Unconfirmed(_))));
    assert!(is_stale(true).unwrap());
}

/// Follows a node that has applied three entries, and calls `change` with each event.
fn follow_while(
    mut change: impl FnMut(&FakeNode, &BackupEvent) -> bool,
) -> Result<(), BackupError> {
    let dir = tempfile::tempdir().unwrap();
    let store = DirectoryStore::new(dir.path().into());
    let (node, stop) = (FakeNode::default(), AtomicBool::new(false));
    node.applied.store(3, Relaxed);
    node.given.store(3, Relaxed);
    let options = follow(Duration::from_secs(3600));
    back_up(&node, &store, &options, &stop, &mut |event| {
        stop.store(!change(&node, event), Relaxed)
    })
}

#[test]
fn a_continuous_backup_claims_no_progress_while_a_group_has_no_leader() {
    let mut events = Vec::new();
    let done = follow_while(|node, event| {
        let is_warning = matches!(event, BackupEvent::Warning(_));
        node.is_leaderless.store(!is_warning, Relaxed);
        events.push(is_warning);
        events.len() < 4
    });
    done.unwrap();
    assert_eq!(
        events,
        [false, false, true, false],
        "done, reached, warning, reached"
    );
}

/// After a forced recovery, new entries with old indexes were taken for repetitions.
#[test]
fn a_continuous_backup_ends_when_the_log_is_replaced() {
    for is_recorded in [true, false] {
        let mut rounds = 0;
        let done = follow_while(|node, _| {
            let changed = if is_recorded {
                &node.history
            } else {
                &node.elections
            };
            changed.store(1, Relaxed);
            rounds += 1;
            rounds < 4
        });
        assert!(
            matches!(done, Err(BackupError::Nodes(_))) && rounds == 2,
            "{done:?}"
        );
    }
}

/// A store whose bulk deletes hang, or whose listings hide the manifests.
struct FaultyStore {
    store: DirectoryStore,
    hides_manifests: bool,
    /// Deletes below this directory wait until it is none.
    blocked: Mutex<Option<&'static str>>,
    is_waiting: AtomicBool,
}

impl FaultyStore {
    fn new(dir: &tempfile::TempDir, blocked: Option<&'static str>) -> Self {
        Self {
            store: DirectoryStore::new(dir.path().into()),
            hides_manifests: false,
            blocked: Mutex::new(blocked),
            is_waiting: AtomicBool::new(false),
        }
    }
}

impl BackupStore for FaultyStore {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.store.read(name)
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        self.store.has(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.store.write(name, bytes)
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        match self.hides_manifests && directory == "backups" {
            true => Ok(Vec::new()),
            false => self.store.list(directory),
        }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.store.remove(name)
    }

    fn remove_many(&self, names: &[String]) -> io::Result<()> {
        while lock(&self.blocked).is_some_and(|it| names[0].starts_with(it)) {
            self.is_waiting.store(true, Relaxed);
            std::thread::sleep(Duration::from_millis(5));
        }
        self.store.remove_many(names)
    }

    fn settle(&self) -> io::Result<()> {
        Ok(())
    }

    fn place(&self, name: &str) -> String {
        name.into()
    }
}

#[test]
fn a_backup_that_a_restore_could_not_find_fails() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = FaultyStore::new(&dir, None);
    store.hides_manifests = true;
    let (node, stop) = (FakeNode::default(), AtomicBool::new(false));
    let done = back_up(
        &node,
        &store,
        &BackupOptions::default(),
        &stop,
        &mut |event| panic!("{event:?}"),
    );
    let error = done.unwrap_err().to_string();
    assert!(error.contains("not in the listing"), "{error}");
}

/// Deleting 1,200 files one by one once left 36 s that could not be restored.
#[test]
fn while_pruning_hangs_the_log_goes_on_and_the_next_backup_waits() {
    let dir = tempfile::tempdir().unwrap();
    let store = FaultyStore::new(&dir, Some("backups/"));
    let (node, stop) = (FakeNode::default(), AtomicBool::new(false));
    let follow = Follow {
        every: ROUND_EVERY,
        keep: Duration::ZERO,
    };
    let options = BackupOptions {
        follow: Some(follow),
        ..BackupOptions::default()
    };
    let (mut rounds, mut began_during_pruning) = (0, false);
    let done = back_up(&node, &store, &options, &stop, &mut |event| {
        let is_pruning = store.is_waiting.load(Relaxed) && lock(&store.blocked).is_some();
        rounds += usize::from(is_pruning);
        // The backup that starts the pruning may be reported after that has begun.
        began_during_pruning |= is_pruning && rounds > 1 && matches!(event, BackupEvent::Done(_));
        if rounds == 5 {
            *lock(&store.blocked) = None;
            stop.fetch_or(
                !is_pruning && matches!(event, BackupEvent::Done(_)),
                Relaxed,
            );
        }
    });
    done.unwrap();
    assert!(!began_during_pruning);
    assert_eq!(LogSpan::starts(&store).unwrap().len(), 1);
}
