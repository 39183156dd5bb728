//! LMOVEM: moves several elements from one list to another.

use super::{popped, pushed, side};
use crate::events::LIST;
use crate::large_work::expect_elements;
use crate::propagation::lists::texts;
use crate::propagation::{propagate, propagate_all, Propagation};
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::list::{List, Side};
use ringfort_store::Keyspace;

/// As a pop and a push, because Redis before 8.10 lacks the command.
pub(super) const POP_AND_PUSH: Propagation = Propagation::Done(pop_and_push);

/// A parsed call.
struct Move {
    from: Side,
    to: Side,
    count: usize,
    /// EXACTLY: nothing moves if the source has fewer elements.
    is_exact: bool,
    /// BULK: the elements keep their order. With OBO they are pushed in the order in which they are popped.
    keeps_order: bool,
}

impl Move {
    fn parse(call: &Call) -> Result<Self, CommandError> {
        let either = |at, yes, no| match call.is_word(at, yes) || call.is_word(at, no) {
            true => Ok(call.is_word(at, yes)),
            false => Err(CommandError::Syntax),
        };
        let (from, to) = (side(call, 3)?, side(call, 4)?);
        let (is_exact, count, keeps_order) = match call.len() {
            5 => (false, 1, false),
            8 => (
                either(5, "EXACTLY", "COUNT")?,
                call.int_at_least(6, 1, "ERR count should be greater than 0")? as usize,
                either(7, "BULK", "OBO")?,
            ),
            _ => return Err(CommandError::Syntax),
        };
        Ok(Self {
            from,
            to,
            count,
            is_exact,
            keeps_order,
        })
    }
}

/// Replies with the moved elements, in their order in the destination.
pub(super) fn lmovem(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (wanted, source, destination) = (Move::parse(call)?, call.arg(1), call.arg(2));
    let there = keyspace.peek_as::<List>(source, call.now)?;
    let count = wanted.count.min(there.map_or(0, List::len));
    if count == 0 || wanted.is_exact && count < wanted.count {
        reply.null_array();
        return Ok(());
    }
    keyspace.peek_as::<List>(destination, call.now)?;
    expect_elements(keyspace, call, reply, count)?;
    let limits = *keyspace.limits();
    let mut list = keyspace.edit_or_default::<List>(source, call.now)?;
    let popped_elements = std::iter::from_fn(|| list.pop(wanted.from, &limits));
    let mut moved: Vec<Vec<u8>> = popped_elements.take(count).collect();
    if wanted.keeps_order && wanted.from == wanted.to {
        moved.reverse();
    }
    // A list that is rotated stays open, so that it keeps its TTL while it is empty.
    if source != destination {
        drop(list);
        list = keyspace.edit_or_default::<List>(destination, call.now)?;
    }
    list.extend(wanted.to, moved.iter().map(Vec::as_slice), &limits);
    drop(list);
    keyspace.notify(LIST, pushed(wanted.to), destination);
    keyspace.notify(LIST, popped(wanted.from), source);
    if wanted.to == Side::Head {
        moved.reverse();
    }
    reply.array(count);
    moved.iter().for_each(|element| reply.bulk(element));
    Ok(())
}

fn pop_and_push(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let (Ok(wanted), mut moved) = (Move::parse(call), texts(reply)) else {
        return false;
    };
    let (source, destination) = (call.arg(1), call.arg(2));
    let is_whole = |list: &List| list.len() == moved.len();
    let rotated = keyspace.peek_as::<List>(source, call.now).ok().flatten();
    // The pop would delete such a list on the replica, and its TTL with it.
    if source == destination && rotated.is_some_and(is_whole) {
        return false;
    }
    if moved.is_empty() {
        return true;
    }
    if wanted.to == Side::Head {
        moved.reverse();
    }
    let [pop, push] = [popped(wanted.from), pushed(wanted.to)].map(str::to_ascii_uppercase);
    let count = moved.len().to_string();
    propagate(keyspace, [pop.as_bytes(), source, count.as_bytes()]);
    propagate_all(
        keyspace,
        [push.as_bytes(), destination].into_iter().chain(moved),
    );
    true
}
