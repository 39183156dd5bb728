//! The state that survives a restart: the write-ahead log, snapshots, the data directory's marker, and the node's
//! identity and cluster state. All of it goes through a `Disk`, which is the file system in production and a
//! fault-injecting in-memory disk in the simulator. Entries and snapshot contents are opaque here. `README.md` in this
//! directory describes the file formats.

pub mod disk;
pub mod identity;
pub mod marker;
pub mod memory_disk;
pub mod private;
#[cfg(any(test, feature = "testing"))]
pub mod sim_disk;
pub mod snapshot;
pub mod state;
pub mod wal;

mod huge_page;
mod outdated;
mod real_disk;
mod window;
mod worker;

pub use disk::{Disk, DiskFile, DiskLock, SharedDisk, SharedFile};
pub use huge_page::HugePage;
pub use identity::{node_identity, stored_identity};
pub use marker::{
    boot_id, lock_directory, DirectoryError, DurabilityMode, LastStop, Marker, MARKER_NAME,
};
pub use memory_disk::MemoryDisk;
pub use real_disk::RealDisk;
#[cfg(any(test, feature = "testing"))]
pub use sim_disk::{DiskCall, SimDisk};
pub use snapshot::{
    BackgroundSnapshot, SnapshotInfo, SnapshotMeta, SnapshotReader, SnapshotWriter,
};
pub use state::{PersistentNodeState, ReplicaError, StateKeeper};
pub use wal::{recover, RecoverOptions, Wal, WalOptions};
pub use worker::{DiskWorker, QueueFull, SyncFailed, DISK_JOBS_MAX};
