//! Sorting and splitting, against a plain map and against replicas that never sort.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::*;
use crate::memory::allocation_bytes;
use crate::rdb::{put_record, KeyRecords};
use crate::table::TableSegment;
use crate::{Copied, Digest, Hash, Limits, NamesStep, Rng, TransactionId, TxnRecord};

const NOW: Timestamp = Timestamp(1_000);
const KEYS: usize = 3_000;

/// The deadline of each key, by database.
type Model = [BTreeMap<Vec<u8>, Option<Timestamp>>; 2];
type Names = Vec<Vec<u8>>;

fn databases(seed: u64) -> Databases {
    Databases::new(2, (seed, 2), Limits::default())
}

/// Moves about `percent` of the keys.
fn rule(salt: u64, percent: u64) -> KeyScope {
    Arc::new(move |key| crate::hash_key((salt, 0), key) % 100 < percent)
}

fn key(number: usize) -> Vec<u8> {
    format!("k{number}").into_bytes()
}

/// One random write, which depends only on `seed` and the data. Returns what its caller would see.
fn write(databases: &mut Databases, seed: u64, now: Timestamp) -> usize {
    let mut rng = Rng::new(seed);
    databases.use_version(seed as u32 | 1);
    let keyspace = databases.keyspace_mut(u16::from(rng.below(8) == 0));
    let (name, limits) = (key(rng.below(KEYS)), Limits::default());
    let soon = Timestamp(now.0 + rng.below(400) as u64);
    let value = vec![b'v'; [1, 40, 300, 5_000][rng.below(4)]];
    match rng.below(16) {
        0..5 => keyspace.set_str(&name, &value, Deadline::None, now),
        5..7 => keyspace.set_str(&name, &value, Deadline::At(soon), now),
        7 => drop(keyspace.edit_str(&name, now, |it| it.extend_from_slice(&value))),
        8 => return keyspace.remove(&name, now).into(),
        9 => return keyspace.evict([&name[..]].into_iter(), false, now),
        10 => {
            return (keyspace.set_deadline(&name, seed.is_multiple_of(2).then_some(soon), now))
                .into()
        }
        11..14 => {
            if let Ok(mut hash) = keyspace.edit_or_default::<Hash>(&name, now) {
                let field = [rng.below(3) as u8];
                hash.set(&field, &value, &limits);
                hash.set_deadline(&field, Some(Timestamp(soon.0 + 300)), &limits);
            }
        }
        14 => return keyspace.remove_due_fields(now, (1, 2), |_, _| ()),
        _ => {
            let from = rng.next_u64();
            return keyspace.remove_due(from, from | u64::MAX >> 5, now);
        }
    }
    0
}

fn model_of(databases: &Databases) -> Model {
    [0, 1].map(|number| {
        let mut keys = BTreeMap::new();
        (databases.keyspace(number)).for_each(ANY_TIME, |key, _, deadline| {
            assert!(keys.insert(key.to_vec(), deadline).is_none());
        });
        keys
    })
}

fn load(copied: Copied) -> Databases {
    let mut loaded = databases(0);
    for mut record in KeyRecords::new(&copied.into_records()).map(Result::unwrap) {
        let keyspace = loaded.place_of_record(&mut record).unwrap();
        assert!(!keyspace.contains(&record.key, ANY_TIME), "a key twice");
        keyspace.set_recorded(record, ANY_TIME);
    }
    loaded.recall();
    loaded
}

fn reload(databases: &mut Databases) -> Databases {
    let mut copied = Copied::default();
    databases.begin_capture(put_record);
    while !databases.capture_step(usize::MAX, &mut copied) {}
    load(copied)
}

