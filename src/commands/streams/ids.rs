//! Parses and writes stream entry ids.

use ringfort_protocol::Reply;
use ringfort_store::StreamId;

use crate::CommandError;

const INVALID: CommandError =
    CommandError::Fixed(&"ERR Invalid stream ID specified as stream command argument");

/// Parses `ms-seq`, or `ms` alone, in which case the sequence number is `seq`.
pub(super) fn id(text: &[u8], seq: u64) -> Result<StreamId, CommandError> {
    let mut parts = text.splitn(2, |byte| *byte == b'-');
    let ms = parts.next().and_then(number).ok_or(INVALID)?;
    let seq = parts.next().map_or(Some(seq), number).ok_or(INVALID)?;
    Ok(StreamId::new(ms, seq))
}

fn number(text: &[u8]) -> Option<u64> {
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The id of an entry that is to be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewId {
    Auto,
    /// `ms-*`: the next sequence number for that time.
    AutoSeq(u64),
    Given(StreamId),
}

impl NewId {
    pub fn parse(text: &[u8]) -> Result<Self, CommandError> {
        match text {
            b"*" => Ok(NewId::Auto),
            _ => match text.strip_suffix(b"-*").map(number) {
                Some(ms) => ms.map(NewId::AutoSeq).ok_or(INVALID),
                None => id(text, 0).map(NewId::Given),
            },
        }
    }

    /// The actual id in a stream whose last id is `last`; `None` if it would not be greater.
    pub fn behind(self, last: StreamId, now_ms: u64) -> Option<StreamId> {
        let wanted = match self {
            NewId::Auto if now_ms > last.ms => Some(StreamId::new(now_ms, 0)),
            NewId::Auto => last.next(),
            NewId::AutoSeq(ms) if ms == last.ms => {
                let seq = last.seq.checked_add(1);
                seq.map(|seq| StreamId::new(ms, seq))
            }
            NewId::AutoSeq(ms) => Some(StreamId::new(ms, 0)),
            NewId::Given(id) => Some(id),
        };
        wanted.filter(|id| *id > last)
    }
}

/// Parses a range bound: `-`, `+`, an id, or `(id` for an exclusive bound.
pub(super) fn start(text: &[u8]) -> Result<StreamId, CommandError> {
    match text.strip_prefix(b"(").filter(|rest| !rest.is_empty()) {
        Some(text) => id(text, 0)?
            .next()
            .ok_or(CommandError::new("ERR invalid start ID for the interval")),
        None => id_or_limit(text, 0),
    }
}

pub(super) fn end(text: &[u8]) -> Result<StreamId, CommandError> {
    match text.strip_prefix(b"(").filter(|rest| !rest.is_empty()) {
        Some(text) => id(text, u64::MAX)?
            .previous()
            .ok_or(CommandError::new("ERR invalid end ID for the interval")),
        None => id_or_limit(text, u64::MAX),
    }
}

/// As [`id`], or `-` and `+` for the smallest and the greatest id.
pub(super) fn id_or_limit(text: &[u8], seq: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => id(text, seq),
    }
}

pub(super) fn write_id(reply: &mut Reply, id: StreamId) {
    let (mut ms, mut seq) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (ms, seq) = (ms.format(id.ms).as_bytes(), seq.format(id.seq).as_bytes());
    let mut text = [b'-'; 41];
    text[..ms.len()].copy_from_slice(ms);
    let end = ms.len() + 1 + seq.len();
    text[ms.len() + 1..end].copy_from_slice(seq);
    reply.bulk(&text[..end]);
}
