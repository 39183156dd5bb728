//! Segments come and go, and nothing goes with them that is still needed.

use super::*;

#[test]
fn freed_segments_are_recycled_and_their_old_records_stay_dead() {
    let (disk, shared, mut wal) = fresh();
    let mut index = fill_to(&mut wal, 1, 1, 12);
    wal.sync().unwrap();
    assert_eq!(wal.release(&all), 11);
    wal.remove_unneeded();
    wal.remove_unneeded();
    let names = shared.list(dir()).unwrap();
    assert_eq!(
        names.iter().filter(|name| name.ends_with(".spare")).count(),
        8,
        "{names:?}"
    );
    // Besides the file in use and the next one.
    assert_eq!(names.len(), 10, "the others are gone: {names:?}");
    index = fill_to(&mut wal, 1, index + 1, 14);
    disk.process_crash();
    let (_, seen) = read(&shared, dir());
    assert_eq!(seen.last().map(|e| e.2), Some(index));
    assert!(seen.windows(2).all(|pair| pair[0].2 + 1 == pair[1].2));
}

/// Snapshots free a long log all at once, and only eight of its files were kept. For all others a busy log made new ones, whose pages the system had to find
/// and clear: a fifth of what a SET of 10 KB took.
#[test]
fn freed_segments_stay_as_long_as_the_log_needs_them_again() {
    let (_, shared, mut wal) = fresh();
    let spares = || spare_lengths(&shared).len();
    let index = fill_to(&mut wal, 1, 1, 31);
    wal.sync().unwrap();
    assert_eq!(wal.release(&all), 30);
    wal.remove_unneeded();
    assert_eq!(spares(), 30);
    // A shorter flood takes twelve of them, and gives them back.
    fill_to(&mut wal, 1, index + 1, 43);
    wal.sync().unwrap();
    assert_eq!((spares(), wal.release(&all), spares()), (18, 12, 30));
    wal.remove_unneeded();
    assert_eq!(spares(), 12);
    wal.remove_unneeded();
    assert_eq!(spares(), 8);
}

/// A third of a flood went into what segments had grown by. That was cut off when they were freed, and the next flood took new pages for it.
#[test]
fn freed_segments_that_have_grown_keep_their_length_while_many_are_needed() {
    let (shared, _wal) = with_grown_spares(12);
    assert_eq!(spare_lengths(&shared), [1, 1, 1, 1, 1, 1, 1, 1, 3, 3, 3, 3]);
}

/// Those that stayed behind a flood were the last that it had freed, and the longest: up to a gigabyte for each worker, for good.
#[test]
fn no_long_freed_segment_stays_behind_a_flood() {
    let (shared, wal) = with_grown_spares(20);
    wal.remove_unneeded();
    assert_eq!(spare_lengths(&shared).len(), 20, "the flood may go on");
    wal.remove_unneeded();
    assert_eq!(spare_lengths(&shared), [1; 8]);
}

/// A log that has freed so many files, each of which had grown to three segments.
fn with_grown_spares(count: usize) -> (SharedDisk, Wal) {
    let (_, shared, mut wal) = fresh();
    for index in 1..=count as u64 {
        put(&mut wal, 1, 1, index, 3 * SEGMENT_BYTES as usize);
    }
    wal.sync().unwrap();
    assert_eq!(wal.release(&all), count);
    (shared, wal)
}

/// Of the freed files, in segments.
fn spare_lengths(disk: &SharedDisk) -> Vec<u64> {
    let mut names = disk.list(dir()).unwrap();
    names.retain(|name| name.ends_with(".spare"));
    let len = |name: &String| disk.open(&dir().join(name)).unwrap().len().unwrap();
    names.iter().map(|it| len(it) / SEGMENT_BYTES).collect()
}

#[test]
fn freed_segments_go_when_snapshots_need_their_room() {
    let (_, shared, mut wal) = fresh();
    fill_to(&mut wal, 1, 1, 31);
    wal.sync().unwrap();
    assert_eq!(wal.release(&all), 30);
    wal.headroom().set(u64::MAX);
    wal.remove_unneeded();
    let names = shared.list(dir()).unwrap();
    assert!(
        !names.iter().any(|name| name.ends_with(".spare")),
        "{names:?}"
    );
}

/// The renaming of a freed file was not durable when its new header was: after a power cut the file was back under its old
/// name with the header of its next life, and the start took it for damage.
#[test]
fn a_power_cut_while_a_file_is_recycled_does_no_harm() {
    for seed in 0..400 {
        let disk = SimDisk::new(seed);
        let shared: SharedDisk = Arc::new(disk.clone());
        let (recovered, _) = read(&shared, dir());
        let mut wal = open(&shared, &recovered);
        let index = fill_to(&mut wal, 1, 1, 4);
        wal.sync().unwrap();
        disk.stop_at_call(1 + seed % 20);
        wal.release(&all);
        for index in index + 1..index + 20 {
            wal.begin();
            wal.push(GroupNumber(1), Index(0), &entry(1, index, &[0; 2_000]));
            if wal.write().is_err() {
                break;
            }
        }
        disk.power_cut();
        try_read(&shared, dir(), after(LastStop::PowerCut)).unwrap();
    }
}

