//! The write-ahead log of one worker: one record per turn for all its groups, in preallocated and recycled segment
//! files. Entries are opaque here, and the caller decides when to sync and when to snapshot.
//!
//! Each turn calls, in order: `reserve` (which detects a full disk before anything is proposed), `begin`, then
//! `reserve_more`, `push` and `push_hard_state` for each group, `write`, and in mode `always`, `sync`. A record is
//! atomic: it is recovered completely or not at all.

mod async_write;
mod chain;
mod changes;
mod error;
mod forget;
mod full_disk;
mod hard_states;
mod headroom;
mod layout;
mod marks;
mod next;
mod old;
mod pieces;
mod reach;
mod record;
mod recover;
mod scan;
mod segment;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::hash_map::RandomState;
use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringfort_cluster::replica::Unwritten;
use ringfort_cluster::{GroupNumber, HardState, Index, LogEntry};

use super::disk::SharedDisk;
use super::worker::DiskWorker;
use async_write::RecordPlace;
use full_disk::freeing_bytes;
use hard_states::HardStates;
use layout::{
    RecordKind, SegmentHeader, END_RECORD_BYTES, RECORD_HEADER_BYTES, SEGMENT_HEADER_BYTES,
};
use next::NextSegment;
use record::RecordBuilder;
use segment::{Closed, SegmentPlan, WalSegment};
use sync::SyncState;

pub use async_write::LargeWalRecord;
pub use error::{Damage, RecoverError, WalError};
pub use headroom::Headroom;
pub use layout::RECORD_BYTES_MAX;
pub use old::OldSegments;
pub use reach::DamagedLog;
pub use record::{
    record_bytes, EntryRun, Items, RecordEntry, RecordItem, ENTRY_HEADER_BYTES, ITEM_HEADER_BYTES,
};
pub use recover::{
    recover, recover_checked, recover_sparing, Loss, RecordView, RecoverOptions, Recovered,
};
pub use sync::WalSyncer;

/// The next segment is requested once the current one is filled to its capacity divided by this. That is early, because
/// creating one is slow on a busy disk.
const AHEAD_BEHIND: u64 = 8;
/// The default size of a segment file.
pub const SEGMENT_BYTES_DEFAULT: u64 = 16 << 20;

/// A record's number. It increases within a worker's log, even across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordNumber(pub u64);

/// The location of a written record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPosition {
    pub number: RecordNumber,
    /// The segment's number in its file name.
    pub sequence: u64,
    /// Byte offset in the segment.
    pub offset: u64,
}

/// The options of a log.
#[derive(Clone)]
pub struct WalOptions {
    pub segment_bytes: u64,
    /// Seeds the segment salts. Must be unknown to clients; the simulator passes its own seed.
    pub salt_seed: u64,
    /// Preallocates the next segment and removes freed ones.
    pub disk_worker: DiskWorker,
    /// The disk space that logs must leave free. Shared by all logs on a disk.
    pub headroom: Arc<Headroom>,
    /// Records are synced periodically rather than one by one. See `DiskFile::expect_small_writes`.
    pub expects_small_writes: bool,
}

/// Determines how a record is treated on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Its entries may make the data grow.
    Grows,
    /// Its entries use no more memory, or free some. It may use the space that every segment reserves for such records.
    Frees,
}

impl WalOptions {
    /// The defaults, with a random salt seed.
    #[must_use]
    pub fn new(disk_worker: DiskWorker) -> Self {
        let salt_seed = RandomState::new().build_hasher().finish();
        Self {
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            salt_seed,
            disk_worker,
            headroom: Arc::default(),
            expects_small_writes: false,
        }
    }
}

/// The log of one worker.
pub struct Wal {
    disk: SharedDisk,
    dir: PathBuf,
    worker: u32,
    generation: u64,
    options: WalOptions,
    current: WalSegment,
    /// Oldest first.
    closed: VecDeque<Closed>,
    next: Arc<NextSegment>,
    old: Arc<OldSegments>,
    sync: Arc<SyncState>,
    last: RecordNumber,
    builder: RecordBuilder,
    /// For records that the WAL itself writes while `builder` holds the caller's.
    own_builder: RecordBuilder,
    hard_states: HardStates,
    /// The segment whose successor has already been requested.
    asked_ahead: u64,
    /// A record that grows the data was refused for lack of space, and not enough has been freed since.
    refusing: bool,
    /// The last record for which a sync was requested so that segments can be freed.
    sync_asked: RecordNumber,
    /// A record is being written by another thread. See `async_write.rs`.
    is_writing_async: bool,
}

