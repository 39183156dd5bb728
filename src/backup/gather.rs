//! Takes backups: fetches a snapshot of each shard and collects the entries applied meanwhile. A
//! continuous backup keeps collecting afterwards.
//!
//! The change feeds start before the snapshots, so there is no gap between them. At the end, every
//! node is queried twice for its position. The log up to the second answer contains everything that
//! the state at the first answer can depend on (`cut.rs`). An answer counts only if every group's leader has
//! confirmed its position (`freshness.rs`).
//!
//! A shard that splits off meanwhile needs a snapshot only if its parent's was taken after the split.
//! Otherwise a restore gets it by replaying the parent's log.

mod full_backup;
mod rounds;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{channel, sync_channel, Receiver, RecvTimeoutError, Sender};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ringfort_api::BackupStart;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::GroupId;
use ringfort_node::changefeed::feed_wire::FeedSum;

use super::feeds::{
    read_feed, shards_in, ClusterClock, Heard, Nodes, ReadFeed, RetiredGroups, SeenEntries,
};
use super::format::{claim, GroupBackup};
use super::freshness::{Freshness, Verdict};
use super::lease::StoreLease;
use super::log_writer::LogWriter;
use super::prune::{self, PruneOrder};
use super::resume::resumable;
use super::snapshots::{fetch, FetchLimit, SnapshotToFetch};
use super::sources::Sources;
use super::spans::SpanRecord;
use super::transfer::lock;
use super::{private, BackupError, BackupStore, LogSpan};

/// Answers of feeds that wait to be looked at.
const WAITING_MAX: usize = 4;
/// Between two looks at what is due.
const POLL_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 200 });
/// How often all nodes are asked how far they are, while the log is followed. They keep what they apply for so long at least.
const ROUND_EVERY: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 2000 });
/// How often they are asked while a round or the first snapshots take longer, to find the groups whose logs have stopped.
const CHECK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 500 });
/// While pruning holds its lease.
const BACKUP_RETRY_AFTER: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1000 });
/// A backup fails once it has started over this often.
const RESTARTS_MAX: u32 = 100;
/// For what was missed to come.
const GOES_ON_WITHIN: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });
/// A feed that brings nothing of what its node has applied for so long has ended.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// What is wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// Goes on gathering the log until it is stopped, with new snapshots now and then.
    pub follow: Option<Follow>,
    /// Where snapshots lie while they are looked through; none: where the system has such files.
    pub scratch: Option<PathBuf>,
    /// Takes copies that no leader confirms, and marks the backup as stale.
    pub allows_stale: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follow {
    /// Between two backups.
    pub every: Duration,
    /// How old a moment may be that can be restored.
    pub keep: Duration,
}

/// What was done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    pub moment_ms: u64,
    pub keys: u64,
    pub bytes: u64,
    /// In the store, beyond what was there.
    pub written_bytes: u64,
    /// See [`BackupOptions::allows_stale`].
    pub is_stale: bool,
}

/// What there is to tell meanwhile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupEvent {
    Done(BackupReport),
    /// With [`Follow`]: any moment can be restored up to this one; milliseconds since 1970.
    Reached(u64),
    /// Something that the operator should know, although the backup goes on.
    Warning(String),
}

