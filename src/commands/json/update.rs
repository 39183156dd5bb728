//! The JSON commands that change each matched number, boolean, string or array, and answer for each.

use ringfort_cluster::Old;
use std::cmp::{Ordering, Reverse};
use std::sync::Arc;

use ringfort_protocol::Reply;
use ringfort_store::json::{Change, Json, Kind, Location, Step};
use ringfort_store::Keyspace;

use super::arithmetic::{Arithmetic, Operation};
use super::path::Path;
use super::read::{clamp_index, put_number, wrong_kind};
use super::select::{overlap, Match, Selector, BYTES_PER_STEP};
use super::write::{check_depth, Draft, Plan};
use super::{parse_value, path_at, NO_KEY};
use crate::large_work::expect_encoded;
use crate::{Call, CommandError, CommandResult};

/// The kinds of values that a command changes, the end of its error if a legacy path has none, and
/// whether it moves other values.
type Target = (&'static [Kind], &'static str, Shifts);
const ARRAYS: Target = (&[Kind::Array], " or not an array", Shifts::Elements);
const ARRAY_ENDS: Target = (ARRAYS.0, ARRAYS.1, Shifts::Nothing);

#[derive(Clone, Copy, PartialEq)]
enum Shifts {
    Nothing,
    Elements,
}

/// Plans a change for each match of the right kind, and commits them all. Returns the result for
/// each match, which is `None` for those of another kind.
///
/// Inner values are changed before their containers. A value that is matched twice is changed twice,
/// but before semantics version 9 only once.
fn update<R>(
    keyspace: &mut Keyspace,
    (call, path, reply): (&Call, &Path, &Reply),
    (target, event): (Target, &'static str),
    mut change: impl FnMut(&Match, &mut Plan, &mut Selector) -> Result<R, CommandError>,
) -> Result<Vec<Option<R>>, CommandError> {
    let document = keyspace
        .peek_as::<Json>(call.arg(1), call.now)?
        .ok_or(NO_KEY)?;
    let (mut plan, mut selector) = (Plan::new(document), Selector::new(document, call, reply));
    let found = matches(&mut selector, call, path, target)?;
    let mut results: Vec<_> = found.iter().map(|_| None).collect();
    let fits = |at: &usize| target.0.contains(&found[*at].value.kind());
    let targets = (0..found.len()).filter(fits);
    if !call.has(Old::JsonMatchesAreIndependent) && overlap(targets.clone().map(|at| &found[at])) {
        let mut draft = Draft::new(document);
        for at in inner_first(targets.collect(), &found) {
            results[at] = draft.change(found[at].location.clone(), &mut selector, &mut change)?;
        }
        plan = draft.into_plan();
    } else {
        for at in targets {
            results[at] = Some(change(&found[at], &mut plan, &mut selector)?);
        }
        plan.sort_inner_first();
    }
    plan.commit(keyspace, call, event)?;
    Ok(results)
}

/// The matches of `path`, in the order of the reply. The sorts are outside [`update`], which is
/// compiled once for each command.
fn matches<'d>(
    selector: &mut Selector<'d, '_>,
    call: &Call,
    path: &Path,
    (kinds, or, shifts): Target,
) -> Result<Vec<Match<'d>>, CommandError> {
    let mut found = selector.select(&path.segments)?.into_vec();
    if found.len() > 1 && call.has(Old::JsonMatchesAreIndependent) {
        let mut seen = std::collections::BTreeSet::new();
        found.retain(|it| seen.insert(it.location.clone()));
    }
    if path.is_legacy && !found.iter().any(|it| kinds.contains(&it.value.kind())) {
        return Err(path.missing(or));
    }
    if path.is_legacy && !call.has(Old::JsonMatchesAreIndependent) && shifts == Shifts::Elements {
        // The reply is the last result.
        found.sort_by(|a, b| shifting_order(&a.location, &b.location));
    }
    Ok(found)
}

/// Sorts indexes of `found` so that a value comes before its container.
fn inner_first(mut indexes: Vec<usize>, found: &[Match]) -> Vec<usize> {
    indexes.sort_by_key(|&at| Reverse(&found[at].location));
    indexes
}