impl Wal {
    /// Opens a new generation of the worker's log, after the recovered ones. `hard_states` are those of this worker's
    /// groups. They are durable when this returns, so older generations are needed only for their entries.
    ///
    /// # Errors
    /// If there is no room for a segment, or the disk fails.
    pub fn open(
        disk: SharedDisk,
        dir: &Path,
        worker: u32,
        options: WalOptions,
        recovered: &Recovered,
        hard_states: &[(GroupNumber, HardState)],
    ) -> Result<Self, WalError> {
        let mut table = HardStates::default();
        for (group, state) in hard_states {
            table.set(*group, *state);
        }
        let generation = recovered.generation() + 1;
        let header = SegmentHeader {
            worker,
            generation,
            sequence: recovered.last_sequence(worker) + 1,
            salt: 0,
            capacity: 0,
        };
        let freeing = freeing_bytes(hard_states.len());
        let bytes_needed = first_bytes(hard_states.len(), freeing);
        let plan = SegmentPlan {
            // A node must be able to start on a full disk, so that data can be deleted.
            at_all_costs: true,
            ..plan(&disk, dir, &options, header, bytes_needed)
        };
        let next = Arc::new(NextSegment::default());
        let current = next.take(plan)?;
        let sync = Arc::new(SyncState::start_at(recovered.last_number()));
        sync.add_file(&current.path, &current.file);
        let mut wal = Self {
            disk,
            dir: dir.to_owned(),
            worker,
            generation,
            options,
            current,
            closed: VecDeque::new(),
            next,
            old: recovered.old_segments(),
            sync,
            last: recovered.last_number(),
            builder: RecordBuilder::default(),
            own_builder: RecordBuilder::default(),
            hard_states: table,
            asked_ahead: 0,
            refusing: false,
            sync_asked: RecordNumber(0),
            is_writing_async: false,
        };
        wal.builder.begin();
        wal.write_checkpoint()?;
        wal.sync()?;
        Ok(wal)
    }

    /// Ensures that there is room for a record of up to `bytes` (see `record_bytes`).
    ///
    /// # Errors
    /// `Full`: refuse the writes, keep serving reads, and try again next time. After that error, records that grow the
    /// data are refused until there is room for many of them.
    pub fn reserve(&mut self, bytes: usize, purpose: Purpose) -> Result<(), WalError> {
        if bytes > RECORD_BYTES_MAX {
            return Err(WalError::TooLarge {
                bytes,
                max: RECORD_BYTES_MAX,
            });
        }
        if self.is_writing_async {
            return self.reserve_behind(bytes);
        }
        let begun = self.current.first_record.0 > 0;
        let fits = begun && self.current.has_room(bytes + self.freeing_bytes());
        if fits && !self.refusing {
            return Ok(());
        }
        let (disk, dir) = (&*self.disk, &self.dir);
        let may_go_on = !self.refusing || self.options.headroom.may_resume(disk, dir);
        let made = match may_go_on {
            true if fits => Ok(()),
            true => self.make_room(bytes),
            false => Err(self.full(bytes)),
        };
        match made {
            Ok(()) => self.refusing = false,
            Err(error) if !error.is_full() => return Err(error),
            Err(error) => {
                self.refusing = true;
                self.take_last_room(bytes, purpose, error)?;
            }
        }
        Ok(())
    }

    /// Ensures that there is room for the record that is being built, with one more group's output.
    ///
    /// # Errors
    /// `Full`: that output must not be pushed. The record still fits without it.
    #[inline]
    pub fn reserve_more(&mut self, more: Unwritten) -> Result<(), WalError> {
        let items = more.entries + usize::from(more.has_hard_state);
        let bytes = record_bytes(items, more.entries, more.bytes) - RECORD_HEADER_BYTES;
        match self.is_writing_async {
            true => self.reserve_behind(bytes),
            false => self.reserve(self.builder.len() + bytes, Purpose::Frees),
        }
    }

