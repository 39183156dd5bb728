//! Collects the replies to the parts of a command that was split across groups, and merges them.

use std::borrow::Cow;
use std::ops::Range;

use ringfort_cluster::{GroupId, MapVersion};
use ringfort_commands::Merge;
use ringfort_protocol::replies::{elements, integer, is_null, Frame, ReplyReader};
use ringfort_protocol::{Proto, Reply};
use smallvec::SmallVec;

use super::io::{Forwarded, PartsTime};
use super::pieces::{ReplyPieces, SHARED_BYTES_MIN};
use crate::request::caller::Caller;
use crate::request::target::{ReplyTo, Waiter};

/// The reply to a client if another node's reply cannot be parsed.
pub const INVALID_PEER_REPLY: &[u8] =
    b"-ERR invalid reply from another node; check that all nodes run compatible versions\r\n";

/// How the parts are merged.
#[derive(PartialEq, Eq)]
pub enum Join {
    Merge(Merge),
    /// Arrays with one element per key. `places[part]` lists the positions of that part's keys.
    InOrder(Vec<Vec<u32>>),
    /// An array with the reply of each part as a bulk string.
    Each,
    /// The streams that have entries (XREAD). The number is MAXCOUNT, which limits the entries of all streams together.
    Streams(Option<usize>),
    /// The replies of a packed transaction that only reads.
    Exec(Box<ExecLayout>),
}

/// How the replies of a transaction's groups make up that of EXEC.
#[derive(PartialEq, Eq)]
pub struct ExecLayout {
    /// The group of each part, in ascending order.
    pub groups: SmallVec<[GroupId; 8]>,
    /// One for each command.
    pub sources: Vec<ReplySource>,
}

#[derive(PartialEq, Eq)]
pub enum ReplySource {
    Known(Vec<u8>),
    /// Likewise, for the next of the transaction's messages.
    Message(Vec<u8>),
    /// The next reply of this group.
    Group(GroupId),
    /// The next reply of each of these groups.
    Merged(Join, Vec<GroupId>),
}

impl ExecLayout {
    /// `None` if a part is not the expected array.
    pub fn join(&self, parts: &[&[u8]], proto: Proto) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        let parts = parts
            .iter()
            .map(|part| Some(ReplyReader::new(split_header(part)?.1)));
        let mut parts: SmallVec<[ReplyReader; 4]> = parts.collect::<Option<_>>()?;
        let mut next = |group: &GroupId| {
            parts
                .get_mut(self.groups.binary_search(group).ok()?)?
                .value()
        };
        let mut reply = Reply::new(&mut out, proto);
        reply.array(self.sources.len());
        for source in &self.sources {
            match source {
                ReplySource::Known(known) | ReplySource::Message(known) => reply.raw(known),
                ReplySource::Group(group) => reply.raw(next(group)?),
                ReplySource::Merged(how, groups) => {
                    let pieces: Vec<&[u8]> = groups.iter().map(&mut next).collect::<Option<_>>()?;
                    match error_of(&pieces, false) {
                        Some(error) => reply.raw(error),
                        None => reply.raw(&join(how, &pieces, proto)?),
                    }
                }
            }
        }
        Some(out)
    }
}

/// Begins a leader's refusal of an RF.AFTER. Its group and its applied index follow.
pub const NEWER: &str = "-RF.NEWER ";

/// A read that is repeated if a leader refuses a part (`multikey/snapshot_reads.rs`).
pub struct SnapshotRead {
    /// Its `group` is unused.
    pub request: Forwarded,
    pub tries: Tries,
    /// The groups that have refused, with their indexes.
    pub newer: Vec<(GroupId, u64)>,
}

/// What a [`SnapshotRead`] keeps from one try to the next.
#[derive(Clone, Default)]
pub struct Tries {
    pub count: u8,
    /// The groups that have refused all of them. The others have counted their hits and misses.
    pub unread: Vec<GroupId>,
    /// It covers only the slots of which this node is the master. This is the generation of the slot map at the first try.
    pub slot_map: Option<u64>,
}

impl Tries {
    pub fn is_unread(&self, group: GroupId) -> bool {
        self.count == 0 || self.unread.contains(&group)
    }
}

impl SnapshotRead {
    pub fn new(request: Forwarded, tries: Tries) -> Self {
        let newer = Vec::new();
        Self {
            request,
            tries,
            newer,
        }
    }

