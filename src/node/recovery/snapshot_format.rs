//! Encodes a group's metadata for a snapshot, and loads a snapshot from disk or from another node.

use ringfort_cluster::Old;
use std::io::BufRead;

use ringfort_cluster::entry::EntryError;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{codec, Replica};
use ringfort_durability::snapshot::{SnapshotFile, SnapshotMeta};
use ringfort_durability::{SharedDisk, SnapshotReader};
use ringfort_store::rdb::StreamedRecords;
use ringfort_store::{AccessHistory, Databases, Limits, Timestamp, LIMITS_ALWAYS_HELD};

use super::{new_databases, StartError};
use crate::capability::Capability;
use crate::group::{AppliedPart, GroupReplica};

/// Precedes an [`AppliedPart`]. A topology starts with the format version, which is never 0.
const PART_TAG: u8 = 0;

/// The contents of [`SnapshotMeta::extra`].
pub struct SnapshotExtra {
    pub last_clock_ms: u64,
    pub databases: u16,
    /// Only the first [`LIMITS_ALWAYS_HELD`] are stored here; the others are among the records.
    pub limits: Limits,
    /// Set in a snapshot of the meta group.
    pub topology: Option<Topology>,
    /// Set if the snapshot ends within the entry after its index. The meta group has no such entries.
    pub part: Option<AppliedPart>,
}

/// The encoding of [`SnapshotExtra`]. The topology or the part, if any, follows it.
#[derive(bincode::Encode, bincode::Decode)]
struct ExtraWire {
    last_clock_ms: u64,
    databases: u16,
    limits: [i64; LIMITS_ALWAYS_HELD],
}

/// Why the contents of a snapshot cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum BadRecords {
    #[error(transparent)]
    Newer(EntryError),
    #[error("the snapshot has invalid metadata")]
    Metadata,
    #[error("the snapshot contains an invalid key record")]
    Key,
    #[error("the snapshot contains a key of database {0}, which does not exist")]
    Database(u16),
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
}

impl SnapshotExtra {
    pub fn encode(&self) -> Vec<u8> {
        let wire = ExtraWire {
            last_clock_ms: self.last_clock_ms,
            databases: self.databases,
            limits: self.limits.always_held(),
        };
        let mut bytes = codec::encode(&wire).expect("a few numbers");
        if let Some(topology) = &self.topology {
            bytes.extend(topology.encode().expect("a topology is within its bounds"));
        } else if let Some(part) = &self.part {
            bytes.push(PART_TAG);
            bytes.extend(codec::encode(part).expect("a few numbers"));
        }
        bytes
    }

    /// # Errors
    /// The metadata is invalid, or the snapshot is from a newer version.
    pub fn of(meta: &SnapshotMeta) -> Result<Self, BadRecords> {
        let extra = Self::decode(&meta.extra).ok_or(BadRecords::Metadata)?;
        match Capability::since(meta.semantics).is_supported() {
            true => Ok(extra),
            false => Err(BadRecords::Newer(EntryError::Semantics(meta.semantics))),
        }
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (wire, length) = codec::decode_prefix::<ExtraWire>(bytes).ok()?;
        let (topology, part) = match &bytes[length..] {
            [] => (None, None),
            [PART_TAG, encoded @ ..] => (None, Some(codec::decode(encoded).ok()?)),
            encoded => (Some(Topology::decode(encoded).ok()?), None),
        };
        Some(Self {
            last_clock_ms: wire.last_clock_ms,
            databases: wire.databases,
            limits: Limits::from_numbers(&wire.limits)?,
            topology,
            part,
        })
    }
}

/// The metadata for a snapshot of the group's current state.
pub fn describe(group: &GroupReplica) -> SnapshotMeta {
    let (index, term) = match group.applied() {
        (index, term) if planted!(EntryAppliedTwice) => (index.previous(), term),
        _ if planted!(SnapshotBehindItsIndex) => (group.replica.last_index(), group.replica.term()),
        applied => applied,
    };
    let extra = SnapshotExtra {
        last_clock_ms: group.applied_clock().0,
        databases: group.databases.count() as u16,
        limits: *group.databases.limits(),
        topology: group.meta.as_deref().cloned(),
        part: group.applied_part(),
    };
    SnapshotMeta {
        group: group.stored.file_id,
        index,
        term,
        membership: group.membership.clone(),
        semantics: group.semantics(),
        extra: extra.encode(),
    }
}

/// Whether a snapshot has a part of the entry after its index.
pub fn ends_within_entry(meta: &SnapshotMeta) -> bool {
    SnapshotExtra::decode(&meta.extra).is_some_and(|it| it.part.is_some())
}

/// A snapshot in memory.
pub struct LoadedSnapshot {
    pub meta: SnapshotMeta,
    pub extra: SnapshotExtra,
    pub databases: Databases,
    /// The length of its records.
    pub bytes: u64,
}