/// Checks the counts, and that each walk shows every key once.
fn check(databases: &Databases, model: &Model) {
    for (keyspace, model) in databases.iter().zip(model) {
        let expected: Vec<&[u8]> = model.keys().map(Vec::as_slice).collect();
        assert_eq!(keyspace.len(), model.len());
        let with_deadline = model.values().flatten().count();
        assert_eq!(keyspace.len_with_deadline(), with_deadline);
        let hashes = model
            .keys()
            .map(|key| keyspace.peek_as::<Hash>(key, ANY_TIME));
        let hashes = hashes.filter_map(|hash| hash.ok()??.next_deadline());
        assert_eq!(keyspace.len_with_field_deadline(), hashes.count());
        let (mut scanned, mut cursor) = (Vec::new(), Some(0));
        while let Some(from) = cursor {
            cursor = keyspace.scan(from, 10, ANY_TIME, |key, _| scanned.push(key.to_vec()));
        }
        assert!(scanned.is_sorted_by_key(|key| keyspace.hash(key)));
        scanned.sort_unstable();
        assert_eq!(scanned, expected);
        let (mut candidates, mut cursor) = (Vec::new(), Some(0));
        while let Some(from) = cursor {
            let (found, next) = keyspace.eviction_candidates(from, false);
            candidates.extend(found.map(|candidate| candidate.key()));
            cursor = (next != 0).then_some(next);
        }
        candidates.sort_unstable();
        assert_eq!(candidates, expected);
    }
}

/// Checks the bytes of entries and segments. Removes all keys.
fn check_accounting(databases: &mut Databases, model: &Model) {
    for (keyspace, model) in databases.iter_mut().zip(model) {
        let entries = model
            .keys()
            .flat_map(|key| keyspace.key_bytes(key, ANY_TIME));
        let entry_bytes: usize = entries.sum();
        assert_eq!(keyspace.entry_bytes(), entry_bytes);
        let segments = keyspace.table.segments().count();
        let directory =
            keyspace.table.heap_bytes() - segments * allocation_bytes(size_of::<TableSegment>());
        assert!(directory == 0 || directory.is_power_of_two());
        assert!(model.keys().all(|key| keyspace.remove(key, ANY_TIME)));
        assert_eq!((keyspace.entry_bytes(), keyspace.len()), (0, 0));
    }
}

/// A capture, or a walk over names, with what it must yield.
#[derive(Default)]
struct Readers {
    capture: Option<(Digest, Copied)>,
    names: Option<(Names, Names)>,
}

impl Readers {
    fn step(&mut self, databases: &mut Databases, rng: &mut Rng) {
        match &mut self.capture {
            None if rng.below(40) == 0 => {
                self.capture = Some((databases.digest(), Copied::default()));
                databases.begin_capture(put_record);
            }
            Some(_) if rng.below(300) == 0 => {
                databases.end_capture();
                self.capture = None;
            }
            Some((digest, copied)) => {
                let is_complete = databases.capture_step(copied.work_bytes() + 1, copied);
                if is_complete {
                    assert_eq!(load(std::mem::take(copied)).digest(), *digest);
                    self.capture = None;
                }
            }
            None => {}
        }
        let Some((expected, seen)) = &mut self.names else {
            let [keys, _] = model_of(databases);
            self.names = Some((keys.into_keys().collect(), Vec::new()));
            return databases.keyspace_mut(0).begin_names(1, ANY_TIME);
        };
        match (databases.keyspace_mut(0)).names_step(1, 1, |name| seen.push(name.to_vec())) {
            NamesStep::More => return,
            NamesStep::Void => {}
            NamesStep::Done => {
                seen.sort_unstable();
                assert_eq!(seen, expected);
            }
        }
        self.names = None;
    }
}

#[test]
fn sorting_is_invisible_and_all_replicas_split_alike() {
    for (seed, percent) in (0..).zip([50, 50, 3, 70, 0, 100]) {
        // The harness shows the name of a thread that panics.
        let thread = std::thread::Builder::new().name(format!("seed {seed}"));
        let run = thread.spawn(move || sort_and_split(seed, rule(seed, percent)));
        run.unwrap().join().unwrap();
    }
}

