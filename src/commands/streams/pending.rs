//! Pending entries, which were delivered but not acknowledged. XPENDING lists them; XCLAIM and XAUTOCLAIM transfer them
//! to another consumer.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{ConsumerGroup, Keyspace, PendingEntry, Stream, StreamId, StreamLog};
use smallvec::SmallVec;

use super::edit_metadata;
use super::groups::no_group;
use super::ids::{self, write_id};
use super::read::write_entry;
use crate::events::STREAM;
use crate::{Call, CommandError, CommandResult};

/// XAUTOCLAIM scans at most this many entries for each one that it is asked to claim.
const ATTEMPTS_PER_ENTRY: usize = 10;

/// The delivery count of an entry that XNACK has marked as FATAL.
pub(super) const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// A released entry passes every test for a minimum idle time.
fn idle_ms(entry: &PendingEntry, now_ms: u64) -> u64 {
    match entry.is_released() {
        true => u64::MAX,
        false => now_ms.saturating_sub(entry.delivered_ms()),
    }
}

/// A delivery count after one more delivery.
pub(super) fn one_more(deliveries: u64, call: &Call) -> u64 {
    match deliveries == DELIVERIES_MAX && !call.has(Old::DeliveryCountsWrap) {
        true => deliveries,
        false => deliveries.wrapping_add(1),
    }
}

pub(super) fn xpending(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let wanted = match call.len() {
        3 => None,
        6..=9 => Some(PendingRange::parse(call)?),
        _ => return Err(CommandError::Syntax),
    };
    let stream = keyspace.get_as::<Stream>(call.arg(1), call.now)?;
    let group = stream.and_then(|stream| stream.group(call.arg(2)));
    let group = group.ok_or_else(|| no_group(call, 1, 2))?;
    match wanted {
        None => summary(group, reply),
        Some(wanted) => {
            reply.expect(wanted.count.min(group.pending()))?;
            wanted.show(group, keyspace.wall_ms(call.now), reply);
        }
    }
    Ok(())
}

/// The number of pending entries, the first and last pending id, and the count per consumer.
fn summary(group: &ConsumerGroup, reply: &mut Reply) {
    reply.array(4);
    reply.int(group.pending() as i64);
    let (Some(first), Some(last)) = (group.first_pending(), group.last_pending()) else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    write_id(reply, first);
    write_id(reply, last);
    let busy = || group.consumers().filter(|consumer| consumer.has_pending());
    reply.array(busy().count());
    for consumer in busy() {
        reply.array(2);
        reply.bulk(&consumer.name);
        reply.bulk_int(consumer.pending() as i64);
    }
}

/// `[IDLE min-idle-time] start end count [consumer]`.
struct PendingRange<'a> {
    idle_ms_min: u64,
    start: StreamId,
    end: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingRange<'a> {
    fn parse(call: &Call<'a>) -> Result<Self, CommandError> {
        let (mut at, mut idle_ms_min) = (3, 0);
        if call.is_word(3, "IDLE") {
            idle_ms_min = call.int(4)?.max(0) as u64;
            at = 5;
            if call.len() < 8 {
                return Err(CommandError::Syntax);
            }
        }
        Ok(Self {
            idle_ms_min,
            count: call.int(at + 2)?.max(0) as usize,
            start: ids::start(call.arg(at))?,
            end: ids::end(call.arg(at + 1))?,
            consumer: call.args.get(at + 3),
        })
    }

    fn show(&self, group: &ConsumerGroup, now_ms: u64, reply: &mut Reply) {
        let fits = |(id, entry): &(StreamId, &PendingEntry)| {
            *id <= self.end && idle_ms(entry, now_ms) >= self.idle_ms_min
        };
        let within = |(id, _): &(StreamId, &PendingEntry)| *id <= self.end;
        let found: Vec<_> = match self.consumer {
            Some(consumer) => {
                let pending = group.pending_of(consumer, self.start).take_while(within);
                pending.filter(fits).take(self.count).collect()
            }
            None => {
                let pending = group.pending_from(self.start).take_while(within);
                pending.filter(fits).take(self.count).collect()
            }
        };
        reply.array(found.len());
        for (id, entry) in found {
            reply.array(4);
            write_id(reply, id);
            reply.bulk(group.owner(entry));
            reply.int(i64::try_from(idle_ms(entry, now_ms)).unwrap_or(-1));
            reply.int(entry.deliveries as i64);
        }
    }
}

