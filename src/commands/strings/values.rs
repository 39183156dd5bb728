//! Commands that read or replace a whole string.

use ringfort_protocol::Reply;
use ringfort_store::{Deadline, Keyspace, StrRef};

use super::super::events::{GENERIC, STRING};
use super::super::generic::expire::{DeadlineUnit, MS_FROM_NOW, SECONDS_FROM_NOW};
use super::super::{Call, CommandResult};
use super::options::{parse_expiry, For, Options};

pub fn get(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let value = keyspace.get_str(call.arg(1), call.now)?;
    if let Some(string @ (StrRef::Bytes(_) | StrRef::Split(_))) = value {
        reply.expect_bytes(string.len())?;
    }
    let shared = || keyspace.zero_copy_bytes(call.arg(1), call.now).cloned();
    match value {
        Some(StrRef::Bytes(bytes)) => reply.last_bulk(bytes, shared),
        value => write(value, reply),
    }
    Ok(())
}

/// Writes a string, or null if there is none.
#[inline]
pub fn write(value: Option<StrRef>, reply: &mut Reply) {
    match value {
        None => reply.null(),
        Some(StrRef::Bytes(bytes)) => reply.bulk(bytes),
        Some(StrRef::Int(value)) => reply.bulk_int(value),
        Some(string @ (StrRef::Split(_) | StrRef::Compressed(_))) => {
            let len = string.len();
            reply.bulk_with(len, |range, out| string.append_to(range, out));
        }
    }
}

pub fn set(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, value) = (call.arg(1), call.value(2)?);
    // Fast path: almost every SET has no options.
    if call.len() == 3 {
        keyspace.store_str(key, value, Deadline::None, call.now);
        keyspace.notify(STRING, "set", key);
        reply.ok();
        return Ok(());
    }
    let options = Options::read(call, 3, For::Set)?;
    let deadline = options.deadline(keyspace, call, "set")?;
    let refused = match options.comparison {
        Some(comparison) => !comparison.holds(keyspace, key, call)?,
        None => {
            (options.only_new || options.only_existing)
                && keyspace.contains(key, call.now) == options.only_new
        }
    };
    if options.get {
        get(keyspace, call, reply)?;
    }
    if !refused {
        keyspace.store_str(key, value, deadline, call.now);
        say_set(keyspace, key, deadline);
    }
    match (options.get, refused) {
        (true, _) => {}
        (false, true) => reply.null(),
        (false, false) => reply.ok(),
    }
    Ok(())
}

/// No-op detection for SET NX on an existing key, which is common when clients poll for a lock.
pub fn leave_for_set(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> bool {
    let Ok(options) = Options::read(call, 3, For::Set) else {
        return false;
    };
    let is_left = options.only_new
        && !options.get
        && options.deadline(keyspace, call, "set").is_ok()
        && keyspace.contains(call.arg(1), call.now);
    if is_left {
        reply.null();
    }
    is_left
}

pub fn say_set(keyspace: &mut Keyspace, key: &[u8], deadline: Deadline) {
    keyspace.notify(STRING, "set", key);
    if let Deadline::At(_) = deadline {
        keyspace.notify(GENERIC, "expire", key);
    }
}

pub fn setnx(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let absent = !keyspace.contains(call.arg(1), call.now);
    if absent {
        keyspace.store_str(call.arg(1), call.value(2)?, Deadline::None, call.now);
    }
    reply.int(absent.into());
    Ok(())
}

/// No-op detection for SETNX on an existing key.
pub fn leave_for_setnx(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> bool {
    let is_left = keyspace.contains(call.arg(1), call.now);
    if is_left {
        reply.int(0);
    }
    is_left
}

pub fn setex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_with_span(keyspace, call, reply, SECONDS_FROM_NOW, "setex")
}

pub fn psetex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_with_span(keyspace, call, reply, MS_FROM_NOW, "psetex")
}

fn set_with_span(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    unit: DeadlineUnit,
    command: &str,
) -> CommandResult {
    let deadline = Deadline::At(parse_expiry(keyspace, call, 2, unit, command)?);
    keyspace.store_str(call.arg(1), call.value(3)?, deadline, call.now);
    say_set(keyspace, call.arg(1), deadline);
    reply.ok();
    Ok(())
}

pub fn getset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    get(keyspace, call, reply)?;
    keyspace.store_str(call.arg(1), call.value(2)?, Deadline::None, call.now);
    Ok(())
}

pub fn getdel(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    get(keyspace, call, reply)?;
    if keyspace.remove(call.arg(1), call.now) {
        keyspace.notify(GENERIC, "del", call.arg(1));
    }
    Ok(())
}

pub fn getex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let key = call.arg(1);
    let options = Options::read(call, 2, For::GetEx)?;
    let value = keyspace.get_str(key, call.now)?;
    reply.expect_bytes(value.map_or(0, |value| value.len()))?;
    write(value, reply);
    if value.is_none() {
        return Ok(());
    }
    if let Some((unit, index)) = options.expiry {
        let at = parse_expiry(keyspace, call, index, unit, "getex")?;
        if !unit.relative && at <= call.now {
            keyspace.remove(key, call.now);
            keyspace.notify(GENERIC, "del", key);
        } else {
            keyspace.set_deadline(key, Some(at), call.now);
            keyspace.notify(GENERIC, "expire", key);
        }
    } else if options.persist && keyspace.deadline(key, call.now).flatten().is_some() {
        keyspace.set_deadline(key, None, call.now);
        keyspace.notify(GENERIC, "persist", key);
    }
    Ok(())
}