/// The order in which Redis runs a command that shifts elements: a value before its container,
/// names ascending, and then numbers descending, whether they are indexes or names.
fn shifting_order(a: &Location, b: &Location) -> Ordering {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    enum Rank<'a> {
        Name(&'a [u8]),
        Number(Reverse<usize>),
        End,
    }
    fn ranks(location: &Location) -> impl Iterator<Item = Rank<'_>> {
        let rank = |step| match step {
            Step::Index(index) => Rank::Number(Reverse(index)),
            Step::Key(key) => (std::str::from_utf8(key).ok())
                .and_then(|it| it.parse().ok())
                .map_or(Rank::Name(key), |number| Rank::Number(Reverse(number))),
        };
        location.steps().map(rank).chain([Rank::End])
    }
    ranks(a).cmp(ranks(b))
}

/// Answers with all results, or for a legacy path with the last one.
fn answer<R>(
    results: Vec<Option<R>>,
    is_legacy: bool,
    reply: &mut Reply,
    put: impl Fn(R, &mut Reply),
) -> CommandResult {
    if is_legacy {
        results
            .into_iter()
            .flatten()
            .next_back()
            .into_iter()
            .for_each(|last| put(last, reply));
        return Ok(());
    }
    reply.array(results.len());
    for result in results {
        match result {
            Some(result) => put(result, reply),
            None => reply.null(),
        }
    }
    Ok(())
}

fn put_len(len: usize, reply: &mut Reply) {
    reply.int(len as i64);
}

fn len_of(array: &Match) -> i64 {
    array.value.member_count().unwrap_or(0) as i64
}

fn calculate(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    event: &'static str,
    operation: Operation,
) -> CommandResult {
    const NUMBERS: Target = (
        &[Kind::Integer, Kind::Float],
        " or does not contains a number",
        Shifts::Nothing,
    );
    let (path, operand) = (path_at(call, 2)?, parse_value(call.arg(3), reply)?.value);
    let operand = operand
        .root()
        .as_number()
        .ok_or(CommandError::Fixed(&"ERR bad input number"))?;
    let mut arithmetic = Arithmetic::new(operation, operand, call);
    let results = update(
        keyspace,
        (call, &path, reply),
        (NUMBERS, event),
        |old, plan, selector| {
            let new = arithmetic.apply(old, selector)?;
            plan.replace(old, new.clone()).map(|()| new)
        },
    )?;
    if reply.is_resp3() {
        return answer(results, false, reply, |it, reply| {
            put_number(it.root().as_number(), reply)
        });
    }
    if path.is_legacy {
        return answer(results, true, reply, |it, reply| {
            reply.bulk(&it.root().to_text())
        });
    }
    let texts = results
        .into_iter()
        .map(|it| it.unwrap_or_default().root().to_text().into_owned());
    reply.bulk(&[b"[", &texts.collect::<Vec<_>>().join(&b',')[..], b"]"].concat());
    Ok(())
}

pub fn numincrby(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    calculate(
        keyspace,
        call,
        reply,
        "json.numincrby",
        (i128::checked_add, |a, b| a + b),
    )
}

pub fn nummultby(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    calculate(
        keyspace,
        call,
        reply,
        "json.nummultby",
        (i128::checked_mul, |a, b| a * b),
    )
}

pub fn numpowby(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let power = |a: i128, b: i128| a.checked_pow(b.try_into().ok()?);
    // Not the platform's `pow`, which may round differently on another replica.
    calculate(keyspace, call, reply, "json.numpowby", (power, libm::pow))
}

pub fn toggle(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    const BOOLEANS: Target = (&[Kind::Boolean], " or not a bool", Shifts::Nothing);
    let path = path_at(call, 2)?;
    let results = update(
        keyspace,
        (call, &path, reply),
        (BOOLEANS, "json.toggle"),
        |old, plan, _| {
            let new = old.value.as_bool() == Some(false);
            plan.replace(old, Json::boolean(new)).map(|()| new)
        },
    )?;
    answer(results, path.is_legacy, reply, |new, reply| {
        match path.is_legacy {
            true => reply.bulk(new.to_string().as_bytes()),
            false => reply.int(new.into()),
        }
    })
}

