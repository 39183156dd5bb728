//! What the node needs to know about an XREAD or XREADGROUP that blocks, or whose streams are on several groups.

use ringfort_protocol::{parse_i64, Args, OwnedArgs, Reply};
use ringfort_store::{Keyspace, Stream, StreamId, Timestamp};

use super::entries_table::streams;
use super::fetch::{claimable, has_behind, no_group, StreamsRequest};
use super::ids::{self, write_id};
use super::BASE;
use crate::blocking::{BlockingType, BlockingWait, TimeoutAt};
use crate::framework::spec::{Arity, Command, Flags, KeyFlags, KeySpec, Merge, Run, Spread};
use crate::{Call, CommandResult};

/// The first semantics version with [`HAS_GROUP`].
pub const CHECKED_READS_SINCE: u16 = 12;
/// `RF.HASGROUP key group`
const HAS_GROUP: &str = "RF.HASGROUP";

/// Blocks on its streams if BLOCK is given.
pub(super) const WAITS: BlockingWait = BlockingWait {
    kind: BlockingType::Stream,
    keys: KeyFlags::ACCESS,
    timeout: TimeoutAt::Block(block_at),
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "RF.STREAMS",
        complexity: "O(N), N: streams",
        summary: "Blocks until one of the streams has new entries.",
        arity: Arity::AtLeast(4),
        keys: &[streams(1, KeyFlags::RO_ACCESS)],
        flags: Flags::READONLY.and(Flags::INTERNAL),
        waits: Some(WAITS),
        run: Run::Read(has_any),
        ..BASE
    },
    Command {
        name: HAS_GROUP,
        complexity: "O(1)",
        summary: "Fails as XREADGROUP would if a stream lacks a consumer group.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        flags: Flags::READONLY.and(Flags::INTERNAL),
        semantics: CHECKED_READS_SINCE,
        run: Run::Read(has_group),
        ..BASE
    },
    Command {
        name: "RF.LASTIDS",
        complexity: "O(N), N: keys",
        summary: "Returns the last ids of streams.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO_ACCESS)],
        flags: Flags::READONLY.and(Flags::INTERNAL),
        spread: Spread::ByKey(Merge::InKeyOrder),
        run: Run::Read(last_ids),
        ..BASE
    },
];

/// The arguments of a call, grouped by purpose.
struct Words<'a> {
    /// The command name and its options, except BLOCK.
    head: Vec<&'a [u8]>,
    group: Option<&'a [u8]>,
    consumer: Option<&'a [u8]>,
    /// The argument index of BLOCK's timeout.
    block_at: Option<usize>,
    claim_idle_ms: Option<u64>,
    total_max: Option<usize>,
    keys: Vec<&'a [u8]>,
    ids: Vec<&'a [u8]>,
}

impl<'a> Words<'a> {
    fn of(args: &Args<'a>) -> Self {
        let mut words = Words {
            head: vec![args.at(0)],
            group: None,
            consumer: None,
            block_at: None,
            claim_idle_ms: None,
            total_max: None,
            keys: Vec::new(),
            ids: Vec::new(),
        };
        let mut at = 1;
        while let Some(word) = args.get(at) {
            let is = |wanted: &[u8]| word.eq_ignore_ascii_case(wanted);
            let len = match () {
                () if is(b"STREAMS") => {
                    let behind: Vec<_> = args.from(at + 1).collect();
                    let (keys, ids) = behind.split_at(behind.len() / 2);
                    (words.keys, words.ids) = (keys.to_vec(), ids.to_vec());
                    return words;
                }
                () if is(b"COUNT") || is(b"BLOCK") || is(b"CLAIM") || is(b"MAXCOUNT") => 2,
                () if is(b"GROUP") => 3,
                () => 1,
            };
            match is(b"BLOCK") {
                true => words.block_at = Some(at + 1),
                false => words.head.extend(args.from(at).take(len)),
            }
            if is(b"GROUP") {
                (words.group, words.consumer) = (args.get(at + 1), args.get(at + 2));
            } else if is(b"CLAIM") {
                words.claim_idle_ms = args.get(at + 1).and_then(parse_i64).map(|ms| ms as u64);
            } else if is(b"MAXCOUNT") {
                words.total_max = args.get(at + 1).and_then(parse_i64).map(|it| it as usize);
            }
            at += len;
        }
        words
    }

    fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + '_ {
        self.keys.iter().copied().zip(self.ids.iter().copied())
    }
}

/// The argument index of BLOCK's timeout, if the call may block.
fn block_at(args: &Args) -> Option<usize> {
    // Fast path: most calls do not contain the word at all.
    let mut words = args.from(1);
    let is_there = words.any(|word| word.eq_ignore_ascii_case(b"BLOCK"));
    is_there.then(|| Words::of(args).block_at).flatten()
}

/// The group and the consumer of an XREADGROUP that asks only for new entries.
pub(crate) fn consumer_of_new_entries<'a>(args: &Args<'a>) -> Option<(&'a [u8], &'a [u8])> {
    let words = Words::of(args);
    let is_new = words.ids.iter().all(|id| *id == b">");
    words.group.zip(words.consumer).filter(|_| is_new)
}

/// Splits a call into one non-blocking call per stream. Also returns MAXCOUNT, to which their joined replies must be cut.
pub fn split_by_stream(args: &Args) -> (Vec<OwnedArgs>, Option<usize>) {
    let words = Words::of(args);
    let parts = words.streams().map(|(key, id)| {
        let head = words.head.iter().copied();
        OwnedArgs::new(head.chain([&b"STREAMS"[..], key, id]))
    });
    (parts.collect(), words.total_max)
}

/// One call for each stream of an XREADGROUP, which fails if that stream would make it fail. Empty for XREAD.
pub fn group_checks(args: &Args) -> Vec<OwnedArgs> {
    let words = Words::of(args);
    let check = |key: &&[u8]| Some(OwnedArgs::new([HAS_GROUP.as_bytes(), key, words.group?]));
    words.keys.iter().filter_map(check).collect()
}

/// The internal command that blocks until one of these keys has new entries for the call.
pub fn announcement(args: &Args, keys: &[Box<[u8]>]) -> OwnedArgs {
    let words = Words::of(args);
    let wanted = || {
        words
            .streams()
            .filter(|(key, _)| keys.iter().any(|of| **of == **key))
    };
    let head = [&b"RF.STREAMS"[..], b"BLOCK", b"0"].into_iter();
    let head = head.chain(words.head.iter().copied().skip(1));
    let streams = wanted()
        .map(|(key, _)| key)
        .chain(wanted().map(|(_, id)| id));
    OwnedArgs::new(head.chain([&b"STREAMS"[..]]).chain(streams))
}

/// A query for the last ids of all streams, if the call uses `$`. Entries that arrive while the call is blocked must
/// count as new.
pub fn last_ids_query(args: &Args) -> Option<OwnedArgs> {
    let words = Words::of(args);
    let name = std::iter::once(&b"RF.LASTIDS"[..]);
    let query = || OwnedArgs::new(name.chain(words.keys.iter().copied()));
    // XREADGROUP refuses `$`.
    (words.group.is_none() && words.ids.contains(&&b"$"[..])).then(query)
}

/// The call with each `$` replaced by the corresponding id in `last`.
pub fn with_last_ids<'a>(args: &Args<'a>, last: &[&'a [u8]]) -> OwnedArgs {
    let first = args.len() - last.len();
    let words = args.from(0).enumerate().map(|(at, word)| match word {
        b"$" if at >= first => last[at - first],
        word => word,
    });
    OwnedArgs::new(words)
}

/// What a call waits for.
#[derive(Clone, Debug)]
pub struct AwaitedStreams {
    group: Option<Box<[u8]>>,
    /// Each key, and the id after which it is read. A group tracks that position itself.
    streams: Vec<(Box<[u8]>, StreamId)>,
    /// XREADGROUP with an id other than `>` reads pending entries, and is answered even if there are none.
    reads_history: bool,
    claim_idle_ms: Option<u64>,
}