    /// Starts a record, and discards anything pushed since the last `write`.
    pub fn begin(&mut self) {
        self.builder.begin();
    }

    /// Frees the record buffer, unless a record is being built.
    pub fn release_buffer(&mut self) {
        if self.builder.is_empty() {
            self.builder = RecordBuilder::default();
            self.builder.begin();
        }
    }

    /// Adds an entry. `commit` is the commit index that holds once it is written. Push a group's consecutive entries
    /// together, so that they share a header.
    pub fn push(&mut self, group: GroupNumber, commit: Index, entry: &LogEntry) {
        self.builder.push(group, commit, entry);
    }

    /// Adds a group's term, vote and commit index.
    pub fn push_hard_state(&mut self, group: GroupNumber, state: HardState) {
        self.builder.push_hard_state(group, state);
    }

    /// Whether nothing was pushed since `begin` or the last `write`.
    #[must_use]
    pub fn is_record_empty(&self) -> bool {
        self.builder.is_empty()
    }

    /// Writes the record and starts an empty one. The record survives a process crash at once, but a power cut only
    /// after a sync.
    ///
    /// # Errors
    /// The record is then not part of the log, and stays in the buffer. Another `write` retries it, and `begin` drops
    /// it.
    pub fn write(&mut self) -> Result<RecordPosition, WalError> {
        self.sync.check()?;
        self.reserve(self.builder.len(), Purpose::Frees)?;
        let position = self.append(RecordKind::Data, false)?;
        note_written(&mut self.builder, &mut self.hard_states, &mut self.current);
        self.builder.begin();
        self.look_ahead();
        Ok(position)
    }

    /// Requests the next segment before it is needed.
    #[inline]
    fn look_ahead(&mut self) {
        let is_used = self.current.tail > self.current.capacity / AHEAD_BEHIND;
        if is_used && self.asked_ahead < self.current.sequence {
            self.prepare_next();
        }
    }

    /// `fdatasync`: every written record is durable when this returns. For mode `always`.
    ///
    /// # Errors
    /// Fatal: the caller must stop the process without acknowledging anything more.
    pub fn sync(&mut self) -> Result<RecordNumber, WalError> {
        self.sync.sync()
    }

    /// For syncing from another thread.
    #[must_use]
    pub fn syncer(&self) -> WalSyncer {
        WalSyncer {
            state: self.sync.clone(),
        }
    }

    /// The segments of earlier generations, which all workers share.
    #[must_use]
    pub fn old_segments(&self) -> Arc<OldSegments> {
        self.old.clone()
    }

    /// The last record known to be durable.
    #[must_use]
    pub fn synced(&self) -> RecordNumber {
        self.sync.synced()
    }

    /// The last record written.
    #[must_use]
    pub fn written(&self) -> RecordNumber {
        self.last
    }