pub fn strappend(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    const STRINGS: Target = (&[Kind::String], " or not a string", Shifts::Nothing);
    let path = Path::parse(
        if call.len() > 3 { call.arg(2) } else { b"." },
        !call.has(Old::JsonPathsTakeAnyBlank),
    )?;
    let tail = parse_value(call.arg(call.len().min(4) - 1), reply)?.value;
    let results = update(
        keyspace,
        (call, &path, reply),
        (STRINGS, "json.strappend"),
        |old, plan, selector| {
            selector.charge((old.value.text_len() + tail.root().text_len()) / BYTES_PER_STEP)?;
            let new = Json::concat(old.value, tail.root());
            let new = new.ok_or_else(|| wrong_kind(Kind::String, tail.root().kind()))?;
            let len = new.root().as_string().unwrap_or_default().len();
            plan.replace(old, new).map(|()| len)
        },
    )?;
    answer(results, path.is_legacy, reply, put_len)
}

/// Inserts the arguments from `first` on at `index`, or at the end.
fn insert(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    (first, index): (usize, Option<i64>),
) -> CommandResult {
    expect_encoded(reply, call.args.payload_bytes())?;
    let (path, mut values, mut depth, mut bytes) = (path_at(call, 2)?, Vec::new(), 0, 0);
    for text in call.args.from(first) {
        let new = parse_value(text, reply)?;
        (depth, bytes) = (
            new.depth.max(depth),
            bytes + new.value.root().text_len() + 1,
        );
        values.push(new.value);
    }
    let values = Arc::<[Json]>::from(values);
    let target = index.map_or((ARRAY_ENDS, "json.arrappend"), |_| {
        (ARRAYS, "json.arrinsert")
    });
    let results = update(
        keyspace,
        (call, &path, reply),
        target,
        |old, plan, selector| {
            selector.charge(bytes / BYTES_PER_STEP)?;
            check_depth(&old.location, depth + 1)?;
            let len = len_of(old);
            let at = index.map_or(len, |index| if index < 0 { len + index } else { index });
            if !(0..=len).contains(&at) {
                return Err(CommandError::Fixed(&"ERR index out of bounds"));
            }
            let change = Change::Splice(at as usize..at as usize, values.clone());
            plan.push(old.location.clone(), change, bytes)?;
            Ok(len as usize + values.len())
        },
    )?;
    answer(results, path.is_legacy, reply, put_len)
}

pub fn arrappend(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    insert(keyspace, call, reply, (3, None))
}

pub fn arrinsert(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    insert(keyspace, call, reply, (4, Some(call.int(3)?)))
}

/// Plans the removal of the elements from `start` to before `end`.
fn remove(plan: &mut Plan, array: &Match, start: i64, end: i64) -> CommandResult {
    let change = Change::Splice(start as usize..end as usize, Arc::default());
    match start < end {
        true => plan.push(array.location.clone(), change, 0),
        false => Ok(()),
    }
}

pub fn arrpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let path = path_at(call, 2)?;
    let index = match (call.len() > 3).then(|| call.int(3)) {
        // Redis ignores an index that is not an integer.
        Some(Err(_)) if !call.has(Old::JsonArrpopNeedsInteger) => -1,
        index => index.unwrap_or(Ok(-1))?,
    };
    let results = update(
        keyspace,
        (call, &path, reply),
        (ARRAYS, "json.arrpop"),
        |old, plan, selector| {
            let at = clamp_index(index, len_of(old));
            let Some((_, element)) = old.value.elements_from(at as usize).next() else {
                return Ok(None);
            };
            selector.charge(element.text_len() / 4)?;
            remove(plan, old, at, at + 1).map(|()| Some(element.to_text().into_owned()))
        },
    )?;
    answer(results, path.is_legacy, reply, |text, reply| {
        reply.bulk_or_null(text.as_deref())
    })
}

pub fn arrtrim(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (path, start, stop) = (path_at(call, 2)?, call.int(3)?, call.int(4)?);
    let results = update(
        keyspace,
        (call, &path, reply),
        (ARRAYS, "json.arrtrim"),
        |old, plan, _| {
            let len = len_of(old);
            let end = len.min(clamp_index(stop, len) + 1);
            let first = if start >= len {
                end
            } else {
                clamp_index(start, len).min(end)
            };
            // The stable sort keeps the tail's removal first.
            remove(plan, old, end, len)?;
            remove(plan, old, 0, first).map(|()| (end - first) as usize)
        },
    )?;
    answer(results, path.is_legacy, reply, put_len)
}
