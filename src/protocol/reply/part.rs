//! Keeps one range of a reply and drops the rest. A handler that runs once for each range thus yields a reply of any size in bounded
//! memory, without knowing of it.

use std::ops::Range;

use super::{Proto, Reply};

/// Short elements are collected up to this size before they are kept or dropped.
const STAGED_BYTES_MAX: usize = 16 << 10;

/// Appends a range of a string.
pub(super) type Write<'a> = &'a dyn Fn(Range<usize>, &mut Vec<u8>);

/// A range of a reply.
pub struct ReplyPart {
    range: Range<usize>,
    /// What the reply has in that range.
    pub bytes: Vec<u8>,
    /// The size of the whole reply, or of what has been kept or dropped so far.
    pub reply_bytes: usize,
}

impl ReplyPart {
    /// The part in `range` of what `write` writes.
    pub fn of(range: Range<usize>, proto: Proto, write: impl FnOnce(&mut Reply)) -> Self {
        let mut part = Self {
            bytes: Vec::with_capacity(range.len()),
            reply_bytes: 0,
            range,
        };
        let mut staged = Vec::new();
        write(&mut Reply {
            end_max: STAGED_BYTES_MAX,
            part: Some(&mut part),
            ..Reply::new(&mut staged, proto)
        });
        part.pass(&mut staged, 0, &|_, _| {});
        part
    }

    #[inline]
    pub(super) fn passed_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Keeps or drops all of `staged`, and then a string of this size.
    pub(super) fn pass(&mut self, staged: &mut Vec<u8>, bytes: usize, write: Write) {
        self.pass_one(staged.len(), &|range, out| {
            out.extend_from_slice(&staged[range])
        });
        staged.clear();
        self.pass_one(bytes, write);
    }

    fn pass_one(&mut self, bytes: usize, write: Write) {
        let within = |offset: usize| offset.saturating_sub(self.reply_bytes).min(bytes);
        let wanted = within(self.range.start)..within(self.range.end);
        if !wanted.is_empty() {
            write(wanted, &mut self.bytes);
        }
        self.reply_bytes += bytes;
    }

    /// Goes back to this offset of the reply. Returns how many of the staged bytes remain.
    #[cold]
    pub(super) fn rewind(&mut self, mark: usize) -> usize {
        self.reply_bytes = self.reply_bytes.min(mark);
        (self.bytes).truncate(self.reply_bytes.saturating_sub(self.range.start));
        mark - self.reply_bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn write(steps: &[(u8, usize)], reply: &mut Reply) {
        let text = Vec::from_iter((0..40_000u32).map(|it| (it % 251) as u8));
        let mut marks = Vec::new();
        for &(kind, number) in steps {
            match kind {
                0 => reply.bulk(&text[..number]),
                1 => reply.bulk_with(number, |range, out| out.extend_from_slice(&text[range])),
                2 => reply.verbatim("txt", &text[..number]),
                3 => (0..number / 8).for_each(|it| reply.bulk_int(it as i64)),
                4 => reply.int(number as i64),
                5 => marks.push(reply.mark()),
                _ => marks.pop().into_iter().for_each(|it| reply.rewind(it)),
            }
        }
    }

    proptest! {
        #[test]
        fn a_part_is_that_range_of_the_whole(
            steps in prop::collection::vec((0..7u8, 0..40_000usize), 0..12),
            (start, bytes) in (0..100_000usize, 0..100_000usize),
        ) {
            let mut whole = Vec::new();
            write(&steps, &mut Reply::new(&mut whole, Proto::Resp3));
            let part = ReplyPart::of(start..start + bytes, Proto::Resp3, |it| write(&steps, it));
            prop_assert_eq!(part.reply_bytes, whole.len());
            prop_assert!(part.bytes.iter().eq(whole.iter().skip(start).take(bytes)));
        }
    }
}
