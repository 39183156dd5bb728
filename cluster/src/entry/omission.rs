//! Entries without the arguments that their receiver has forwarded itself, and still holds
//! (docs/design/values.md, "A value travels once per replica").

use std::ops::Range;

use bytes::Bytes;
use ringfort_copy::SLACK_BYTES_MAX;

use super::adopt::{laid_out, number_bytes};
use super::{length, EntrySpan};

/// The room for the rest of the entry before [`LoggableArgs`].
const HEAD_BYTES_MAX: usize = SLACK_BYTES_MAX / 2;

/// The arguments of one command, which are left out of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Omission {
    /// Their offset and size in the whole entry, with their length prefixes.
    pub offset: u32,
    pub bytes: u32,
    /// The receiver's ID for the command.
    pub request: u64,
}

impl Omission {
    /// For the command whose arguments are at `spans` of its entry.
    ///
    /// # Panics
    /// If there are none.
    #[must_use]
    pub fn of(spans: &[EntrySpan], request: u64) -> Self {
        let offset = spans[0].0 - number_bytes(length(&spans[0])) as u32;
        Self {
            offset,
            bytes: spans[spans.len() - 1].1 - offset,
            request,
        }
    }

    #[must_use]
    pub fn range(&self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.bytes as usize
    }
}

/// A command's arguments in the format of an entry, in a buffer that can be shared and can become that entry.
#[derive(Debug, Clone)]
pub struct LoggableArgs {
    buffer: Bytes,
    spans: Vec<EntrySpan>,
    is_restored: bool,
}

impl LoggableArgs {
    /// Copies the arguments at `spans` of `from`.
    #[must_use]
    pub fn copy_of(from: &[u8], spans: &[EntrySpan]) -> Self {
        let args = spans.iter().map(|it| &from[it.0 as usize..it.1 as usize]);
        let (mut buffer, spans) = laid_out(args, HEAD_BYTES_MAX, spans.iter().map(length).sum());
        buffer.shrink_to(buffer.len() + SLACK_BYTES_MAX - HEAD_BYTES_MAX);
        Self {
            buffer: buffer.into(),
            spans,
            is_restored: false,
        }
    }

    /// The buffer, and the arguments' spans in it.
    #[inline]
    #[must_use]
    pub fn parts(&self) -> (&Bytes, &[EntrySpan]) {
        (&self.buffer, &self.spans)
    }

    /// Whether [`restore`] has used them.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.is_restored
    }

    fn encoded(&self) -> &[u8] {
        &self.buffer[HEAD_BYTES_MAX..]
    }

    /// `head` followed by the arguments, in their buffer. `None` if that is shared or has no room.
    fn after(&mut self, head: &[u8]) -> Option<Bytes> {
        let start = HEAD_BYTES_MAX.checked_sub(head.len())?;
        let (buffer, is_written) = match std::mem::take(&mut self.buffer).try_into_mut() {
            Ok(mut buffer) => {
                buffer[start..HEAD_BYTES_MAX].copy_from_slice(head);
                (buffer.freeze(), true)
            }
            Err(shared) => (shared, false),
        };
        self.buffer = buffer;
        is_written.then(|| self.buffer.slice(start..))
    }
}

