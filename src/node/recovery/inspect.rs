//! Checks a data directory against the settings before a start, without locking or changing
//! it. Reads neither snapshots nor the log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ringfort_durability::{Marker, RealDisk, SharedDisk};
use ringfort_settings::{Durability, Startup};
use rustix::fs::{access, Access};

use super::directory::{newest_topology, open_state};
use super::{check_settings, StartError};

/// Returns whether a node has run in the directory before.
///
/// # Errors
/// The reason for which a start would refuse the directory.
pub fn inspect_directory(startup: &Startup) -> Result<bool, StartError> {
    let dir = &startup.dir;
    // A start creates the directories that are missing.
    let existing = dir.ancestors().find(|path| path.exists());
    let existing = existing.unwrap_or(Path::new("."));
    check_writable_directory(existing)
        .map_err(|error| StartError(format!("dir: {}: {error}", existing.display())))?;
    let disk: SharedDisk = Arc::new(RealDisk);
    let marker = match Marker::read(&disk, dir) {
        Ok(Some(marker)) if marker.cluster_state => marker,
        Err(error) if startup.durability != Durability::None => {
            return Err(StartError::from(error))
        }
        other => return Ok(!matches!(other, Ok(None)) || dir.join("cluster-state").exists()),
    };
    let state = open_state(&disk, dir, marker.node_id, Some(&marker))?.state();
    // After a diskless run, the marker describes files that a start moves aside.
    if let Some(topology) = newest_topology(&state)?.filter(|_| !state.in_memory) {
        check_settings(Some(&marker), startup, &topology)?;
    }
    Ok(true)
}

/// Whether the directory is that of a single node whose last run kept its keys on disk. False if it cannot be read, which a start reports.
pub fn is_standalone_store(dir: &Path) -> bool {
    let disk: SharedDisk = Arc::new(RealDisk);
    let Ok(Some(marker)) = Marker::read(&disk, dir) else {
        return false;
    };
    let state = open_state(&disk, dir, marker.node_id, Some(&marker));
    state.map(|keeper| keeper.state()).is_ok_and(|state| {
        let topology = newest_topology(&state);
        !state.in_memory && topology.is_ok_and(|it| it.is_none_or(|it| it.nodes.len() == 1))
    })
}

/// Checks that this process could create a file in `dir`.
///
/// # Errors
/// It is missing, is not a directory, or is not writable.
pub fn check_writable_directory(dir: &Path) -> io::Result<()> {
    // The `.` makes the call fail for anything but a directory.
    Ok(access(dir.join("."), Access::WRITE_OK | Access::EXEC_OK)?)
}
