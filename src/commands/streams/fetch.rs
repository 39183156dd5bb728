//! XREAD and XREADGROUP: read new entries from several streams. If there are none they reply null, and the node retries
//! them when there may be some ([`super::waiting`]).

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{
    ConsumerGroup, Keyspace, PendingEntry, Stream, StreamEntry, StreamId, StreamLog,
};

use super::edit_metadata;
use super::ids::{self, write_id};
use super::pending::{note_active, one_more, see_consumer};
use super::read::{write_entries, write_entry, write_id_and_pairs};
use crate::blocking::timeout_in_ms;
use crate::events::STREAM;
use crate::{Call, CommandError, CommandResult};

/// A parsed XREAD or XREADGROUP. The ids are not validated yet.
pub(super) struct StreamsRequest<'a> {
    call: Call<'a>,
    /// The group, and the consumer that reads for it.
    pub group: Option<(&'a [u8], &'a [u8])>,
    count: usize,
    /// MAXCOUNT: the most entries of all streams together.
    total_max: usize,
    pub no_ack: bool,
    /// CLAIM: pending entries that have been idle for this long come before new ones.
    pub claim_idle_ms: Option<u64>,
    /// The index of the first key, and the number of keys. The same number of ids follows them.
    first: usize,
    streams: usize,
}

