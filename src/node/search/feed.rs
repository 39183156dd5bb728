//! Passes the documents of one database of one replica to its indexes: those that change, and in a scan all of them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_search::DatabaseIndexes;
use ringfort_store::{Databases, Keyspace};

use super::local_index::{Documents, LocalIndex};
use super::NodeSearch;

/// Segments of 64 keys in one step of a scan.
const SEGMENTS_PER_STEP: usize = 16;

pub(super) struct Feed {
    database: u16,
    node: Arc<NodeSearch>,
    definitions: Arc<DatabaseIndexes>,
    /// In the order of `definitions`.
    indexes: Vec<(Arc<LocalIndex>, Build)>,
    /// The hash at which the scan continues.
    cursor: Option<u64>,
    /// The sum over the indexes, which update it.
    index_bytes: Arc<AtomicUsize>,
    /// The keyspace's entry bytes at the last refresh.
    fed_bytes: usize,
    /// The arguments of the last [`Keyspace::set_index_bytes`].
    counted: (usize, usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Build {
    /// It was created during a scan, and needs the next one.
    Awaited,
    Scanning,
    Scanned,
}

impl Feed {
    pub fn new(database: u16, node: Arc<NodeSearch>) -> Self {
        Self {
            database,
            node,
            definitions: Arc::default(),
            indexes: Vec::new(),
            cursor: None,
            index_bytes: Arc::default(),
            fed_bytes: 0,
            counted: (0, 0),
        }
    }

    pub fn index(&self, name: &[u8], id: u64) -> Option<&Arc<LocalIndex>> {
        let at = self
            .definitions
            .position(name)
            .filter(|at| self.definitions.definitions[*at].id == id)?;
        Some(&self.indexes[at].0)
    }

    pub fn is_scanning(&self) -> bool {
        self.cursor.is_some()
    }

    /// Passes on the recorded changes, and starts a scan if an index is new or all keys were replaced.
    pub fn refresh(
        &mut self,
        databases: &mut Databases,
        definitions: &Arc<DatabaseIndexes>,
        has_many: &Arc<AtomicBool>,
    ) {
        let keyspace = databases
            .unobserved(self.database)
            .expect("the database exists");
        let (changes, is_same) = (
            keyspace.indexed_changes(),
            Arc::ptr_eq(definitions, &self.definitions),
        );
        self.fed_bytes = keyspace.entry_bytes();
        if changes == Some(0) && is_same {
            return;
        }
        let keyspace = databases.keyspace_for_indexes(self.database);
        let keys = keyspace.take_indexed_changes();
        for (at, documents) in self.read(keyspace, keys, |_| true) {
            self.indexes[at].0.push(documents, None);
        }
        if changes.is_none() {
            (self.cursor, self.counted) = (None, (0, 0));
            for (index, build) in &mut self.indexes {
                index.restart();
                *build = Build::Awaited;
            }
        }
        if changes.is_none() || !is_same {
            self.adopt(definitions);
            let definitions = definitions.clone();
            keyspace.track_for_indexes(
                Arc::new(move |key| definitions.covers(key)),
                has_many.clone(),
            );
            self.begin_scan();
        }
    }

    fn adopt(&mut self, definitions: &Arc<DatabaseIndexes>) {
        let ids = self.definitions.definitions.iter().map(|it| it.id);
        let mut old: BTreeMap<u64, _> = ids.zip(self.indexes.drain(..)).collect();
        for definition in &definitions.definitions {
            let new = || {
                (
                    self.node
                        .new_index(self.database, definition, self.index_bytes.clone()),
                    Build::Awaited,
                )
            };
            self.indexes
                .push(old.remove(&definition.id).unwrap_or_else(new));
        }
        self.definitions = definitions.clone();
        if !old.is_empty() {
            self.node.indexing.submit(Box::new(move || drop(old)));
        }
    }

    fn begin_scan(&mut self) {
        if self.cursor.is_none() {
            for (_, build) in self.indexes.iter_mut().filter(|it| it.1 == Build::Awaited) {
                (*build, self.cursor) = (Build::Scanning, Some(0));
            }
        }
    }

    /// One step of the scan. The data must not have changed since the last refresh.
    pub fn scan(&mut self, databases: &mut Databases) {
        let (keyspace, mut keys) = (databases.keyspace_for_indexes(self.database), Vec::new());
        self.cursor = self
            .cursor
            .and_then(|from| keyspace.list_documents(from, SEGMENTS_PER_STEP, &mut keys));
        let mut found = self.read(keyspace, keys, |build| build == Build::Scanning);
        let scanned = self
            .cursor
            .map_or(1.0, |at| (at >> 32) as f64 / (1u64 << 32) as f64);
        for (at, (index, build)) in self.indexes.iter_mut().enumerate() {
            if *build == Build::Scanning {
                index.push(found.remove(&at).unwrap_or_default(), Some(scanned));
                *build = if self.cursor.is_some() {
                    Build::Scanning
                } else {
                    Build::Scanned
                };
            }
        }
        self.begin_scan();
    }

    /// The values of these keys, by the position of each index that covers them.
    fn read(
        &self,
        keyspace: &mut Keyspace,
        keys: Vec<Box<[u8]>>,
        wants: impl Fn(Build) -> bool,
    ) -> BTreeMap<usize, Documents> {
        let mut lists: BTreeMap<usize, Documents> = BTreeMap::new();
        for key in keys {
            for at in self
                .definitions
                .covering(&key)
                .filter(|at| wants(self.indexes[*at].1))
            {
                lists
                    .entry(at)
                    .or_default()
                    .push((key.clone(), keyspace.share_document(&key)));
            }
        }
        lists
    }

    /// Tells the keyspace the size of its indexes. Returns whether that has changed.
    pub fn count_bytes(&mut self, databases: &mut Databases) -> bool {
        if self.counted == (self.index_bytes.load(Relaxed), self.fed_bytes) {
            return false;
        }
        // An index that lags may still have documents that were removed.
        let lags = self.indexes.iter().any(|it| it.0.lags());
        let basis_bytes = if lags {
            self.fed_bytes.max(self.counted.1)
        } else {
            self.fed_bytes
        };
        self.counted = (self.index_bytes.load(Relaxed), basis_bytes);
        databases
            .keyspace_for_indexes(self.database)
            .set_index_bytes(self.counted.0, basis_bytes);
        true
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let indexes = std::mem::take(&mut self.indexes);
        self.node.indexing.submit(Box::new(move || drop(indexes)));
    }
}