fn sort_and_split(seed: u64, moves: KeyScope) {
    let (mut rng, mut readers) = (Rng::new(seed), Readers::default());
    let [mut sorted, mut plain] = [seed; 2].map(databases);
    for step in 0..500 {
        let now = Timestamp(NOW.0 + step);
        for _ in 0..if step == 0 { KEYS } else { 5 } {
            let seed = rng.next_u64();
            assert_eq!(write(&mut sorted, seed, now), write(&mut plain, seed, now));
        }
        match (step, seed % 4) {
            (50, 1) => sorted.begin_sorting(rule(99, 50)),
            (150, 1) | (50, _) => sorted.begin_sorting(moves.clone()),
            (70 | 90, 2) => [&mut sorted, &mut plain]
                .iter_mut()
                .for_each(|it| it.swap(0, 1)),
            (70, 3) => [&mut sorted, &mut plain]
                .iter_mut()
                .for_each(|it| it.keyspace_mut(0).clear()),
            _ => {}
        }
        if step % (1 + seed % 5) == 0 {
            sorted.sort_step(1);
        }
        readers.step(&mut sorted, &mut rng);
        if step % 70 == 0 {
            assert_eq!(sorted.digest(), plain.digest());
            check(&sorted, &model_of(&plain));
        }
    }
    let whole = model_of(&plain);
    plain.begin_sorting(moves.clone());
    let children = (sorted.split_off(), plain.split_off());
    for (is_child, (mut one, other)) in [(false, (sorted, plain)), (true, children)] {
        let mut model = whole.clone();
        (model.iter_mut()).for_each(|keys| keys.retain(|key, _| moves(key) == is_child));
        assert!(!one.is_sorting());
        assert_eq!(one.digest(), other.digest());
        assert_eq!(reload(&mut one).digest(), other.digest());
        check(&one, &model);
        check_accounting(&mut one, &model);
    }
}

fn filled(keys: usize, deadline: impl Fn(usize) -> Deadline) -> Databases {
    let mut databases = databases(1);
    for number in 0..keys {
        (databases.keyspace_mut(0)).set_str(&key(number), b"v", deadline(number), NOW);
    }
    databases
}

#[test]
fn tiny_keys_take_at_most_a_tenth_more_memory_while_they_are_sorted() {
    for (keys, percent) in [(20_000, 50), (28_000, 50), (34_000, 50), (28_000, 5)] {
        let mut databases = filled(keys, |_| Deadline::None);
        let bytes_max = databases.bytes() * 11 / 10;
        databases.begin_sorting(rule(0, percent));
        let mut steps = 0;
        while !databases.sort_step(500) {
            assert!(databases.bytes() <= bytes_max, "{keys} keys, {percent} %");
            steps += 1;
        }
        assert!(steps >= keys / (500 + 64) && databases.is_sorted());
        assert!(databases.split_off().bytes() + databases.bytes() <= bytes_max);
    }
}

#[test]
fn draws_and_expiry_reach_both_sides() {
    let mut databases = filled(2_000, |number| match number {
        0..20 => Deadline::At(Timestamp(NOW.0 + 1)),
        _ => Deadline::None,
    });
    let expiring: BTreeSet<_> = (0..10).map(key).collect();
    databases.begin_sorting(Arc::new(move |key| expiring.contains(key)));
    assert!(databases.sort_step(usize::MAX));
    let (keyspace, mut rng) = (databases.keyspace_mut(0), Rng::new(1));
    let drawn = (0..30_000).flat_map(|_| keyspace.random_key(&mut rng, NOW));
    assert_eq!(drawn.collect::<BTreeSet<_>>().len(), 2_000);
    let sampled = (0..2_000).flat_map(|_| keyspace.sample(&mut rng, 4, true).collect::<Vec<_>>());
    assert_eq!(
        sampled.map(|it| it.key()).collect::<BTreeSet<_>>().len(),
        20
    );
    let (later, mut sweeps, mut cursor) = (Timestamp(NOW.0 + 2), 0, Some(0));
    while let Some(from) = cursor {
        let crate::DueScan { next, due, .. } = keyspace.next_due(from, later, 100);
        if let Some(due) = due {
            keyspace.remove_due(due, keyspace.segment_end(due), later);
            sweeps += 1;
        }
        cursor = next;
    }
    assert!(keyspace.len() == 1_980 && sweeps <= 21, "{sweeps} sweeps");
}