impl<'a> StreamsRequest<'a> {
    pub fn parse(call: &Call<'a>, for_group: bool) -> Result<Self, CommandError> {
        let mut request = Self {
            call: *call,
            group: None,
            count: usize::MAX,
            total_max: usize::MAX,
            no_ack: false,
            claim_idle_ms: None,
            first: 0,
            streams: 0,
        };
        let only_group = |option: &str| {
            CommandError::new(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };
        let mut at = 1;
        while at < call.len() {
            let more = call.len() - 1 - at;
            if more > 0 && call.is_word(at, "BLOCK") {
                timeout_in_ms(call, at + 1)?;
                at += 1;
            } else if more > 0 && call.is_word(at, "COUNT") {
                let count = call.int(at + 1)?;
                request.count = usize::try_from(count)
                    .ok()
                    .filter(|count| *count > 0)
                    .unwrap_or(usize::MAX);
                at += 1;
            } else if more > 0 && is_total_limit(call, at) {
                request.total_max = total_max(call, at, for_group)?;
                at += 1;
            } else if more > 0 && call.is_word(at, "CLAIM") && !call.has(Old::XreadgroupHasNoClaim)
            {
                if !for_group {
                    return Err(only_group("CLAIM"));
                }
                request.claim_idle_ms = Some(claim_idle_ms(call, at + 1)?);
                at += 1;
            } else if more > 0 && call.is_word(at, "STREAMS") {
                request.first = at + 1;
                if more % 2 == 1 {
                    return Err(unbalanced(call, for_group));
                }
                request.streams = more / 2;
                break;
            } else if more >= 2 && call.is_word(at, "GROUP") {
                if !for_group {
                    return Err(only_group("GROUP"));
                }
                request.group = Some((call.arg(at + 1), call.arg(at + 2)));
                at += 2;
            } else if call.is_word(at, "NOACK") {
                if !for_group {
                    return Err(only_group("NOACK"));
                }
                request.no_ack = true;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        if request.first == 0 {
            return Err(CommandError::Syntax);
        }
        if request.count != usize::MAX && request.total_max < request.count {
            return Err(CommandError::new(
                "ERR MAXCOUNT must be greater than or equal to COUNT",
            ));
        }
        match for_group && request.group.is_none() {
            true => Err(CommandError::new("ERR Missing GROUP option for XREADGROUP")),
            false => Ok(request),
        }
    }

    /// Checks the ids of XREADGROUP. Its handler does that stream by stream, after it has found the group.
    pub fn check_group_ids(&self) -> CommandResult {
        let mut streams = self.streams().filter(|_| self.group.is_some());
        streams.try_for_each(|(_, id)| Wanted::parse(id).map(drop))
    }

    /// Keys and ids.
    pub fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let (call, first, streams) = (self.call, self.first, self.streams);
        (first..first + streams).map(move |at| (call.arg(at), call.arg(at + streams)))
    }
}

fn is_total_limit(call: &Call, at: usize) -> bool {
    (call.is_word(at, "MAXCOUNT") || call.is_word(at, "MAXSIZE"))
        && !call.has(Old::XreadHasNoMaxcount)
}

/// Streams on different groups are read in parallel, and the reply is cut afterwards. That would lose entries that
/// XREADGROUP has delivered. MAXSIZE depends on how Redis buffers a reply.
fn total_max(call: &Call, at: usize, for_group: bool) -> Result<usize, CommandError> {
    let refusal = match (call.is_word(at, "MAXSIZE"), for_group) {
        (true, _) => "ERR MAXSIZE is not supported: limit the number of entries with COUNT",
        (_, true) => "ERR MAXCOUNT is not supported in XREADGROUP: use COUNT",
        _ => {
            let wrong = "ERR MAXCOUNT must be a positive integer";
            return Ok(call.int_at_least(at + 1, 1, wrong)? as usize);
        }
    };
    Err(CommandError::new(refusal))
}

fn claim_idle_ms(call: &Call, at: usize) -> Result<u64, CommandError> {
    let wrong = "ERR min-idle-time is not an integer or out of range";
    let idle_ms = u64::try_from(call.int_at_least(at, i64::MIN, wrong)?);
    idle_ms.map_err(|_| CommandError::new("ERR min-idle-time must be a positive integer"))
}

fn unbalanced(call: &Call, for_group: bool) -> CommandError {
    let (name, ids) = match for_group {
        true if !call.has(Old::XreadgroupErrorNamesPlus) => ("xreadgroup", "an ID or '>'"),
        true => ("xreadgroup", "an ID, '+', or '>'"),
        false => ("xread", "an ID, '+', or '$'"),
    };
    CommandError::new(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key {ids} must be specified."
    ))
}

/// The id after which XREAD reads a stream.
fn read_behind(text: &[u8], stream: Option<&Stream>) -> Result<StreamId, CommandError> {
    let last = stream.map_or(StreamId::MIN, |stream| stream.last_id);
    match text {
        b"$" => Ok(last),
        // Start just before the last existing entry, so that it is returned.
        b"+" => Ok(stream
            .and_then(|stream| stream.last_entry_id())
            .and_then(StreamId::previous)
            .unwrap_or(last)),
        b">" => Err(CommandError::new(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        text => ids::id(text, 0),
    }
}

pub(super) fn has_behind(stream: &StreamLog, id: StreamId) -> bool {
    stream.last_entry_id().is_some_and(|last| last > id)
}

/// The pending entries that CLAIM takes, in order. Deleted entries stay pending where they are.
pub(super) fn claimable<'a>(
    stream: &'a StreamLog,
    group: &'a ConsumerGroup,
    idle_ms_min: u64,
    now_ms: u64,
) -> impl Iterator<Item = (StreamEntry<'a>, &'a PendingEntry)> {
    let idle_ms = move |pending: &PendingEntry| now_ms.saturating_sub(pending.delivered_ms());
    let idle = group.longest_idle();
    let idle = idle.take_while(move |(_, pending)| idle_ms(pending) >= idle_ms_min);
    idle.filter_map(|(id, pending)| Some((stream.entry(id)?, pending)))
}

/// Writes the header of a reply with this many streams.
fn begin(streams: usize, reply: &mut Reply) {
    match reply.is_resp3() {
        true => reply.map(streams),
        false => reply.array(streams),
    }
}

fn begin_stream(key: &[u8], reply: &mut Reply) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(key);
}

pub(super) fn xread<'a>(keyspace: &'a Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let request = StreamsRequest::parse(call, false)?;
    let mut found: Vec<(&[u8], &Stream, StreamId)> = Vec::new();
    for (key, id) in request.streams() {
        let stream = keyspace.get_as::<Stream>(key, call.now)?;
        let behind = read_behind(id, stream)?;
        if let Some(stream) = stream.filter(|stream| has_behind(stream, behind)) {
            found.push((key, stream, behind));
        }
    }
    if found.is_empty() {
        reply.null_array();
        return Ok(());
    }
    let count = request.count.min(request.total_max);
    let entries = found.iter().map(|(_, stream, _)| stream.len().min(count));
    reply.expect(entries.sum())?;
    let entries = |stream: &'a Stream, behind: StreamId| {
        stream.entries_from(behind.next().unwrap_or(StreamId::MAX))
    };
    let mut left = request.total_max;
    if left < usize::MAX {
        let mut unused = left;
        found.retain(|&(_, stream, behind)| {
            let is_read = unused > 0;
            unused -= entries(stream, behind).take(count.min(unused)).count();
            is_read
        });
    }
    begin(found.len(), reply);
    for (key, stream, behind) in found {
        begin_stream(key, reply);
        left -= write_entries(|| entries(stream, behind).take(count.min(left)), reply);
    }
    Ok(())
}

