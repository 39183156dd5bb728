//! Writes snapshots of a worker's groups and frees the log that they cover.
//!
//! One group is copied at a time, in slices between turns, and the disk thread writes the file. A
//! diskless node builds a snapshot in memory, and only when another node needs it.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::mpsc::{sync_channel, Receiver};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfort_cluster::replica::SnapshotPlace;
use ringfort_cluster::{GroupMap, GroupNumber, Index};
use ringfort_durability::snapshot::SnapshotError;
use ringfort_durability::wal::{OldSegments, Wal};
use ringfort_durability::{BackgroundSnapshot, DiskWorker, MemoryDisk, SharedDisk, SnapshotInfo};
use ringfort_store::rdb::{put_record, KeyRecords};
use ringfort_store::{client_key, AccessHistory, CapturedLargeValue, Copied, Timestamp};

use super::catch_up::WantedSnapshot;
use super::digests::Digests;
use super::unread::UnreadSnapshots;
use crate::context::Context;
use crate::group::GroupReplica;
use crate::membership::group_numbers::group_of_file;
use crate::os::process::system_memory_bytes;
use crate::os::scaled;
use crate::recovery::{describe, snapshot_reserve, NodeStorage, SnapshotSize};
use crate::state::NodeState;

/// Bytes copied between two clock readings; also the size of a chunk for the disk thread.
const COPY_BYTES: usize = 64 << 10;
/// The pause after a failed snapshot (typically a full disk).
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Log bytes between two updates of the disk reserve when the disk is nearly full.
const RESERVE_UPDATE_BYTES_MIN: u64 = 256 << 10;
/// After a turn has waited for log space in vain, no turn waits for this long: it delays reads too.
const SPACE_WAIT_BACKOFF: Duration = Duration::from_secs(10);
/// Spare log segments that go unused for this many cycles (30 s) are cheap enough to recreate.
const SPARE_SEGMENT_CYCLES: u32 = 300;
/// A log this many times its limit grows faster than snapshots between turns can free it.
const OVERLONG_LOG_FACTOR: u64 = 2;
/// On a diskless node, snapshots in transit may take one part in this many of system memory.
const MEMORY_PART: u64 = 4;

/// The snapshots and digests of one worker.
pub struct WorkerSnapshots {
    pub(super) disk: SharedDisk,
    pub(super) dir: PathBuf,
    pub(crate) disk_worker: DiskWorker,
    /// Snapshots are kept on disk for a restart, and are not only for other nodes.
    pub(super) is_durable: bool,
    /// Empty unless the node is diskless.
    pub(super) unread: UnreadSnapshots,
    /// Transfers to followers that the server has not started yet.
    pub(super) transfers: Vec<WantedSnapshot>,
    /// A group supports one capture at a time, so its snapshot and its digest exclude each other.
    pub digests: Digests,
    /// The logs of earlier runs.
    old: Option<Arc<OldSegments>>,
    running: Option<Running>,
    queue: VecDeque<usize>,
    /// Set after a failure, until the next attempt.
    retry_at: Option<Instant>,
    /// The reserve is updated when the log passes this many appended bytes or leaves this segment.
    reserve_valid_until: (u64, u64),
    /// By place, as of each group's last visit: its bytes in memory, and its last snapshot.
    sizes: Vec<(u64, SnapshotSize)>,
    /// The requests of backups that have been looked at.
    requests_seen: u64,
    /// The log needs all the remaining disk space.
    is_short_of_space: bool,
    /// See [`OVERLONG_LOG_FACTOR`].
    is_log_overlong: bool,
    /// No turn waits for log space before this time.
    no_wait_until: Option<Instant>,
}

/// The snapshot that is being written.
struct Running {
    place: usize,
    covers: SnapshotPlace,
    /// The group's size when the snapshot began.
    memory_bytes: u64,
    keys: u64,
    /// Copied, but not yet accepted by the disk thread.
    waiting: Copied,
    phase: Phase,
}

enum Phase {
    Copying(BackgroundSnapshot),
    Finishing(Receiver<Result<SnapshotInfo, SnapshotError>>),
}

