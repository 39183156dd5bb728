//! A database's support for eviction: recording accesses, exchanging them with other replicas, listing candidates, and
//! removing the victims. The caller chooses the victims.

use std::sync::{Mutex, PoisonError};

use smallvec::SmallVec;

use super::{hash_key, Keyspace, KeyspaceEvent};
use crate::access::{AccessCounting, AccessHistory, AccessRules};
use crate::entry::KeyEntry;
use crate::ghost::{Ghost, GhostCounts};
use crate::prefetch::prefetch;
use crate::{Rng, Timestamp};

/// The maximum number of queued reports per keyspace. Further ones are dropped; the key is reported again at its first
/// read in a later period.
const REPORTS_MAX: usize = 4096;
/// The number of lookups that are prefetched together.
const PREFETCHED: usize = 16;

/// The access history of the key with this hash, for another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessReport {
    pub hash: u64,
    pub access: AccessHistory,
}

#[derive(Default)]
pub(super) struct EvictionState {
    pub ghost: Ghost,
    /// Locked, because several threads may read the keyspace at once.
    reports: Mutex<Vec<AccessReport>>,
}

/// A key that could be evicted.
#[derive(Clone, Copy)]
pub struct EvictionCandidate<'a> {
    entry: &'a KeyEntry,
    keyspace: &'a Keyspace,
}

impl<'a> EvictionCandidate<'a> {
    pub fn key(&self) -> &'a [u8] {
        self.entry.key()
    }

    #[inline]
    pub fn access(&self) -> AccessHistory {
        self.entry.access()
    }

    #[inline]
    pub fn deadline(&self) -> Option<Timestamp> {
        self.entry.deadline()
    }

    /// The count of its access history; under LFU after decay.
    #[inline]
    pub fn count(&self, now: Timestamp) -> u8 {
        self.keyspace.access.count(self.access(), now)
    }

    /// The two steps that prefetch what the other methods read.
    #[inline]
    pub fn prefetch_entry(&self) {
        self.entry.prefetch_lines();
    }

    #[inline]
    pub fn prefetch_value(&self) {
        if let Some(value) = self.entry.boxed() {
            prefetch(value);
        }
    }

    /// Bytes that its removal frees.
    pub fn bytes(&self) -> usize {
        self.keyspace.with_index_share(self.entry.total_bytes())
    }
}

impl Keyspace {
    /// Sets how accesses are recorded from now on.
    pub fn set_access_rules(&mut self, rules: AccessRules) {
        if rules.counting != AccessCounting::S3Fifo {
            self.eviction.ghost.clear();
        }
        self.access.rules = rules;
    }

    /// Records a read, unless the client's reads are not recorded.
    #[inline]
    pub(super) fn note_read(&self, entry: &KeyEntry, now: Timestamp) {
        self.set_read_access(entry, self.access.touched(entry.access(), now));
    }

    /// Updates the history after a read. Other replicas see writes in the log, but learn of reads only from reports.
    #[inline]
    pub(super) fn set_read_access(&self, entry: &KeyEntry, new: AccessHistory) {
        let old = entry.access();
        if new != old {
            entry.set_access(new);
            if self.access.is_reported(old, new) {
                self.report_access(entry.key(), new);
            }
        }
    }

    /// Queues the history of a key for the other replicas.
    #[inline(never)]
    fn report_access(&self, key: &[u8], access: AccessHistory) {
        let hash = hash_key(self.seed, key);
        let reports = self.eviction.reports.lock();
        let mut reports = reports.unwrap_or_else(PoisonError::into_inner);
        if reports.len() < REPORTS_MAX {
            reports.push(AccessReport { hash, access });
        }
    }

