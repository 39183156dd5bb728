//! Live import: replicates a running server, or the masters of a Redis Cluster, until the cut-over.
//! Starts and supervises the replication threads and performs the cut-over.

mod applier;
mod batch;
mod catch_up;
mod cluster_link;
mod cluster_side;
mod cut_over;
mod ending;
mod exclusive;
mod grouped;
mod masters;
mod note;
mod old_server;
mod orders;
mod own_data;
mod position;
mod shard_map;
mod spool;
mod state;
mod users;
mod verify;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{mpsc, Arc, Mutex, PoisonError};
use std::thread::{sleep, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use applier::Applier;
use cluster_side::ClusterSide;
use ending::Ending;
use masters::{slot_layout, unassigned_slots, OldMaster};
use note::ImportNote;
use old_server::OldServer;
use own_data::OwnData;
use state::{lock, StreamState};
use verify::Sampler;

use crate::deadlines::DeadlineShift;
use crate::evictions::EvictionWatch;
use crate::indexes::MissingIndexes;
use crate::link::{Duplex, LinkError, ServerLink};
use crate::stored_ttls::TtlShift;
use crate::tally::ImportTally;
use ringfort_cluster::ShardMap;

pub use cut_over::{cut_over, CutOverRequest, FollowEnd};
pub use exclusive::as_importer;
pub(crate) use note::is_import_key;
pub use orders::{
    abandon, end_without_source, followed_into, forget_order, order_node, FollowedInto, NodeOrder,
};
pub use state::{ConnectTo, FollowError};
pub use verify::SampleTally;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BEAT_EVERY: Duration = Duration::from_secs(1);
const MASTERS_EVERY: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(250);

/// The maximum number of data-loss entries kept from earlier runs of an import.
const LOSSES_MAX: usize = 20;

const RESHARDED: &str = "slots of the old cluster were moved to another master, and keys may have been lost in the migration. Empty this cluster with FLUSHALL, and start again";

/// The timeout for a reply.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The read timeout on an idle stream, after which the reader checks whether it has anything to send.
const READ_WITHIN: Duration = Duration::from_millis(50);

/// Connects to a source server by host and port, and authenticates. The duration is the read timeout.
pub type ConnectAt =
    Arc<dyn Fn(&str, u16, Duration) -> Result<Box<dyn Duplex>, String> + Send + Sync>;

/// The source, target and options of a live import.
pub struct FollowOrder {
    pub host: String,
    pub port: u16,
    pub connect_old: ConnectAt,
    pub connect_cluster: ConnectTo,
    /// Whether the cluster may already hold keys. The source overwrites those whose names it uses.
    pub replaces: bool,
    /// Whether to compare keys of the source and the cluster continuously.
    pub verifies: bool,
    /// The ACL users of the old server are created in the cluster at the cut-over.
    pub copies_users: bool,
    /// The node that runs the import, if it was started by REPLICAOF.
    pub node: Option<String>,
    /// The directory for spool files; `None` for the system's temporary directory.
    pub spool_dir: Option<PathBuf>,
    /// Set by the caller to stop the import. It can be resumed later.
    pub is_stopped: Arc<AtomicBool>,
}

/// The progress of a live import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowStats {
    pub servers: usize,
    /// How many of the servers have not started to send, and how many have a dump that is still loading.
    pub silent: usize,
    pub loading: usize,
    pub keys: u64,
    pub commands: u64,
    pub behind_bytes: u64,
    /// The age of the oldest data that was received but not yet applied.
    pub behind: Duration,
    pub trouble: Option<String>,
    /// The number of disconnected servers.
    pub gone: usize,
    /// The sum of the applied offsets of all replication streams, in bytes.
    pub applied: u64,
    /// The longest time since any one server last sent data; `None` until one has.
    pub silence: Option<Duration>,
    /// The bytes of the dumps received so far, and their total size.
    pub dump_bytes: (u64, u64),
    pub samples: SampleTally,
    /// Data that did not reach the cluster.
    pub losses: Vec<String>,
    /// Whether a cut-over is in progress.
    pub is_ending: bool,
}

