//! Segment files: their names, and how one is prepared for records. A file gets a segment's name only once its header
//! is durable, so a bad header under such a name is always corruption.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringfort_cluster::{ByGroup, GroupNumber, Index};

use super::error::WalError;
use super::headroom::Headroom;
use super::layout::{SegmentHeader, COUNT_MAX, END_RECORD_BYTES, SEGMENT_HEADER_BYTES};
use super::RecordNumber;
use crate::disk::{is_full, write_all_at, SharedDisk, SharedFile};

/// The minimum size of a segment. With less free space, the disk counts as full.
pub(super) const SEGMENT_BYTES_MIN: u64 = 16 << 10;
/// A new segment takes at most the free space divided by this. The log is freed one segment at a time, so it needs
/// several.
const ROOM_PART: u64 = 4;

pub(super) fn segment_name(worker: u32, sequence: u64) -> String {
    format!("wal-{worker}-{sequence:06}.log")
}

/// Worker and sequence of a segment's file name.
pub(super) fn parse_segment_name(name: &str) -> Option<(u32, u64)> {
    let (worker, sequence) = name
        .strip_prefix("wal-")?
        .strip_suffix(".log")?
        .split_once('-')?;
    let parsed = (worker.parse().ok()?, sequence.parse().ok()?);
    // Accept only the canonical form, so that two files cannot claim to be the same segment.
    (parsed.1 <= COUNT_MAX && segment_name(parsed.0, parsed.1) == name).then_some(parsed)
}

/// Whether a file is no longer needed: partly created, or kept for recycling by an earlier process.
pub(super) fn is_leftover(name: &str) -> bool {
    name.starts_with("wal-") && (name.ends_with(".tmp") || name.ends_with(".spare"))
}

/// The highest index of each group that a segment contains.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    by_group: ByGroup<Index, GroupNumber>,
}

impl Holdings {
    pub fn note(&mut self, group: GroupNumber, index: Index) {
        let held = self.by_group.entry(group);
        *held = index.max(*held);
    }

    /// Marks the group's entries in this segment as obsolete.
    pub fn forget(&mut self, group: GroupNumber) {
        self.by_group.remove(group);
    }

    /// The groups that have entries here beyond the index that `covered` returns.
    pub fn uncovered<'a>(
        &'a self,
        covered: &'a dyn Fn(GroupNumber) -> Index,
    ) -> impl Iterator<Item = GroupNumber> + 'a {
        self.by_group
            .pairs()
            .filter(|(group, held)| held.0 > 0 && **held > covered(*group))
            .map(|(group, _)| group)
    }
}

/// A segment that is open for writing.
pub(super) struct WalSegment {
    pub file: SharedFile,
    pub path: PathBuf,
    pub sequence: u64,
    pub crc_seed: u32,
    /// Length of the file: records must end `END_RECORD_BYTES` before it.
    pub capacity: u64,
    /// Where the next record goes.
    pub tail: u64,
    /// 0 until one is written.
    pub first_record: RecordNumber,
    pub holdings: Holdings,
}

impl WalSegment {
    /// Whether a record of `bytes` fits, followed by an end record.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.tail + (bytes + END_RECORD_BYTES) as u64 <= self.capacity
    }

    /// Extends the file if a record of `bytes` does not fit. `room` returns the disk space that the log may use.
    pub fn extend(
        &mut self,
        bytes: usize,
        dir: &Path,
        room: impl FnOnce() -> u64,
    ) -> Result<(), WalError> {
        if !self.has_room(bytes) {
            let len = self.tail + (bytes + END_RECORD_BYTES) as u64;
            if len - self.capacity > room() {
                let full = io::ErrorKind::StorageFull.into();
                return Err(no_room(full, dir, &self.path, bytes as u64));
            }
            self.file
                .allocate(len)
                .map_err(|error| no_room(error, dir, &self.path, bytes as u64))?;
            self.capacity = len;
        }
        Ok(())
    }
}

/// A segment that is closed for writing.
pub(super) struct Closed {
    pub path: PathBuf,
    pub bytes: u64,
    pub first_record: RecordNumber,
    pub holdings: Holdings,
}

impl From<WalSegment> for Closed {
    fn from(segment: WalSegment) -> Self {
        Self {
            path: segment.path,
            bytes: segment.tail,
            first_record: segment.first_record,
            holdings: segment.holdings,
        }
    }
}

/// The parameters of a new segment.
#[derive(Clone)]
pub(super) struct SegmentPlan {
    pub disk: SharedDisk,
    pub dir: PathBuf,
    pub header: SegmentHeader,
    pub bytes_wanted: u64,
    /// The minimum useful size. It exceeds `bytes_wanted` for a large record.
    pub bytes_needed: u64,
    /// A freed file to recycle.
    pub spare: Option<PathBuf>,
    pub headroom: Arc<Headroom>,
    pub expects_small_writes: bool,
    /// Allocate the minimum size even if that uses the space reserved for snapshots.
    pub at_all_costs: bool,
}

