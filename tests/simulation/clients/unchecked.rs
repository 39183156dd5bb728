//! Commands whose replies are not checked. The replicas must still agree on their effects.

use ringfort_cluster::sim::SimRng;

use super::commands::atomically;
use super::{Call, Request};
use crate::cluster::cache_limit_bytes;
use crate::plan::Plan;

const CACHE_KEYS: usize = 300;
/// About this many values fill the smallest node.
const CACHE_KEYS_FITTING: usize = 40;

/// A command whose effect depends on random numbers, time or order.
pub fn on_any_type(rng: &mut SimRng) -> Request {
    let (tag, value) = (rng.below(4), rng.below(100_000));
    let (field, consumer) = (rng.below(9), rng.below(3));
    let line = match rng.below(23) {
        0 => format!("RPUSH list{{{tag}}} {value}"),
        1 => format!("LPOP list{{{tag}}}"),
        2 | 3 => format!("SADD set{{{tag}}} {value}"),
        4 => format!("SPOP set{{{tag}}}"),
        5 => format!("SPOP set{{{tag}}} 2"),
        6 => format!("PEXPIRE set{{{tag}}} 2000"),
        7 => format!("ZADD zset{{{tag}}} {value} {value}"),
        8 => format!("ZPOPMIN zset{{{tag}}}"),
        9 => format!("SET expiring{{{tag}}} {value} PX 300"),
        10 => format!("APPEND expiring{{{tag}}} {value}"),
        11 => format!("HSET hash{{{tag}}} f{field} {value}"),
        12 => format!("HINCRBYFLOAT hash{{{tag}}} g 0.1"),
        13 => format!("HEXPIRE hash{{{tag}}} 1 FIELDS 1 f{field}"),
        14 => format!("HSETEX hash{{{tag}}} PX 300 FIELDS 1 f{field} {value}"),
        15 => format!("XGROUP CREATE stream{{{tag}}} group 0 MKSTREAM"),
        16 => format!("XREADGROUP GROUP group c{consumer} COUNT 2 STREAMS stream{{{tag}}} >"),
        17 => format!("XAUTOCLAIM stream{{{tag}}} group c0 100 - COUNT 3"),
        18 => format!("XTRIM stream{{{tag}}} MAXLEN ~ 20"),
        19 => format!("SUNIONSTORE set{{{tag}}} set{{{consumer}}} set{{{tag}}}"),
        _ => format!("XADD stream{{{tag}}} MAXLEN 40 * field {value}"),
    };
    Request::new(&line, Call::Unchecked)
}

/// A transaction on keys of two shards that expire, or lose fields, while it runs.
pub fn across_groups(tags: &[String], rng: &mut SimRng) -> Request {
    let first = rng.index(tags.len());
    let lines = [0, 1, 0].map(|at| {
        let (tag, ms) = (&tags[(first + at) % tags.len()], rng.between(1, 200));
        let other = &tags[(first + at + 1) % tags.len()];
        match rng.below(9) {
            0 | 1 => format!("SET brief{{{tag}}} {ms} PX {ms}"),
            2 => format!("APPEND brief{{{tag}}} {ms}"),
            3 => format!("PEXPIRE briefs{{{tag}}} {ms}"),
            4 => format!("SADD briefs{{{tag}}} {ms} a b c"),
            5 => format!("SPOP briefs{{{tag}}}"),
            6 => format!("HSETEX fields{{{tag}}} PX {ms} FIELDS 1 f {ms}"),
            7 => format!("HINCRBY fields{{{tag}}} f 1"),
            _ => format!("COPY brief{{{tag}}} brief{{{other}}} REPLACE"),
        }
    });
    Request {
        commands: atomically(&lines, rng),
        call: Call::Unchecked,
    }
}

/// A read or a write of the cache. Low numbers are more popular.
pub fn on_cache(plan: &Plan, rng: &mut SimRng) -> Request {
    let bound = rng.index(CACHE_KEYS) + 1;
    let key = rng.index(bound);
    let line = match rng.one_in(2) {
        true => format!("GET cache:{key}"),
        false => format!(
            "SET cache:{key} {} EX 100000",
            "v".repeat(cache_limit_bytes(plan, 0) / CACHE_KEYS_FITTING)
        ),
    };
    Request::new(&line, Call::Unchecked)
}
