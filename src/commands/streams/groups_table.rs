//! The commands of consumer groups.

use super::entries_table::{streams, IDS, STREAMS};
use super::propagation::{CLAIMED, CLAIMED_BY_ITSELF, DELETED, READ_FOR_GROUP, RELEASED};
use super::waiting::WAITS;
use super::{fetch, groups, info, pending, release, remove, BASE};
use crate::framework::spec::{Arg, Arity, Command, Flags, KeyFlags, KeySpec, Run, Spread};
use crate::help::HELP;
use crate::propagation::SAME;

const GROUP: Arg = Arg::string("group");
const CONSUMER: Arg = Arg::string("consumer");
const ENTRIES_READ: Arg = Arg::int("entries-read")
    .after("ENTRIESREAD")
    .optional()
    .since("7.0.0");

const HELP_HERE: Command = Command {
    since: BASE.since,
    family: BASE.family,
    acl: BASE.acl,
    ..HELP
};

/// Defaults for a subcommand whose first argument is the key.
const SUBCOMMAND: Command = Command {
    keys: &[KeySpec::one(2, KeyFlags::RO_ACCESS)],
    flags: Flags::READONLY,
    ..BASE
};

const FROM: Arg = Arg::one_of(
    "id-selector",
    &[Arg::string("id"), Arg::word("new-id", "$")],
);

