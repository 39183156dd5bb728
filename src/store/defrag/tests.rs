//! Every type is moved completely, in bounded steps, and nothing that can be observed changes.

use super::*;
use crate::list::Side;
use crate::rdb::{dump, restore};
use crate::{
    AccessHistory, ConsumerGroup, Container, Deadline, Digest, Hash, Limits, List, Quantisation,
    Rng, Set, Stream, StreamId, Timestamp, ValueRef, VectorForm, VectorSet, ZSet,
};

const NOW: Timestamp = Timestamp(1_000);

/// All slabs are sparse, or none is.
struct AllSparse(bool);

impl SlabUsage for AllSparse {
    unsafe fn is_sparse(&self, _: *const u8) -> bool {
        self.0
    }
}

fn databases() -> Databases {
    Databases::new(4, (1, 2), Limits::default())
}

/// Runs a whole pass. Returns its counts, and the most blocks that one step examined.
fn pass(databases: &mut Databases, is_sparse: bool, step_work: usize) -> (MoveCounts, u64) {
    let slabs = AllSparse(is_sparse);
    let (mut cursor, mut mover) = (DefragCursor::default(), Mover::new(&slabs, step_work));
    let (mut examined, mut step_max) = (0, 0);
    while databases.defrag_step(&mut cursor, &mut mover) {
        let now = mover.counts.hits + mover.counts.misses;
        step_max = step_max.max(now - std::mem::replace(&mut examined, now));
    }
    (mover.counts, step_max)
}

