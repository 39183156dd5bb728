//! DUMP and RESTORE.

use crate::element::expect_values;
use crate::events::GENERIC;
use crate::large_work::expect_encoded;
use crate::propagation::FLAGS_SINCE;
use crate::{Call, CommandError, CommandResult};
use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::rdb::{
    dump as dump_value, dump_flagged, restore as restore_value, restore_any, restore_flagged,
    RestoreError,
};
use ringfort_store::{Deadline, Keyspace, Timestamp, Value, ITEM_STALE, ITEM_WON};

pub fn dump(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    match keyspace.get(call.arg(1), call.now) {
        Some(value) => {
            expect_values(reply, std::iter::once(value))?;
            let shown = keyspace.limits().shown_value(value);
            let value = shown.as_ref().map_or(value, Value::as_value_ref);
            let item_flags = keyspace.marks(call.arg(1), call.now).item_flags;
            reply.bulk(&match item_flags != 0 && call.semantics >= FLAGS_SINCE {
                true => dump_flagged(value, item_flags),
                false => dump_value(value, call.has(Old::DumpsAreOfRedis7)),
            });
        }
        None => reply.null(),
    }
    Ok(())
}

pub fn restore(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = RestoreOptions::parse(call)?;
    let key = call.arg(1);
    if !options.replace && keyspace.contains(key, call.now) {
        return Err(CommandError::new("BUSYKEY Target key name already exists."));
    }
    let ttl = match call.int(2)? {
        ..0 => return Err(CommandError::new("ERR Invalid TTL value, must be >= 0")),
        ttl => ttl as u64,
    };
    expect_encoded(reply, call.arg(3).len())?;
    let (mut value, item_flags) = decode(keyspace, call).map_err(|error| match error {
        RestoreError::UnknownType { .. } => {
            let key = String::from_utf8_lossy(&key[..key.len().min(128)]);
            CommandError::new(format!("ERR {error} in key '{key}'"))
        }
        _ => CommandError::new(format!("ERR {error}")),
    })?;
    if let (Value::Stream(stream), true) = (&mut value, call.has(Old::StreamsHaveNoIdempotence)) {
        stream.downgrade();
    }
    let deadline = match (ttl, options.absolute) {
        (0, _) => None,
        (ttl, true) => Some(keyspace.at_wall_ms(ttl as i64).max(0) as u64),
        (ttl, false) => Some((ttl + call.now.0).min(i64::MAX as u64)),
    };
    reply.ok();
    if deadline.is_some_and(|at| at <= call.now.0) {
        if keyspace.remove(key, call.now) {
            keyspace.notify(GENERIC, "del", key);
        }
        return Ok(());
    }
    let deadline = deadline.map_or(Deadline::None, |ms| Deadline::At(Timestamp(ms)));
    keyspace.set(key, value, deadline, call.now);
    if item_flags != 0 {
        let known = u64::from(u32::MAX) | ITEM_STALE | ITEM_WON;
        keyspace.mark_item(key, item_flags & known, call.now);
    }
    let access = keyspace
        .access
        .restored(options.idle_seconds, options.frequency, call.now);
    keyspace.set_access_of(key, access, call.now);
    keyspace.notify(GENERIC, "restore", key);
    Ok(())
}

/// The value in the payload, and its memcached flags.
fn decode(keyspace: &Keyspace, call: &Call) -> Result<(Value, u64), RestoreError> {
    let payload = call.arg(3);
    if let Some(flagged) = restore_flagged(payload).filter(|_| call.semantics >= FLAGS_SINCE) {
        return flagged;
    }
    let value = match !call.has(Old::RestoreRefusesLaterVersions) {
        true => restore_any(payload, keyspace.limits())?,
        false => restore_value(payload, keyspace.limits(), call.has(Old::DumpsAreOfRedis7))?,
    };
    // An old entry knows no later type.
    match value.as_value_ref().semantics() <= call.semantics {
        true => Ok((value, 0)),
        false => Err(RestoreError::BadFormat),
    }
}

/// The options after the payload.
#[derive(Default)]
struct RestoreOptions {
    replace: bool,
    absolute: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(call: &Call) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut index = 4;
        while index < call.len() {
            let has_value = index + 1 < call.len();
            if call.is_word(index, "REPLACE") {
                options.replace = true;
            } else if call.is_word(index, "ABSTTL") {
                options.absolute = true;
            } else if call.is_word(index, "IDLETIME") && has_value && options.frequency.is_none() {
                index += 1;
                let idle = u64::try_from(call.int(index)?)
                    .map_err(|_| CommandError::new("ERR Invalid IDLETIME value, must be >= 0"))?;
                options.idle_seconds = Some(idle);
            } else if call.is_word(index, "FREQ") && has_value && options.idle_seconds.is_none() {
                index += 1;
                let frequency = u8::try_from(call.int(index)?).map_err(|_| {
                    CommandError::new("ERR Invalid FREQ value, must be >= 0 and <= 255")
                })?;
                options.frequency = Some(frequency);
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }
}
