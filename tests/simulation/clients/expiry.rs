//! A transaction across groups increments a key or a hash field that is about to expire, and makes
//! it persistent. Either of the two may come first, but the reply must agree with what is stored.

use ringfort_cluster::sim::SimRng;

use super::commands::atomically;
use super::replies::{Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;

const INITIAL: i64 = 1000;
/// About as long as a transaction takes.
const TTL_MS_MAX: u64 = 30;
const PADDING_BYTES: usize = 2500;

pub fn rescue(tags: &[String], unique: u64, rng: &mut SimRng) -> Request {
    let (first, ms) = (rng.index(tags.len()), rng.between(1, TTL_MS_MAX));
    let key = format!("rescued{unique}{{{}}}", tags[first]);
    let [set, increment, persist, get] = match rng.one_in(2) {
        true => [
            format!("SET {key} {INITIAL} PX {ms}"),
            format!("INCR {key}"),
            format!("PERSIST {key}"),
            format!("GET {key}"),
        ],
        false => [
            format!("HSETEX {key} PX {ms} FIELDS 1 f {INITIAL}"),
            format!("HINCRBY {key} f 1"),
            format!("HPERSIST {key} FIELDS 1 f"),
            format!("HGET {key} f"),
        ],
    };
    let other = format!("INCR rescues{{{}}}", tags[(first + 1) % tags.len()]);
    let mut commands = vec![words(&set)];
    if set.starts_with("HSETEX") && rng.one_in(2) {
        // The changes to a large value are logged as commands.
        let padding = "x".repeat(PADDING_BYTES);
        commands.insert(0, words(&format!("HSET {key} padding {padding}")));
    }
    commands.extend(atomically(&[increment, persist, other], rng));
    commands.extend([words(&get), words(&format!("DEL {key}"))]);
    let call = Call::Rescue;
    Request { commands, call }
}

pub fn record(replies: &[Reply], context: &mut Context) -> Result<(), String> {
    let are_answered = replies.iter().all(|it| it.answered().is_some());
    let mut replies = replies.iter();
    let transaction = replies.find_map(|reply| match reply {
        Reply::Array(results) => results.first(),
        _ => None,
    });
    let (true, Some(replied), Some(stored)) = (are_answered, transaction, replies.next()) else {
        return Ok(());
    };
    match replied.number() {
        Some(1) => context.count("keys expired first", 1),
        Some(number) if number == INITIAL + 1 => context.count("keys rescued", 1),
        _ => return Err(UNEXPECTED.into()),
    }
    match replied.number() == stored.number() {
        true => Ok(()),
        false => Err("a transaction has stored another value than it has returned".into()),
    }
}
