//! Search on a node (docs/design/metadata.md, "Search"). A worker's replicas feed its indexes (`feed.rs`, `local_index.rs`), which
//! answer for a group once its replica has every acknowledged write (`serve.rs`). Nothing here is logged.

mod feed;
mod local_index;
mod queue;
mod request;
pub mod serve;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::{Epoch, Topology};
use ringfort_commands::CommandError;
use ringfort_protocol::{parse_i64, OwnedArgs, Proto, Reply};
use ringfort_search::{change_catalog, Account, Catalog, Cursors, SearchMemory, Summary};
use ringfort_store::Timestamp;
use tokio::sync::Semaphore;

use crate::api::{shown, IndexView};
use crate::context::{Context, Dispatcher};
use crate::membership::topology::TopologyCell;
use crate::membership::versioned::Versioned;
use crate::os::lock::Lock;
use crate::os::pool::{Job, ThreadPool};
use crate::state::budgets::MemoryBudgets;
use feed::Feed;
use local_index::LocalIndex;
pub use request::{InTransaction, Outcome, ReplicaRequest, Request, Unindexed, Work, CHANGED};
pub use ringfort_search::{
    stored_definitions, CursorAnswer, CursorId, CursorRequest, StoredDefinition,
};
pub use ringfort_store::SharedDocument;

/// More than the cores of a worker may be, so that a few slow queries do not delay all others.
const QUERY_THREADS_PER_WORKER: usize = 8;
const QUERIES_QUEUED_MAX: usize = 65_536;
/// Most of a node's concurrent control requests are left to the control plane.
const RPCS_MAX: usize = crate::peer::CONTROL_INFLIGHT_MAX / 4;
const SCAN_SLICE_NS: u64 = 1_000_000;
/// After this many cycles without a change, only one in this many visits the indexes.
const IDLE_CYCLES: u64 = 20;

/// The indexes of one definition on this node.
type Replicas = Vec<Weak<LocalIndex>>;

/// What the workers of a node share.
pub struct NodeSearch {
    catalog: Versioned<Arc<Catalog>>,
    cursors: Mutex<Cursors>,
    memory: SearchMemory,
    /// Searches that have found that memory taken run again one at a time.
    pub crowded: Semaphore,
    queries: ThreadPool,
    indexing: Arc<ThreadPool>,
    /// Permits for searches at other nodes' followers, and for theirs here.
    pub rpcs_sent: Semaphore,
    pub rpcs_served: Semaphore,
    /// The indexes of all workers, by database and definition.
    indexes: Mutex<BTreeMap<(u16, u64), Replicas>>,
}

/// The indexes of one worker's replicas.
pub struct WorkerSearch {
    node: Arc<NodeSearch>,
    catalog: Arc<Catalog>,
    epoch: Epoch,
    /// By database.
    feeds: BTreeMap<u16, Feed>,
    /// A keyspace has recorded many changes.
    has_many_changes: Arc<AtomicBool>,
    is_scanning: bool,
    /// Cycles since a replica had work, or the definitions or the size of an index changed.
    idle_cycles: u64,
    waiting: Vec<serve::Waiting>,
}

/// What search needs from the worker.
pub trait SearchHost: Dispatcher {
    fn search_parts(&mut self) -> (&mut WorkerSearch, &mut Context);
}

impl NodeSearch {
    pub fn new(workers: usize) -> Self {
        Self {
            catalog: Versioned::default(),
            cursors: Mutex::default(),
            memory: SearchMemory::default(),
            crowded: Semaphore::new(1),
            rpcs_sent: Semaphore::new(RPCS_MAX),
            rpcs_served: Semaphore::new(RPCS_MAX),
            indexes: Mutex::default(),
            queries: ThreadPool::fifo(
                "ringfort-search",
                QUERY_THREADS_PER_WORKER * workers,
                QUERIES_QUEUED_MAX,
            ),
            indexing: Arc::new(ThreadPool::fifo("ringfort-index", workers, usize::MAX)),
        }
    }

