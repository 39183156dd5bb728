//! Avoids copying arguments of a megabyte or more: the entry is built around such an argument, in the buffer that
//! already holds it. The same works for consecutive arguments that are already in entry format ([`laid_out`]).

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::{
    length, BatchBuilder, EntryError, EntrySpan, Header, Stamp, ENTRY_BYTES_MAX, HEADER_BYTES,
};
use crate::codec;

/// A shorter argument is copied.
const LARGE_BYTES_MIN: usize = 1 << 20;

/// The parts of a single-command entry before and after the arguments that stay in place.
struct Around {
    /// The byte range of the arguments that stay in place.
    large: (usize, usize),
    /// Without the header.
    before: Vec<u8>,
    behind: Vec<u8>,
}

impl Around {
    /// Returns `None` if no argument, or run of arguments, is large enough.
    fn new(database: u16, from: &[u8], spans: &[EntrySpan]) -> Option<Self> {
        let Range {
            start: first,
            end: next,
        } = longest_run(from, spans);
        let (start, end) = (spans.get(first)?.0 as usize, spans[next - 1].1 as usize);
        if end.saturating_sub(start) < LARGE_BYTES_MIN {
            return None;
        }
        let mut before = Vec::new();
        put_number(&mut before, usize::from(database));
        put_number(&mut before, spans.len());
        put_args(&mut before, from, &spans[..first]);
        put_number(&mut before, length(&spans[first]));
        let mut behind = Vec::new();
        put_args(&mut behind, from, &spans[next..]);
        Some(Self {
            large: (start, end),
            before,
            behind,
        })
    }

    /// Whether a buffer of `bytes` has room for the header and both parts.
    fn fits(&self, bytes: usize) -> bool {
        let (start, end) = self.large;
        start >= HEADER_BYTES + self.before.len()
            && end + self.behind.len() <= bytes.min(ENTRY_BYTES_MAX)
    }
}

/// The largest run of consecutive arguments that are already in entry format. It may be a single argument.
fn longest_run(from: &[u8], spans: &[EntrySpan]) -> Range<usize> {
    let (mut longest, mut bytes) = (0..0, 0);
    let mut first = 0;
    for at in 0..spans.len() {
        if at > first && !follows(from, &spans[at - 1], &spans[at]) {
            first = at;
        }
        let run_bytes = spans[at].1.saturating_sub(spans[first].0);
        if longest.is_empty() || run_bytes > bytes {
            (longest, bytes) = (first..at + 1, run_bytes);
        }
    }
    longest
}

/// Whether only its length prefix separates an argument from the previous one.
fn follows(from: &[u8], before: &EntrySpan, span: &EntrySpan) -> bool {
    let (number, bytes) = number(length(span));
    from.get(before.1 as usize..span.0 as usize) == Some(&number[..bytes])
}

/// Computes the arguments' spans in a single-command entry from their lengths. Returns the length of the entry.
fn put_places(database: u16, spans: &[EntrySpan], places: &mut Vec<EntrySpan>) -> usize {
    let mut at = HEADER_BYTES + number_bytes(usize::from(database)) + number_bytes(spans.len());
    for span in spans {
        at += number_bytes(length(span));
        places.push((at as u32, (at + length(span)) as u32));
        at += length(span);
    }
    at
}

/// Builds an entry with one command, whose arguments are at `spans` in `memory`. The largest stays in place, and the
/// rest of the entry is written around it. Appends the arguments' spans in the entry to `places`.
///
/// # Errors
/// Returns `memory` unchanged if no argument is large, or there is too little room around it.
pub fn entry_in<M>(
    mut memory: M,
    (database, spans): (u16, &[EntrySpan]),
    (stamp, semantics): (Stamp, u16),
    places: &mut Vec<EntrySpan>,
) -> Result<Bytes, M>
where
    M: AsRef<[u8]> + AsMut<[u8]> + Send + 'static,
{
    let bytes = memory.as_ref();
    let around = Around::new(database, bytes, spans);
    let Some(around) = around.filter(|around| around.fits(bytes.len())) else {
        return Err(memory);
    };
    let header = Header {
        stamp,
        semantics,
        commands: 1,
    };
    let (large, end) = (around.large, around.large.1 + around.behind.len());
    let begin = large.0 - around.before.len() - HEADER_BYTES;
    let bytes = memory.as_mut();
    let written = codec::encode_into_slice(&header, &mut bytes[begin..begin + HEADER_BYTES]);
    assert_eq!(written, Ok(HEADER_BYTES), "the header has one length");
    bytes[begin + HEADER_BYTES..large.0].copy_from_slice(&around.before);
    bytes[large.1..end].copy_from_slice(&around.behind);
    put_places(database, spans, places);
    Ok(Bytes::from_owner(memory).slice(begin..end))
}

