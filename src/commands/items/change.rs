//! Commands that change items. An omitted optional argument is `-`.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{
    Databases, Deadline, Item, Keyspace, StrRef, Timestamp, ITEM_STALE, ITEM_WON,
};

use super::super::events::{GENERIC, STRING};
use super::super::large_work::expect_change;
use super::super::{Call, CommandError, CommandResult, Host, Pending, Session};
use super::read::{cas_of, write_metadata, write_whole};

/// Larger expiry values are Unix timestamps in seconds.
const SPAN_SECONDS_MAX: i64 = 30 * 86_400;

/// memcached's error for a non-numeric value.
const NOT_A_NUMBER: &str = "CLIENT_ERROR cannot increment or decrement non-numeric value";
const BAD_NUMBER: CommandError = CommandError::Fixed(&NOT_A_NUMBER);

/// When an item expires.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Never,
    At(Timestamp),
    Now,
}

impl Expiry {
    /// Converts a memcached `exptime`.
    fn of(keyspace: &Keyspace, call: &Call, seconds: i64) -> Self {
        let at = match seconds {
            0 => return Self::Never,
            ..0 => return Self::Now,
            1..=SPAN_SECONDS_MAX => call.now.0 as i64 + seconds * 1000,
            _ => keyspace.at_wall_ms(seconds.saturating_mul(1000)),
        };
        match at > call.now.0 as i64 {
            true => Self::At(Timestamp(at as u64)),
            false => Self::Now,
        }
    }

    fn read(keyspace: &Keyspace, call: &Call, at: usize) -> Result<Self, CommandError> {
        Ok(Self::of(keyspace, call, call.int(at)?))
    }

    fn read_if_any(
        keyspace: &Keyspace,
        call: &Call,
        at: usize,
    ) -> Result<Option<Self>, CommandError> {
        let is_there = call.arg(at) != b"-";
        is_there.then(|| Self::read(keyspace, call, at)).transpose()
    }
}

/// Parses an optional unsigned number.
fn number(call: &Call, at: usize) -> Result<Option<u64>, CommandError> {
    match call.arg(at) {
        b"-" => Ok(None),
        text => unsigned(text).map(Some).ok_or(CommandError::NotAnInteger),
    }
}

/// Parses a number as memcached does, allowing trailing spaces.
fn unsigned(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text.trim_ascii_end()).ok()?;
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok())?
}

fn set(keyspace: &mut Keyspace, call: &Call, (string, item_flags): (StrRef, u64), expiry: Expiry) {
    let key = call.arg(1);
    let deadline = match expiry {
        Expiry::Never => Deadline::None,
        Expiry::At(at) => Deadline::At(at),
        Expiry::Now => return remove(keyspace, call),
    };
    keyspace.store_item(key, string, item_flags, deadline, call.now);
    keyspace.notify(STRING, "set", key);
    if let Deadline::At(_) = deadline {
        keyspace.notify(GENERIC, "expire", key);
    }
}

fn remove(keyspace: &mut Keyspace, call: &Call) {
    if keyspace.remove(call.arg(1), call.now) {
        keyspace.notify(GENERIC, "del", call.arg(1));
    }
}

/// Writes the STORED reply, with the item's new CAS token if the client `wants` it.
fn say_stored(keyspace: &Keyspace, call: &Call, wants: bool, reply: &mut Reply) -> CommandResult {
    let item = match wants {
        true => keyspace.peek_item(call.arg(1), call.now)?,
        false => None,
    };
    let version = item.map_or(0, |item| cas_of(&item, call));
    reply.simple_of(["STORED ", itoa::Buffer::new().format(version)]);
    Ok(())
}

/// RF.KEEP key value flags deadline replaces. The deadline is a Unix time in milliseconds, or 0. The replies are those
/// of SET.
pub fn keep(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let known = u64::from(u32::MAX) | ITEM_STALE | ITEM_WON;
    let item_flags = number(call, 3)?.unwrap_or(0) & known;
    let expiry = match call.int(4)? {
        0 => Expiry::Never,
        ms => match keyspace.at_wall_ms(ms) {
            at if at > call.now.0 as i64 => Expiry::At(Timestamp(at as u64)),
            _ => Expiry::Now,
        },
    };
    if call.arg(5) != b"1" && keyspace.contains(call.arg(1), call.now) {
        reply.null();
        return Ok(());
    }
    set(keyspace, call, (call.value(2)?, item_flags), expiry);
    reply.ok();
    Ok(())
}

