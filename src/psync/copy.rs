//! The RDB file of a full sync: a consistent backup into a temporary directory, then converted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use ringfort_backup::{
    back_up, private, restore, BackupError, BackupOptions, BackupStore, ClusterNodes,
    DirectoryStore, RestorePoint,
};
use ringfort_cluster::GroupId;
use ringfort_commands::report::RINGFORT_VERSION;
use ringfort_commands::ReplconfOptions;
use ringfort_node::changefeed::psync::RdbFile;
use ringfort_node::search::StoredDefinition;
use ringfort_store::rdb::RdbWriter;

const BUFFER_BYTES: usize = 256 << 10;

/// Copies are made one at a time, because each needs disk space for all data.
static COPY_LOCK: Mutex<()> = Mutex::new(());

/// A copy, and the position at which its stream continues.
pub struct FullCopy {
    pub copy: RdbFile,
    /// The index of the last entry included, per shard.
    pub reached: BTreeMap<GroupId, u64>,
    /// The code of each library.
    pub functions: Vec<Vec<u8>>,
    pub indexes: Vec<StoredDefinition>,
}

/// Copies all keys and functions. Fails when `stop` is set.
pub fn make(
    nodes: &ClusterNodes,
    traits: &ReplconfOptions,
    stop: &AtomicBool,
) -> Result<FullCopy, BackupError> {
    let _alone = COPY_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if stop.load(Relaxed) {
        return Err(BackupError::Nodes("stopped before the copy began".into()));
    }
    let place = private::temporary_directory(&std::env::temp_dir());
    let place = place.map_err(BackupError::Output)?;
    let store = TemporaryStore(DirectoryStore::new(place.path().to_path_buf()));
    back_up(nodes, &store, &BackupOptions::default(), stop, &mut |_| ())?;
    let mut point_in_time = restore(&store, RestorePoint::Backup, None)?;
    if !traits.takes_data_alone {
        point_in_time = point_in_time.unsettled();
    }
    let functions = point_in_time.functions()?;
    let (file, out) = scratch_file()?;
    let writer = writer(out, traits)?;
    point_in_time.write_into(writer, &functions)?;
    Ok(FullCopy {
        copy: finished(file)?,
        reached: point_in_time.reached().clone(),
        functions,
        indexes: point_in_time.indexes()?,
    })
}

/// A copy with functions only, or an empty one.
pub fn without_keys(
    traits: &ReplconfOptions,
    functions: &[Vec<u8>],
) -> Result<RdbFile, BackupError> {
    let (file, out) = scratch_file()?;
    let mut writer = writer(out, traits)?;
    let wanted = functions.iter().filter(|_| !traits.leaves_functions);
    for code in wanted {
        writer.function(code).map_err(BackupError::Output)?;
    }
    writer.end().map_err(BackupError::Output)?;
    finished(file)
}

/// An anonymous temporary file, and a writer for it.
fn scratch_file() -> Result<(File, BufWriter<File>), BackupError> {
    let file = tempfile::tempfile().map_err(BackupError::Output)?;
    let out = file.try_clone().map_err(BackupError::Output)?;
    Ok((file, BufWriter::with_capacity(BUFFER_BYTES, out)))
}

fn writer<W: Write>(out: W, traits: &ReplconfOptions) -> Result<RdbWriter<W>, BackupError> {
    let writer = match traits.is_old() {
        true => RdbWriter::for_older(out, RINGFORT_VERSION),
        false => RdbWriter::new(out, RINGFORT_VERSION),
    };
    writer.map_err(BackupError::Output)
}

fn finished(file: File) -> Result<RdbFile, BackupError> {
    let bytes = file.metadata().map_err(BackupError::Output)?.len();
    let file = Arc::new(file);
    Ok(RdbFile { file, bytes })
}

/// A directory store that skips syncing.
struct TemporaryStore(DirectoryStore);

impl BackupStore for TemporaryStore {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.read(name)
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        self.0.has(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.0.write(name, bytes)
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.0.list(directory)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn settle(&self) -> io::Result<()> {
        Ok(())
    }

    fn place(&self, name: &str) -> String {
        self.0.place(name)
    }
}