impl WorkerSnapshots {
    /// For one of the `workers` of a node. `storage` is `None` on a diskless node.
    pub fn on(storage: Option<&NodeStorage>, workers: u16) -> Self {
        let (disk, dir, disk_worker): (SharedDisk, _, _) = match storage {
            Some(it) => (it.disk.clone(), it.dir.join("snapshots"), it.worker.clone()),
            None => {
                let bytes_max = system_memory_bytes() / (MEMORY_PART * u64::from(workers.max(1)));
                let disk = Arc::new(MemoryDisk::new(bytes_max));
                (disk, PathBuf::new(), DiskWorker::inline())
            }
        };
        Self {
            disk,
            dir,
            disk_worker,
            is_durable: storage.is_some(),
            unread: UnreadSnapshots::default(),
            transfers: Vec::new(),
            digests: Digests::default(),
            old: storage.map(|it| it.recovered.old_segments()),
            running: None,
            queue: VecDeque::new(),
            retry_at: None,
            sizes: Vec::new(),
            requests_seen: 0,
            reserve_valid_until: (0, 0),
            is_short_of_space: false,
            is_log_overlong: false,
            no_wait_until: None,
        }
    }

    /// Whether every turn must also run a snapshot slice, which throttles the writers.
    #[inline]
    pub(crate) fn is_urgent(&self) -> bool {
        self.is_short_of_space || self.is_log_overlong
    }

    /// The number of snapshots that are queued or being written.
    pub fn pending(&self) -> usize {
        self.queue.len() + usize::from(self.running.is_some())
    }

    pub(crate) fn is_running_at(&self, place: usize) -> bool {
        self.running.as_ref().is_some_and(|it| it.place == place)
    }

    /// Queues a snapshot of every group (BGSAVE).
    pub fn queue_all(&mut self, cx: &Context) {
        if cx.log.wal.is_some() {
            (0..cx.groups.len()).for_each(|place| self.queue(cx, place));
        }
    }

    /// Queues a snapshot for a follower or a backup, unless one has just failed.
    pub fn queue_unless_failing(&mut self, cx: &Context, place: usize) {
        if !self.is_backing_off() {
            self.queue(cx, place);
        }
    }

    /// Has the disk thread sync the log. Returns false if it is too busy.
    pub(crate) fn sync_log_soon(&self, cx: &Context) -> bool {
        let unsynced = (cx.log.wal.as_ref()).filter(|wal| wal.synced() < wal.written());
        unsynced.map(Wal::syncer).is_none_or(|syncer| {
            // A failure is kept, and the log's next write reports it.
            let sync = move || drop(syncer.sync());
            self.disk_worker.submit(sync).is_ok()
        })
    }

    /// The slots of the group at `place` are about to change, which ends its capture.
    pub(crate) fn interrupt(&mut self, cx: &mut Context, place: usize) {
        let was_running = self.is_running_at(place);
        self.cancel(place, &cx.shared);
        (self.digests).cancel(place, &mut cx.groups[place], "the group was divided");
        if was_running {
            self.queue(cx, place);
        }
    }

    fn is_backing_off(&self) -> bool {
        self.retry_at.is_some_and(|at| at > Instant::now())
    }

    fn queue(&mut self, cx: &Context, place: usize) {
        let is_held = cx.groups[place].standing.is_held;
        if is_held && !self.is_running_at(place) && !self.queue.contains(&place) {
            self.queue.push_back(place);
            cx.shared.snapshots.running.fetch_add(1, Relaxed);
        }
    }

    /// Once per cycle: queues the snapshots that were requested and, if the log is too long, those
    /// of the groups with its oldest entries.
    pub(crate) fn cycle(&mut self, cx: &mut Context) {
        for group in self.unread.cycle() {
            self.files(cx).clear_unread(group);
        }
        let requests = cx.shared.snapshots.requests.count();
        if std::mem::replace(&mut self.requests_seen, requests) != requests {
            (0..cx.groups.len()).for_each(|place| self.queue_if_requested(cx, place));
        }
        for at in 0..cx.active.places().len() {
            self.queue_if_requested(cx, cx.active.places()[at]);
        }
        self.update_reserve(cx);
        let Some(wal) = &cx.log.wal else { return };
        if self.pending() > 0 || self.is_backing_off() {
            return;
        }
        self.retry_at = None;
        if self.log_bytes(wal) <= self.log_bytes_max(cx) && !self.is_short_of_space {
            return;
        }
        let oldest = wal.oldest_holders(&|it| covered(&cx.shared, &cx.reader.map, it));
        for place in (oldest.into_iter()).filter_map(|it| cx.place_here(cx.group_of_file(it))) {
            self.queue(cx, place);
        }
        self.release_log(cx);
    }

