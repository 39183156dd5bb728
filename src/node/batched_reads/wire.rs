//! The frames of batched reads. They use the Raft link, which carries both directions on one connection, and may lose frames.
//!
//! ```text
//! request   0x80 | batch u64 | map version u32 | read ...
//! read      kind u8 | protocol u8 | database u16 | count u8 | [ index u64 ] | count x ( length u16 | bytes )
//! response  0x81 | batch u64 | one answer for each read
//! answer    length u32 | number u64 | reply
//! ```
//!
//! Numbers are little-endian. Only a [`Kind::Indexed`] has an index. A refusal has the largest length, and no reply. The lower half of the
//! number is the duration of the read in nanoseconds. For a [`Kind::Aged`], the upper half is the age of its key in microseconds. If the
//! asker counts the lookup, bit 31 says that it was a hit, and bit 30 that it was a miss.

use std::ops::Range;

use ringfort_cluster::MapVersion;
use ringfort_protocol::{Args, Proto, Span};
use ringfort_store::LookupCounts;

use crate::forward::codec::take_array;

pub const REQUEST: u8 = 0x80;
pub const RESPONSE: u8 = 0x81;
pub const REQUEST_HEAD_BYTES: usize = 13;
/// The size of one read's arguments.
pub const ARGS_BYTES_MAX: usize = 4 << 10;
const ANSWER_HEAD_BYTES: usize = 12;
const NANOS_MAX: u32 = (1 << 30) - 1;
const REFUSED: u32 = u32::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only nodes of 0.6.0 send these two, and have to ask the leader instead.
    Withdrawn,
    Indexed,
    Command,
    /// Asks only whether the read would be answered.
    Probe,
    /// A command whose hit or miss the asker counts, if it uses the reply.
    Uncounted,
    /// The same, and asks for how long the key has had its value.
    Aged,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReadHead {
    pub kind: Kind,
    pub proto: Proto,
    pub database: u16,
}

#[derive(Debug, PartialEq)]
pub struct Answer<'a> {
    pub number: u64,
    /// `None` for a refusal.
    pub reply: Option<&'a [u8]>,
}

impl Answer<'_> {
    pub fn nanos(&self) -> u32 {
        self.number as u32 & NANOS_MAX
    }

    pub fn lookups(&self) -> LookupCounts {
        let (hits, misses) = (self.number >> 31 & 1, self.number >> 30 & 1);
        LookupCounts { hits, misses }
    }

    pub fn age_us(&self) -> u32 {
        (self.number >> 32) as u32
    }
}

#[inline]
pub fn number_of(nanos: u64, age_us: u64, lookups: LookupCounts) -> u64 {
    let found = lookups.hits.min(1) << 31 | lookups.misses.min(1) << 30;
    u64::from(saturated(age_us)) << 32 | found | nanos.min(NANOS_MAX.into())
}

#[inline]
pub fn saturated(number: u64) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

#[inline]
pub fn fits(args: &Args) -> bool {
    args.len() <= u8::MAX.into() && args.payload_bytes() <= ARGS_BYTES_MAX
}

pub fn put_request_head(out: &mut Vec<u8>, batch: u64, version: MapVersion) {
    out.push(REQUEST);
    out.extend(batch.to_le_bytes());
    out.extend(version.0.to_le_bytes());
}

pub fn request_head(frame: &[u8]) -> Option<(u64, MapVersion)> {
    let bytes = &mut frame.get(1..)?;
    let batch = u64::from_le_bytes(take_array(bytes)?);
    Some((batch, MapVersion(u32::from_le_bytes(take_array(bytes)?))))
}

/// The arguments must [fit](fits).
#[inline]
pub fn put_read(out: &mut Vec<u8>, head: ReadHead, args: &Args) {
    let kind = match head.kind {
        Kind::Withdrawn => 0,
        Kind::Command => 1,
        Kind::Probe => 2,
        Kind::Indexed => unreachable!("it is only received"),
        Kind::Aged => 4,
        Kind::Uncounted => 5,
    };
    let [low, high] = head.database.to_le_bytes();
    out.extend_from_slice(&[
        kind,
        u8::from(head.proto == Proto::Resp3),
        low,
        high,
        args.len() as u8,
    ]);
    for arg in args.from(0) {
        out.extend_from_slice(&(arg.len() as u16).to_le_bytes());
        out.extend_from_slice(arg);
    }
}

