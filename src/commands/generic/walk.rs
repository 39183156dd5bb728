//! SCAN, KEYS and RANDOMKEY on one group. The node combines the groups.

use crate::scan::{parse_cursor, ScanOptions};
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_settings::glob;
use ringfort_store::{Keyspace, Timestamp, ValueRef};

/// One scan step on this group. The cursor is the hash to resume from, in the order of [`Keyspace::scan`]; it is 0 at
/// the start and at the end. Clients see a different cursor, which also encodes the group.
pub fn scan(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let from = parse_cursor(call.arg(1))?;
    answer_scan(keyspace, call, reply, |count, matches, visit| {
        let next = keyspace.scan_matching(from, count, call.now, matches, |key, _| visit(key));
        next.unwrap_or(0)
    })
}

type Matches<'a> = &'a dyn Fn(&[u8], ValueRef<'_>) -> bool;

/// `step` examines about so many keys, visits those that match, and returns the next cursor.
fn answer_scan(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
    step: impl FnOnce(usize, Matches, &mut dyn FnMut(&[u8])) -> u64,
) -> CommandResult {
    let options = ScanOptions::parse(call, 2, true)?;
    let _scope = options.scope(keyspace);
    let mut keys = Vec::new();
    let mut shown = 0;
    let mut out = Reply::new(&mut keys, call.proto);
    let matches: Matches = &|key, value| options.lets_through(key) && options.has_type_of(value);
    let next = step(options.count, matches, &mut |key| {
        out.bulk(key);
        shown += 1;
    });
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(shown);
    reply.raw(&keys);
    Ok(())
}

/// Writes the reply of SCAN.
pub fn write_page(next: u64, keys: &[Vec<u8>], reply: &mut Reply) {
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    write_names(keys, reply);
}

/// Writes an array of keys.
pub fn write_names(keys: &[Vec<u8>], reply: &mut Reply) {
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}

pub fn keys(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut keys = Vec::new();
    let mut shown = 0;
    let mut out = Reply::new(&mut keys, call.proto);
    for_each_match(keyspace, call, |key| {
        out.bulk(key);
        shown += 1;
    });
    reply.array(shown);
    reply.raw(&keys);
    Ok(())
}

/// The cursors of [`scan_in_order`] have this many bits, so that a Lua number holds them.
pub const CURSOR_BITS: u32 = 48;
/// The position after the last key.
pub const CURSOR_END: u64 = 1 << CURSOR_BITS;
/// Each step sorts at least one segment, which a smaller step would mostly waste.
pub const STEP_KEYS_MIN: usize = 32;

/// Visits at least `count` keys from `cursor` up to `end`, and returns the next cursor. Unlike [`Keyspace::scan`], where it stops
/// does not depend on the layout of the table, which differs between replicas.
fn step_in_order(
    keyspace: &Keyspace,
    (cursor, end, count): (u64, u64, usize),
    now: Timestamp,
    mut visit: impl FnMut(&[u8], ValueRef<'_>),
) -> u64 {
    let (mut from, mut seen) = (Some(cursor << (64 - CURSOR_BITS)), 0);
    let (mut last, mut next) = (cursor, None);
    while let Some(hash) = from.filter(|_| next.is_none()) {
        from = keyspace.scan(hash, 1, now, |key, value| {
            let position = keyspace.hash(key) >> (64 - CURSOR_BITS);
            if position >= end {
                next.get_or_insert(end);
            } else if seen < count || position == last {
                (seen, last) = (seen + 1, position);
                visit(key, value);
            } else {
                next.get_or_insert(position);
            }
        });
    }
    next.unwrap_or(end) % CURSOR_END
}

/// The position at which a SCAN in a script resumes. `None` if the cursor names a group, and so is not from a script.
pub fn cursor_in_order(call: &Call) -> Result<Option<u64>, CommandError> {
    Ok(Some(parse_cursor(call.arg(1))?).filter(|it| *it < CURSOR_END))
}

/// RF.NAMES pattern from to: the matching keys between two cursors of [`scan_in_order`].
pub fn names_between(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let range = (parse_cursor(call.arg(2))?, parse_cursor(call.arg(3))?);
    write_names(&names_in(keyspace, call.arg(1), range, call.now), reply);
    Ok(())
}

/// The matching keys between two cursors of [`scan_in_order`].
pub fn names_in(
    keyspace: &Keyspace,
    pattern: &[u8],
    (from, end): (u64, u64),
    now: Timestamp,
) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    step_in_order(keyspace, (from, end, usize::MAX), now, |key, _| {
        keys.extend(glob::matches(pattern, key).then(|| key.to_vec()));
    });
    keys
}

/// SCAN with the same reply on every replica, from one position up to `end` at the latest. `shown` makes a cursor of the next position.
/// Without a position, it returns all keys in a last page. Starting again would never end for a caller that takes turns with plain calls.
/// Returns the number of keys that it has looked at, and whether the value of one was a placeholder.
pub fn scan_in_order(
    keyspace: &Keyspace,
    (cursor, end): (Option<u64>, u64),
    shown: impl FnOnce(u64) -> u64,
    call: &Call,
    reply: &mut Reply,
) -> Result<(usize, bool), CommandError> {
    let (mut seen, mut has_placeholders) = (0, false);
    answer_scan(keyspace, call, reply, |count, matches, visit| {
        let step = match cursor {
            Some(cursor) => (cursor, end, count.max(STEP_KEYS_MIN)),
            None => (0, end, usize::MAX),
        };
        shown(step_in_order(keyspace, step, call.now, |key, value| {
            seen += 1;
            has_placeholders |= value.is_placeholder();
            if matches(key, value) {
                visit(key);
            }
        }))
    })?;
    Ok((seen, has_placeholders))
}

/// RANDOMKEY with the same reply on every replica.
pub fn randomkey_in_order(keyspace: &Keyspace, call: &Call, reply: &mut Reply) {
    let mut rng = call.rng();
    // A choice among several keeps the gaps between hashes from favoring any key much.
    let keys = names_from(keyspace, rng.next_u64(), STEP_KEYS_MIN, call.now);
    let chosen = rng.next_u64().checked_rem(keys.len() as u64);
    reply.bulk_or_null(chosen.map(|at| &*keys[at as usize]));
}

/// About `count` keys from a hash on, and after the last one from the start. If there are fewer, some are repeated.
pub fn names_from(keyspace: &Keyspace, hash: u64, count: usize, now: Timestamp) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for cursor in [hash >> (64 - CURSOR_BITS), 0] {
        if keys.len() < count {
            let step = (cursor, CURSOR_END, count - keys.len());
            step_in_order(keyspace, step, now, |key, _| keys.push(key.to_vec()));
        }
    }
    keys
}

