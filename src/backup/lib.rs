//! Cluster backups: shard snapshots plus the log entries that follow them, for point-in-time
//! recovery. Independent of HTTP and the command line: the caller supplies the nodes ([`Nodes`])
//! and the backup location ([`BackupStore`]).

#![forbid(unsafe_code)]

mod caching;
mod catalog;
mod cluster_nodes;
mod continuity;
mod cut;
mod feeds;
mod flushes;
mod format;
mod freshness;
mod gather;
mod joins;
mod large_file;
mod lease;
mod log_files;
mod log_writer;
mod pieces;
mod point_in_time;
pub mod private;
mod prune;
mod read_ahead;
mod resume;
mod snapshots;
mod sources;
mod spans;
mod store;
mod transfer;

pub use caching::CachingStore;
pub use catalog::{survey, RestorePoint, Survey};
pub use cluster_nodes::{ClusterNodes, FeedTransport};
pub use feeds::{feeds_of, positions, shards_in, LogRead, Nodes};
pub use format::{timestamp_text, BackupView};
pub use gather::{back_up, BackupEvent, BackupOptions, BackupReport, Follow};
pub use point_in_time::{restore, PointInTime};
pub use read_ahead::ReadAheadStore;
pub use spans::LogSpan;
pub use store::{BackupStore, DirectoryStore};
pub use transfer::{for_each_parallel, Permit, Permits};

pub use ringfort_node::changefeed::saved_config::{SavedConfig, SavedUser};

use ringfort_node::os::background;

/// A backup can wait, clients cannot: has this thread leave the processors to others, and every thread that it starts from now on.
pub fn step_back() {
    background::step_back(background::FAR);
}

/// Why a backup could not be made or used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("cannot {action} {place}: {error}")]
    BackupStore {
        action: &'static str,
        place: String,
        error: std::io::Error,
    },
    /// Names the file.
    #[error("{place}: {what}")]
    Damaged { place: String, what: String },
    /// A node, or all of them.
    #[error("{0}")]
    Nodes(String),
    /// No copy of some groups is known to be current.
    #[error("{0}")]
    Unconfirmed(String),
    #[error("cannot write: {0}")]
    Output(std::io::Error),
    /// What is asked for cannot be had from these backups.
    #[error("{0}")]
    Missing(String),
}

impl BackupError {
    fn damaged(store: &dyn BackupStore, name: &str, what: impl ToString) -> Self {
        Self::Damaged {
            place: store.place(name),
            what: what.to_string(),
        }
    }
}
