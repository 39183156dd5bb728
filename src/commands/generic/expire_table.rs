//! Declarations of the expiry commands.

use crate::events::{if_any, GENERIC};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::propagation::DEADLINE;

use super::expire;

/// The condition on the existing expiry in EXPIRE, HEXPIRE and their variants.
pub const CONDITION: Arg = Arg::one_of(
    "condition",
    &[
        Arg::word("nx", "NX"),
        Arg::word("xx", "XX"),
        Arg::word("gt", "GT"),
        Arg::word("lt", "LT"),
    ],
)
.optional();

const CONDITION_SINCE_7: Arg = CONDITION.since("7.0.0");

const SECONDS: Arg = Arg::int("seconds").after("EX");
const MILLISECONDS: Arg = Arg::int("milliseconds").after("PX");
const AT_SECONDS: Arg = Arg::unix_time("unix-time-seconds").after("EXAT");
const AT_MILLISECONDS: Arg = Arg::unix_time("unix-time-milliseconds").after("PXAT");

/// The expiry option of GETEX and HGETEX: a new expiry, or PERSIST.
pub const EXPIRY_OR_PERSIST: Arg = Arg::one_of(
    "expiration",
    &[
        SECONDS,
        MILLISECONDS,
        AT_SECONDS,
        AT_MILLISECONDS,
        Arg::word("persist", "PERSIST"),
    ],
)
.optional();

/// The expiry option of MSETEX and HSETEX: a new expiry, or KEEPTTL.
pub const EXPIRY_OR_KEEPTTL: Arg = Arg::one_of(
    "expiration",
    &[
        SECONDS,
        MILLISECONDS,
        AT_SECONDS,
        AT_MILLISECONDS,
        Arg::word("keepttl", "KEEPTTL"),
    ],
)
.optional();

const EXPIRE_HISTORY: &[(&str, &str)] = &[("7.0.0", "Accepts `NX`, `XX`, `GT`, `LT`.")];

const BASE: Command = Command {
    family: CommandFamily::Generic,
    acl: Acl::KEYSPACE,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "EXPIRE",
        summary: "Sets the TTL of a key in seconds.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), Arg::int("seconds"), CONDITION_SINCE_7],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(expire::expire),
        propagation: DEADLINE,
        history: EXPIRE_HISTORY,
        ..BASE
    },
    Command {
        name: "EXPIREAT",
        since: "1.2.0",
        summary: "Sets the expiration of a key to a Unix time in seconds.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::unix_time("unix-time-seconds"),
            CONDITION_SINCE_7,
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(expire::expireat),
        propagation: DEADLINE,
        history: EXPIRE_HISTORY,
        ..BASE
    },
    Command {
        name: "EXPIRETIME",
        since: "7.0.0",
        summary: "Returns the Unix time in seconds at which a key expires.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(expire::expiretime),
        ..BASE
    },
    Command {
        name: "PERSIST",
        since: "2.2.0",
        summary: "Removes the TTL of a key.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key")],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(expire::persist),
        propagation: DEADLINE,
        event: if_any(GENERIC, "persist"),
        ..BASE
    },
    Command {
        name: "PEXPIRE",
        since: "2.6.0",
        summary: "Sets the TTL of a key in milliseconds.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), Arg::int("milliseconds"), CONDITION_SINCE_7],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(expire::pexpire),
        propagation: DEADLINE,
        history: EXPIRE_HISTORY,
        ..BASE
    },
    Command {
        name: "PEXPIREAT",
        since: "2.6.0",
        summary: "Sets the expiration of a key to a Unix time in milliseconds.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::unix_time("unix-time-milliseconds"),
            CONDITION_SINCE_7,
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(expire::pexpireat),
        propagation: DEADLINE,
        history: EXPIRE_HISTORY,
        ..BASE
    },
    Command {
        name: "PEXPIRETIME",
        since: "7.0.0",
        summary: "Returns the Unix time in milliseconds at which a key expires.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(expire::pexpiretime),
        ..BASE
    },
    Command {
        name: "RF.PEXPIRETIME",
        summary: "Returns the expiry time of a key as a live import has deferred it.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        flags: Flags::READONLY.and(Flags::INTERNAL).and(Flags::RESTORES),
        semantics: 12,
        stands_for: Some("PEXPIRETIME"),
        run: Run::Read(expire::stored_pexpiretime),
        ..BASE
    },
    Command {
        name: "PTTL",
        since: "2.6.0",
        summary: "Returns the TTL of a key in milliseconds.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(expire::pttl),
        history: &[("2.8.0", "Returns -2 for a missing key.")],
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "TTL",
        summary: "Returns the TTL of a key in seconds.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(expire::ttl),
        history: &[("2.8.0", "Returns -2 for a missing key.")],
        tips: &["nondeterministic_output"],
        ..BASE
    },
];