    fn note(&mut self, reply: &[u8]) -> Option<()> {
        let text = std::str::from_utf8(reply.strip_prefix(NEWER.as_bytes())?).ok()?;
        let mut words = text.split_ascii_whitespace();
        let (group, index) = (words.next()?, words.next()?);
        self.newer
            .push((GroupId(group.parse().ok()?), index.parse().ok()?));
        Some(())
    }
}

/// The reply addresses of a collector's parts.
#[derive(Clone, Copy)]
pub struct PartTargets {
    pub(super) worker: u16,
    pub(super) collector: u32,
    pub(super) map_version: MapVersion,
    pub(super) caller: Caller,
}

impl PartTargets {
    #[inline]
    pub fn of(&self, part: usize) -> ReplyTo {
        let waiter = Waiter::Part {
            collector: self.collector,
            part: part as u32,
            map_version: self.map_version,
        };
        ReplyTo::new(self.worker, waiter, self.caller)
    }
}

pub const PARTLY_APPLIED: &[u8] = b"-UNKNOWN the command was applied in some groups but failed in others; check its keys or retry it\r\n";

/// A split command whose parts are in flight.
pub struct Collector {
    pub target: ReplyTo,
    join: Join,
    /// Each part writes independently of the others.
    writes: bool,
    missing: usize,
    pub time: PartsTime,
    pub read: Option<Box<SnapshotRead>>,
    /// Integers to add up and `+OK` replies are only counted. Most split commands get no others,
    /// and so allocate nothing.
    counted: usize,
    sum: i64,
    /// The other replies. Boxed, because most commands have none and the collector is moved often.
    kept: Option<Box<StoredReplies>>,
}

#[derive(Default)]
struct StoredReplies {
    /// The buffer that is being appended to.
    last: Vec<u8>,
    /// Earlier buffers, of about [`BUFFER_BYTES`] each.
    full: Vec<Vec<u8>>,
    /// The buffer and range of each part; empty if the part is missing, counted or large.
    parts: Vec<(usize, Range<usize>)>,
    /// Large replies by part number. Other commands may share their memory.
    large: Vec<(usize, ReplyPieces)>,
    large_bytes: usize,
}

const OK: &[u8] = b"+OK\r\n";

/// A buffer stops growing at this size, because reallocating megabytes is slow.
const BUFFER_BYTES: usize = 1 << 20;

/// If the large replies exceed this size, they are merged on a background thread.
const INLINE_JOIN_BYTES_MAX: usize = 1 << 20;

impl Collector {
    pub fn new(target: ReplyTo, join: Join, writes: bool, parts: usize) -> Self {
        Self {
            target,
            join,
            writes,
            missing: parts,
            time: PartsTime::default(),
            read: None,
            counted: 0,
            sum: 0,
            kept: None,
        }
    }

    /// Adds the reply of one part. Returns whether it was the last one.
    #[inline]
    pub fn add(&mut self, part: u32, reply: &[u8]) -> bool {
        let number = match self.join {
            Join::Merge(Merge::Sum) => integer(reply),
            Join::Merge(Merge::Ok) if reply == OK => Some(0),
            _ => None,
        };
        self.sum = self.sum.wrapping_add(number.unwrap_or(0));
        match number {
            Some(_) => self.counted += 1,
            None => self.keep(part, reply),
        }
        self.missing =
            (self.missing.checked_sub(1)).expect("invariant 22: a part is answered once");
        self.missing == 0
    }

    fn keep(&mut self, part: u32, reply: &[u8]) {
        if let Some(read) = &mut self.read {
            read.note(reply);
        }
        // Validate each list on arrival: millions of elements at the end would stall the worker.
        let is_list = self.join != Join::Merge(Merge::Concat) || is_error(reply) || is_list(reply);
        let reply = match reply {
            [_, ..] if is_list => reply,
            _ => INVALID_PEER_REPLY,
        };
        let parts = self.missing + self.counted;
        let kept = self.kept.get_or_insert_with(|| {
            Box::new(StoredReplies {
                parts: vec![(0, 0..0); parts],
                ..StoredReplies::default()
            })
        });
        let place = &mut kept.parts[part as usize];
        assert!(*place == (0, 0..0), "a part answered twice");
        if reply.len() >= SHARED_BYTES_MIN {
            kept.large_bytes += reply.len();
            return kept
                .large
                .push((part as usize, ReplyPieces::copy_of(reply)));
        }
        if kept.last.len() >= BUFFER_BYTES {
            kept.full.push(std::mem::take(&mut kept.last));
        }
        let start = kept.last.len();
        kept.last.extend_from_slice(reply);
        *place = (kept.full.len(), start..kept.last.len());
    }

