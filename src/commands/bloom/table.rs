//! The commands of Bloom filters.

use ringfort_store::{Bloom, Container};

use super::{add, chunks, read};
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Leaves, Run,
};
use crate::propagation::{Propagation, SAME};

const KEY: Arg = Arg::key("key");
const ITEM: Arg = Arg::string("item");
const EXPANSION: Arg = Arg::int("expansion").after("EXPANSION").optional();
const NONSCALING: Arg = Arg::word("nonscaling", "NONSCALING").optional();

const READS: Command = Command {
    family: CommandFamily::Bloom,
    keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
    acl: Acl::BLOOM,
    flags: Flags::READONLY,
    semantics: Bloom::SEMANTICS,
    ..Command::BASE
};

const WRITES: Command = Command {
    keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
    flags: Flags::WRITE.and(Flags::DENYOOM),
    propagation: SAME,
    ..READS
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "BF.ADD",
        complexity: "O(k), k: hashes",
        summary: "Adds an item to a Bloom filter, creating the filter if needed.",
        arity: Arity::Exact(3),
        args: &[KEY, ITEM],
        run: Run::Write(add::add),
        leaves: Some(Leaves {
            args_min: 3,
            answer: add::leave_for_add,
        }),
        ..WRITES
    },
    Command {
        name: "BF.CARD",
        summary: "Counts the items that were added to a Bloom filter.",
        arity: Arity::Exact(2),
        args: &[KEY],
        run: Run::Read(read::card),
        since: "2.4.4",
        flags: Flags::READONLY.and(Flags::FAST),
        ..READS
    },
    Command {
        name: "BF.DEBUG",
        complexity: "O(N), N: sub-filters",
        summary: "Describes each sub-filter of a Bloom filter.",
        arity: Arity::Exact(2),
        args: &[KEY],
        run: Run::Read(read::debug),
        ..READS
    },
    Command {
        name: "BF.EXISTS",
        complexity: "O(k), k: hashes",
        summary: "Tells whether an item may have been added to a Bloom filter.",
        arity: Arity::Exact(3),
        args: &[KEY, ITEM],
        run: Run::Read(read::exists),
        flags: Flags::READONLY.and(Flags::FAST),
        ..READS
    },
    Command {
        name: "BF.INFO",
        summary: "Returns the capacity, size and item count of a Bloom filter.",
        arity: Arity::AtLeast(2),
        args: &[
            KEY,
            Arg::one_of(
                "single_value",
                &[
                    Arg::word("capacity", "CAPACITY"),
                    Arg::word("size", "SIZE"),
                    Arg::word("filters", "FILTERS"),
                    Arg::word("items", "ITEMS"),
                    Arg::word("expansion", "EXPANSION"),
                ],
            )
            .optional(),
        ],
        run: Run::Read(read::info),
        flags: Flags::READONLY.and(Flags::FAST),
        ..READS
    },
    Command {
        name: "BF.INSERT",
        complexity: "O(k*N), k: hashes, N: items",
        summary: "Adds items to a Bloom filter, creating it with the given parameters if needed.",
        arity: Arity::AtLeast(4),
        args: &[
            KEY,
            Arg::int("capacity").after("CAPACITY").optional(),
            Arg::double("error").after("ERROR").optional(),
            EXPANSION,
            Arg::word("nocreate", "NOCREATE").optional(),
            NONSCALING,
            Arg::word("items", "ITEMS"),
            ITEM.multiple(),
        ],
        run: Run::Write(add::insert),
        propagation: Propagation::Done(add::propagate_creation),
        ..WRITES
    },
    Command {
        name: "BF.LOADCHUNK",
        complexity: "O(N), N: bytes of the chunk",
        summary: "Restores a chunk that BF.SCANDUMP returned.",
        arity: Arity::Exact(4),
        args: &[KEY, Arg::int("iterator"), Arg::string("data")],
        run: Run::Write(chunks::loadchunk),
        ..WRITES
    },
    Command {
        name: "BF.MADD",
        complexity: "O(k*N), k: hashes, N: items",
        summary: "Adds items to a Bloom filter, creating the filter if needed.",
        arity: Arity::AtLeast(3),
        args: &[KEY, ITEM.multiple()],
        run: Run::Write(add::madd),
        ..WRITES
    },
    Command {
        name: "BF.MEXISTS",
        complexity: "O(k*N), k: hashes, N: items",
        summary: "Tells for each item whether it may have been added to a Bloom filter.",
        arity: Arity::AtLeast(3),
        args: &[KEY, ITEM.multiple()],
        run: Run::Read(read::mexists),
        ..READS
    },
    Command {
        name: "BF.RESERVE",
        summary: "Creates an empty Bloom filter with a given error rate and capacity.",
        arity: Arity::AtLeast(4),
        args: &[
            KEY,
            Arg::double("error_rate"),
            Arg::int("capacity"),
            EXPANSION,
            NONSCALING,
        ],
        run: Run::Write(add::reserve),
        propagation: Propagation::Done(add::propagate_creation),
        ..WRITES
    },
    Command {
        name: "BF.SCANDUMP",
        complexity: "O(N), N: bytes of the chunk",
        summary: "Returns the next chunk of a Bloom filter.",
        arity: Arity::Exact(3),
        args: &[KEY, Arg::int("iterator")],
        run: Run::Read(chunks::scandump),
        ..READS
    },
];
