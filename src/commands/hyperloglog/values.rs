//! The handlers, which store HyperLogLogs as string values.

use ringfort_protocol::Reply;
use ringfort_store::{EditedStr, Keyspace, StrRef};

use super::super::{Call, CommandError, CommandResult};
use super::estimate::RegisterCounts;
use super::registers::{self, Registers, REGISTERS};
use super::sparse::RunPlace;

pub fn pfadd(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.expect(call.len() - 2)?;
    let sparse_bytes_max = keyspace.limits().hll_sparse_max_bytes as usize;
    let has_changed = keyspace.edit_str_if(call.arg(1), call.now, check, |bytes| {
        change(bytes, call.len() - 2, |bytes| {
            let mut has_changed = false;
            for element in call.args.from(2) {
                let (register, value) = registers::place_of(element);
                let from = &mut RunPlace::first();
                has_changed |= registers::raise(bytes, register, value, sparse_bytes_max, from)?;
            }
            Ok(has_changed)
        })
    })??;
    reply.int(has_changed.into());
    Ok(())
}

pub fn pfcount(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let estimate = match call.len() {
        2 => count_one(keyspace, call)?,
        _ => {
            let (registers, _) = seen_by_all(keyspace, call, reply)?;
            let mut histogram = RegisterCounts::new();
            registers.iter().for_each(|value| histogram.add(*value, 1));
            histogram.estimate()
        }
    };
    reply.int(estimate as i64);
    Ok(())
}

/// Redis caches the estimate in the value until the registers change. Reads never modify data here, so only a cached
/// estimate that came with the value is used.
fn count_one(keyspace: &Keyspace, call: &Call) -> Result<u64, CommandError> {
    let Some(string) = keyspace.get_str(call.arg(1), call.now)? else {
        return Ok(0);
    };
    string.with_bytes(|bytes| {
        registers::check(bytes)?;
        if let Some(estimate) = registers::known_estimate(bytes) {
            return Ok(estimate);
        }
        let mut histogram = RegisterCounts::new();
        registers::for_each(bytes, |value, count| histogram.add(value, count))?;
        Ok(histogram.estimate())
    })
}

pub fn pfmerge(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (merged, is_dense) = seen_by_all(keyspace, call, reply)?;
    let sparse_bytes_max = keyspace.limits().hll_sparse_max_bytes as usize;
    keyspace.edit_str_if(call.arg(1), call.now, check, |bytes| {
        change(bytes, REGISTERS, |bytes| {
            if is_dense {
                registers::make_dense(bytes.as_vec())?;
            }
            let seen = merged.iter().enumerate().filter(|(_, value)| **value > 0);
            let mut from = RunPlace::first();
            for (register, value) in seen {
                registers::raise(bytes, register, *value, sparse_bytes_max, &mut from)?;
            }
            Ok(true)
        })
    })??;
    reply.ok();
    Ok(())
}

/// The union of all keys' registers, and whether any of the keys is dense.
fn seen_by_all(
    keyspace: &Keyspace,
    call: &Call,
    reply: &Reply,
) -> Result<(Box<Registers>, bool), CommandError> {
    reply.expect_bytes((call.len() - 1).saturating_mul(REGISTERS))?;
    let mut merged = Box::new([0; REGISTERS]);
    let mut is_dense = false;
    for key in call.args.from(1) {
        let Some(string) = keyspace.get_str(key, call.now)? else {
            continue;
        };
        string.with_bytes(|bytes| {
            registers::check(bytes)?;
            is_dense |= registers::is_dense(bytes);
            registers::merge(&mut merged, bytes)
        })?;
    }
    Ok((merged, is_dense))
}

/// A valid HyperLogLog is small, so copying it does not stall other clients.
fn check(string: StrRef) -> CommandResult {
    string.with_bytes(registers::check)
}

/// Changes a HyperLogLog, creating it if needed. `raise` raises at most `registers_max` registers and returns whether
/// anything changed. After an error the value is unchanged.
fn change(
    bytes: &mut EditedStr,
    registers_max: usize,
    raise: impl FnOnce(&mut EditedStr) -> Result<bool, CommandError>,
) -> Result<bool, CommandError> {
    let is_new = bytes.is_empty();
    // No backup is needed if the registers are dense, which cannot fail, or if only one is raised.
    let is_kept = registers_max > 1 && !is_new && !registers::is_dense(bytes);
    let before = is_kept.then(|| bytes.to_vec());
    if is_new {
        registers::begin(bytes.as_vec());
    }
    let result = raise(bytes).map(|is_raised| is_raised || is_new);
    match (&result, before) {
        (Ok(true), _) => registers::outdate_estimate(bytes),
        (Err(_), Some(before)) => *bytes.as_vec() = before,
        (Err(_), None) if is_new => bytes.as_vec().clear(),
        _ => {}
    }
    result
}
