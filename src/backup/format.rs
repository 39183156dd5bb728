//! The layout of a backup location. Metadata is readable JSON, and unknown fields are ignored.
//!
//! ```text
//! ringfort-backup.json      which cluster this is
//! backups/<time>.json       manifest of a backup: each shard's log index and pieces
//! pieces/<2>/<sha-256>.lz4  parts of snapshots
//! log/<time>-<run>.log      entries in the change feed's format, named by first arrival
//! spans/<time>.json         a period without a gap in the log, and the last index of each shard in it
//! newest-backup.json        the moment of the newest backup, so that the loss of its manifest is noticed
//! leases/, pruning.json     see lease.rs and prune.rs
//! ```
//!
//! A split is a record in the log (`changefeed/split_record.rs`). A manifest lists a shard that split
//! off during the backup under `replayed`, unless it has a snapshot of it.
//!
//! Times are milliseconds since 1970, in 14 digits, so that names sort chronologically.

use std::collections::BTreeMap;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use serde::{Deserialize, Serialize};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{codec, GroupId, Index};
use ringfort_durability::snapshot::SnapshotMeta;

use super::spans::Checkpoint;
use super::{BackupError, BackupStore};

/// Raised by a change that older versions would misread. Format 2 added splits, and 3 shared groups.
const FORMAT: u32 = 3;
const HEAD: &str = "ringfort-backup.json";
const NEWEST: &str = "newest-backup.json";
const BACKUPS: &str = "backups";

/// Whose backups lie here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoreHead {
    format: u32,
    pub cluster: String,
    /// With which the cluster was founded.
    pub shards: u32,
}

/// One backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// Of the program that made it.
    pub version: String,
    /// When it was begun, and the moment whose data it has: milliseconds since 1970.
    pub began_ms: u64,
    pub moment_ms: u64,
    pub databases: u32,
    /// The newest log file when it was finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_file: Option<String>,
    pub groups: Vec<GroupBackup>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) replayed: Vec<ReplayedGroup>,
    /// The founding groups that had joined others and were retired when it began.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) retired: Vec<u32>,
    /// The groups whose copies no leader has confirmed (`--allow-stale`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) stale: Vec<u32>,
}

/// A shard without a snapshot: its keys are in that of the shard from which it split off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplayedGroup {
    pub group: u32,
    /// As in [`GroupBackup`]. `None` if it split off after the moment of the backup.
    pub until: Option<u64>,
    pub logged: u64,
}

/// What a backup has of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupBackup {
    /// As all nodes number it; 65535 is the one that decides about the cluster.
    pub group: u32,
    /// No other node had a copy.
    pub alone: bool,
    /// The snapshot's last entry, and the last one at the moment of the backup.
    pub from: u64,
    pub until: u64,
    /// The last entry in the log when the backup was finished: those after `until` complete commands over several shards. Older versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) logged: Option<u64>,
    pub keys: u64,
    pub bytes: u64,
    /// What the snapshot says of itself.
    meta: String,
    /// CRC-64 of all pieces together, as Redis reckons it. The first versions have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sum: Option<String>,
    pub(super) pieces: Vec<String>,
}

/// What people want to know of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BackupView {
    pub moment_ms: u64,
    pub keys: u64,
    pub bytes: u64,
    /// It may lack writes that were acknowledged before its moment.
    pub stale: bool,
}

impl GroupBackup {
    pub(super) fn new(group: GroupId, alone: bool, meta: &SnapshotMeta, keys: u64) -> Self {
        let encoded = codec::encode(meta).expect("a snapshot has stored it");
        Self {
            group: group.0,
            alone,
            from: meta.index.0,
            until: meta.index.0,
            logged: None,
            keys,
            bytes: 0,
            meta: STANDARD.encode(encoded),
            sum: None,
            pieces: Vec::new(),
        }
    }

    /// The last entry that the backup needs.
    pub(super) fn logged(&self) -> u64 {
        self.logged.unwrap_or(0).max(self.until)
    }

