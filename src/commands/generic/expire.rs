//! Key expiry: the EXPIRE and TTL command families, and PERSIST.

use crate::events::GENERIC;
use crate::{Call, CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, ReadScope, Timestamp};

/// The unit of an expiry time in a command's argument or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadlineUnit {
    pub ms_per_unit: i64,
    /// Counted from now, not from the epoch.
    pub relative: bool,
    /// With the time by which a live import has deferred it.
    pub is_stored: bool,
}

pub const SECONDS_FROM_NOW: DeadlineUnit = DeadlineUnit {
    ms_per_unit: 1000,
    relative: true,
    is_stored: false,
};
pub const MS_FROM_NOW: DeadlineUnit = DeadlineUnit {
    ms_per_unit: 1,
    relative: true,
    is_stored: false,
};
pub const UNIX_SECONDS: DeadlineUnit = DeadlineUnit {
    ms_per_unit: 1000,
    relative: false,
    is_stored: false,
};
pub const UNIX_MS: DeadlineUnit = DeadlineUnit {
    ms_per_unit: 1,
    relative: false,
    is_stored: false,
};
pub const STORED_UNIX_MS: DeadlineUnit = DeadlineUnit {
    is_stored: true,
    ..UNIX_MS
};

/// The expiry options of SET, GETEX and similar commands.
const WORDS: [(&str, DeadlineUnit); 4] = [
    ("EX", SECONDS_FROM_NOW),
    ("PX", MS_FROM_NOW),
    ("EXAT", UNIX_SECONDS),
    ("PXAT", UNIX_MS),
];

pub fn expire(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadline(keyspace, call, SECONDS_FROM_NOW, "expire", reply)
}

pub fn pexpire(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadline(keyspace, call, MS_FROM_NOW, "pexpire", reply)
}

pub fn expireat(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadline(keyspace, call, UNIX_SECONDS, "expireat", reply)
}

pub fn pexpireat(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    set_deadline(keyspace, call, UNIX_MS, "pexpireat", reply)
}

pub fn ttl(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadline(keyspace, call, SECONDS_FROM_NOW, reply)
}

pub fn pttl(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadline(keyspace, call, MS_FROM_NOW, reply)
}

pub fn expiretime(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadline(keyspace, call, UNIX_SECONDS, reply)
}

pub fn pexpiretime(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadline(keyspace, call, UNIX_MS, reply)
}

pub fn stored_pexpiretime(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    show_deadline(keyspace, call, STORED_UNIX_MS, reply)
}

pub fn persist(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let key = call.arg(1);
    let had_deadline = matches!(keyspace.deadline(key, call.now), Some(Some(_)));
    if had_deadline {
        keyspace.set_deadline(key, None, call.now);
    }
    reply.int(i64::from(had_deadline));
    Ok(())
}

fn set_deadline(
    keyspace: &mut Keyspace,
    call: &Call,
    clock: DeadlineUnit,
    name: &str,
    reply: &mut Reply,
) -> CommandResult {
    let condition = Condition::parse(call)?;
    let deadline = clock
        .deadline(call.int(2)?, keyspace, call.now)
        .ok_or_else(|| CommandError::new(format!("ERR invalid expire time in '{name}' command")))?;
    let key = call.arg(1);
    let allowed = match keyspace.deadline(key, call.now) {
        None => false,
        Some(current) => condition.allows(current.map(|at| at.0 as i64), deadline),
    };
    reply.int(i64::from(allowed));
    if !allowed {
        return Ok(());
    }
    match u64::try_from(deadline) {
        Ok(ms) if ms > call.now.0 => {
            keyspace.set_deadline(key, Some(Timestamp(ms)), call.now);
            keyspace.notify(GENERIC, "expire", key);
        }
        _ => {
            keyspace.remove(key, call.now);
            keyspace.notify(GENERIC, "del", key);
        }
    }
    Ok(())
}

fn show_deadline(
    keyspace: &Keyspace,
    call: &Call,
    clock: DeadlineUnit,
    reply: &mut Reply,
) -> CommandResult {
    let _scope = clock.scope(keyspace);
    let found = keyspace.deadline(call.arg(1), call.now);
    keyspace.count_key_lookup(call.arg(1), found.is_some());
    reply.int(match found {
        None => -2,
        Some(None) => -1,
        Some(Some(deadline)) => clock.shown(deadline, keyspace, call.now),
    });
    Ok(())
}

