//! XINFO: information about a stream, its groups and their consumers.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{
    ConsumerGroup, Keyspace, Producers, Stream, StreamConsumer, StreamId, StreamLog,
};

use super::groups::no_group_in_key;
use super::ids::write_id;
use super::read::{write_entries, write_entry};
use crate::{Call, CommandError, CommandResult};

/// The number of entries shown per list if COUNT is not given.
const SHOWN: usize = 10;

fn stream_at<'a>(keyspace: &'a Keyspace, call: &Call) -> Result<&'a Stream, CommandError> {
    let stream = keyspace.get_as::<Stream>(call.arg(2), call.now)?;
    stream.ok_or(CommandError::NoSuchKey)
}

fn field(reply: &mut Reply, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.int(value);
}

fn id_field(reply: &mut Reply, name: &str, id: StreamId) {
    reply.bulk(name.as_bytes());
    write_id(reply, id);
}

fn number_or_null(reply: &mut Reply, name: &str, value: Option<i64>) {
    reply.bulk(name.as_bytes());
    match value {
        Some(value) => reply.int(value),
        None => reply.null(),
    }
}

/// Begins both forms of XINFO STREAM, in which `more` fields follow.
fn write_counts(
    keyspace: &Keyspace,
    stream: &StreamLog,
    call: &Call,
    more: usize,
    reply: &mut Reply,
) -> CommandResult {
    let producers = stream.producers.as_deref();
    reply.expect(producers.map_or(0, Producers::count))?;
    reply.map(
        more + if call.has(Old::StreamsHaveNoIdempotence) {
            7
        } else {
            13
        },
    );
    field(reply, "length", stream.len() as i64);
    field(reply, "radix-tree-keys", stream.node_count() as i64);
    // Redis' radix tree has a root node in addition to its leaves.
    field(reply, "radix-tree-nodes", stream.node_count() as i64 + 1);
    id_field(reply, "last-generated-id", stream.last_id);
    id_field(reply, "max-deleted-entry-id", stream.max_deleted_id);
    field(reply, "entries-added", stream.entries_added as i64);
    id_field(reply, "recorded-first-entry-id", stream.first_id());
    if !call.has(Old::StreamsHaveNoIdempotence) {
        let (window, now_ms) = (stream.window(keyspace.limits()), keyspace.wall_ms(call.now));
        let (names, ids) = producers.map_or((0, 0), |it| it.tracked(now_ms));
        let (added, duplicates) = producers.map_or((0, 0), |it| (it.added, it.duplicates));
        field(reply, "idmp-duration", window.seconds as i64);
        field(reply, "idmp-maxsize", window.ids_max as i64);
        field(reply, "pids-tracked", names as i64);
        field(reply, "iids-tracked", ids as i64);
        field(reply, "iids-added", added as i64);
        field(reply, "iids-duplicates", duplicates as i64);
    }
    Ok(())
}

pub(super) fn stream(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let stream = stream_at(keyspace, call)?;
    if call.len() > 3 {
        return full(keyspace, stream, call, reply);
    }
    write_counts(keyspace, stream, call, 3, reply)?;
    field(reply, "groups", stream.group_count() as i64);
    let ends = [
        ("first-entry", stream.entry(stream.first_id())),
        (
            "last-entry",
            stream.last_entry_id().and_then(|id| stream.entry(id)),
        ),
    ];
    for (name, entry) in ends {
        reply.bulk(name.as_bytes());
        match entry {
            Some(entry) => write_entry(&entry, reply),
            None => reply.null(),
        }
    }
    Ok(())
}