/// One value of each type and encoding, with `len` elements.
fn values(len: usize) -> Vec<(&'static str, Value)> {
    let limits = Limits::default();
    let (mut list, mut plain) = (List::default(), List::default());
    let (mut hash, mut timed) = (Hash::default(), Hash::default());
    let (mut set, mut ints, mut zset) = (Set::default(), Set::default(), ZSet::default());
    let (mut stream, mut group) = (Stream::default(), ConsumerGroup::new(id(0), None));
    let mut vectors = VectorSet::new(VectorForm {
        dimension: 4,
        reduced_from: None,
        quantisation: Quantisation::Floats,
        links: 4,
    });
    let mut array = crate::Array::default();
    let mut rng = Rng::new(1);
    group.add_consumer(b"ann", 0);
    for number in 0..len {
        let member = format!("{number:048}").into_bytes();
        list.push(Side::Tail, &member, &limits);
        hash.set(&member, &member, &limits);
        timed.set(&member, &member, &limits);
        timed.set_deadline(&member, Some(Timestamp(5_000 + number as u64)), &limits);
        set.add(&member, &limits);
        array.set(7 * number as u64, &member.repeat(1 + number % 2));
        zset.insert(&member, rng.below(1000) as f64, &limits);
        stream.push(id(number + 1), &[(b"field", &member)], &limits);
        group.deliver(id(number + 1), b"ann", 0, 1);
        if number < 40 {
            plain.push(Side::Tail, &[b'x'; 10_000], &limits);
        }
        if number < 200 {
            ints.add((number << 40).to_string().as_bytes(), &limits);
            let vector = [0; 4].map(|_| rng.below(100) as f32 + 1.0);
            vectors.add(&member, &vector, 10, &mut rng);
            vectors.set_attributes(number, &member);
        }
    }
    stream.add_group(b"workers", group);
    // Not a clone, which would share its pieces with `hash`.
    let mut shared = restore(&dump(ValueRef::Hash(&hash), false), &limits, false).unwrap();
    shared.share();
    let members = (0..len).map(|number| format!(r#""{number}":"{number:0200}""#));
    let json = format!("[{{{}}}]", Vec::from_iter(members).join(","));
    let json = crate::json::Json::parse(json.as_bytes()).unwrap().value;
    vec![
        ("string", Value::Str(vec![b'x'; 5_000])),
        ("list", list.into_value()),
        ("list of long elements", plain.into_value()),
        ("hash", hash.into_value()),
        ("hash with deadlines", timed.into_value()),
        ("hash that was shared", shared),
        ("set", set.into_value()),
        ("array", array.into_value()),
        ("intset", ints.into_value()),
        ("zset", zset.into_value()),
        ("stream", stream.into_value()),
        ("JSON", json.into_value()),
        ("vector set", vectors.into_value()),
    ]
}

fn id(number: usize) -> StreamId {
    StreamId {
        ms: number as u64,
        seq: 0,
    }
}

fn dump_of(databases: &Databases, key: &[u8]) -> Vec<u8> {
    dump(databases.keyspace(1).peek(key, NOW).unwrap(), false)
}

#[test]
fn every_type_is_moved_and_stays_the_same() {
    // Compact encodings, and large ones whose blocks all fit into slabs.
    for (name, value) in [100, 300].into_iter().flat_map(values) {
        let mut databases = databases();
        (databases.keyspace_mut(1)).set(b"k", value, Deadline::None, NOW);
        let before = (dump_of(&databases, b"k"), databases.bytes());
        let (counts, _) = pass(&mut databases, true, usize::MAX);
        assert!(
            before == (dump_of(&databases, b"k"), databases.bytes()),
            "{name}"
        );
        assert_eq!((counts.key_hits, counts.key_misses), (1, 0), "{name}");
        // The rest is what the allocator rounds up.
        let (moved, all) = (counts.moved_bytes as usize, before.1);
        assert!(moved * 100 >= all * 80, "{name}: {moved} of {all} bytes");
        assert!(databases.keyspace_mut(1).remove(b"k", NOW));
        assert_eq!(databases.keyspace(1).key_bytes(b"k", NOW), None);
    }
}

#[test]
fn a_large_value_takes_many_short_steps_that_miss_nothing() {
    for (name, value) in values(10_000) {
        let mut databases = databases();
        (databases.keyspace_mut(1)).set(b"k", value, Deadline::None, NOW);
        let before = dump_of(&databases, b"k");
        let (whole, _) = pass(&mut databases, true, usize::MAX);
        for step_work in [1, 100] {
            let (counts, step_max) = pass(&mut databases, true, step_work);
            // A piece of a stream has two blocks for each of its nodes.
            assert!(step_max <= 300, "{name}: {step_max} blocks in one step");
            assert!(counts.hits >= whole.hits, "{name}: {counts:?}, {whole:?}");
            assert_eq!((counts.key_hits, counts.key_misses), (1, 0), "{name}");
        }
        assert!(before == dump_of(&databases, b"k"), "{name}");
    }
}

fn many_keys() -> Databases {
    let mut databases = databases();
    for number in 0..3_000 {
        let (key, keyspace) = (key(number), databases.keyspace_mut(number as u16 % 2 * 3));
        let deadline = [Deadline::None, Deadline::At(Timestamp(9_000))][number % 3 % 2];
        let value = [number.to_string(), "v".repeat(number * 2)];
        keyspace.set_str(&key, value[number % 5 % 2].as_bytes(), deadline, NOW);
        keyspace.set_access_of(&key, AccessHistory::from_bits(number as u64), NOW);
    }
    databases
}

fn key(number: usize) -> Vec<u8> {
    format!("key:{number}").into_bytes()
}

#[test]
fn keys_keep_their_order_their_ttl_and_their_access_bits() {
    let mut databases = many_keys();
    let entries = |databases: &Databases| -> Vec<_> {
        let segments = databases.iter().flat_map(|it| it.table.segments());
        let entries = segments.flat_map(|segment| segment.entries());
        let seen = entries.map(|it| (it.lines().0, (it.key().to_vec(), it.access())));
        seen.collect()
    };
    let (before, digest) = (entries(&databases), databases.digest());
    let (counts, _) = pass(&mut databases, false, 1000);
    assert_eq!((counts.hits, counts.key_misses), (0, 3_000));
    assert!(entries(&databases) == before);
    let (counts, _) = pass(&mut databases, true, 7);
    assert_eq!((counts.misses, counts.key_hits), (0, 3_000));
    assert_eq!(databases.digest(), digest);
    for (old, new) in before.iter().zip(entries(&databases)) {
        assert!(old.0 != new.0 && old.1 == new.1);
    }
}

#[test]
fn a_pass_visits_both_sides_of_a_table_that_is_being_sorted() {
    let mut databases = many_keys();
    let digest = databases.digest();
    databases.begin_sorting(Arc::new(|key| key.ends_with(b"7")));
    assert!(!databases.sort_step(1_000));
    assert_eq!(pass(&mut databases, true, 7).0.key_hits, 3_000);
    assert_eq!(databases.digest(), digest);
}

#[test]
fn a_running_digest_and_writes_between_steps_are_not_disturbed() {
    let (mut databases, mut model) = (many_keys(), many_keys());
    let (expected, mut sum): (Digest, Digest) = (databases.digest(), databases.begin_digest());
    let (mut cursor, mut mover) = (DefragCursor::default(), Mover::new(&AllSparse(true), 20));
    let (mut rng, mut is_summed) = (Rng::new(5), false);
    for step in 0..1_500 {
        databases.defrag_step(&mut cursor, &mut mover);
        is_summed = is_summed || databases.digest_step(1, &mut sum);
        // Segments split at first and merge later; in between a table is replaced.
        for key in [0; 20].map(|_| key(rng.below(4_000))) {
            for databases in [&mut databases, &mut model] {
                let keyspace = databases.keyspace_mut(0);
                match step {
                    50 => keyspace.clear(),
                    ..500 => keyspace.set_str(&key, b"new", Deadline::None, NOW),
                    _ => drop(keyspace.remove(&key, NOW)),
                }
            }
        }
    }
    assert!(is_summed && mover.counts.key_hits > 3_000);
    assert_eq!(sum, expected);
    assert_eq!(databases.digest(), model.digest());
}

#[test]
fn what_a_reader_shares_stays_in_place() {
    for (name, mut value) in values(2_000) {
        let mut databases = databases();
        value.share();
        let held = value.clone();
        (databases.keyspace_mut(1)).set(b"k", value, Deadline::None, NOW);
        let (counts, _) = pass(&mut databases, true, 1000);
        // Directory, segment, entry and the box of its value.
        assert_eq!(counts.hits, 4, "{name}");
        assert!(dump(held.as_value_ref(), false) == dump_of(&databases, b"k"));
    }
    // A copy for a snapshot shares all pieces of a table but the first.
    let (_, set) = values(5_000).swap_remove(6);
    let (mut databases, copy) = (databases(), set.clone());
    (databases.keyspace_mut(1)).set(b"k", set, Deadline::None, NOW);
    assert!(pass(&mut databases, true, 1000).0.hits < 1_100);
    drop(copy);
    assert!(pass(&mut databases, true, 1000).0.hits > 5_000);
}