    /// The definitions in the newest topology.
    pub fn catalog(&self, topology: &TopologyCell) -> Arc<Catalog> {
        let derive = |old: &Arc<Arc<Catalog>>| {
            let new = old.updated(&topology.current().indexes);
            for it in (new.unreadable.iter()).filter(|it| !old.unreadable.contains(it)) {
                tracing::error!(
                    index = shown(it.name.as_bytes()),
                    database = it.database,
                    reason = ?it.reason,
                    "cannot read an index definition; its searches fail until this node is upgraded or the index is dropped"
                );
            }
            Arc::new(new)
        };
        Arc::clone(&self.catalog.derived(topology.epoch().0, derive))
    }

    /// For the rows of one search.
    pub fn account(&self, maxmemory_bytes: u64) -> Arc<Account> {
        let budget_bytes = MemoryBudgets::of(maxmemory_bytes).searches as usize;
        self.memory.account(budget_bytes, maxmemory_bytes as usize)
    }

    /// Removes idle cursors, and returns memory that the data needs. It blocks.
    fn prune_cursors(&self, memory: &Account, now: Timestamp) {
        let mut cursors = self.cursors();
        cursors.remove_idle(now);
        let closed = cursors.shrink(memory);
        if closed > 0 {
            tracing::warn!(
                closed,
                "the data needs memory that search cursors held; the largest are closed, and their next read fails"
            );
        }
    }

    fn register(&self, database: u16, id: u64, index: &Arc<LocalIndex>) {
        let mut indexes = self.indexes.locked();
        let replicas = indexes.entry((database, id)).or_default();
        replicas.retain(|it| it.strong_count() > 0);
        replicas.push(Arc::downgrade(index));
    }

    /// The figures of INFO's section.
    pub fn figures(&self, topology: &TopologyCell) -> Vec<(&'static str, u64)> {
        let views = self.views(topology, &|_, _| true);
        let sum = |figure: fn(&IndexView) -> u64| views.iter().map(figure).sum();
        let sizes = || views.iter().map(|it| it.memory_bytes);
        vec![
            ("number_of_indexes", views.len() as u64),
            (
                "number_of_active_indexes_indexing",
                sum(|it| (it.progress < 1.0).into()),
            ),
            ("total_num_docs_in_indexes", sum(|it| it.documents)),
            ("used_memory_indexes", sizes().sum()),
            ("smallest_memory_index", sizes().min().unwrap_or(0)),
            ("largest_memory_index", sizes().max().unwrap_or(0)),
            ("used_memory_queries", self.memory.used_bytes() as u64),
            ("errors_indexing_failures", sum(|it| it.failures)),
        ]
    }

    /// The indexes whose prefixes pass `is_shown`, with the figures of this node's replicas.
    pub fn views(
        &self,
        topology: &TopologyCell,
        is_shown: &dyn Fn(&[u8], u16) -> bool,
    ) -> Vec<IndexView> {
        let (catalog, mut views) = (self.catalog(topology), Vec::new());
        for (&database, indexes) in &catalog.databases {
            for definition in indexes
                .definitions
                .iter()
                .filter(|it| it.prefixes.iter().all(|prefix| is_shown(prefix, database)))
            {
                let replicas = self
                    .indexes
                    .locked()
                    .get(&(database, definition.id))
                    .cloned()
                    .unwrap_or_default();
                let summary = Summary::of_all(
                    &replicas
                        .iter()
                        .filter_map(Weak::upgrade)
                        .map(|it| it.summary())
                        .collect::<Vec<_>>(),
                );
                views.push(IndexView {
                    name: shown(definition.name.as_bytes()),
                    database,
                    key_type: if definition.is_json { "JSON" } else { "HASH" }.into(),
                    prefixes: definition.prefixes.iter().map(|it| shown(it)).collect(),
                    fields: definition
                        .field_types()
                        .map(|(name, kind)| format!("{} {kind}", shown(name)))
                        .collect(),
                    documents: summary.documents,
                    failures: summary.failures,
                    memory_bytes: summary.bytes,
                    progress: summary.progress(),
                });
            }
        }
        views
    }

