//! A turn of a group that has no copies on other nodes: what was asked is made an entry, written to the log and applied: `cargo bench --bench turn`.

#[path = "../src/bin/ringfort/allocator.rs"]
mod allocator;

use std::time::{Duration, Instant};

use criterion::{criterion_group, criterion_main, BenchmarkId, Criterion, Throughput};
use ringfort::node::testing::Alone;

const VALUE: &str = "a value of thirty-two characters";

/// The time of so many turns, on a node of its own: the log never gets long.
fn turns(count: u64, writes: usize) -> Duration {
    let dir = tempfile::tempdir().expect("a directory");
    let mut alone = Alone::with_two_groups(dir.path(), "everysec");
    let start = Instant::now();
    for _ in 0..count {
        alone.write(0, 0..writes, VALUE);
        assert!(alone.worker.flush(), "the log has room");
    }
    let spent = start.elapsed();
    alone.stop();
    spent
}

fn turn(c: &mut Criterion) {
    allocator::introduce();
    let mut group = c.benchmark_group("turn with SET");
    for writes in [1, 16, 64] {
        group.throughput(Throughput::Elements(writes as u64));
        group.bench_function(BenchmarkId::from_parameter(writes), |b| {
            b.iter_custom(|count| turns(count, writes));
        });
    }
    group.finish();
}

criterion_group!(benches, turn);
criterion_main!(benches);
