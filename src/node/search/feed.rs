//! Passes the documents of one database to a worker's indexes: those that change, and in a scan those that are new to them.
//!
//! A *source* is a keyspace that feeds some slots. The keyspace keeps the source's token for as long as it records all
//! changes, and the token follows its keys through divisions and joins. Slots that arrive with their token need no scan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;

use ringfort_cluster::SlotSet;
use ringfort_search::DatabaseIndexes;
use ringfort_store::{KeyScope, Keyspace};

use super::local_index::LocalIndex;
use super::queue::Documents;
use super::NodeSearch;
use crate::group::GroupReplica;
use crate::os::reached;

/// Segments of 64 keys in one step of a scan.
const SEGMENTS_PER_STEP: usize = 16;
/// A replica that cannot be a source yet stops recording after this many changes, and is scanned later.
const UNFED_CHANGES_MAX: usize = 1 << 18;

pub(super) struct Feed {
    database: u16,
    node: Arc<NodeSearch>,
    definitions: Arc<DatabaseIndexes>,
    covers: KeyScope,
    /// In the order of `definitions`.
    indexes: Vec<Arc<LocalIndex>>,
    /// By token. Their slots do not overlap.
    sources: BTreeMap<u64, Source>,
    last_token: u64,
    /// The sum over the indexes, which update it.
    index_bytes: Arc<AtomicUsize>,
    /// Set by a keyspace that has recorded many changes.
    has_many: Arc<AtomicBool>,
}

#[derive(Default)]
struct Source {
    place: usize,
    slots: SlotSet,
    /// Whether the keyspace records the changes for the current definitions.
    knows_definitions: bool,
    /// An index may have been created during its scan, and need the next one.
    may_need_scan: bool,
    /// The hash at which the scan continues, and the ids of the definitions that it serves.
    scan: Option<(u64, BTreeSet<u64>)>,
    /// The keyspace's entry bytes at the last refresh.
    fed_bytes: usize,
    /// The arguments of the last [`Keyspace::set_index_bytes`].
    counted: (usize, usize),
}

impl Feed {
    pub fn new(database: u16, node: Arc<NodeSearch>, has_many: Arc<AtomicBool>) -> Self {
        Self {
            database,
            node,
            definitions: Arc::default(),
            covers: Arc::new(|_| false),
            indexes: Vec::new(),
            sources: BTreeMap::new(),
            last_token: 0,
            index_bytes: Arc::default(),
            has_many,
        }
    }

    pub fn index(&self, name: &[u8], id: u64) -> Option<&Arc<LocalIndex>> {
        let at = self
            .definitions
            .position(name)
            .filter(|at| self.definitions.definitions[*at].id == id)?;
        Some(&self.indexes[at])
    }

