//! ZRANGE in all its forms, and ZRANGESTORE: members between two ranks, scores or members.

use super::bounds::{lex_range, ranks, score_range};
use super::PairWriter;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Deadline, Keyspace, LexRange, ScoreRange, Value, ZSet};
use std::ops::Range;

/// The kind of a range's bounds.
#[derive(Clone, Copy, PartialEq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// The settings that a command's name implies, which its options cannot change.
#[derive(Clone, Copy)]
struct Form {
    /// The argument index of the first bound.
    first: usize,
    by: Option<By>,
    reverse: Option<bool>,
    store: bool,
}

impl Form {
    const fn fixed(by: By, reverse: bool) -> Form {
        Form {
            first: 2,
            by: Some(by),
            reverse: Some(reverse),
            store: false,
        }
    }
}

/// A parsed range query.
struct Query<'a> {
    ends: Ends<'a>,
    reverse: bool,
    /// LIMIT: the members to skip, and then to take. A negative offset selects nothing; a negative count means no
    /// limit.
    offset: i64,
    count: i64,
    with_scores: bool,
}

enum Ends<'a> {
    Ranks(i64, i64),
    Scores(ScoreRange),
    Members(LexRange<'a>),
}

pub(super) fn zrange(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let form = Form {
        first: 2,
        by: None,
        reverse: None,
        store: false,
    };
    answer(keyspace, call, reply, form)
}

pub(super) fn zrevrange(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer(keyspace, call, reply, Form::fixed(By::Rank, true))
}

pub(super) fn zrangebyscore(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer(keyspace, call, reply, Form::fixed(By::Score, false))
}

pub(super) fn zrevrangebyscore(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    answer(keyspace, call, reply, Form::fixed(By::Score, true))
}

pub(super) fn zrangebylex(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer(keyspace, call, reply, Form::fixed(By::Lex, false))
}

pub(super) fn zrevrangebylex(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer(keyspace, call, reply, Form::fixed(By::Lex, true))
}

fn answer(keyspace: &Keyspace, call: &Call, reply: &mut Reply, form: Form) -> CommandResult {
    let query = Query::parse(call, form)?;
    let Some(zset) = keyspace.get_as::<ZSet>(call.arg(1), call.now)? else {
        reply.array(0);
        return Ok(());
    };
    let writer = PairWriter {
        with_scores: query.with_scores,
    };
    let ranks = query.ranks(zset);
    reply.expect(ranks.len())?;
    let pairs = zset.pairs(ranks);
    if query.reverse {
        writer.all(reply, pairs.rev());
    } else {
        writer.all(reply, pairs);
    }
    Ok(())
}

pub(super) fn zrangestore(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let form = Form {
        first: 3,
        by: None,
        reverse: None,
        store: true,
    };
    let query = Query::parse(call, form)?;
    let source = keyspace.get_as::<ZSet>(call.arg(2), call.now)?;
    let limits = *keyspace.limits();
    let ranks = source.map_or(0..0, |zset| query.ranks(zset));
    reply.expect(ranks.len())?;
    let mut result = ZSet::expecting(ranks.len(), 0, &limits);
    for (member, score) in source
        .into_iter()
        .flat_map(|zset| zset.pairs(ranks.clone()))
    {
        member.with_bytes(|bytes| result.insert(bytes, score, &limits));
    }
    reply.int(result.len() as i64);
    keyspace.set(call.arg(1), Value::ZSet(result), Deadline::None, call.now);
    Ok(())
}

impl<'a> Query<'a> {
    fn parse(call: &Call<'a>, form: Form) -> Result<Self, CommandError> {
        let (mut by, mut reverse) = (form.by, form.reverse);
        let (mut offset, mut count, mut with_scores) = (0, -1, false);
        let mut at = form.first + 2;
        while at < call.len() {
            if !form.store && call.is_word(at, "WITHSCORES") {
                with_scores = true;
            } else if at + 2 < call.len() && call.is_word(at, "LIMIT") {
                offset = call.int(at + 1)?;
                count = call.int(at + 2)?;
                at += 2;
            } else if reverse.is_none() && call.is_word(at, "REV") {
                reverse = Some(true);
            } else if by.is_none() && call.is_word(at, "BYLEX") {
                by = Some(By::Lex);
            } else if by.is_none() && call.is_word(at, "BYSCORE") {
                by = Some(By::Score);
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        let by = by.unwrap_or(By::Rank);
        let reverse = reverse.unwrap_or(false);
        if count != -1 && by == By::Rank {
            return Err(CommandError::new(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Lex {
            return Err(CommandError::new(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        Ok(Query {
            ends: Ends::parse(call, form.first, by, reverse)?,
            reverse,
            // A LIMIT with count -1 was accepted above. For a rank range it is ignored.
            offset: if by == By::Rank { 0 } else { offset },
            count,
            with_scores,
        })
    }

    /// The ranks that the query asks for.
    fn ranks(&self, zset: &ZSet) -> Range<usize> {
        let found = match &self.ends {
            Ends::Ranks(start, stop) => {
                let len = zset.len();
                let asked = ranks(*start, *stop, len);
                match self.reverse {
                    true => len - asked.end..len - asked.start,
                    false => asked,
                }
            }
            Ends::Scores(range) => zset.ranks_by_score(range),
            Ends::Members(range) => zset.ranks_by_lex(range),
        };
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let skipped = skipped.min(found.len());
        let taken = usize::try_from(self.count).unwrap_or(usize::MAX);
        let taken = taken.min(found.len() - skipped);
        if self.reverse {
            let end = found.end - skipped;
            end - taken..end
        } else {
            let start = found.start + skipped;
            start..start + taken
        }
    }
}

impl<'a> Ends<'a> {
    /// Parses both bounds. A reversed score or lex range gives its upper bound first.
    fn parse(call: &Call<'a>, first: usize, by: By, reverse: bool) -> Result<Self, CommandError> {
        let (min, max) = match reverse && by != By::Rank {
            true => (first + 1, first),
            false => (first, first + 1),
        };
        Ok(match by {
            By::Rank => Ends::Ranks(call.int(min)?, call.int(max)?),
            By::Score => Ends::Scores(score_range(call, min, max)?),
            By::Lex => Ends::Members(lex_range(call.arg(min), call.arg(max))?),
        })
    }
}
