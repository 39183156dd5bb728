//! The errors of the WAL, worded for the operator.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// Why the WAL could not write or sync a record.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// Possibly temporary. Refuse writes, keep serving reads, and retry with the next write.
    #[error("the disk is full: cannot append {bytes} bytes to the WAL in {} without using the space reserved for snapshots; writes are refused until space is freed", dir.display())]
    Full { dir: PathBuf, bytes: u64 },
    #[error(
        "a log record of {bytes} bytes exceeds the limit of {max} bytes; send smaller batches"
    )]
    TooLarge { bytes: usize, max: usize },
    /// The record is not in the log. It stays in the buffer, so `write` may be retried.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// Fatal. Nothing more may be acknowledged, and retrying the sync would not help. Stop the process.
    #[error("fsync of the WAL {} failed ({reason}): unsynced records may be lost, so the node must stop; check the disk, then restart", path.display())]
    SyncFailed { path: PathBuf, reason: String },
}

impl WalError {
    pub(super) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }

    /// Whether the disk was full, so that a later retry may succeed.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }
}

/// A part of the log that was durable, but is now corrupt or missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub path: PathBuf,
    /// Byte offset of the first bad record.
    pub offset: u64,
    pub what: &'static str,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "WAL segment {} is corrupt at byte {}: {}; this node is the only replica: restore the directory from a backup, \
             or start once with --accept-data-loss to drop everything from that record on",
            self.path.display(),
            self.offset,
            self.what
        )
    }
}

/// Why the log could not be read back.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{0}")]
    Damaged(Damage),
    #[error("WAL segment {} has format version {version}, but this ringfort supports version {known}; run the ringfort version that wrote it", path.display())]
    Version {
        path: PathBuf,
        version: u32,
        known: u32,
    },
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The consumer rejected a valid record.
    #[error("WAL segment {} has a record at byte {offset} that cannot be replayed: {source}", path.display())]
    Refused {
        path: PathBuf,
        offset: u64,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("cannot use the WAL in {}: {source}", dir.display())]
    Unfit {
        dir: PathBuf,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl RecoverError {
    pub(super) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }
}
