//! The data of a group: keyspaces, value types, expiry and memory accounting. Knows nothing of RESP, and reads no clock
//! or random source (invariant 2): time and randomness are passed in as arguments.

mod access;
mod array;
mod bloom;
mod capture;
mod codes;
mod compressed;
mod zero_copy;
#[macro_use]
mod container;
mod databases;
mod deferral;
mod defrag;
mod digest;
mod edited_str;
mod entry;
mod freeing;
mod ghost;
pub mod group_ids;
pub mod hash;
mod intset;
pub mod json;
mod keyspace;
mod limits;
pub mod list;
pub mod listpack;
mod member_table;
pub mod memory;
mod murmur;
mod pieced_map;
mod prefetch;
pub mod rdb;
mod reach;
mod redo;
mod sessions;
mod set;
mod shared_deque;
mod shared_lookups;
mod sharing;
mod sip;
mod stream;
mod table;
mod transactions;
mod types;
mod uploads;
mod value;
mod vectors;
mod versions;
mod wall;
mod word;
mod zset;

pub use access::{
    AccessClock, AccessCounting, AccessHistory, AccessRules, ACCESS_TICK_MS, S3FIFO_COUNT_MAX,
};
pub use array::Array;
pub use bloom::{
    Bloom, BloomBits, BloomFull, BloomHashing, BloomLayer, BloomScaling, BLOOM_BYTES_MAX,
    BLOOM_LAYERS_MAX,
};
pub use capture::{CapturedLargeValue, Copied, Encode};
pub use compressed::{compress, is_worth_trying, Compressed, CompressedRef, CompressedTotals};
pub use container::Container;
pub use databases::{client_key, Databases, KeyScope, Observer, UndoLog};
pub use deferral::ReadScope;
pub use defrag::{DefragCursor, MoveCounts, Mover, SlabUsage};
pub use digest::Digest;
pub use edited_str::EditedStr;
pub use entry::split::SplitRef;
pub use entry::{KeyMarks, ITEM_STALE, ITEM_WON};
pub use freeing::{free_for_others, freed_elsewhere, FreedElsewhere};
pub use ghost::GhostCounts;
pub use hash::Hash;
pub use intset::{IntSet, IntSetError};
pub use keyspace::{
    AccessReport, BegunLookup, Deadline, DetachedValue, Edit, EventFilter, EvictionCandidate,
    HistoryPosition, Item, KeyEvents, KeyHistory, KeyState, Keyspace, KeyspaceEvent, NamesStep,
    PropagatedCommands, SharedDocument, StringForm, TouchedKeys,
};
pub use limits::{Limits, LIMITS_ALWAYS_HELD};
pub use list::List;
pub use murmur::murmur64a;
pub use prefetch::prefetch;
pub use reach::{reach_values, REACHED_TOGETHER};
pub use redo::RedoNumber;
pub use sessions::{
    Sessions, WriteId, WriteOutcome, WriteRun, REPLY_BYTES_MAX as SESSION_REPLY_BYTES_MAX,
    SESSIONS_KEY,
};
pub use set::{BadSetListpack, Set, SetMembers, SetView};
pub use shared_lookups::{
    with_counted_lookups, with_shared_lookups, with_uncounted_lookups, LookupCounts,
};
pub use sip::{hash_key, HashSeed};
pub use stream::{
    ConsumerGroup, IdempotencyWindow, PendingEntry, Producer, Producers, Stream, StreamBound,
    StreamConsumer, StreamEntry, StreamId, StreamLog, StreamPair,
};
pub use table::{DueScan, KeyCounts, SlotOf};
pub use transactions::{PreparedRecord, TransactionId, TxnRecord};
pub use types::{Rng, Timestamp, WrongType};
pub use value::{canonical_int, StrRef, Value, ValueRef};
pub use vectors::{
    dot, Component as VectorComponent, FoundVector, Quantisation, RawVector, Rows as VectorRows,
    VectorForm, VectorGraph, VectorSet, VECTOR_DIMENSION_MAX,
};
pub use word::word;
pub use zero_copy::{zero_copy_scope, ZeroCopyString};
pub use zset::{
    BadZSet, LexBound, LexRange, Pairs, ScoreBound, ScoreRange, Updated, ZSet, ZSetView,
};
