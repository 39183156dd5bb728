//! Streams in the RDB format, with their groups.

use super::output::Output;
use super::wire::{put_blob, put_len, BadFormat, Reader};
use super::{kind, listpack, Decoding, Form};
use crate::stream::{ConsumerGroup, StreamNode};
use crate::{IdempotencyWindow, Limits, Producers, Stream, StreamId, StreamLog};

/// The `entries_read` value of a group whose progress is unknown.
const UNKNOWN: u64 = u64::MAX;
/// In [`Form::Exact`]: the stream has no window of its own, and follows the settings.
const NO_WINDOW: IdempotencyWindow = IdempotencyWindow {
    seconds: 0,
    ids_max: 0,
};

/// The oldest layout that holds all of a stream's state, so that older readers can load it.
pub(super) fn kind_of(stream: &Stream) -> u8 {
    match () {
        () if stream.groups().any(|it| it.1.released_count() > 0) => kind::STREAM_5,
        () if stream.producers.is_some() => kind::STREAM_4,
        () => kind::STREAM_3,
    }
}

/// `kind`: version 2 of the layout or a later one.
pub(super) fn put_stream(stream: &Stream, kind: u8, form: Form, out: &mut Output) {
    if let (Form::Exact, version @ 1..) = (form, stream.metadata_version) {
        out.push(kind::STREAM_VERSIONED);
        out.extend_from_slice(&version.to_le_bytes());
    }
    out.push(kind);
    put_len(out, stream.node_count());
    for (master, node) in stream.nodes() {
        put_blob(out, &master.to_bytes());
        put_len(out, node.bytes());
        node.pack_into(out);
        out.flush_if_full();
    }
    put_len(out, stream.len());
    put_id(out, stream.last_id);
    put_id(out, stream.first_id());
    put_id(out, stream.max_deleted_id);
    put_len(out, stream.entries_added as usize);
    put_len(out, stream.group_count());
    for (name, group) in stream.groups() {
        put_blob(out, name);
        put_group(group, kind, out);
    }
    if kind >= kind::STREAM_4 {
        let window = match form {
            Form::Dump => IdempotencyWindow::of(&Limits::default()),
            Form::Exact => NO_WINDOW,
        };
        let none = Producers::new(window);
        put_producers(stream.producers.as_deref().unwrap_or(&none), out);
    }
}

fn put_producers(producers: &Producers, out: &mut Vec<u8>) {
    put_len(out, producers.window().seconds as usize);
    put_len(out, producers.window().ids_max as usize);
    put_len(out, producers.count());
    for producer in producers.iter() {
        put_blob(out, producer.name());
        put_len(out, producer.ids().len());
        for (id, entry) in producer.ids() {
            put_blob(out, id);
            put_id(out, entry);
        }
    }
    put_len(out, producers.added as usize);
    put_len(out, producers.duplicates as usize);
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_len(out, id.ms as usize);
    put_len(out, id.seq as usize);
}

fn put_group(group: &ConsumerGroup, kind: u8, out: &mut Output) {
    put_id(out, group.last_id);
    put_len(out, group.entries_read.unwrap_or(UNKNOWN) as usize);
    put_len(out, group.pending());
    for (id, entry) in group.pending_from(StreamId::MIN) {
        out.extend_from_slice(&id.to_bytes());
        out.extend_from_slice(&entry.delivered_ms().to_le_bytes());
        put_len(out, entry.deliveries as usize);
        out.flush_if_full();
    }
    put_len(out, group.consumer_count());
    for consumer in group.consumers() {
        put_blob(out, &consumer.name);
        out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
        if kind >= kind::STREAM_3 {
            // -1 means never.
            let active = consumer.active_ms.unwrap_or(u64::MAX);
            out.extend_from_slice(&active.to_le_bytes());
        }
        put_len(out, consumer.pending());
        for id in consumer.pending_ids() {
            out.extend_from_slice(&id.to_bytes());
        }
    }
    if kind == kind::STREAM_5 {
        put_len(out, group.released_count());
        for (id, _) in group.released() {
            out.extend_from_slice(&id.to_bytes());
        }
    }
}