    /// Writes the merged reply if all parts were only counted. Returns whether it did.
    #[inline]
    pub fn finish_counted(&self, out: &mut Vec<u8>) -> bool {
        let are_all_counted = self.kept.is_none() && self.counted > 0;
        if are_all_counted {
            let mut reply = Reply::new(out, self.target.proto);
            match self.join {
                Join::Merge(Merge::Ok) => reply.ok(),
                _ => reply.int(self.sum),
            }
        }
        are_all_counted
    }

    /// Whether merging should be offloaded.
    pub fn is_large(&self) -> bool {
        (self.kept.as_ref())
            .is_some_and(|kept| !kept.full.is_empty() || kept.large_bytes > INLINE_JOIN_BYTES_MAX)
    }

    /// The merged reply. All parts must have arrived.
    pub fn finish(self) -> Vec<u8> {
        let mut out = Vec::new();
        if self.finish_counted(&mut out) {
            return out;
        }
        let kept = self.kept.unwrap_or_default();
        let buffer = |number: usize| kept.full.get(number).unwrap_or(&kept.last);
        let small = kept
            .parts
            .iter()
            .map(|(at, range)| &buffer(*at)[range.clone()]);
        // An empty part was counted. The others are errors then, so only its success matters.
        let mut parts: Vec<&[u8]> = small
            .map(|it| if it.is_empty() { OK } else { it })
            .collect();
        let large = kept.large.iter().map(|(part, it)| (*part, it.joined()));
        let large: Vec<_> = large.collect();
        large.iter().for_each(|(part, reply)| parts[*part] = reply);
        let error = match self.writes && matches!(self.join, Join::Streams(_)) {
            true => error_of_group_read(&parts),
            false => error_of(&parts, self.writes),
        };
        match error {
            Some(error) => error.to_vec(),
            None => join(&self.join, &parts, self.target.proto)
                .unwrap_or_else(|| INVALID_PEER_REPLY.to_vec()),
        }
    }
}

/// The error of the whole command, if any. If one part of a write failed and another succeeded, the
/// error must not claim that the command was not applied.
fn error_of<'a>(parts: &[&'a [u8]], writes: bool) -> Option<&'a [u8]> {
    let errors = || parts.iter().copied().filter(|part| is_error(part));
    let first = errors().next()?;
    if !writes {
        return Some(first);
    }
    let unknown = errors().find(|error| error.starts_with(b"-UNKNOWN "));
    match errors().count() == parts.len() {
        _ if unknown.is_some() => unknown,
        true => Some(first),
        false => Some(PARTLY_APPLIED),
    }
}

/// The same for XREADGROUP, in which a stream without new entries counts as unchanged. Delivered
/// entries must reach their consumer, so the failed streams then report their errors on a later call.
fn error_of_group_read<'a>(parts: &[&'a [u8]]) -> Option<&'a [u8]> {
    let others = Vec::from_iter(parts.iter().copied().filter(|part| !is_null(part)));
    error_of(&others, true).filter(|_| others.iter().all(|part| is_error(part)))
}

