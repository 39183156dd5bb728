//! The next segment of a log: made ahead of need on a background thread of the log's own, or on the spot where that failed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use super::error::WalError;
use super::headroom::Headroom;
use super::segment::{SegmentPlan, WalSegment};
use crate::disk::Disk;
use crate::worker::DiskWorker;

/// So many freed files stay for recycling, however long nobody needs them.
const SPARES_KEPT: usize = 8;
/// More stay while the log turns over fast, but together they take at most this part of the room that is left.
const SPARES_ROOM_PART: u64 = 4;
/// With less room than this for the log none is kept: what is free is to be seen as free.
const SPARE_ROOM_BYTES: u64 = 1 << 30;

#[derive(Default)]
enum Ahead {
    #[default]
    Nothing,
    Running,
    Ready(Box<WalSegment>),
    /// Not tried again ahead of need: the need itself will show the error.
    Failed,
}

#[derive(Default)]
struct State {
    ahead: Ahead,
    spares: Vec<PathBuf>,
    /// So many of them were there all the time since [`NextSegment::remove_unneeded`] was called.
    unneeded: usize,
    /// A freed file could not be removed.
    stuck: bool,
}

impl State {
    /// The one that was freed last: its pages are the likeliest to be in the system's cache still.
    fn take_spare(&mut self) -> Option<PathBuf> {
        let spare = self.spares.pop();
        self.unneeded = self.unneeded.min(self.spares.len());
        spare
    }
}

/// How many freed files of this length may be kept, where the log has so much room.
fn spares_max(room: u64, bytes: u64) -> usize {
    match room < SPARE_ROOM_BYTES {
        true => 0,
        false => SPARES_KEPT.max((room / SPARES_ROOM_PART / bytes.max(1)) as usize),
    }
}

#[derive(Default)]
pub(super) struct NextSegment {
    state: Mutex<State>,
    changed: Condvar,
}

impl NextSegment {
    /// Starts making the segment on the log's background thread unless that has been done.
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

    /// Whether one was made ahead, so that nobody has to wait for it.
    pub fn is_ready(&self) -> bool {
        matches!(self.lock().ahead, Ahead::Ready(_))
    }

    /// Whether one is being made ahead, so that whoever takes it has to wait.
    pub fn is_being_made(&self) -> bool {
        matches!(self.lock().ahead, Ahead::Running)
    }

    /// The segment of this plan: the one made ahead, else one made now.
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

    /// Puts a segment back that was taken and not used.
    pub fn give_back(&self, segment: WalSegment) {
        self.lock().ahead = Ahead::Ready(Box::new(segment));
    }

    /// Takes a freed file over for recycling, with so many bytes at most, or removes it when there are enough. Runs in the order of the segments:
    /// once one could not be removed all later ones stay too, because a hole in their numbers would be taken for damage.
    pub fn keep_or_remove(
        &self,
        disk: &dyn Disk,
        path: &Path,
        bytes_max: u64,
        headroom: &Headroom,
    ) {
        let dir = path.parent().unwrap_or(Path::new("."));
        let spares_max = spares_max(headroom.room(disk, dir), bytes_max);
        let keep = {
            let state = self.lock();
            if state.stuck {
                return;
            }
            state.spares.len() < spares_max
        };
        let spare = path.with_extension("spare");
        let done = if keep {
            disk.rename(path, &spare)
                .and_then(|()| shorten(disk, &spare, bytes_max))
        } else {
            // Synced: a file system may give the blocks out again only then.
            disk.remove(path).and_then(|()| disk.sync_dir(dir))
        };
        match done {
            Ok(()) if keep => self.lock().spares.push(spare),
            Ok(()) => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot free a WAL segment; it stays until the next start");
                self.lock().stuck = true;
            }
        }
    }

    /// Gives up the freed files that nobody has needed since the last call, but for those that always stay, and all that take too much of the `room`.
    /// They are `bytes` long. One that `remove` does not take is kept.
    pub fn remove_unneeded(
        &self,
        bytes: u64,
        room: impl FnOnce() -> u64,
        remove: impl Fn(&Path) -> bool,
    ) {
        let mut state = self.lock();
        let count = state.spares.len();
        if count > SPARES_KEPT {
            let needed = (count - state.unneeded).max(SPARES_KEPT);
            let surplus = count.saturating_sub(needed.min(spares_max(room(), bytes)));
            let gone = state.spares[..surplus]
                .iter()
                .take_while(|path| remove(path));
            let gone = gone.count();
            state.spares.drain(..gone);
        }
        state.unneeded = state.spares.len();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn shorten(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<()> {
    let file = disk.open(path)?;
    if file.len()? <= bytes_max {
        return Ok(());
    }
    // A power cut may bring its former name back, under which it has to be whole.
    disk.sync_dir(path.parent().unwrap_or(Path::new(".")))?;
    file.set_len(bytes_max)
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
            // The need itself will say so, if the room has not come by then.
            Err(error) if error.is_full() => {}
            Err(error) => tracing::warn!(%error, "preparing the next WAL segment failed"),
        }
    }
}

/// Also when the job never ran: whoever waits for the segment must not wait forever.
impl Drop for Job {
    fn drop(&mut self) {
        self.next.lock().ahead = std::mem::take(&mut self.made);
        self.next.changed.notify_all();
    }
}