    /// The places of the replicas that are being scanned.
    pub fn scanning(&self) -> impl Iterator<Item = usize> + '_ {
        self.sources
            .values()
            .filter(|it| it.scan.is_some())
            .map(|it| it.place)
    }

    /// Whether the source has a scan, and its indexes have room for more documents.
    pub fn can_scan(&self, token: u64) -> bool {
        let mut indexes = self.indexes.iter().zip(&self.definitions.definitions);
        self.sources[&token]
            .scan
            .as_ref()
            .is_some_and(|(_, served)| {
                !indexes.any(|it| served.contains(&it.1.id) && it.0.is_congested())
            })
    }

    pub fn adopt(&mut self, definitions: &Arc<DatabaseIndexes>) {
        if Arc::ptr_eq(definitions, &self.definitions) {
            return;
        }
        let mut old: BTreeMap<usize, _> = self.indexes.drain(..).enumerate().collect();
        for definition in &definitions.definitions {
            let known = self.definitions.position(definition.name.as_bytes());
            let known = known
                .map(|at| (at, self.definitions.definitions[at].id))
                .filter(|it| definition.extends(it.1));
            let index = known.and_then(|it| old.remove(&it.0)).unwrap_or_else(|| {
                LocalIndex::new(
                    definition.clone(),
                    self.node.indexing.clone(),
                    self.index_bytes.clone(),
                )
            });
            if known.is_none_or(|it| it.1 != definition.id) {
                self.node.register(self.database, definition.id, &index);
            }
            if let Some((_, id)) = known.filter(|it| it.1 != definition.id) {
                index.extend(definition.clone());
                for (_, served) in self.sources.values_mut().filter_map(|it| it.scan.as_mut()) {
                    if served.remove(&id) {
                        served.insert(definition.id);
                    }
                }
            }
            self.indexes.push(index);
        }
        if !old.is_empty() {
            self.node.indexing.submit(Box::new(move || drop(old)));
        }
        self.definitions = definitions.clone();
        let definitions = definitions.clone();
        self.covers = Arc::new(move |key| definitions.covers(key));
        self.sources
            .values_mut()
            .for_each(|it| it.knows_definitions = false);
    }

    /// Passes on a replica's recorded changes, and starts a scan if an index lacks some of its slots. Returns its token, or
    /// `None` if it cannot be a source now.
    pub fn refresh(&mut self, place: usize, group: &mut GroupReplica) -> Option<u64> {
        let keyspace = group.databases.unobserved(self.database)?;
        let (changes, fed_bytes) = (
            keyspace.indexed_changes().unwrap_or(0),
            keyspace.entry_bytes(),
        );
        let is_same = |it: &Source| it.place == place && it.slots == *group.slots();
        let token = match *keyspace.index_tokens() {
            [token] if self.sources.get(&token).is_some_and(is_same) => token,
            // Only replicas that agree with the worker's map are certain not to overlap.
            _ if group.standing.is_misaligned || group.slots().is_empty() => {
                if changes > UNFED_CHANGES_MAX {
                    self.stop_tracking(group);
                }
                return None;
            }
            ref tokens => self.add_source(place, group.slots(), tokens),
        };
        let source = self.source(token);
        source.fed_bytes = fed_bytes;
        if !std::mem::replace(&mut source.knows_definitions, true) {
            source.may_need_scan = true;
            let keyspace = group.databases.keyspace_for_indexes(self.database);
            keyspace.track_for_indexes(token, self.covers.clone(), self.has_many.clone());
            self.scan_for_new_indexes(token);
        }
        if changes > 0 {
            let changed_at = group.last_entry_at();
            let keyspace = group.databases.keyspace_for_indexes(self.database);
            let (mut keys, slots) = (keyspace.take_indexed_changes(), &self.sources[&token].slots);
            keys.retain(|key| slots.contains_key(key));
            for (at, documents) in self.read(keyspace, keys, |_| true) {
                self.indexes[at].push_changes(documents, changed_at);
            }
        }
        Some(token)
    }

    pub fn stop_tracking(&self, group: &mut GroupReplica) {
        if !self.tokens_of(group).is_empty() {
            group
                .databases
                .keyspace_for_indexes(self.database)
                .stop_tracking_for_indexes();
        }
    }

    fn tokens_of<'a>(&self, group: &'a GroupReplica) -> &'a [u64] {
        group
            .databases
            .unobserved(self.database)
            .map_or(&[], Keyspace::index_tokens)
    }

    fn source(&mut self, token: u64) -> &mut Source {
        self.sources
            .get_mut(&token)
            .expect("the token is from a refresh")
    }

    /// Takes `slots` from their sources, for a keyspace that has these tokens.
    fn add_source(&mut self, place: usize, slots: &SlotSet, tokens: &[u64]) -> u64 {
        let inherited = tokens.iter().filter_map(|it| self.sources.get(it));
        let tracked: SlotSet = inherited
            .flat_map(|it| it.slots.ranges())
            .copied()
            .collect();
        self.sources.retain(|_, it| {
            if it.slots.overlaps(slots) {
                it.slots = it.slots.without(slots);
            }
            !it.slots.is_empty()
        });
        self.last_token += 1;
        let scan = self.begin_scan(self.last_token, slots, &tracked);
        reached(
            "indexes kept through a division or join",
            usize::from(scan.is_none()),
        );
        let source = Source {
            place,
            slots: slots.clone(),
            scan,
            ..Source::default()
        };
        self.sources.insert(self.last_token, source);
        self.last_token
    }

    /// Removes the slots whose keys no replica has any more.
    pub fn remove_departed(&mut self, groups: &[GroupReplica]) {
        let held: BTreeSet<u64> = groups
            .iter()
            .flat_map(|it| self.tokens_of(it))
            .copied()
            .collect();
        self.sources.retain(|token, source| {
            if !held.contains(token) {
                self.indexes.iter().for_each(|it| it.forget(&source.slots));
            }
            held.contains(token)
        });
    }

    fn begin_scan(
        &self,
        token: u64,
        slots: &SlotSet,
        tracked: &SlotSet,
    ) -> Option<(u64, BTreeSet<u64>)> {
        let indexes = self.indexes.iter().zip(&self.definitions.definitions);
        let lacking = indexes.filter(|it| it.0.begin_scan(token, slots, tracked));
        let ids: BTreeSet<u64> = lacking.map(|it| it.1.id).collect();
        (!ids.is_empty()).then_some((0, ids))
    }

    fn scan_for_new_indexes(&mut self, token: u64) {
        let source = self.source(token);
        if source.scan.is_none() && std::mem::take(&mut source.may_need_scan) {
            let slots = source.slots.clone();
            self.source(token).scan = self.begin_scan(token, &slots, &slots);
        }
    }

    /// One step of a source's scan. The data must not have changed since the last refresh.
    pub fn scan(&mut self, token: u64, group: &mut GroupReplica) {
        let Some((from, ids)) = self.source(token).scan.take() else {
            return;
        };
        let (keyspace, mut keys) = (
            group.databases.keyspace_for_indexes(self.database),
            Vec::new(),
        );
        let next = keyspace.list_documents(from, SEGMENTS_PER_STEP, &mut keys);
        let is_served = |at: &usize| ids.contains(&self.definitions.definitions[*at].id);
        let mut found = self.read(keyspace, keys, is_served);
        let visited = next.map_or(1.0, |at| (at >> 32) as f64 / (1u64 << 32) as f64);
        for at in (0..self.indexes.len()).filter(is_served) {
            self.indexes[at].push_scanned(token, found.remove(&at).unwrap_or_default(), visited);
        }
        self.source(token).scan = next.map(|next| (next, ids));
        self.scan_for_new_indexes(token);
    }

    /// The values of these keys, by the position of each index that covers them.
    fn read(
        &self,
        keyspace: &mut Keyspace,
        keys: Vec<Box<[u8]>>,
        wants: impl Fn(&usize) -> bool,
    ) -> BTreeMap<usize, Documents> {
        let mut lists: BTreeMap<usize, Documents> = BTreeMap::new();
        for key in keys {
            for at in self.definitions.covering(&key).filter(&wants) {
                lists
                    .entry(at)
                    .or_default()
                    .push((key.clone(), keyspace.share_document(&key)));
            }
        }
        lists
    }

    /// Charges the size of the indexes to the sources, in proportion to their data. Adds the places whose part has changed to `resized`.
    pub fn count_bytes(&mut self, groups: &mut [GroupReplica], resized: &mut Vec<usize>) {
        // An index that lags may still have documents that were removed.
        let has_shrunk = self.sources.values().any(|it| it.fed_bytes < it.counted.1);
        let lags = has_shrunk && self.indexes.iter().any(|it| it.lags());
        let basis = |it: &Source| it.fed_bytes.max(if lags { it.counted.1 } else { 0 });
        let basis_bytes: usize = self.sources.values().map(basis).sum();
        let index_bytes = self.index_bytes.load(Relaxed) as f64;
        for source in self.sources.values_mut() {
            let share = basis(source) as f64 / basis_bytes.max(1) as f64;
            let counted = ((index_bytes * share) as usize, basis(source));
            if std::mem::replace(&mut source.counted, counted) != counted {
                let keyspace = groups[source.place]
                    .databases
                    .keyspace_for_indexes(self.database);
                keyspace.set_index_bytes(counted.0, counted.1);
                resized.push(source.place);
            }
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let indexes = std::mem::take(&mut self.indexes);
        self.node.indexing.submit(Box::new(move || drop(indexes)));
    }
}
