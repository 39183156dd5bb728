//! A bounded buffer of the entries that a worker has applied, in order. A backup reads it for the
//! changes since its snapshots. It is filled only while it has a reader, in the format of
//! `feed_wire`. Each worker has a second feed with the effects of the same entries, for external
//! replicas.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Mutex;

use bytes::Bytes;
use ringfort_cluster::{ByGroup, GroupId, Index, LogEntry};

use super::backups::BackupSource;
use super::feed_memory::FeedMemory;
use super::feed_rpc::FeedKind;
use super::feed_wire::{put_entry, FedHeads};
use super::split_record::SplitRecord;
use crate::context::Context;
use crate::group::GroupReplica;
use crate::os::lock::Lock;

/// A reader that falls further behind must start again.
const RETAINED_BYTES_MAX: usize = 32 << 20;
/// A piece is closed at this size, or when it is read.
const PIECE_BYTES: usize = 1 << 20;
/// Larger entries are copied by the reader, not by the worker.
const COPIED_ENTRY_BYTES_MAX: usize = 256 << 10;
/// A feed stops after this long without a read.
const READER_TIMEOUT_MS: u64 = 15_000;

/// An entry of a group's log. In the effects feed its data is the entry's effects, in the format of
/// `group/propagation.rs`; they are the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FedEntry {
    /// Entries applied in one turn share this number, so a command that spans groups of one worker
    /// lies within one turn.
    pub turn: u64,
    /// The cluster-wide group number.
    pub group: GroupId,
    pub entry: LogEntry,
}

/// Where a new reader starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedStart {
    /// Identifies one uninterrupted run of the feed.
    pub run: u64,
    /// The numbers of the oldest retained entry and of the next one.
    pub first: u64,
    pub next: u64,
    /// Each group's last entry before `next`.
    pub reached: Vec<(GroupId, Index)>,
}

/// A reader's position in a feed.
#[derive(Clone, Copy, Debug)]
pub struct FeedPosition {
    /// See [`FeedStart::run`].
    pub run: u64,
    /// The number of the next entry to read.
    pub from: u64,
}

/// The requested entries are gone: the reader was too slow, or the node restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedLost;

#[derive(Default)]
pub struct Feed {
    /// The time of the last read, on the steady clock.
    read_at_ms: AtomicU64,
    retained: Mutex<Retained>,
}

/// Consecutive entries.
#[derive(Clone, Debug)]
struct Piece {
    /// The number of the first entry.
    first: u64,
    count: u64,
    entries: PieceEntries,
}

#[derive(Clone, Debug)]
enum PieceEntries {
    Written(Bytes),
    Large(FedEntry),
}

impl Piece {
    fn len(&self) -> usize {
        match &self.entries {
            PieceEntries::Written(bytes) => bytes.len(),
            PieceEntries::Large(fed) => fed.entry.data.len(),
        }
    }

    /// The entries from number `from` on.
    fn bytes_from(&self, from: u64) -> Bytes {
        let bytes = match &self.entries {
            PieceEntries::Written(bytes) => bytes.clone(),
            PieceEntries::Large(fed) => {
                let mut bytes = Vec::new();
                put_entry(fed.turn, fed.group, &fed.entry, &mut bytes);
                bytes.into()
            }
        };
        let skipped = from.saturating_sub(self.first) as usize;
        match FedHeads::new(&bytes).nth(skipped) {
            Some(Ok(head)) if skipped > 0 => bytes.slice(head.place.start..),
            _ => bytes,
        }
    }
}

#[derive(Default)]
struct Retained {
    /// 0 while the feed is stopped.
    run: u64,
    /// The number of the next entry.
    next: u64,
    pieces: VecDeque<Piece>,
    bytes: usize,
    /// Entries that are not in a piece yet.
    open: FeedMemory,
    open_count: u64,
    /// Each group's last entry.
    reached: ByGroup<Index>,
}

