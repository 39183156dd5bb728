//! The commands that return, count or store unions, intersections and differences of sorted sets and sets. The
//! algorithms are in [`super::algebra`].

use super::algebra::{Aggregate, Scored, SetOperation, WeightedInput};
use super::PairWriter;
use crate::{Call, CommandError, CommandResult};
use ringfort_cluster::Old;
use ringfort_protocol::{parse_f64, Reply};
use ringfort_store::listpack::Element;
use ringfort_store::{Deadline, Keyspace, Value, ValueRef, ZSet};

pub(super) fn zunion(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer(keyspace, call, reply, SetOperation::Union)
}

pub(super) fn zinter(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer(keyspace, call, reply, SetOperation::Intersection)
}

pub(super) fn zdiff(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    answer(keyspace, call, reply, SetOperation::Difference)
}

pub(super) fn zunionstore(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    store(keyspace, call, reply, SetOperation::Union)
}

pub(super) fn zinterstore(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    store(keyspace, call, reply, SetOperation::Intersection)
}

pub(super) fn zdiffstore(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    store(keyspace, call, reply, SetOperation::Difference)
}

pub(super) fn zintercard(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let query = Query::parse(keyspace, call, Form::Count, SetOperation::Intersection)?;
    reply.expect(query.inputs.iter().map(WeightedInput::len).sum())?;
    let wanted = match query.limit {
        0 => usize::MAX,
        limit => limit,
    };
    reply.int(query.operation.count(query.inputs, wanted) as i64);
    Ok(())
}

fn answer(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
    operation: SetOperation,
) -> CommandResult {
    let query = Query::parse(keyspace, call, Form::Answer, operation)?;
    reply.expect(query.inputs.iter().map(WeightedInput::len).sum())?;
    let writer = PairWriter {
        with_scores: query.with_scores,
    };
    let result = query.operation.run(query.inputs, query.aggregate);
    let result = super::algebra::in_order(result);
    let pairs = result.iter().map(|(m, score)| (Element::Bytes(m), *score));
    writer.all(reply, pairs);
    Ok(())
}

/// Overwrites the destination with the result. An empty result removes the key.
fn store(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    operation: SetOperation,
) -> CommandResult {
    let query = Query::parse(keyspace, call, Form::Store, operation)?;
    reply.expect(query.inputs.iter().map(WeightedInput::len).sum())?;
    let result: Scored = query.operation.run(query.inputs, query.aggregate);
    let members = result.iter().map(|(member, score)| (&**member, *score));
    let Ok(mut zset) = ZSet::from_members(members) else {
        unreachable!("an operation's result has no member twice and no score that is NaN")
    };
    zset.compact(keyspace.limits());
    reply.int(zset.len() as i64);
    keyspace.set(call.arg(1), Value::ZSet(zset), Deadline::None, call.now);
    Ok(())
}

/// What a command does with its result. This determines its options and the position of its keys.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    Answer,
    Count,
    Store,
}

struct Query<'a> {
    operation: SetOperation,
    inputs: Vec<WeightedInput<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
    /// 0 means no limit.
    limit: usize,
}

impl<'a> Query<'a> {
    fn parse(
        keyspace: &'a Keyspace,
        call: &Call,
        form: Form,
        operation: SetOperation,
    ) -> Result<Self, CommandError> {
        let count_at = if form == Form::Store { 2 } else { 1 };
        let numkeys = call.int(count_at)?;
        if numkeys < 1 {
            return Err(CommandError::new(format!(
                "ERR at least 1 input key is needed for '{}' command",
                String::from_utf8_lossy(call.arg(0)).to_lowercase()
            )));
        }
        if numkeys > (call.len() - count_at - 1) as i64 {
            return Err(CommandError::Syntax);
        }
        let first = count_at + 1;
        let end = first + numkeys as usize;
        let inputs = (first..end)
            .map(|at| input_at(keyspace, call, at))
            .collect::<Result<Vec<_>, _>>()?;
        let mut query = Query {
            operation,
            inputs,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        query.parse_options(call, form, end)?;
        Ok(query)
    }

    fn parse_options(&mut self, call: &Call, form: Form, mut at: usize) -> CommandResult {
        let combines = self.operation != SetOperation::Difference && form != Form::Count;
        while at < call.len() {
            let behind = call.len() - at - 1;
            if combines && behind >= self.inputs.len() && call.is_word(at, "WEIGHTS") {
                for input in &mut self.inputs {
                    at += 1;
                    input.weight = parse_f64(call.arg(at))
                        .ok_or(CommandError::new("ERR weight value is not a float"))?;
                }
            } else if combines && behind >= 1 && call.is_word(at, "AGGREGATE") {
                at += 1;
                self.aggregate = match () {
                    () if call.is_word(at, "SUM") => Aggregate::Sum,
                    () if call.is_word(at, "MIN") => Aggregate::Min,
                    () if call.is_word(at, "MAX") => Aggregate::Max,
                    () if call.is_word(at, "COUNT") && !call.has(Old::ZunionHasNoCount) => {
                        Aggregate::Count
                    }
                    () => return Err(CommandError::Syntax),
                };
            } else if form == Form::Answer && call.is_word(at, "WITHSCORES") {
                self.with_scores = true;
            } else if form == Form::Count && behind >= 1 && call.is_word(at, "LIMIT") {
                at += 1;
                self.limit = call.int_at_least(at, 0, "ERR LIMIT can't be negative")? as usize;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        Ok(())
    }
}

fn input_at<'a>(
    keyspace: &'a Keyspace,
    call: &Call,
    at: usize,
) -> Result<WeightedInput<'a>, CommandError> {
    match keyspace.get(call.arg(at), call.now) {
        None => Ok(WeightedInput::absent()),
        Some(ValueRef::ZSet(zset)) => Ok(WeightedInput::zset(zset)),
        Some(ValueRef::Set(set)) => Ok(WeightedInput::set(set)),
        Some(_) => Err(CommandError::WrongType),
    }
}
