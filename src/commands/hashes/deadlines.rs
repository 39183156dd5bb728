//! Hash field expiry: the HEXPIRE and HTTL command families, HPERSIST, HGETEX and HSETEX.

use super::counted::{fields_at, AmongOptions};
use super::read::write_value;
use super::write::remove_due;
use crate::events::HASH;
use crate::generic::expire::{
    Condition, DeadlineUnit, MS_FROM_NOW, SECONDS_FROM_NOW, STORED_UNIX_MS, UNIX_MS, UNIX_SECONDS,
};
use crate::large_work::expect_elements;
use crate::{Call, CommandError, CommandResult};
use ringfort_cluster::Old;
use ringfort_protocol::{Args, Reply};
use ringfort_store::{Hash, Keyspace, Limits, Timestamp};

pub(super) fn hexpire(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadlines(keyspace, call, SECONDS_FROM_NOW, "hexpire", reply)
}

pub(super) fn hpexpire(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadlines(keyspace, call, MS_FROM_NOW, "hpexpire", reply)
}

pub(super) fn hexpireat(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadlines(keyspace, call, UNIX_SECONDS, "hexpireat", reply)
}

pub(super) fn hpexpireat(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadlines(keyspace, call, UNIX_MS, "hpexpireat", reply)
}

pub(super) fn httl(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadlines(keyspace, call, SECONDS_FROM_NOW, reply)
}

pub(super) fn hpttl(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadlines(keyspace, call, MS_FROM_NOW, reply)
}

pub(super) fn hexpiretime(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadlines(keyspace, call, UNIX_SECONDS, reply)
}

pub(super) fn hpexpiretime(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadlines(keyspace, call, UNIX_MS, reply)
}

pub(super) fn stored_hpexpiretime(
    keyspace: &Keyspace,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    show_deadlines(keyspace, call, STORED_UNIX_MS, reply)
}

/// The result for one field, with its reply code.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// There is no such field.
    Missing = -2,
    /// The field has no expiry.
    HasNone = -1,
    Refused = 0,
    Done = 1,
    /// The field was deleted, because its new expiry time had already passed.
    Removed = 2,
}

/// Calls `change` for each field, passing the hash if the field exists. Then emits one `done` event if any field was
/// changed, and one `hdel` if any was removed.
fn change_fields(
    keyspace: &mut Keyspace,
    call: &Call,
    fields: Args<'_>,
    done: &'static str,
    mut change: impl FnMut(Option<&mut Hash>, &[u8]) -> Outcome,
) -> CommandResult {
    let key = call.arg(1);
    remove_due(keyspace, call, fields.from(0))?;
    let mut hash = keyspace.edit::<Hash>(key, call.now)?;
    let (mut is_done, mut is_removed) = (false, false);
    for field in fields.from(0) {
        let live = hash.as_deref_mut();
        let outcome = change(live.filter(|hash| hash.contains(field)), field);
        is_done |= outcome == Outcome::Done;
        is_removed |= outcome == Outcome::Removed;
    }
    drop(hash);
    if is_done {
        keyspace.notify(HASH, done, key);
    }
    if is_removed {
        keyspace.notify(HASH, "hdel", key);
    }
    Ok(())
}

/// Sets the expiry of an existing field, or removes the field if that time has passed.
fn expire_field(
    hash: &mut Hash,
    field: &[u8],
    deadline: Timestamp,
    (limits, now): (&Limits, Timestamp),
) -> Outcome {
    if deadline <= now {
        hash.remove(field);
        return Outcome::Removed;
    }
    hash.set_deadline(field, Some(deadline), limits);
    Outcome::Done
}

/// The FIELDS clause of HEXPIRE and its variants.
const EXPIRED: AmongOptions = AmongOptions {
    from: 3,
    words: 1,
    not_positive: "ERR Parameter `numFields` should be greater than 0",
    shortest: (
        2,
        "ERR FIELDS requires at least numfields and one field argument",
    ),
};