static XGROUP: &[Command] = &[
    Command {
        name: "CREATE",
        summary: "Creates a consumer group that reads from an id on.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(2, KeyFlags::RW_INSERT)],
        args: &[
            Arg::key("key"),
            GROUP,
            FROM,
            Arg::word("mkstream", "MKSTREAM").optional(),
            ENTRIES_READ,
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(groups::create),
        propagation: SAME,
        history: &[("7.0.0", "ENTRIESREAD.")],
        ..SUBCOMMAND
    },
    Command {
        name: "CREATECONSUMER",
        since: "6.2.0",
        summary: "Adds a consumer to a group.",
        arity: Arity::Exact(5),
        keys: &[KeySpec::one(2, KeyFlags::RW_INSERT)],
        args: &[Arg::key("key"), GROUP, CONSUMER],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(groups::create_consumer),
        propagation: SAME,
        ..SUBCOMMAND
    },
    Command {
        name: "DELCONSUMER",
        complexity: "O(N), N: entries pending at the consumer",
        summary: "Removes a consumer from a group, with its pending entries.",
        arity: Arity::Exact(5),
        keys: &[KeySpec::one(2, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), GROUP, CONSUMER],
        flags: Flags::WRITE,
        run: Run::Write(groups::delete_consumer),
        propagation: SAME,
        ..SUBCOMMAND
    },
    Command {
        name: "DESTROY",
        complexity: "O(N), N: entries pending in the group",
        summary: "Removes a consumer group.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(2, KeyFlags::RW_DELETE)],
        args: &[Arg::key("key"), GROUP],
        flags: Flags::WRITE,
        run: Run::Write(groups::destroy),
        propagation: SAME,
        ..SUBCOMMAND
    },
    Command {
        name: "SETID",
        summary: "Sets the last delivered id of a group.",
        arity: Arity::AtLeast(5),
        keys: &[KeySpec::one(2, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), GROUP, FROM, ENTRIES_READ],
        flags: Flags::WRITE,
        run: Run::Write(groups::setid),
        propagation: SAME,
        history: &[("7.0.0", "ENTRIESREAD.")],
        ..SUBCOMMAND
    },
    HELP_HERE,
];

static XINFO: &[Command] = &[
    Command {
        name: "CONSUMERS",
        complexity: "O(N), N: consumers",
        summary: "Lists the consumers of a group.",
        arity: Arity::Exact(4),
        args: &[Arg::key("key"), GROUP],
        run: Run::Read(info::consumers),
        tips: &["nondeterministic_output"],
        history: &[(
            "7.2.0",
            "Reports the time since each consumer last received an entry.",
        )],
        ..SUBCOMMAND
    },
    Command {
        name: "GROUPS",
        complexity: "O(N), N: groups",
        summary: "Lists the consumer groups of a stream.",
        arity: Arity::Exact(3),
        args: &[Arg::key("key")],
        run: Run::Read(info::groups),
        history: &[("7.0.0", "Reports entries read and lag.")],
        ..SUBCOMMAND
    },
    Command {
        name: "STREAM",
        complexity: "O(N) with FULL, N: entries returned",
        summary: "Describes a stream.",
        arity: Arity::AtLeast(3),
        args: &[
            Arg::key("key"),
            Arg::block(
                "full-block",
                &[
                    Arg::word("full", "FULL"),
                    Arg::int("count").after("COUNT").optional(),
                ],
            )
            .optional(),
        ],
        run: Run::Read(info::stream),
        history: &[
            ("6.0.0", "FULL."),
            (
                "7.0.0",
                "Reports the highest deleted id and the number of entries added.",
            ),
            ("7.2.0", "Reports when consumers were last active."),
            ("8.6.0", "Reports idempotent ids."),
            ("8.8.0", "Reports released entries."),
        ],
        ..SUBCOMMAND
    },
    HELP_HERE,
];

pub static COMMANDS: &[Command] = &[
    Command {
        name: "XACK",
        complexity: "O(N), N: ids",
        summary: "Acknowledges entries, removing them from the pending list.",
        arity: Arity::AtLeast(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[Arg::key("key"), GROUP, Arg::string("id").multiple()],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(remove::xack),
        propagation: SAME,
        ..BASE
    },
    Command {
        name: "XACKDEL",
        since: "8.2.0",
        complexity: "O(N), N: ids",
        summary: "Acknowledges entries and deletes them.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE.and(KeyFlags::DELETE))],
        args: &[
            Arg::key("key"),
            GROUP,
            Arg::one_of(
                "condition",
                &[
                    Arg::word("keepref", "KEEPREF"),
                    Arg::word("delref", "DELREF"),
                    Arg::word("acked", "ACKED"),
                ],
            )
            .optional(),
            IDS,
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(remove::xackdel),
        propagation: DELETED,
        ..BASE
    },
    Command {
        name: "XAUTOCLAIM",
        since: "6.2.0",
        complexity: "O(N), N: entries claimed",
        summary: "Claims pending entries that have been idle for a given time.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_DELETE)],
        args: &[
            Arg::key("key"),
            GROUP,
            CONSUMER,
            Arg::string("min-idle-time"),
            Arg::string("start"),
            Arg::int("count").after("COUNT").optional(),
            Arg::word("justid", "JUSTID").optional(),
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(pending::xautoclaim),
        propagation: CLAIMED_BY_ITSELF,
        tips: &["nondeterministic_output"],
        history: &[("7.0.0", "Reports deleted entries.")],
        ..BASE
    },
    Command {
        name: "XCLAIM",
        complexity: "O(N), N: ids",
        summary: "Claims pending entries for a consumer.",
        arity: Arity::AtLeast(6),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            GROUP,
            CONSUMER,
            Arg::string("min-idle-time"),
            Arg::string("id").multiple(),
            Arg::int("ms").after("IDLE").optional(),
            Arg::unix_time("unix-time-milliseconds")
                .after("TIME")
                .optional(),
            Arg::int("count").after("RETRYCOUNT").optional(),
            Arg::word("force", "FORCE").optional(),
            Arg::word("justid", "JUSTID").optional(),
            Arg::string("lastid").after("LASTID").optional(),
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        run: Run::Write(pending::xclaim),
        propagation: CLAIMED,
        tips: &["nondeterministic_output"],
        ..BASE
    },
    Command {
        name: "XGROUP",
        family: BASE.family,
        since: BASE.since,
        summary: "Groups the commands that manage consumer groups.",
        subcommands: XGROUP,
        ..Command::CONTAINER
    },
    Command {
        name: "XINFO",
        family: BASE.family,
        since: BASE.since,
        summary: "Groups the commands that describe streams.",
        subcommands: XINFO,
        ..Command::CONTAINER
    },
    Command {
        name: "XNACK",
        since: "8.8.0",
        complexity: "O(N), N: ids",
        summary: "Releases pending entries, so that any consumer can claim them at once.",
        arity: Arity::AtLeast(7),
        keys: &[KeySpec::one(1, KeyFlags::RW_UPDATE)],
        args: &[
            Arg::key("key"),
            GROUP,
            Arg::one_of(
                "mode",
                &[
                    Arg::word("silent", "SILENT"),
                    Arg::word("fail", "FAIL"),
                    Arg::word("fatal", "FATAL"),
                ],
            ),
            IDS,
            Arg::int("count").after("RETRYCOUNT").optional(),
            Arg::word("force", "FORCE").optional(),
        ],
        flags: Flags::WRITE.and(Flags::FAST),
        semantics: 8,
        run: Run::Write(release::xnack),
        propagation: RELEASED,
        ..BASE
    },
    Command {
        name: "XPENDING",
        complexity: "O(N), N: entries returned",
        summary: "Returns the pending entries of a group.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            Arg::key("key"),
            GROUP,
            Arg::block(
                "filters",
                &[
                    Arg::int("min-idle-time")
                        .after("IDLE")
                        .optional()
                        .since("6.2.0"),
                    Arg::string("start"),
                    Arg::string("end"),
                    Arg::int("count"),
                    CONSUMER.optional(),
                ],
            )
            .optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(pending::xpending),
        tips: &["nondeterministic_output"],
        history: &[("6.2.0", "IDLE, and ranges with exclusive bounds.")],
        ..BASE
    },
    Command {
        name: "XREADGROUP",
        complexity: "O(N), N: entries returned",
        summary: "Delivers new entries of streams to a consumer of a group, optionally blocking.",
        arity: Arity::AtLeast(7),
        keys: &[streams(4, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[
            Arg::block("group-block", &[GROUP, CONSUMER]).after("GROUP"),
            Arg::int("count").after("COUNT").optional(),
            Arg::int("milliseconds").after("BLOCK").optional(),
            Arg::int("min-idle-time").after("CLAIM").optional(),
            Arg::word("noack", "NOACK").optional(),
            STREAMS,
        ],
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
        run: Run::Write(fetch::xreadgroup),
        propagation: READ_FOR_GROUP,
        spread: Spread::EachStream,
        waits: Some(WAITS),
        ..BASE
    },
];
