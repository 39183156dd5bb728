//! DBSIZE, FLUSHDB, FLUSHALL and SWAPDB: every group runs them.

use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Databases, Keyspace};

pub fn dbsize(keyspace: &Keyspace, _call: &Call, reply: &mut Reply) -> CommandResult {
    reply.int(keyspace.total_keys() as i64);
    Ok(())
}

pub fn flushdb(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    check_mode(call)?;
    keyspace.clear();
    reply.ok();
    Ok(())
}

pub fn flushall(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    check_mode(call)?;
    databases.clear();
    reply.ok();
    Ok(())
}

/// SYNC and ASYNC are equivalent here: the flush is complete when the command replies.
fn check_mode(call: &Call) -> CommandResult {
    match call.len() {
        1 => Ok(()),
        2 if call.is_word(1, "ASYNC") || call.is_word(1, "SYNC") => Ok(()),
        _ => Err(CommandError::Syntax),
    }
}

pub fn swapdb(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let number = |index: usize, which: &str| {
        let number = call
            .int(index)
            .ok()
            .and_then(|number| i32::try_from(number).ok());
        number.ok_or_else(|| CommandError::new(format!("ERR invalid {which} DB index")))
    };
    let (first, second) = (number(1, "first")?, number(2, "second")?);
    let known = |number: i32| {
        let known = usize::try_from(number)
            .ok()
            .filter(|&number| number < databases.count());
        known.ok_or(CommandError::new(super::OUT_OF_RANGE))
    };
    let (first, second) = (known(first)?, known(second)?);
    databases.swap(first as u16, second as u16);
    if first != second {
        for number in [first, second] {
            databases
                .keyspace_mut(number as u16)
                .note_arrivals(call.now);
        }
    }
    reply.ok();
    Ok(())
}