fn set_deadlines(
    keyspace: &mut Keyspace,
    call: &Call,
    unit: DeadlineUnit,
    name: &str,
    reply: &mut Reply,
) -> CommandResult {
    // Redis checks the key's type before it parses the other arguments.
    keyspace.peek_as::<Hash>(call.arg(1), call.now)?;
    let (limits, now) = (*keyspace.limits(), keyspace.wall_now(call.now));
    let deadline = parse_expiry(call, 2, unit, name, now)?;
    let mut condition = Condition::default();
    let fields = EXPIRED.read(call, |at| {
        let is_condition = condition.read_word(call, at);
        Ok(is_condition.then_some(1))
    })?;
    if condition.has_several() {
        return Err(CommandError::new("ERR Multiple condition flags specified"));
    }
    expect_elements(keyspace, call, reply, fields.len())?;
    reply.array(fields.len());
    change_fields(keyspace, call, fields, "hexpire", |hash, field| {
        let outcome = hash.map_or(Outcome::Missing, |hash| {
            let current = hash.deadline(field).map(|at| at.0 as i64);
            match condition.allows(current, deadline.0 as i64) {
                true => expire_field(hash, field, deadline, (&limits, now)),
                false => Outcome::Refused,
            }
        });
        reply.int(outcome as i64);
        outcome
    })
}

/// Parses argument `index` as a wall-clock expiry time.
fn parse_expiry(
    call: &Call,
    index: usize,
    unit: DeadlineUnit,
    name: &str,
    now: Timestamp,
) -> Result<Timestamp, CommandError> {
    let number = call.int(index)?;
    let number = u64::try_from(number)
        .map_err(|_| CommandError::new("ERR invalid expire time, must be >= 0"))?;
    let from = if unit.relative { now.0 } else { 0 };
    let at = number.checked_mul(unit.ms_per_unit as u64);
    let at = at.and_then(|ms| ms.checked_add(from));
    match at {
        Some(at) if at <= Hash::DEADLINE_MAX_MS => Ok(Timestamp(at)),
        _ => Err(CommandError::new(format!(
            "ERR invalid expire time in '{name}' command"
        ))),
    }
}

fn show_deadlines(
    keyspace: &Keyspace,
    call: &Call,
    unit: DeadlineUnit,
    reply: &mut Reply,
) -> CommandResult {
    let _scope = unit.scope(keyspace);
    let hash = keyspace.get_as::<Hash>(call.arg(1), call.now)?;
    let fields = fields_at(call, 2)?;
    reply.expect_look_ups(fields.len())?;
    reply.array(fields.len());
    let now = keyspace.wall_now(call.now);
    for field in fields.from(0) {
        let live = hash.filter(|hash| hash.get_live(field, now).is_some());
        reply.int(match live.map(|hash| hash.deadline(field)) {
            None => Outcome::Missing as i64,
            Some(None) => Outcome::HasNone as i64,
            Some(Some(at)) => {
                let from = if unit.relative { now.0 } else { 0 };
                (unit.meant(at, keyspace).0.saturating_sub(from)).div_ceil(unit.ms_per_unit as u64)
                    as i64
            }
        });
    }
    Ok(())
}

pub(super) fn hpersist(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    keyspace.peek_as::<Hash>(call.arg(1), call.now)?;
    let fields = fields_at(call, 2)?;
    expect_elements(keyspace, call, reply, fields.len())?;
    reply.array(fields.len());
    change_fields(keyspace, call, fields, "hpersist", |hash, field| {
        let outcome = hash.map_or(Outcome::Missing, |hash| persist(hash, field));
        reply.int(outcome as i64);
        outcome
    })
}

fn persist(hash: &mut Hash, field: &[u8]) -> Outcome {
    if hash.deadline(field).is_none() {
        return Outcome::HasNone;
    }
    hash.forget_deadline(field);
    Outcome::Done
}

/// The expiry option of HGETEX and HSETEX: EX, PX, EXAT or PXAT with a time, or else the keyword `word`.
struct Expiry {
    command: &'static str,
    word: &'static str,
    now: Timestamp,
    deadline: Option<Timestamp>,
    /// Whether `word` was given.
    is_word: bool,
}

impl Expiry {
    fn new(command: &'static str, word: &'static str, now: Timestamp) -> Self {
        Self {
            command,
            word,
            now,
            deadline: None,
            is_word: false,
        }
    }

    /// Parses the option at `at`, and returns its number of arguments.
    fn read(&mut self, call: &Call, at: usize) -> Result<Option<usize>, CommandError> {
        let unit = DeadlineUnit::at(call, at);
        if unit.is_none() && !call.is_word(at, self.word) {
            return Ok(None);
        }
        if self.is_word || self.deadline.is_some() {
            return Err(CommandError::new(format!(
                "ERR Only one of EX, PX, EXAT, PXAT or {} arguments can be specified",
                self.word
            )));
        }
        let Some(unit) = unit else {
            self.is_word = true;
            return Ok(Some(1));
        };
        if at + 1 >= call.len() {
            return Err(CommandError::new("ERR missing expire time"));
        }
        self.deadline = Some(parse_expiry(call, at + 1, unit, self.command, self.now)?);
        Ok(Some(2))
    }
}

