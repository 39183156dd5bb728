//! Propagation of stream writes to external replicas, with explicit entry ids, exact lengths instead of trim limits,
//! and the resulting state and times of pending entries.

use ringfort_store::{ConsumerGroup, IdempotencyWindow, Keyspace, Stream, StreamId};

use super::add::EntryOptions;
use super::fetch::StreamsRequest;
use super::ids;
use super::release::Release;
use super::remove::ids_at;
use crate::propagation::lists::texts;
use crate::propagation::{propagate, propagate_all, Propagation};
use crate::Call;

pub(super) const ADDED: Propagation = Propagation::Done(added);
pub(super) const CONFIGURED: Propagation = Propagation::Done(configured);
pub(super) const TRIMMED: Propagation = Propagation::Done(trimmed);
pub(super) const DELETED: Propagation = Propagation::Done(deleted);
pub(super) const READ_FOR_GROUP: Propagation = Propagation::Done(read_for_group);
pub(super) const RELEASED: Propagation = Propagation::Done(released);
pub(super) const CLAIMED: Propagation = Propagation::Done(claimed);
pub(super) const CLAIMED_BY_ITSELF: Propagation = Propagation::Done(claimed_by_itself);

/// XADD: the entry with its assigned id, then any trimming.
fn added(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let options = EntryOptions::parse(call, true).ok();
    let options = options.filter(EntryOptions::removes_oldest);
    let (Some(options), Some(id)) = (options, texts(reply).first().copied()) else {
        return false;
    };
    let (key, first) = (call.arg(1), options.id_at + 1);
    let producers = options.idempotence.and_then(|_| {
        let stream = keyspace.peek_as::<Stream>(key, call.now).ok()??;
        let producers = stream.producers.as_ref()?;
        Some((producers.was_duplicate, producers.added, producers.window()))
    });
    if let Some((true, ..)) = producers {
        return true;
    }
    let words = [&b"XADD"[..], key, id].into_iter();
    propagate_all(keyspace, words.chain(call.args.from(first)));
    if let Some((idempotence, (_, added, window))) = options.idempotence.zip(producers) {
        // The window may come from settings that the replica does not have.
        if added == 1 {
            tell_window(keyspace, key, window);
        }
        let (producer, message_id) = (idempotence.producer, idempotence.id(call, first));
        propagate(keyspace, [b"XIDMPRECORD", key, producer, &message_id, id]);
    }
    !options.trims() || tell_length(keyspace, call)
}

/// XCFGSET: sends both values, including one that the call left unchanged.
fn configured(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let Ok(Some(stream)) = keyspace.peek_as::<Stream>(call.arg(1), call.now) else {
        return false;
    };
    tell_window(keyspace, call.arg(1), stream.window(keyspace.limits()));
    true
}

fn tell_window(keyspace: &mut Keyspace, key: &[u8], window: IdempotencyWindow) {
    let (seconds, ids_max) = (window.seconds.to_string(), window.ids_max.to_string());
    let options = ["IDMP-DURATION", &seconds, "IDMP-MAXSIZE", &ids_max].map(str::as_bytes);
    propagate_all(keyspace, [&b"XCFGSET"[..], key].into_iter().chain(options));
}

/// XNACK: each released entry with its count, in a form that is easy to convert for Redis 7.
fn released(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let (key, name) = (call.arg(1), call.arg(2));
    let ids = Release::parse(call).and_then(|release| ids_at(call, release.ids));
    let stream = keyspace.peek_as::<Stream>(key, call.now).ok().flatten();
    let (Ok(ids), Some(group)) = (ids, stream.and_then(|stream| stream.group(name))) else {
        return false;
    };
    // Redis 7 gets XCLAIM instead, which drops a pending entry that has been deleted.
    let is_deleted = |id: StreamId| stream.is_some_and(|stream| stream.entry(id).is_none());
    if ids.iter().any(|&id| group.is_pending(id) && is_deleted(id)) {
        return false;
    }
    let with_count = |id: StreamId| Some((id, group.pending_entry(id)?.deliveries));
    for (id, count) in ids.into_iter().filter_map(with_count).collect::<Vec<_>>() {
        let (id, count) = (id.to_string(), count.to_string());
        let options = ["FAIL", "IDS", "1", &id, "RETRYCOUNT", &count, "FORCE"].map(str::as_bytes);
        propagate_all(
            keyspace,
            [&b"XNACK"[..], key, name].into_iter().chain(options),
        );
    }
    true
}

