//! The files of a backup's log: their names, their header, and reading them. `log_writer.rs` writes them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{GroupId, Index, LogEntry, Term};
use ringfort_node::changefeed::feed::FedEntry;
use ringfort_node::changefeed::feed_wire::{checked, put_entry};

use super::spans::{Checkpoint, LogSpan};
use super::{BackupError, BackupStore};

pub(super) const LOG: &str = "log";
/// The header is stored as an entry of this group, which no cluster has. Versions that know no header skip it.
const HEADER_GROUP: GroupId = GroupId(0xFFFE);

/// The first entry of a file, in JSON. Files of older versions have none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogHeader {
    /// The name under which it was written.
    pub file: String,
    pub cluster: String,
    /// The file that was begun before it, so that an error can name that one if it is gone.
    pub previous: Option<String>,
    /// The latest one when the file was last written.
    pub checkpoint: Option<Checkpoint>,
    /// What the store's span file said by then.
    pub span: Option<LogSpan>,
}

impl LogHeader {
    pub fn encode(&self) -> Bytes {
        let entry = LogEntry {
            index: Index(0),
            term: Term(0),
            kind: EntryKind::Empty,
            data: serde_json::to_vec(self).expect("plain values").into(),
        };
        let mut bytes = Vec::new();
        put_entry(0, HEADER_GROUP, &entry, &mut bytes);
        bytes.into()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogFile {
    /// With its directory.
    pub name: String,
    /// When its first entry arrived.
    pub begun_ms: u64,
    pub run: u64,
}

/// A file that has passed its checks.
pub(super) struct LogContent {
    pub header: Option<LogHeader>,
    pub entries: Vec<FedEntry>,
}

impl LogFile {
    pub fn new(begun_ms: u64, run: u64) -> Self {
        Self {
            name: format!("{LOG}/{begun_ms:014}-{run:x}.log"),
            begun_ms,
            run,
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        let stem = name.strip_prefix(LOG)?.strip_prefix('/')?;
        let (ms, run) = stem.strip_suffix(".log")?.split_once('-')?;
        let file = Self::new(ms.parse().ok()?, u64::from_str_radix(run, 16).ok()?);
        (file.name == name).then_some(file)
    }

    /// All files in a store, the oldest first.
    pub fn all(store: &dyn BackupStore) -> Result<Vec<Self>, BackupError> {
        let names = store.names(LOG)?.into_iter();
        let files = names.filter_map(|name| Self::parse(&format!("{LOG}/{name}")));
        Ok(files.collect())
    }

    /// Announces to the store that these are about to be read.
    pub fn plan_reads(store: &dyn BackupStore, files: &[Self]) {
        store.plan_reads(files.iter().map(|file| file.name.clone()).collect());
    }

    /// Reads the file, and checks its checksum and that it was written under this name for this cluster.
    pub fn open(&self, store: &dyn BackupStore, cluster: &str) -> Result<LogContent, BackupError> {
        let damaged =
            |what: &dyn ToString| BackupError::damaged(store, &self.name, what.to_string());
        let bytes = store.get(&self.name)?;
        let bytes = bytes.ok_or_else(|| damaged(&"is missing"))?;
        let entries = checked(bytes.into()).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let mut entries = entries.map_err(|error| damaged(&error))?;
        let mut header = None;
        if entries.first().is_some_and(|fed| fed.group == HEADER_GROUP) {
            let found = serde_json::from_slice::<LogHeader>(&entries.remove(0).entry.data);
            let found = found.map_err(|error| damaged(&error))?;
            if found.cluster != cluster {
                return Err(damaged(&"belongs to another cluster"));
            }
            if found.file != self.name {
                return Err(damaged(&format!(
                    "has the content of {}; the file was renamed or overwritten",
                    found.file
                )));
            }
            header = Some(found);
        }
        Ok(LogContent { header, entries })
    }
}
