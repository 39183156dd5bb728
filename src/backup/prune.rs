//! Removes what only expired points in time need: backups, their pieces, and the log. Runs on its own thread, so the log is shipped meanwhile.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::continuity::BEFORE_BACKUP_MS;
use super::feeds::ClusterClock;
use super::format::Manifest;
use super::lease::{Activity, StoreLease};
use super::log_files::LogFile;
use super::spans::{LogSpan, SpanRecord};
use super::{pieces, BackupError, BackupStore};

/// The pieces of removed backups that are still to be deleted. An interrupted run would otherwise leave them for ever.
const UNFINISHED: &str = "pruning.json";
/// Files per bulk delete. Between two the lease is renewed, and pruning can stop.
const BATCH_FILES: usize = 250;
/// While a backup is running.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// A request to prune.
#[derive(Clone, Copy)]
pub(super) struct PruneOrder {
    /// Every point from this one on stays restorable. The newest backup always stays.
    pub oldest_ms: u64,
    pub clock: ClusterClock,
}

/// Carries out orders until their sender is dropped.
pub(super) fn run(
    store: &dyn BackupStore,
    orders: &Receiver<PruneOrder>,
    is_over: &AtomicBool,
    mut failed: impl FnMut(BackupError),
) {
    let mut postponed = None;
    loop {
        let order = match orders.recv_timeout(RETRY_AFTER) {
            Ok(order) => orders.try_iter().last().or(Some(order)),
            Err(RecvTimeoutError::Timeout) => postponed,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        postponed = order.filter(|order| {
            let is_done = prune(store, *order, is_over).map_err(&mut failed);
            is_done == Ok(false)
        });
    }
}

/// Returns false if it has to be repeated because a backup is running, or was stopped.
pub(super) fn prune(
    store: &dyn BackupStore,
    order: PruneOrder,
    is_over: &AtomicBool,
) -> Result<bool, BackupError> {
    if is_over.load(Relaxed) || Activity::Backup.is_running(store, order.clock.now_ms())? {
        return Ok(false);
    }
    let all = Manifest::timestamps(store)?;
    // The oldest point is restored from the last backup before it.
    let base_ms = all.iter().rfind(|moment_ms| **moment_ms <= order.oldest_ms);
    let Some(&base_ms) = base_ms.or(all.first()) else {
        return Ok(true);
    };
    let has_work = all[0] < base_ms || store.holds(UNFINISHED)?;
    if has_work && !remove_backups(store, base_ms, order.clock, is_over)? {
        return Ok(false);
    }
    // A later backup may have begun earlier, if two ran at the same time.
    let mut began_ms = u64::MAX;
    for moment_ms in all.into_iter().filter(|moment_ms| *moment_ms >= base_ms) {
        began_ms = began_ms.min(Manifest::read(store, moment_ms)?.began_ms);
    }
    let mut names = Vec::new();
    for from_ms in LogSpan::starts(store)? {
        let has_ended = |record: SpanRecord| record.span.until_ms < base_ms;
        if from_ms < base_ms && SpanRecord::read(store, from_ms).is_ok_and(has_ended) {
            names.push(LogSpan::name(from_ms));
        }
    }
    let files = LogFile::all(store)?.into_iter();
    let files = files.filter(|file| file.begun_ms < began_ms.saturating_sub(BEFORE_BACKUP_MS));
    names.extend(files.map(|file| file.name));
    remove(store, &names, is_over, || Ok(()))
}

/// Removes the backups before `base_ms`, and the pieces that only they use.
fn remove_backups(
    store: &dyn BackupStore,
    base_ms: u64,
    clock: ClusterClock,
    is_over: &AtomicBool,
) -> Result<bool, BackupError> {
    let Some(mut lease) = StoreLease::acquire(store, Activity::Prune, clock.now_ms())? else {
        return Ok(false);
    };
    // Listed under the lease: a backup may have finished just before.
    let all = Manifest::timestamps(store)?;
    let (expired, kept) = all.split_at(all.partition_point(|moment_ms| *moment_ms < base_ms));
    let unfinished = store.get(UNFINISHED)?.unwrap_or_default();
    let mut unused: BTreeSet<String> = serde_json::from_slice(&unfinished).unwrap_or_default();
    for moment_ms in expired {
        match Manifest::read(store, *moment_ms) {
            Ok(backup) => unused.extend(backup.pieces().cloned()),
            // Its pieces are unknown, and stay.
            Err(BackupError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        lease.renew(clock.now_ms())?;
    }
    unused.retain(|piece| piece.bytes().all(|byte| byte.is_ascii_hexdigit()));
    for moment_ms in kept {
        for piece in Manifest::read(store, *moment_ms)?.pieces() {
            unused.remove(piece);
        }
        lease.renew(clock.now_ms())?;
    }
    store.put(UNFINISHED, &serde_json::to_vec(&unused).expect("strings"))?;
    let manifests: Vec<String> = expired.iter().map(|it| Manifest::name(*it)).collect();
    let pieces: Vec<String> = unused.iter().map(|piece| pieces::place(piece)).collect();
    // Manifests first: none may outlive its pieces.
    for names in [manifests, pieces] {
        if !remove(store, &names, is_over, || lease.renew(clock.now_ms()))? {
            return Ok(false);
        }
    }
    store.delete(UNFINISHED)?;
    Ok(true)
}

/// Returns false if it was stopped.
fn remove(
    store: &dyn BackupStore,
    names: &[String],
    is_over: &AtomicBool,
    mut before_batch: impl FnMut() -> Result<(), BackupError>,
) -> Result<bool, BackupError> {
    for batch in names.chunks(BATCH_FILES) {
        if is_over.load(Relaxed) {
            return Ok(false);
        }
        before_batch()?;
        store.delete_many(batch)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::{GroupId, Index, Membership, Term};
    use ringfort_durability::snapshot::SnapshotMeta;

    use super::*;
    use crate::format::GroupBackup;
    use crate::DirectoryStore;

    const HOUR_MS: u64 = 3_600_000;

    fn add_backup(store: &dyn BackupStore, hour: u64, names: &[&str]) {
        let meta = SnapshotMeta {
            group: ringfort_cluster::GroupNumber(0),
            index: Index(1),
            term: Term(1),
            membership: Membership::default(),
            semantics: 1,
            extra: Vec::new(),
        };
        let mut group = GroupBackup::new(GroupId(0), true, &meta, 0);
        for name in names {
            store.put(&pieces::place(name), b"").unwrap();
            group.pieces.push(name.to_string());
        }
        let mut backup = Manifest::new("1", (hour * HOUR_MS, hour * HOUR_MS + 9), 1);
        backup.groups.push(group);
        backup.write(store).unwrap();
        // It was open when the backup began, so it has entries that follow the snapshots.
        let file = LogFile::new(hour * HOUR_MS - 1_000, 7);
        store.put(&file.name, b"").unwrap();
    }

    #[test]
    fn pruning_waits_for_a_running_backup_and_keeps_what_any_remaining_one_needs() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(dir.path().into());
        add_backup(&store, 1, &["aa01", "aa02", "aa03"]);
        add_backup(&store, 2, &["aa02", "aa04"]);
        // Left by an interrupted run.
        store.write(&pieces::place("aa05"), b"").unwrap();
        store.write(UNFINISHED, br#"["aa04", "aa05"]"#).unwrap();
        let order = PruneOrder {
            oldest_ms: 2 * HOUR_MS + 10,
            clock: ClusterClock::showing(3 * HOUR_MS),
        };
        let prune = || prune(&store, order, &AtomicBool::new(false)).unwrap();
        let running = StoreLease::acquire(&store, Activity::Backup, 3 * HOUR_MS).unwrap();
        assert!(!prune());
        assert_eq!(store.list("pieces/aa").unwrap().len(), 5);
        add_backup(&store, 3, &["aa03"]);
        drop(running);
        assert!(prune());
        let left = store.list("pieces/aa").unwrap();
        assert_eq!(left, ["aa02.lz4", "aa03.lz4", "aa04.lz4"]);
        assert_eq!(Manifest::timestamps(&store).unwrap().len(), 2);
        assert_eq!(LogFile::all(&store).unwrap().len(), 2);
        assert!(!store.has(UNFINISHED).unwrap());
    }
}