/// Writes a claimed entry, or only its id.
fn write_claimed(stream: &StreamLog, id: StreamId, just_id: bool, reply: &mut Reply) {
    match stream.entry(id).filter(|_| !just_id) {
        Some(entry) => write_entry(&entry, reply),
        None => write_id(reply, id),
    }
}

/// Updates a consumer's seen time, creating the consumer if needed. Returns true if it was created.
pub(super) fn see_consumer(group: &mut ConsumerGroup, name: &[u8], now_ms: u64) -> bool {
    let is_new = group.add_consumer(name, now_ms);
    if let Some(consumer) = group.consumer_mut(name) {
        consumer.seen_ms = now_ms;
    }
    is_new
}

/// Records that a consumer has received an entry.
pub(super) fn note_active(group: &mut ConsumerGroup, name: &[u8], now_ms: u64) {
    if let Some(consumer) = group.consumer_mut(name) {
        consumer.active_ms = Some(now_ms);
    }
}

/// XCLAIM's options, which follow the ids.
#[derive(Default)]
struct ClaimOptions {
    delivered_ms: Option<i64>,
    deliveries: Option<i64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl ClaimOptions {
    fn parse(call: &Call, mut at: usize, now_ms: u64) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let int =
            |at: usize, wrong: &'static str| call.int(at).map_err(|_| CommandError::new(wrong));
        while at < call.len() {
            let has_more = at + 1 < call.len();
            if call.is_word(at, "FORCE") {
                options.force = true;
            } else if call.is_word(at, "JUSTID") {
                options.just_id = true;
            } else if has_more && call.is_word(at, "IDLE") {
                let idle = int(at + 1, "ERR Invalid IDLE option argument for XCLAIM")?;
                options.delivered_ms = Some((now_ms as i64).saturating_sub(idle));
                at += 1;
            } else if has_more && call.is_word(at, "TIME") {
                options.delivered_ms =
                    Some(int(at + 1, "ERR Invalid TIME option argument for XCLAIM")?);
                at += 1;
            } else if has_more && call.is_word(at, "RETRYCOUNT") {
                options.deliveries = Some(int(
                    at + 1,
                    "ERR Invalid RETRYCOUNT option argument for XCLAIM",
                )?);
                at += 1;
            } else if has_more && call.is_word(at, "LASTID") {
                options.last_id = ids::id(call.arg(at + 1), 0)?;
                at += 1;
            } else {
                let option = String::from_utf8_lossy(call.arg(at));
                return Err(CommandError::new(format!(
                    "ERR Unrecognized XCLAIM option '{option}'"
                )));
            }
            at += 1;
        }
        Ok(options)
    }

    /// The delivery time for the claimed entries. A negative or future time means now.
    fn delivered_ms(&self, now_ms: u64) -> u64 {
        let given = self.delivered_ms.and_then(|ms| u64::try_from(ms).ok());
        given.filter(|ms| *ms <= now_ms).unwrap_or(now_ms)
    }
}

fn idle_min(call: &Call, wrong: &'static str) -> Result<u64, CommandError> {
    let idle = call.int(4).map_err(|_| CommandError::new(wrong))?;
    Ok(idle.max(0) as u64)
}

