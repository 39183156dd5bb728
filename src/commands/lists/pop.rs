//! List commands that remove and return elements.

use super::{popped, side};
use crate::element::write_element;
use crate::events::LIST;
use crate::large_work::{expect_elements, expect_elements_of_first};
use crate::several::Several;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::list::{List, Side};
use ringfort_store::{Keyspace, Limits};

pub(super) fn lpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop(keyspace, call, reply, Side::Head)
}

pub(super) fn rpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop(keyspace, call, reply, Side::Tail)
}

fn pop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply, side: Side) -> CommandResult {
    let count = match call.len() {
        2 => None,
        3 => Some(call.int_at_least(2, 0, "ERR value is out of range, must be positive")?),
        _ => {
            return Err(CommandError::new(format!(
                "ERR wrong number of arguments for '{}' command",
                popped(side)
            )));
        }
    };
    expect_elements(keyspace, call, reply, count.unwrap_or(1) as usize)?;
    let limits = *keyspace.limits();
    let Some(mut list) = keyspace.edit::<List>(call.arg(1), call.now)? else {
        match count {
            Some(_) => reply.null_array(),
            None => reply.null(),
        }
        return Ok(());
    };
    match count {
        Some(count) => pop_many(&mut list, side, count as usize, &limits, reply),
        None => {
            if let Some(element) = list.peek(side) {
                write_element(reply, element);
            }
            list.drop_end(side, 1, &limits);
        }
    }
    Ok(())
}

/// Pops up to `count` elements from one end, and writes them in pop order.
fn pop_many(list: &mut List, side: Side, count: usize, limits: &Limits, reply: &mut Reply) {
    let count = count.min(list.len());
    reply.array(count);
    if count == 0 {
        return;
    }
    let elements = match side {
        Side::Head => list.iter(),
        Side::Tail => list.iter_back_from(list.len() - 1),
    };
    elements
        .take(count)
        .for_each(|element| write_element(reply, element));
    list.drop_end(side, count, limits);
}

pub(super) fn lmpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let wanted = Several::parse(call, 1, side)?;
    pop_first(keyspace, call, reply, &wanted)
}

/// Pops from the first list that exists.
pub(super) fn pop_first(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    wanted: &Several<Side>,
) -> CommandResult {
    expect_elements_of_first(keyspace, call, wanted.keys(call), reply, wanted.count)?;
    let limits = *keyspace.limits();
    for key in wanted.keys(call) {
        let Some(mut list) = keyspace.edit::<List>(key, call.now)? else {
            continue;
        };
        reply.array(2);
        reply.bulk(key);
        pop_many(&mut list, wanted.end, wanted.count, &limits, reply);
        drop(list);
        keyspace.notify(LIST, popped(wanted.end), key);
        return Ok(());
    }
    reply.null_array();
    Ok(())
}
