//! Sorted set commands that look up or count members.

use super::bounds::{lex_range, score_range};
use crate::scan::{scan, Scanned};
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::{format_double, format_significant, Reply};
use ringfort_store::listpack::Element;
use ringfort_store::{Keyspace, Timestamp, ZSet};

pub(super) fn zcard(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    reply.int(zset.map_or(0, ZSet::len) as i64);
    Ok(())
}

pub(super) fn zscore(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    write_score(reply, zset.and_then(|zset| zset.score(call.arg(2))));
    Ok(())
}

pub(super) fn zmscore(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    reply.expect_look_ups(call.len() - 2)?;
    reply.array(call.len() - 2);
    for member in call.args.from(2) {
        write_score(reply, zset.and_then(|zset| zset.score(member)));
    }
    Ok(())
}

fn write_score(reply: &mut Reply, score: Option<f64>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

pub(super) fn zrank(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer_rank(keyspace, call, reply, "zrank", |rank, _| rank)
}

pub(super) fn zrevrank(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer_rank(keyspace, call, reply, "zrevrank", |rank, len| {
        len - 1 - rank
    })
}

fn answer_rank(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
    name: &str,
    direction: fn(rank: usize, len: usize) -> usize,
) -> CommandResult {
    let with_score = match call.len() {
        3 => false,
        4 if call.is_word(3, "WITHSCORE") => true,
        4 => return Err(CommandError::Syntax),
        _ => {
            return Err(CommandError::new(format!(
                "ERR wrong number of arguments for '{name}' command"
            )))
        }
    };
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    let found = zset.and_then(|zset| {
        let (rank, score) = zset.rank(call.arg(2))?;
        Some((direction(rank, zset.len()), score))
    });
    match found {
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.int(rank as i64);
            reply.double(score);
        }
        Some((rank, _)) => reply.int(rank as i64),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}

pub(super) fn zcount(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let range = score_range(call, 2, 3)?;
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    reply.int(zset.map_or(0, |zset| zset.ranks_by_score(&range).len()) as i64);
    Ok(())
}

pub(super) fn zlexcount(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let range = lex_range(call.arg(2), call.arg(3))?;
    let zset = keyspace.get_as::<ZSet>(call.arg(1), call.now)?;
    reply.int(zset.map_or(0, |zset| zset.ranks_by_lex(&range).len()) as i64);
    Ok(())
}

pub(super) fn zscan(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    scan::<ZSet>(keyspace, call, reply)
}

impl Scanned for ZSet {
    type With<'a> = f64;
    const WORDS: usize = 2;

    fn step<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        _: Timestamp,
        show: impl FnMut(Element<'a>, f64),
    ) -> u64 {
        self.scan(cursor, count, show)
    }

    /// Redis formats scores differently for the hash table and listpack encodings.
    fn write_with(&self, score: f64, reply: &mut Reply) {
        let format = match self.is_compact() {
            true => format_double,
            false => seventeen_digits,
        };
        reply.bulk(format(score).as_bytes());
    }
}

/// A double as C's `%.17g` prints it.
fn seventeen_digits(value: f64) -> String {
    if !value.is_finite() || value == 0.0 {
        return format_double(value);
    }
    format_significant(value, 17)
}

#[cfg(test)]
mod tests {
    use super::seventeen_digits;

    #[test]
    fn seventeen_digits_are_those_of_c() {
        for (value, text) in [
            (0.1, "0.10000000000000001"),
            (1.0, "1"),
            (-2.5, "-2.5"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (1.5e300, "1.5000000000000001e+300"),
            (0.0001, "0.0001"),
            (0.00001, "1.0000000000000001e-05"),
            (123456.789, "123456.789"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (0.0, "0"),
        ] {
            assert_eq!(seventeen_digits(value), text);
        }
    }
}
