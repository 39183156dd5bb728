//! A script with a few commands, which is compiled already: `cargo bench --bench script`.

#[path = "../src/bin/ringfort/allocator.rs"]
mod allocator;

use criterion::{criterion_group, criterion_main, Criterion};
use ringfort::commands::testing::TestGroup;
use ringfort::protocol::OwnedArgs;

/// Counts the visits of a client, and refuses more than it may make.
const SCRIPT: &str = "
    local visits = redis.call('INCR', KEYS[1])
    if visits == 1 then
        redis.call('EXPIRE', KEYS[1], ARGV[1])
    end
    redis.call('HSET', KEYS[2], 'visits', visits)
    return redis.call('TTL', KEYS[1])";

fn eval(c: &mut Criterion) {
    allocator::introduce();
    let mut group = TestGroup::new();
    let args = OwnedArgs::new(["EVAL", SCRIPT, "2", "visits:7", "client:7", "60"]);
    assert_eq!(group.raw(&args.as_args()), b":60\r\n");
    c.bench_function("EVAL with three commands", |b| {
        b.iter(|| group.raw(&args.as_args()));
    });
    let args = OwnedArgs::new(["EVAL", "return 1", "0"]);
    c.bench_function("EVAL without any", |b| {
        b.iter(|| group.raw(&args.as_args()));
    });
}

criterion_group!(benches, eval);
criterion_main!(benches);