impl AwaitedStreams {
    pub fn of(args: &Args) -> Self {
        let words = Words::of(args);
        let streams = words.streams().map(|(key, id)| {
            let behind = ids::id(id, 0).unwrap_or_default();
            (key.into(), behind)
        });
        Self {
            group: words.group.map(Into::into),
            streams: streams.collect(),
            reads_history: words.group.is_some() && words.ids.iter().any(|id| *id != b">"),
            claim_idle_ms: words.claim_idle_ms,
        }
    }

    /// The idle time of CLAIM. Such a call can get entries merely because time passes.
    pub fn claim_idle_ms(&self) -> Option<u64> {
        self.claim_idle_ms
    }

    /// The group that it reads for, if any. Each entry goes to only one of a group's consumers.
    pub fn group(&self) -> Option<&[u8]> {
        self.group.as_deref()
    }

    /// The lowest id after which an XREAD wants entries of `key`.
    pub fn after(&self, key: &[u8]) -> StreamId {
        let ids = self.streams.iter().filter(|(of, _)| **of == *key);
        ids.map(|(_, id)| *id).min().unwrap_or_default()
    }

    /// Whether the current value of one of its keys would produce a reply, even an error.
    pub fn is_ready(&self, keyspace: &Keyspace, key: &[u8], now: Timestamp) -> bool {
        if self.reads_history {
            return true;
        }
        let stream = keyspace.peek_as::<Stream>(key, now).ok().flatten();
        if let Some(group) = &self.group {
            let found = stream.and_then(|stream| Some((stream, stream.group(group)?)));
            return found.is_none_or(|(stream, group)| {
                // Without the index, only running the command can tell, and that builds the index.
                let can_claim = |idle_ms| {
                    let mut idle = claimable(stream, group, idle_ms, keyspace.wall_ms(now));
                    !group.is_indexed_by_time() || idle.next().is_some()
                };
                has_behind(stream, group.last_id) || self.claim_idle_ms.is_some_and(can_claim)
            });
        }
        let mut behind = self.streams.iter().filter(|(of, _)| **of == *key);
        stream.is_some_and(|stream| behind.any(|(_, id)| has_behind(stream, *id)))
    }

    /// Whether that is true for any of its keys in a keyspace.
    pub fn is_any_ready(&self, keyspace: &Keyspace, call: &Call) -> bool {
        let mut keys = self.streams.iter();
        keys.any(|(key, _)| self.is_ready(keyspace, key, call.now))
    }
}

/// Validates a call before it blocks or is split by group. With `is_split` the ids are checked too, so that one group
/// cannot deliver entries while another rejects its id.
///
/// # Errors
/// Any error that can be detected without the data.
pub fn check(call: &Call, is_split: bool) -> CommandResult {
    let for_group = call.arg(0).len() > "XREAD".len();
    let request = StreamsRequest::parse(call, for_group)?;
    match is_split {
        true => request.check_group_ids(),
        false => Ok(()),
    }
}

fn has_any(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    match AwaitedStreams::of(&call.args).is_any_ready(keyspace, call) {
        true => reply.int(1),
        false => reply.null_array(),
    }
    Ok(())
}

fn has_group(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, group) = (call.arg(1), call.arg(2));
    let stream = keyspace.peek_as::<Stream>(key, call.now)?;
    (stream.and_then(|it| it.group(group))).ok_or_else(|| no_group(key, group))?;
    reply.ok();
    Ok(())
}

fn last_ids(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.array(call.len() - 1);
    for key in call.args.from(1) {
        let stream = keyspace.peek_as::<Stream>(key, call.now).ok().flatten();
        write_id(reply, stream.map_or(StreamId::MIN, |stream| stream.last_id));
    }
    Ok(())
}