    /// For query threads only: it stays locked while a page is copied, which may be large.
    pub fn cursors(&self) -> MutexGuard<'_, Cursors> {
        self.cursors.locked()
    }

    /// Runs a job on a query thread. It is dropped if too many are waiting.
    pub fn spawn(&self, job: Job) {
        drop(self.queries.try_submit((), job));
    }
}

impl WorkerSearch {
    pub fn new(node: Arc<NodeSearch>) -> Self {
        Self {
            node,
            catalog: Arc::default(),
            epoch: Epoch::ZERO,
            feeds: BTreeMap::new(),
            has_many_changes: Arc::default(),
            is_scanning: false,
            idle_cycles: 0,
            waiting: Vec::new(),
        }
    }

    /// Passes on the changes of all replicas, and counts the memory of their indexes. Returns the places in which that
    /// has changed. `data_bytes` is what the node counts against `maxmemory`.
    pub(crate) fn cycle(&mut self, cx: &mut Context, data_bytes: usize) -> Vec<usize> {
        if cx.number == 0 {
            self.node.memory.set_data_bytes(data_bytes);
            self.check_cursors(cx);
        }
        self.take_up_catalog(cx);
        self.idle_cycles = match cx.active.has_work() || self.is_scanning {
            true => 0,
            false => self.idle_cycles + 1,
        };
        if self.idle_cycles > IDLE_CYCLES && !self.idle_cycles.is_multiple_of(IDLE_CYCLES) {
            return Vec::new();
        }
        let mut resized = Vec::new();
        for feed in self.feeds.values_mut() {
            feed.count_bytes(&mut cx.groups, &mut resized);
        }
        self.refresh_all(cx);
        for feed in self.feeds.values_mut() {
            feed.remove_departed(&cx.groups);
        }
        if !resized.is_empty() {
            self.idle_cycles = 0;
        }
        resized
    }

    fn check_cursors(&self, cx: &Context) {
        let Some(cursors) = self
            .node
            .cursors
            .try_lock()
            .ok()
            .filter(|it| !it.is_empty())
        else {
            return;
        };
        let memory = (self.node).account(cx.live.maxmemory_bytes);
        let (node, now) = (self.node.clone(), cx.now());
        let is_due = cursors.has_idle(now) || cursors.exceed(&memory);
        drop(cursors);
        if is_due {
            (self.node).spawn(Box::new(move || node.prune_cursors(&memory, now)));
        }
    }

    #[inline]
    pub(crate) fn end_turn(&mut self, cx: &mut Context) {
        if !self.waiting.is_empty() {
            self.start_waiting(cx);
        }
        if self.has_many_changes.load(Relaxed) {
            self.refresh_all(cx);
        }
    }

    #[inline(never)]
    fn refresh_all(&mut self, cx: &mut Context) {
        self.has_many_changes.store(false, Relaxed);
        for &database in self.catalog.clone().databases.keys() {
            for place in 0..cx.groups.len() {
                self.refresh(cx, place, database);
            }
        }
    }

    /// A slice of the scans that build indexes. Returns whether more should follow.
    pub(crate) fn scan_step(&mut self, cx: &mut Context) -> bool {
        if !std::mem::take(&mut self.is_scanning) {
            return false;
        }
        let end = cx.io.nanos() + SCAN_SLICE_NS;
        let scanning = (self.feeds.iter())
            .flat_map(|(&database, feed)| feed.scanning().map(move |place| (place, database)));
        for (place, database) in scanning.collect::<Vec<_>>() {
            match cx.io.nanos() < end {
                true => _ = self.scan_until(end, cx, place, database),
                false => self.is_scanning = true,
            }
        }
        self.is_scanning
    }

    /// [`WorkerSearch::refresh`], and then continues the feed's scan, if it has one. It takes at least one step, so a
    /// small keyspace is indexed at once however busy the machine is.
    fn scan_until(
        &mut self,
        end_ns: u64,
        cx: &mut Context,
        place: usize,
        database: u16,
    ) -> Option<&mut Feed> {
        let (feed, token) = self.refresh(cx, place, database)?;
        while feed.can_scan(token) {
            feed.scan(token, &mut cx.groups[place]);
            if cx.io.nanos() >= end_ns {
                break;
            }
        }
        Some(feed)
    }

