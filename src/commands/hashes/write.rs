//! Hash commands that change fields.

use super::counted::fields_at;
use super::read::write_value;
use crate::events::HASH;
use crate::large_work::expect_elements;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::{LongDouble, Reply};
use ringfort_store::listpack::Element;
use ringfort_store::{canonical_int, Hash, Keyspace};

pub(super) fn hset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let new = set_pairs(keyspace, call, reply, "hset")?;
    reply.int(new as i64);
    Ok(())
}

pub(super) fn hmset(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_pairs(keyspace, call, reply, "hmset")?;
    reply.ok();
    Ok(())
}

/// Removes those of `fields` that have expired. Call this before a command changes them.
pub(super) fn remove_due<'c>(
    keyspace: &mut Keyspace,
    call: &Call,
    fields: impl IntoIterator<Item = &'c [u8]>,
) -> CommandResult {
    if keyspace.len_with_field_deadline() == 0 {
        return Ok(());
    }
    let (key, now) = (call.arg(1), keyspace.wall_now(call.now));
    let hash = keyspace.peek_as::<Hash>(key, call.now)?;
    if !hash.is_some_and(|hash| hash.has_due(now)) {
        return Ok(());
    }
    let Some(mut hash) = keyspace.edit::<Hash>(key, call.now)? else {
        return Ok(());
    };
    let gone = fields
        .into_iter()
        .filter(|field| hash.remove_if_due(field, now));
    let gone = gone.count();
    drop(hash);
    if gone > 0 {
        keyspace.count_expired_fields(gone);
        keyspace.notify(HASH, "hexpired", key);
    }
    Ok(())
}

/// Sets the field-value pairs after the key, and returns the number of new fields.
fn set_pairs(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &Reply,
    name: &'static str,
) -> Result<usize, CommandError> {
    if call.len() % 2 == 1 {
        return Err(CommandError::new(format!(
            "ERR wrong number of arguments for '{name}' command"
        )));
    }
    reply.expect(call.len() / 2 - 1)?;
    remove_due(keyspace, call, call.args.from(2).step_by(2))?;
    let limits = *keyspace.limits();
    let mut hash = keyspace.edit_or_default::<Hash>(call.arg(1), call.now)?;
    let pairs = (2..call.len())
        .step_by(2)
        .map(|at| (call.arg(at), call.arg(at + 1)));
    Ok(hash.extend(pairs, &limits))
}

pub(super) fn hsetnx(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    remove_due(keyspace, call, [call.arg(2)])?;
    let limits = *keyspace.limits();
    let mut hash = keyspace.edit_or_default::<Hash>(call.arg(1), call.now)?;
    let absent = !hash.contains(call.arg(2));
    if absent {
        hash.set(call.arg(2), call.arg(3), &limits);
    }
    reply.int(absent as i64);
    Ok(())
}

/// No-op detection for HSETNX on an existing field.
pub(super) fn leave_for_hsetnx(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> bool {
    let now = keyspace.wall_now(call.now);
    let hash = keyspace.peek_as::<Hash>(call.arg(1), call.now);
    let is_left = matches!(hash, Ok(Some(hash)) if hash.get_live(call.arg(2), now).is_some());
    if is_left {
        reply.int(0);
    }
    is_left
}

pub(super) fn hdel(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    expect_elements(keyspace, call, reply, call.len() - 2)?;
    remove_due(keyspace, call, call.args.from(2))?;
    let removed = match keyspace.edit::<Hash>(call.arg(1), call.now)? {
        Some(mut hash) => call.args.from(2).filter(|field| hash.remove(field)).count(),
        None => 0,
    };
    reply.int(removed as i64);
    Ok(())
}

pub(super) fn hgetdel(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    // Redis checks the key's type before it parses the other arguments.
    keyspace.peek_as::<Hash>(call.arg(1), call.now)?;
    let fields = fields_at(call, 2)?;
    expect_elements(keyspace, call, reply, fields.len())?;
    remove_due(keyspace, call, fields.from(0))?;
    let mut hash = keyspace.edit::<Hash>(call.arg(1), call.now)?;
    let mut removed = false;
    reply.array(fields.len());
    for field in fields.from(0) {
        write_value(reply, hash.as_ref().and_then(|hash| hash.get(field)));
        removed |= hash.as_mut().is_some_and(|hash| hash.remove(field));
    }
    drop(hash);
    if removed {
        keyspace.notify(HASH, "hdel", call.arg(1));
    }
    Ok(())
}

pub(super) fn hincrby(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let increment = call.int(3)?;
    remove_due(keyspace, call, [call.arg(2)])?;
    let limits = *keyspace.limits();
    let mut hash = keyspace.edit_or_default::<Hash>(call.arg(1), call.now)?;
    let old = match hash.get(call.arg(2)) {
        None => 0,
        Some(Element::Int(value)) => value,
        Some(Element::Bytes(bytes)) => {
            canonical_int(bytes).ok_or(CommandError::new("ERR hash value is not an integer"))?
        }
    };
    let new = old.checked_add(increment).ok_or(CommandError::new(
        "ERR increment or decrement would overflow",
    ))?;
    let mut digits = itoa::Buffer::new();
    hash.change(call.arg(2), digits.format(new).as_bytes(), &limits);
    reply.int(new);
    Ok(())
}

pub(super) fn hincrbyfloat(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let zero = LongDouble::parse(b"0").ok_or(CommandError::NotAFloat)?;
    let increment = LongDouble::parse(call.arg(3)).ok_or(CommandError::NotAFloat)?;
    // The addition fails if the increment is infinite.
    if increment.checked_add(zero).is_none() {
        return Err(CommandError::new("ERR value is NaN or Infinity"));
    }
    remove_due(keyspace, call, [call.arg(2)])?;
    let limits = *keyspace.limits();
    let mut hash = keyspace.edit_or_default::<Hash>(call.arg(1), call.now)?;
    let old = match hash.get(call.arg(2)) {
        None => zero,
        Some(value) => value
            .with_bytes(LongDouble::parse)
            .ok_or(CommandError::new("ERR hash value is not a float"))?,
    };
    let new = old.checked_add(increment).ok_or(CommandError::new(
        "ERR increment would produce NaN or Infinity",
    ))?;
    let text = new.to_text();
    hash.change(call.arg(2), text.as_bytes(), &limits);
    reply.bulk(text.as_bytes());
    Ok(())
}
