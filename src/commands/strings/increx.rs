//! INCREX: an increment with bounds and an expiry time.

use ringfort_protocol::{LongDouble, Reply};
use ringfort_store::{canonical_int, Deadline, Keyspace, Timestamp};

use super::options::parse_expiry;
use crate::events::{GENERIC, STRING};
use crate::framework::spec::{Acl, Arg, Arity, Command, CommandFamily, Flags};
use crate::framework::spec::{KeyFlags, KeySpec, Run};
use crate::generic::expire::DeadlineUnit;
use crate::generic::expire_table::EXPIRY_OR_PERSIST;
use crate::{Call, CommandError, CommandResult};

pub static COMMANDS: &[Command] = &[Command {
    name: "INCREX",
    since: "8.8.0",
    family: CommandFamily::String,
    summary: "Increments a number within bounds, and sets its TTL.",
    arity: Arity::AtLeast(2),
    keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
    args: &[
        Arg::key("key"),
        Arg::one_of(
            "increment",
            &[
                Arg::double("float").after("BYFLOAT"),
                Arg::int("integer").after("BYINT"),
            ],
        )
        .optional(),
        Arg::word("saturate", "SATURATE").optional(),
        Arg::string("lowerbound").after("LBOUND").optional(),
        Arg::string("upperbound").after("UBOUND").optional(),
        EXPIRY_OR_PERSIST,
        Arg::word("enx", "ENX").optional(),
    ],
    acl: Acl::STRING,
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
    semantics: 8,
    run: Run::Write(increx),
    ..Command::BASE
}];

