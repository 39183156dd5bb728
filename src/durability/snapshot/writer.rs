//! Writes a snapshot under a temporary name, and renames it once all of it is durable.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ringfort_cluster::codec;

use super::format::{
    self, chunk_header, SnapshotTotals, CHUNK_BYTES_MAX, CHUNK_HEADER_BYTES, META_BYTES_MAX,
};
use super::gathering::GatheringFile;
use super::transfer::remove_older;
use super::{SnapshotError, SnapshotMeta};
use crate::disk::{SharedDisk, BLOCK_BYTES};
use crate::worker::{DiskWorker, QueueFull};

/// The maximum number of one snapshot's chunks that may be queued for the disk. At the limit, the group stops producing
/// chunks until there is room.
pub const CHUNKS_WAITING_MAX: usize = 8;

/// A snapshot that is durable under its final name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    pub meta: SnapshotMeta,
    pub path: PathBuf,
    /// The size of the file.
    pub bytes: u64,
}

/// A snapshot being written. If it is dropped before `finish`, its file is removed.
pub struct SnapshotWriter {
    disk: SharedDisk,
    dir: PathBuf,
    meta: SnapshotMeta,
    temp: PathBuf,
    file: GatheringFile,
    crc: u32,
    totals: SnapshotTotals,
    /// The size of the chunk being filled, which is at the end of the file. If it is not empty, room for its header
    /// precedes it.
    chunk_bytes: usize,
    in_place: bool,
}

impl SnapshotWriter {
    /// Creates the temporary file.
    ///
    /// # Errors
    /// A full or failing disk, or metadata that is too large.
    pub fn begin(disk: SharedDisk, dir: &Path, meta: SnapshotMeta) -> Result<Self, SnapshotError> {
        let temp = dir.join(format::temp_name(meta.group, meta.index));
        let encoded = codec::encode(&meta).map_err(|error| SnapshotError::Meta {
            path: temp.clone(),
            what: error.to_string(),
        })?;
        if encoded.len() > META_BYTES_MAX {
            let what = format!(
                "{} bytes exceed the limit of {META_BYTES_MAX}",
                encoded.len()
            );
            return Err(SnapshotError::Meta { path: temp, what });
        }
        let head = format::encode_head(&encoded);
        // One block is enough for a chunk header and the footer.
        let added_max = CHUNK_BYTES_MAX + BLOCK_BYTES;
        let file = disk
            .create(&temp)
            .and_then(|file| GatheringFile::new(file, added_max))
            .map_err(|error| SnapshotError::io("create", &temp, error))?;
        let crc = format::u32_at(&head, head.len() - format::CRC_BYTES);
        let mut writer = Self {
            disk,
            dir: dir.to_owned(),
            meta,
            temp,
            file,
            crc,
            totals: SnapshotTotals::default(),
            chunk_bytes: 0,
            in_place: false,
        };
        for part in head.chunks(CHUNK_BYTES_MAX) {
            writer.file.add(part);
            writer.write_some()?;
        }
        Ok(writer)
    }

    /// Appends bytes. The reader returns them as one stream, without the boundaries between calls.
    ///
    /// # Errors
    /// A full or failing disk. Drop the writer and retry later.
    pub fn append(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        while !bytes.is_empty() {
            if self.chunk_bytes == 0 {
                self.file.add(&[0; CHUNK_HEADER_BYTES]);
            }
            let room = CHUNK_BYTES_MAX - self.chunk_bytes;
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.file.add(now);
            self.chunk_bytes += now.len();
            bytes = later;
            if self.chunk_bytes == CHUNK_BYTES_MAX {
                self.close_chunk();
                self.write_some()?;
            }
        }
        Ok(())
    }

    /// Syncs the snapshot, renames it, and only then removes the group's older ones. `records` is a count of the
    /// caller's choice, which the reader returns.
    ///
    /// # Errors
    /// A full or failing disk. The previous snapshot is then still in place.
    pub fn finish(mut self, records: u64) -> Result<SnapshotInfo, SnapshotError> {
        self.close_chunk();
        self.totals.records = records;
        let totals = self.totals.encode();
        let (header, _) = chunk_header(self.crc, &totals, 0);
        self.file.add(&header);
        self.file.add(&totals);
        let written = self.file.finish();
        written.map_err(|error| SnapshotError::io("write", &self.temp, error))?;
        let path = self
            .dir
            .join(format::name(self.meta.group, self.meta.index));
        self.disk
            .rename(&self.temp, &path)
            .map_err(|error| SnapshotError::io("install", &path, error))?;
        self.in_place = true;
        // The rename is not durable until the directory is synced.
        self.disk
            .sync_dir(&self.dir)
            .map_err(|error| SnapshotError::io("install", &path, error))?;
        remove_older(&self.disk, &self.dir, self.meta.group, self.meta.index);
        Ok(SnapshotInfo {
            meta: self.meta.clone(),
            path,
            bytes: self.file.bytes(),
        })
    }

    /// Abandons the snapshot and removes the temporary file. Equivalent to dropping the writer.
    pub fn abort(self) {}