    /// A backup or a follower may need a newer snapshot, or the log in memory may be too long.
    fn queue_if_requested(&mut self, cx: &mut Context, place: usize) {
        let group = &mut cx.groups[place];
        let is_held = group.standing.is_held;
        let is_for_backup = cx
            .shared
            .snapshots
            .requests
            .take(group.stored.file_id, is_held);
        if !is_held {
            return;
        }
        let is_needed = is_for_backup || group.recovered_from().is_some();
        if is_needed || self.is_durable && group.replica.wants_snapshot() {
            self.queue_unless_failing(cx, place);
        } else if group.replica.wants_snapshot() {
            // A snapshot in memory is costly: truncate the log now, and build one only to send it.
            let covers = applied_place(group);
            group.replica.snapshot_is_durable(covers);
        }
    }

    /// Whether the log has grown enough for another [`WorkerSnapshots::update_reserve`].
    #[inline]
    pub(crate) fn is_reserve_stale(&self, cx: &Context) -> bool {
        let (appended, sequence) = self.reserve_valid_until;
        cx.log.wal.as_ref().is_some_and(|wal| {
            cx.io.stats.log_appended_bytes.get() > appended || wal.sequence() != sequence
        })
    }

    /// Updates the disk space that the log must leave for snapshots, and how urgent they are.
    pub(crate) fn update_reserve(&mut self, cx: &Context) {
        let Some(wal) = &cx.log.wal else { return };
        self.sizes.resize(cx.groups.len(), Default::default());
        for &place in cx.active.places() {
            let group = &cx.groups[place];
            let last = cx.shared.snapshots.size(group.id);
            self.sizes[place] = (group.databases.bytes() as u64, last);
        }
        let (stats, workers) = (&cx.io.stats, &cx.shared.stats);
        (stats.snapshot_need_bytes).set(snapshot_reserve(self.sizes.iter().copied()));
        (wal.headroom()).set(workers.sum(|worker| &worker.snapshot_need_bytes));
        let other_logs = workers.sum(|worker| &worker.log_bytes) - stats.log_bytes.get();
        // The logs may use half of the space available to them; the other half is for the writes
        // that arrive while the snapshots are written.
        let all_logs = wal.bytes() + other_logs + self.old_log(cx.number).0;
        let spare = wal.room().checked_sub(all_logs);
        // While writes are refused, snapshot whatever has changed: after FLUSHALL that frees space.
        self.is_short_of_space = spare.is_none() || cx.log.write_error.is_some();
        let log_bytes_max = self.log_bytes_max(cx);
        self.is_log_overlong = self.log_bytes(wal) > OVERLONG_LOG_FACTOR * log_bytes_max;
        let interval = reserve_update_bytes(spare.unwrap_or(0), log_bytes_max);
        self.reserve_valid_until = (stats.log_appended_bytes.get() + interval, wal.sequence());
    }

    /// Bytes and segments of the logs of earlier runs, which worker 0 counts as its own.
    pub(crate) fn old_log(&self, worker: u16) -> (u64, u64) {
        let old = self.old.as_ref().filter(|_| worker == 0);
        old.map_or((0, 0), |old| (old.bytes(), old.segments()))
    }

    /// The log size that triggers snapshots. It is at least the size of the data, so that snapshots
    /// never write more than the log does.
    fn log_bytes_max(&self, cx: &Context) -> u64 {
        let data: u64 = self.sizes.iter().map(|(bytes, _)| bytes).sum();
        (scaled(cx.live.wal_max_bytes) / u64::from(cx.reader.workers)).max(data)
    }

    fn log_bytes(&self, wal: &Wal) -> u64 {
        wal.bytes() + self.old.as_ref().map_or(0, |old| old.bytes())
    }

    /// Once per cycle: deletes spare log segments that went unused, or whose space is needed.
    pub(crate) fn remove_spare_segments(&self, cx: &Context) {
        let is_due = cx.clock.cycles.is_multiple_of(SPARE_SEGMENT_CYCLES) || self.is_short_of_space;
        if let Some(wal) = cx.log.wal.as_ref().filter(|_| is_due) {
            wal.remove_unneeded();
        }
    }

