//! One key in each shard. They are only ever set to a common value or deleted together, so MGET and
//! EXISTS must find them alike.

use ringfort_cluster::sim::SimRng;

use super::commands::atomically;
use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;

#[derive(Clone, Copy)]
pub enum TwinsCall {
    Write,
    Read,
}

pub fn next(tags: &[String], value: u64, rng: &mut SimRng) -> Request {
    let keys: Vec<String> = tags.iter().map(|tag| format!("twin{{{tag}}}")).collect();
    let (read, write) = (Call::Twins(TwinsCall::Read), Call::Twins(TwinsCall::Write));
    // Leading zeros make a value long enough to be compressed.
    let mset = |rng: &mut SimRng| {
        let width = [1, 1, 100, 1100][rng.index(4)];
        let pairs = keys.iter().map(|key| format!("{key} {value:0width$}"));
        words(&format!("MSET {}", Vec::from_iter(pairs).join(" ")))
    };
    match rng.below(7) {
        0 | 1 => Request::new(&format!("MGET {}", keys.join(" ")), read),
        2 | 3 => Request::new(&format!("EXISTS {}", keys.join(" ")), read),
        // Pipelined ones are batched.
        4 | 5 => Request {
            commands: (0..[1, 3][rng.index(2)]).map(|_| mset(rng)).collect(),
            call: write,
        },
        _ => Request {
            commands: atomically(&[format!("DEL {}", keys.join(" "))], rng),
            call: write,
        },
    }
}

pub fn record(call: TwinsCall, outcome: &Outcome, context: &mut Context) -> Result<(), String> {
    let Outcome::Answered(reply) = outcome else {
        return Ok(());
    };
    let is_all_or_none = |count: &Reply| {
        let allowed = [Some(0), Some(context.plan.shards.into())];
        allowed.contains(&count.number())
    };
    let are_alike = match (call, reply) {
        (TwinsCall::Write, Reply::Status(_)) => return Ok(()),
        (TwinsCall::Write, Reply::Array(deleted)) => deleted.iter().all(is_all_or_none),
        (TwinsCall::Read, Reply::Int(_)) => is_all_or_none(reply),
        (TwinsCall::Read, Reply::Array(values)) if values[0].number().is_some() => {
            values.iter().all(|it| it.number() == values[0].number())
        }
        _ => return Err(UNEXPECTED.into()),
    };
    context.count("twins compared", 1);
    match are_alike {
        true => Ok(()),
        false => Err("half of an MSET or of a transaction is visible".into()),
    }
}
