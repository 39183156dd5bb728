//! Moves the files of an earlier run aside when a diskless run or another cluster makes them outdated, so that they
//! are neither served again nor deleted.

use std::io;
use std::path::{Path, PathBuf};

use ringfort_cluster::NodeId;
use ringfort_durability::{PersistentNodeState, SharedDisk, StateKeeper, MARKER_NAME};

use super::StartError;

const FOLDERS: [&str; 2] = ["snapshots", "wal"];

/// Files that are about to be moved into a folder of the data directory.
pub(super) struct Retirement<'a> {
    disk: &'a SharedDisk,
    dir: &'a Path,
    to: PathBuf,
    names: Vec<&'static str>,
}

impl<'a> Retirement<'a> {
    /// `None` if no run has left data in `dir`.
    pub fn plan(disk: &'a SharedDisk, dir: &'a Path) -> Result<Option<Self>, StartError> {
        let names = data_in(disk, dir)?;
        if names.is_empty() {
            return Ok(None);
        }
        // An interrupted move continues in the same folder, which lacks the remaining names.
        let mut to = PathBuf::new();
        for number in 1.. {
            to = dir.join(format!("retired-{number}"));
            if data_in(disk, &to)?.iter().all(|it| !names.contains(it)) {
                break;
            }
        }
        (disk.create_dir(&to)).map_err(StartError::cannot("create", &to))?;
        Ok(Some(Self {
            disk,
            dir,
            to,
            names,
        }))
    }

    /// Makes the folder a complete data directory, unless an interrupted move has. Only for a single
    /// node: a member of a cluster must never run from its old files.
    pub fn keep_state(&self, node: NodeId, state: PersistentNodeState) -> Result<(), StartError> {
        let opened = StateKeeper::open(self.disk, &self.to, node);
        let (keeper, false) = opened.map_err(StartError::from)? else {
            return Ok(());
        };
        let state = PersistentNodeState {
            in_memory: false,
            ..state
        };
        keeper.change(|it| *it = state).map_err(StartError::from)
    }

    /// Moves the files, durably. Returns their folder.
    pub fn run(self) -> Result<PathBuf, StartError> {
        for name in &self.names {
            let from = self.dir.join(name);
            let moved = self.disk.rename(&from, &self.to.join(name));
            moved.map_err(StartError::cannot("move aside the outdated data in", &from))?;
        }
        for dir in [&self.to, self.dir] {
            (self.disk.sync_dir(dir)).map_err(StartError::cannot("sync", dir))?;
        }
        Ok(self.to)
    }
}

/// The marker comes last, so that an interrupted move is resumed.
fn data_in(disk: &SharedDisk, dir: &Path) -> Result<Vec<&'static str>, StartError> {
    let list = |dir: &Path| match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        listed => listed.map(Some).map_err(StartError::cannot("list", dir)),
    };
    let mut names = Vec::new();
    for folder in FOLDERS {
        names.extend(list(&dir.join(folder))?.map(|_| folder));
    }
    let has_marker = list(dir)?.is_some_and(|files| files.iter().any(|it| it == MARKER_NAME));
    names.extend(has_marker.then_some(MARKER_NAME));
    Ok(names)
}
