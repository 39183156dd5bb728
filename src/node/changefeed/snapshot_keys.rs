//! Iterates over the keys of a snapshot offline, without building hash tables.

use ringfort_cluster::entry::Ownership;
use ringfort_cluster::Old;
use ringfort_durability::snapshot::SnapshotMeta;
use ringfort_store::rdb::{KeyRecord, KeyRecords};
use ringfort_store::{client_key, Databases, KeyMarks, Timestamp, ValueRef};

use super::image::HASH_SEED;
use crate::group::split::ownership_in;
use crate::recovery::{new_databases, BadRecords, SnapshotExtra};

/// A snapshot without open transactions. Those depend on other groups, and need a
/// [`GroupImage`](super::image::GroupImage).
pub struct SnapshotKeys {
    records: Vec<u8>,
    /// The valid length of `records`.
    len: usize,
    /// The snapshot's records other than keys.
    metadata: Databases,
    clock: Timestamp,
}

impl SnapshotKeys {
    /// Validates the first `len` bytes of `records`. `None` if there are open transactions, or keys that only a table
    /// can sort out ([`Databases::set_unprefixed_key`]).
    pub fn new(
        meta: &SnapshotMeta,
        records: Vec<u8>,
        len: usize,
        databases: u32,
    ) -> Result<Option<Self>, BadRecords> {
        let extra = SnapshotExtra::of(meta)?;
        let mut metadata = new_databases(databases, HASH_SEED, extra.limits);
        let mut reader = KeyRecords::new(&records[..len]);
        let mut has_unprefixed_keys = false;
        let mut take = |database, key: &[u8], marks: KeyMarks, value: ValueRef<'_>| {
            if u32::from(database) < databases && client_key(database, key).is_some() {
                return Ok::<(), BadRecords>(());
            }
            let mut record = KeyRecord {
                access: None,
                database,
                key: key.to_vec(),
                deadline: marks.deadline,
                item_flags: marks.item_flags,
                version: marks.version,
                value: value.to_value(),
            };
            has_unprefixed_keys |=
                Old::KeysAreUnprefixed.is_in(meta.semantics) && metadata.is_unprefixed_key(&record);
            metadata
                .place_of_record(&mut record)
                .ok_or(BadRecords::Database(database))?
                .set_recorded(record, Timestamp(0));
            Ok(())
        };
        while let Some(taken) = reader.show_next(&mut take) {
            taken.map_err(|_| BadRecords::Key)??;
        }
        if has_unprefixed_keys || !metadata.txn_records().is_empty() {
            return Ok(None);
        }
        metadata.recall();
        Ok(Some(Self {
            records,
            len,
            metadata,
            clock: Timestamp(extra.last_clock_ms),
        }))
    }

    /// Visits all unexpired keys, with wall-clock expiry times, until `visit` fails.
    pub fn for_each<E>(
        &self,
        mut visit: impl FnMut(u16, &[u8], KeyMarks, ValueRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut reader = KeyRecords::new(&self.records[..self.len]);
        let mut show = |database, key: &[u8], marks: KeyMarks, value: ValueRef<'_>| {
            let is_expired = marks.deadline.is_some_and(|at| at < self.clock);
            let Some(key) = client_key(database, key).filter(|_| !is_expired) else {
                return Ok(());
            };
            let deadline = marks.deadline.map(|at| self.metadata.wall_at(at));
            visit(database, key, KeyMarks { deadline, ..marks }, value)
        };
        // `new` has validated the records.
        while let Some(Ok(shown)) = reader.show_next(&mut show) {
            shown?;
        }
        Ok(())
    }

    pub fn limits(&self) -> &ringfort_store::Limits {
        self.metadata.limits()
    }

    /// The slots that an entry has given to the group.
    pub fn ownership(&self) -> Option<Ownership> {
        ownership_in(&self.metadata)
    }

    /// Returns the buffer for reuse.
    pub fn into_buffer(self) -> Vec<u8> {
        self.records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changefeed::image::GroupImage;
    use crate::recovery::describe;
    use crate::testing::{Alone, FakeClient};
    use ringfort_cluster::GroupId;
    use ringfort_store::rdb::{encode_value, put_record, Form};

    type Shown = Vec<(u16, Vec<u8>, Option<Timestamp>, u64, Vec<u8>)>;

    fn shown(database: u16, key: &[u8], marks: KeyMarks, value: ValueRef<'_>, all: &mut Shown) {
        let mut bytes = Vec::new();
        encode_value(value, Form::Dump, &mut bytes);
        let (deadline, flags) = (marks.deadline, marks.item_flags);
        all.push((database, key.to_vec(), deadline, flags, bytes));
    }

    #[test]
    fn a_snapshot_shows_the_keys_that_a_table_of_them_would_show() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Alone::start(dir.path(), "everysec");
        let mut client = FakeClient::of(&mut node.worker);
        for words in [
            "SET string text",
            "SET number 17",
            "SET soon x PXAT 99999999999999",
            "RPUSH list a b c",
            "HSET hash f 1 g 2",
            "ZADD zset 1 a 2 b",
            "XADD stream 1-1 f v",
            "SADD ints 1 2 3",
        ] {
            let words: Vec<&str> = words.split(' ').collect();
            client.send(&mut node.worker, &words);
        }
        node.worker.flush();
        let mut seen = 0;
        for group in &mut node.worker.cx.groups {
            group.databases.set_wall_ahead_ms(5000);
            let meta = describe(group);
            let mut copied = ringfort_store::Copied::default();
            group.databases.begin_capture(put_record);
            while !group.databases.capture_step(usize::MAX, &mut copied) {}
            let records = copied.into_records();
            let count = group.databases.count() as u32;
            let image =
                GroupImage::new(GroupId(0), meta.clone(), &records, count, HASH_SEED).unwrap();
            let (mut by_table, mut by_records) = (Shown::new(), Shown::new());
            let databases = image.databases();
            for database in 0..count as u16 {
                let keyspace = databases.keyspace(database);
                keyspace.for_each_marked(image.clock(), |key, value, marks| {
                    let deadline = marks.deadline.map(|at| databases.wall_at(at));
                    let marks = KeyMarks { deadline, ..marks };
                    shown(database, key, marks, value, &mut by_table);
                });
            }
            let len = records.len();
            let mut longer = records.clone();
            longer.extend(b"of another shard");
            let keys = SnapshotKeys::new(&meta, longer, len, count).unwrap();
            let shows: Result<(), ()> = keys.unwrap().for_each(|database, key, marks, value| {
                shown(database, key, marks, value, &mut by_records);
                Ok(())
            });
            assert_eq!(shows, Ok(()));
            by_table.sort();
            by_records.sort();
            assert_eq!(by_table, by_records);
            seen += by_table.len();
            let cut = len.saturating_sub(1);
            assert!(
                len == 0 || SnapshotKeys::new(&meta, records[..cut].to_vec(), cut, count).is_err()
            );
        }
        assert_eq!(seen, 8);
    }
}
