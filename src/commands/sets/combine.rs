//! Intersections, unions and differences of sets, either returned or stored.

use crate::element::write_element;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::listpack::Element;
use ringfort_store::{Deadline, Keyspace, Limits, Set, Value};

pub(super) fn sinter(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let sets = sets_at(keyspace, call, 1..call.len())?;
    reply.expect(members_in(&sets))?;
    write_members(reply, &intersection(&sets, usize::MAX));
    Ok(())
}

pub(super) fn sintercard(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (sets, wanted) = counted_sets(keyspace, call, reply)?;
    reply.int(intersection(&sets, wanted).len() as i64);
    Ok(())
}

pub(super) fn sunioncard(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (sets, wanted) = counted_sets(keyspace, call, reply)?;
    reply.int(union(&sets, keyspace.limits(), wanted).len() as i64);
    Ok(())
}

pub(super) fn sdiffcard(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (sets, wanted) = counted_sets(keyspace, call, reply)?;
    reply.int(difference(&sets, wanted).len() as i64);
    Ok(())
}

/// Parses `numkeys key [key ...] [LIMIT limit]`, and returns the sets and the limit. SUNIONCARD's APPROX is ignored, because
/// the exact count is within any error bound.
fn counted_sets<'a>(
    keyspace: &'a Keyspace,
    call: &Call,
    reply: &Reply,
) -> Result<(Vec<Option<&'a Set>>, usize), CommandError> {
    let count = call.int_at_least(1, 1, "ERR numkeys should be greater than 0")? as usize;
    if count > call.len() - 2 {
        return Err(CommandError::new(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let (mut limit, mut at) = (0, 2 + count);
    while at < call.len() {
        if call.is_word(at, "LIMIT") && at + 1 < call.len() {
            at += 1;
            limit = call.int_at_least(at, 0, "ERR LIMIT can't be negative")? as usize;
        } else if !(call.is_word(at, "APPROX") && call.is_word(0, "SUNIONCARD")) {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }
    let sets = sets_at(keyspace, call, 2..2 + count)?;
    reply.expect(members_in(&sets))?;
    Ok((sets, if limit == 0 { usize::MAX } else { limit }))
}

pub(super) fn sunion(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let sets = sets_at(keyspace, call, 1..call.len())?;
    reply.expect(members_in(&sets))?;
    write_members(reply, &union(&sets, keyspace.limits(), usize::MAX));
    Ok(())
}

pub(super) fn sdiff(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let sets = sets_at(keyspace, call, 1..call.len())?;
    reply.expect(members_in(&sets))?;
    write_members(reply, &difference(&sets, usize::MAX));
    Ok(())
}

pub(super) fn sinterstore(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let sets = sets_at(keyspace, call, 2..call.len())?;
    reply.expect(members_in(&sets))?;
    let result = collected(keyspace.limits(), intersection(&sets, usize::MAX));
    store(keyspace, call, reply, result)
}

pub(super) fn sunionstore(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let sets = sets_at(keyspace, call, 2..call.len())?;
    reply.expect(members_in(&sets))?;
    let members = sets.iter().flatten().flat_map(|set| set.iter());
    let result = collected(keyspace.limits(), members);
    store(keyspace, call, reply, result)
}

pub(super) fn sdiffstore(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let sets = sets_at(keyspace, call, 2..call.len())?;
    reply.expect(members_in(&sets))?;
    let result = collected(keyspace.limits(), difference(&sets, usize::MAX));
    store(keyspace, call, reply, result)
}

/// The sets at these key arguments. Every key's type is checked, even after a missing key.
fn sets_at<'a>(
    keyspace: &'a Keyspace,
    call: &Call,
    keys: std::ops::Range<usize>,
) -> Result<Vec<Option<&'a Set>>, CommandError> {
    let set_at = |index| Ok(keyspace.get_as::<Set>(call.arg(index), call.now)?);
    keys.map(set_at).collect()
}

/// An upper bound on the number of members to visit.
fn members_in(sets: &[Option<&Set>]) -> usize {
    sets.iter().flatten().map(|set| set.len()).sum()
}

/// The members that all sets have, at most `wanted`.
fn intersection<'a>(sets: &[Option<&'a Set>], wanted: usize) -> Vec<Element<'a>> {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<&Set>>>() else {
        return Vec::new();
    };
    // Iterate over the smallest set, to minimize lookups in the others.
    sets.sort_by_key(|set| set.len());
    let Some((smallest, others)) = sets.split_first() else {
        return Vec::new();
    };
    smallest
        .iter()
        .filter(|&member| others.iter().all(|set| set.has(member)))
        .take(wanted)
        .collect()
}

/// The members that any set has, at most `wanted`.
fn union<'a>(sets: &[Option<&'a Set>], limits: &Limits, wanted: usize) -> Vec<Element<'a>> {
    let mut seen = Set::from_members(None::<&[u8]>);
    let members = sets.iter().flatten().flat_map(|set| set.iter());
    members
        .filter(|member| member.with_bytes(|bytes| seen.add(bytes, limits)))
        .take(wanted)
        .collect()
}

/// The members of the first set that no other has, at most `wanted`.
fn difference<'a>(sets: &[Option<&'a Set>], wanted: usize) -> Vec<Element<'a>> {
    let Some((&Some(first), others)) = sets.split_first() else {
        return Vec::new();
    };
    let mut others: Vec<&Set> = others.iter().copied().flatten().collect();
    // Check large sets first: they are the most likely to contain a member, which ends its search.
    others.sort_by_key(|set| std::cmp::Reverse(set.len()));
    first
        .iter()
        .filter(|&member| !others.iter().any(|set| set.has(member)))
        .take(wanted)
        .collect()
}

/// Builds a set by adding these members, so that it gets the encoding that they require.
pub(super) fn collected<'a>(
    limits: &Limits,
    members: impl IntoIterator<Item = Element<'a>>,
) -> Set {
    let mut set = Set::new();
    for member in members {
        member.with_bytes(|bytes| set.add(bytes, limits));
    }
    set
}

/// Overwrites the destination with `result`. An empty result removes the key.
fn store(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply, result: Set) -> CommandResult {
    reply.int(result.len() as i64);
    keyspace.set(call.arg(1), Value::Set(result), Deadline::None, call.now);
    Ok(())
}

fn write_members(reply: &mut Reply, members: &[Element<'_>]) {
    reply.set(members.len());
    for &member in members {
        write_element(reply, member);
    }
}