impl Retained {
    fn first(&self) -> u64 {
        let first = self.pieces.front();
        first.map_or(self.next - self.open_count, |piece| piece.first)
    }

    /// Checks that all entries from a position on are retained.
    fn check_position(&self, FeedPosition { run, from }: FeedPosition) -> Result<(), FeedLost> {
        let is_there = run == self.run && (self.first()..=self.next).contains(&from);
        is_there.then_some(()).ok_or(FeedLost)
    }

    fn add(&mut self, turn: &mut FedTurn) {
        let (mut at, mut count) = (0, 0);
        for (end, before, fed) in turn.large.drain(..) {
            self.take(&turn.bytes[at..end], before - count);
            self.close_piece();
            self.next += 1;
            self.push(1, PieceEntries::Large(fed));
            (at, count) = (end, before + 1);
        }
        self.take(&turn.bytes[at..], turn.reached.len() - count);
        turn.bytes.clear();
        for (group, index) in turn.reached.drain(..) {
            self.reached.insert(group, index);
        }
        if self.open.len() >= PIECE_BYTES {
            self.close_piece();
        }
    }

    fn take(&mut self, bytes: &[u8], count: usize) {
        if !self.open.has_room(bytes.len()) {
            self.close_piece();
        }
        self.open.append(bytes);
        self.open_count += count as u64;
        self.next += count as u64;
    }

    fn close_piece(&mut self) {
        if self.open_count == 0 {
            return;
        }
        let count = std::mem::take(&mut self.open_count);
        let bytes = self.open.take();
        self.push(count, PieceEntries::Written(bytes));
    }

    /// Appends a piece with the newest `count` entries, and trims the oldest.
    fn push(&mut self, count: u64, entries: PieceEntries) {
        let piece = Piece {
            first: self.next - count,
            count,
            entries,
        };
        self.bytes += piece.len();
        self.pieces.push_back(piece);
        while self.bytes > RETAINED_BYTES_MAX && self.pieces.len() > 1 {
            let gone = self.pieces.pop_front();
            self.bytes -= gone.map_or(0, |gone| gone.len());
        }
    }
}

impl Feed {
    /// Asks the worker to start the feed. `None` until it has, which takes one cycle.
    pub fn start(&self, now_ms: u64) -> Option<FeedStart> {
        self.read_at_ms.store(now_ms.max(1), Relaxed);
        let retained = self.retained.locked();
        (retained.run > 0).then(|| FeedStart {
            run: retained.run,
            first: retained.first(),
            next: retained.next,
            reached: retained.reached.pairs().map(|it| (it.0, *it.1)).collect(),
        })
    }

    /// The size of the entries from `at` on.
    pub fn waiting_bytes(&self, at: FeedPosition, now_ms: u64) -> Result<usize, FeedLost> {
        self.read_at_ms.store(now_ms.max(1), Relaxed);
        let retained = self.retained.locked();
        retained.check_position(at)?;
        let from = at.from;
        let later = retained.pieces.iter().rev();
        let later = later.take_while(|it| it.first + it.count > from);
        let open = if from < retained.next {
            retained.open.len()
        } else {
            0
        };
        Ok(later.map(Piece::len).sum::<usize>() + open)
    }

