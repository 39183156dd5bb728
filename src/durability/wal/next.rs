//! Provides a log's next segment. It is preallocated on a dedicated background thread, or created synchronously if that
//! failed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use super::error::WalError;
use super::headroom::Headroom;
use super::segment::{SegmentPlan, WalSegment};
use crate::disk::Disk;
use crate::worker::DiskWorker;

/// This many freed files are kept for recycling, even if they are never needed.
const SPARES_KEPT: usize = 8;
/// More are kept while the log turns over quickly, up to a total of the free space divided by this.
const SPARES_ROOM_PART: u64 = 4;
/// These extra files may be this many times the segment size. They grew because the log outpaced preallocation, which
/// is likely to recur.
const SPARE_SEGMENTS_MAX: u64 = 8;
/// If the log has less free space than this, no files are kept, so that free space is visible as such.
const SPARE_ROOM_BYTES: u64 = 1 << 30;

#[derive(Default)]
enum Ahead {
    #[default]
    Nothing,
    Running,
    Ready(Box<WalSegment>),
    /// Preallocation is not retried. The error is reported when the segment is needed.
    Failed,
}

/// A freed file.
struct Spare {
    path: PathBuf,
    bytes: u64,
}

#[derive(Default)]
struct State {
    ahead: Ahead,
    spares: Vec<Spare>,
    /// The number of spares that have been unused since the last call of [`NextSegment::remove_unneeded`].
    unneeded: usize,
    /// A freed file could not be removed.
    stuck: bool,
}

impl State {
    /// Takes the most recently freed file, whose pages are most likely still in the page cache.
    fn take_spare(&mut self) -> Option<PathBuf> {
        let spare = self.spares.pop();
        self.unneeded = self.unneeded.min(self.spares.len());
        spare.map(|spare| spare.path)
    }

    /// Forgets the unused spares for which `is_gone` returns true.
    fn remove_unneeded_if(&mut self, is_gone: impl Fn(&Spare) -> bool) {
        let needed = self.spares.split_off(self.unneeded);
        self.spares.retain(|spare| !is_gone(spare));
        self.unneeded = self.spares.len();
        self.spares.extend(needed);
    }

    /// The maximum size at which one more freed file may be kept, given `room` bytes of free space. `None` if it must
    /// be removed.
    fn next_bytes_max(&self, room: u64, segment_bytes: u64) -> Option<u64> {
        if self.spares.len() < SPARES_KEPT {
            return (room >= SPARE_ROOM_BYTES).then_some(segment_bytes);
        }
        let taken: u64 = self.spares.iter().map(|spare| spare.bytes).sum();
        let left = spares_bytes_max(room).saturating_sub(taken);
        (left >= segment_bytes).then_some(left.min(SPARE_SEGMENTS_MAX * segment_bytes))
    }

    /// How many spares may be kept, given `room` bytes of free space.
    fn spares_max(&self, room: u64) -> usize {
        if room < SPARE_ROOM_BYTES {
            return 0;
        }
        let mut taken = 0;
        let fitting = self.spares.iter().rev().take_while(|spare| {
            taken += spare.bytes;
            taken <= spares_bytes_max(room)
        });
        fitting.count().max(SPARES_KEPT)
    }
}

fn spares_bytes_max(room: u64) -> u64 {
    match room < SPARE_ROOM_BYTES {
        true => 0,
        false => room / SPARES_ROOM_PART,
    }
}

#[derive(Default)]
pub(super) struct NextSegment {
    state: Mutex<State>,
    changed: Condvar,
}

impl NextSegment {
    /// Starts preallocating the segment on the log's background thread, unless that has already been started.
    pub fn prepare_ahead(
        self: &Arc<Self>,
        worker: &DiskWorker,
        plan: impl FnOnce() -> SegmentPlan,
    ) {
        let mut state = self.lock();
        if !matches!(state.ahead, Ahead::Nothing) {
            return;
        }
        state.ahead = Ahead::Running;
        let mut plan = plan();
        plan.spare = state.take_spare();
        drop(state);
        let job = Job {
            next: self.clone(),
            plan,
            made: Ahead::Failed,
        };
        // A full queue drops the job, which marks it as failed.
        let _ = worker.submit_for_log(move || job.run());
    }

    /// Whether a preallocated segment is ready, so that `take` does not block.
    pub fn is_ready(&self) -> bool {
        matches!(self.lock().ahead, Ahead::Ready(_))
    }