    /// Frees the log segments that durable snapshots cover.
    pub(crate) fn release_log(&self, cx: &mut Context) {
        let covered = |number: GroupNumber| match planted!(LogFreedTooEarly) {
            true => Index(u64::MAX),
            false => covered(&cx.shared, &cx.reader.map, number),
        };
        if let Some(old) = &self.old {
            old.release(&covered);
        }
        if let Some(wal) = &mut cx.log.wal {
            wal.release(&covered);
        }
    }

    /// Whether the next snapshot cannot wait, but its group is paused for a large write.
    pub(crate) fn is_blocked(&self, groups: &[GroupReplica]) -> bool {
        let next = self.queue.front().filter(|_| self.running.is_none());
        self.is_short_of_space && next.is_some_and(|&place| groups[place].is_paused())
    }

    /// Runs one slice. Returns whether another should follow soon.
    pub(crate) fn step(&mut self, cx: &mut Context) -> bool {
        let until = Instant::now() + Duration::from_micros(cx.live.snapshot_slice_us);
        let Some(running) = self.running.take().or_else(|| self.start_next(cx)) else {
            return false;
        };
        match &running.phase {
            Phase::Copying(_) => self.running = Some(running.copy(&mut cx.groups, until)),
            Phase::Finishing(done) => match done.try_recv() {
                Ok(result) => self.complete(cx, running, result),
                Err(_) => self.running = Some(running),
            },
        }
        self.pending() > 0
    }

    fn start_next(&mut self, cx: &mut Context) -> Option<Running> {
        let is_free = |place: &usize| !cx.must_keep_files(*place) || planted!(ParentSavedFirst);
        let place = self.queue.remove(self.queue.iter().position(is_free)?)?;
        let group = &mut cx.groups[place];
        if self.is_short_of_space {
            (self.digests).cancel(
                place,
                group,
                "the disk is full, so a snapshot took priority",
            );
        }
        if self.digests.is_open_at(place)
            || group.is_paused() && !self.may_end_within_entry(cx, place)
        {
            self.queue.push_back(place);
            return None;
        }
        let group = &mut cx.groups[place];
        if !group.standing.is_held {
            // The replica was dropped while it was queued.
            cx.shared.snapshots.running.fetch_sub(1, AcqRel);
            return None;
        }
        let (meta, memory_bytes) = (describe(group), group.databases.bytes() as u64);
        group.databases.begin_capture(put_record);
        let (disk_worker, disk) = (self.disk_worker.clone(), self.disk.clone());
        Some(Running {
            place,
            covers: applied_place(group),
            memory_bytes,
            keys: 0,
            waiting: Copied::default(),
            phase: Phase::Copying(BackgroundSnapshot::begin(
                disk_worker,
                disk,
                &self.dir,
                meta,
            )),
        })
    }

    /// Whether a paused group is copied as it is, because its verdict may wait for a follower that waits for this snapshot.
    fn may_end_within_entry(&self, cx: &Context, place: usize) -> bool {
        let group = &cx.groups[place];
        let is_needed = group.applied_part().is_some() && group.replica.owes_any_snapshot();
        // The disk thread syncs the entry first, so that a power cut cannot leave only its part.
        is_needed && self.sync_log_soon(cx)
    }

    fn complete(
        &mut self,
        cx: &mut Context,
        running: Running,
        result: Result<SnapshotInfo, SnapshotError>,
    ) {
        cx.shared.snapshots.running.fetch_sub(1, AcqRel);
        let wall = cx.wall();
        cx.active.wake(running.place);
        let local = &mut cx.groups[running.place];
        match result {
            Ok(_) if !self.is_durable => {
                self.unread.add(local.id);
                cx.io.stats.snapshots_taken.add(1);
            }
            Ok(info) => {
                local.stored.snapshot_index = running.covers.index;
                local.note_saved();
                cx.shared.joins.publish(local, cx.clock.now);
                cx.shared
                    .snapshots
                    .set_covered(local.id, local.stored.snapshot_index);
                // From now on, followers that lag behind this index get the snapshot.
                local.replica.snapshot_is_durable(running.covers);
                cx.io.stats.snapshots_taken.add(1);
                let size = SnapshotSize {
                    bytes: info.bytes,
                    memory_bytes: running.memory_bytes,
                };
                cx.shared
                    .snapshots
                    .written(local.id, size, wall, &cx.shared.stats);
                self.release_log(cx);
            }
            Err(error) => {
                let group = local.replica.group().name();
                tracing::error!(%group, %error, "snapshot failed; the log grows until one succeeds");
                cx.io.stats.snapshots_failed.add(1);
                cx.shared.snapshots.failed(error.to_string());
                (cx.shared.snapshots.running).fetch_sub(self.queue.len(), AcqRel);
                self.queue.clear();
                self.retry_at = Some(Instant::now() + RETRY_AFTER);
            }
        }
    }

