//! Writes whose values are never used again. The oracle checks on the replicas that none is applied
//! twice. Across a reset, a history would show that only if clients happened to read both copies.

use ringfort_cluster::sim::SimRng;

use super::{Call, Request};

/// The key in the shard of this hash tag.
pub fn key(tag: &str) -> String {
    format!("once{{{tag}}}")
}

pub fn next(tags: &[String], value: u64, rng: &mut SimRng) -> Request {
    let first = rng.index(tags.len());
    let [one, other] = [first, (first + 1) % tags.len()].map(|at| key(&tags[at]));
    let line = match rng.one_in(3) {
        true => format!("MSET {one} {value} {other} {value}"),
        false => format!("SET {one} {value}"),
    };
    Request::new(&line, Call::Unchecked)
}