fn increx(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = Options::parse(call)?;
    match options.increment.unwrap_or(Increment::Int(1)) {
        Increment::Int(by) => increment(keyspace, call, reply, &options, by),
        Increment::Float(by) => increment(keyspace, call, reply, &options, by),
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Int(i64),
    Float(LongDouble),
}

#[derive(Default)]
struct Options {
    increment: Option<Increment>,
    /// The positions of the bounds, whose type depends on the increment.
    lower_at: Option<usize>,
    upper_at: Option<usize>,
    saturate: bool,
    expiry: Option<(DeadlineUnit, usize)>,
    persist: bool,
    /// ENX: keep an existing TTL.
    keeps_ttl: bool,
}

impl Options {
    /// No option may be repeated.
    fn parse(call: &Call) -> Result<Self, CommandError> {
        let (mut options, mut at) = (Self::default(), 2);
        while at < call.len() {
            at += options.take(call, at)?;
        }
        Ok(options)
    }

    /// Parses the option at `at`, and returns its number of arguments.
    fn take(&mut self, call: &Call, at: usize) -> Result<usize, CommandError> {
        let is = |word| call.is_word(at, word);
        let may_expire = self.expiry.is_none() && !self.persist;
        let flag = match () {
            () if is("SATURATE") && !self.saturate => &mut self.saturate,
            () if is("PERSIST") && may_expire && !self.keeps_ttl => &mut self.persist,
            () if is("ENX") && !self.keeps_ttl && !self.persist => &mut self.keeps_ttl,
            () if at + 1 == call.len() => return Err(CommandError::Syntax),
            () => return self.take_pair(call, at, may_expire).map(|()| 2),
        };
        *flag = true;
        Ok(1)
    }

    fn take_pair(&mut self, call: &Call, at: usize, may_expire: bool) -> CommandResult {
        let (is, value) = (|word| call.is_word(at, word), call.arg(at + 1));
        if is("BYINT") && self.increment.is_none() {
            self.increment = Some(Increment::Int(named("Increment", value)?));
        } else if is("BYFLOAT") && self.increment.is_none() {
            let by: LongDouble = named("Increment", value)?;
            if !by.is_finite() {
                return Err(CommandError::new(
                    "ERR BYFLOAT increment cannot be Infinity",
                ));
            }
            self.increment = Some(Increment::Float(by));
        } else if is("LBOUND") && self.lower_at.is_none() {
            self.lower_at = Some(at + 1);
        } else if is("UBOUND") && self.upper_at.is_none() {
            self.upper_at = Some(at + 1);
        } else {
            let unit = DeadlineUnit::at(call, at).filter(|_| may_expire);
            self.expiry = Some((unit.ok_or(CommandError::Syntax)?, at + 1));
        }
        Ok(())
    }

    fn bounds<N: Number>(&self, call: &Call) -> Result<(N, N), CommandError> {
        let bound = |name, at: Option<usize>| at.map(|at| named(name, call.arg(at))).transpose();
        let (least, greatest) = N::range();
        let lower = bound("LBOUND", self.lower_at)?.unwrap_or(least);
        let upper = bound("UBOUND", self.upper_at)?.unwrap_or(greatest);
        match lower > upper {
            true => Err(CommandError::new("ERR LBOUND can't be greater than UBOUND")),
            false => Ok((lower, upper)),
        }
    }

    fn deadline(
        &self,
        keyspace: &Keyspace,
        call: &Call,
    ) -> Result<Option<Timestamp>, CommandError> {
        match self.expiry {
            Some((unit, at)) => parse_expiry(keyspace, call, at, unit, "increx").map(Some),
            None if self.keeps_ttl => Err(CommandError::new("ERR ENX flag requires an expiration")),
            None => Ok(None),
        }
    }
}

fn increment<N: Number>(
    keyspace: &mut Keyspace,
    call: &Call,
    reply: &mut Reply,
    options: &Options,
    by: N,
) -> CommandResult {
    let key = call.arg(1);
    let (lower, upper) = options.bounds::<N>(call)?;
    let wanted_deadline = options.deadline(keyspace, call)?;
    let old = match keyspace.peek_str(key, call.now)? {
        Some(string) => string.with_bytes(N::stored)?,
        None => N::zero(),
    };
    let new = match old.plus(by) {
        Some(sum) if lower <= sum && sum <= upper => sum,
        _ if !options.saturate => {
            write_result(old, N::zero(), reply);
            return Ok(());
        }
        Some(sum) if sum < lower => lower,
        None if by < N::zero() => lower,
        _ => upper,
    };
    let applied = new.minus(old).ok_or(CommandError::new(N::TOO_FAR))?;
    write_result(new, applied, reply);

    let had_ttl = keyspace.deadline(key, call.now).flatten().is_some();
    let (deadline, event) = match wanted_deadline.filter(|_| !(options.keeps_ttl && had_ttl)) {
        Some(at) if at <= call.now => {
            if keyspace.remove(key, call.now) {
                keyspace.notify(GENERIC, "del", key);
            }
            return Ok(());
        }
        Some(at) => (Deadline::At(at), Some("expire")),
        None if options.persist => (Deadline::None, had_ttl.then_some("persist")),
        None => (Deadline::Keep, None),
    };
    new.store(keyspace, call, deadline);
    keyspace.notify(STRING, N::EVENT, key);
    if let Some(event) = event {
        keyspace.notify(GENERIC, event, key);
    }
    Ok(())
}

fn write_result<N: Number>(value: N, applied: N, reply: &mut Reply) {
    reply.array(2);
    value.write(reply);
    applied.write(reply);
}

/// Parses an argument, which the error calls `name`.
fn named<N: Number>(name: &str, text: &[u8]) -> Result<N, CommandError> {
    N::parse(text).ok_or_else(|| CommandError::new(format!("ERR {name} is not {}", N::KIND)))
}

/// The numeric type that a call operates on.
trait Number: Copy + PartialOrd {
    const KIND: &'static str;
    const EVENT: &'static str;
    /// The error if a bound is too far from the old value to report the difference.
    const TOO_FAR: &'static str;

    fn zero() -> Self;
    fn range() -> (Self, Self);
    fn parse(text: &[u8]) -> Option<Self>;
    /// `None` on overflow.
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn write(self, reply: &mut Reply);
    fn store(self, keyspace: &mut Keyspace, call: &Call, deadline: Deadline);

    /// Parses the value of the key.
    fn stored(text: &[u8]) -> Result<Self, CommandError> {
        named("value", text)
    }
}

impl Number for i64 {
    const KIND: &'static str = "an integer or out of range";
    const EVENT: &'static str = "incrby";
    const TOO_FAR: &'static str = "ERR applied increment would overflow";

    fn zero() -> Self {
        0
    }

    fn range() -> (Self, Self) {
        (i64::MIN, i64::MAX)
    }

    fn parse(text: &[u8]) -> Option<Self> {
        canonical_int(text)
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn write(self, reply: &mut Reply) {
        reply.int(self);
    }

    fn store(self, keyspace: &mut Keyspace, call: &Call, deadline: Deadline) {
        let mut digits = itoa::Buffer::new();
        let text = digits.format(self).as_bytes();
        keyspace.set_str(call.arg(1), text, deadline, call.now);
    }
}

impl Number for LongDouble {
    const KIND: &'static str = "a valid float";
    const EVENT: &'static str = "incrbyfloat";
    const TOO_FAR: &'static str = "ERR applied increment would be Infinity";

    fn zero() -> Self {
        LongDouble::ZERO
    }

    fn range() -> (Self, Self) {
        (-LongDouble::largest(), LongDouble::largest())
    }

    fn parse(text: &[u8]) -> Option<Self> {
        LongDouble::parse(text)
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_add(-other)
    }

    fn write(self, reply: &mut Reply) {
        reply.decimal(&self.to_text());
    }

    fn store(self, keyspace: &mut Keyspace, call: &Call, deadline: Deadline) {
        let text = self.to_text().into_bytes();
        keyspace.set_bytes(call.arg(1), text, false, deadline, call.now);
    }

    fn stored(text: &[u8]) -> Result<Self, CommandError> {
        let value: Self = named("value", text)?;
        let infinite = CommandError::new("ERR value cannot be Infinity");
        value.is_finite().then_some(value).ok_or(infinite)
    }
}