impl BatchBuilder {
    /// Like [`BatchBuilder::push`], but takes ownership of the buffer. If this is the first command, and its largest
    /// argument is large and has enough room before and after it, that argument is not copied. Nor is a large run of
    /// arguments that is [`laid_out`].
    ///
    /// # Errors
    /// As for [`BatchBuilder::push`].
    ///
    /// # Panics
    /// If a span is not within `from`.
    pub fn push_owned(
        &mut self,
        database: u16,
        mut from: Vec<u8>,
        spans: &[EntrySpan],
        places: &mut Vec<EntrySpan>,
    ) -> Result<usize, EntryError> {
        let around = Around::new(database, &from, spans);
        let has_room = |around: &Around| around.fits(from.capacity());
        let Some(around) = around.filter(|around| self.is_empty() && has_room(around)) else {
            return self.push(database, &from, spans, places);
        };
        let (start, end) = around.large;
        let begin = start - around.before.len();
        from.truncate(end);
        from.extend_from_slice(&around.behind);
        from.shrink_to_fit();
        from[begin..start].copy_from_slice(&around.before);
        let mut buf = BytesMut::from(Bytes::from(from));
        buf.advance(begin - HEADER_BYTES);
        self.adopt(buf);
        Ok(put_places(database, spans, places) - HEADER_BYTES)
    }
}

fn put_args(out: &mut Vec<u8>, from: &[u8], spans: &[EntrySpan]) {
    for &(start, end) in spans {
        let arg = &from[start as usize..end as usize];
        put_number(out, arg.len());
        out.extend_from_slice(arg);
    }
}

fn put_number(out: &mut Vec<u8>, value: usize) {
    let (bytes, len) = number(value);
    out.extend_from_slice(&bytes[..len]);
}

pub(super) fn number_bytes(value: usize) -> usize {
    number(value).1
}

/// Encodes a LEB128 number as [`BatchBuilder::push`] does, and returns it with its length.
fn number(mut value: usize) -> ([u8; 5], usize) {
    let (mut bytes, mut len) = ([0; 5], 1);
    while value >= 0x80 {
        bytes[len - 1] = value as u8 | 0x80;
        value >>= 7;
        len += 1;
    }
    bytes[len - 1] = value as u8;
    (bytes, len)
}