/// Segments were once freed wherever all their entries were covered. A new leader's entry in a freed one had cut off the
/// tail that an older segment, kept for another group, still held: the tail came back after a restart.
#[test]
fn segments_are_freed_oldest_first_so_that_replaced_entries_stay_dead() {
    let (disk, shared, mut wal) = fresh();
    put(&mut wal, 2, 1, 1, 100);
    put(&mut wal, 1, 1, 1, 100);
    put(&mut wal, 1, 1, 2, 100);
    let filled = fill_to(&mut wal, 3, 1, 2);
    put(&mut wal, 1, 2, 1, 100);
    fill_to(&mut wal, 3, filled + 1, 3);
    wal.sync().unwrap();
    let covered = |group: GroupNumber| Index([0, 1, 0, u64::MAX][group.0 as usize]);
    assert_eq!(wal.release(&covered), 0);
    assert_eq!(
        wal.oldest_holders(&covered),
        [GroupNumber(1), GroupNumber(2)]
    );
    disk.process_crash();
    let (_, seen) = read(&shared, dir());
    let of_group: Vec<(u64, u64)> = seen
        .iter()
        .filter(|e| e.0 == 1)
        .map(|e| (e.1, e.2))
        .collect();
    assert_eq!(
        of_group,
        [(1, 1), (1, 2), (2, 1)],
        "the replacement comes after what it replaces"
    );
}

/// The same over a restart, which may give the group to another worker: its new log must not be freed while an older one
/// still holds the tail that the new log cuts off.
#[test]
fn a_new_log_is_freed_only_after_the_old_ones() {
    let (disk, shared, mut wal) = fresh();
    put(&mut wal, 2, 1, 1, 100);
    put(&mut wal, 1, 1, 1, 100);
    put(&mut wal, 1, 1, 2, 100);
    disk.process_crash();
    let (recovered, _) = read(&shared, dir());
    let mut wal = open(&shared, &recovered);
    put(&mut wal, 1, 2, 1, 100);
    fill_to(&mut wal, 3, 1, 5);
    wal.sync().unwrap();
    let covered = |group: GroupNumber| Index([0, 1, 0, u64::MAX][group.0 as usize]);
    assert_eq!(
        (wal.old_segments().release(&covered), wal.release(&covered)),
        (0, 0)
    );
    assert_eq!(
        wal.oldest_holders(&covered),
        [GroupNumber(1), GroupNumber(2)]
    );
    let covered = |group: GroupNumber| Index([0, 2, 1, u64::MAX][group.0 as usize]);
    assert_eq!(
        (wal.old_segments().release(&covered), wal.release(&covered)),
        (1, 3)
    );
}

/// RedisRaft lost term and vote when it rewrote its log, and committed data with them.
#[test]
fn votes_outlive_the_segments_they_were_written_in() {
    let (disk, shared, mut wal) = fresh();
    wal.begin();
    wal.push_hard_state(GroupNumber(9), state(5, 3));
    wal.write().unwrap();
    fill_to(&mut wal, 1, 1, 4);
    assert_eq!(
        wal.release(&all),
        0,
        "the hard states in the next segment are not synced yet"
    );
    wal.sync().unwrap();
    assert_eq!(wal.release(&all), 3);
    disk.power_cut();
    let (recovered, _) = try_read(&shared, dir(), after(LastStop::PowerCut)).unwrap();
    assert_eq!(recovered.hard_states()[&GroupNumber(9)], state(5, 3));
}

#[test]
fn another_number_of_workers_takes_over_the_old_logs() {
    let disk = SimDisk::new(3);
    let shared: SharedDisk = Arc::new(disk.clone());
    for workers in [2u32, 3, 1] {
        let (recovered, seen) = read(&shared, dir());
        let first = seen.iter().map(|e| e.2).max().unwrap_or(0) + 1;
        let mut wals: Vec<Wal> = (0..workers)
            .map(|worker| {
                Wal::open(shared.clone(), dir(), worker, options(), &recovered, &[]).unwrap()
            })
            .collect();
        for (worker, wal) in wals.iter_mut().enumerate() {
            for group in (0..6).filter(|group| group % workers as usize == worker) {
                put(wal, group as u32, u64::from(workers), first, 50);
            }
            // Not before all groups of all workers are covered: the old logs hold them all.
            assert_eq!(wal.release(&all), 0);
        }
        disk.process_crash();
    }
    let (recovered, seen) = read(&shared, dir());
    for group in 0..6u32 {
        let of_group: Vec<(u64, u64)> = seen
            .iter()
            .filter(|e| e.0 == group)
            .map(|e| (e.1, e.2))
            .collect();
        assert_eq!(of_group, [(2, 1), (3, 2), (1, 3)]);
    }
    let old = recovered.old_segments();
    assert!(old.bytes() > 0);
    let covered = |group: GroupNumber| Index(if group.0 == 5 { 0 } else { 99 });
    assert_eq!(old.oldest_holders(&covered), []);
    assert_eq!(
        old.release(&covered),
        1,
        "only the first log has no entry of shard 5"
    );
    old.release(&all);
    assert!(old.is_empty());
    assert_eq!(shared.list(dir()).unwrap(), Vec::<String>::new());
}

