//! Loads the snapshots of this node's replicas at start-up, and removes those of dropped ones.

use std::collections::BTreeMap;
use std::path::Path;

use ringfort_cluster::GroupNumber;
use ringfort_durability::snapshot::{find_snapshots, remove_snapshots, SnapshotFile};
use ringfort_durability::{SharedDisk, SnapshotReader};

use super::rebuild::Rebuild;
use super::replicas::{identify, placeholder, RecoveryInputs};
use super::{read_snapshot, SnapshotSize, StartError};
use crate::group::GroupReplica;

#[derive(Default)]
pub(super) struct RecoveredSnapshots {
    /// In the order of the groups.
    pub sizes: Vec<SnapshotSize>,
    /// Groups whose unreadable snapshot was skipped under `--accept-data-loss`.
    pub skipped: Vec<GroupNumber>,
    files: BTreeMap<GroupNumber, SnapshotFile>,
}

impl RecoveredSnapshots {
    /// Replaces each of the empty `shards` by its snapshot, if it has one.
    pub fn load(
        disk: &SharedDisk,
        dir: &Path,
        groups: &mut [GroupReplica],
        rebuild: &mut Rebuild,
    ) -> Result<Self, StartError> {
        let (inputs, mut found) = (rebuild.inputs, Self::default());
        found.sizes.resize(groups.len(), SnapshotSize::default());
        for file in find_snapshots(disk, dir).map_err(StartError::from)? {
            let (number, path) = (file.group, &file.path);
            let at = inputs.position(number);
            if at >= groups.len() && !inputs.is_forgotten(number) {
                return Err(StartError(format!(
                    "{} is a snapshot of group {number}, which does not exist: move the file out \
                     of the data directory",
                    path.display()
                )));
            }
            if inputs.replica(number).is_none() {
                // The removal must be durable before the log records it (`RecordItem::Forget`).
                let removed = disk.remove(path).and_then(|()| disk.sync_dir(dir));
                removed.map_err(StartError::cannot("remove", path))?;
                continue;
            }
            let mut is_discarded = || {
                let opened = SnapshotReader::open(disk, &file);
                opened.is_err_and(|error| rebuild.corrupt_snapshot(number, &error))
            };
            match load_group(disk, &file, inputs) {
                Ok(loaded) => {
                    (groups[at], found.sizes[at]) = loaded;
                    found.files.insert(number, file);
                }
                // The file is removed later, once the discard is durable.
                Err(_) if is_discarded() => {}
                Err(error) if inputs.startup.accept_data_loss => {
                    // Renamed so that the next start does not need the flag, and kept for salvage.
                    let mut aside = path.clone().into_os_string();
                    aside.push(".damaged");
                    tracing::error!(
                        shard = %number,
                        %error,
                        "continuing without an unreadable snapshot (--accept-data-loss); the file \
                         is kept with the suffix .damaged"
                    );
                    let renamed = disk.rename(path, Path::new(&aside));
                    let synced = renamed.and_then(|()| disk.sync_dir(dir));
                    synced.map_err(StartError::cannot("rename", path))?;
                    found.skipped.push(number);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The group as it was before log replay.
    pub fn reload(
        &self,
        disk: &SharedDisk,
        inputs: &RecoveryInputs,
        number: GroupNumber,
    ) -> Result<GroupReplica, StartError> {
        match self.files.get(&number) {
            Some(file) => Ok(load_group(disk, file, inputs)?.0),
            None => Ok(inputs.empty(number)),
        }
    }

    /// Removes the snapshots of a discarded replica.
    pub fn remove(
        &mut self,
        disk: &SharedDisk,
        dir: &Path,
        inputs: &RecoveryInputs,
        of: GroupNumber,
    ) -> Result<(), StartError> {
        self.sizes[inputs.position(of)] = SnapshotSize::default();
        remove_snapshots(disk, dir, of).map_err(StartError::from)
    }
}

fn load_group(
    disk: &SharedDisk,
    file: &SnapshotFile,
    inputs: &RecoveryInputs,
) -> Result<(GroupReplica, SnapshotSize), StartError> {
    let loaded = read_snapshot(disk, file, inputs.startup.databases, inputs.seed)?;
    let (bytes, number) = (loaded.bytes, loaded.meta.group);
    let mut group = loaded.into_group(placeholder(inputs.group(number)));
    identify(&mut group, &inputs.map);
    let size = SnapshotSize {
        bytes,
        memory_bytes: group.databases.bytes() as u64,
    };
    Ok((group, size))
}