impl SegmentPlan {
    /// Creates the file: allocates it, syncs its header, and renames it to its final name.
    pub fn carry_out(&self) -> Result<WalSegment, WalError> {
        let name = segment_name(self.header.worker, self.header.sequence);
        let path = self.dir.join(&name);
        let temp = self.dir.join(name.replace(".log", ".tmp"));
        let made = self.make(&temp, &path);
        if made.is_err() {
            // Best effort: the next start clears leftovers away.
            let _ = self.disk.remove(&temp);
        }
        made
    }

    fn make(&self, temp: &Path, path: &Path) -> Result<WalSegment, WalError> {
        let spare = self.spare.as_ref().filter(|spare| !self.gave_up(spare));
        let file = match spare {
            // Its old names must be durably gone before it is overwritten. Under an old segment name, the new content
            // would be corruption.
            Some(spare) => self
                .disk
                .rename(spare, temp)
                .and_then(|()| self.disk.sync_dir(&self.dir))
                .and_then(|()| self.disk.open(temp)),
            None => self.disk.create(temp),
        }
        .map_err(|error| no_room(error, &self.dir, temp, self.bytes_needed))?;
        let capacity = self.allocate(&file, temp, spare.is_some())?;
        let header = SegmentHeader {
            capacity,
            ..self.header
        };
        write_all_at(&*file, 0, &header.encode())
            .and_then(|()| file.sync())
            .and_then(|()| self.disk.rename(temp, path))
            .and_then(|()| self.disk.sync_dir(&self.dir))
            .and_then(|()| match spare.is_some() || self.expects_small_writes {
                true => file.write_over_from(SEGMENT_HEADER_BYTES as u64),
                false => Ok(()),
            })
            .map_err(|error| no_room(error, &self.dir, path, self.bytes_needed))?;
        if self.expects_small_writes {
            file.expect_small_writes();
        }
        Ok(WalSegment {
            file,
            path: path.to_owned(),
            sequence: self.header.sequence,
            crc_seed: header.crc_seed(),
            capacity,
            tail: SEGMENT_HEADER_BYTES as u64,
            first_record: RecordNumber(0),
            holdings: Holdings::default(),
        })
    }

    fn room(&self) -> u64 {
        self.headroom.room(&*self.disk, &self.dir)
    }

    /// Removes the spare file if the snapshots need its space, and returns whether it did.
    fn gave_up(&self, spare: &Path) -> bool {
        let short = self.room() == 0;
        short && self.disk.remove(spare).is_ok() && self.disk.sync_dir(&self.dir).is_ok()
    }

    /// Allocates the wanted size or, on a nearly full disk, as much as possible down to the minimum.
    fn allocate(&self, file: &SharedFile, path: &Path, recycled: bool) -> Result<u64, WalError> {
        let failed = |error| no_room(error, &self.dir, path, self.bytes_needed);
        let needed = self.bytes_needed.max(SEGMENT_BYTES_MIN);
        let present = file.len().map_err(failed)?;
        if present >= needed && recycled {
            return Ok(present);
        }
        let room = self.room();
        if needed.saturating_sub(present) > room && !self.at_all_costs {
            return Err(failed(io::ErrorKind::StorageFull.into()));
        }
        let mut bytes = self.bytes_wanted.min(room / ROOM_PART).max(needed);
        loop {
            match file.allocate(bytes) {
                Ok(()) => return Ok(bytes),
                Err(error) if is_full(&error) && bytes > needed => bytes = (bytes / 2).max(needed),
                Err(error) => return Err(failed(error)),
            }
        }
    }
}

fn no_room(error: io::Error, dir: &Path, path: &Path, bytes: u64) -> WalError {
    if is_full(&error) {
        WalError::Full {
            dir: dir.to_owned(),
            bytes,
        }
    } else {
        WalError::io("prepare the WAL segment", path, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_has_one_spelling_of_its_name() {
        assert_eq!(parse_segment_name("wal-3-000042.log"), Some((3, 42)));
        assert_eq!(
            parse_segment_name("wal-3-1000042.log"),
            Some((3, 1_000_042))
        );
        for name in [
            "wal-3-42.log",
            "wal-03-000042.log",
            "wal-3-000042.tmp",
            "wal--1.log",
            "wal-0-18446744073709551615.log",
            "x",
        ] {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }

    #[test]
    fn holdings_name_the_groups_beyond_their_snapshot() {
        let mut holdings = Holdings::default();
        holdings.note(GroupNumber(4), Index(10));
        holdings.note(GroupNumber(4), Index(7));
        holdings.note(GroupNumber(1), Index(5));
        let covered = |group: GroupNumber| if group.0 == 1 { Index(5) } else { Index(9) };
        assert_eq!(
            holdings.uncovered(&covered).collect::<Vec<_>>(),
            [GroupNumber(4)]
        );
    }
}