/// RF.STORE key value mode flags exptime version wants. The mode is `set`, `add`, `replace`, or `stale`: a set that
/// also stores a value with an outdated CAS token, marked as stale.
pub fn store(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, mode) = (call.arg(1), call.arg(3));
    let mut item_flags = number(call, 4)?.unwrap_or(0) & u64::from(u32::MAX);
    let mut expiry = Expiry::read(keyspace, call, 5)?;
    if let Some(version) = number(call, 6)? {
        match keyspace.peek_item(key, call.now)? {
            None => {
                reply.simple("NOT_FOUND");
                return Ok(());
            }
            Some(item) if cas_of(&item, call) == version => {}
            Some(item) if mode == b"stale" => {
                item_flags |= ITEM_STALE;
                // An outdated value must not live longer, or make a second client refresh it.
                if !call.has(Old::StaleItemsAreRenewed) {
                    item_flags |= item.marks.item_flags & ITEM_WON;
                    expiry = item.marks.deadline.map_or(Expiry::Never, Expiry::At);
                }
            }
            Some(_) => {
                reply.simple("EXISTS");
                return Ok(());
            }
        }
    }
    let is_refused = match mode {
        b"add" => keyspace.contains(key, call.now),
        b"replace" => !keyspace.contains(key, call.now),
        _ => false,
    };
    if is_refused {
        reply.simple("NOT_STORED");
        return Ok(());
    }
    set(keyspace, call, (call.value(2)?, item_flags), expiry);
    say_stored(keyspace, call, call.arg(7) == b"c", reply)
}

/// RF.EXTEND: the arguments of RF.JOIN, and the largest size of the result. That limit is a setting
/// of the client's node, so the replicas must get it from the log.
///
/// As in memcached, the result counts as a new item, which is neither stale nor leased.
pub fn extend(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, bytes_max) = (call.arg(1), number(call, 8)?.unwrap_or(u64::MAX));
    let version = number(call, 6)?;
    let Some(item) = keyspace.peek_item(key, call.now)? else {
        if version.is_none() {
            return join(keyspace, call, reply);
        }
        reply.simple("NOT_STORED");
        return Ok(());
    };
    if version.is_some_and(|version| version != cas_of(&item, call)) {
        reply.simple("EXISTS");
        return Ok(());
    }
    if (item.string.len() + call.arg(2).len()) as u64 > bytes_max {
        reply.simple("NOT_STORED");
        return Ok(());
    }
    let marks = item.marks.item_flags;
    concatenate(keyspace, call, item.string.len(), reply)?;
    if marks & (ITEM_STALE | ITEM_WON) != 0 {
        keyspace.mark_item(key, marks & !(ITEM_STALE | ITEM_WON), call.now);
    }
    say_stored(keyspace, call, call.arg(7) == b"c", reply)
}

/// RF.JOIN key value mode flags exptime version wants. The mode is `append` or `prepend`. Without `exptime`, the item
/// must exist.
pub fn join(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, value) = (call.arg(1), call.arg(2));
    let expiry = Expiry::read_if_any(keyspace, call, 5)?;
    let version = number(call, 6)?;
    let Some(item) = keyspace.peek_item(key, call.now)? else {
        let Some(expiry) = expiry.filter(|_| version.is_none()) else {
            reply.simple(if version.is_some() {
                "NOT_FOUND"
            } else {
                "NOT_STORED"
            });
            return Ok(());
        };
        let item_flags = number(call, 4)?.unwrap_or(0) & u64::from(u32::MAX);
        set(keyspace, call, (StrRef::Bytes(value), item_flags), expiry);
        return say_stored(keyspace, call, call.arg(7) == b"c", reply);
    };
    if version.is_some_and(|version| version != cas_of(&item, call)) {
        reply.simple("EXISTS");
        return Ok(());
    }
    concatenate(keyspace, call, item.string.len(), reply)?;
    say_stored(keyspace, call, call.arg(7) == b"c", reply)
}