/// A log whose files are made and freed on the threads of `worker`.
fn open_with_worker(worker: DiskWorker, disk: &SharedDisk, dir: &Path) -> Wal {
    let (recovered, _) = read(disk, dir);
    let options = WalOptions {
        disk_worker: worker,
        ..options()
    };
    Wal::open(disk.clone(), dir, 0, options, &recovered, &[]).unwrap()
}

#[test]
fn the_next_segment_is_made_ahead_on_the_background_thread() {
    let dir = tempfile::tempdir().unwrap();
    let disk: SharedDisk = Arc::new(RealDisk);
    let (worker, thread) = DiskWorker::start(None, Box::new(|_| {})).unwrap();
    let mut wal = open_with_worker(worker, &disk, dir.path());
    let mut index = 0;
    while index < 6 {
        index += 1;
        put(&mut wal, 1, 1, index, 2_000);
    }
    while !disk
        .list(dir.path())
        .unwrap()
        .contains(&"wal-0-000002.log".to_owned())
    {
        std::thread::yield_now();
    }
    let second = fill_to(&mut wal, 1, index + 1, 5);
    drop(wal);
    thread.join().unwrap();
    let (_, seen) = read(&disk, dir.path());
    assert_eq!(seen.last().map(|e| e.2), Some(second));
}

/// A log that goes on to its next segment once waited for all that the disk's thread had to do before: half a second, for clients.
#[test]
fn the_next_segment_does_not_wait_behind_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let disk: SharedDisk = Arc::new(RealDisk);
    let (worker, thread) = DiskWorker::start(None, Box::new(|_| {})).unwrap();
    let (go_on, busy) = std::sync::mpsc::channel::<()>();
    let wait = move || assert!(busy.recv().is_err());
    worker.submit(wait).unwrap();
    let mut wal = open_with_worker(worker, &disk, dir.path());
    let (done, is_done) = std::sync::mpsc::channel();
    let writer = std::thread::spawn(move || {
        fill_to(&mut wal, 1, 1, 4);
        done.send(()).unwrap();
    });
    let in_time = is_done.recv_timeout(std::time::Duration::from_secs(20));
    drop(go_on);
    writer.join().unwrap();
    thread.join().unwrap();
    assert!(in_time.is_ok(), "the log waited for the disk's other work");
}

/// A flood of writes stood still for a tenth of a second and more behind each 16 MB: the disk was busy, and did not get the next segment ready in time.
#[test]
fn a_log_goes_on_where_it_stands_until_the_next_segment_is_there() {
    let dir = tempfile::tempdir().unwrap();
    let disk: SharedDisk = Arc::new(RealDisk);
    let (worker, thread) = DiskWorker::start(None, Box::new(|_| {})).unwrap();
    let (go_on, busy) = std::sync::mpsc::channel::<()>();
    worker
        .submit_for_log(move || assert!(busy.recv().is_err()))
        .unwrap();
    let mut wal = open_with_worker(worker, &disk, dir.path());
    let (sender, written) = std::sync::mpsc::channel();
    let writer = std::thread::spawn(move || {
        let flood = 4 * SEGMENT_BYTES / 2_000;
        let last = (1..=flood).map(|index| put(&mut wal, 1, 1, index, 2_000));
        sender
            .send(last.last().map(|place| place.sequence))
            .unwrap();
        (wal, flood)
    });
    let in_time = written.recv_timeout(std::time::Duration::from_secs(20));
    drop(go_on);
    assert_eq!(in_time, Ok(Some(1)), "the log waited for its next segment");
    let (mut wal, flood) = writer.join().unwrap();
    let last = fill_to(&mut wal, 1, flood + 1, 3);
    // What is kept for another use is no longer than others.
    wal.sync().unwrap();
    assert_eq!(wal.release(&all), 2);
    drop(wal);
    thread.join().unwrap();
    let spare = std::fs::metadata(dir.path().join("wal-0-000001.spare"));
    assert_eq!(spare.unwrap().len(), SEGMENT_BYTES);
    assert_eq!(read(&disk, dir.path()).1.last().map(|e| e.2), Some(last));
}
