//! Sorted set commands that remove members: by name, by range, or from one end.

use super::bounds::{lex_range, ranks, score_range};
use super::PairWriter;
use crate::events::SORTED_SET;
use crate::large_work::{expect_elements, expect_elements_of_first};
use crate::several::Several;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, ZSet};
use std::ops::Range;

pub(super) fn zrem(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    expect_elements(keyspace, call, reply, call.len() - 2)?;
    let removed = match keyspace.edit::<ZSet>(call.arg(1), call.now)? {
        Some(mut zset) => call
            .args
            .from(2)
            .filter(|member| zset.remove(member).is_some())
            .count(),
        None => 0,
    };
    reply.int(removed as i64);
    Ok(())
}

pub(super) fn zremrangebyrank(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let (start, stop) = (call.int(2)?, call.int(3)?);
    remove_range(keyspace, call, reply, |zset| ranks(start, stop, zset.len()))
}

pub(super) fn zremrangebyscore(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let range = score_range(call, 2, 3)?;
    remove_range(keyspace, call, reply, |zset| zset.ranks_by_score(&range))
}

pub(super) fn zremrangebylex(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let range = lex_range(call.arg(2), call.arg(3))?;
    remove_range(keyspace, call, reply, |zset| zset.ranks_by_lex(&range))
}

fn remove_range(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    ranks: impl FnOnce(&ZSet) -> Range<usize>,
) -> CommandResult {
    let Some(zset) = keyspace.peek_as::<ZSet>(call.arg(1), call.now)? else {
        reply.int(0);
        return Ok(());
    };
    let ranks = ranks(zset);
    // Removing all members needs no size check: the whole set is freed in the background.
    if ranks.len() < zset.len() {
        reply.expect(ranks.len())?;
    }
    let removed = match keyspace.edit::<ZSet>(call.arg(1), call.now)? {
        Some(mut zset) => zset.remove_ranks(ranks),
        None => 0,
    };
    reply.int(removed as i64);
    Ok(())
}

/// From which end to pop.
#[derive(Clone, Copy)]
pub(super) enum ScoreEnd {
    Min,
    Max,
}

pub(super) fn zpopmin(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop(keyspace, call, reply, ScoreEnd::Min)
}

pub(super) fn zpopmax(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop(keyspace, call, reply, ScoreEnd::Max)
}

fn pop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply, end: ScoreEnd) -> CommandResult {
    let count = match call.len() {
        2 => None,
        3 => Some(call.int_at_least(2, 0, "ERR value is out of range, must be positive")?),
        _ => return Err(CommandError::Syntax),
    };
    expect_elements(keyspace, call, reply, count.unwrap_or(1) as usize)?;
    let Some(mut zset) = keyspace.edit::<ZSet>(call.arg(1), call.now)? else {
        reply.array(0);
        return Ok(());
    };
    let wanted = zset.len().min(count.unwrap_or(1) as usize);
    match count {
        // Without a count there is one pair and no array around it, also in RESP3.
        None => reply.array(2 * wanted),
        Some(_) => PairWriter { with_scores: true }.header(reply, wanted),
    }
    let nested = count.is_some() && reply.is_resp3();
    take(&mut zset, wanted, end, reply, nested);
    Ok(())
}

/// Pops `count` members from one end and writes each with its score.
pub(super) fn take(zset: &mut ZSet, count: usize, end: ScoreEnd, reply: &mut Reply, nested: bool) {
    let len = zset.len();
    let mut write = |member: ringfort_store::listpack::Element<'_>, score| {
        if nested {
            reply.array(2);
        }
        crate::element::write_element(reply, member);
        reply.double(score);
    };
    let ranks = match end {
        ScoreEnd::Min => 0..count,
        ScoreEnd::Max => len - count..len,
    };
    let pairs = zset.pairs(ranks.clone());
    match end {
        ScoreEnd::Min => pairs.for_each(|(member, score)| write(member, score)),
        ScoreEnd::Max => pairs.rev().for_each(|(member, score)| write(member, score)),
    }
    zset.remove_ranks(ranks);
}

pub(super) fn zmpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let wanted = Several::parse(call, 1, end)?;
    pop_first(keyspace, call, reply, &wanted)
}

impl ScoreEnd {
    /// The keyspace event for a pop at this end.
    pub fn popped(self) -> &'static str {
        match self {
            ScoreEnd::Min => "zpopmin",
            ScoreEnd::Max => "zpopmax",
        }
    }
}

/// Parses MIN or MAX at argument `at`.
pub(super) fn end(call: &Call, at: usize) -> Result<ScoreEnd, CommandError> {
    match () {
        () if call.is_word(at, "MIN") => Ok(ScoreEnd::Min),
        () if call.is_word(at, "MAX") => Ok(ScoreEnd::Max),
        () => Err(CommandError::Syntax),
    }
}

/// Pops from the first sorted set that exists.
pub(super) fn pop_first(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    wanted: &Several<ScoreEnd>,
) -> CommandResult {
    expect_elements_of_first(keyspace, call, wanted.keys(call), reply, wanted.count)?;
    for key in wanted.keys(call) {
        let Some(mut zset) = keyspace.edit::<ZSet>(key, call.now)? else {
            continue;
        };
        let count = zset.len().min(wanted.count);
        reply.array(2);
        reply.bulk(key);
        reply.array(count);
        take(&mut zset, count, wanted.end, reply, true);
        drop(zset);
        keyspace.notify(SORTED_SET, wanted.end.popped(), key);
        return Ok(());
    }
    reply.null_array();
    Ok(())
}
