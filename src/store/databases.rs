//! All databases of one group: the state that a snapshot contains and that entries are applied to.

mod join;
mod split;
mod subset;
mod touched;
mod undo;
mod unprefixed;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::access::AccessRules;
use super::capture::{Copied, Encode, KeyspaceCapture, Sink};
use super::digest::{Digest, Summing};
use super::rdb::KeyRecord;
use super::{EventFilter, HashSeed, KeyCounts, KeyEvents, KeyMarks, Keyspace, Limits, StrRef};
use super::{Sessions, Timestamp, TransactionId, ValueRef, SESSIONS_KEY};
pub(crate) use touched::ListedFor;
pub use touched::Observer;
use touched::{Sizes, Touched};
pub use undo::UndoLog;

/// The pseudo database numbers under which snapshots and digests store the state outside the databases: transaction
/// records, code, shard-wide values such as the wall clock's offset and the limits, and uploads.
const SHARES: u16 = u16::MAX;
const CODES: u16 = u16::MAX - 1;
pub(super) const WALL: u16 = u16::MAX - 2;
/// Uploads share a number with code, because lower ones are taken. Their ids are shorter than its digests.
const UPLOADS: u16 = CODES;
/// The last three of 65,536 databases have the same numbers. In a snapshot, their keys get this prefix, which no internal key has.
pub(super) const CLIENT_KEY_PREFIX: &[u8] = b"\0the key of a client\0";

/// The key that a client knows, for a record of a snapshot; `None` if the record holds internal state.
pub fn client_key(database: u16, key: &[u8]) -> Option<&[u8]> {
    match database {
        ..WALL => Some(key),
        _ => key.strip_prefix(CLIENT_KEY_PREFIX),
    }
}

/// The key of the group's slots, in the `wall` keyspace.
pub(super) const SLOTS: &[u8] = b"slots";

/// The databases of one group, by number. `keyspaces` is the first field, because every command uses it.
#[repr(C)]
pub struct Databases {
    keyspaces: Vec<Keyspace>,
    /// Only in [temporary databases](Databases::subset).
    subset: Option<Box<subset::Subset>>,
    /// See [`Databases::begin_undo`].
    undo: Option<Box<UndoLog>>,
    /// Only this many leading databases have ever been used.
    reach: usize,
    /// The version of the running or the last write; see [`super::versions`].
    pub(super) version: u32,
    pub(super) limits: Limits,
    seed: HashSeed,
    /// Counts captures, to mark the segments that the current one has copied.
    generation: u32,
    /// The databases in which a key is watched.
    watched: BTreeSet<u16>,
    touched: Touched,
    sizes: Sizes,
    /// Which changes and events are recorded.
    event_filter: EventFilter,
    pub sessions: Sessions,
    /// The records of cross-group transactions; see [`super::transactions`].
    pub(super) shares: Box<Keyspace>,
    pub(super) settled: Option<Vec<TransactionId>>,
    /// See [`super::codes`].
    pub(super) codes: Box<Keyspace>,
    /// See [`super::wall`] and [`super::limits`].
    pub(super) wall: Box<Keyspace>,
    pub(super) wall_ahead_ms: i64,
    shows_emptied_hashes: bool,
    /// See [`super::uploads`].
    pub(super) uploads: Option<Box<Keyspace>>,
    scope: Option<KeyScope>,
    has_key_totals: bool,
    /// See [`Databases::begin_sorting`].
    is_sorting: bool,
    /// The sorting moves all keys to one side; see [`Databases::absorb`].
    is_merging: bool,
}

/// A predicate for the keys that the data covers: those of a group, or those gathered for a command.
pub type KeyScope = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

impl Databases {
    /// `seed` keys the hash that orders every keyspace; see [`Keyspace::new`].
    pub fn new(count: usize, seed: HashSeed, limits: Limits) -> Self {
        let keyspaces = (0..count).map(|_| Keyspace::new(seed, limits)).collect();
        Self {
            keyspaces,
            subset: None,
            undo: None,
            reach: 0,
            version: 0,
            limits,
            seed,
            generation: 0,
            watched: BTreeSet::new(),
            touched: Touched::all(),
            sizes: Sizes::default(),
            event_filter: EventFilter::default(),
            sessions: Sessions::default(),
            shares: Keyspace::for_records(seed, limits),
            settled: None,
            codes: Keyspace::for_records(seed, limits),
            wall: Keyspace::for_records(seed, limits),
            wall_ahead_ms: 0,
            shows_emptied_hashes: false,
            uploads: None,
            scope: None,
            has_key_totals: false,
            is_sorting: false,
            is_merging: false,
        }
    }