/// Version 1 stores no stream metadata but the length and last id, and version 2 lacks the consumers' active time.
/// Version 4 adds the producers' idempotent ids, and version 5 the entries that consumers have released.
pub(super) fn read_stream(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Stream, BadFormat> {
    let count = reader.count(2)?;
    let mut nodes: Vec<(StreamId, StreamNode)> = Vec::with_capacity(count);
    for _ in 0..count {
        let master = reader.string()?;
        let master = StreamId::from_bytes((&*master).try_into().map_err(|_| BadFormat)?);
        let node = StreamNode::checked(&listpack(reader)?, master).ok_or(BadFormat)?;
        let last = nodes
            .last()
            .and_then(|(id, node)| Some(node.entries_back(*id).next()?.id));
        if last.is_some_and(|last| last >= master) {
            return Err(BadFormat);
        }
        nodes.push((master, node));
    }
    let mut log = StreamLog::from_nodes(nodes);
    let len = reader.len()?;
    log.last_id = read_id(reader)?;
    if len != log.len() || log.last_entry_id().is_some_and(|last| last > log.last_id) {
        return Err(BadFormat);
    }
    log.entries_added = len as u64;
    if kind != kind::STREAM {
        let first = read_id(reader)?;
        if first != log.first_id() {
            return Err(BadFormat);
        }
        log.max_deleted_id = read_id(reader)?;
        log.entries_added = reader.len()? as u64;
    }
    for _ in 0..reader.count(4)? {
        let name = reader.string()?;
        let group = read_group(kind, reader, &log)?;
        if !log.add_group(&name, group) {
            return Err(BadFormat);
        }
    }
    if kind >= kind::STREAM_4 {
        log.producers = read_producers(reader, decoding)?.map(Box::new);
    }
    Ok(Stream::from(log))
}

/// Reads what follows [`kind::STREAM_VERSIONED`].
pub(super) fn read_versioned(reader: &mut Reader<'_>) -> Result<Stream, BadFormat> {
    let version = reader.u32()?;
    let kind @ (kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5) = reader.byte()? else {
        return Err(BadFormat);
    };
    let mut stream = read_stream(kind, reader, Decoding::Exact)?;
    stream.metadata_version = version;
    Ok(stream)
}

/// `None` for a stream that has never used idempotent ids. Redis writes its defaults for every stream.
fn read_producers(
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Option<Producers>, BadFormat> {
    let (seconds, ids_max) = (reader.len()? as u64, reader.len()? as u64);
    let mut producers = Producers::new(IdempotencyWindow {
        seconds: seconds.clamp(1, IdempotencyWindow::LARGEST.seconds),
        ids_max: ids_max.clamp(1, IdempotencyWindow::LARGEST.ids_max),
    });
    for _ in 0..reader.count(2)? {
        let name = reader.string()?;
        for _ in 0..reader.count(3)? {
            let id = reader.string()?;
            producers.record(&name, &id, read_id(reader)?);
        }
    }
    (producers.added, producers.duplicates) = (reader.len()? as u64, reader.len()? as u64);
    let window_if_unused = match decoding {
        Decoding::Exact => NO_WINDOW,
        Decoding::Natural(limits) => IdempotencyWindow::of(limits),
    };
    let is_unused = producers.count() == 0
        && (producers.added, producers.duplicates) == (0, 0)
        && window_if_unused == IdempotencyWindow { seconds, ids_max };
    Ok((!is_unused).then_some(producers))
}

fn read_id(reader: &mut Reader<'_>) -> Result<StreamId, BadFormat> {
    Ok(StreamId::new(reader.len()? as u64, reader.len()? as u64))
}

fn read_raw_id(reader: &mut Reader<'_>) -> Result<StreamId, BadFormat> {
    reader.array().map(StreamId::from_bytes)
}

fn read_group(
    kind: u8,
    reader: &mut Reader<'_>,
    log: &StreamLog,
) -> Result<ConsumerGroup, BadFormat> {
    let last_id = read_id(reader)?;
    let entries_read = match kind {
        kind::STREAM => log.entries_up_to(last_id),
        _ => Some(reader.len()? as u64).filter(|read| *read != UNKNOWN),
    };
    let mut group = ConsumerGroup::new(last_id, entries_read);
    // The owners of the pending entries are listed later, with the consumers.
    let pending = (0..reader.count(25)?).map(|_| {
        let (id, delivered_ms) = (read_raw_id(reader)?, reader.u64()?);
        Ok((id, (delivered_ms, reader.len()? as u64)))
    });
    let pending = pending.collect::<Result<Vec<_>, BadFormat>>()?;
    if !pending.is_sorted_by(|a, b| a.0 < b.0) {
        return Err(BadFormat);
    }
    for _ in 0..reader.count(10)? {
        let name = reader.string()?;
        let seen_ms = reader.u64()?;
        let active_ms = match kind {
            kind::STREAM | kind::STREAM_2 => Some(seen_ms),
            _ => Some(reader.u64()?).filter(|ms| *ms != u64::MAX),
        };
        if !group.add_consumer(&name, seen_ms) {
            return Err(BadFormat);
        }
        if let Some(consumer) = group.consumer_mut(&name) {
            consumer.active_ms = active_ms;
        }
        assign(reader, &mut group, Some(&name), &pending)?;
    }
    if kind == kind::STREAM_5 {
        assign(reader, &mut group, None, &pending)?;
    }
    match group.pending() == pending.len() {
        true => Ok(group),
        false => Err(BadFormat),
    }
}

/// Reads the ids that are pending for a consumer or, if `consumer` is `None`, the released ids.
fn assign(
    reader: &mut Reader<'_>,
    group: &mut ConsumerGroup,
    consumer: Option<&[u8]>,
    pending: &[(StreamId, (u64, u64))],
) -> Result<(), BadFormat> {
    for _ in 0..reader.count(16)? {
        let id = read_raw_id(reader)?;
        let at = pending
            .binary_search_by_key(&id, |it| it.0)
            .map_err(|_| BadFormat)?;
        if group.is_pending(id) {
            return Err(BadFormat);
        }
        let (delivered_ms, deliveries) = pending[at].1;
        match consumer {
            Some(name) => group.deliver(id, name, delivered_ms, deliveries),
            None => group.release(id, deliveries),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{
        decode_value, dump, encode_value, for_older_redis, for_older_replica, restore,
    };
    use super::{kind, Decoding, Form};
    use crate::{Limits, Stream, StreamId, Value, ValueRef};

    /// As from a snapshot.
    fn reloaded(stream: &Stream) -> Stream {
        let mut bytes = Vec::new();
        encode_value(ValueRef::Stream(stream), Form::Exact, &mut bytes);
        match decode_value(&bytes, Decoding::Exact) {
            Ok(Value::Stream(stream)) => stream,
            other => panic!("{other:?}"),
        }
    }

    fn restored(hex: &str) -> Stream {
        let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let payload: Vec<u8> = (0..hex.len()).step_by(2).map(digits).collect();
        match restore(&payload, &Limits::default(), false) {
            Ok(Value::Stream(stream)) => stream,
            other => panic!("{other:?}"),
        }
    }

    /// Streams of Redis 8.6 were refused, and with them the whole dump in which one stood.
    #[test]
    fn streams_of_redis_8_6_keep_their_idempotent_ids() {
        // One producer has sent two entries, the first of them twice, and another one a third.
        let stream = restored("1a0110000000000000000100000000000000014044440000001400020101010101816102000103010001000181620204010201f42b8d719fa201000009dfff0281620204010201f42b8d719fa20100000900018162020401ff0281000001a29f718d2c0181000001a29f718d2c0001010301016701010101000000000000000100000000000000012b8d719fa2010000010101632b8d719fa20100002b8d719fa20100000100000000000000010000000000000001406440640201700102693181000001a29f718d2c0001710102693281000001a29f718d2c0102010d002acc9e4441d1170c");
        let ids: Vec<String> = stream
            .entries_from(StreamId::MIN)
            .map(|entry| entry.id.to_string())
            .collect();
        assert_eq!(ids, ["1797971348780-0", "1797971348780-1"]);
        let group = stream.group(b"g").expect("it had one");
        assert_eq!((group.pending(), group.consumer_count()), (1, 1));
        let ours = dump(ValueRef::Stream(&stream), false);
        assert_eq!((ours[0], ours[ours.len() - 10]), (kind::STREAM_4, 13));
        assert_eq!(for_older_redis(&ours), None, "MIGRATE would lose the ids");
        assert_eq!(for_older_replica(&ours).unwrap()[0], kind::STREAM_2);
        let producers = reloaded(&stream).producers.take().expect("it had two");
        let found = producers.find(b"q", b"i2", 0);
        assert_eq!(found, Some(StreamId::new(1_797_971_348_780, 1)));
        assert_eq!((producers.added, producers.duplicates), (2, 1));
    }

    #[test]
    fn streams_of_redis_8_8_keep_their_released_entries() {
        // Three entries were delivered to c, and XNACK has given the first and the last back.
        let stream = restored("1b011000000000000000010000000000000001333300000014000301000101018161020001020100010001816202040102010101000181620204010201020100018162020401ff0303010101000003010167030103030000000000000001000000000000000100000000000000000100000000000000020000000000000001908d719fa20100000100000000000000030000000000000001000000000000000000010163908d719fa2010000908d719fa20100000100000000000000020000000000000001020000000000000001000000000000000100000000000000030000000000000001406440640000000e007a73de4e5f569e8b");
        let group = stream.group(b"g").expect("it had one");
        let pending = group.pending_from(StreamId::MIN);
        let pending: Vec<_> = pending
            .map(|(id, entry)| (id.ms, group.owner(entry), entry.deliveries))
            .collect();
        assert_eq!(pending, [(1, &b""[..], 1), (2, b"c", 1), (3, b"", 0)]);
        let mut copy = reloaded(&stream);
        let group = copy.group(b"g").expect("it had one");
        let released: Vec<_> = group.released().map(|(id, _)| id.ms).collect();
        assert_eq!((released, group.consumer_count()), (vec![1, 3], 1));
        assert!(copy.producers.is_none());
        assert_eq!(super::kind_of(&copy), kind::STREAM_5);
        copy.downgrade();
        assert_eq!(super::kind_of(&copy), kind::STREAM_3);
        assert_eq!(
            copy.group(b"g").unwrap().consumer(b"").unwrap().pending(),
            2
        );
    }
}