    pub(super) fn meta(&self) -> Option<SnapshotMeta> {
        let bytes = STANDARD.decode(&self.meta).ok()?;
        let meta: SnapshotMeta = codec::decode(&bytes).ok()?;
        (meta.index == Index(self.from)).then_some(meta)
    }
}

impl Manifest {
    pub(super) fn new(version: &str, (began_ms, moment_ms): (u64, u64), databases: u32) -> Self {
        Self {
            format: FORMAT,
            version: version.into(),
            began_ms,
            moment_ms,
            databases,
            last_file: None,
            groups: Vec::new(),
            replayed: Vec::new(),
            retired: Vec::new(),
            stale: Vec::new(),
        }
    }

    pub(super) fn snapshot_of(&self, group: GroupId) -> Option<&GroupBackup> {
        let found = self.groups.binary_search_by_key(&group.0, |it| it.group);
        found.ok().map(|at| &self.groups[at])
    }

    /// The last entry of each group at the moment of the backup.
    pub(super) fn cut(&self) -> BTreeMap<GroupId, u64> {
        let groups = self.groups.iter().map(|it| (GroupId(it.group), it.until));
        let replayed = self.replayed.iter();
        let replayed = replayed.filter_map(|it| Some((GroupId(it.group), it.until?)));
        groups.chain(replayed).collect()
    }

    pub(super) fn name(moment_ms: u64) -> String {
        time_name(BACKUPS, moment_ms)
    }

    /// Publishes the backup, and reads it back the way a restore finds it.
    pub(super) fn write(&self, store: &dyn BackupStore) -> Result<(), BackupError> {
        let name = Self::name(self.moment_ms);
        // Everything that it refers to must be durable first.
        store.make_last()?;
        store.put(&name, &json(self))?;
        store.make_last()?;
        if !Self::timestamps(store)?.contains(&self.moment_ms) {
            let what = "was written, but is not in the listing of its directory, so a restore would not find this backup";
            return Err(BackupError::damaged(store, &name, what));
        }
        if Self::read(store, self.moment_ms)? != *self {
            let what =
                "was written, but reads back with different content; check the backup storage";
            return Err(BackupError::damaged(store, &name, what));
        }
        // Only a hint: a store that forbids overwriting still takes backups.
        let _ = store.write(NEWEST, &json(&self.moment_ms));
        Ok(())
    }

    pub fn view(&self) -> BackupView {
        BackupView {
            moment_ms: self.moment_ms,
            keys: self.groups.iter().map(|group| group.keys).sum(),
            bytes: self.groups.iter().map(|group| group.bytes).sum(),
            stale: !self.stale.is_empty(),
        }
    }

    /// The moments of all backups in a store, the oldest first.
    pub(super) fn timestamps(store: &dyn BackupStore) -> Result<Vec<u64>, BackupError> {
        times_in(store, BACKUPS)
    }

    pub(super) fn read(store: &dyn BackupStore, moment_ms: u64) -> Result<Self, BackupError> {
        let name = Self::name(moment_ms);
        let what = match read::<Self>(store, &name)? {
            Some(manifest) if manifest.moment_ms == moment_ms => return Ok(manifest),
            Some(other) => format!(
                "has the content of {}; the file was renamed or overwritten",
                Self::name(other.moment_ms)
            ),
            None => "is missing".into(),
        };
        Err(BackupError::damaged(store, &name, what))
    }

    /// Checks that it has every shard of the cluster.
    pub(super) fn check_groups(
        &self,
        store: &dyn BackupStore,
        head: &StoreHead,
    ) -> Result<(), BackupError> {
        let mut shards = (0..head.shards).map(GroupId);
        let is_listed =
            |group: GroupId| self.snapshot_of(group).is_some() || self.retired.contains(&group.0);
        let is_sorted = self.groups.is_sorted_by(|a, b| a.group < b.group);
        if is_sorted && shards.all(is_listed) && is_listed(META_GROUP) {
            return Ok(());
        }
        let what = format!("does not list the {} shards that {HEAD} names", head.shards);
        Err(BackupError::damaged(
            store,
            &Self::name(self.moment_ms),
            what,
        ))
    }