/// Writes arguments consecutively in entry format, so that an entry can later be built around them without a copy.
/// Leaves `room` bytes before the first one for the rest of that entry. `bytes` is the total size of the arguments.
pub fn laid_out<'a>(
    args: impl ExactSizeIterator<Item = &'a [u8]>,
    room: usize,
    bytes: usize,
) -> (Vec<u8>, Vec<EntrySpan>) {
    let mut out = Vec::with_capacity(room + bytes + args.len() * number_bytes(bytes) + room);
    let mut spans = Vec::with_capacity(args.len());
    out.resize(room, 0);
    for arg in args {
        put_number(&mut out, arg.len());
        let start = out.len() as u32;
        ringfort_copy::append(&mut out, arg);
        spans.push((start, out.len() as u32));
    }
    (out, spans)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Batch, Stamp, SEMANTICS_VERSION};

    /// The arguments, put into a buffer with `room` in front, the long one first.
    fn buffer_of(args: &[&[u8]], large: usize, room: usize) -> (Vec<u8>, Vec<EntrySpan>) {
        let mut buf = vec![0xEE; room];
        let mut spans = vec![(0, 0); args.len()];
        let others = (0..args.len()).filter(|&at| at != large);
        for at in std::iter::once(large).chain(others) {
            let start = buf.len() as u32;
            buf.extend_from_slice(args[at]);
            spans[at] = (start, buf.len() as u32);
        }
        buf.reserve(100);
        (buf, spans)
    }

    #[test]
    fn an_entry_around_a_long_argument_is_like_any_other() {
        let large = vec![b'x'; LARGE_BYTES_MIN + 5];
        let args = [b"RF.PUT".as_slice(), &[b'k'; 200], &large, b"", b"RAW"];
        // The header, two numbers, two arguments with their lengths, and the length of the long one.
        let room_needed = HEADER_BYTES + 3 + 7 + 202 + 3;
        for room in [0, 20, room_needed - 1, room_needed, 4096] {
            let (from, spans) = buffer_of(&args, 2, room);
            let (address, begin) = (from.as_ptr(), spans[2].0 as usize);
            let [mut copied, mut adopted] = [BatchBuilder::new(), BatchBuilder::new()];
            let [mut places, mut wanted] = [Vec::new(), Vec::new()];
            let bytes = copied.push(300, &from, &spans, &mut wanted);
            assert_eq!(adopted.push_owned(300, from, &spans, &mut places), bytes);
            assert_eq!(places, wanted);
            // Later commands are appended as usual.
            for builder in [&mut copied, &mut adopted] {
                assert_eq!(builder.push(1, b"next", &[(0, 4)], &mut places), Ok(7));
            }
            let stamp = Stamp::default();
            let [copied, adopted] =
                [copied, adopted].map(|mut builder| builder.finish(stamp, SEMANTICS_VERSION));
            assert!(copied == adopted && Batch::decode(&adopted).is_ok());
            let is_there = adopted[wanted[2].0 as usize..].as_ptr() == address.wrapping_add(begin);
            assert_eq!(is_there, room >= room_needed, "with room for {room}");
        }
    }

    #[test]
    fn an_entry_may_lie_in_the_memory_of_its_command() {
        let large = vec![b'x'; LARGE_BYTES_MIN + 5];
        let args = [b"SET".as_slice(), b"key", &large, b"EX", b"100"];
        let stamp = Stamp {
            clock_ms: 17,
            seed: 4,
        };
        for room in [0, 30, 40] {
            let (mut from, spans) = buffer_of(&args, 2, room);
            // Spare room after the arguments, for the part of the entry that follows the long one.
            from.extend_from_slice(&[0; 8]);
            let (before, address) = (from.clone(), from[spans[2].0 as usize..].as_ptr());
            let (mut builder, mut wanted) = (BatchBuilder::new(), Vec::new());
            builder.push(3, &from, &spans, &mut wanted).unwrap();
            let wanted_entry = builder.finish(stamp, SEMANTICS_VERSION);
            let mut places = Vec::new();
            let how = (stamp, SEMANTICS_VERSION);
            match entry_in(from, (3, &spans), how, &mut places) {
                Ok(entry) => {
                    assert!(entry == wanted_entry && places == wanted);
                    let place = entry[places[2].0 as usize..].as_ptr();
                    assert!(room == 40 && place == address);
                }
                Err(back) => assert!(room < 40 && back == before && places.is_empty()),
            }
        }
    }

    #[test]
    fn arguments_that_are_laid_out_stay_where_they_are() {
        let large = vec![b'x'; LARGE_BYTES_MIN / 2];
        let args = [b"0", &b"SET"[..], b"a", &large, b"0", b"SET", b"b", &large];
        let bytes = args.iter().map(|arg| arg.len()).sum();
        for (room, stays) in [(100, true), (10, false)] {
            let (mut from, mut spans) = laid_out(args.into_iter(), room, bytes);
            // The name comes last in memory.
            let name = from.len() as u32;
            from.extend_from_slice(b"RF.PREPARE");
            spans.insert(0, (name, name + 10));
            let address = from[spans[1].0 as usize..].as_ptr();
            let [mut copied, mut adopted] = [BatchBuilder::new(), BatchBuilder::new()];
            let [mut places, mut wanted] = [Vec::new(), Vec::new()];
            let bytes = copied.push(0, &from, &spans, &mut wanted);
            assert_eq!(adopted.push_owned(0, from, &spans, &mut places), bytes);
            assert_eq!(places, wanted);
            let [copied, adopted] = [copied, adopted]
                .map(|mut builder| builder.finish(Stamp::default(), SEMANTICS_VERSION));
            assert!(copied == adopted && Batch::decode(&adopted).is_ok());
            assert_eq!(adopted[wanted[1].0 as usize..].as_ptr() == address, stays);
        }
    }

    #[test]
    fn behind_others_and_short_it_is_copied() {
        let large = vec![b'x'; LARGE_BYTES_MIN];
        for (first, arg) in [(true, &large[1..]), (false, &large[..])] {
            let mut builder = BatchBuilder::new();
            let mut places = Vec::new();
            if !first {
                builder.push(0, b"PING", &[(0, 4)], &mut places).unwrap();
            }
            let (from, spans) = buffer_of(&[b"SET", arg], 1, 1000);
            builder
                .push_owned(0, from, &spans, &mut places)
                .expect("it fits");
            let entry = builder.finish(Stamp::default(), SEMANTICS_VERSION);
            let batch = Batch::decode(&entry).unwrap();
            assert_eq!(batch.len(), if first { 1 } else { 2 });
            let (start, end) = *places.last().unwrap();
            assert!(entry[start as usize..end as usize] == *arg);
        }
    }
}