    /// Abandons the running snapshot of a group whose data is about to be replaced.
    pub(crate) fn cancel(&mut self, place: usize, shared: &NodeState) {
        if self.running.take_if(|it| it.place == place).is_some() {
            shared.snapshots.running.fetch_sub(1, AcqRel);
        }
    }

    /// Whether the last snapshot has failed and no other has been attempted since.
    pub(crate) fn is_failing(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Whether a turn may wait for snapshots to free log space.
    pub(crate) fn may_wait_for_space(&self) -> bool {
        self.no_wait_until.is_none_or(|at| at <= Instant::now())
    }

    pub(crate) fn note_failed_wait(&mut self) {
        self.no_wait_until = Some(Instant::now() + SPACE_WAIT_BACKOFF);
    }
}

impl Running {
    /// Copies data to the disk thread until the slice ends or that thread's queue is full.
    fn copy(mut self, groups: &mut [GroupReplica], until: Instant) -> Self {
        let (Phase::Copying(writer), waiting) = (&self.phase, &mut self.waiting) else {
            return self;
        };
        loop {
            while let Some(piece) = waiting.pieces.pop_front() {
                if let Err(piece) = writer.append(piece) {
                    waiting.pieces.push_front(piece);
                    return self;
                }
            }
            while let Some(record) = waiting.large.pop() {
                if let Err(record) = writer.append_made(record, CapturedLargeValue::write) {
                    waiting.large.push(record);
                    return self;
                }
            }
            if Instant::now() >= until {
                return self;
            }
            let is_complete =
                (groups[self.place].databases).capture_step(scaled(COPY_BYTES), waiting);
            self.keys += std::mem::take(&mut waiting.keys);
            if is_complete && waiting.is_empty() {
                return self.finish();
            }
        }
    }

    fn finish(self) -> Self {
        let Phase::Copying(writer) = self.phase else {
            return self;
        };
        let (sender, done) = sync_channel(1);
        let phase = match writer.finish(self.keys, move |result| drop(sender.send(result))) {
            Ok(()) => Phase::Finishing(done),
            // The disk thread's queue is full: the next slice retries, with nothing left to copy.
            Err(writer) => Phase::Copying(writer),
        };
        Self { phase, ..self }
    }
}

/// Log bytes until the next update of the reserve, which visits every active group and so costs as much
/// as hundreds of writes.
fn reserve_update_bytes(spare_bytes: u64, log_bytes_max: u64) -> u64 {
    let bytes = (spare_bytes / 256).min(log_bytes_max / 8);
    bytes.max(RESERVE_UPDATE_BYTES_MIN)
}

fn applied_place(group: &GroupReplica) -> SnapshotPlace {
    let (index, term) = group.applied();
    SnapshotPlace {
        index,
        term,
        membership: group.membership.clone(),
    }
}

/// Serializes a group's data and loads it again (DEBUG RELOAD). No capture may be running.
pub(crate) fn reload(group: &mut GroupReplica) {
    let (databases, mut copied) = (&mut group.databases, Copied::default());
    databases.begin_capture(put_record);
    while !databases.capture_step(usize::MAX, &mut copied) {}
    let records = copied.into_records();
    // The keys are overwritten, and the rest stays: a removal would change the history, which all replicas must share.
    for record in KeyRecords::new(&records) {
        let mut record = record.expect("just written");
        if client_key(record.database, &record.key).is_none() {
            continue;
        }
        (record.access).get_or_insert(AccessHistory::new(group.clock.last, 0));
        let keyspace = databases.place_of_record(&mut record);
        (keyspace.expect("just written")).set_recorded(record, Timestamp(0));
    }
    // Nothing has changed, so there are no keyspace events.
    drop(databases.take_key_events(None));
}

/// The index up to which the log of a group is no longer needed.
fn covered(shared: &NodeState, map: &GroupMap, number: GroupNumber) -> Index {
    let group = group_of_file(number, map.founding());
    match map.is_forgotten(group) && shared.cluster_state().replica(group).is_none() {
        true => Index(u64::MAX),
        false => shared.snapshots.covered(group),
    }
}

#[cfg(test)]
mod tests;