    /// About `bytes_max` bytes of entries, and at least one piece. Only large entries are copied.
    pub fn read(
        &self,
        at: FeedPosition,
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<Vec<Bytes>, FeedLost> {
        self.read_at_ms.store(now_ms.max(1), Relaxed);
        let mut retained = self.retained.locked();
        // Before the check, because it may push out the oldest entries.
        retained.close_piece();
        retained.check_position(at)?;
        let from = at.from;
        let begin = retained
            .pieces
            .partition_point(|it| it.first + it.count <= from);
        let mut bytes = 0;
        let wanted = retained.pieces.range(begin..).take_while(|piece| {
            let is_first = bytes == 0;
            bytes += piece.len();
            is_first || bytes <= bytes_max
        });
        let wanted: Vec<Piece> = wanted.cloned().collect();
        // The worker must not wait while a large entry is copied.
        drop(retained);
        Ok(wanted.iter().map(|piece| piece.bytes_from(from)).collect())
    }

    fn is_wanted(&self, now_ms: u64) -> bool {
        let read_at = self.read_at_ms.load(Relaxed);
        read_at > 0 && now_ms.saturating_sub(read_at) < READER_TIMEOUT_MS
    }
}

#[derive(Default)]
pub struct FeedWriter {
    is_on: bool,
    turn: u64,
    applied: FedTurn,
}

/// The entries applied in one turn.
#[derive(Default)]
struct FedTurn {
    bytes: Vec<u8>,
    /// Large entries, each with the number of bytes and of entries before it.
    large: Vec<(usize, usize, FedEntry)>,
    reached: Vec<(GroupId, Index)>,
}

impl FeedWriter {
    #[inline(always)]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Records an entry, if the feed is on.
    #[inline(always)]
    pub fn note(&mut self, group: GroupId, entry: &LogEntry) {
        if self.is_on {
            self.add(group, entry);
        }
    }

    #[inline(never)]
    pub fn add(&mut self, group: GroupId, entry: &LogEntry) {
        let (turn, applied) = (self.turn, &mut self.applied);
        if entry.data.len() < COPIED_ENTRY_BYTES_MAX {
            put_entry(turn, group, entry, &mut applied.bytes);
        } else {
            let entry = entry.clone();
            let fed = FedEntry { turn, group, entry };
            applied
                .large
                .push((applied.bytes.len(), applied.reached.len(), fed));
        }
        applied.reached.push((group, entry.index));
    }

    /// Starts the feed as run `run` if it has a reader, and stops it if not. True if it has
    /// started.
    fn poll_reader(&mut self, feed: &Feed, now_ms: u64, run: u64, cx: &Context) -> bool {
        let (groups, map) = (&cx.groups, &cx.reader.next_map);
        let is_wanted = feed.is_wanted(now_ms);
        if !is_wanted && !self.is_on {
            return false;
        }
        if !is_wanted {
            *self = Self::default();
            *feed.retained.locked() = Retained::default();
            return false;
        }
        // Entries that wait for a large apply are already committed, and would be missed.
        if !self.is_on && groups.iter().any(GroupReplica::is_paused) {
            return false;
        }
        // The replica of a child exists before the split that gives it its data.
        let is_unborn =
            |it: &GroupReplica| it.applied().0 == Index::ZERO && map.parent(it.id).is_some();
        let held = groups
            .iter()
            .filter(|it| it.standing.is_held && !is_unborn(it));
        let held = held.map(|local| (local.replica.group(), local.applied().0));
        let mut retained = feed.retained.locked();
        let before = std::mem::take(&mut retained.reached);
        for (group, applied) in held {
            let fed = before.of(group).copied().unwrap_or(applied);
            retained.reached.insert(group, fed.max(applied));
        }
        if self.is_on {
            return false;
        }
        retained.run = run;
        self.is_on = true;
        true
    }

    #[inline]
    pub(crate) fn end_turn(&mut self, feed: &Feed) {
        if self.is_on && !self.applied.reached.is_empty() {
            self.publish(feed);
        }
    }

    #[inline(never)]
    fn publish(&mut self, feed: &Feed) {
        feed.retained.locked().add(&mut self.applied);
        // Releases the memory of an unusually large turn.
        self.applied.bytes.shrink_to(PIECE_BYTES);
        self.turn += 1;
    }
}

/// A worker's two feeds.
#[derive(Default)]
pub struct WorkerFeeds {
    pub(crate) feed: FeedWriter,
    pub(crate) propagation: FeedWriter,
}

impl WorkerFeeds {
    /// Publishes what the turn has applied.
    #[inline]
    pub(crate) fn end_turn(&mut self, source: &BackupSource, worker: u16) {
        self.feed.end_turn(source.feed(FeedKind::Entries, worker));
        self.propagation
            .end_turn(source.feed(FeedKind::Effects, worker));
    }