#[test]
fn the_child_inherits_what_holds_for_all_keys() {
    let mut parent = databases(1);
    parent.use_version(7);
    let missing = parent.keyspace(0).key_state(b"gone", NOW);
    for key in [b"kept", b"gone"] {
        (parent.keyspace_mut(0)).set_str(key, b"v", Deadline::None, NOW);
    }
    parent.keyspace_mut(0).remove(b"gone", NOW);
    let present = parent.keyspace(0).key_state(b"kept", NOW);
    let access = parent.keyspace(0).access_of(b"kept", NOW);
    let limits = Limits {
        stream_node_max_entries: 3,
        ..Limits::default()
    };
    parent.set_limits(limits);
    parent.set_wall_ahead_ms(-5);
    parent.put_code(b"digest", b"code");
    parent.raise_fence();
    parent.set_slots(0, 16_383);
    let record = TxnRecord::Committed { others: vec![1] };
    parent.put_txn_record(TransactionId([1; 16]), &record);
    parent.begin_sorting(Arc::new(|_| true));
    let mut child = parent.split_off();
    assert_eq!(child.slots(), None);
    child.set_slots(9_000, 16_383);
    assert_eq!(child.keyspace(0).access_of(b"kept", NOW), access);
    assert_eq!(reload(&mut child).digest(), child.digest());
    assert_eq!(reload(&mut child).slots(), Some((9_000, 16_383)));
    assert_eq!((*child.limits(), child.fence()), (limits, 1));
    assert_eq!(child.keyspace(1).wall_ms(NOW), NOW.0 - 5);
    assert_eq!(child.code(b"digest"), Some(&b"code"[..]));
    assert!(parent.has_txn_records() && !child.has_txn_records());
    let keyspace = child.keyspace(0);
    assert!(keyspace.is_unchanged(b"kept", present, NOW));
    assert!(keyspace.is_unchanged(b"never", missing, NOW));
    assert!(!keyspace.is_unchanged(b"gone", missing, NOW));
}

#[test]
fn merging_after_a_join_is_invisible() {
    for (seed, percent) in (0..).zip([50, 3, 97, 0, 100]) {
        let (mut rng, mut readers) = (Rng::new(seed), Readers::default());
        let [mut merged, mut stepped] = [seed; 2].map(|seed| {
            let mut whole = databases(seed);
            (0..KEYS as u64).for_each(|number| _ = write(&mut whole, number, NOW));
            let before = model_of(&whole);
            whole.begin_sorting(rule(seed, percent));
            let mut part = whole.split_off();
            // The two groups have taken different numbers of snapshots.
            (0..seed % 3).for_each(|_| _ = reload(&mut part));
            whole.absorb(part.take_keys(), 0, None);
            check(&part, &Model::default());
            check(&whole, &before);
            whole
        });
        assert!(merged.sort_step(usize::MAX) && !merged.is_sorting());
        for step in 0..400 {
            let now = Timestamp(NOW.0 + step);
            for seed in [(); 5].map(|()| rng.next_u64()) {
                assert_eq!(
                    write(&mut stepped, seed, now),
                    write(&mut merged, seed, now)
                );
            }
            stepped.sort_step(8);
            readers.step(&mut stepped, &mut rng);
            if step % 100 == 0 {
                check(&stepped, &model_of(&merged));
            }
        }
        stepped.end_capture();
        stepped.sort_step(usize::MAX);
        assert!(!stepped.is_sorting());
        assert_eq!(stepped.digest(), merged.digest(), "seed {seed}");
        check_accounting(&mut stepped, &model_of(&merged));
    }
}

#[test]
fn a_join_keeps_versions_and_shifts_deadlines_and_no_watcher_misses_a_write() {
    let [mut source, mut target] = [0; 2].map(databases);
    source.use_version(7);
    target.use_version(8);
    let missing = source.keyspace(0).key_state(b"gone", NOW);
    (source.keyspace_mut(0)).set_str(b"gone", b"v", Deadline::None, NOW);
    source.keyspace_mut(0).remove(b"gone", NOW);
    let at = |ms| Deadline::At(Timestamp(ms));
    (source.keyspace_mut(0)).set_str(b"a", b"v", at(5_000), NOW);
    (target.keyspace_mut(0)).set_str(b"b", b"v", at(5_000), NOW);

    target.absorb(source.take_keys(), 300, None);
    let keyspace = target.keyspace(0);
    let marks = [b"a", b"b"].map(|key| keyspace.marks(key, NOW));
    let expected = [(7, Some(Timestamp(5_300))), (8, Some(Timestamp(5_000)))];
    assert_eq!(marks.map(|it| (it.version, it.deadline)), expected);
    assert!(!keyspace.is_unchanged(b"gone", missing, NOW));
}