/// Replicates until [`cut_over`] ends the import. Returns how it ended and what was imported.
///
/// # Errors
/// If the import is stopped or cannot continue. It can usually be resumed with the same `order`.
pub fn follow(
    order: &FollowOrder,
    progress: &mut dyn FnMut(&FollowStats),
) -> Result<(FollowEnd, ImportTally), FollowError> {
    let gone = FollowError::Unreachable;
    let old = (order.connect_old)(&order.host, order.port, ANSWER_WITHIN);
    let mut old = ServerLink::new(old.map_err(gone)?);
    let masters = masters::find(&mut old, &order.host, order.port).map_err(gone)?;
    if order.copies_users {
        users::list(&mut old).map_err(FollowError::Refused)?;
    }
    drop(old);
    let mut following = Following {
        order,
        addresses: Arc::new(Mutex::new(masters)),
        link: None,
        map: Arc::new(Mutex::new(ShardMap::new(1).expect("a valid count"))),
        note: ImportNote::default(),
        servers: Vec::new(),
        samples: Arc::default(),
        tally: ImportTally::default(),
        evictions: EvictionWatch::default(),
        earlier_losses: Vec::new(),
        missing_indexes: Arc::default(),
        noted_indexes: Arc::default(),
    };
    let mut is_new = following.begin_note()?;
    loop {
        let ended = following
            .start(is_new)
            .and_then(|()| following.watch(progress));
        following.stop();
        match ended {
            Ok(ending) => return Ok((following.end(ending, progress)?, following.tally)),
            Err(FollowError::NeedsFullSync(why)) => {
                let cleared = following.clear(&why);
                cleared.map_err(|error| following.record_exit(error))?;
                is_new = true;
            }
            Err(error) => return Err(following.record_exit(error)),
        }
    }
}

/// The threads for one server.
struct Followed {
    state: Arc<StreamState>,
    reader: JoinHandle<()>,
    applier: JoinHandle<FollowError>,
}

struct Following<'a> {
    order: &'a FollowOrder,
    addresses: Arc<Mutex<Vec<OldMaster>>>,
    link: Option<ServerLink>,
    /// The cluster's shard map, as of the last heartbeat.
    map: Arc<Mutex<ShardMap>>,
    note: ImportNote,
    servers: Vec<Followed>,
    samples: Arc<Mutex<SampleTally>>,
    /// The totals of the servers whose threads have stopped, and the evictions.
    tally: ImportTally,
    evictions: EvictionWatch,
    /// Recorded by earlier runs of this import.
    earlier_losses: Vec<String>,
    missing_indexes: Arc<Mutex<MissingIndexes>>,
    /// Those of the last note that was written.
    noted_indexes: Arc<Mutex<MissingIndexes>>,
}