impl DeadlineUnit {
    /// The unit of argument `index`, if it is an expiry option.
    pub fn at(call: &Call, index: usize) -> Option<Self> {
        let mut words = WORDS.iter();
        let (_, unit) = words.find(|(word, _)| call.is_word(index, word))?;
        Some(*unit)
    }

    /// The expiry time in milliseconds of the group's clock, possibly in the past. `None` on overflow.
    fn deadline(self, given: i64, keyspace: &Keyspace, now: Timestamp) -> Option<i64> {
        let ms = given.checked_mul(self.ms_per_unit)?;
        match self.relative {
            true => ms.checked_add(now.0 as i64),
            false => Some(keyspace.at_wall_ms(ms)),
        }
    }

    /// Lets a read of stored times see the keys and fields that an import hides.
    pub fn scope(self, keyspace: &Keyspace) -> Option<ReadScope> {
        self.is_stored.then(|| keyspace.limits().read_as_source())?
    }

    /// The time that a reply in this unit is about.
    pub fn meant(self, stored: Timestamp, keyspace: &Keyspace) -> Timestamp {
        match self.is_stored {
            true => stored,
            false => keyspace.limits().shown_deadline(stored),
        }
    }

    fn shown(self, deadline: Timestamp, keyspace: &Keyspace, now: Timestamp) -> i64 {
        let deadline = self.meant(deadline, keyspace);
        let ms = match self.relative {
            true => deadline.0.saturating_sub(now.0),
            false => keyspace.wall_ms(deadline),
        };
        let unit = self.ms_per_unit as u64;
        // Round to the nearest unit. Use u64, because the maximum expiry time would overflow an i64 here.
        ((ms + unit / 2) / unit) as i64
    }
}

/// NX, XX, GT, LT.
#[derive(Default)]
pub struct Condition {
    only_without: bool,
    only_with: bool,
    only_later: bool,
    only_earlier: bool,
}

impl Condition {
    fn parse(call: &Call) -> Result<Self, CommandError> {
        let mut condition = Self::default();
        for index in 3..call.len() {
            if !condition.read_word(call, index) {
                // Redis prints it as a C string, so stop at the first NUL.
                let option = call
                    .arg(index)
                    .split(|&byte| byte == 0)
                    .next()
                    .unwrap_or_default();
                let option = String::from_utf8_lossy(option);
                return Err(CommandError::new(format!(
                    "ERR Unsupported option {option}"
                )));
            }
        }
        let others = condition.only_with || condition.only_later || condition.only_earlier;
        if condition.only_without && others {
            return Err(CommandError::new(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if condition.only_later && condition.only_earlier {
            return Err(CommandError::new(
                "ERR GT and LT options at the same time are not compatible",
            ));
        }
        Ok(condition)
    }

    /// Adds the condition in argument `index`; returns false if it is not a condition.
    pub fn read_word(&mut self, call: &Call, index: usize) -> bool {
        let flag = match () {
            _ if call.is_word(index, "NX") => &mut self.only_without,
            _ if call.is_word(index, "XX") => &mut self.only_with,
            _ if call.is_word(index, "GT") => &mut self.only_later,
            _ if call.is_word(index, "LT") => &mut self.only_earlier,
            _ => return false,
        };
        *flag = true;
        true
    }

    pub fn has_several(&self) -> bool {
        let all = [
            self.only_without,
            self.only_with,
            self.only_later,
            self.only_earlier,
        ];
        all.into_iter().filter(|is_there| *is_there).count() > 1
    }

    /// Whether the new expiry time may be set. No expiry counts as an infinite TTL.
    pub fn allows(&self, current: Option<i64>, wanted: i64) -> bool {
        match current {
            None => !self.only_with && !self.only_later,
            Some(current) => {
                !self.only_without
                    && (!self.only_later || wanted > current)
                    && (!self.only_earlier || wanted < current)
            }
        }
    }
}