/// Makes a backup. With [`Follow`] it goes on from where another one has stopped a moment ago, if nothing is missing in between, and ends when `stop` is set
/// or the log has a gap: then it is to be called again.
///
/// # Errors
/// When it could not be made. What is in the store already is good for the next one.
pub fn back_up(
    nodes: &dyn Nodes,
    store: &dyn BackupStore,
    options: &BackupOptions,
    stop: &AtomicBool,
    tell: &mut dyn FnMut(&BackupEvent),
) -> Result<(), BackupError> {
    let mut freshness = Freshness::new(options.allows_stale);
    let starts = begin_confirmed(nodes, &mut freshness, stop)?;
    let first = starts.first();
    let first = first.ok_or_else(|| BackupError::Nodes("no node is reachable".into()))?;
    claim(store, &first.cluster, first.shards)?;
    let (sender, heard) = sync_channel(WAITING_MAX);
    let is_over = AtomicBool::new(false);
    let queue = Mutex::new(VecDeque::new());
    let limit = &FetchLimit::new(store.parallelism(), first.shards + first.splits);
    let place = options.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let scratch =
        private::temporary_directory(&place).map_err(|error| BackupError::BackupStore {
            action: "create a directory in",
            place: place.display().to_string(),
            error,
        })?;
    std::thread::scope(|scope| {
        let read = |feed: ReadFeed| {
            let (sender, is_over) = (sender.clone(), &is_over);
            scope.spawn(move || read_feed(nodes, feed, &sender, is_over));
        };
        for thread in 0..limit.threads {
            let (sender, is_over, queue, scratch) =
                (sender.clone(), &is_over, &queue, scratch.path());
            scope.spawn(move || {
                // On the machine of a node clients come first: this one thread waits for them.
                let _ = rustix::process::nice(19);
                while !is_over.load(Relaxed) {
                    let next = limit.admits(thread).then(|| lock(queue).pop_front());
                    match next.flatten() {
                        None => std::thread::sleep(POLL_INTERVAL / 4),
                        Some(wanted) => {
                            let fetched = fetch(nodes, store, scratch, &wanted);
                            if let Ok((group, _)) = &fetched {
                                limit.record(group.bytes);
                            }
                            let _ = sender.send(Heard::Snapshot(wanted, fetched));
                        }
                    }
                }
            });
        }
        let (prune_orders, orders) = channel();
        let (failures, is_over) = (sender.clone(), &is_over);
        scope.spawn(move || {
            let failed = |error| drop(failures.send(Heard::PruneFailed(error)));
            prune::run(store, &orders, is_over, failed);
        });
        let mut gathering = Gathering {
            nodes,
            store,
            follow: options.follow,
            founding: first.shards,
            databases: first.databases,
            version: first.version.clone(),
            sources: Sources::default(),
            freshness,
            warning: None,
            log: LogWriter::new(store, &first.cluster),
            clock: ClusterClock::showing(first.clock_ms),
            prune_orders,
            queue: &queue,
            running: None,
            round: None,
            span: None,
            next_round: Instant::now(),
            next_check: Instant::now() + CHECK_EVERY,
            next_backup: None,
            resumed: None,
            waits_for_pruning: false,
            set: 0,
            restarts: 0,
        };
        let done = gathering.run(&starts, &heard, &read, stop, tell);
        let done = done.inspect_err(|_| gathering.forget_place());
        is_over.store(true, Relaxed);
        // Whoever has something to say must not wait for ever.
        drop(heard);
        done
    })
}

