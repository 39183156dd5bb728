//! ZRANDMEMBER: one member, several distinct ones, or picks with repeats.

use super::PairWriter;
use crate::element::write_element;
use crate::random::{distinct_indexes, expect_picks, write_repeated_picks};
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::listpack::Element;
use ringfort_store::{Keyspace, ZSet};

pub(super) fn zrandmember(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() > 2 {
        return pick_some(keyspace, call, reply);
    }
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    match zset.and_then(|zset| zset.random(&mut call.rng())) {
        Some((member, _)) => write_element(reply, member),
        None => reply.null(),
    }
    Ok(())
}

fn pick_some(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let count = call.int_within(2, -i64::MAX, i64::MAX)?;
    let with_scores = match call.len() {
        3 => false,
        4 if call.is_word(3, "WITHSCORES") => true,
        _ => return Err(CommandError::Syntax),
    };
    if with_scores && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(CommandError::OutOfRange);
    }
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    let Some(zset) = zset.filter(|_| count != 0) else {
        reply.array(0);
        return Ok(());
    };
    let bytes_max = keyspace.limits().bulk_len_max;
    expect_picks(reply, count, zset.len(), bytes_max)?;
    let writer = PairWriter { with_scores };
    // Walk a listpack once, not once per pick.
    let listed: Option<Vec<(Element<'_>, f64)>> = zset.is_compact().then(|| zset.iter().collect());
    let at = |index: usize| match &listed {
        Some(pairs) => pairs[index],
        None => zset.at(index),
    };
    let mut rng = call.rng();
    let Ok(distinct) = usize::try_from(count) else {
        let count = count.unsigned_abs();
        writer.header(reply, count as usize);
        return write_repeated_picks(
            reply,
            &mut rng,
            (zset.len(), count),
            bytes_max,
            |reply, i| {
                let (member, score) = at(i);
                writer.pair(reply, member, score);
            },
        );
    };
    let indexes = distinct_indexes(&mut rng, zset.len(), distinct);
    writer.all(reply, indexes.into_iter().map(at));
    Ok(())
}
