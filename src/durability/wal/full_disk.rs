//! How the log behaves on a full or nearly full disk: the space that each segment reserves for records that free
//! memory, and how the log shrinks when there is almost no room. `headroom` decides how much disk space is left free.

use ringfort_cluster::{GroupNumber, Index};

use super::headroom::Headroom;
use super::segment::SEGMENT_BYTES_MIN;
use super::{first_bytes, opening_bytes, Purpose, RecordNumber, Wal, WalError};

/// The space at the end of each segment that is reserved for records that free memory: a fixed part, and a part per
/// group.
const FREEING_BYTES: usize = 4 << 10;
const FREEING_BYTES_GROUP: usize = 128;

/// The reserved space for a log with this many groups.
pub(super) fn freeing_bytes(groups: usize) -> usize {
    FREEING_BYTES + groups * FREEING_BYTES_GROUP
}

impl Wal {
    /// The space at the end of each segment that only `Purpose::Frees` may use. It fits a FLUSHALL on all groups, and a
    /// little more.
    pub(super) fn freeing_bytes(&self) -> usize {
        freeing_bytes(self.hard_states.len())
    }

    /// On a full disk, lets a record use the reserved space if its purpose allows that.
    pub(super) fn take_last_room(
        &mut self,
        bytes: usize,
        purpose: Purpose,
        full: WalError,
    ) -> Result<(), WalError> {
        let begun = self.current.first_record.0 > 0;
        let opening = opening_bytes(self.hard_states.len(), bytes);
        let needed = if begun { bytes } else { opening };
        if purpose == Purpose::Grows || !self.current.has_room(needed) {
            return Err(full);
        }
        if !begun {
            // The segment was created for a large record, which then did not fit.
            self.write_checkpoint()?;
        }
        Ok(())
    }

    pub(super) fn full(&self, bytes: usize) -> WalError {
        WalError::Full {
            dir: self.dir.clone(),
            bytes: bytes as u64,
        }
    }

    /// The disk space that all logs together may still use.
    #[must_use]
    pub fn room(&self) -> u64 {
        self.options.headroom.room(&*self.disk, &self.dir)
    }

    /// The headroom, so that the caller can set it.
    #[must_use]
    pub fn headroom(&self) -> &Headroom {
        &self.options.headroom
    }

    /// Number of the segment that is being written.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.current.sequence
    }

    /// On a full disk, if the whole log is one large segment that snapshots cover, switches to a minimal segment so
    /// that the large one can be freed. That frees far more space than it takes.
    pub(super) fn close_covered(&mut self, covered: &dyn Fn(GroupNumber) -> Index) {
        let needed = first_bytes(self.hard_states.len(), self.freeing_bytes());
        let is_large = self.current.capacity >= 2 * needed.max(SEGMENT_BYTES_MIN);
        let holds_nothing = self.current.holdings.uncovered(covered).next().is_none();
        if self.refusing
            && !self.is_writing_async
            && self.current.first_record.0 > 0
            && self.closed.is_empty()
            && is_large
            && holds_nothing
        {
            let closed = self.switch(0, true).and_then(|()| self.write_checkpoint());
            if let Err(error) = closed {
                tracing::debug!(%error, "cannot remove a WAL segment that snapshots cover");
            }
        }
    }

    /// Requests a sync now if space is short, instead of waiting for the periodic one. Segments can be freed only after
    /// it.
    pub(super) fn ask_for_sync(&mut self) {
        let has_time = !self.refusing && self.room() > self.bytes();
        if has_time || self.sync_asked >= self.last {
            return;
        }
        self.sync_asked = self.last;
        let syncer = self.syncer();
        // A failure is reported by the next sync or write.
        let asked = self.options.disk_worker.submit(move || {
            let _ = syncer.sync();
        });
        if asked.is_err() {
            self.sync_asked = RecordNumber(0);
        }
    }
}
