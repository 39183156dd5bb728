//! The blocking sorted set commands. See [`crate::blocking`] for how blocking works.

use super::remove::{self, take, ScoreEnd};
use crate::blocking::timeout_ms;
use crate::events::SORTED_SET;
use crate::several::Several;
use crate::{Call, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, ZSet};

pub(super) fn bzpopmin(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop_first(keyspace, call, reply, ScoreEnd::Min)
}

pub(super) fn bzpopmax(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    pop_first(keyspace, call, reply, ScoreEnd::Max)
}

/// Pops from the first sorted set that exists.
fn pop_first(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    end: ScoreEnd,
) -> CommandResult {
    let timeout_at = call.len() - 1;
    timeout_ms(call, timeout_at)?;
    for key in call.args.from(1).take(timeout_at - 1) {
        let Some(mut zset) = keyspace.edit::<ZSet>(key, call.now)? else {
            continue;
        };
        reply.array(3);
        reply.bulk(key);
        take(&mut zset, 1, end, reply, false);
        drop(zset);
        keyspace.notify(SORTED_SET, end.popped(), key);
        return Ok(());
    }
    reply.null_array();
    Ok(())
}

pub(super) fn bzmpop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let wanted = Several::parse(call, 2, remove::end)?;
    timeout_ms(call, 1)?;
    remove::pop_first(keyspace, call, reply, &wanted)
}