    /// Announces the child that an entry has just split off `parent`, if it has.
    #[inline]
    pub(crate) fn note_child(&mut self, parent: &GroupReplica, index: Index) {
        if !self.feed.is_on && !self.propagation.is_on {
            return;
        }
        if let Some(child) = parent.child_of_entry(index) {
            let record = SplitRecord {
                parent: parent.id,
                child: child.group.id,
                index,
                term: child.start.1,
            };
            for feed in [&mut self.feed, &mut self.propagation] {
                feed.note(record.child, &record.to_entry());
            }
        }
    }

    /// Starts feeds that have gained a reader and stops those that have lost theirs; called once
    /// per cycle. Returns true if the entry feed has started: its reader needs the snapshot files.
    pub(crate) fn poll_readers(&mut self, cx: &mut Context, source: &BackupSource) -> bool {
        let (worker, now) = (cx.number, cx.now().0);
        // 53 bits, so that JSON parsers in any language read it exactly.
        let run = (cx.rng.next_u64() >> 11).max(1);
        source.expire_pins(now);
        let [entries, effects] =
            [FeedKind::Entries, FeedKind::Effects].map(|it| source.feed(it, worker));
        let has_started = self.feed.poll_reader(entries, now, run, cx);
        if self.propagation.poll_reader(effects, now, run, cx) {
            // Left over from a large write that began under an earlier reader.
            cx.groups
                .iter_mut()
                .for_each(|group| drop(group.propagation.take()));
        }
        has_started
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{key_in, Alone, FakeClient};

    use crate::changefeed::feed_wire::FedEntries;

    const NOW: u64 = 1_000;

    fn entries(pieces: Vec<Bytes>) -> Vec<FedEntry> {
        let pieces = pieces.into_iter().flat_map(FedEntries::new);
        pieces.collect::<Result<_, _>>().unwrap()
    }

    fn at(run: u64, from: u64) -> FeedPosition {
        FeedPosition { run, from }
    }

    fn groups(entries: &[FedEntry]) -> Vec<(u64, u32)> {
        let pair = |fed: &FedEntry| (fed.turn, fed.group.0);
        entries.iter().map(pair).collect()
    }

    #[test]
    fn a_reader_gets_all_later_entries_grouped_by_turn() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::with_two_groups(dir.path(), "everysec");
        let worker = &mut alone.worker;
        let mut client = FakeClient::of(worker);
        let keys = [0, 1].map(GroupId).map(|group| key_in(worker, group));
        client.send(worker, &["SET", &keys[0], "before"]);
        worker.flush();
        let shared = worker.shared.clone();
        let feed = shared.backups.feed(FeedKind::Entries, 0);
        let now = worker.cx.now().0;
        assert_eq!(feed.start(now), None);
        worker.cycle();
        let start = feed.start(now).expect("it is kept now");
        let before = worker.cx.groups[0].applied().0;
        assert!(start.reached.contains(&(GroupId(0), before)), "{start:?}");
        client.send(worker, &["SET", &keys[0], "a"]);
        FakeClient::of(worker).send(worker, &["SET", &keys[1], "b"]);
        worker.flush();
        client.send(worker, &["SET", &keys[1], "c"]);
        worker.flush();
        let all = entries(feed.read(at(start.run, start.next), 1 << 20, now).unwrap());
        let seen = groups(&all);
        assert_eq!(seen.len(), 3, "{seen:?}");
        assert!(seen[0].0 == seen[1].0 && seen[0].1 != seen[1].1, "{seen:?}");
        assert!(seen[2].0 > seen[1].0 && seen[2].1 == 1, "{seen:?}");
        assert_eq!(all[0].entry.index, before.next());
        let read = |run, from| feed.read(at(run, from), 1, now);
        assert_eq!(entries(read(start.run, start.next + 1).unwrap()), all[1..]);
        assert_eq!(read(start.run, start.next + 3), Ok(Vec::new()));
        assert_eq!(read(start.run, start.next + 4), Err(FeedLost));
        assert_eq!(read(start.run + 1, start.next), Err(FeedLost));
        alone.stop();
    }

