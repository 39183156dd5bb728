//! Declarations of SORT, SORT_RO and the internal read-only replacement for SORT.

use crate::framework::spec::{
    Acl, Arg, Arity, Begin, Command, Find, Flags, KeyFlags, KeySpec, Run,
};

use super::pattern::pattern_keys;
use super::stored_key_at;

const BY: Arg = Arg::pattern("by-pattern").after("BY").spec(1).optional();
const LIMIT: Arg = Arg::block("limit", &[Arg::int("offset"), Arg::int("count")])
    .after("LIMIT")
    .optional();
const GET: Arg = Arg::pattern("get-pattern")
    .after("GET")
    .spec(1)
    .optional()
    .multiple_token();
const ORDER: Arg = Arg::one_of(
    "order",
    &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")],
)
.optional();
const SORTING: Arg = Arg::word("sorting", "ALPHA").optional();
const STORE: Arg = Arg::key("destination").after("STORE").spec(2).optional();

const SORTED_KEY: KeySpec = KeySpec::one(1, KeyFlags::RO_ACCESS);
/// The keys of BY and GET follow from the elements; see [`pattern_keys`].
const PATTERN_KEYS: KeySpec = KeySpec {
    begin: Begin::Unknown,
    find: Find::Unknown,
    flags: KeyFlags::RO_ACCESS,
    notes: Some("BY and GET: the elements name these keys"),
};
const STORED_KEY: KeySpec = KeySpec {
    begin: Begin::Found(stored_key_at),
    find: Find::Range {
        last: 0,
        step: 1,
        limit: 0,
    },
    flags: KeyFlags::OW_UPDATE,
    notes: Some("STORE may stand anywhere"),
};

/// What all of them have in common.
const SORTS: Command = Command {
    complexity: "O(N log N), N: elements; O(N) where they keep their order",
    arity: Arity::AtLeast(2),
    keys: &[SORTED_KEY, PATTERN_KEYS],
    more_keys: Some(pattern_keys),
    ..Command::BASE
};

const CATEGORIES: Acl = Acl::SET
    .and(Acl::SORTEDSET)
    .and(Acl::LIST)
    .and(Acl::DANGEROUS);

pub static COMMANDS: &[Command] = &[
    Command {
        name: "SORT",
        summary: "Returns the elements of a key in order, or stores them.",
        keys: &[SORTED_KEY, PATTERN_KEYS, STORED_KEY],
        args: &[Arg::key("key"), BY, LIMIT, GET, ORDER, SORTING, STORE],
        acl: CATEGORIES,
        flags: Flags::WRITE
            .and(Flags::DENYOOM)
            .and(Flags::MOVABLE_KEYS)
            .and(Flags::CLUSTER_LIMITED),
        run: Run::Write(super::sort),
        ..SORTS
    },
    Command {
        name: "SORT_RO",
        since: "7.0.0",
        summary: "Returns the elements of a key in order.",
        args: &[Arg::key("key"), BY, LIMIT, GET, ORDER, SORTING],
        acl: CATEGORIES,
        flags: Flags::READONLY
            .and(Flags::MOVABLE_KEYS)
            .and(Flags::CLUSTER_LIMITED),
        run: Run::Read(super::sort_ro),
        ..SORTS
    },
    Command {
        name: "RF.SORT",
        since: "7.2.0",
        summary: "SORT without STORE, in its place: it changes nothing, so it needs no log.",
        flags: Flags::READONLY.and(Flags::DENYOOM).and(Flags::INTERNAL),
        stands_for: Some("SORT"),
        run: Run::Read(super::sort_ro),
        ..SORTS
    },
];
