//! The blocking list commands. See [`crate::blocking`] for how blocking works.

use super::write::move_element;
use super::{pop, popped, side};
use crate::blocking::timeout_ms;
use crate::element::write_element;
use crate::events::LIST;
use crate::several::Several;
use crate::{Call, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::list::{List, Side};
use ringfort_store::Keyspace;

pub(super) fn blpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop_first(keyspace, call, reply, Side::Head)
}

pub(super) fn brpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop_first(keyspace, call, reply, Side::Tail)
}

/// Pops from the first list that exists.
fn pop_first(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply, side: Side) -> CommandResult {
    let timeout_at = call.len() - 1;
    timeout_ms(call, timeout_at)?;
    let limits = *keyspace.limits();
    for key in call.args.from(1).take(timeout_at - 1) {
        let Some(mut list) = keyspace.edit::<List>(key, call.now)? else {
            continue;
        };
        if let Some(element) = list.peek(side) {
            reply.array(2);
            reply.bulk(key);
            write_element(reply, element);
        }
        list.drop_end(side, 1, &limits);
        drop(list);
        keyspace.notify(LIST, popped(side), key);
        return Ok(());
    }
    reply.null_array();
    Ok(())
}

pub(super) fn blmpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let wanted = Several::parse(call, 2, side)?;
    timeout_ms(call, 1)?;
    pop::pop_first(keyspace, call, reply, &wanted)
}

pub(super) fn blmove(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (from, to) = (side(call, 3)?, side(call, 4)?);
    timeout_ms(call, 5)?;
    move_element(keyspace, call, reply, from, to)
}

pub(super) fn brpoplpush(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    timeout_ms(call, 3)?;
    move_element(keyspace, call, reply, Side::Tail, Side::Head)
}
