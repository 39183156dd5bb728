//! Three threads read and write one real keyspace through the worker lock, as the threads of a
//! worker do. Meant to be built with ThreadSanitizer.
//!
//! Usage: `store SECONDS [plant]`. With `plant`, readers also write to a `Cell` that an `unsafe
//! impl Sync` hides from the compiler, and the sanitizer must report it.

use std::cell::Cell;
use std::hint::black_box;
use std::time::{Duration, Instant};

use ringfort_races::lock::{ViewLock, Viewable};
use ringfort_store::list::Side;
use ringfort_store::{
    with_shared_lookups, AccessCounting, BegunLookup, Deadline, Hash, Keyspace, Limits, List, Rng,
    Timestamp,
};

const THREADS: usize = 3;
/// Enough for segments to split and merge, and few enough for readers to meet at the same key.
const KEYS: usize = 300;

struct Data {
    keyspace: Keyspace,
    now: Timestamp,
    planted: Option<Planted>,
}

struct Planted(Cell<u64>);

// SAFETY: none. This is the planted bug.
unsafe impl Sync for Planted {}

impl Viewable for Data {
    type View<'a> = &'a Data;

    fn view(&self) -> &Data {
        self
    }
}

fn main() {
    let mut args = std::env::args().skip(1);
    let seconds = args.next().and_then(|seconds| seconds.parse().ok());
    let end = Instant::now() + Duration::from_secs(seconds.expect("usage: store SECONDS [plant]"));
    let mut keyspace = Keyspace::new((1, 2), Limits::default());
    // Under LFU a read writes the most: the entry's header and the RNG state.
    keyspace.access.rules.counting = AccessCounting::Lfu;
    let data = Data {
        keyspace,
        now: Timestamp(1_000_000),
        planted: args.next().map(|_| Planted(Cell::new(0))),
    };
    // Not `Arc` or scoped threads: they synchronize by fences, which the sanitizer does not model.
    let lock = &*Box::leak(Box::new(ViewLock::new(data, THREADS)));
    let spawn = |thread| std::thread::spawn(move || run(lock, thread, end));
    let threads: Vec<_> = (0..THREADS).map(spawn).collect();
    let steps: u64 = threads.into_iter().map(|it| it.join().unwrap()).sum();
    println!("{steps} reads and writes on {THREADS} threads");
}

fn run(lock: &ViewLock<Data>, thread: usize, end: Instant) -> u64 {
    let (mut rng, mut steps) = (Rng::new(thread as u64), 0);
    while Instant::now() < end {
        match rng.below(16) {
            0..4 => write(&mut lock.lock(), &mut rng),
            // Not what a node does, but safe code can: the keyspace's own counters are written.
            4..8 => lock.read(thread, |data| read(data, &mut rng)),
            _ => lock.read(thread, |data| with_shared_lookups(|| read(data, &mut rng)).0),
        }
        steps += 1;
    }
    steps
}

fn random_key(rng: &mut Rng) -> Vec<u8> {
    format!("key:{}", rng.below(KEYS)).into_bytes()
}

fn read(data: &Data, rng: &mut Rng) {
    let (keyspace, now) = (&data.keyspace, data.now);
    if let Some(Planted(cell)) = &data.planted {
        cell.set(cell.get() + 1);
    }
    let get = |key: &[u8]| {
        let value = keyspace.get(key, now);
        black_box(value.map(|value| value.to_value())).is_some()
    };
    let key = random_key(rng);
    let (hash, is_there) = (keyspace.hash(&key), keyspace.contains(&key, now));
    match rng.below(6) {
        0 => assert_eq!(keyspace.with_known_hash(&key, hash, || get(&key)), is_there),
        1 => {
            let place = keyspace.prefetch_place(hash);
            let begun = BegunLookup { hash, place };
            assert_eq!(keyspace.expect_read(&key, begun, |_| get(&key)), is_there);
        }
        2 => {
            let keys: Vec<_> = (0..8).map(|_| random_key(rng)).collect();
            keyspace.expect_each(keys.iter().map(Vec::as_slice), |key| {
                get(key);
            });
        }
        3 => assert_eq!(keyspace.touch(&key, now), is_there),
        4 => assert_eq!(keyspace.get_item(&key, now) != Ok(None), is_there),
        _ => {
            keyspace.scan(rng.next_u64(), 1, now, |key, _| assert!(get(key)));
        }
    }
}

/// Commands that meet a key of another type fail, which is ignored.
fn write(data: &mut Data, rng: &mut Rng) {
    data.now.0 += 4;
    let (keyspace, now) = (&mut data.keyspace, data.now);
    let (key, limits) = (random_key(rng), Limits::default());
    let soon = Timestamp(now.0 + 400);
    match rng.below(10) {
        0 => keyspace.set_int(&key, 7, Deadline::Keep, now),
        1 => keyspace.set_str(&key, &vec![b'v'; rng.below(64)], Deadline::None, now),
        2 => keyspace.set_str(&key, &[b'v'; 5_000], Deadline::At(soon), now),
        3 => _ = keyspace.edit_str(&key, now, |string| string.extend_from_slice(b"more")),
        4 => {
            if let Ok(mut hash) = keyspace.edit_or_default::<Hash>(&key, now) {
                hash.set(&random_key(rng), b"v", &limits);
            }
        }
        5 => {
            if let Ok(mut list) = keyspace.edit_or_default::<List>(&key, now) {
                list.push(Side::Tail, b"v", &limits);
            }
        }
        6 => _ = keyspace.set_deadline(&key, Some(soon), now),
        7 => _ = keyspace.remove_due(0, u64::MAX, now),
        8 if rng.below(100) == 0 => {
            for number in 0..KEYS {
                keyspace.remove(format!("key:{number}").as_bytes(), now);
            }
        }
        _ => _ = keyspace.remove(&key, now),
    }
}