    /// Whether preallocation is in progress, so that `take` would block.
    pub fn is_being_made(&self) -> bool {
        matches!(self.lock().ahead, Ahead::Running)
    }

    /// Returns the preallocated segment, or else creates one from `plan`.
    pub fn take(&self, mut plan: SegmentPlan) -> Result<WalSegment, WalError> {
        let mut state = self.lock();
        while matches!(state.ahead, Ahead::Running) {
            state = self
                .changed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        if let Ahead::Ready(segment) = std::mem::take(&mut state.ahead) {
            return Ok(*segment);
        }
        plan.spare = state.take_spare();
        drop(state);
        plan.carry_out()
    }

    /// Returns a segment that was taken but not used.
    pub fn give_back(&self, segment: WalSegment) {
        self.lock().ahead = Ahead::Ready(Box::new(segment));
    }

    /// Keeps a freed file for recycling, or removes it if there are enough. Called in segment order. Once one file
    /// cannot be removed, all later ones are left too, because a gap in the sequence numbers would be mistaken for
    /// corruption.
    pub fn keep_or_remove(
        &self,
        disk: &dyn Disk,
        path: &Path,
        segment_bytes: u64,
        headroom: &Headroom,
    ) {
        let dir = path.parent().unwrap_or(Path::new("."));
        let room = headroom.room(disk, dir);
        let bytes_max = {
            let state = self.lock();
            if state.stuck {
                return;
            }
            state.next_bytes_max(room, segment_bytes)
        };
        let done = match bytes_max {
            Some(bytes_max) => keep(disk, path, bytes_max).map(|it| self.lock().spares.push(it)),
            // Sync, because a file system may not reuse the blocks before that.
            None => disk.remove(path).and_then(|()| disk.sync_dir(dir)),
        };
        if let Err(error) = done {
            tracing::warn!(path = %path.display(), %error, "cannot free a WAL segment; it will be removed at the next start");
            self.lock().stuck = true;
        }
    }

    /// Removes the spares that were not needed since the last call, except for those that are always kept, and any that
    /// take too much of `room`. No unused spare larger than a segment is kept permanently. A file for which `remove`
    /// returns false is kept.
    pub fn remove_unneeded(
        &self,
        segment_bytes: u64,
        room: impl FnOnce() -> u64,
        remove: impl Fn(&Path) -> bool,
    ) {
        let mut state = self.lock();
        state.remove_unneeded_if(|spare| spare.bytes > segment_bytes && remove(&spare.path));
        let count = state.spares.len();
        if count > SPARES_KEPT {
            let needed = (count - state.unneeded).max(SPARES_KEPT);
            let surplus = count.saturating_sub(needed.min(state.spares_max(room())));
            let gone = state.spares[..surplus]
                .iter()
                .take_while(|spare| remove(&spare.path));
            let gone = gone.count();
            state.spares.drain(..gone);
        }
        state.unneeded = state.spares.len();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Turns a freed file into a spare, truncated to at most `bytes_max`.
fn keep(disk: &dyn Disk, freed: &Path, bytes_max: u64) -> io::Result<Spare> {
    let path = freed.with_extension("spare");
    disk.rename(freed, &path)?;
    let file = disk.open(&path)?;
    let bytes = file.len()?;
    if bytes > bytes_max {
        // Sync the rename first: a power cut could restore the old name, under which the file must be complete.
        disk.sync_dir(path.parent().unwrap_or(Path::new(".")))?;
        file.set_len(bytes_max)?;
    }
    let bytes = bytes.min(bytes_max);
    Ok(Spare { path, bytes })
}

struct Job {
    next: Arc<NextSegment>,
    plan: SegmentPlan,
    made: Ahead,
}

impl Job {
    fn run(mut self) {
        match self.plan.carry_out() {
            Ok(segment) => self.made = Ahead::Ready(Box::new(segment)),
            // If the disk is still full when the segment is needed, that is reported then.
            Err(error) if error.is_full() => {}
            Err(error) => tracing::warn!(%error, "cannot preallocate the next WAL segment"),
        }
    }
}

/// This also runs if the job never did, so that a thread waiting for the segment does not block forever.
impl Drop for Job {
    fn drop(&mut self) {
        self.next.lock().ahead = std::mem::take(&mut self.made);
        self.next.changed.notify_all();
    }
}
