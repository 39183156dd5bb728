//! BITCOUNT and BITPOS, which examine a range of bits.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, StrRef};

use super::super::{Call, CommandError, CommandResult};

/// A half-open range of bit offsets. Never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Range {
    start: u64,
    end: u64,
}

/// A range as the client gave it. Negative indexes count from the end.
struct Asked {
    start: i64,
    end: Option<i64>,
    in_bits: bool,
}

impl Asked {
    const ALL: Asked = Asked {
        start: 0,
        end: None,
        in_bits: false,
    };
    const NOTHING: Asked = Asked {
        start: 1,
        end: Some(0),
        in_bits: false,
    };

    fn by_bitcount(call: &Call) -> Result<Asked, CommandError> {
        match call.len() {
            2 => Ok(Asked::ALL),
            4 | 5 => {
                let (start, end) = (call.int(2)?, call.int(3)?);
                // Both indexes are negative and in reverse order.
                let is_turned = start < 0 && end < 0 && start > end;
                if is_turned && call.has(Old::BitRangesAreCheckedLate) {
                    return Ok(Asked::NOTHING);
                }
                let asked = Asked::read(call, 2)?;
                Ok(if is_turned { Asked::NOTHING } else { asked })
            }
            _ => Err(CommandError::Syntax),
        }
    }

    fn by_bitpos(call: &Call) -> Result<Asked, CommandError> {
        match call.len() {
            3 => Ok(Asked::ALL),
            _ => Asked::read(call, 3),
        }
    }

    /// Reports an invalid range before the key is looked up.
    fn or_later(
        call: &Call,
        asked: Result<Asked, CommandError>,
    ) -> Result<Result<Asked, CommandError>, CommandError> {
        match !call.has(Old::BitRangesAreCheckedLate) {
            true => asked.map(Ok),
            false => Ok(asked),
        }
    }

    /// Reads `start [end [BYTE|BIT]]` from argument `first` on.
    fn read(call: &Call, first: usize) -> Result<Asked, CommandError> {
        if call.len() - first > 3 {
            return Err(CommandError::Syntax);
        }
        let start = call.int(first)?;
        let in_bits = match call.len() - first {
            1 | 2 => false,
            3 if call.is_word(first + 2, "BIT") => true,
            3 if call.is_word(first + 2, "BYTE") => false,
            _ => return Err(CommandError::Syntax),
        };
        let end = match call.len() - first {
            1 => None,
            _ => Some(call.int(first + 1)?),
        };
        Ok(Asked {
            start,
            end,
            in_bits,
        })
    }

    /// Clamps the range to a string; `None` if the result is empty.
    fn within(&self, string: StrRef<'_>) -> Option<Range> {
        let unit = if self.in_bits { 1 } else { 8 };
        let total = string.len() as i64 * 8 / unit;
        let place = |at: i64| if at < 0 { (total + at).max(0) } else { at };
        let start = place(self.start);
        let end = place(self.end.unwrap_or(total - 1)).min(total - 1);
        (start <= end).then(|| Range {
            start: (start * unit) as u64,
            end: ((end + 1) * unit) as u64,
        })
    }
}

impl Range {
    /// The approximate length in bytes.
    fn bytes(self) -> usize {
        ((self.end - self.start) / 8) as usize
    }

    /// The bytes that it touches.
    fn places(self) -> std::ops::Range<usize> {
        (self.start / 8) as usize..self.end.div_ceil(8) as usize
    }

    /// Its part in a piece of those bytes that begins at byte `start`, relative to that piece.
    fn in_piece(self, start: usize, piece: &[u8]) -> Range {
        let start = start as u64 * 8;
        Range {
            start: self.start.saturating_sub(start),
            end: (self.end - start).min(piece.len() as u64 * 8),
        }
    }

    /// Calls `visit` for the first and last byte of the range, with the byte's index and the mask of its bits in the
    /// range.
    fn edges(self, mut visit: impl FnMut(usize, u8)) {
        let (first, last) = ((self.start / 8) as usize, ((self.end - 1) / 8) as usize);
        let head = 0xFF >> (self.start % 8);
        let tail = !(0x7Fu8 >> ((self.end - 1) % 8));
        if first == last {
            return visit(first, head & tail);
        }
        visit(first, head);
        visit(last, tail);
    }