    fn take_up_catalog(&mut self, cx: &mut Context) {
        let epoch = cx.shared.topology.epoch();
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            (self.catalog, self.idle_cycles) = (self.node.catalog(&cx.shared.topology), 0);
            self.feeds.retain(|database, feed| {
                let is_indexed = self.catalog.databases.contains_key(database);
                if !is_indexed {
                    cx.groups.iter_mut().for_each(|it| feed.stop_tracking(it));
                }
                is_indexed
            });
            self.node
                .indexes
                .locked()
                .retain(|_, replicas| replicas.iter().any(|it| it.strong_count() > 0));
        }
    }

    /// Gives the indexes of a database all changes of a replica so far. Returns their feed and the replica's token, unless
    /// the replica is in the middle of an entry, a division or a join.
    fn refresh(
        &mut self,
        cx: &mut Context,
        place: usize,
        database: u16,
    ) -> Option<(&mut Feed, u64)> {
        let (group, definitions) = (
            &mut cx.groups[place],
            self.catalog.databases.get(&database)?,
        );
        let new = || Feed::new(database, self.node.clone(), self.has_many_changes.clone());
        let feed = self.feeds.entry(database).or_insert_with(new);
        feed.adopt(definitions);
        if !group.standing.is_held {
            feed.stop_tracking(group);
            return None;
        } else if group.meta.is_some() || group.is_paused() {
            return None;
        }
        let token = feed.refresh(place, group)?;
        self.is_scanning |= feed.can_scan(token);
        Some((feed, token))
    }
}

/// Evaluates an `OperatorRequest::Indexes`. Returns the command for the meta group, if anything changes, and the reply
/// to send afterwards.
pub fn change_definitions(topology: &Topology, args: &OwnedArgs) -> (Option<MetaCommand>, Vec<u8>) {
    let command: Vec<Vec<u8>> = args.as_args().from(1).map(<[u8]>::to_vec).collect();
    let database = args
        .as_args()
        .get(0)
        .and_then(parse_i64)
        .and_then(|it| u16::try_from(it).ok());
    match database
        .ok_or(CommandError::Syntax)
        .and_then(|it| change_catalog(&topology.indexes, it, &command))
    {
        Ok(items) => {
            let changes = !items.is_empty();
            let command = MetaCommand::SetItems {
                map: MetadataKey::Indexes,
                based_on: topology.epoch,
                items,
            };
            (changes.then_some(command), b"+OK\r\n".to_vec())
        }
        Err(error) => {
            let mut reply = Vec::new();
            error.write(&mut Reply::new(&mut reply, Proto::Resp2));
            (None, reply)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;
    use crate::testing::Alone;

    /// Regression: if the thread was preempted, FT.INFO showed even an index of no keys as being built.
    #[test]
    fn a_scan_takes_one_step_even_if_its_time_is_up() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "everysec");
        let create = OwnedArgs::new(["0", "FT.CREATE", "idx", "SCHEMA", "a", "TAG"]);
        let cx = &mut alone.worker.cx;
        let mut topology = Topology::clone(&cx.shared.topology.current());
        let (command, _) = change_definitions(&topology, &create);
        topology.apply(&command.unwrap()).unwrap();
        let mut search = WorkerSearch::new(alone.node.shared.search.clone());
        search.catalog = search.catalog.updated(&topology.indexes);
        assert_eq!(
            search.scan_until(0, cx, 0, 0).unwrap().scanning().count(),
            0
        );
    }

    /// Regression: the first worker stalled while a query thread wrote a large page of a cursor.
    #[test]
    fn a_worker_does_not_wait_for_the_cursors() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "everysec");
        let search = alone.node.shared.search.clone();
        let ((locked, is_locked), (cycled, has_cycled)) = (channel(), channel());
        let query = std::thread::spawn(move || {
            let _cursors = search.cursors();
            locked.send(()).unwrap();
            has_cycled.recv_timeout(Duration::from_secs(20))
        });
        is_locked.recv().unwrap();
        alone.worker.cycle();
        let _ = cycled.send(());
        assert_eq!(query.join().unwrap(), Ok(()));
    }
}