pub(super) fn xclaim(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let there = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    if there.and_then(|stream| stream.group(call.arg(2))).is_none() {
        return Err(no_group(call, 1, 2));
    }
    let idle_ms_min = idle_min(call, "ERR Invalid min-idle-time argument for XCLAIM")?;
    let ids = call.args.from(5).map_while(|text| ids::id(text, 0).ok());
    let ids: SmallVec<[StreamId; 8]> = ids.collect();
    let now_ms = keyspace.wall_ms(call.now);
    let options = ClaimOptions::parse(call, 5 + ids.len(), now_ms)?;
    reply.expect(ids.len())?;
    let (name, delivered_ms) = (call.arg(3), options.delivered_ms(now_ms));
    let mut edit = edit_metadata(keyspace, call.arg(1), call)?;
    let stream = edit.as_mut().ok_or_else(|| no_group(call, 1, 2))?;
    let mut claimed: SmallVec<[StreamId; 8]> = SmallVec::new();
    let mut is_new = false;
    if let Some(group) = stream.group_mut(call.arg(2)) {
        group.last_id = group.last_id.max(options.last_id);
        is_new = see_consumer(group, name, now_ms);
    }
    for id in ids {
        let is_there = stream.entry(id).is_some();
        let Some(group) = stream.group_mut(call.arg(2)) else {
            break;
        };
        let before = group.pending_entry(id).copied();
        if !is_there {
            group.acknowledge(id);
            continue;
        }
        let deliveries = match before {
            Some(entry) if idle_ms(&entry, now_ms) < idle_ms_min => continue,
            Some(entry) => entry.deliveries,
            None if options.force => 1,
            None => continue,
        };
        let deliveries = match options.deliveries {
            Some(given) if given >= 0 => given as u64,
            _ if options.just_id => deliveries,
            _ => one_more(deliveries, call),
        };
        group.deliver(id, name, delivered_ms, deliveries);
        note_active(group, name, now_ms);
        claimed.push(id);
    }
    reply.array(claimed.len());
    claimed
        .iter()
        .for_each(|id| write_claimed(stream, *id, options.just_id, reply));
    drop(edit);
    if is_new {
        keyspace.notify(STREAM, "xgroup-createconsumer", call.arg(1));
    }
    Ok(())
}

/// Parses `[COUNT count] [JUSTID]` after the start id.
fn autoclaim_options(call: &Call) -> Result<(usize, bool), CommandError> {
    let (mut count, mut just_id, mut at) = (100, false, 6);
    while at < call.len() {
        if call.is_word(at, "COUNT") && at + 1 < call.len() {
            let count_max = i64::MAX / 16;
            let given = call
                .int(at + 1)
                .ok()
                .filter(|count| (1..=count_max).contains(count));
            count = given.ok_or(CommandError::new("ERR COUNT must be > 0"))? as usize;
            at += 2;
        } else if call.is_word(at, "JUSTID") {
            just_id = true;
            at += 1;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((count, just_id))
}

pub(super) fn xautoclaim(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let idle_ms_min = idle_min(call, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = ids::start(call.arg(5))?;
    let (count, just_id) = autoclaim_options(call)?;
    let there = keyspace.peek_as::<Stream>(call.arg(1), call.now)?;
    let group = there.and_then(|stream| stream.group(call.arg(2)));
    let pending = group.ok_or_else(|| no_group(call, 1, 2))?.pending();
    let attempts = count.saturating_mul(ATTEMPTS_PER_ENTRY);
    reply.expect(attempts.min(pending))?;
    let (now_ms, name) = (keyspace.wall_ms(call.now), call.arg(3));
    let mut edit = edit_metadata(keyspace, call.arg(1), call)?;
    let stream = edit.as_mut().ok_or_else(|| no_group(call, 1, 2))?;
    let mut is_new = false;
    let mut seen: Vec<(StreamId, PendingEntry)> = Vec::new();
    if let Some(group) = stream.group_mut(call.arg(2)) {
        is_new = see_consumer(group, name, now_ms);
        let pending = group.pending_from(start).take(attempts.saturating_add(1));
        seen.extend(pending.map(|(id, entry)| (id, *entry)));
    }
    let (mut claimed, mut deleted, mut next) = (Vec::new(), Vec::new(), StreamId::MIN);
    for (number, (id, entry)) in seen.into_iter().enumerate() {
        if number == attempts || claimed.len() + deleted.len() == count {
            next = id;
            break;
        }
        let is_there = stream.entry(id).is_some();
        let Some(group) = stream.group_mut(call.arg(2)) else {
            break;
        };
        if !is_there {
            group.acknowledge(id);
            deleted.push(id);
        } else if idle_ms(&entry, now_ms) >= idle_ms_min {
            let deliveries = match just_id {
                true => entry.deliveries,
                false => one_more(entry.deliveries, call),
            };
            group.deliver(id, name, now_ms, deliveries);
            note_active(group, name, now_ms);
            claimed.push(id);
        }
    }
    reply.array(3);
    write_id(reply, next);
    reply.array(claimed.len());
    claimed
        .iter()
        .for_each(|id| write_claimed(stream, *id, just_id, reply));
    reply.array(deleted.len());
    deleted.iter().for_each(|id| write_id(reply, *id));
    drop(edit);
    if is_new {
        keyspace.notify(STREAM, "xgroup-createconsumer", call.arg(1));
    }
    Ok(())
}