    /// The bytes strictly between the first and the last one.
    fn middle(self, bytes: &[u8]) -> &[u8] {
        let (first, last) = ((self.start / 8) as usize, ((self.end - 1) / 8) as usize);
        bytes.get(first + 1..last).unwrap_or_default()
    }
}

pub fn bitcount(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let asked = Asked::or_later(call, Asked::by_bitcount(call))?;
    let Some(string) = keyspace.get_str(call.arg(1), call.now)? else {
        reply.int(0);
        return Ok(());
    };
    let range = asked?.within(string);
    reply.expect_bytes(range.map_or(0, Range::bytes))?;
    let count = range.map_or(0, |range| {
        let mut count = 0;
        string.for_each_piece(range.places(), |start, bytes| {
            let range = range.in_piece(start, bytes);
            count += set_bits(range.middle(bytes));
            range.edges(|place, mask| count += u64::from((bytes[place] & mask).count_ones()));
        });
        count
    });
    reply.int(count as i64);
    Ok(())
}

fn set_bits(bytes: &[u8]) -> u64 {
    let mut chunks = bytes.chunks_exact(8);
    let mut count = 0;
    for chunk in &mut chunks {
        let word = u64::from_ne_bytes(chunk.try_into().expect("eight bytes"));
        count += u64::from(word.count_ones());
    }
    let rest = chunks.remainder().iter();
    count + rest.map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

pub fn bitpos(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let bit = match call.int(2)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::new("ERR The bit argument must be 1 or 0.")),
    };
    let asked = Asked::or_later(call, Asked::by_bitpos(call))?;
    // A missing key is an infinite string of zero bits, whatever the range.
    let Some(string) = keyspace.get_str(call.arg(1), call.now)? else {
        reply.int(if bit { -1 } else { 0 });
        return Ok(());
    };
    let asked = asked?;
    let range = asked.within(string);
    reply.expect_bytes(range.map_or(0, Range::bytes))?;
    let found = range.and_then(|range| {
        // Without an explicit end, the string is treated as padded with zero bits.
        let behind = (!bit && asked.end.is_none()).then_some(range.end);
        let found = string.find_in_pieces(range.places(), |start, bytes| {
            Some(start as u64 * 8 + first(bytes, range.in_piece(start, bytes), bit)?)
        });
        found.or(behind)
    });
    reply.int(found.map_or(-1, |place| place as i64));
    Ok(())
}

/// The first bit in the range that is `wanted`.
fn first(bytes: &[u8], range: Range, wanted: bool) -> Option<u64> {
    // To find a clear bit, invert the bytes and find a set one.
    let turned = if wanted { 0 } else { 0xFF };
    let (mut head, mut tail) = (None, None);
    range.edges(|place, mask| {
        let byte = (bytes[place] ^ turned) & mask;
        let found = (byte != 0).then(|| place as u64 * 8 + u64::from(byte.leading_zeros()));
        if place as u64 == range.start / 8 {
            head = found;
        } else {
            tail = found;
        }
    });
    let in_middle = || {
        let middle = range.middle(bytes);
        let place = skip(middle, turned);
        middle.get(place).map(|byte| {
            (range.start / 8 + 1 + place as u64) * 8 + u64::from((byte ^ turned).leading_zeros())
        })
    };
    head.or_else(in_middle).or(tail)
}

/// The number of leading bytes that equal `byte`.
fn skip(bytes: &[u8], byte: u8) -> usize {
    let same = u64::from_ne_bytes([byte; 8]);
    let words = bytes
        .chunks_exact(8)
        .take_while(|chunk| u64::from_ne_bytes((*chunk).try_into().expect("eight bytes")) == same)
        .count();
    let rest = &bytes[words * 8..];
    words * 8 + rest.iter().take_while(|&&other| other == byte).count()
}
