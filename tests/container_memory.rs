//! What containers say they take is what the allocator handed out: eviction and MEMORY USAGE
//! rest on it.

use ringfort::store::list::Side;
use ringfort::store::{Hash, Limits, List, Quantisation, Rng, Set, VectorForm, VectorSet, ZSet};
use tikv_jemalloc_ctl::thread;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Bytes this thread holds more after `make` than before, and what `make` made.
fn measured<T>(make: impl FnOnce() -> T) -> (i64, T) {
    let held = || {
        let allocated = thread::allocatedp::read().expect("jemalloc counts").get();
        let freed = thread::deallocatedp::read().expect("jemalloc counts").get();
        allocated as i64 - freed as i64
    };
    let before = held();
    let made = make();
    (held() - before, made)
}

#[track_caller]
fn assert_close(truth: i64, reported: usize) {
    let apart = (truth - reported as i64).abs() as f64 / truth as f64;
    assert!(apart < 0.05, "{reported} bytes told, {truth} taken");
}

/// A copy shares what is large with its original, and takes memory of its own as it changes. It tells what it would take alone: so nothing is
/// missing from the sum when the original goes.
#[track_caller]
fn assert_copied((taken, reported): (i64, usize), original: usize) {
    let is_within = |bytes: f64, bound: usize| bytes <= bound as f64 * 1.05;
    let text =
        format!("{taken} bytes taken, {reported} told by the copy, {original} by the original");
    assert!(
        is_within(taken as f64, reported) && is_within(reported as f64, original),
        "{text}"
    );
    assert!(reported * 4 >= original, "{text}");
}

#[test]
fn sets_know_their_memory() {
    let limits = Limits::default();
    for (count, width) in [(100, 1), (500, 3), (100, 20), (3000, 16), (200_000, 9)] {
        let (truth, mut set) = measured(|| {
            let mut set = Set::new();
            for n in 0..count {
                set.add(format!("{n:0width$}").as_bytes(), &limits);
            }
            set
        });
        assert_close(truth, set.heap_bytes());
        let (change, set) = measured(|| {
            for n in 0..count * 3 / 4 {
                set.remove(format!("{n:0width$}").as_bytes());
            }
            set
        });
        assert_close(truth + change, set.heap_bytes());
        let (taken, copy) = measured(|| set.clone());
        assert_copied((taken, copy.heap_bytes()), set.heap_bytes());
    }
}

#[test]
fn arrays_know_their_memory() {
    for (stride, value_bytes) in [(1, 6), (1, 200), (1 << 40, 20)] {
        let (truth, mut array) = measured(|| {
            let mut array = ringfort::store::Array::default();
            for number in 0..5_000 {
                array.set(number * stride, &vec![b'x'; value_bytes]);
            }
            array
        });
        assert_close(truth, array.heap_bytes());
        let (change, _) = measured(|| array.remove_range(100, 3_000 * stride));
        assert_close(truth + change, array.heap_bytes());
    }
}

#[test]
fn vector_sets_know_their_memory() {
    for (count, dimension, quantisation) in [
        (1, 3, Quantisation::Bytes),
        (1500, 200, Quantisation::Bytes),
        (600, 100, Quantisation::Floats),
        (1500, 100, Quantisation::Bits),
    ] {
        let form = VectorForm {
            dimension,
            reduced_from: None,
            quantisation,
            links: VectorForm::LINKS,
        };
        let mut rng = Rng::new(1);
        let (truth, mut set) = measured(|| {
            let mut set = VectorSet::new(form);
            for n in 0..count {
                let vector: Vec<f32> = (0..dimension).map(|_| rng.below(99) as f32).collect();
                set.add(format!("element {n}").as_bytes(), &vector, 10, &mut rng);
                set.set_attributes(n, &vec![b' '; n % 50]);
            }
            set
        });
        assert_close(truth, set.heap_bytes());
        let (change, set) = measured(|| {
            for _ in 0..count * 3 / 4 {
                set.remove(rng.below(set.len()));
            }
            set
        });
        assert_close(truth + change, set.heap_bytes());
        let (taken, copy) = measured(|| set.clone());
        let reported = copy.heap_bytes();
        assert!(
            taken as f64 <= reported as f64 * 1.05,
            "{taken} taken, {reported} told"
        );
    }
}

#[test]
fn sorted_sets_know_their_memory() {
    let limits = Limits::default();
    for (count, width) in [(100, 4), (100, 70), (3000, 16), (200_000, 9)] {
        let (truth, mut zset) = measured(|| {
            let mut zset = ZSet::default();
            for n in 0..count {
                let score = (n * 7919 % count) as f64 / 4.0;
                zset.insert(format!("{n:0width$}").as_bytes(), score, &limits);
            }
            zset
        });
        assert_close(truth, zset.heap_bytes());
        let (change, zset) = measured(|| {
            for n in 0..count * 3 / 4 {
                zset.remove(format!("{n:0width$}").as_bytes());
            }
            zset
        });
        assert_close(truth + change, zset.heap_bytes());
        let (taken, copy) = measured(|| zset.clone());
        assert_copied((taken, copy.heap_bytes()), zset.heap_bytes());
    }
}

#[test]
fn lists_know_their_memory() {
    let limits = Limits::default();
    for (count, width) in [(10, 20), (100, 1), (3000, 16), (200_000, 9), (2000, 9000)] {
        let (truth, mut list) = measured(|| {
            let mut list = List::new();
            for n in 0..count {
                let side = if n % 3 == 0 { Side::Head } else { Side::Tail };
                list.push(side, format!("{n:0width$}").as_bytes(), &limits);
            }
            list
        });
        assert_close(truth, list.heap_bytes());
        let (change, list) = measured(|| {
            list.trim(count / 2, count / 4, &limits);
            list
        });
        assert_close(truth + change, list.heap_bytes());
        let (taken, copy) = measured(|| list.clone());
        assert_copied((taken, copy.heap_bytes()), list.heap_bytes());
    }
}

#[test]
fn hashes_know_their_memory() {
    let limits = Limits::default();
    for (count, width) in [(10, 20), (100, 1), (100, 70), (3000, 16), (200_000, 9)] {
        let (truth, mut hash) = measured(|| {
            let mut hash = Hash::new();
            for n in 0..count {
                let field = format!("field:{n:0width$}");
                hash.set(field.as_bytes(), &field.as_bytes()[..width], &limits);
            }
            hash
        });
        assert_close(truth, hash.heap_bytes());
        let (change, hash) = measured(|| {
            for n in 0..count * 3 / 4 {
                hash.remove(format!("field:{n:0width$}").as_bytes());
            }
            hash
        });
        assert_close(truth + change, hash.heap_bytes());
        let (taken, copy) = measured(|| hash.clone());
        assert_copied((taken, copy.heap_bytes()), hash.heap_bytes());
    }
}