    /// Filters the victims that another replica has chosen, each given with the history known there. Returns those that
    /// exist here and are about as cold. The history of warmer ones is reported.
    pub fn confirm_victims<'a>(
        &self,
        victims: impl Iterator<Item = (&'a [u8], AccessHistory)>,
        now: Timestamp,
    ) -> Vec<&'a [u8]> {
        let victims = victims.map(|(key, seen)| (hash_key(self.seed, key), key, seen));
        let mut confirmed = Vec::new();
        for victims in victims.collect::<Vec<_>>().chunks(PREFETCHED) {
            self.prefetch_all(victims.iter().map(|&(hash, ..)| hash));
            let cold = victims
                .iter()
                .filter(|&&(hash, key, seen)| self.is_cold(hash, key, seen, now));
            confirmed.extend(cold.map(|&(_, key, _)| key));
        }
        confirmed
    }

    fn is_cold(&self, hash: u64, key: &[u8], seen: AccessHistory, now: Timestamp) -> bool {
        let Some((_, entry)) = self.table.find(hash, key) else {
            return false;
        };
        let known = entry.access();
        let is_warmer = self.access.is_warmer(known, seen, now);
        if is_warmer {
            self.report_access(key, known);
        }
        !is_warmer
    }

    /// The reports that were queued since the last call.
    pub fn take_access_reports(&self) -> Vec<AccessReport> {
        let reports = self.eviction.reports.lock();
        std::mem::take(&mut reports.unwrap_or_else(PoisonError::into_inner))
    }

    /// For copies, whose versions are 0: the keys that a command has used at `now` without changing them, with their counts.
    pub fn reads_of_copies(&self, now: Timestamp) -> impl Iterator<Item = (&[u8], u8)> {
        let entries = self.table.segments().flat_map(|segment| segment.entries());
        let used = entries.filter(move |it| it.access().idle_ms(now) == 0 && it.version() == 0);
        let read = used.filter(|it| !it.value().is_placeholder());
        read.map(|it| (it.key(), it.access().count()))
    }

    /// Records the read of a copy as one of this replica.
    pub fn note_read_of_copy(&self, report: AccessReport, now: Timestamp) {
        if let Some((_, entry)) = self
            .table
            .find_hash(report.hash, |key| hash_key(self.seed, key))
        {
            self.set_read_access(
                entry,
                self.access.merged(entry.access(), report.access, now),
            );
        }
    }

    /// The history of about `keys` keys, from hash `from` on, and the hash at which to continue (0 at the end).
    pub fn access_reports_from(&self, mut from: u64, keys: usize) -> (Vec<AccessReport>, u64) {
        let mut reports = Vec::new();
        loop {
            let (candidates, next) = self.eviction_candidates(from, false);
            reports.extend(candidates.map(|candidate| AccessReport {
                hash: hash_key(self.seed, candidate.key()),
                access: candidate.access(),
            }));
            if next == 0 || reports.len() >= keys {
                return (reports, next);
            }
            from = next;
        }
    }

    /// Merges what another replica has recorded into the history of the keys. Keys that are not here are ignored.
    pub fn merge_access_reports(&self, reports: &[AccessReport], now: Timestamp) {
        for reports in reports.chunks(PREFETCHED) {
            self.prefetch_all(reports.iter().map(|report| report.hash));
            for report in reports {
                let hash_of = |key: &[u8]| hash_key(self.seed, key);
                if let Some((_, entry)) = self.table.find_hash(report.hash, hash_of) {
                    entry.set_access(self.access.merged(entry.access(), report.access, now));
                }
            }
        }
    }

    pub fn prefetch_all(&self, hashes: impl Iterator<Item = u64> + Clone) {
        hashes.clone().for_each(|hash| self.prefetch_segment(hash));
        let places = hashes.filter_map(|hash| Some((hash, self.prefetch_place(hash)?)));
        for (hash, place) in places.collect::<SmallVec<[_; PREFETCHED]>>() {
            self.prefetch_entry(hash, place);
        }
    }

    /// The history of a new key. Under S3-FIFO, a recently evicted key goes straight to the main queue.
    #[inline]
    pub(super) fn first_access(&mut self, hash: u64, now: Timestamp) -> AccessHistory {
        match self.eviction.ghost.take(hash) {
            true => AccessHistory::new(now, 1),
            false => self.access.fresh(now),
        }
    }

    pub fn ghost_counts(&self) -> GhostCounts {
        self.eviction.ghost.counts
    }

    /// The keys of the table segment that covers hash `from`, and the first hash after that segment (0 after the last one).
    pub fn eviction_candidates(
        &self,
        from: u64,
        with_deadline_only: bool,
    ) -> (impl Iterator<Item = EvictionCandidate<'_>>, u64) {
        let range = self.table.range_from(from);
        let entries = range.into_iter().flat_map(move |range| {
            range.segments().flat_map(move |segment| {
                let entries = || segment.entries_for_eviction(with_deadline_only);
                entries().for_each(|entry| prefetch(entry.lines().0));
                let is_shared = range.is_shared(segment);
                entries().filter(move |entry| {
                    !is_shared || range.contains(hash_key(self.seed, entry.key()))
                })
            })
        });
        let candidates = entries.map(|entry| EvictionCandidate {
            entry,
            keyspace: self,
        });
        (candidates, range.and_then(|range| range.next).unwrap_or(0))
    }

    /// Up to `wanted` keys from a random position in the table.
    pub fn sample(
        &self,
        rng: &mut Rng,
        wanted: usize,
        with_deadline_only: bool,
    ) -> impl Iterator<Item = EvictionCandidate<'_>> {
        let entries = self.table.sample(rng, wanted, with_deadline_only);
        entries.map(|entry| EvictionCandidate {
            entry,
            keyspace: self,
        })
    }

    /// Evicts keys, and returns how many. With `with_deadline_only`, a key is kept if it has lost its TTL since it was
    /// chosen. An expired key is removed as expired, and not counted.
    pub fn evict<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a [u8]>,
        with_deadline_only: bool,
        now: Timestamp,
    ) -> usize {
        let seed = self.seed;
        let mut keys = keys.map(|key| (hash_key(seed, key), key));
        let mut evicted = 0;
        loop {
            let some: SmallVec<[_; PREFETCHED]> = keys.by_ref().take(PREFETCHED).collect();
            if some.is_empty() {
                return evicted;
            }
            self.prefetch_all(some.iter().map(|&(hash, _)| hash));
            for (hash, key) in some {
                evicted += usize::from(self.evict_one(hash, key, with_deadline_only, now));
            }
        }
    }

    fn evict_one(&mut self, hash: u64, key: &[u8], with_deadline: bool, now: Timestamp) -> bool {
        let found = self.table.find(hash, key);
        let found = found.filter(|(_, entry)| !with_deadline || entry.deadline().is_some());
        let Some((place, entry)) = found.filter(|_| !self.versions.is_pinned(hash)) else {
            return false;
        };
        let expired_by = self.has_expired(entry, now).then_some(now);
        let from_main = entry.access().count() > 0;
        self.copy_key(hash, key);
        if self.begin_change(hash, key, place, expired_by).is_none() {
            return false;
        }
        if self.access.rules.counting == AccessCounting::S3Fifo {
            self.eviction.ghost.add(hash, from_main, self.table.len());
        }
        self.remove_at(hash, place);
        self.note_event(key, KeyspaceEvent::Evicted);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Deadline, Limits};

    const NOW: Timestamp = Timestamp(1_000_000);
    const LATER: Timestamp = Timestamp(1_060_000);

    fn keyspace(counting: AccessCounting) -> Keyspace {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        keyspace.set_access_rules(AccessRules {
            counting,
            reports_reads: true,
            ..AccessRules::default()
        });
        for number in 0..500 {
            keyspace.set_str(format!("k{number}").as_bytes(), b"v", Deadline::None, NOW);
        }
        keyspace
    }

    #[test]
    fn reads_at_one_replica_reach_the_history_of_another() {
        let [leader, follower] = [(); 2].map(|()| keyspace(AccessCounting::S3Fifo));
        assert!(leader.get(b"k7", LATER).is_some() && leader.get(b"k7", LATER).is_some());
        assert!(leader.touch(b"k8", LATER));
        let reports = leader.take_access_reports();
        assert_eq!(reports.len(), 2, "one for each key and period");
        follower.merge_access_reports(&reports, LATER);
        for key in [b"k7", b"k8", b"k9"] {
            assert_eq!(follower.access_of(key, LATER), leader.access_of(key, LATER));
        }
        assert_eq!(
            follower.access_of(b"k7", LATER),
            Some(AccessHistory::new(LATER, 1))
        );
        assert_eq!(follower.take_access_reports(), [], "reports are not echoed");
    }

    #[test]
    fn a_victim_that_was_used_since_is_spared_and_reported() {
        let mut leader = keyspace(AccessCounting::Off);
        leader.access.rules.reports_reads = false;
        assert!(leader.touch(b"k1", LATER));
        let seen = AccessHistory::new(NOW, 0);
        let victims = [b"k1", b"k2", b"no"].map(|key| (&key[..], seen));
        assert_eq!(leader.confirm_victims(victims.into_iter(), LATER), [b"k2"]);
        let (hash, access) = (leader.hash(b"k1"), AccessHistory::new(LATER, 0));
        assert_eq!(
            leader.take_access_reports(),
            [AccessReport { hash, access }]
        );
    }

    #[test]
    fn a_snapshot_keeps_the_history_if_the_rules_say_so() {
        use crate::rdb::{put_record, KeyRecords};
        for is_in_snapshots in [false, true] {
            let mut databases = crate::Databases::new(1, (1, 2), Limits::default());
            databases.set_access_rules(|_| AccessRules {
                is_in_snapshots,
                ..AccessRules::default()
            });
            for (key, len) in [(b"a", 1), (b"b", 1 << 20)] {
                let keyspace = databases.keyspace_mut(0);
                keyspace.set_str(key, &vec![b'v'; len], Deadline::None, LATER);
            }
            let mut copied = crate::Copied::default();
            databases.begin_capture(put_record);
            while !databases.capture_step(usize::MAX, &mut copied) {}
            let mut loaded = Keyspace::new((1, 2), Limits::default());
            for record in KeyRecords::new(&copied.into_records()) {
                loaded.set_recorded(record.unwrap(), NOW);
            }
            let used_at = if is_in_snapshots { LATER } else { NOW };
            let expected = [Some(AccessHistory::new(used_at, 0)); 2];
            assert_eq!([b"a", b"b"].map(|key| loaded.access_of(key, NOW)), expected);
        }
    }

    #[test]
    fn the_history_shares_its_word_with_the_length_of_any_key() {
        let mut keyspace = Keyspace::new((1, 2), Limits::default());
        for len in [0, 65_535, 65_536, 1 << 20] {
            let key = vec![b'k'; len];
            for value in [&b"text"[..], b"12", &[b'v'; 5000]] {
                keyspace.set_item(&key, value, 77, Deadline::At(LATER), NOW);
                let item = keyspace.get_item(&key, LATER).unwrap().unwrap();
                assert_eq!(item.marks.item_flags, 77);
                assert!(item.string.with_bytes(|bytes| bytes == value));
                assert_eq!(
                    keyspace.access_of(&key, NOW),
                    Some(AccessHistory::new(LATER, 0))
                );
            }
        }
        assert_eq!(keyspace.len(), 4);
    }

    #[test]
    fn one_lap_over_the_segments_shows_every_key_once() {
        let keyspace = keyspace(AccessCounting::Off);
        let (mut keys, mut from) = (Vec::new(), 0);
        loop {
            let (candidates, next) = keyspace.eviction_candidates(from, false);
            keys.extend(candidates.map(|candidate| candidate.key()));
            assert_eq!(keyspace.eviction_candidates(from, true).0.count(), 0);
            from = next;
            if from == 0 {
                break;
            }
        }
        keys.sort_unstable();
        assert!(keys.len() == 500 && keys.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn a_volatile_victim_that_has_lost_its_ttl_stays() {
        let mut keyspace = keyspace(AccessCounting::Off);
        keyspace.set_deadline(b"k1", Some(LATER), NOW);
        let keys = [&b"k1"[..], b"k2", b"missing"];
        assert_eq!(keyspace.evict(keys.into_iter(), true, NOW), 1);
        assert!(!keyspace.contains(b"k1", NOW) && keyspace.contains(b"k2", NOW));
    }

    #[test]
    fn a_key_that_returns_after_its_eviction_enters_the_main_queue() {
        let mut keyspace = keyspace(AccessCounting::S3Fifo);
        keyspace.evict([&b"k1"[..]].into_iter(), false, NOW);
        keyspace.remove(b"k2", NOW);
        let counts = [b"k1", b"k2"].map(|key| {
            keyspace.set_str(key, b"v", Deadline::None, NOW);
            keyspace.access_of(key, NOW).map(AccessHistory::count)
        });
        assert_eq!(counts, [Some(1), Some(0)]);
        keyspace.clear();
        assert_eq!(keyspace.bytes(), 0);
    }
}