/// Parses the read at `at` and advances past it. Returns the range of `spans` to which its arguments were added.
#[inline]
pub fn take_read(
    frame: &[u8],
    at: &mut usize,
    spans: &mut Vec<Span>,
) -> Option<(ReadHead, Range<usize>)> {
    let (bytes, first) = (&mut frame.get(*at..)?, spans.len());
    let [kind, proto, low, high, count] = take_array(bytes)?;
    let head = ReadHead {
        kind: match kind {
            0 => Kind::Withdrawn,
            1 => Kind::Command,
            2 => Kind::Probe,
            3 => take_array::<8>(bytes).map(|_| Kind::Indexed)?,
            4 => Kind::Aged,
            5 => Kind::Uncounted,
            _ => return None,
        },
        proto: *[Proto::Resp2, Proto::Resp3].get(usize::from(proto))?,
        database: u16::from_le_bytes([low, high]),
    };
    for _ in 0..count {
        let length = usize::from(u16::from_le_bytes(take_array(bytes)?));
        let start = frame.len() - bytes.len();
        *bytes = bytes.get(length..)?;
        spans.push((start as u32, (start + length) as u32));
    }
    *at = frame.len() - bytes.len();
    (count > 0).then_some((head, first..spans.len()))
}

pub fn put_response_head(out: &mut Vec<u8>, batch: u64) {
    out.push(RESPONSE);
    out.extend(batch.to_le_bytes());
}

pub fn take_response_head(bytes: &mut &[u8]) -> Option<u64> {
    take_array::<1>(bytes)?;
    take_array(bytes).map(u64::from_le_bytes)
}

/// `read` appends the reply. It returns the number, and whether it has answered.
#[inline]
pub fn put_answer(out: &mut Vec<u8>, read: impl FnOnce(&mut Vec<u8>) -> (u64, bool)) {
    let head = out.len();
    out.extend_from_slice(&[0; ANSWER_HEAD_BYTES]);
    let (start, (number, is_answered)) = (out.len(), read(out));
    let length = if is_answered {
        (out.len() - start) as u32
    } else {
        REFUSED
    };
    out[head..head + 4].copy_from_slice(&length.to_le_bytes());
    out[head + 4..start].copy_from_slice(&number.to_le_bytes());
}

#[inline]
pub fn take_answer<'a>(bytes: &mut &'a [u8]) -> Option<Answer<'a>> {
    let length = u32::from_le_bytes(take_array(bytes)?);
    let number = u64::from_le_bytes(take_array(bytes)?);
    let reply = match length {
        REFUSED => None,
        _ => Some(bytes.split_off(..length as usize)?),
    };
    Some(Answer { number, reply })
}

#[cfg(test)]
mod tests {
    use ringfort_protocol::OwnedArgs;

    use super::*;

    #[test]
    fn a_request_round_trips_and_a_truncated_one_is_rejected() {
        for kind in [
            Kind::Withdrawn,
            Kind::Command,
            Kind::Probe,
            Kind::Aged,
            Kind::Uncounted,
        ] {
            let head = ReadHead {
                kind,
                proto: Proto::Resp3,
                database: 300,
            };
            let (mut frame, mut spans, args) = (
                Vec::new(),
                Vec::new(),
                OwnedArgs::new(["HGET", "", "field"]),
            );
            put_request_head(&mut frame, 9, MapVersion(70_000));
            put_read(&mut frame, head, &args.as_args());
            assert_eq!(request_head(&frame), Some((9, MapVersion(70_000))));
            let mut at = REQUEST_HEAD_BYTES;
            assert_eq!(take_read(&frame, &mut at, &mut spans), Some((head, 0..3)));
            assert!(
                at == frame.len() && Args::new(&frame, &spans).from(0).eq(args.as_args().from(0))
            );
            for end in 0..frame.len() {
                assert_eq!(
                    take_read(&frame[..end], &mut { REQUEST_HEAD_BYTES }, &mut spans),
                    None
                );
            }
        }
    }

    #[test]
    fn an_empty_reply_is_not_a_refusal() {
        for reply in [Some(&b":1\r\n"[..]), Some(b""), None] {
            let mut frame = Vec::new();
            put_answer(&mut frame, |out| {
                (5, reply.map(|it| out.extend(it)).is_some())
            });
            assert_eq!(
                take_answer(&mut &frame[..]),
                Some(Answer { number: 5, reply })
            );
            assert_eq!(take_answer(&mut &frame[..frame.len() - 1]), None);
        }
    }
}