/// The entries that XREADGROUP requests from a stream.
#[derive(Clone, Copy)]
enum Wanted {
    /// `>`: entries not yet delivered to any consumer of the group.
    New,
    /// The consumer's pending entries after this id.
    Pending(StreamId),
}

impl Wanted {
    fn parse(text: &[u8]) -> Result<Self, CommandError> {
        let senseless = |sign: char| {
            CommandError::new(format!(
                "ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The {sign} ID would just return an empty result set."
            ))
        };
        match text {
            b">" => Ok(Wanted::New),
            b"$" => Err(senseless('$')),
            b"+" => Err(senseless('+')),
            text => ids::id(text, 0).map(Wanted::Pending),
        }
    }
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
        String::from_utf8_lossy(key),
        String::from_utf8_lossy(group)
    ))
}

pub(super) fn xreadgroup(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let request = StreamsRequest::parse(call, true)?;
    let (group, consumer) = request.group.unwrap_or_default();
    let mut wanted = Vec::with_capacity(request.streams);
    let mut entries = 0;
    for (key, id) in request.streams() {
        let stream = keyspace.peek_as::<Stream>(key, call.now)?;
        let found = stream.and_then(|stream| Some((stream, stream.group(group)?)));
        let (stream, found) = found.ok_or_else(|| no_group(key, group))?;
        let asked = Wanted::parse(id)?;
        entries += match asked {
            // The first use of CLAIM indexes all pending entries.
            Wanted::New if request.claim_idle_ms.is_some() && !found.is_indexed_by_time() => {
                stream.len().min(request.count) + found.pending()
            }
            Wanted::New => stream.len().min(request.count),
            Wanted::Pending(_) => found
                .consumer(consumer)
                .map_or(0, |it| it.pending())
                .min(request.count),
        };
        wanted.push((key, asked));
    }
    reply.expect(entries)?;
    let now_ms = keyspace.wall_ms(call.now);
    let (start, mut told) = (reply.mark(), 0);
    for (key, asked) in wanted {
        let mut edit = edit_metadata(keyspace, key, call)?;
        let stream = edit.as_mut().ok_or_else(|| no_group(key, group))?;
        let found = stream
            .group_mut(group)
            .ok_or_else(|| no_group(key, group))?;
        let (is_new, last) = (see_consumer(found, consumer, now_ms), found.last_id);
        let reader = GroupReader {
            request: &request,
            group,
            consumer,
            now_ms,
        };
        match asked {
            Wanted::New if request.claim_idle_ms.is_none() && !has_behind(stream, last) => {}
            Wanted::New => {
                let mark = reply.mark();
                let claimed = reader.claim(stream, reply);
                let count = claimed + reader.read_new(stream, request.count - claimed, reply);
                if count > 0 {
                    reply.put_before(mark, |reply| {
                        begin_stream(key, reply);
                        reply.array(count);
                    });
                    told += 1;
                }
            }
            Wanted::Pending(behind) => {
                begin_stream(key, reply);
                reader.read_again(stream, behind, reply);
                told += 1;
            }
        }
        drop(edit);
        if is_new {
            keyspace.notify(STREAM, "xgroup-createconsumer", key);
        }
    }
    match told {
        0 => reply.null_array(),
        _ => reply.put_before(start, |reply| begin(told, reply)),
    }
    Ok(())
}

/// `RF.UNREAD key group consumer id ...`: takes back the delivery of new entries. It does nothing if the group has read on,
/// or another consumer has claimed one.
pub(crate) fn unread(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (name, consumer) = (call.arg(2), call.arg(3));
    let ids = call.args.from(4).map(|text| ids::id(text, 0));
    let ids = ids.collect::<Result<Vec<_>, _>>()?;
    reply.ok();
    let Ok(Some(mut stream)) = edit_metadata(keyspace, call.arg(1), call) else {
        return Ok(());
    };
    let bound = ids[0].previous().unwrap_or(StreamId::MIN);
    let before = stream.entries_back_from(bound).next().map(|entry| entry.id);
    let deleted = Some(stream.max_deleted_id).filter(|id| *id <= bound);
    let Some(group) = stream.group_mut(name) else {
        return Ok(());
    };
    let is_claimed = |id| (group.pending_entry(id)).is_some_and(|it| group.owner(it) != consumer);
    if ids.last() != Some(&group.last_id) || ids.iter().copied().any(is_claimed) {
        return Ok(());
    }
    for &id in &ids {
        group.acknowledge(id);
    }
    group.last_id = before.max(deleted).unwrap_or(StreamId::MIN);
    let read = group.entries_read;
    group.entries_read = read.and_then(|read| read.checked_sub(ids.len() as u64));
    drop(stream);
    keyspace.notify(STREAM, "xgroup-setid", call.arg(1));
    Ok(())
}

