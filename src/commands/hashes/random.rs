//! HRANDFIELD: one field, several distinct ones, or picks with repeats.

use crate::element::write_element;
use crate::random::{distinct_indexes, expect_picks, write_repeated_picks};
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::listpack::Element;
use ringfort_store::{Hash, Keyspace, Rng, Timestamp};

type Pair<'a> = (Element<'a>, Element<'a>);

pub(super) fn hrandfield(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() == 2 {
        let hash = keyspace.get_as::<Hash>(call.arg(1), call.now)?;
        let now = keyspace.wall_now(call.now);
        let drawn = hash.and_then(|hash| match hash.has_due(now) {
            false => hash.random(&mut call.rng()),
            true => Pairs::of(hash, now).random(&mut call.rng()),
        });
        match drawn {
            Some((field, _)) => write_element(reply, field),
            None => reply.null(),
        }
        return Ok(());
    }
    let count = call.int_within(2, -i64::MAX, i64::MAX)?;
    let with_values = match call.len() {
        3 => false,
        4 if call.is_word(3, "WITHVALUES") => true,
        _ => return Err(CommandError::Syntax),
    };
    if with_values && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(CommandError::OutOfRange);
    }
    let hash = keyspace.get_as::<Hash>(call.arg(1), call.now)?;
    let pairs = hash.map(|hash| Pairs::of(hash, keyspace.wall_now(call.now)));
    let Some(pairs) = pairs.filter(|pairs| count != 0 && pairs.len() > 0) else {
        reply.array(0);
        return Ok(());
    };
    let bytes_max = keyspace.limits().bulk_len_max;
    expect_picks(reply, count, pairs.len(), bytes_max)?;
    pick_some(&pairs, count, with_values, bytes_max, call, reply)
}

/// Writes up to `count` distinct pairs, or `-count` picks with repeats.
fn pick_some(
    pairs: &Pairs<'_>,
    count: i64,
    with_values: bool,
    bytes_max: u64,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let writer = PairWriter { with_values };
    let mut rng = call.rng();
    let Ok(different) = usize::try_from(count) else {
        let count = count.unsigned_abs();
        writer.header(reply, count as usize);
        let picks = (pairs.len(), count);
        return write_repeated_picks(reply, &mut rng, picks, bytes_max, |reply, index| {
            writer.pair(reply, pairs.at(index));
        });
    };
    let len = pairs.len();
    writer.header(reply, different.min(len));
    if different >= len {
        // As in Redis, the whole hash is returned in its own order.
        (0..len).for_each(|index| writer.pair(reply, pairs.at(index)));
        return Ok(());
    }
    for index in distinct_indexes(&mut rng, len, different) {
        writer.pair(reply, pairs.at(index));
    }
    Ok(())
}

/// Writes pairs: flat in RESP2, an array for each pair in RESP3.
struct PairWriter {
    with_values: bool,
}

impl PairWriter {
    fn header(&self, reply: &mut Reply, pairs: usize) {
        let flat = self.with_values && !reply.is_resp3();
        reply.array(if flat { 2 * pairs } else { pairs });
    }

    fn pair(&self, reply: &mut Reply, pair: Option<Pair<'_>>) {
        let Some((field, value)) = pair else { return };
        if self.with_values && reply.is_resp3() {
            reply.array(2);
        }
        write_element(reply, field);
        if self.with_values {
            write_element(reply, value);
        }
    }
}

/// Constant-time access by index to a hash's unexpired pairs. A listpack is walked once, not once per pick.
enum Pairs<'a> {
    Listed(Vec<Pair<'a>>),
    Table(&'a Hash),
}

impl<'a> Pairs<'a> {
    fn of(hash: &'a Hash, now: Timestamp) -> Self {
        match hash.as_listpack().is_some() || hash.has_due(now) {
            true => Pairs::Listed(hash.iter_live(now).collect()),
            false => Pairs::Table(hash),
        }
    }

    fn len(&self) -> usize {
        match self {
            Pairs::Listed(pairs) => pairs.len(),
            Pairs::Table(hash) => hash.len(),
        }
    }

    fn random(&self, rng: &mut Rng) -> Option<Pair<'a>> {
        match self.len() {
            0 => None,
            len => self.at(rng.below(len)),
        }
    }

    fn at(&self, index: usize) -> Option<Pair<'a>> {
        match self {
            Pairs::Listed(pairs) => pairs.get(index).copied(),
            Pairs::Table(hash) => hash.pair_at(index),
        }
    }
}