    fn write_some(&mut self) -> Result<(), SnapshotError> {
        let written = self.file.write_some();
        written.map_err(|error| SnapshotError::io("write", &self.temp, error))
    }

    fn close_chunk(&mut self) {
        let len = std::mem::take(&mut self.chunk_bytes);
        if len == 0 {
            return;
        }
        let chunk = self.file.last_mut(CHUNK_HEADER_BYTES + len);
        let (place, bytes) = chunk.split_at_mut(CHUNK_HEADER_BYTES);
        let (header, crc) = chunk_header(self.crc, bytes, len as u32);
        place.copy_from_slice(&header);
        self.crc = crc;
        self.totals.chunks += 1;
        self.totals.bytes += len as u64;
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.in_place {
            // Best effort: the next start clears leftovers away.
            let _ = self.disk.remove(&self.temp);
        }
    }
}

/// A snapshot whose file I/O runs on the background thread. Its methods only queue jobs, and never block.
pub struct BackgroundSnapshot {
    worker: DiskWorker,
    state: Arc<Mutex<State>>,
    waiting: Arc<AtomicUsize>,
}

enum State {
    Planned {
        disk: SharedDisk,
        dir: PathBuf,
        meta: SnapshotMeta,
    },
    Writing(Box<SnapshotWriter>),
    Failed(SnapshotError),
    Over,
}

impl State {
    fn writer(&mut self) -> Option<&mut SnapshotWriter> {
        if matches!(self, Self::Planned { .. }) {
            if let Self::Planned { disk, dir, meta } = std::mem::replace(self, Self::Over) {
                *self = match SnapshotWriter::begin(disk, &dir, meta) {
                    Ok(writer) => Self::Writing(Box::new(writer)),
                    Err(error) => Self::Failed(error),
                };
            }
        }
        match self {
            Self::Writing(writer) => Some(writer),
            _ => None,
        }
    }
}

/// Turns a source into bytes, which it passes to the second argument.
pub type Make<T> = fn(T, &mut dyn FnMut(&[u8]));

impl BackgroundSnapshot {
    /// Starts a snapshot. The file is created with the first chunk.
    #[must_use]
    pub fn begin(worker: DiskWorker, disk: SharedDisk, dir: &Path, meta: SnapshotMeta) -> Self {
        let state = State::Planned {
            disk,
            dir: dir.to_owned(),
            meta,
        };
        Self {
            worker,
            state: Arc::new(Mutex::new(state)),
            waiting: Arc::default(),
        }
    }

    /// Whether `append` has room now.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.waiting.load(Ordering::Acquire) < CHUNKS_WAITING_MAX
    }

    /// Queues bytes, ideally about `CHUNK_BYTES_MAX` at a time. Disk errors are reported by `finish`.
    ///
    /// # Errors
    /// Returns the bytes if `CHUNKS_WAITING_MAX` chunks are already queued, or the worker's queue is full. Retry later.
    pub fn append(&self, bytes: Vec<u8>) -> Result<(), Vec<u8>> {
        self.append_made(bytes, |bytes, sink| sink(&bytes))
    }

    /// Like [`BackgroundSnapshot::append`], but also produces the bytes on the background thread, by calling `make` on
    /// `source`. It may pass them on in any number of pieces.
    ///
    /// # Errors
    /// As for `append`.
    pub fn append_made<T: Send + 'static>(&self, source: T, make: Make<T>) -> Result<(), T> {
        if !self.has_room() {
            return Err(source);
        }
        self.waiting.fetch_add(1, Ordering::AcqRel);
        let (state, waiting) = (self.state.clone(), self.waiting.clone());
        // Shared through a lock, so that it can be taken back if the job is refused.
        let source = Arc::new(Mutex::new(Some(source)));
        let of_job = source.clone();
        let submitted = self.worker.submit(move || {
            let source = lock(&of_job).take().expect("the job was accepted");
            make(source, &mut |bytes| {
                let mut state = lock(&state);
                if let Some(Err(error)) = state.writer().map(|writer| writer.append(bytes)) {
                    *state = State::Failed(error);
                }
            });
            waiting.fetch_sub(1, Ordering::AcqRel);
        });
        submitted.map_err(|QueueFull| {
            self.waiting.fetch_sub(1, Ordering::AcqRel);
            lock(&source).take().expect("the job did not run")
        })
    }

    /// Finishes the snapshot once all chunks are written, and calls `done` on the background thread.
    ///
    /// # Errors
    /// Returns the snapshot if the worker's queue is full. Retry later.
    pub fn finish(
        self,
        records: u64,
        done: impl FnOnce(Result<SnapshotInfo, SnapshotError>) + Send + 'static,
    ) -> Result<(), Self> {
        let state = self.state.clone();
        let submitted = self.worker.submit(move || {
            let mut state = lock(&state);
            state.writer();
            match std::mem::replace(&mut *state, State::Over) {
                State::Writing(writer) => done(writer.finish(records)),
                State::Failed(error) => done(Err(error)),
                State::Planned { .. } | State::Over => {}
            }
        });
        submitted.map_err(|QueueFull| self)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