impl Following<'_> {
    fn masters(&self) -> Vec<OldMaster> {
        let addresses = self.addresses.lock();
        addresses.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn map(&self) -> ShardMap {
        let map = self.map.lock();
        map.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Picks up new shard splits. After a failover, the node may know of fewer than the previous one did.
    fn refresh_map(&mut self) {
        let splits = self.map().splits().len();
        let found = self.ask(shard_map::read_info).ok().flatten();
        if let Some(map) = found.filter(|map| map.splits().len() > splits) {
            *self.map.lock().unwrap_or_else(PoisonError::into_inner) = map;
        }
    }

    /// Sends a request to the cluster, reconnecting first if the last connection broke.
    fn ask<T>(
        &mut self,
        ask: impl FnOnce(&mut ServerLink) -> Result<T, LinkError>,
    ) -> Result<T, String> {
        let link = match &mut self.link {
            Some(link) => link,
            none => none.insert(ServerLink::new((self.order.connect_cluster)()?)),
        };
        let answer = ask(link);
        if answer.is_err() {
            self.link = None;
        }
        answer.map_err(|error| error.to_string())
    }

    /// Like [`ask`](Self::ask), but retries until it gets a reply.
    fn insist<T>(
        &mut self,
        mut ask: impl FnMut(&mut ServerLink) -> Result<T, LinkError>,
    ) -> Result<T, FollowError> {
        loop {
            if self.order.is_stopped.load(Relaxed) {
                return Err(FollowError::Stopped);
            }
            match self.ask(&mut ask) {
                Ok(answer) => return Ok(answer),
                Err(_) => sleep(PAUSE),
            }
        }
    }

    /// Checks for an earlier import to resume, and records in the cluster that this one is running. Returns true if it
    /// starts from scratch.
    fn begin_note(&mut self) -> Result<bool, FollowError> {
        let source = format!("{}:{}", self.order.host, self.order.port);
        let found = self.ask(|link| {
            let (note, is_empty) = orders::inspect_cluster(link)?;
            Ok((note, is_empty, shard_map::read(link)?))
        });
        let (earlier, is_empty, map) = found.map_err(FollowError::Unreachable)?;
        self.map = Arc::new(Mutex::new(map?));
        let is_new = earlier.is_none();
        if is_new && !is_empty && !self.order.replaces {
            return Err(FollowError::Refused(
                "the cluster is not empty, and replicating the old server could overwrite its keys; empty it with FLUSHALL, or give --replace".into(),
            ));
        }
        let slots = slot_layout(&self.masters());
        if let Some(note) = &earlier {
            if !note.slots.is_empty() && note.slots != slots {
                return Err(FollowError::Refused(RESHARDED.into()));
            }
            self.earlier_losses = note.losses.iter().take(LOSSES_MAX).cloned().collect();
            *lock(&self.missing_indexes) = note.missing_indexes.clone();
        }
        let (before, was_empty) = match &earlier {
            Some(note) => (note.source.clone(), note.was_empty),
            None => (source.clone(), is_empty),
        };
        self.note = ImportNote {
            source: before,
            was_empty,
            writer: now().as_micros() as u64,
            state: "begins".into(),
            node: self.order.node.as_ref().map(|node| {
                let order = NodeOrder {
                    node: node.clone(),
                    host: self.order.host.clone(),
                    port: self.order.port,
                };
                order.to_string()
            }),
            servers: self.masters().len(),
            losses: self.earlier_losses.clone(),
            missing_indexes: lock(&self.missing_indexes).clone(),
            slots,
            ..ImportNote::default()
        };
        // A node that starts lifts the read-only mode unless there is a note, so that comes first.
        self.note.waits = is_new && !was_empty;
        self.write_note()?;
        if !self.insist(exclusive::begin)? {
            if is_new {
                self.insist(ImportNote::remove)?;
            }
            return Err(FollowError::Refused(exclusive::UNSUPPORTED.into()));
        }
        if is_new {
            // Blocked clients must be gone before the first element arrives, and earlier writes must have been applied.
            sleep(PAUSE);
        }
        if std::mem::take(&mut self.note.waits) {
            self.prepare_own_data()?;
            self.write_note()?;
        }
        self.count_evictions();
        Ok(is_new)
    }

    fn write_note(&mut self) -> Result<(), FollowError> {
        let note = self.note.clone();
        // A client that still waits for its cut-over repeats the request.
        let write = |link: &mut ServerLink| {
            ImportNote::withdraw_request(link).and_then(|()| note.write(link))
        };
        // Try once even if the import was stopped meanwhile: a later run must know what has been done.
        self.ask(write).or_else(|_| self.insist(write))
    }

    /// Lists the cluster's keys, and protects their expiry times from the cut-over.
    fn prepare_own_data(&mut self) -> Result<(), FollowError> {
        if let Err(error) = self.ask(OwnData::record) {
            forget_order(&self.order.connect_cluster)?;
            return Err(FollowError::Unreachable(format!(
                "cannot list the cluster's own keys: {error}"
            )));
        }
        shift_ttls(&self.order.connect_cluster, TtlShift::escaping());
        Ok(())
    }

    /// `None` if the cluster was empty.
    fn own_data(&mut self) -> Result<Option<Arc<OwnData>>, FollowError> {
        if self.note.was_empty {
            return Ok(None);
        }
        match self.insist(OwnData::load)? {
            Some(own) => Ok(Some(Arc::new(own))),
            None => Err(FollowError::Refused(
                "the list of the cluster's own keys is missing, so they cannot be told from the imported ones. End the import with `ringfort import --cut-over --force`".into(),
            )),
        }
    }

    /// Starts the threads.
    fn start(&mut self, is_new: bool) -> Result<(), FollowError> {
        let masters = self.masters();
        let own = self.own_data()?;
        let mut places = Vec::new();
        for number in 0..masters.len() {
            let state = Arc::new(StreamState::default());
            let connect = self.order.connect_cluster.clone();
            let who = (number, self.note.writer);
            let mut cluster = ClusterSide::new(connect, state.clone(), self.map(), who);
            let place = match is_new {
                true => None,
                false => cluster.take_over()?,
            };
            places.push((state, cluster, place));
        }
        if !is_new && places.iter().any(|(_, _, place)| place.is_none()) {
            return Err(FollowError::NeedsFullSync(
                "the last import was interrupted before the dump was fully received".into(),
            ));
        }
        for (number, (state, cluster, place)) in places.into_iter().enumerate() {
            let (begins, begun) = mpsc::channel();
            let addresses = self.addresses.clone();
            let master = Arc::new(move || {
                let masters = addresses.lock().unwrap_or_else(PoisonError::into_inner);
                masters[number].clone()
            });
            if self.order.verifies {
                let sampler = Sampler {
                    master: master.clone(),
                    connect_old: self.order.connect_old.clone(),
                    connect_cluster: self.order.connect_cluster.clone(),
                    state: state.clone(),
                    tally: self.samples.clone(),
                };
                // The sampler exits on its own when the other threads are stopped.
                std::thread::spawn(move || sampler.run());
            }
            let connect = self.order.connect_old.clone();
            let reader = OldServer {
                connect: Arc::new(move || master().connect(&connect, READ_WITHIN)),
                state: state.clone(),
                begins,
                place: place.map(|place| (place.id, place.offset)),
                spool: None,
                spool_dir: self.order.spool_dir.clone(),
            };
            let applier = Applier {
                cluster,
                lanes: Vec::new(),
                connect: self.order.connect_cluster.clone(),
                state: state.clone(),
                begins: begun,
                map: self.map.clone(),
                is_new,
                is_one_of_several: masters.len() > 1,
                shift: DeadlineShift::of_all(),
                missing_indexes: self.missing_indexes.clone(),
                noted_indexes: self.noted_indexes.clone(),
                own: own.clone(),
            };
            self.servers.push(Followed {
                state,
                reader: std::thread::spawn(move || reader.run()),
                applier: std::thread::spawn(move || applier.run()),
            });
        }
        Ok(())
    }

    /// Stops the threads. Their progress is stored in the cluster.
    fn stop(&mut self) {
        for server in &self.servers {
            server.state.is_stopped.store(true, Relaxed);
        }
        for server in self.servers.drain(..) {
            // A thread that panicked has already reported it.
            let _ = (server.reader.join(), server.applier.join());
            self.tally.add(&server.state.tally());
        }
    }

    /// Supervises the import until a cut-over has caught up.
    fn watch(&mut self, progress: &mut dyn FnMut(&FollowStats)) -> Result<Ending, FollowError> {
        let mut pending = None;
        let ended = self.watch_with(&mut pending, progress);
        if let Some(ending) = pending {
            self.note.pause_left = None;
            ending.catch_up.abort();
        }
        ended
    }

    fn watch_with(
        &mut self,
        pending: &mut Option<Ending>,
        progress: &mut dyn FnMut(&FollowStats),
    ) -> Result<Ending, FollowError> {
        let (mut beaten, mut looked) = (None::<Instant>, Instant::now());
        loop {
            let mut stats = self.stats();
            self.note.behind_bytes = stats.behind_bytes;
            self.check_running()?;
            stats.is_ending = pending.is_some();
            progress(&stats);
            if let Some(ending) = self.advance_end(pending) {
                return Ok(ending);
            }
            // A loss is recorded at once: this process may be killed.
            let is_new = stats.losses != self.note.all_losses();
            if is_new || beaten.is_none_or(|at| at.elapsed() >= BEAT_EVERY) {
                beaten = Some(Instant::now());
                self.note.state = match (stats.loading, stats.trouble) {
                    (_, Some(trouble)) => trouble,
                    (0, None) => format!("{} bytes behind", stats.behind_bytes),
                    _ => "loading the dump of the old server".into(),
                };
                self.note.pause_left = pending.as_ref().and_then(|it| it.catch_up.pause_left());
                self.count_evictions();
                self.forget_replaced_indexes();
                self.refresh_map();
                if let (Some(request), None) = (self.beat()?, &pending) {
                    *pending = self.begin_end(request)?;
                }
            }
            // During a cut-over the masters must stay the same, which it checks itself.
            if looked.elapsed() >= MASTERS_EVERY && pending.is_none() {
                looked = Instant::now();
                self.refresh_masters()?;
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Fails if the import was told to stop, or one of its threads has ended.
    fn check_running(&mut self) -> Result<(), FollowError> {
        if self.order.is_stopped.load(Relaxed) {
            return Err(FollowError::Stopped);
        }
        let Some(at) = self.servers.iter().position(|it| it.applier.is_finished()) else {
            return Ok(());
        };
        let ended = self.servers.remove(at);
        ended.state.is_stopped.store(true, Relaxed);
        let _ = ended.reader.join();
        self.tally.add(&ended.state.tally());
        let why = ended.applier.join();
        Err(why.unwrap_or_else(|_| FollowError::Refused("an import thread panicked".into())))
    }

    /// Describes the data that did not reach the cluster, in this run of the import or an earlier one.
    fn losses(&self) -> Vec<String> {
        let mut tally = self.tally.clone();
        for server in &self.servers {
            tally.add(&server.state.tally());
        }
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let differences = (samples.different > 0).then(|| {
            let keys = samples.examples.join(", ");
            format!(
                "--verify found keys that differ, such as {}",
                keys.escape_debug()
            )
        });
        let earlier = self.earlier_losses.iter().cloned();
        earlier.chain(tally.loss()).chain(differences).collect()
    }

    /// As [`losses`](Self::losses), and the missing search indexes.
    fn all_losses(&self) -> Vec<String> {
        let mut losses = self.losses();
        losses.extend(lock(&self.missing_indexes).losses());
        losses
    }

    fn forget_replaced_indexes(&mut self) {
        let missing = lock(&self.missing_indexes).clone();
        if let Ok(replaced) = self.ask(|link| missing.replaced(link)) {
            lock(&self.missing_indexes).remove(&replaced);
        }
    }

    fn count_evictions(&mut self) {
        let mut watch = std::mem::take(&mut self.evictions);
        self.tally.evicted += self.ask(|link| watch.poll(link)).unwrap_or(0);
        self.evictions = watch;
    }

    /// Records the losses and the reason for the exit in the cluster, for a later run and for a waiting cut-over.
    fn record_exit(&mut self, error: FollowError) -> FollowError {
        if matches!(error, FollowError::Overtaken) {
            return error;
        }
        self.note.state = error.to_string();
        if let (Ok(Some(_)), FollowError::Refused(why)) = (self.beat(), &error) {
            let why = format!("the import has stopped: {why}");
            // If this fails, the cut-over times out instead.
            let _ = self.ask(|link| ImportNote::refuse(link, &why));
        }
        error
    }

    fn stats(&self) -> FollowStats {
        let losses = self.all_losses();
        let samples = self.samples.lock();
        let mut stats = FollowStats {
            losses,
            servers: self.servers.len(),
            samples: samples.unwrap_or_else(PoisonError::into_inner).clone(),
            ..FollowStats::default()
        };
        for server in &self.servers {
            let state = &server.state;
            stats.silent += usize::from(!state.has_begun.load(Relaxed));
            stats.loading += usize::from(state.is_loading.load(Relaxed));
            let applied = state.applied.load(Relaxed);
            stats.gone += usize::from(state.is_source_gone());
            stats.applied += applied;
            stats.silence = stats.silence.max(state.silence());
            stats.dump_bytes.0 += state.dump_received.load(Relaxed);
            stats.dump_bytes.1 += state.dump_bytes.load(Relaxed);
            stats.behind_bytes += state.received.load(Relaxed).saturating_sub(applied);
            stats.behind = stats.behind.max(state.behind());
            stats.trouble = stats.trouble.or_else(|| state.trouble());
            let tally = state.tally();
            stats.keys += tally.keys;
            stats.commands += tally.commands;
        }
        stats
    }

    /// Writes the heartbeat. Returns the request for a cut-over, if there is one.
    fn beat(&mut self) -> Result<Option<CutOverRequest>, FollowError> {
        self.note.beat += 1;
        self.note.losses = self.losses();
        self.note.missing_indexes = lock(&self.missing_indexes).clone();
        let (own, noted_indexes) = (self.note.clone(), self.noted_indexes.clone());
        let found = self.ask(|link| {
            let found = ImportNote::read(link)?;
            let is_mine = |note: &ImportNote| note.writer == own.writer;
            if found.as_ref().is_none_or(is_mine) {
                own.write(link)?;
                *lock(&noted_indexes) = own.missing_indexes.clone();
                // The cluster may have restarted empty.
                exclusive::begin(link)?;
            }
            Ok(found)
        });
        match found {
            Ok(Some(note)) if note.writer != self.note.writer => Err(FollowError::Overtaken),
            Ok(Some(note)) => Ok(note.request.filter(|_| note.refused.is_none())),
            // The replication threads report problems with the cluster.
            Ok(None) | Err(_) => Ok(None),
        }
    }

    /// Refreshes the list of masters, because a failover gives a master's slots to another server. Fails if slots were
    /// moved, because a key could then arrive from one master before it is deleted by the other.
    fn refresh_masters(&mut self) -> Result<(), FollowError> {
        let before = self.masters();
        let mut in_cluster = before.iter().filter(|master| master.is_in_cluster());
        let found = in_cluster.find_map(|master| {
            let stream = master.connect(&self.order.connect_old, ANSWER_WITHIN);
            masters::find(
                &mut ServerLink::new(stream.ok()?),
                &master.host,
                master.port,
            )
            .ok()
        });
        // Slots may lack a master during a failover. A cut-over is refused meanwhile.
        let is_covered =
            |found: &Vec<OldMaster>| unassigned_slots(found) <= unassigned_slots(&before);
        let Some(found) = found.filter(is_covered) else {
            return Ok(());
        };
        if slot_layout(&found) != slot_layout(&before) {
            let loss = "the keys of slots that were moved in the old cluster";
            self.earlier_losses.push(loss.into());
            return Err(FollowError::Refused(RESHARDED.into()));
        }
        *self
            .addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = found;
        Ok(())
    }

    /// Removes the imported data, so that the import can start from scratch.
    fn clear(&mut self, why: &str) -> Result<(), FollowError> {
        if self.note.source != format!("{}:{}", self.order.host, self.order.port) {
            return Err(FollowError::Refused(format!(
                "{why}. The cluster's data was imported from {}. Empty the cluster with FLUSHALL and start again, or keep it with `ringfort import --cut-over --force`",
                self.note.source
            )));
        }
        let own = self.own_data()?;
        (
            self.tally,
            self.samples,
            self.missing_indexes,
            self.note.missing_indexes,
        ) = Default::default();
        self.earlier_losses.clear();
        self.note.losses.clear();
        let note = self.note.clone();
        let whole = |number| note::position_keys(number, self.map()).pop();
        let positions = Vec::from_iter((0..note.servers).filter_map(whole));
        self.insist(|link| {
            match &own {
                None => {
                    note::done(link, &["FLUSHALL"])?;
                    note::done(link, &["FUNCTION", "FLUSH"])?;
                }
                Some(own) => {
                    // The positions go first: an import that resumed from them would miss keys.
                    for name in &positions {
                        note::done(link, &["DEL", name])?;
                    }
                    own.remove_imported_keys(link)?;
                    own.remove_imported_libraries(link)?;
                }
            }
            note.write(link)
        })
    }
}

/// Retries until all keys and fields have their original expiry times again.
fn put_back_deadlines(connect: &ConnectTo) {
    shift_ttls(connect, TtlShift::restoring(true, &|_| true));
}

fn shift_ttls(connect: &ConnectTo, mut shift: TtlShift<'_>) {
    while !connect().is_ok_and(|stream| matches!(shift.run(&mut ServerLink::new(stream)), Ok(true)))
    {
        sleep(PAUSE);
    }
}

fn now() -> Duration {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default()
}