    /// The size of the log that has not been freed yet, excluding older generations.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.closed.iter().map(|segment| segment.bytes).sum::<u64>() + self.current.tail
    }

    /// The number of segments in this log, excluding older generations.
    #[must_use]
    pub fn segments(&self) -> u64 {
        self.closed.len() as u64 + 1
    }

    /// Frees the oldest segments as far as `covered` (the index of each group's durable snapshot) allows, and returns
    /// how many. Segments are always freed oldest first (see `OldSegments::release`), so all older generations must be
    /// gone.
    pub fn release(&mut self, covered: &dyn Fn(GroupNumber) -> Index) -> usize {
        if !self.old.is_empty() {
            return 0;
        }
        self.close_covered(covered);
        let mut freed = 0;
        while let Some(oldest) = self.closed.front() {
            let successor = self
                .closed
                .get(1)
                .map_or(self.current.first_record, |next| next.first_record);
            // The next segment starts with all hard states. Older segments may be freed only once those are durable.
            let hard_states_kept = successor.0 > 0 && successor <= self.sync.synced();
            if !hard_states_kept {
                self.ask_for_sync();
                break;
            }
            if oldest.holdings.uncovered(covered).next().is_some() {
                break;
            }
            let (disk, next, path) = (self.disk.clone(), self.next.clone(), oldest.path.clone());
            let headroom = self.options.headroom.clone();
            let bytes = self.options.segment_bytes;
            if self
                .options
                .disk_worker
                .submit(move || next.keep_or_remove(&*disk, &path, bytes, &headroom))
                .is_err()
            {
                break; // The disk is behind; the next call finds the segment still here.
            }
            self.closed.pop_front();
            freed += 1;
        }
        freed
    }

    /// Removes all but a few of the spare segments that the log has not needed since the last call. Freed segments are
    /// kept for reuse because a write costs half as much if the file has its blocks allocated and its pages cached.
    pub fn remove_unneeded(&self) {
        // One job per file, so that the periodic sync can run in between. If the queue is full, the next call does the
        // rest.
        let remove = |path: &Path| {
            let (disk, dir, path) = (self.disk.clone(), self.dir.clone(), path.to_owned());
            let job = move || {
                if let Err(error) = disk.remove(&path).and_then(|()| disk.sync_dir(&dir)) {
                    tracing::warn!(path = %path.display(), %error, "cannot remove a freed WAL segment; it will be removed at the next start");
                }
            };
            self.options.disk_worker.submit(job).is_ok()
        };
        let segment_bytes = self.options.segment_bytes;
        self.next
            .remove_unneeded(segment_bytes, || self.room(), remove);
    }

    /// The groups that pin the oldest segment, including those of older generations. Snapshot them to free it. Empty if
    /// there is only the current segment. May include groups of other workers.
    #[must_use]
    pub fn oldest_holders(&self, covered: &dyn Fn(GroupNumber) -> Index) -> Vec<GroupNumber> {
        if !self.old.is_empty() {
            return self.old.oldest_holders(covered);
        }
        let oldest = match self.closed.front() {
            Some(oldest) => &oldest.holdings,
            // See `close_covered`.
            None if self.refusing => &self.current.holdings,
            None => return Vec::new(),
        };
        oldest.uncovered(covered).collect()
    }

    /// Closes the log cleanly: writes an end record and syncs.
    ///
    /// # Errors
    /// If the disk fails. The log then looks as it does after a crash.
    pub fn close(mut self) -> Result<(), WalError> {
        self.own_builder.begin();
        self.append(RecordKind::Final, true)?;
        self.sync()?;
        Ok(())
    }

    #[cold]
    fn make_room(&mut self, bytes: usize) -> Result<(), WalError> {
        self.sync.check()?;
        if self.extends_for(bytes) {
            return Ok(());
        }
        if self.current.first_record.0 > 0 {
            self.switch(bytes, false)?;
        }
        // An earlier call may have failed here on a full disk. A segment must never be left without its checkpoint,
        // because the segments before it may be freed.
        let opening = self.opening_bytes(bytes);
        let room = || self.options.headroom.room(&*self.disk, &self.dir);
        self.current.extend(opening, &self.dir, room)?;
        self.write_checkpoint()
    }

    /// The room that a new segment needs for its checkpoint and a record of `bytes`.
    fn opening_bytes(&self, bytes: usize) -> usize {
        opening_bytes(self.hard_states.len(), bytes + self.freeing_bytes())
    }

    /// Switches to the next segment, after ending the current one with a `Continues` record.
    fn switch(&mut self, bytes: usize, at_all_costs: bool) -> Result<(), WalError> {
        let bytes_needed = first_bytes(self.hard_states.len(), bytes + self.freeing_bytes());
        let header = self.next_header();
        let plan = SegmentPlan {
            at_all_costs,
            ..plan(&self.disk, &self.dir, &self.options, header, bytes_needed)
        };
        let mut next = self.next.take(plan)?;
        // A preallocated segment may be too small. The current one may have room for what was reserved before.
        let room = || self.options.headroom.room(&*self.disk, &self.dir);
        let extended = next.extend(self.opening_bytes(bytes), &self.dir, room);
        self.own_builder.begin();
        if let Err(error) = extended.and_then(|()| self.append(RecordKind::Continues, true)) {
            self.next.give_back(next);
            return Err(error);
        }
        self.sync.add_file(&next.path, &next.file);
        let closed = std::mem::replace(&mut self.current, next);
        self.closed.push_back(closed.into());
        Ok(())
    }

    /// Writes all hard states as the first record of a segment, which makes those in older segments obsolete.
    fn write_checkpoint(&mut self) -> Result<(), WalError> {
        self.own_builder.begin();
        for (group, state) in self.hard_states.iter() {
            self.own_builder.push_hard_state(group, state);
        }
        self.append(RecordKind::Data, true)?;
        Ok(())
    }

    /// Writes one record in one write. On failure nothing changes, and the next attempt uses the same offset.
    fn append(&mut self, kind: RecordKind, own: bool) -> Result<RecordPosition, WalError> {
        let builder = if own {
            &mut self.own_builder
        } else {
            &mut self.builder
        };
        let segment = &mut self.current;
        let number = RecordNumber(self.last.0 + 1);
        let place = RecordPlace {
            file: &*segment.file,
            path: &segment.path,
            crc_seed: segment.crc_seed,
            position: RecordPosition {
                number,
                sequence: segment.sequence,
                offset: segment.tail,
            },
        };
        let bytes = place.write(builder, kind, &self.sync)?;
        let position = place.position;
        segment.tail += bytes as u64;
        if segment.first_record.0 == 0 {
            segment.first_record = number;
        }
        self.last = number;
        Ok(position)
    }

    fn prepare_next(&mut self) {
        self.asked_ahead = self.current.sequence;
        let bytes_needed = first_bytes(self.hard_states.len(), self.freeing_bytes());
        self.next.prepare_ahead(&self.options.disk_worker, || {
            plan(
                &self.disk,
                &self.dir,
                &self.options,
                self.next_header(),
                bytes_needed,
            )
        });
    }

    fn next_header(&self) -> SegmentHeader {
        SegmentHeader {
            worker: self.worker,
            generation: self.generation,
            sequence: self.current.sequence + 1,
            salt: 0,
            capacity: 0,
        }
    }
}

