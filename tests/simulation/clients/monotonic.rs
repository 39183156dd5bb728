//! Pipelines of reads of counters that other clients only increment. No read may return less than
//! an earlier one of its pipeline, whichever way each of them runs.

use ringfort_cluster::sim::SimRng;

use super::commands::atomically;
use super::replies::{Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;

/// The position of each read's reply, and the counters that it returns.
pub type MonotonicReads = Vec<(usize, Vec<usize>)>;

/// Reads the hot keys of `pipelines`.
pub fn next(tags: &[String], rng: &mut SimRng) -> Request {
    let key = |counter: usize| format!("hot{{{}}}", tags[counter]);
    let (mut commands, mut reads) = (Vec::new(), Vec::new());
    let has_only_mgets = rng.one_in(4);
    for _ in 0..rng.between(2, 5) {
        let first = rng.index(tags.len());
        let both = [first, (first + 1) % tags.len()];
        let gets = both.map(|it| format!("GET {}", key(it)));
        let (more, counters) = match if has_only_mgets { 1 } else { rng.below(4) } {
            0 => (atomically(&gets, rng), &both[..]),
            1 => (
                vec![words(&format!("MGET {}", both.map(key).join(" ")))],
                &both[..],
            ),
            _ => (vec![words(&gets[0])], &both[..1]),
        };
        commands.extend(more);
        reads.push((commands.len() - 1, counters.to_vec()));
    }
    let call = Call::Monotonic(reads);
    Request { commands, call }
}

/// `replies` ends early if the connection was lost.
pub fn record(
    reads: &MonotonicReads,
    replies: &[Reply],
    context: &mut Context,
) -> Result<(), String> {
    let mut highest = vec![0; context.plan.shards.into()];
    for (reply_at, counters) in reads {
        let values = match replies.get(*reply_at).and_then(Reply::answered) {
            Some(Reply::Array(values)) => &values[..],
            Some(value) => std::slice::from_ref(value),
            None => continue,
        };
        for (&counter, value) in counters.iter().zip(values) {
            let value = value.number().ok_or(UNEXPECTED)?;
            if value < std::mem::replace(&mut highest[counter], value) {
                return Err("a read has returned an older value than the one before it".into());
            }
        }
        context.count("reads in order", 1);
    }
    Ok(())
}
