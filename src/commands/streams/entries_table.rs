//! The commands that work on entries by their ids.

use super::propagation::{ADDED, CONFIGURED, DELETED, TRIMMED};
use super::waiting::WAITS;
use super::{add, fetch, idempotence, read, remove, BASE};
use crate::events::{always, if_any, STREAM};
use crate::framework::spec::{
    Arg, Arity, Begin, Command, Find, Flags, KeyFlags, KeySpec, Run, Spread,
};
use crate::propagation::SAME;

/// How to delete entries that consumer groups still reference.
const REFERENCES: Arg = Arg::one_of(
    "condition",
    &[
        Arg::word("keepref", "KEEPREF"),
        Arg::word("delref", "DELREF"),
        Arg::word("acked", "ACKED"),
    ],
)
.optional()
.since("8.2.0");

const IDEMPOTENCE: Arg = Arg::one_of(
    "idmp",
    &[
        Arg::string("pid").after("IDMPAUTO"),
        Arg::block("idmp", &[Arg::string("pid"), Arg::string("iid")]).after("IDMP"),
    ],
)
.optional()
.since("8.6.0");

const TRIM: Arg = Arg::block(
    "trim",
    &[
        Arg::one_of(
            "strategy",
            &[
                Arg::word("maxlen", "MAXLEN"),
                Arg::word("minid", "MINID").since("6.2.0"),
            ],
        ),
        Arg::one_of(
            "operator",
            &[Arg::word("equal", "="), Arg::word("approximately", "~")],
        )
        .optional(),
        Arg::string("threshold"),
        Arg::int("count").after("LIMIT").optional().since("6.2.0"),
    ],
);

pub(super) const IDS: Arg =
    Arg::block("ids", &[Arg::int("numids"), Arg::string("id").multiple()]).after("IDS");

/// After STREAMS, the first half of the arguments are keys and the second half are ids.
pub(super) const fn streams(from: i32, flags: KeyFlags) -> KeySpec {
    KeySpec {
        begin: Begin::Keyword {
            word: "STREAMS",
            from,
        },
        find: Find::Range {
            last: -1,
            step: 1,
            limit: 2,
        },
        flags,
        notes: None,
    }
}

pub(super) const STREAMS: Arg = Arg::block(
    "streams",
    &[Arg::key("key").multiple(), Arg::string("id").multiple()],
)
.after("STREAMS");

pub static COMMANDS: &[Command] = &[
    Command {
        name: "XADD",
        complexity: "O(1), O(N) when trimming, N: entries removed",
        summary: "Adds an entry at the end of a stream.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)
            .noted("UPDATE instead of INSERT because of the optional trimming feature")],
        args: &[
            Arg::key("key"),
            Arg::word("nomkstream", "NOMKSTREAM")
                .optional()
                .since("6.2.0"),
            REFERENCES,
            IDEMPOTENCE,
            TRIM.optional(),
            Arg::one_of(
                "id-selector",
                &[Arg::word("auto-id", "*"), Arg::string("id")],
            ),
            Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(add::xadd),
        propagation: ADDED,
        tips: &["nondeterministic_output"],
        history: &[
            ("6.2.0", "NOMKSTREAM, MINID and LIMIT."),
            ("7.0.0", "Ids of the form ms-*."),
            ("8.2.0", "KEEPREF, DELREF and ACKED."),
            ("8.6.0", "IDMP and IDMPAUTO."),
        ],
        ..BASE
    },
    Command {
        name: "XCFGSET",
        since: "8.6.0",
        summary: "Sets how long and how many idempotent ids a stream remembers.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::int("idmp-duration").after("IDMP-DURATION").optional(),
            Arg::int("idmp-maxsize").after("IDMP-MAXSIZE").optional(),
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        semantics: 8,
        run: Run::Write(idempotence::xcfgset),
        propagation: CONFIGURED,
        ..BASE
    },
    Command {
        name: "XDEL",
        complexity: "O(N), N: ids",
        summary: "Deletes entries of a stream.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), Arg::string("id").multiple()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(remove::xdel),
        propagation: SAME,
        event: if_any(STREAM, "xdel"),
        ..BASE
    },
    Command {
        name: "XDELEX",
        since: "8.2.0",
        complexity: "O(N), N: ids",
        summary: "Deletes entries of a stream, with a policy for references from consumer groups.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), REFERENCES, IDS],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(remove::xdelex),
        propagation: DELETED,
        ..BASE
    },
    Command {
        name: "XIDMPRECORD",
        since: "8.6.2",
        summary: "Records the idempotent id of an existing entry, for replication and AOF files.",
        arity: Arity::Exact(5),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::string("pid"),
            Arg::string("iid"),
            Arg::string("stream-id"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        semantics: 8,
        run: Run::Write(idempotence::xidmprecord),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "XLEN",
        summary: "Counts the entries of a stream.",
        arity: Arity::Exact(2),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        args: &[Arg::key("key")],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(read::xlen),
        ..BASE
    },
    Command {
        name: "XRANGE",
        complexity: "O(N), N: entries returned",
        summary: "Shows the entries of a stream between two ids.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("start"),
            Arg::string("end"),
            Arg::int("count").after("COUNT").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(read::xrange),
        history: &[("6.2.0", "Ranges with exclusive bounds.")],
        ..BASE
    },
    Command {
        name: "XREAD",
        complexity: "O(N), N: entries returned",
        summary: "Returns new entries of streams, optionally blocking.",
        arity: Arity::AtLeast(4),
        keys: &[streams(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::int("count").after("COUNT").optional(),
            Arg::int("maxcount").after("MAXCOUNT").optional(),
            Arg::int("milliseconds").after("BLOCK").optional(),
            STREAMS,
        ],
        flags: Flags::READONLY
            .and(Flags::BLOCKING)
            .and(Flags::MOVABLE_KEYS),
        run: Run::Read(fetch::xread),
        spread: Spread::EachStream,
        waits: Some(WAITS),
        ..BASE
    },
    Command {
        name: "XREVRANGE",
        complexity: "O(N), N: entries returned",
        summary: "Shows the entries of a stream between two ids, in reverse order.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            Arg::string("end"),
            Arg::string("start"),
            Arg::int("count").after("COUNT").optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(read::xrevrange),
        history: &[("6.2.0", "Ranges with exclusive bounds.")],
        ..BASE
    },
    Command {
        name: "XSETID",
        summary: "Sets the last id of a stream.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::string("last-id"),
            Arg::int("entries-added")
                .after("ENTRIESADDED")
                .optional()
                .since("7.0.0"),
            Arg::string("max-deleted-id")
                .after("MAXDELETEDID")
                .optional()
                .since("7.0.0"),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
        run: Run::Write(remove::xsetid),
        propagation: SAME,
        event: always(STREAM, "xsetid"),
        history: &[("7.0.0", "ENTRIESADDED and MAXDELETEDID.")],
        ..BASE
    },
    Command {
        name: "XTRIM",
        complexity: "O(N), N: entries removed",
        summary: "Removes entries at the beginning of a stream.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), TRIM, REFERENCES],
        flags: Flags::WRITE,
        run: Run::Write(add::xtrim),
        propagation: TRIMMED,
        event: if_any(STREAM, "xtrim"),
        tips: &["nondeterministic_output"],
        history: &[
            ("6.2.0", "MINID and LIMIT."),
            ("8.2.0", "KEEPREF, DELREF and ACKED."),
        ],
        ..BASE
    },
];
