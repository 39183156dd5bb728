//! Sends keys that are already in memory, such as those of a backup, the same way as the keys of a
//! dump.

use ringfort_store::rdb::{encode_value, Form, RdbWriter};
use ringfort_store::{KeyMarks, Timestamp, ValueRef};

use crate::indexes::IndexChange;
use crate::rdb::{RdbError, RdbItem, RdbKey, RdbReader, RdbValue, PART_BYTES};
use crate::{Import, ImportError};

/// Sends restored function libraries and search indexes, and then keys, to an import.
pub struct RestoredKeys<'i> {
    import: &'i mut Import,
    /// The encoding of the last value.
    value: Vec<u8>,
}

impl<'i> RestoredKeys<'i> {
    pub fn new(import: &'i mut Import) -> Self {
        Self {
            import,
            value: Vec::new(),
        }
    }

    /// Sends the code of a function library.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn library(&mut self, code: &[u8]) -> Result<(), ImportError> {
        self.import.take_item(RdbItem::Library(code))
    }

    /// Creates a search index or an alias, with its FT.CREATE or FT.ALIASADD.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn index(&mut self, database: u16, command: &[Vec<u8>]) -> Result<(), ImportError> {
        self.import.take_index(&IndexChange::new(
            database.into(),
            command.iter().map(Vec::as_slice),
        ))
    }

    /// Sends a key, whose expiry is a wall-clock time. It is fastest if the keys of a database are sent consecutively.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn key(
        &mut self,
        database: u16,
        key: &[u8],
        KeyMarks {
            deadline,
            item_flags,
            ..
        }: KeyMarks,
        value: ValueRef<'_>,
    ) -> Result<(), ImportError> {
        self.value.clear();
        encode_value(value, Form::Dump, &mut self.value);
        if self.value.len() > PART_BYTES && item_flags == 0 {
            self.value = Vec::new();
            let written =
                RdbWriter::new(std::io::Cursor::new(Vec::new()), "").and_then(|mut dump| {
                    dump.key(database, key, deadline, value)?;
                    dump.end()
                });
            return self.in_parts(written.expect("memory can be written to").get_ref());
        }
        self.import.take_item(RdbItem::Key(RdbKey {
            database: database.into(),
            key,
            deadline_ms: deadline.map(|Timestamp(ms)| ms as i64),
            idle_seconds: None,
            frequency: None,
            item_flags,
            needs_module: false,
            value: RdbValue::Whole {
                bytes: &self.value,
                goes_on: false,
            },
        }))
    }

    /// Splits a large value the same way as one from a file.
    fn in_parts(&mut self, dump: &[u8]) -> Result<(), ImportError> {
        let refused = |error: RdbError| ImportError::Refused(error.to_string());
        let mut reader = RdbReader::begin(dump).map_err(refused)?;
        while reader.advance().map_err(refused)? {
            self.import.take_item(reader.item())?;
        }
        Ok(())
    }

    /// Waits until everything has been acknowledged.
    ///
    /// # Errors
    /// If the connection is lost, or the cluster stops accepting commands.
    pub fn end(self) -> Result<(), ImportError> {
        self.import.settle()?;
        self.import.refuse_missing_indexes()
    }
}