    /// Large entries are stored by reference, and still keep their order.
    #[test]
    fn large_entries_keep_their_order() {
        let feed = Feed::default();
        feed.retained.locked().run = 7;
        let mut writer = FeedWriter::default();
        let lengths = [
            5,
            COPIED_ENTRY_BYTES_MAX,
            6,
            7,
            COPIED_ENTRY_BYTES_MAX + 1,
            COPIED_ENTRY_BYTES_MAX + 2,
        ];
        for (index, len) in (1..).zip(lengths) {
            let entry = LogEntry {
                index: Index(index),
                term: ringfort_cluster::Term(1),
                kind: ringfort_cluster::replica::EntryKind::Commands,
                data: vec![b'x'; len].into(),
            };
            writer.add(GroupId(0), &entry);
        }
        feed.retained.locked().add(&mut writer.applied);
        for from in 0..lengths.len() {
            let read = feed.read(at(7, from as u64), usize::MAX, NOW).unwrap();
            let found: Vec<_> = entries(read).iter().map(|it| it.entry.data.len()).collect();
            assert_eq!(found, lengths[from..]);
        }
    }

    /// Regression: closing a piece pushed out the oldest entries, and the reader got later ones
    /// instead.
    #[test]
    fn no_reader_gets_later_entries_in_place_of_lost_ones() {
        let feed = Feed::default();
        feed.retained.locked().run = 7;
        let mut lost = 0;
        for index in 1..=400 {
            let entry = LogEntry {
                index: Index(index),
                term: ringfort_cluster::Term(1),
                kind: ringfort_cluster::replica::EntryKind::Commands,
                data: vec![b'x'; 100 << 10].into(),
            };
            let mut writer = FeedWriter::default();
            writer.add(GroupId(0), &entry);
            feed.retained.locked().add(&mut writer.applied);
            let first = feed.retained.locked().first();
            match feed.read(at(7, first), 1, NOW) {
                Ok(read) => assert_eq!(entries(read)[0].entry.index.0, first + 1),
                Err(FeedLost) => lost += 1,
            }
        }
        assert!(lost > 0, "the oldest were pushed out");
    }

    #[test]
    fn a_slow_reader_gets_an_error_and_memory_stays_bounded() {
        let feed = Feed::default();
        feed.retained.locked().run = 7;
        for index in 1..=40u64 {
            let entry = LogEntry {
                index: Index(index),
                term: ringfort_cluster::Term(1),
                kind: ringfort_cluster::replica::EntryKind::Commands,
                data: vec![b'x'; 1 << 20].into(),
            };
            let mut writer = FeedWriter::default();
            writer.add(GroupId(0), &entry);
            feed.retained.locked().add(&mut writer.applied);
        }
        assert!(feed.retained.locked().bytes <= RETAINED_BYTES_MAX);
        assert_eq!(feed.read(at(7, 0), 1, NOW), Err(FeedLost));
        let first = feed.retained.locked().first();
        let one = entries(feed.read(at(7, first), 1, NOW).unwrap());
        assert_eq!((one.len(), one[0].entry.index.0), (1, first + 1));
        let left = feed.waiting_bytes(at(7, 39), NOW).unwrap();
        assert_eq!(left, 1 << 20);
        assert!(
            feed.is_wanted(NOW + READER_TIMEOUT_MS - 1) && !feed.is_wanted(NOW + READER_TIMEOUT_MS)
        );
    }
}