/// Appends or prepends the call's value to an existing string of `old_bytes`.
fn concatenate(
    keyspace: &mut Keyspace,
    call: &Call,
    old_bytes: usize,
    reply: &Reply,
) -> CommandResult {
    let (key, value) = (call.arg(1), call.arg(2));
    if old_bytes + value.len() > keyspace.limits().bulk_len_max as usize {
        return Err(CommandError::new(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    expect_change(keyspace, call, reply)?;
    let is_behind = call.arg(3) == b"append";
    keyspace.edit_str(key, call.now, |bytes| match is_behind {
        true => bytes.extend_from_slice(value),
        false => drop(bytes.as_vec().splice(..0, value.iter().copied())),
    })?;
    keyspace.set_fetched(key, false, call.now);
    keyspace.notify(STRING, if is_behind { "append" } else { "setrange" }, key);
    Ok(())
}

/// RF.INCR key delta version initial exptime-of-new exptime
pub fn increase(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    count(keyspace, call, ("incrby", u64::wrapping_add), reply)
}

pub fn decrease(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    count(keyspace, call, ("decrby", u64::saturating_sub), reply)
}

fn count(
    keyspace: &mut Keyspace,
    call: &Call,
    (event, change): (&'static str, fn(u64, u64) -> u64),
    reply: &mut Reply,
) -> CommandResult {
    let key = call.arg(1);
    let delta = number(call, 2)?.unwrap_or(1);
    let version = number(call, 3)?;
    let for_new = Expiry::read_if_any(keyspace, call, 5)?;
    let expiry = Expiry::read_if_any(keyspace, call, 6)?;
    let Some(item) = keyspace.peek_item(key, call.now)? else {
        let Some(for_new) = for_new else {
            reply.null();
            return Ok(());
        };
        let initial = number(call, 4)?.unwrap_or(0);
        set(
            keyspace,
            call,
            (StrRef::Bytes(initial.to_string().as_bytes()), 0),
            for_new,
        );
        return say_whole(
            keyspace,
            call,
            !call.has(Old::NewCountersLookFetched),
            reply,
        );
    };
    if version.is_some_and(|version| version != cas_of(&item, call)) {
        reply.simple("EXISTS");
        return Ok(());
    }
    let old = match item.string {
        StrRef::Int(value) => u64::try_from(value).ok(),
        other => other.with_bytes(unsigned),
    };
    let new = change(old.ok_or(BAD_NUMBER)?, delta).to_string();
    let item_flags = item.marks.item_flags;
    keyspace.set_item(key, new.as_bytes(), item_flags, Deadline::Keep, call.now);
    keyspace.notify(STRING, event, key);
    let gone = expiry.map(|expiry| change_expiry(keyspace, call, expiry));
    match gone {
        Some(true) => {
            // The new expiry has removed the item, but the client still gets its final value.
            let string = StrRef::Bytes(new.as_bytes());
            let item = Item {
                string,
                marks: None.into(),
                access: keyspace.access.fresh(call.now),
                was_fetched: false,
            };
            write_whole(call, &item, (true, false), reply)
        }
        _ => say_whole(keyspace, call, false, reply),
    }
}

/// `is_new` means that the call has created the counter. The reply signals that in the bit for a won lease.
fn say_whole(keyspace: &Keyspace, call: &Call, is_new: bool, reply: &mut Reply) -> CommandResult {
    match keyspace.peek_item(call.arg(1), call.now)? {
        Some(item) => write_whole(call, &item, (true, is_new), reply)?,
        None => reply.null(),
    }
    Ok(())
}

/// Sets an item's expiry. Returns whether that removed the key.
fn change_expiry(keyspace: &mut Keyspace, call: &Call, expiry: Expiry) -> bool {
    let key = call.arg(1);
    let deadline = match expiry {
        Expiry::Never => None,
        Expiry::At(at) => Some(at),
        Expiry::Now => {
            remove(keyspace, call);
            return true;
        }
    };
    let event = if deadline.is_some() {
        "expire"
    } else {
        "persist"
    };
    if keyspace.deadline(key, call.now).flatten() != deadline {
        keyspace.set_deadline(key, deadline, call.now);
        keyspace.notify(GENERIC, event, key);
    }
    false
}

/// As in memcached, a new TTL or a recache lease does not change an item's CAS number.
fn keeping_cas<R>(keyspace: &mut Keyspace, call: &Call, change: impl FnOnce(&mut Keyspace) -> R) {
    let version = keyspace.marks(call.arg(1), call.now).version;
    change(keyspace);
    keyspace.set_version(call.arg(1), version);
}

/// RF.TOUCH key exptime
pub fn touch(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let expiry = Expiry::read(keyspace, call, 2)?;
    let is_there = keyspace.contains(call.arg(1), call.now);
    if is_there {
        apply_touch(keyspace, call, expiry);
    }
    reply.int(is_there.into());
    Ok(())
}

/// RF.TOUCHITEM key exptime. The reply is that of RF.WHOLE, with an empty string.
pub fn touch_item(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let expiry = Expiry::read(keyspace, call, 2)?;
    let Some(item) = keyspace.peek_item(call.arg(1), call.now)? else {
        reply.null();
        return Ok(());
    };
    write_metadata(call, &item, reply);
    apply_touch(keyspace, call, expiry);
    Ok(())
}

fn apply_touch(keyspace: &mut Keyspace, call: &Call, expiry: Expiry) {
    keeping_cas(keyspace, call, |keyspace| {
        change_expiry(keyspace, call, expiry)
    });
    keyspace.set_fetched(call.arg(1), true, call.now);
}

/// RF.PEEKEX, with the arguments of RF.GAT.
pub fn peek_and_touch(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let was_untouched = keyspace.access.is_untouched();
    keyspace.set_untouched(true);
    let result = get_and_touch(keyspace, call, reply);
    keyspace.set_untouched(was_untouched);
    result
}

/// RF.GAT key exptime exptime-of-new renew-below wants. With `renew-below`, the client asks for the recache lease if
/// fewer seconds than that remain.
pub fn get_and_touch(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let key = call.arg(1);
    let expiry = Expiry::read_if_any(keyspace, call, 2)?;
    let for_new = Expiry::read_if_any(keyspace, call, 3)?;
    let renew_below = number(call, 4)?;
    let wants_version = call.arg(5) == b"c";
    let Some(item) = keyspace.get_item(key, call.now)? else {
        let Some(for_new) = for_new else {
            reply.null();
            return Ok(());
        };
        set(keyspace, call, (StrRef::Bytes(b""), ITEM_WON), for_new);
        let marks = None.into();
        let item = Item {
            string: StrRef::Bytes(b""),
            marks,
            access: keyspace.access.fresh(call.now),
            was_fetched: false,
        };
        let item = keyspace.peek_item(key, call.now)?.unwrap_or(item);
        let item = Item {
            marks: item.marks.without(ITEM_WON),
            ..item
        };
        keyspace.set_fetched(key, true, call.now);
        return write_whole(call, &item, (wants_version, true), reply);
    };
    let left = item
        .marks
        .deadline
        .map(|at| at.0.saturating_sub(call.now.0) / 1000);
    let is_old = left
        .zip(renew_below)
        .is_some_and(|(left, below)| left < below);
    let marks = item.marks.item_flags;
    let wins = marks & ITEM_WON == 0 && (is_old || marks & ITEM_STALE != 0);
    // The CAS token does not depend on the recache lease, so report the one from before the change.
    let mut shown = item;
    if let Some(Expiry::At(at)) = expiry {
        shown.marks.deadline = Some(at);
    } else if expiry == Some(Expiry::Never) {
        shown.marks.deadline = None;
    }
    write_whole(call, &shown, (wants_version, wins), reply)?;
    keeping_cas(keyspace, call, |keyspace| {
        if wins {
            keyspace.mark_item(key, marks | ITEM_WON, call.now);
        }
        expiry.map(|expiry| change_expiry(keyspace, call, expiry))
    });
    Ok(())
}

/// RF.ERASE key version mode exptime. With the mode `stale`, the item is marked as stale and kept until a client
/// refreshes it.
pub fn erase(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let key = call.arg(1);
    let version = number(call, 2)?;
    let expiry = Expiry::read_if_any(keyspace, call, 4)?;
    let Some(marks) = keyspace
        .peek(key, call.now)
        .map(|_| keyspace.marks(key, call.now))
    else {
        reply.int(0);
        return Ok(());
    };
    if let Some(version) = version {
        let item = keyspace.peek_item(key, call.now)?;
        if item.is_some_and(|item| cas_of(&item, call) != version) {
            reply.simple("EXISTS");
            return Ok(());
        }
    }
    if call.arg(3) == b"stale" {
        keyspace.peek_item(key, call.now)?;
        keyspace.mark_item(key, marks.item_flags & !ITEM_WON | ITEM_STALE, call.now);
        if let Some(expiry) = expiry {
            change_expiry(keyspace, call, expiry);
        }
    } else {
        remove(keyspace, call);
    }
    reply.int(1);
    Ok(())
}

/// RF.FLUSHAT exptime: the time is given like an item's expiration. 0 cancels the order.
pub fn flush_at(session: &mut Session, _: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let at_ms = match call.int(1)? {
        ..=0 => 0,
        seconds @ ..=SPAN_SECONDS_MAX => call.now.0 + seconds as u64 * 1000,
        unix_seconds => (unix_seconds as u64).saturating_mul(1000).max(call.now.0),
    };
    session.pending = Some(Pending::FlushAt(at_ms));
    Ok(())
}

/// RF.FLUSHONCE number
pub fn flush_once(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    databases.flush_once(call.int(1)? as u64);
    reply.ok();
    Ok(())
}