/// Updates the hard states and the segment's holdings from a written record.
#[inline]
fn note_written(
    record: &mut RecordBuilder,
    hard_states: &mut HardStates,
    current: &mut WalSegment,
) {
    for group in record.forgotten.drain(..) {
        hard_states.forget(group);
    }
    for (group, state) in record.hard_states.drain(..) {
        hard_states.set(group, state);
    }
    for (group, index, commit) in record.runs.drain(..) {
        current.holdings.note(group, index);
        hard_states.raise_commit(group, commit);
    }
}

/// The size of a new segment's first records: all hard states, and the record that the segment is created for.
fn opening_bytes(hard_states: usize, record: usize) -> usize {
    record_bytes(hard_states, 0, 0) + record.max(RECORD_HEADER_BYTES)
}

/// The minimum size of a new segment's file.
fn first_bytes(hard_states: usize, record: usize) -> u64 {
    (SEGMENT_HEADER_BYTES + opening_bytes(hard_states, record) + END_RECORD_BYTES) as u64
}

fn plan(
    disk: &SharedDisk,
    dir: &Path,
    options: &WalOptions,
    header: SegmentHeader,
    bytes_needed: u64,
) -> SegmentPlan {
    // SplitMix64's finalizer over what makes the segment unique.
    let mut salt = options.salt_seed
        ^ header.sequence.wrapping_mul(0x9E37_79B9_7F4A_7C15)
        ^ (u64::from(header.worker) << 48);
    salt = (salt ^ (salt >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    salt = (salt ^ (salt >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    SegmentPlan {
        disk: disk.clone(),
        dir: dir.to_owned(),
        header: SegmentHeader {
            salt: salt ^ (salt >> 31),
            ..header
        },
        bytes_wanted: options.segment_bytes,
        bytes_needed,
        spare: None,
        headroom: options.headroom.clone(),
        expects_small_writes: options.expects_small_writes,
        at_all_costs: false,
    }
}