impl LoadedSnapshot {
    /// Loads `bytes` of key records into `databases_max` databases that hash with `seed`.
    ///
    /// # Errors
    /// They are invalid, or from a newer version.
    pub fn of_records(
        meta: SnapshotMeta,
        records: impl BufRead,
        bytes: u64,
        databases_max: u32,
        seed: u64,
    ) -> Result<Self, BadRecords> {
        let extra = SnapshotExtra::of(&meta)?;
        let mut databases = new_databases(databases_max, seed, extra.limits);
        let records = StreamedRecords::new(records, bytes as usize);
        for record in records.skip(planted!(SnapshotIncomplete).into()) {
            let mut record = record?.map_err(|_| BadRecords::Key)?;
            if planted!(PromisesNotInSnapshot) && u32::from(record.database) >= databases_max {
                continue;
            }
            if planted!(SessionsNotInSnapshot) && record.key == ringfort_store::SESSIONS_KEY {
                continue;
            }
            // A key without access history counts as used when the snapshot was taken.
            (record.access).get_or_insert(AccessHistory::new(Timestamp(extra.last_clock_ms), 0));
            if Old::KeysAreUnprefixed.is_in(meta.semantics) && databases.is_unprefixed_key(&record)
            {
                databases.set_unprefixed_key(record);
                continue;
            }
            let keyspace = databases.place_of_record(&mut record);
            let keyspace = keyspace.ok_or(BadRecords::Database(record.database))?;
            // At time 0 no key has expired, so all are restored as they were (invariant 3).
            keyspace.set_recorded(record, Timestamp(0));
        }
        Ok(Self {
            meta,
            extra,
            databases,
            bytes,
        })
    }

    /// Replaces the data of a running group.
    pub(crate) fn replace_data_of(self, group: &mut GroupReplica) {
        let clock = Timestamp(self.extra.last_clock_ms);
        group.replace_data(self.meta, self.databases, clock, self.extra.topology);
        if let Some(part) = self.extra.part {
            group.continue_after(part);
        }
    }

    /// The group as of the snapshot's index.
    pub fn into_group(self, replica: Replica) -> GroupReplica {
        let (meta, clock) = (self.meta, Timestamp(self.extra.last_clock_ms));
        let applied = (meta.index, meta.term);
        let mut group = GroupReplica::new(replica.group(), self.databases, replica, applied, clock);
        group.stored.file_id = meta.group;
        group.stored.snapshot_index = meta.index;
        group.membership = meta.membership;
        group.use_semantics(meta.semantics);
        group.meta = self.extra.topology.map(Box::new);
        if let Some(part) = self.extra.part {
            group.continue_after(part);
        }
        group
    }
}

/// Reads and loads a snapshot file; see [`LoadedSnapshot::of_records`].
///
/// # Errors
/// The file is corrupt or from a newer version, or the disk is failing.
pub fn read_snapshot(
    disk: &SharedDisk,
    file: &SnapshotFile,
    databases_max: u32,
    seed: u64,
) -> Result<LoadedSnapshot, StartError> {
    let reader = SnapshotReader::open(disk, file).map_err(StartError::from)?;
    let (path, group) = (file.path.display(), file.group);
    let unreadable = |error: &dyn std::fmt::Display| {
        StartError(format!(
            "cannot load snapshot {path} ({error}): restore the data directory from a backup, or \
             start once with --accept-data-loss to continue without the data of shard {group}"
        ))
    };
    let (meta, bytes) = (reader.meta().clone(), reader.stream_bytes());
    LoadedSnapshot::of_records(meta, reader, bytes, databases_max, seed).map_err(
        |error| match error {
            BadRecords::Newer(error) => StartError(format!("snapshot {path}: {error}")),
            invalid => unreadable(&invalid),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Released versions read and write this encoding.
    #[test]
    fn the_encoding_matches_released_versions() {
        let extra = SnapshotExtra {
            last_clock_ms: 1_700_000_000_123,
            databases: 16,
            limits: Limits {
                zset_max_listpack_value: 65,
                ..Limits::default()
            },
            topology: None,
            part: None,
        };
        let bytes = extra.encode();
        let numbers = [128, 64, -2, 512, 128, 64, 128, 65, 512 << 20];
        let mut wanted = vec![1];
        wanted.extend(1_700_000_000_123u64.to_le_bytes());
        wanted.extend(16u16.to_le_bytes());
        wanted.extend(numbers.iter().flat_map(|number: &i64| number.to_le_bytes()));
        assert_eq!(bytes, wanted);
        let read = SnapshotExtra::decode(&bytes).expect("just written");
        assert_eq!(read.limits, extra.limits);
    }
}
