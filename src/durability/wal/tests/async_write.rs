//! Long records are written by another thread.

use super::*;

const LARGE: usize = 3 << 20;

/// A turn with something long in it.
fn begin_large(wal: &mut Wal, index: u64) -> LargeWalRecord {
    wal.begin();
    wal.push(
        GroupNumber(1),
        Index(0),
        &entry(1, index, &vec![b'x'; LARGE]),
    );
    wal.hand_out().unwrap()
}

#[test]
fn what_is_built_while_a_long_record_is_written_comes_behind_it() {
    let (disk, shared, mut wal) = fresh();
    put(&mut wal, 1, 1, 1, 100);
    let mut large = begin_large(&mut wal, 2);
    assert!(wal.is_record_empty());
    wal.push(GroupNumber(2), Index(0), &entry(1, 1, b"meanwhile"));
    let written = std::thread::spawn(move || {
        large.write(true).unwrap();
        large
    });
    wal.has_written(written.join().unwrap());
    assert_eq!(wal.synced(), wal.written());
    wal.write().unwrap();
    // There is room for more where the log stands, and then it goes on elsewhere.
    let last = fill_to(&mut wal, 1, 3, 3);
    disk.process_crash();
    let (_, seen) = read(&shared, dir());
    let first: Vec<_> = seen[..3].iter().map(|e| (e.0, e.2, e.3.len())).collect();
    assert_eq!(first, [(1, 1, 100), (1, 2, LARGE), (2, 1, 9)]);
    assert_eq!(seen.last().map(|e| e.2), Some(last));
}

/// What lies behind a torn record is taken for damage: nothing may stand there before the record is whole.
#[test]
fn a_log_that_ends_in_a_long_record_ends_before_it() {
    let (disk, shared, mut wal) = fresh();
    put(&mut wal, 1, 1, 1, 100);
    let _never_written = begin_large(&mut wal, 2);
    let refused = wal.reserve(LARGE, Purpose::Grows).unwrap_err();
    assert!(refused.is_full(), "no new segment is begun: {refused}");
    assert_eq!(wal.reserve(100, Purpose::Grows).ok(), Some(()));
    assert_eq!(wal.release(&all), 0);
    disk.process_crash();
    let (recovered, seen) = read(&shared, dir());
    assert_eq!(seen.len(), 1);
    let mut wal = open(&shared, &recovered);
    put(&mut wal, 1, 1, 2, 100);
    disk.process_crash();
    assert_eq!(read(&shared, dir()).1.len(), 2);
}
