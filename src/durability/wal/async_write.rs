//! Lets another thread write a large record, while the log's own thread does work that needs no log. Nothing else is
//! written until it is done: a record after one that a crash has torn would be mistaken for corruption.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::layout::{RecordKind, RECORD_BYTES_MAX};
use super::record::RecordBuilder;
use super::sync::SyncState;
use super::{note_written, Purpose, RecordNumber, RecordPosition, Wal, WalError};
use crate::disk::{DiskFile, SharedFile};

/// For a record larger than this, the current segment is extended rather than a new one created synchronously.
const EXTENDED_FOR_BYTES: usize = 1 << 20;
/// While the next segment is being created, the current one grows to at most this multiple of its normal size, because
/// the log is freed one segment at a time.
const EXTENDED_MAX: u64 = 16;

/// The destination of a record.
pub(super) struct RecordPlace<'a> {
    pub file: &'a dyn DiskFile,
    pub path: &'a Path,
    pub crc_seed: u32,
    pub position: RecordPosition,
}

impl RecordPlace<'_> {
    /// Writes one record in one write, and returns its length.
    pub fn write(
        &self,
        record: &mut RecordBuilder,
        kind: RecordKind,
        sync: &SyncState,
    ) -> Result<usize, WalError> {
        let RecordPosition {
            number,
            sequence,
            offset,
        } = self.position;
        let record = record.finish(kind, sequence, number, sync.synced(), self.crc_seed);
        record
            .write_at(self.file, offset)
            .map_err(|error| WalError::io("append to the WAL segment", self.path, error))?;
        sync.wrote(number);
        Ok(record.len())
    }
}

/// A record whose position in the log is reserved, but which is not written yet.
pub struct LargeWalRecord {
    builder: RecordBuilder,
    file: SharedFile,
    path: PathBuf,
    crc_seed: u32,
    position: RecordPosition,
    sync: Arc<SyncState>,
}

impl LargeWalRecord {
    /// Writes the record, and syncs the log if `must_last` is set. May be called on any thread.
    ///
    /// # Errors
    /// Fatal, because the log then has a gap.
    pub fn write(&mut self, must_last: bool) -> Result<(), WalError> {
        let place = RecordPlace {
            file: &*self.file,
            path: &self.path,
            crc_seed: self.crc_seed,
            position: self.position,
        };
        place.write(&mut self.builder, RecordKind::Data, &self.sync)?;
        if must_last {
            self.sync.sync()?;
        }
        Ok(())
    }
}

impl Wal {
    /// Bytes of the record that is being built.
    #[inline]
    #[must_use]
    pub fn record_len(&self) -> usize {
        self.builder.len()
    }

    /// Returns the record for another thread to write, and starts an empty one. The new record can be built, but must
    /// be neither written nor dropped before [`Wal::has_written`] is called.
    ///
    /// # Errors
    /// As for [`Wal::write`].
    pub fn hand_out(&mut self) -> Result<LargeWalRecord, WalError> {
        assert!(!self.is_writing_async, "one record at a time");
        self.sync.check()?;
        self.reserve(self.builder.len(), Purpose::Frees)?;
        let builder = std::mem::take(&mut self.builder);
        self.builder.begin();
        let segment = &mut self.current;
        let record = LargeWalRecord {
            file: segment.file.clone(),
            path: segment.path.clone(),
            crc_seed: segment.crc_seed,
            position: RecordPosition {
                number: RecordNumber(self.last.0 + 1),
                sequence: segment.sequence,
                offset: segment.tail,
            },
            sync: self.sync.clone(),
            builder,
        };
        segment.tail += record.builder.len() as u64;
        self.last = record.position.number;
        self.is_writing_async = true;
        Ok(record)
    }

    /// Reports that the record from `hand_out` is written, so the log can continue after it.
    pub fn has_written(&mut self, mut record: LargeWalRecord) {
        assert!(
            std::mem::take(&mut self.is_writing_async),
            "it was handed out"
        );
        note_written(
            &mut record.builder,
            &mut self.hard_states,
            &mut self.current,
        );
        self.look_ahead();
    }

    /// Like [`Wal::reserve`], during an asynchronous write. The next record, with `bytes` more, must fit into the
    /// current segment.
    pub(super) fn reserve_behind(&self, bytes: usize) -> Result<(), WalError> {
        let bytes = self.builder.len() + bytes;
        match self.current.has_room(bytes + self.freeing_bytes()) {
            true => Ok(()),
            false => Err(self.full(bytes)),
        }
    }

    /// If the next segment is not ready, extends the current one for this record and further ones. Creating a segment
    /// takes two syncs, which can take a tenth of a second or more on a busy disk.
    pub(super) fn extends_for(&mut self, bytes: usize) -> bool {
        let is_extended_for = match bytes > EXTENDED_FOR_BYTES {
            true => !self.next.is_ready(),
            false => {
                self.current.tail < EXTENDED_MAX * self.options.segment_bytes
                    && self.next.is_being_made()
            }
        };
        let may_extend =
            self.current.first_record.0 > 0 && self.current.tail < RECORD_BYTES_MAX as u64;
        if !(may_extend && is_extended_for) {
            return false;
        }
        let behind = self.options.segment_bytes as usize;
        let room = || self.options.headroom.room(&*self.disk, &self.dir);
        let bytes = bytes + self.freeing_bytes() + behind;
        self.current.extend(bytes, &self.dir, room).is_ok()
    }
}