/// Like KEYS, but sorted, because the storage order differs between replicas.
pub fn keys_in_order(keyspace: &Keyspace, call: &Call, reply: &mut Reply) {
    let mut keys = Vec::new();
    for_each_match(keyspace, call, |key| keys.push(key.to_vec()));
    keys.sort_unstable();
    write_names(&keys, reply);
}

fn for_each_match(keyspace: &Keyspace, call: &Call, mut visit: impl FnMut(&[u8])) {
    let pattern = call.arg(1);
    let mut visit = |key: &[u8]| {
        if pattern == b"*" || glob::matches(pattern, key) {
            visit(key);
        }
    };
    keyspace.for_each(call.now, |key, _, _| visit(key));
    keyspace.uncopied_names().iter().for_each(|it| visit(it));
}

pub fn randomkey(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut key = Vec::new();
    // Bypass the reply size limit, however long the name is: an offloaded read would have no key to work on.
    Reply::new(&mut key, call.proto).bulk_or_null(keyspace.random_key(&mut call.rng(), call.now));
    reply.raw(&key);
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringfort_store::{Deadline, Limits};

    use super::*;

    const NOW: Timestamp = Timestamp(1000);

    /// The keys and the next cursor of each step.
    fn steps(keyspace: &Keyspace, count: usize) -> Vec<(Vec<Vec<u8>>, u64)> {
        let mut steps: Vec<(_, u64)> = Vec::new();
        while steps.last().is_none_or(|it| it.1 != 0) {
            let (cursor, mut keys) = (steps.last().map_or(0, |it| it.1), Vec::new());
            let next = step_in_order(keyspace, (cursor, CURSOR_END, count), NOW, |key, _| {
                keys.push(key.to_vec())
            });
            steps.push((keys, next));
        }
        steps
    }

    #[test]
    fn ordered_steps_show_each_key_once_whatever_the_history_of_the_table() {
        let [small, shrunk] = [1000, 20_000].map(|most| {
            let mut keyspace = Keyspace::new((1, 2), Limits::default());
            for number in (0..most).rev() {
                keyspace.set_str(format!("k{number}").as_bytes(), b"v", Deadline::None, NOW);
            }
            (1000..most)
                .for_each(|number| _ = keyspace.remove(format!("k{number}").as_bytes(), NOW));
            keyspace
        });
        for count in [1, 7, 333, 1000, 5000] {
            let found = steps(&small, count);
            assert_eq!(found, steps(&shrunk, count));
            assert_eq!(found.len(), 1000_usize.div_ceil(count));
            let mut keys: Vec<_> = found.into_iter().flat_map(|it| it.0).collect();
            keys.sort_unstable();
            assert!(keys.len() == 1000 && keys.windows(2).all(|pair| pair[0] != pair[1]));
        }
    }
}