/// XTRIM.
fn trimmed(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let options = EntryOptions::parse(call, false);
    options.is_ok_and(|options| options.removes_oldest()) && tell_length(keyspace, call)
}

/// Propagates a trim as an exact length, which suffices because the oldest entries are removed first.
fn tell_length(keyspace: &mut Keyspace, call: &Call) -> bool {
    let Ok(Some(stream)) = keyspace.peek_as::<Stream>(call.arg(1), call.now) else {
        return false;
    };
    let length = stream.len().to_string();
    let words = [b"XTRIM", call.arg(1), b"MAXLEN", b"=", length.as_bytes()];
    propagate(keyspace, words);
    true
}

/// XDELEX and XACKDEL: which of the named entries were deleted, and in which groups they are no longer pending.
fn deleted(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let key = call.arg(1);
    let Some(at) = (2..call.len()).find(|at| call.is_word(*at, "IDS")) else {
        return false;
    };
    let ids = call.args.from(call.len().min(at + 2));
    let ids: Vec<StreamId> = ids.map_while(|text| ids::id(text, 0).ok()).collect();
    let Ok(Some(stream)) = keyspace.peek_as::<Stream>(key, call.now) else {
        return false;
    };
    let gone = ids.iter().filter(|id| stream.entry(**id).is_none());
    let gone: Vec<String> = gone.map(StreamId::to_string).collect();
    let mut acknowledged: Vec<(Vec<u8>, Vec<String>)> = Vec::new();
    for (name, group) in stream.groups() {
        let ids = ids.iter().filter(|id| !group.is_pending(**id));
        acknowledged.push((name.to_vec(), ids.map(StreamId::to_string).collect()));
    }
    tell_ids(keyspace, &[b"XDEL", key], &gone);
    for (group, ids) in acknowledged {
        tell_ids(keyspace, &[b"XACK", key, &group], &ids);
    }
    true
}

fn tell_ids(keyspace: &mut Keyspace, words: &[&[u8]], ids: &[String]) {
    if !ids.is_empty() {
        let words = words.iter().copied();
        propagate_all(keyspace, words.chain(ids.iter().map(|id| id.as_bytes())));
    }
}

/// The ids in a reply. Fields and values that look like ids are included; that is harmless, since only their actual
/// state is propagated.
fn ids_in(reply: &[u8]) -> Vec<StreamId> {
    let texts = texts(reply).into_iter();
    let ids = texts.filter(|text| text.len() < 42 && text.contains(&b'-'));
    ids.filter_map(|text| ids::id(text, 0).ok()).collect()
}

/// XREADGROUP: the group's read position, and the entries that were delivered.
fn read_for_group(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let Ok(request) = StreamsRequest::parse(call, true) else {
        return false;
    };
    let (name, consumer) = request.group.unwrap_or_default();
    // NOACK applies to new entries only: claiming, or reading the history, still counts as a delivery.
    let reads_history = request.streams().any(|(_, id)| id != b">");
    let ids = match request.no_ack && !reads_history && request.claim_idle_ms.is_none() {
        true => Vec::new(),
        false => ids_in(reply),
    };
    for (key, _) in request.streams() {
        let stream = keyspace.peek_as::<Stream>(key, call.now).ok().flatten();
        let Some(group) = stream.and_then(|stream| stream.group(name)) else {
            return false;
        };
        let reader = group.consumer(consumer);
        // Any other consumer is created by the propagation of its deliveries.
        if request.no_ack || reader.is_some_and(|reader| reader.active_ms.is_none()) {
            let words = [b"XGROUP", &b"CREATECONSUMER"[..], key, name, consumer];
            propagate(keyspace, words);
        }
        if !reply.starts_with(b"*-1") && !reply.starts_with(b"_") {
            tell_pending(keyspace, call, (key, name), &ids, false);
        }
    }
    true
}