    /// The seed of every keyspace's hash function.
    pub fn seed(&self) -> HashSeed {
        self.seed
    }

    /// Sets which keys belong here. With `None`, all do.
    pub fn set_scope(&mut self, scope: Option<KeyScope>) {
        self.scope = scope;
    }

    /// Whether a key belongs here. If it does not, its absence means nothing.
    pub fn may_hold(&self, key: &[u8]) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope(key))
    }

    /// Whether every key belongs here.
    pub fn holds_all_keys(&self) -> bool {
        self.scope.is_none()
    }

    #[inline]
    pub fn count(&self) -> usize {
        (self.subset.as_ref()).map_or(self.keyspaces.len(), |it| it.count)
    }

    /// Database `number`. Panics if there is none, which SELECT has ruled out.
    #[inline]
    pub fn keyspace(&self, number: u16) -> &Keyspace {
        let keyspace = &self.keyspaces[self.position(number)];
        self.touched.note(number, keyspace);
        keyspace
    }

    #[inline]
    pub fn keyspace_mut(&mut self, number: u16) -> &mut Keyspace {
        if self.undo.is_some() {
            self.record_changes_of(number);
        }
        let at = self.position(number);
        self.reach = self.reach.max(at + 1);
        let keyspace = &mut self.keyspaces[at];
        keyspace.versions.current = self.version;
        self.touched.note(number, keyspace);
        keyspace
    }

    /// A hash whose fields have all expired counts as an expired key. For the log entries of older releases, it stays until they are removed.
    #[inline(always)]
    pub fn show_emptied_hashes(&mut self, is_shown: bool) {
        if std::mem::replace(&mut self.shows_emptied_hashes, is_shown) != is_shown {
            for keyspace in &mut self.keyspaces {
                keyspace.shows_emptied_hashes = is_shown;
            }
        }
    }

    /// The leading databases, up to the last one that may have data. Usually that is only the first.
    /// Observers do not learn of accesses through this.
    pub fn in_use(&self) -> &[Keyspace] {
        debug_assert!(!self.is_subset(), "positions are taken for numbers");
        &self.keyspaces[..self.reach]
    }

    /// Those of [`Databases::in_use`] with their numbers: only this one, or with `None` all.
    pub fn in_use_among(&self, only: Option<u16>) -> impl Iterator<Item = (u16, &Keyspace)> {
        let Range { start, end } = self.range_of(only);
        let keyspaces = self.in_use().get(start..end.min(self.reach));
        (start as u16..=u16::MAX).zip(keyspaces.unwrap_or_default())
    }

    /// Two different databases at once (MOVE, COPY ... DB).
    pub fn pair_mut(&mut self, first: u16, second: u16) -> (&mut Keyspace, &mut Keyspace) {
        self.record_changes_of(first);
        self.record_changes_of(second);
        self.unrecorded_pair(first, second)
    }

    fn unrecorded_pair(&mut self, first: u16, second: u16) -> (&mut Keyspace, &mut Keyspace) {
        let positions = [self.position(first), self.position(second)];
        self.reach = self.reach.max(positions[0].max(positions[1]) + 1);
        let pair = self.keyspaces.get_disjoint_mut(positions);
        let [a, b] = pair.expect("two different databases that exist");
        (a.versions.current, b.versions.current) = (self.version, self.version);
        self.touched.note(first, a);
        self.touched.note(second, b);
        (a, b)
    }

    /// Observers do not learn of accesses through this.
    pub fn iter(&self) -> impl Iterator<Item = &Keyspace> {
        self.keyspaces.iter()
    }

    /// For the methods that serve search indexes. They change no key, so the database does not count as used.
    pub fn keyspace_for_indexes(&mut self, number: u16) -> &mut Keyspace {
        let keyspace = &mut self.keyspaces[usize::from(number)];
        self.touched.note(number, keyspace);
        keyspace
    }

    /// Makes the search indexes scan all keys again.
    pub fn stop_tracking_for_indexes(&mut self) {
        self.touched = Touched::all();
        self.keyspaces
            .iter_mut()
            .for_each(Keyspace::stop_tracking_for_indexes);
    }

    /// One database, if it exists. Observers do not learn of accesses through this.
    pub fn unobserved(&self, number: u16) -> Option<&Keyspace> {
        self.keyspaces.get(usize::from(number))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        if self.undo.is_some() {
            (self.numbers().into_iter()).for_each(|number| self.record_changes_of(number));
        }
        self.touched = Touched::all();
        for keyspace in &mut self.keyspaces {
            keyspace.versions.current = self.version;
        }
        self.keyspaces.iter_mut()
    }

    pub fn swap(&mut self, first: u16, second: u16) {
        if first == second {
            return;
        }
        self.record_swap(first, second);
        let (a, b) = self.unrecorded_pair(first, second);
        a.touch_all();
        b.touch_all();
        std::mem::swap(a, b);
        // Watchers stay with the database number.
        std::mem::swap(&mut a.watched, &mut b.watched);
        std::mem::swap(&mut a.versions, &mut b.versions);
        a.versions.note_swap();
        b.versions.note_swap();
        // The eviction policy belongs to the number, too.
        std::mem::swap(&mut a.access, &mut b.access);
        // So do the values that the rest of the running transaction step will store.
        std::mem::swap(&mut a.given, &mut b.given);
        a.note_all_changed();
        b.note_all_changed();
    }

    /// For copies of some keys, taken while all groups are locked. `totals` has the counts and the mean TTL of each database in all
    /// groups, and `names` the database and name of each key that KEYS must find although it was not copied.
    pub fn set_uncopied(
        &mut self,
        totals: impl Iterator<Item = (KeyCounts, u64)>,
        names: Vec<(u16, Vec<u8>)>,
    ) {
        self.has_key_totals = true;
        for (number, (total, ttl_ms_mean)) in (0..self.count()).zip(totals) {
            let keyspace = self.keyspace_mut(number as u16);
            keyspace.uncopied = None;
            let copied = keyspace.total_counts();
            let uncopied = keyspace.uncopied.get_or_insert_default();
            uncopied.ttl_ms_mean = ttl_ms_mean;
            uncopied.counts = KeyCounts {
                keys: total.keys.saturating_sub(copied.keys),
                with_deadline: total.with_deadline.saturating_sub(copied.with_deadline),
                with_timed_fields: (total.with_timed_fields)
                    .saturating_sub(copied.with_timed_fields),
            };
        }
        for (number, name) in names {
            let uncopied = self.keyspace_mut(number).uncopied.get_or_insert_default();
            uncopied.names.push(name);
        }
    }

    pub fn has_key_totals(&self) -> bool {
        self.has_key_totals
    }

    /// Records changes of a key; see [`Keyspace::watch`].
    pub fn watch(&mut self, database: u16, key: &[u8]) {
        self.keyspace_mut(database).watch(key);
        self.watched.insert(database);
    }

    /// Removes one watcher of a key.
    pub fn unwatch(&mut self, database: u16, key: &[u8]) {
        self.keyspace_mut(database).unwatch(key);
        if !self.keyspace(database).has_watched_keys() {
            self.watched.remove(&database);
        }
    }

    /// Whether any key is watched.
    #[inline]
    pub fn is_watched(&self) -> bool {
        !self.watched.is_empty()
    }

    /// The watched keys that were touched since the last call, with their databases.
    pub fn take_changed(&mut self) -> Vec<(u16, Box<[u8]>)> {
        let mut changed = Vec::new();
        self.collect_touched(Observer::Watchers, |number, keyspace| {
            changed.extend(keyspace.take_changed().into_iter().map(|key| (number, key)));
        });
        changed
    }

    /// Sets which changes and events are recorded from now on.
    #[inline]
    pub fn set_event_filter(&mut self, event_filter: EventFilter) {
        if self.event_filter != event_filter {
            self.event_filter = event_filter;
            self.touched = Touched::all();
            let keyspaces = self.keyspaces.iter_mut();
            keyspaces.for_each(|keyspace| keyspace.set_event_filter(event_filter));
        }
    }

    /// Whether any changes or events are recorded.
    #[inline]
    pub fn is_heard(&self) -> bool {
        self.event_filter != EventFilter::default()
    }

    /// Whether changes are being collected for external replicas.
    #[inline]
    pub fn is_propagating(&self) -> bool {
        self.event_filter.propagation
    }

    /// Takes the changes and events recorded since the last call, for one database or for all.
    pub fn take_key_events(&mut self, database: Option<u16>) -> KeyEvents {
        let mut key_events = KeyEvents::default();
        let mut take =
            |number, keyspace: &mut Keyspace| keyspace.take_key_events(number, &mut key_events);
        match database.map(|number| (number, self.position(number))) {
            Some((number, at)) => take(number, &mut self.keyspaces[at]),
            None => self.collect_touched(Observer::KeyEvents, take),
        }
        key_events
    }

    /// Discards the events that were recorded but not taken. They have been published elsewhere.
    pub fn discard_events(&mut self) {
        if self.event_filter.events {
            self.keyspaces.iter_mut().for_each(Keyspace::discard_events);
        }
    }

    /// Records that a message is published after the events so far.
    pub fn note_message(&mut self, database: u16) {
        if self.event_filter.events {
            // Not `keyspace_mut`: only one replica does this, so it must not mark a database as used.
            let at = self.position(database);
            self.touched.note(database, &self.keyspaces[at]);
            self.keyspaces[at].note_event(b"", crate::KeyspaceEvent::Message);
        }
    }

    /// Takes the keys whose reads have missed since the last call, with their databases.
    pub fn take_missed(&mut self) -> Vec<(u16, Box<[u8]>)> {
        let mut missed = Vec::new();
        self.collect_touched(Observer::Misses, |number, keyspace| {
            missed.extend(keyspace.take_missed().into_iter().map(|key| (number, key)));
        });
        missed
    }

    /// Takes over the local state of the data that this replaces: its scope, watchers and event filter. All keys count
    /// as changed.
    pub fn take_over(&mut self, before: &mut Databases) {
        self.scope = before.scope.take();
        (self.watched, self.event_filter) = (before.watched.clone(), before.event_filter);
        self.touched = Touched::all();
        self.settled = before.settled.take();
        for (keyspace, before) in self.keyspaces.iter_mut().zip(&mut before.keyspaces) {
            keyspace.watched = before.watched.take();
            keyspace.tell_watchers_all_changed();
        }
    }

    /// Removes every key of every database.
    pub fn clear(&mut self) {
        self.iter_mut().for_each(Keyspace::clear);
    }

    /// Sets how accesses are recorded in each database. This follows the node's settings, and is not replicated data.
    pub fn set_access_rules(&mut self, rules_of: impl Fn(u16) -> AccessRules) {
        for (keyspace, number) in self.keyspaces.iter_mut().zip(0..=u16::MAX) {
            let rules = rules_of(number);
            if keyspace.access.rules != rules {
                keyspace.set_access_rules(rules);
                self.touched.note(number, keyspace);
            }
        }
    }

    /// [`Keyspace::set_untouched`] of one database, or of all.
    #[inline]
    pub fn set_untouched(&mut self, database: Option<u16>, untouched: bool) {
        let range = self.range_of(database);
        (self.keyspaces[range].iter_mut()).for_each(|keyspace| keyspace.set_untouched(untouched));
    }

    /// Runs reads of one database, or of any, that count neither as hits and misses nor as accesses.
    pub fn without_traces<T>(
        &mut self,
        database: Option<u16>,
        read: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let range = self.range_of(database);
        let counts: Vec<_> = self.keyspaces[range.clone()]
            .iter()
            .map(Keyspace::lookup_counts)
            .collect();
        self.set_untouched(database, true);
        let result = read(self);
        self.set_untouched(database, false);
        for (keyspace, counts) in self.keyspaces[range].iter_mut().zip(counts) {
            keyspace.set_lookup_counts(counts);
        }
        result
    }

    fn range_of(&self, database: Option<u16>) -> Range<usize> {
        database
            .map(|number| self.position(number))
            .map_or(0..self.keyspaces.len(), |at| at..at + 1)
    }

    /// The state outside of keyspaces, as records of the `wall` keyspace.
    fn state_records(&self, with_replies: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = self.version_records();
        let sessions = self.sessions.encode(with_replies);
        records.extend(sessions.map(|bytes| (SESSIONS_KEY.to_vec(), bytes)));
        records
    }

    /// The databases and the internal keyspaces.
    fn all_mut(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        let internal = [&mut *self.shares, &mut *self.codes, &mut *self.wall];
        self.keyspaces
            .iter_mut()
            .chain(internal)
            .chain(self.uploads.as_deref_mut())
    }

    fn all_numbered(&mut self) -> impl Iterator<Item = (u16, &mut Keyspace)> {
        let numbered = (0..=u16::MAX).zip(&mut self.keyspaces);
        let uploads = self.uploads.as_deref_mut().map(|it| (UPLOADS, it));
        numbered.chain(uploads).chain([
            (SHARES, &mut *self.shares),
            (CODES, &mut *self.codes),
            (WALL, &mut *self.wall),
        ])
    }

    /// The keyspace for a snapshot's record, whose key is changed to the one to store. `None` if there is no such database.
    pub fn place_of_record(&mut self, record: &mut KeyRecord) -> Option<&mut Keyspace> {
        let (number, key) = (record.database, &mut record.key);
        if let Some(prefix_bytes) = client_key(number, key).map(|it| key.len() - it.len()) {
            key.drain(..prefix_bytes);
            return (usize::from(number) < self.count()).then(|| self.keyspace_mut(number));
        }
        match number {
            SHARES => Some(&mut self.shares),
            UPLOADS if key.len() == super::uploads::ID_BYTES => Some(self.uploads_mut()),
            CODES => Some(&mut self.codes),
            _ => Some(&mut self.wall),
        }
    }

    /// Starts a point-in-time copy, which [`Databases::capture_step`] continues. There is one capture at a time, so an
    /// unfinished earlier one is abandoned.
    pub fn begin_capture(&mut self, encode: Encode) {
        let sink = |it: &Keyspace, has_prefix| {
            Sink::records(encode, it.access.rules.is_in_snapshots, has_prefix)
        };
        self.begin(true, sink);
    }

    /// Copies about `bytes_wanted` more bytes into `out`. Returns true when the capture is complete.
    pub fn capture_step(&mut self, bytes_wanted: usize, out: &mut Copied) -> bool {
        for keyspace in self.all_mut() {
            let Some(mut capture) = keyspace.capture.take() else {
                continue;
            };
            let wanted = bytes_wanted.saturating_sub(out.work_bytes());
            let complete = capture.step(&mut keyspace.table, wanted);
            capture.take_copied(out);
            if !complete {
                keyspace.capture = Some(capture);
                return false;
            }
        }
        true
    }

    /// Starts a digest of the current state, and returns the part that is already known. [`Databases::digest_step`]
    /// adds the rest. This is a capture, like that of [`Databases::begin_capture`].
    pub fn begin_digest(&mut self) -> Digest {
        self.begin(false, |_, _| Sink::digest());
        Digest::of_limits(&self.limits)
    }

    /// Adds about `bytes_wanted` more bytes to `sum`. Returns true when the digest is complete.
    pub fn digest_step(&mut self, bytes_wanted: usize, sum: &mut Digest) -> bool {
        for keyspace in self.all_mut() {
            let Some(mut capture) = keyspace.capture.take() else {
                continue;
            };
            let complete = capture.step(&mut keyspace.table, bytes_wanted);
            sum.join(capture.take_digest());
            if !complete {
                keyspace.capture = Some(capture);
                return false;
            }
        }
        true
    }

    /// Abandons the capture in progress, if there is one.
    pub fn end_capture(&mut self) {
        for keyspace in self.all_mut() {
            keyspace.capture = None;
        }
    }

    fn begin(&mut self, with_replies: bool, sink: impl Fn(&Keyspace, bool) -> Sink) {
        self.generation += 1;
        let generation = self.generation;
        let records = self.state_records(with_replies);
        self.with_records(records, |databases| {
            let with_prefix = usize::from(WALL)..databases.keyspaces.len();
            for (at, (number, keyspace)) in databases.all_numbered().enumerate() {
                keyspace.table.born_in = generation;
                let capture = KeyspaceCapture::new(
                    number,
                    generation,
                    sink(keyspace, with_prefix.contains(&at)),
                );
                keyspace.capture = Some(Box::new(capture));
            }
        });
    }

    /// Computes in one call the digest of everything that two replicas share at the same index. Expired keys that are
    /// not removed yet are included, because only a log entry removes them.
    pub fn digest(&self) -> Digest {
        let mut sum = Digest::of_limits(&self.limits);
        let mut summing = Summing::default();
        let numbered = (0..=u16::MAX).zip(&self.keyspaces);
        let internal = [
            (SHARES, &*self.shares),
            (CODES, &*self.codes),
            (WALL, &*self.wall),
        ];
        let uploads = self.uploads.as_deref().map(|it| (UPLOADS, it));
        for (number, keyspace) in numbered.chain(internal).chain(uploads) {
            keyspace.for_each_marked(Timestamp(0), |key, value, marks| {
                summing.add(number, key, marks, value);
            });
        }
        for (key, bytes) in self.state_records(false) {
            let value = ValueRef::Str(StrRef::Bytes(&bytes));
            summing.add(WALL, &key, KeyMarks::default(), value);
        }
        sum.join(summing.take());
        sum
    }
}