    pub(super) fn pieces(&self) -> impl Iterator<Item = &String> {
        self.groups.iter().flat_map(|group| &group.pieces)
    }

    pub(super) fn checkpoint(&self) -> Checkpoint {
        let reached = self.groups.iter().map(|it| (it.group, it.logged()));
        let replayed = self.replayed.iter().map(|it| (it.group, it.logged));
        Checkpoint {
            at_ms: self.moment_ms,
            reached: reached.chain(replayed).collect(),
            last_file: self.last_file.clone(),
        }
    }
}

/// Milliseconds since 1970 as a date that `--at` accepts.
pub fn timestamp_text(ms: u64) -> String {
    let timestamp = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    let text = timestamp
        .ok()
        .and_then(|timestamp| timestamp.format(&Rfc3339).ok());
    text.unwrap_or_else(|| ms.to_string())
}

/// The name of a manifest or a span.
pub(super) fn time_name(directory: &str, ms: u64) -> String {
    format!("{directory}/{ms:014}.json")
}

/// The times of the manifests or spans in a directory, in order. Other files are ignored.
pub(super) fn times_in(store: &dyn BackupStore, directory: &str) -> Result<Vec<u64>, BackupError> {
    let time = |name: &String| {
        let digits = name.strip_suffix(".json").filter(|it| it.len() == 14)?;
        digits.parse().ok()
    };
    Ok(store.names(directory)?.iter().filter_map(time).collect())
}

/// The moment of the backup that was finished last, if its writer has recorded it.
pub(super) fn newest_backup_ms(store: &dyn BackupStore) -> Result<Option<u64>, BackupError> {
    let text = store.get(NEWEST)?.unwrap_or_default();
    Ok(serde_json::from_slice(&text).ok())
}

/// Has the store belong to a cluster, or finds that it does.
pub(super) fn claim(
    store: &dyn BackupStore,
    cluster: &str,
    shards: u32,
) -> Result<(), BackupError> {
    match read::<StoreHead>(store, HEAD)? {
        None => store.put(
            HEAD,
            &json(&StoreHead {
                format: FORMAT,
                cluster: cluster.into(),
                shards,
            }),
        ),
        Some(head) if head.cluster == cluster => Ok(()),
        Some(head) => {
            let other = head.cluster;
            Err(BackupError::Missing(format!(
                "{} contains backups of another cluster ({other}; this cluster is {cluster}); use a different location",
                store.place("")
            )))
        }
    }
}

/// Whose backups these are.
pub(super) fn head(store: &dyn BackupStore) -> Result<StoreHead, BackupError> {
    match read(store, HEAD)? {
        Some(head) => Ok(head),
        None if Manifest::timestamps(store)?.is_empty() => {
            let place = store.place("");
            Err(BackupError::Missing(format!(
                "there is no backup in {place}"
            )))
        }
        None => Err(BackupError::damaged(store, HEAD, "is missing")),
    }
}

trait Versioned {
    fn format(&self) -> u32;
}

impl Versioned for StoreHead {
    fn format(&self) -> u32 {
        self.format
    }
}

impl Versioned for Manifest {
    fn format(&self) -> u32 {
        self.format
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    let mut text = serde_json::to_vec_pretty(value).expect("plain values");
    text.push(b'\n');
    text
}

fn read<T: Versioned + for<'a> Deserialize<'a>>(
    store: &dyn BackupStore,
    name: &str,
) -> Result<Option<T>, BackupError> {
    let Some(text) = store.get(name)? else {
        return Ok(None);
    };
    let damaged = |what: String| BackupError::damaged(store, name, what);
    let value: T = serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
    match value.format() {
        0..=FORMAT => Ok(Some(value)),
        newer => Err(BackupError::Missing(format!(
            "{}: has backup format {newer}, but this version supports only up to {FORMAT}; use a newer ringfort",
            store.place(name)
        ))),
    }
}
