//! Handlers of each family, on a value of a hundred elements: `cargo bench --bench commands`, or `-- zsets` behind it for one family.

#[path = "../src/bin/ringfort/allocator.rs"]
mod allocator;

use std::hint::black_box;

use criterion::{criterion_group, criterion_main, Criterion};
use ringfort::commands::testing::TestGroup;
use ringfort::commands::{registry, run_on, Call};
use ringfort::protocol::{OwnedArgs, Proto, Reply};

const ELEMENTS: usize = 100;

/// The family, what is run for the number `#` of each element beforehand, and what is measured.
const FAMILIES: &[(&str, &str, &[&str])] = &[
    ("strings", "SET key value:#", &["GET key", "SET key value"]),
    ("numbers", "SET key #", &["INCR key", "INCRBYFLOAT key 0.1"]),
    (
        "bitmaps",
        "SETBIT key # 1",
        &["SETBIT key 7 1", "BITCOUNT key"],
    ),
    (
        "hyperloglog",
        "PFADD key item:#",
        &["PFADD key item:7", "PFCOUNT key"],
    ),
    (
        "lists",
        "RPUSH key item:#",
        &["LMOVE key key LEFT RIGHT", "LRANGE key 0 9"],
    ),
    (
        "hashes",
        "HSET key field:# #",
        &["HGET key field:7", "HSET key field:7 8"],
    ),
    (
        "sets",
        "SADD key item:#",
        &["SISMEMBER key item:7", "SADD key item:7"],
    ),
    (
        "zsets",
        "ZADD key # item:#",
        &["ZINCRBY key 1 item:7", "ZRANGE key 0 9"],
    ),
    (
        "keys",
        "SET key:# value",
        &["EXISTS key:7 key:8", "EXPIRE key:7 100"],
    ),
];

fn families(c: &mut Criterion) {
    allocator::introduce();
    for (family, fill, measured) in FAMILIES {
        let mut group = TestGroup::new();
        for element in 0..ELEMENTS {
            let reply = group.run(&fill.replace('#', &element.to_string()));
            assert!(!reply.starts_with('-'), "{fill}: {reply}");
        }
        for line in *measured {
            measure(c, &format!("{family}: {line}"), &mut group, line);
        }
    }
}

fn measure(c: &mut Criterion, name: &str, group: &mut TestGroup, line: &str) {
    let args = OwnedArgs::new(line.split(' '));
    let command = registry().resolve(&args.as_args()).expect("it is known");
    let call = Call {
        args: args.as_args(),
        now: group.now,
        seed: group.seed,
        database: group.database,
        proto: Proto::Resp2,
        semantics: Call::SEMANTICS_NEWEST,
    };
    let mut out = Vec::new();
    c.bench_function(name, |b| {
        b.iter(|| {
            out.clear();
            let mut reply = Reply::new(&mut out, Proto::Resp2);
            let ran = run_on(&mut group.databases, command, black_box(&call), &mut reply);
            ran.expect("it suits the value");
        });
    });
}

criterion_group!(benches, families);
criterion_main!(benches);
