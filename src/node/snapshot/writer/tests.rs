//! When snapshots are written, and when their disk reserve is updated.

use super::*;

use crate::snapshot::unread::UNREAD_CYCLES_MAX;
use crate::testing::{Alone, FakeClient};
use crate::Worker;

const MIB: u64 = 1 << 20;

/// Regression: the reserve was updated after every 25 SETs of 10 KB however empty the disk was,
/// which took 5 % of their time.
#[test]
fn the_reserve_is_rarely_updated_while_the_disk_has_space() {
    let next = |left| reserve_update_bytes(left, 64 * MIB);
    assert_eq!([next(0), next(MIB)], [RESERVE_UPDATE_BYTES_MIN; 2]);
    assert_eq!(next(1024 * MIB), 4 * MIB);
    assert_eq!(next(u64::MAX), 8 * MIB);
}

/// Regression: under a flood of large values the log reached 8 GB for 1 GB of data, because
/// snapshots got too little time between turns.
#[test]
fn writers_that_outrun_the_snapshots_make_them_in_their_own_turns() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "everysec");
    let worker = &mut alone.worker;
    let mut client = FakeClient::of(worker);
    client.send(worker, &["CONFIG", "SET", "wal-max-bytes", "1mb"]);
    worker.flush();
    assert_eq!(client.heard(worker), "+OK ");
    let value = "x".repeat(64 << 10);
    let mut write = |worker: &mut Worker| {
        client.send(worker, &["SET", "a", &value]);
        worker.flush();
        assert_eq!(client.heard(worker), "+OK ");
    };
    while worker
        .snapshots
        .log_bytes(worker.cx.log.wal.as_ref().unwrap())
        <= OVERLONG_LOG_FACTOR * MIB
    {
        write(worker);
    }
    let taken = |worker: &Worker| worker.cx.io.stats.snapshots_taken.get();
    assert_eq!(taken(worker), 0, "no slices run between turns here");
    let deadline = Instant::now() + Duration::from_secs(60);
    while taken(worker) == 0 {
        assert!(Instant::now() < deadline, "no snapshot was made");
        write(worker);
    }
    alone.stop();
}

/// Regression: a replica that left before its full sync was read left a copy of the whole cache in memory.
#[test]
fn a_diskless_node_frees_a_snapshot_that_its_reader_has_abandoned() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    alone.write(0, 0..100, "value");
    alone.worker.flush();
    let Worker { snapshots, cx, .. } = &mut alone.worker;
    snapshots.queue_unless_failing(cx, 0);
    while snapshots.step(cx) {}
    let (files, group) = (snapshots.files(cx), cx.groups[0].id);
    let mut open_after = |cycles: u32| {
        (0..cycles).for_each(|_| snapshots.cycle(cx));
        files.newest_from(group, Index::ZERO).unwrap()
    };
    assert!(open_after(UNREAD_CYCLES_MAX - 1).is_some());
    let open = open_after(UNREAD_CYCLES_MAX).expect("opening it has prolonged its life");
    assert!(open_after(UNREAD_CYCLES_MAX + 1).is_none());
    let read = open.read(0, open.bytes() as usize).unwrap();
    assert_eq!(read.len() as u64, open.bytes(), "a slow reader keeps it");
    alone.stop();
}