/// Starts the feeds, and waits until all groups have leaders. Otherwise the snapshots would be fetched in vain.
fn begin_confirmed(
    nodes: &dyn Nodes,
    freshness: &mut Freshness,
    stop: &AtomicBool,
) -> Result<Vec<BackupStart>, BackupError> {
    loop {
        let (confirmed, starts) = (nodes.confirm()?, nodes.begin()?);
        // Nothing has been taken from an earlier history yet.
        freshness.history = None;
        let groups = shards_in(&starts).into_iter().chain([META_GROUP]);
        match freshness.judge(&confirmed, groups.collect())? {
            Verdict::Accepted => return Ok(starts),
            Verdict::Overdue(why) => return Err(BackupError::Unconfirmed(why)),
            Verdict::AskAgain if stop.load(Relaxed) => return Err(stopped_early()),
            Verdict::AskAgain => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

fn stopped_early() -> BackupError {
    BackupError::Nodes("stopped before the first backup completed".into())
}

/// How far all nodes were when they were asked.
struct Round {
    wanted: BTreeMap<GroupId, u64>,
    clock_ms: u64,
    /// What the question before this one has found.
    before: Option<(BTreeMap<GroupId, u64>, u64)>,
    asked_at: Instant,
    /// All snapshots were there when it began. An earlier round would date the backup before some of its data.
    ends_backup: bool,
}

/// A backup that is being made.
struct Running<'a> {
    lease: StoreLease<'a>,
    began_ms: u64,
    /// What the log had written by then.
    log_bytes: u64,
    missing: BTreeSet<GroupId>,
    /// The groups that were retired when it began.
    retired: BTreeSet<GroupId>,
    reported_retired: RetiredGroups,
    groups: Vec<GroupBackup>,
    written_bytes: u64,
}

struct Gathering<'a> {
    nodes: &'a dyn Nodes,
    store: &'a dyn BackupStore,
    follow: Option<Follow>,
    /// How many shards the cluster was founded with.
    founding: u32,
    databases: u32,
    version: String,
    sources: Sources,
    freshness: Freshness,
    /// Why a continuous backup makes no progress.
    warning: Option<String>,
    log: LogWriter<'a>,
    clock: ClusterClock,
    prune_orders: Sender<PruneOrder>,
    queue: &'a Mutex<VecDeque<SnapshotToFetch>>,
    running: Option<Running<'a>>,
    round: Option<Round>,
    span: Option<LogSpan>,
    next_round: Instant,
    next_check: Instant,
    next_backup: Option<Instant>,
    /// The span of another writer that is being continued, and by when the entries since its end must have arrived.
    resumed: Option<(SpanRecord, Instant)>,
    waits_for_pruning: bool,
    /// The number of the set of snapshots that is wanted. Those of earlier sets are discarded.
    set: u64,
    /// How often the present backup has started over.
    restarts: u32,
}

impl Gathering<'_> {
    fn run(
        &mut self,
        starts: &[BackupStart],
        heard: &Receiver<Heard>,
        read: &dyn Fn(ReadFeed),
        stop: &AtomicBool,
        tell: &mut dyn FnMut(&BackupEvent),
    ) -> Result<(), BackupError> {
        self.go_on(starts)?;
        let groups = match self.resumed {
            // Shards that have split off since then are announced by the feeds.
            Some(_) => self.sources.last.keys().copied().collect(),
            None => shards_in(starts).into_iter().chain([META_GROUP]).collect(),
        };
        self.sources.observe(starts);
        self.sources.choose(starts, groups, read)?;
        if self.resumed.is_none() {
            self.begin_backup(tell)?;
        }
        let mut warned = None;
        loop {
            match heard.recv_timeout(POLL_INTERVAL) {
                Ok(Heard::Entries(reader, pieces)) => {
                    for seen in &pieces {
                        self.take_entries(reader, seen, read)?;
                    }
                }
                Ok(Heard::Ended(reader, reason)) => self.replace(reader, &reason, read)?,
                Ok(Heard::Snapshot(wanted, _)) if wanted.set != self.set => {}
                Ok(Heard::Snapshot(wanted, Err(error))) => self.start_over(&wanted, error, read)?,
                Ok(Heard::Snapshot(_, Ok((group, written)))) => {
                    // Its node may not answer the next question, and the log must show the splits that it includes.
                    self.sources.note_applied(GroupId(group.group), group.from);
                    if let Some(running) = &mut self.running {
                        running.missing.remove(&GroupId(group.group));
                        running.groups.retain(|it| it.group != group.group);
                        running.groups.push(group);
                        running.written_bytes += written;
                    }
                    self.fetch_children();
                }
                Ok(Heard::PruneFailed(error)) => tell(&BackupEvent::Warning(format!(
                    "pruning failed and will be retried after the next full backup: {error}"
                ))),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(BackupError::Nodes(
                        "all change feed readers have stopped".into(),
                    ));
                }
            }
            self.log.close_full()?;
            if let Some(running) = &mut self.running {
                running.lease.renew(self.clock.now_ms())?;
            }
            let has_snapshots =
                (self.running.as_ref()).is_some_and(|running| running.missing.is_empty());
            let is_due = has_snapshots || self.span.is_some();
            if self.round.is_none() && is_due && Instant::now() >= self.next_round {
                self.ask(None, has_snapshots, read)?;
            }
            if (self.round.is_some() || !is_due) && Instant::now() >= self.next_check {
                self.check_sources(read)?;
            }
            let reached = self.span.map(|span| span.until_ms);
            if let Some(text) = self
                .warning
                .as_ref()
                .filter(|it| Some(*it) != warned.as_ref())
            {
                tell(&BackupEvent::Warning(text.clone()));
            }
            warned.clone_from(&self.warning);
            if let Some(report) = self.check_round(read)? {
                tell(&BackupEvent::Done(report));
                if self.follow.is_none() {
                    return Ok(());
                }
            }
            if let Some(span) = self.span.filter(|span| Some(span.until_ms) != reached) {
                tell(&BackupEvent::Reached(span.until_ms));
            }
            if stop.load(Relaxed) {
                return match self.span.is_none() {
                    true => Err(stopped_early()),
                    false => self.log.close_all(),
                };
            }
            if self.next_backup.is_some_and(|at| at <= Instant::now()) && self.running.is_none() {
                self.begin_backup(tell)?;
            }
        }
    }

    /// Takes up the place where another one has stopped, if that was a moment ago: nodes may still have what came since.
    fn go_on(&mut self, starts: &[BackupStart]) -> Result<(), BackupError> {
        let Some(follow) = self.follow else {
            return Ok(());
        };
        let now_ms = self.clock.now_ms();
        let Some((record, backup_ms)) =
            resumable(self.store, starts, self.freshness.history, now_ms)?
        else {
            return Ok(());
        };
        let age = Duration::from_millis(now_ms.saturating_sub(backup_ms));
        self.next_backup = Some(Instant::now() + follow.every.saturating_sub(age));
        self.span = Some(record.span);
        let reached = record.reached.iter();
        self.sources.last = reached.map(|(id, index)| (GroupId(*id), *index)).collect();
        self.sources.terms = record
            .terms
            .iter()
            .map(|(id, term)| (GroupId(*id), *term))
            .collect();
        self.log.continue_after(record.last_file.as_deref());
        self.resumed = Some((record, Instant::now() + GOES_ON_WITHIN));
        // The other writer may have been interrupted at it.
        self.order_pruning(follow, backup_ms);
        Ok(())
    }

    /// If a span could not be continued, no writer may try that again.
    fn forget_place(&mut self) {
        if let Some((mut record, _)) = self.resumed.take() {
            record.close();
            // The error that led here is the one to report.
            let _ = record.write(self.store);
        }
    }

    fn order_pruning(&self, follow: Follow, backup_ms: u64) {
        let order = PruneOrder {
            oldest_ms: backup_ms.saturating_sub(follow.keep.as_millis() as u64),
            clock: self.clock,
        };
        // Its thread ends only after this one.
        let _ = self.prune_orders.send(order);
    }

    /// Entries are written to the log unchanged. A restore verifies their checksums.
    fn take_entries(
        &mut self,
        reader: u64,
        seen: &SeenEntries,
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        let (new, now_ms) = (self.sources.take(reader, seen)?, self.clock.now_ms());
        for place in new.places {
            self.add_to_log(new.run, seen, place, now_ms);
        }
        if new.has_split {
            self.fetch_children();
        }
        if !new.gaps.is_empty() {
            self.log.close_all()?;
            self.sources
                .try_other_feeds(&self.nodes.begin()?, new.gaps, read)?;
        }
        let unsound = |error| BackupError::Nodes(format!("a node sent invalid log data: {error}"));
        seen.error.map(unsound).map_or(Ok(()), Err)
    }

    fn add_to_log(&mut self, run: u64, seen: &SeenEntries, place: Range<usize>, now_ms: u64) {
        if place.len() == seen.bytes.len() {
            return self.log.add(run, seen.bytes.clone(), &seen.sum, now_ms);
        }
        let entries = seen.bytes.slice(place);
        let sum = FeedSum::of(&entries);
        self.log.add(run, entries, &sum, now_ms);
    }

    /// Another feed takes the place of one that has ended.
    fn replace(
        &mut self,
        reader: u64,
        reason: &str,
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        let Some((run, orphans)) = self.sources.of_reader(reader) else {
            return Ok(());
        };
        // A group's entries must be in the order of the file names, whichever feed brings them.
        self.log.close_all()?;
        let mut starts = self.nodes.begin()?;
        // A group that has retired since the last round needs no feed.
        self.sources.observe(&starts);
        // It would have ended for the same reason.
        for start in &mut starts {
            start.feeds.retain(|feed| feed.run != run);
        }
        let chosen = self.sources.choose(&starts, orphans, read);
        chosen.map_err(|_| BackupError::Nodes(reason.into()))
    }

    fn follow_replicas(
        &mut self,
        starts: &[BackupStart],
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        self.sources.observe(starts);
        let moved = self.sources.moved(starts);
        if !moved.is_empty() {
            self.log.close_all()?;
            // Their new nodes may answer next time. Until then a round waits for their entries.
            let _ = self.sources.choose(starts, moved, read);
        }
        Ok(())
    }

    /// Finds other feeds for the groups whose logs have stopped. Asking also keeps the feeds of all nodes running.
    fn check_sources(&mut self, read: &dyn Fn(ReadFeed)) -> Result<(), BackupError> {
        let asked_at = Instant::now();
        let starts = self.nodes.begin()?;
        // No entry is taken while an unreachable node is awaited.
        self.next_check = Instant::now() + CHECK_EVERY.max(2 * asked_at.elapsed());
        self.follow_replicas(&starts, read)?;
        self.replace_stalled(&starts, read)
    }

    fn replace_stalled(
        &mut self,
        starts: &[BackupStart],
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        let stalled = self.sources.stalled(starts);
        if !stalled.is_empty() {
            self.log.close_all()?;
            self.sources.try_other_feeds(starts, stalled, read)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod split_tests;
#[cfg(test)]
mod tests;
