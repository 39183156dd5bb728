//! Snapshot files, each with the state of one group at one index. A snapshot is written to a temporary file and renamed
//! atomically, and is fully verified before it is used. Its contents are opaque here.

mod format;
mod gathering;
mod reader;
#[cfg(test)]
mod tests;
mod transfer;
mod writer;

use std::io;
use std::path::{Path, PathBuf};

use bincode::{Decode, Encode};
use ringfort_cluster::replica::Membership;
use ringfort_cluster::{GroupNumber, Index, Term};

use super::disk::SharedDisk;

pub use format::{CHUNK_BYTES_MAX, META_BYTES_MAX};
pub use reader::SnapshotReader;
pub use transfer::{remove_older, remove_snapshot, IncomingFile, OutgoingFile, ROOM_LEFT_BYTES};
pub use writer::{BackgroundSnapshot, SnapshotInfo, SnapshotWriter, CHUNKS_WAITING_MAX};

/// A snapshot's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotMeta {
    pub group: GroupNumber,
    /// The last index whose effects are in it.
    pub index: Index,
    /// The term of that index.
    pub term: Term,
    /// The membership at that index.
    pub membership: Membership,
    /// The semantics version under which the state was produced.
    pub semantics: u16,
    /// Opaque data of the caller. Together with the other fields, it is limited to `META_BYTES_MAX`.
    pub extra: Vec<u8>,
}

/// Why a snapshot could not be written or used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(
        "snapshot {} is corrupt at byte {offset}: {what}; restore the directory from a backup, or start once with --accept-data-loss to continue without this group's data", path.display()
    )]
    Damaged {
        path: PathBuf,
        offset: u64,
        what: &'static str,
    },
    #[error("snapshot {} has format version {version}, but this ringfort supports version {known}; run the ringfort version that wrote it", path.display())]
    Version {
        path: PathBuf,
        version: u32,
        known: u32,
    },
    /// The previous snapshot and the log are intact. Retry when there is free space.
    #[error("the disk is full: snapshot {} was aborted; free disk space", path.display())]
    Full { path: PathBuf },
    #[error("cannot {action} snapshot {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("cannot store the metadata of snapshot {}: {what}", path.display())]
    Meta { path: PathBuf, what: String },
}

impl SnapshotError {
    /// A short description for another node, without local paths or advice for the operator.
    #[must_use]
    pub fn in_short(&self) -> String {
        match self {
            Self::Damaged { offset, what, .. } => format!("corrupt at byte {offset}: {what}"),
            Self::Version { version, known, .. } => {
                format!("format version {version}, but only version {known} is supported")
            }
            Self::Full { .. } => "the disk is full".into(),
            Self::Io { action, source, .. } => format!("cannot {action} it: {source}"),
            Self::Meta { what, .. } => format!("metadata: {what}"),
        }
    }

    fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        if super::disk::is_full(&source) {
            Self::Full {
                path: path.to_owned(),
            }
        } else {
            Self::Io {
                action,
                path: path.to_owned(),
                source,
            }
        }
    }
}

/// A snapshot file in the directory, whose contents have not been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub group: GroupNumber,
    pub index: Index,
    pub path: PathBuf,
}

/// Durably removes all snapshots of a group, except those still being written.
///
/// # Errors
/// A failing disk; some may remain.
pub fn remove_snapshots(
    disk: &SharedDisk,
    dir: &Path,
    group: GroupNumber,
) -> Result<(), SnapshotError> {
    let names = disk.list(dir);
    for name in names.map_err(|error| SnapshotError::io("list", dir, error))? {
        if format::parse_name(&name).is_some_and(|(of, _)| of == group) {
            let path = dir.join(name);
            disk.remove(&path)
                .map_err(|error| SnapshotError::io("remove", &path, error))?;
        }
    }
    disk.sync_dir(dir)
        .map_err(|error| SnapshotError::io("sync the directory of", dir, error))
}

/// The newest snapshot of every group, in group order. Removes the leftovers of a crash: partly written files, and
/// snapshots that a newer one has replaced.
///
/// # Errors
/// A failing disk.
pub fn find_snapshots(disk: &SharedDisk, dir: &Path) -> Result<Vec<SnapshotFile>, SnapshotError> {
    let names = disk
        .list(dir)
        .map_err(|error| SnapshotError::io("list", dir, error))?;
    let remove = |path: &Path| {
        disk.remove(path)
            .map_err(|error| SnapshotError::io("remove", path, error))
    };
    for name in names.iter().filter(|name| format::is_leftover(name)) {
        remove(&dir.join(name))?;
    }
    let mut files: Vec<SnapshotFile> = names
        .iter()
        .filter_map(|name| {
            let (group, index) = format::parse_name(name)?;
            Some(SnapshotFile {
                group,
                index,
                path: dir.join(name),
            })
        })
        .collect();
    files.sort_by_key(|file| (file.group, std::cmp::Reverse(file.index)));
    let mut newest: Vec<SnapshotFile> = Vec::new();
    for file in files {
        if newest.last().is_some_and(|last| last.group == file.group) {
            // The newer snapshot has its final name, so it is complete and durable.
            remove(&file.path)?;
        } else {
            newest.push(file);
        }
    }
    Ok(newest)
}