const READ: AmongOptions = AmongOptions {
    from: 2,
    words: 1,
    not_positive: "ERR invalid number of fields",
    shortest: (1, "ERR wrong number of arguments for 'hgetex' command"),
};

pub(super) fn hgetex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    keyspace.peek_as::<Hash>(call.arg(1), call.now)?;
    let (limits, now) = (*keyspace.limits(), keyspace.wall_now(call.now));
    let mut expiry = Expiry::new("hgetex", "PERSIST", now);
    let fields = READ.read(call, |at| expiry.read(call, at))?;
    expect_elements(keyspace, call, reply, fields.len())?;
    reply.array(fields.len());
    let is_persist = expiry.is_word;
    let event = if is_persist { "hpersist" } else { "hexpire" };
    change_fields(keyspace, call, fields, event, |hash, field| {
        write_value(reply, hash.as_ref().and_then(|hash| hash.get(field)));
        match (hash, expiry.deadline) {
            (None, _) => Outcome::Missing,
            (Some(hash), Some(at)) => expire_field(hash, field, at, (&limits, now)),
            (Some(hash), None) if is_persist => persist(hash, field),
            (Some(_), None) => Outcome::Refused,
        }
    })
}

const SET: AmongOptions = AmongOptions {
    words: 2,
    shortest: (1, "ERR wrong number of arguments for 'hsetex' command"),
    ..READ
};

pub(super) fn hsetex(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, limits) = (call.arg(1), *keyspace.limits());
    let now = keyspace.wall_now(call.now);
    let mut expiry = Expiry::new("hsetex", "KEEPTTL", now);
    // FXX: all fields must exist. FNX: none may exist.
    let mut wanted_there = None;
    // XX: the key must exist. NX: it must not.
    let mut wants_key = None;
    let pairs = SET.read(call, |at| {
        if (call.is_word(at, "NX") || call.is_word(at, "XX"))
            && !call.has(Old::HsetexHasNoKeyCondition)
        {
            let wanted = call.is_word(at, "XX");
            return match wants_key.replace(wanted) == Some(!wanted) {
                true => Err(CommandError::Syntax),
                false => Ok(Some(1)),
            };
        }
        if !call.is_word(at, "FNX") && !call.is_word(at, "FXX") {
            return expiry.read(call, at);
        }
        match wanted_there.replace(call.is_word(at, "FXX")) {
            None => Ok(Some(1)),
            Some(_) => Err(CommandError::new(
                "ERR Only one of FXX or FNX arguments can be specified",
            )),
        }
    })?;
    expect_elements(keyspace, call, reply, pairs.len() / 2)?;
    remove_due(keyspace, call, pairs.from(0).step_by(2))?;
    let there = keyspace.peek_as::<Hash>(key, call.now)?;
    let is_there = |field| there.is_some_and(|hash| hash.contains(field));
    let may_set = wants_key.is_none_or(|wanted| there.is_some() == wanted)
        && wanted_there
            .is_none_or(|wanted| pairs.from(0).step_by(2).all(|it| is_there(it) == wanted));
    reply.int(i64::from(may_set));
    if !may_set {
        return Ok(());
    }
    let mut is_removed = false;
    let mut hash = keyspace.edit_or_default::<Hash>(key, call.now)?;
    for at in (0..pairs.len()).step_by(2) {
        let (field, value) = (pairs.at(at), pairs.at(at + 1));
        // The old expiry need not be cleared if it is kept or about to be replaced.
        match expiry.is_word || expiry.deadline.is_some() {
            true => hash.change(field, value, &limits),
            false => hash.set(field, value, &limits),
        };
        if let Some(at) = expiry.deadline {
            is_removed = expire_field(&mut hash, field, at, (&limits, now)) == Outcome::Removed;
        }
    }
    drop(hash);
    keyspace.notify(HASH, "hset", key);
    if expiry.deadline.is_some() {
        let event = if is_removed { "hdel" } else { "hexpire" };
        keyspace.notify(HASH, event, key);
    }
    Ok(())
}
