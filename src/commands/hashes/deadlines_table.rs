//! Declarations of the hash field expiry commands.

use super::deadlines;
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::generic::expire_table::{CONDITION, EXPIRY_OR_KEEPTTL, EXPIRY_OR_PERSIST};
use crate::propagation::parts::{HASH_COUNTED, HASH_COUNTED_PAIRS};

/// The first semantics version with hash field expiry.
const SINCE_SEMANTICS: u16 = 3;

const DEADLINE: Command = Command {
    family: CommandFamily::Hash,
    acl: Acl::HASH,
    semantics: SINCE_SEMANTICS,
    ..Command::BASE
};

pub const FIELDS: Arg = Arg::block(
    "fields",
    &[Arg::int("numfields"), Arg::string("field").multiple()],
)
.after("FIELDS");

pub static COMMANDS: &[Command] = &[
    Command {
        name: "HEXPIRE",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Sets the TTL of hash fields in seconds.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), Arg::int("seconds"), CONDITION, FIELDS],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(deadlines::hexpire),
        propagation: HASH_COUNTED,
        ..DEADLINE
    },
    Command {
        name: "HEXPIREAT",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Sets the expiration of hash fields to a Unix time in seconds.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::unix_time("unix-time-seconds"),
            CONDITION,
            FIELDS,
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(deadlines::hexpireat),
        propagation: HASH_COUNTED,
        ..DEADLINE
    },
    Command {
        name: "HEXPIRETIME",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Returns the Unix times in seconds at which fields of a hash expire.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), FIELDS],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(deadlines::hexpiretime),
        ..DEADLINE
    },
    Command {
        name: "HGETEX",
        since: "8.0.0",
        complexity: "O(N), N: fields requested",
        summary: "Reads fields of a hash and sets or removes their TTLs.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[Arg::key("key"), EXPIRY_OR_PERSIST, FIELDS],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(deadlines::hgetex),
        propagation: HASH_COUNTED,
        ..DEADLINE
    },
    Command {
        name: "HPERSIST",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Removes the TTL of hash fields.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), FIELDS],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(deadlines::hpersist),
        propagation: HASH_COUNTED,
        ..DEADLINE
    },
    Command {
        name: "HPEXPIRE",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Sets the TTL of hash fields in milliseconds.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), Arg::int("milliseconds"), CONDITION, FIELDS],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(deadlines::hpexpire),
        propagation: HASH_COUNTED,
        ..DEADLINE
    },
    Command {
        name: "HPEXPIREAT",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Sets the expiration of hash fields to a Unix time in milliseconds.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::unix_time("unix-time-milliseconds"),
            CONDITION,
            FIELDS,
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(deadlines::hpexpireat),
        propagation: HASH_COUNTED,
        ..DEADLINE
    },
    Command {
        name: "HPEXPIRETIME",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Returns the Unix times in milliseconds at which fields of a hash expire.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), FIELDS],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(deadlines::hpexpiretime),
        ..DEADLINE
    },
    Command {
        name: "RF.HPEXPIRETIME",
        complexity: "O(N), N: fields requested",
        summary: "Returns the expiry times of fields as a live import has deferred them.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), FIELDS],
        flags: Flags::READONLY.and(Flags::INTERNAL).and(Flags::RESTORES),
        semantics: 12,
        stands_for: Some("HPEXPIRETIME"),
        run: Run::Read(deadlines::stored_hpexpiretime),
        ..DEADLINE
    },
    Command {
        name: "HPTTL",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Returns the TTL of hash fields in milliseconds.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), FIELDS],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(deadlines::hpttl),
        tips: &["nondeterministic_output"],
        ..DEADLINE
    },
    Command {
        name: "HSETEX",
        since: "8.0.0",
        complexity: "O(N), N: fields requested",
        summary:
            "Sets fields of a hash with a TTL, optionally only if they all exist or none does.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::one_of(
                "key-condition",
                &[Arg::word("nx", "NX"), Arg::word("xx", "XX")],
            )
            .optional(),
            Arg::one_of(
                "condition",
                &[Arg::word("fnx", "FNX"), Arg::word("fxx", "FXX")],
            )
            .optional(),
            EXPIRY_OR_KEEPTTL,
            Arg::block(
                "fields",
                &[
                    Arg::int("numfields"),
                    Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
                ],
            )
            .after("FIELDS"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(deadlines::hsetex),
        propagation: HASH_COUNTED_PAIRS,
        ..DEADLINE
    },
    Command {
        name: "HTTL",
        since: "7.4.0",
        complexity: "O(N), N: fields requested",
        summary: "Returns the TTL of hash fields in seconds.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[Arg::key("key"), FIELDS],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(deadlines::httl),
        tips: &["nondeterministic_output"],
        ..DEADLINE
    },
];