/// `None` if a part is malformed.
fn join(how: &Join, parts: &[&[u8]], proto: Proto) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
    let mut reply = Reply::new(&mut out, proto);
    let parts = || parts.iter().copied();
    match how {
        Join::Merge(Merge::Sum) => {
            let numbers: Option<Vec<i64>> = parts().map(integer).collect();
            reply.int(numbers?.into_iter().fold(0, i64::wrapping_add));
        }
        Join::Merge(Merge::Ok) => reply.ok(),
        Join::Merge(Merge::AddHex) => {
            let numbers: Option<Vec<_>> = parts().map(hex).collect();
            let sum = numbers?.into_iter().fold([0u8; 20], add);
            let text: String = sum.iter().map(|byte| format!("{byte:02x}")).collect();
            reply.simple(&text);
        }
        // `Collector::add` has validated them.
        Join::Merge(Merge::Concat | Merge::InKeyOrder) => {
            let lists: Vec<_> = parts().map(split_header).collect::<Option<_>>()?;
            reply.array(lists.iter().map(|(len, _)| len).sum());
            lists.iter().for_each(|(_, elements)| reply.raw(elements));
        }
        Join::Streams(total_max) => {
            let found = parts().filter(|part| !is_error(part) && !is_null(part));
            let found = found.map(|part| Some(Cow::Borrowed(split_header(part)?.1)));
            let mut found: Vec<_> = found.collect::<Option<_>>()?;
            if let Some(total_max) = total_max {
                cut_streams(&mut found, *total_max, proto)?;
            }
            match found.len() {
                0 => reply.null_array(),
                count if reply.is_resp3() => reply.map(count),
                count => reply.array(count),
            }
            found.iter().for_each(|stream| reply.raw(stream));
        }
        Join::Exec(layout) => return layout.join(&parts().collect::<Vec<_>>(), proto),
        Join::Each => {
            reply.array(parts().count());
            parts().for_each(|part| reply.bulk(part));
        }
        Join::InOrder(places) => {
            let count = places.iter().map(Vec::len).sum();
            let mut ordered = vec![&[][..]; count];
            for (part, places) in parts().zip(places) {
                let elements = elements(part)?;
                if elements.len() != places.len() {
                    return None;
                }
                for (element, &place) in elements.into_iter().zip(places) {
                    ordered[place as usize] = element;
                }
            }
            reply.array(count);
            ordered.iter().for_each(|element| reply.raw(element));
        }
    }
    Some(out)
}

/// Keeps the first `left` entries of these streams, each of which is a key and its entries.
fn cut_streams(streams: &mut Vec<Cow<[u8]>>, mut left: usize, proto: Proto) -> Option<()> {
    for (at, stream) in streams.iter_mut().enumerate() {
        let mut reader = ReplyReader::new(stream);
        if proto == Proto::Resp2 {
            reader.array()?;
        }
        reader.bulk()?;
        let mut cut = stream[..stream.len() - reader.rest().len()].to_vec();
        let count = reader.array()?;
        if count < left {
            left -= count;
            continue;
        }
        Reply::new(&mut cut, proto).array(left);
        for _ in 0..left {
            cut.extend_from_slice(reader.value()?);
        }
        *stream = cut.into();
        streams.truncate(at + 1);
        break;
    }
    Some(())
}

fn is_error(reply: &[u8]) -> bool {
    reply.first() == Some(&b'-')
}