/// Rebuilds an entry from the bytes that were sent. `find` returns the arguments of a request in `held`. `None` if any are missing, or do
/// not fit the omissions.
pub fn restore<H>(
    mut sent: &[u8],
    omissions: &[Omission],
    held: &mut H,
    find: impl Fn(&mut H, u64) -> Option<&mut LoggableArgs>,
) -> Option<Bytes> {
    let mut bytes = sent.len();
    for omission in omissions {
        let args = find(held, omission.request)
            .filter(|it| it.encoded().len() == omission.bytes as usize)?;
        args.is_restored = true;
        bytes += args.encoded().len();
        if omissions.len() == 1 && omission.offset as usize == sent.len() {
            if let Some(entry) = args.after(sent) {
                return Some(entry);
            }
        }
    }
    let mut entry = Vec::with_capacity(Some(bytes).filter(|it| *it <= super::ENTRY_BYTES_MAX)?);
    for omission in omissions {
        let before;
        (before, sent) = sent.split_at_checked(omission.range().start.checked_sub(entry.len())?)?;
        ringfort_copy::append(&mut entry, before);
        ringfort_copy::append(&mut entry, find(held, omission.request)?.encoded());
    }
    ringfort_copy::append(&mut entry, sent);
    Some(entry.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{BatchBuilder, Stamp};

    /// An entry with a SET for each length, the omission of each, and the copies that their sender holds.
    fn entry_of(lengths: &[usize]) -> (Bytes, Vec<Omission>, Vec<LoggableArgs>) {
        let (mut builder, mut omissions, mut held) = (BatchBuilder::new(), Vec::new(), Vec::new());
        for (request, &len) in lengths.iter().enumerate() {
            let from = [&b"SETkey"[..], &vec![request as u8; len]].concat();
            let (spans, mut places) = ([(0, 3), (3, 6), (6, from.len() as u32)], Vec::new());
            builder.push(300, &from, &spans, &mut places).unwrap();
            omissions.push(Omission::of(&places, request as u64));
            held.push(LoggableArgs::copy_of(&from, &spans));
        }
        (builder.finish(Stamp::default(), 1), omissions, held)
    }

    fn abridged(entry: &[u8], omissions: &[Omission]) -> Vec<u8> {
        let is_sent = |at: &usize| !omissions.iter().any(|it| it.range().contains(at));
        (0..entry.len())
            .filter(is_sent)
            .map(|at| entry[at])
            .collect()
    }

    fn restored(
        sent: &[u8],
        omissions: &[Omission],
        held: &mut Vec<LoggableArgs>,
    ) -> Option<Bytes> {
        restore(sent, omissions, held, |held, request| {
            held.get_mut(request as usize)
        })
    }

    #[test]
    fn any_choice_of_commands_is_restored() {
        for choice in 1..16 {
            let (entry, mut omissions, mut held) = entry_of(&[0, 127, 128, 40_000]);
            omissions.retain(|it| choice >> it.request & 1 == 1);
            let sent = abridged(&entry, &omissions);
            assert!(restored(&sent, &omissions, &mut held) == Some(entry));
        }
    }

    #[test]
    fn the_last_command_stays_in_its_buffer_unless_that_is_in_use() {
        let (entry, omissions, mut held) = entry_of(&[10, 40_000]);
        let (mut sent, last) = (abridged(&entry, &omissions[1..]), &omissions[1..]);
        let buffer = held[1].parts().0.as_ptr_range();
        let first = restored(&sent, last, &mut held).unwrap();
        assert!(first == entry && buffer.contains(&first.as_ptr()));
        // Another entry must not overwrite one that is in the log.
        sent[1] ^= 1;
        let second = restored(&sent, last, &mut held).unwrap();
        assert!(first == entry && second[1] != entry[1] && second[2..] == entry[2..]);
        let (buffer, spans) = held[1].parts();
        assert_eq!(&buffer[spans[1].0 as usize..spans[1].1 as usize], b"key");
    }

    #[test]
    fn omissions_that_do_not_fit_are_refused() {
        let (entry, omissions, mut held) = entry_of(&[10, 20]);
        let (sent, [first, last]) = (abridged(&entry, &omissions), [omissions[0], omissions[1]]);
        for wrong in [
            [last, first],
            [first, Omission { request: 2, ..last }],
            [first, Omission { request: 0, ..last }],
            [
                first,
                Omission {
                    offset: u32::MAX,
                    ..last
                },
            ],
        ] {
            assert_eq!(restored(&sent, &wrong, &mut held), None, "{wrong:?}");
        }
    }

    #[test]
    fn an_entry_with_a_long_value_has_little_slack() {
        let slack = |entry: Bytes| {
            let len = entry.len();
            Vec::from(entry).capacity() - len
        };
        for lengths in [&[40_000][..], &[10, 100_000], &[100_000, 10], &[50_000; 3]] {
            let (entry, omissions, mut held) = entry_of(lengths);
            let last = &omissions[lengths.len() - 1..];
            let copy = restored(&abridged(&entry, last), last, &mut held).unwrap();
            drop(held);
            assert!(
                slack(entry).max(slack(copy)) <= SLACK_BYTES_MAX,
                "{lengths:?}"
            );
        }
    }
}