/// A consumer that reads from an existing group.
struct GroupReader<'a> {
    request: &'a StreamsRequest<'a>,
    group: &'a [u8],
    consumer: &'a [u8],
    now_ms: u64,
}

impl GroupReader<'_> {
    /// With CLAIM, takes over idle entries and writes them. Returns their number.
    fn claim(&self, stream: &mut StreamLog, reply: &mut Reply) -> usize {
        let Some(idle_ms_min) = self.request.claim_idle_ms else {
            return 0;
        };
        if let Some(group) = stream.group_mut(self.group) {
            group.index_by_time();
        }
        let Some(group) = stream.group(self.group) else {
            return 0;
        };
        let mut claimed = Vec::new();
        let idle = claimable(stream, group, idle_ms_min, self.now_ms);
        for (entry, pending) in idle.take(self.request.count) {
            let idle_ms = self.now_ms.saturating_sub(pending.delivered_ms());
            write_with_history(&entry, idle_ms, pending.deliveries, reply);
            claimed.push((entry.id, one_more(pending.deliveries, &self.request.call)));
        }
        if let Some(group) = stream.group_mut(self.group).filter(|_| !claimed.is_empty()) {
            for &(id, deliveries) in &claimed {
                group.deliver(id, self.consumer, self.now_ms, deliveries);
            }
            note_active(group, self.consumer, self.now_ms);
        }
        claimed.len()
    }

    /// Delivers up to `count` entries that no consumer has received, and writes them. Returns their number.
    fn read_new(&self, stream: &mut StreamLog, count: usize, reply: &mut Reply) -> usize {
        let Some(group) = stream.group(self.group) else {
            return 0;
        };
        let (mut last, mut entries_read) = (group.last_id, group.entries_read);
        let Some(first) = last.next() else {
            return 0;
        };
        let mut ids = Vec::new();
        for entry in stream.entries_from(first).take(count) {
            entries_read = match entries_read {
                Some(read) if last >= stream.first_id() && !stream.has_gaps_from(last) => {
                    Some(read + 1)
                }
                _ => stream.entries_up_to(entry.id),
            };
            last = entry.id;
            ids.push(entry.id);
            match self.request.claim_idle_ms {
                Some(_) => write_with_history(&entry, 0, 0, reply),
                None => write_entry(&entry, reply),
            }
        }
        let Some(group) = stream.group_mut(self.group).filter(|_| !ids.is_empty()) else {
            return 0;
        };
        (group.last_id, group.entries_read) = (last, entries_read);
        if !self.request.no_ack {
            for &id in &ids {
                group.deliver(id, self.consumer, self.now_ms, 1);
            }
        }
        note_active(group, self.consumer, self.now_ms);
        ids.len()
    }

    /// Writes the entries that were delivered to the consumer earlier. Those deleted since then have no fields.
    fn read_again(&self, stream: &mut StreamLog, behind: StreamId, reply: &mut Reply) {
        let Some(group) = stream.group(self.group) else {
            return;
        };
        let from = behind.next().unwrap_or(StreamId::MAX);
        let pending = group.pending_of(self.consumer, from);
        let pending = pending.map(|(id, pending)| (id, pending.deliveries));
        let pending: Vec<_> = pending.take(self.request.count).collect();
        reply.array(pending.len());
        for (id, deliveries) in pending {
            let Some(entry) = stream.entry(id) else {
                reply.array(2);
                write_id(reply, id);
                reply.null_array();
                continue;
            };
            write_entry(&entry, reply);
            if let Some(group) = stream.group_mut(self.group) {
                let deliveries = one_more(deliveries, &self.request.call);
                group.deliver(id, self.consumer, self.now_ms, deliveries);
            }
        }
    }
}

/// An entry as CLAIM returns it: with its idle time and its number of earlier deliveries.
fn write_with_history(entry: &StreamEntry<'_>, idle_ms: u64, deliveries: u64, reply: &mut Reply) {
    reply.array(4);
    write_id_and_pairs(entry, reply);
    reply.int(idle_ms as i64);
    reply.int(deliveries as i64);
}
