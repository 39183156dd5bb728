//! Finds clients' keys among the internal records of an old snapshot.
//!
//! Before semantics version 10, keys of databases 65533 to 65535 had no prefix, although internal
//! records have the same numbers. These have a few fixed forms, and anything else is a client's key.

use super::{client_key, Databases, CODES, SHARES, SLOTS, WALL};
use crate::limits::FURTHER;
use crate::rdb::KeyRecord;
use crate::transactions::{is_txn_record, FENCE, VOIDED};
use crate::versions::{HISTORY, MARKER};
use crate::wall::AHEAD;
use crate::{StrRef, Timestamp, ValueRef, SESSIONS_KEY};

/// A SHA-1 digest in hexadecimal digits.
const CODE_DIGEST_BYTES: usize = 40;

impl Databases {
    /// Whether a record of a snapshot from before the prefix is a client's key that [`client_key`] does not recognize.
    pub fn is_unprefixed_key(&self, record: &KeyRecord) -> bool {
        usize::from(record.database) < self.count()
            && client_key(record.database, &record.key).is_none()
            && !is_internal(record)
    }

    /// Stores such a key, unless it exists. A node that had loaded an earlier value as internal state wrote that after the current one.
    pub fn set_unprefixed_key(&mut self, record: KeyRecord) {
        let keyspace = self.keyspace_mut(record.database);
        if keyspace.peek(&record.key, Timestamp(0)).is_none() {
            keyspace.set_recorded(record, Timestamp(0));
        }
    }
}

fn is_internal(record: &KeyRecord) -> bool {
    // From semantics version 6 on, every key that a client writes has a version.
    let has_marks = record.version != 0 || record.deadline.is_some() || record.item_flags != 0;
    let (key, ValueRef::Str(value), false) =
        (&record.key[..], record.value.as_value_ref(), has_marks)
    else {
        return false;
    };
    match (record.database, value) {
        (SHARES, StrRef::Bytes(bytes)) => is_txn_record(key, bytes),
        (CODES, StrRef::Bytes(code)) => key.len() == CODE_DIGEST_BYTES && code.starts_with(b"#!"),
        (WALL, _) => {
            [AHEAD, FENCE, FURTHER, MARKER, SESSIONS_KEY, SLOTS, VOIDED].contains(&key)
                || key.starts_with(HISTORY.as_bytes())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{put_record, KeyRecords};
    use crate::{Copied, Deadline, Limits, TransactionId, TxnRecord};

    const NOW: Timestamp = Timestamp(1);

    fn records(databases: &mut Databases) -> Vec<KeyRecord> {
        let mut copied = Copied::default();
        databases.begin_capture(put_record);
        while !databases.capture_step(usize::MAX, &mut copied) {}
        let records = copied.into_records();
        KeyRecords::new(&records).map(Result::unwrap).collect()
    }

    /// The record that an old release wrote for a string in this database.
    fn unprefixed(database: u16, key: &[u8], value: &[u8], version: u32) -> KeyRecord {
        let mut one = Databases::new(1, (1, 2), Limits::default());
        one.use_version(version);
        one.keyspace_mut(0).set_str(key, value, Deadline::None, NOW);
        let record = records(&mut one).into_iter().find(|it| it.database == 0);
        KeyRecord {
            database,
            ..record.unwrap()
        }
    }

    /// Regression: a restore took these keys for internal state, dropped them, and reported success.
    #[test]
    fn keys_of_the_last_databases_are_told_from_internal_records() {
        let all = Databases::new(1 << 16, (1, 2), Limits::default());
        let mut group = Databases::new(1, (1, 2), Limits::default());
        group.use_version(7);
        group.raise_fence();
        group.set_wall_ahead_ms(5000);
        group.note_voided(TransactionId::new(1, 1));
        group.put_code(&[b'a'; 40], b"#!lua name=library\n");
        group.put_txn_record(
            TransactionId::new(2, 1),
            &TxnRecord::Committed { others: vec![1] },
        );
        let internal = records(&mut group);
        assert_eq!(internal.len(), 6);
        for record in &internal {
            assert!(!all.is_unprefixed_key(record), "{:?}", record.key);
            // A client can choose the same name.
            let alike = unprefixed(record.database, &record.key, b"C#!", 7);
            assert!(all.is_unprefixed_key(&alike), "{:?}", record.key);
        }
        for database in WALL..=SHARES {
            let record = unprefixed(database, b"sixteen bytes...", b"value", 0);
            assert!(all.is_unprefixed_key(&record));
            assert!(!group.is_unprefixed_key(&record), "it has no such database");
        }
    }

    #[test]
    fn a_value_that_an_old_node_had_lost_does_not_replace_the_current_one() {
        let mut all = Databases::new(1 << 16, (1, 2), Limits::default());
        all.set_unprefixed_key(unprefixed(WALL, b"key", b"current", 7));
        all.set_unprefixed_key(unprefixed(WALL, b"key", b"lost", 5));
        let value = all.keyspace(WALL).peek(b"key", NOW);
        assert!(matches!(
            value,
            Some(ValueRef::Str(StrRef::Bytes(b"current")))
        ));
    }
}