fn hex(reply: &[u8]) -> Option<[u8; 20]> {
    let digits = std::str::from_utf8(reply.get(1..)?.strip_suffix(b"\r\n")?).ok()?;
    let mut bytes = [0u8; 20];
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(digits.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    Some(bytes)
}

/// Adds 160-bit numbers, so the order of the parts does not matter.
fn add(mut sum: [u8; 20], part: [u8; 20]) -> [u8; 20] {
    let mut carry = 0;
    for (a, b) in sum.iter_mut().zip(part).rev() {
        let total = u16::from(*a) + u16::from(b) + carry;
        *a = total as u8;
        carry = total >> 8;
    }
    sum
}

/// Whether `reply` is exactly one well-formed array.
fn is_list(reply: &[u8]) -> bool {
    reply.starts_with(b"*") && ReplyReader::new(reply).value().map(<[u8]>::len) == Some(reply.len())
}

/// Splits an array or map into its length and its encoded elements.
fn split_header(reply: &[u8]) -> Option<(usize, &[u8])> {
    let mut reader = ReplyReader::new(reply);
    match reader.frame().ok()? {
        Frame::Array(len) | Frame::Map(len) => Some((len, reader.rest())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(how: Join, parts: &[&[u8]]) -> String {
        joined_of(how, false, parts)
    }

    fn joined_of(how: Join, writes: bool, parts: &[&[u8]]) -> String {
        let mut collector = Collector::new(ReplyTo::NOBODY, how, writes, parts.len());
        for (part, reply) in parts.iter().enumerate().rev() {
            assert_eq!(collector.add(part as u32, reply), part == 0);
        }
        String::from_utf8(collector.finish()).expect("text")
    }

    /// Regression: merging such parts crashed the node.
    #[test]
    fn malformed_parts_give_an_error() {
        let parts: [&[u8]; 9] = [
            b"",
            b":",
            b":1",
            b"+OK\r\n",
            b"*1\r\n",
            b"*9223372036854775807\r\n$1\r\na\r\n",
            b"*1\r\n$9223372036854775807\r\na\r\n",
            b"*1\r\n$3\r\na\r\n",
            b"*1\r\n$x\r\na\r\n",
        ];
        for part in parts {
            for how in [
                Join::Merge(Merge::AddHex),
                Join::Merge(Merge::Concat),
                Join::InOrder(vec![vec![0]]),
            ] {
                let joined = joined(how, &[part]);
                assert_eq!(joined.as_bytes(), INVALID_PEER_REPLY, "{part:?}");
            }
        }
        assert_eq!(
            joined(Join::Merge(Merge::Sum), &[b"+x\r\n"]).as_bytes(),
            INVALID_PEER_REPLY
        );
        assert_eq!(
            joined(Join::Each, &[b":1\r\n", b"_\r\n"]),
            "*2\r\n$4\r\n:1\r\n\r\n$3\r\n_\r\n\r\n"
        );
        let two = b"*2\r\n$1\r\na\r\n$1\r\nb\r\n";
        let joined = joined(Join::InOrder(vec![vec![0]]), &[two]);
        assert_eq!(joined.as_bytes(), INVALID_PEER_REPLY, "too many elements");
    }

    #[test]
    fn parts_become_one_reply() {
        assert_eq!(
            joined(Join::Merge(Merge::Sum), &[b":2\r\n", b":40\r\n"]),
            ":42\r\n"
        );
        assert_eq!(
            joined(Join::Merge(Merge::Ok), &[b"+OK\r\n", b"+OK\r\n"]),
            "+OK\r\n"
        );
        assert_eq!(
            joined(Join::Merge(Merge::Ok), &[b"+OK\r\n", b"-ERR no\r\n"]),
            "-ERR no\r\n"
        );
        let arrays: [&[u8]; 2] = [b"*2\r\n$1\r\na\r\n$-1\r\n", b"*1\r\n$3\r\nb\r\n\r\n"];
        assert_eq!(
            joined(Join::InOrder(vec![vec![2, 0], vec![1]]), &arrays),
            "*3\r\n$-1\r\n$3\r\nb\r\n\r\n$1\r\na\r\n"
        );
        assert_eq!(
            joined(Join::Merge(Merge::Concat), &arrays),
            "*3\r\n$1\r\na\r\n$-1\r\n$3\r\nb\r\n\r\n"
        );
    }

    /// Regression: when one group had no leader, DEL removed half of its keys and reported that it
    /// was not applied.
    #[test]
    fn a_partly_applied_write_is_not_reported_as_rejected() {
        let sum = || Join::Merge(Merge::Sum);
        let refused: &[u8] =
            b"-CLUSTERDOWN nobody leads the group at the moment; the command was not applied\r\n";
        let unknown: &[u8] = b"-UNKNOWN the group's leader was lost\r\n";
        let reply_to = |parts: &[&[u8]]| joined_of(sum(), true, parts);
        for parts in [[b":1\r\n", refused], [refused, b":1\r\n"]] {
            let answer = reply_to(&parts);
            assert!(
                answer.starts_with("-UNKNOWN the command was applied in some"),
                "{answer}"
            );
        }
        assert_eq!(reply_to(&[refused, unknown]).as_bytes(), unknown);
        assert_eq!(reply_to(&[b":1\r\n", unknown]).as_bytes(), unknown);
        assert_eq!(reply_to(&[refused, refused]).as_bytes(), refused);
        // A read changes nothing, so its error is passed on.
        assert_eq!(joined(sum(), &[b":1\r\n", refused]).as_bytes(), refused);
    }

    /// Regression: the reply was UNKNOWN, so consumers that create their group on NOGROUP never did.
    #[test]
    fn a_missing_group_is_reported_if_no_other_stream_has_entries() {
        let (missing, unknown): (&[u8], &[u8]) =
            (b"-NOGROUP no such group\r\n", b"-UNKNOWN lost\r\n");
        let entries: &[u8] = b"*1\r\n*2\r\n$1\r\ns\r\n*1\r\n*2\r\n$3\r\n1-0\r\n*0\r\n";
        let reply_to = |parts: &[&[u8]]| joined_of(Join::Streams(None), true, parts).into_bytes();
        for nothing in [&b"*-1\r\n"[..], b"_\r\n"] {
            assert_eq!(reply_to(&[nothing, missing]), missing);
            assert_eq!(reply_to(&[missing, nothing, unknown]), unknown);
            assert_eq!(reply_to(&[missing, nothing, entries]), entries);
        }
    }
}