/// XCLAIM: the ids are in the arguments.
fn claimed(keyspace: &mut Keyspace, call: &Call, _: &[u8]) -> bool {
    let ids = call.args.from(5).map_while(|text| ids::id(text, 0).ok());
    let ids: Vec<StreamId> = ids.collect();
    tell_pending(keyspace, call, (call.arg(1), call.arg(2)), &ids, true)
}

/// XAUTOCLAIM: the ids are in the reply, after the cursor.
fn claimed_by_itself(keyspace: &mut Keyspace, call: &Call, reply: &[u8]) -> bool {
    let ids = ids_in(reply);
    let behind = ids.get(1..).unwrap_or_default();
    tell_pending(keyspace, call, (call.arg(1), call.arg(2)), behind, true)
}

/// Propagates a group's read position, and the consumer and delivery time of those `ids` that are pending. With
/// `may_free`, acknowledges those that are not.
fn tell_pending(
    keyspace: &mut Keyspace,
    call: &Call,
    (key, name): (&[u8], &[u8]),
    ids: &[StreamId],
    may_free: bool,
) -> bool {
    let Ok(Some(stream)) = keyspace.peek_as::<Stream>(key, call.now) else {
        return false;
    };
    let Some(group) = stream.group(name) else {
        return false;
    };
    let last = group.last_id.to_string();
    let read = group
        .entries_read
        .map_or(-1, |read| read as i64)
        .to_string();
    let (pending, free) = standing(stream, group, ids);
    let words = [&b"XGROUP"[..], b"SETID", key, name, last.as_bytes()];
    let read = [&b"ENTRIESREAD"[..], read.as_bytes()];
    propagate_all(keyspace, words.into_iter().chain(read));
    for (of, ids) in pending {
        let words = [&b"XCLAIM"[..], key, name, &of.consumer, b"0"].into_iter();
        let behind = [&b"TIME"[..], of.time.as_bytes(), b"RETRYCOUNT"].into_iter();
        let behind = behind.chain([of.count.as_bytes(), b"FORCE", b"JUSTID"]);
        let ids = ids.iter().map(|id| id.as_bytes());
        propagate_all(keyspace, words.chain(ids).chain(behind));
    }
    if may_free {
        tell_ids(keyspace, &[b"XACK", key, name], &free);
    }
    true
}

/// The state shared by ids that were delivered together.
#[derive(PartialEq, Eq)]
struct Delivery {
    consumer: Vec<u8>,
    time: String,
    count: String,
}

/// Splits ids into those that are pending and those that are not. A deleted entry that is still pending is skipped: its
/// state has not changed, and claiming it would drop it from the pending list.
fn standing(
    stream: &Stream,
    group: &ConsumerGroup,
    ids: &[StreamId],
) -> (Vec<(Delivery, Vec<String>)>, Vec<String>) {
    let (mut pending, mut free) = (Vec::<(Delivery, Vec<String>)>::new(), Vec::new());
    for id in ids {
        let Some(entry) = group.pending_entry(*id) else {
            free.push(id.to_string());
            continue;
        };
        if entry.is_released() || stream.entry(*id).is_none() {
            continue;
        }
        let of = Delivery {
            consumer: group.owner(entry).to_vec(),
            time: entry.delivered_ms().to_string(),
            count: entry.deliveries.to_string(),
        };
        match pending.last_mut().filter(|(last, _)| *last == of) {
            Some((_, ids)) => ids.push(id.to_string()),
            None => pending.push((of, vec![id.to_string()])),
        }
    }
    (pending, free)
}