/// `FULL [COUNT count]`.
fn full(keyspace: &Keyspace, stream: &StreamLog, call: &Call, reply: &mut Reply) -> CommandResult {
    let count =
        match call.len() {
            4 if call.is_word(3, "FULL") => SHOWN,
            6 if call.is_word(3, "FULL") && call.is_word(4, "COUNT") => match call.int(5)? {
                ..=-1 => SHOWN,
                0 => usize::MAX,
                count => count as usize,
            },
            _ => return Err(CommandError::new(
                "ERR unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.",
            )),
        };
    let pending = stream
        .groups()
        .map(|(_, group)| 2 * group.pending().min(count));
    reply.expect(stream.len().min(count) + pending.sum::<usize>())?;
    write_counts(keyspace, stream, call, 2, reply)?;
    reply.bulk(b"entries");
    write_entries(|| stream.entries_from(StreamId::MIN).take(count), reply);
    reply.bulk(b"groups");
    reply.array(stream.group_count());
    for (name, group) in stream.groups() {
        reply.map(7 + usize::from(!call.has(Old::StreamsHaveNoIdempotence)));
        reply.bulk(b"name");
        reply.bulk(name);
        write_progress(stream, group, reply);
        field(reply, "pel-count", group.pending() as i64);
        if !call.has(Old::StreamsHaveNoIdempotence) {
            field(reply, "nacked-count", group.released_count() as i64);
        }
        reply.bulk(b"pending");
        reply.array(group.pending().min(count));
        for (id, entry) in group.pending_from(StreamId::MIN).take(count) {
            reply.array(4);
            write_id(reply, id);
            reply.bulk(group.owner(entry));
            reply.int(entry.delivered_ms() as i64);
            reply.int(entry.deliveries as i64);
        }
        reply.bulk(b"consumers");
        reply.array(group.consumer_count());
        group
            .consumers()
            .for_each(|consumer| write_consumer(group, consumer, count, reply));
    }
    Ok(())
}

fn write_consumer(
    group: &ConsumerGroup,
    consumer: &StreamConsumer,
    count: usize,
    reply: &mut Reply,
) {
    reply.map(5);
    reply.bulk(b"name");
    reply.bulk(&consumer.name);
    field(reply, "seen-time", consumer.seen_ms as i64);
    field(
        reply,
        "active-time",
        consumer.active_ms.map_or(-1, |ms| ms as i64),
    );
    field(reply, "pel-count", consumer.pending() as i64);
    reply.bulk(b"pending");
    reply.array(consumer.pending().min(count));
    for (id, entry) in group.pending_of(&consumer.name, StreamId::MIN).take(count) {
        reply.array(3);
        write_id(reply, id);
        reply.int(entry.delivered_ms() as i64);
        reply.int(entry.deliveries as i64);
    }
}

/// Writes a group's read position and its lag.
fn write_progress(stream: &StreamLog, group: &ConsumerGroup, reply: &mut Reply) {
    id_field(reply, "last-delivered-id", group.last_id);
    number_or_null(
        reply,
        "entries-read",
        group.entries_read.map(|read| read as i64),
    );
    number_or_null(reply, "lag", lag(stream, group));
}

/// The number of entries that a group has yet to read; `None` if deletions make that unknown.
fn lag(stream: &StreamLog, group: &ConsumerGroup) -> Option<i64> {
    let first = stream.first_id();
    if stream.is_empty() {
        return Some(0);
    }
    if group.last_id < first && stream.max_deleted_id < first {
        return Some(stream.len() as i64);
    }
    let known = group
        .entries_read
        .filter(|_| !stream.has_gaps_from(group.last_id));
    let read = known.or_else(|| stream.entries_up_to(group.last_id));
    read.map(|read| stream.entries_added as i64 - read as i64)
}

pub(super) fn groups(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let stream = stream_at(keyspace, call)?;
    reply.array(stream.group_count());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(name);
        field(reply, "consumers", group.consumer_count() as i64);
        field(reply, "pending", group.pending() as i64);
        write_progress(stream, group, reply);
    }
    Ok(())
}

pub(super) fn consumers(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let stream = stream_at(keyspace, call)?;
    let group = stream
        .group(call.arg(3))
        .ok_or_else(|| no_group_in_key(call))?;
    let now_ms = keyspace.wall_ms(call.now);
    reply.array(group.consumer_count());
    for consumer in group.consumers() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(&consumer.name);
        field(reply, "pending", consumer.pending() as i64);
        field(
            reply,
            "idle",
            now_ms.saturating_sub(consumer.seen_ms) as i64,
        );
        let inactive = consumer
            .active_ms
            .map(|ms| now_ms.saturating_sub(ms) as i64);
        field(reply, "inactive", inactive.unwrap_or(-1));
    }
    Ok(())
}
