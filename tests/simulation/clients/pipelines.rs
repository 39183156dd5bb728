//! Pipelines that mix plain commands and transactions on two counters, which are in different
//! shards and which nobody else uses. Each command must see all earlier increments and no later
//! one. The transactions also use keys that all such clients share, so they conflict, and are
//! retried, batched and delegated.

use ringfort_cluster::sim::SimRng;

use super::commands::atomically;
use super::replies::{Outcome, Reply};
use super::{prefixed_tag_in_shard, words, Call, Request};
use crate::context::Context;

const STEPS_MAX: u64 = 6;

/// A command or a transaction.
pub struct PipelineStep {
    /// The position of its reply in the pipeline.
    reply_at: usize,
    /// The counters whose values its reply starts with.
    counters: Vec<usize>,
    increments: bool,
}

/// `hot_hash` is a key that other workloads write too.
pub fn next(tags: &[String], hot_hash: &str, unique: u64, rng: &mut SimRng) -> Request {
    let first = rng.index(tags.len());
    let tag = |counter: usize| &tags[(first + counter) % tags.len()];
    let prefix = ["t", "own", "own"][rng.index(3)];
    let own_tag = |counter| prefixed_tag_in_shard(prefix, tags.len() as u16, first + counter);
    let keys = [0, 1].map(|counter| format!("own{unique}{{{}}}", own_tag(counter)));
    let increment = |counter: usize| format!("INCR {}", keys[counter]);
    let hot = |counter: usize| format!("INCR hot{{{}}}", tag(counter));
    let touch = || format!("HINCRBY {hot_hash} touches 1");
    let (mut commands, mut steps) = (Vec::new(), Vec::new());
    // Often it opens with a transaction, a read that need not wait for it, and a write that
    // the read must not see.
    let opening = rng.one_in(3).then(|| [8, 0, 3].map(|kind| (kind, 0)));
    let mut kinds: Vec<(u64, usize)> = opening.into_iter().flatten().collect();
    // Or with a write that changes nothing, unless it runs after the next one.
    if kinds.is_empty() && rng.one_in(2) {
        kinds.extend([(9, 0), (3, 0)]);
    }
    let count = rng.between(2, STEPS_MAX) as usize;
    kinds.resize_with(count.max(kinds.len()), || (rng.below(9), rng.index(2)));
    for (kind, one) in kinds {
        let plain = |line: String| vec![words(&line)];
        let (more, counters, increments) = match kind {
            0 | 1 => (plain(format!("GET {}", keys[one])), vec![one], false),
            2 => (plain(format!("MGET {}", keys.join(" "))), vec![0, 1], false),
            3 | 4 => (plain(increment(one)), vec![one], true),
            5 | 6 => (
                atomically(&[increment(one), hot(1 - one)], rng),
                vec![one],
                true,
            ),
            7 => (atomically(&[0, 1].map(increment), rng), vec![0, 1], true),
            9 => (plain(format!("DEL {}", keys[one])), vec![one], false),
            _ => (
                atomically(&[hot(0), hot(1), touch()], rng),
                Vec::new(),
                false,
            ),
        };
        commands.extend(more);
        steps.push(PipelineStep {
            reply_at: commands.len() - 1,
            counters,
            increments,
        });
    }
    // The DEL would hide a read that comes after the whole transaction.
    if opening.is_none() {
        commands.push(words(&format!("DEL {}", keys.join(" "))));
    }
    let call = Call::Pipeline(steps);
    Request { commands, call }
}

/// `replies` ends early if the connection was lost.
pub fn record(
    steps: &[PipelineStep],
    replies: &[Reply],
    context: &mut Context,
) -> Result<(), String> {
    let mut expected = [0, 0];
    for (number, step) in steps.iter().enumerate() {
        let values = match replies.get(step.reply_at).cloned().map(Outcome::from) {
            Some(Outcome::Answered(Reply::Array(values))) => values,
            Some(Outcome::Answered(value)) => vec![value],
            Some(Outcome::Refused) => continue,
            Some(Outcome::Unknown) if !step.increments => continue,
            // It may take effect at any later time.
            Some(Outcome::Unknown) | None => return Ok(()),
        };
        for (at, &counter) in step.counters.iter().enumerate() {
            expected[counter] += i64::from(step.increments);
            if values.get(at).and_then(Reply::number) != Some(expected[counter]) {
                return Err(format!(
                    "step {number} of a pipeline is out of order: the counters are {expected:?}"
                ));
            }
        }
    }
    context.count("pipelines in order", 1);
    Ok(())
}
