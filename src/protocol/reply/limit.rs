//! Bounds the memory of a reply. A short request can name one large value thousands of times, so the check is in the writer, where no
//! handler can forget it. A reply that passes its limit stops growing, its command runs to its end, and an error replaces it.

use std::ops::Range;

use super::{Proto, Reply};

/// Replies up to this size are kept in a transaction that has reached its limit, because the error is no shorter.
const KEPT_PART_BYTES: usize = 256;

/// How far very short strings may pass a limit.
const TINY_EXCESS_BYTES: usize = 4 << 20;

/// From this size on, a limited reply grows by this factor. Pages cost nothing until they are written, whereas each doubling would
/// copy the reply and leave the old pages resident. They do count in `used_memory`, so replies of a few megabytes grow as usual.
pub const GROWN_FROM_BYTES: usize = 8 << 20;
const GROWTH_FACTOR: usize = 32;

/// How large a reply may become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyLimit {
    /// What the node can afford. The largest string or command of the reply does not count, so one value can always be read.
    Node(usize),
    /// The client's output buffer limit. The error closes its connection.
    Client(usize),
    /// A reply that is of no use beyond this size. With 0, nobody reads it.
    Unread(usize),
}

impl ReplyLimit {
    pub const NONE: Self = Self::Node(usize::MAX);

    pub const NODE_ERROR: &str =
        "UNKNOWN the command has run, but its reply would be larger than the stored data \
        and the memory for replies; read less at a time";
    const CLIENT_ERROR: &str = "UNKNOWN the reply would exceed client-output-buffer-limit";

    /// Whether a reply is the error for [`ReplyLimit::Client`].
    #[inline]
    pub fn closes_connection(reply: &[u8]) -> bool {
        reply.len() == Self::CLIENT_ERROR.len() + 3
            && reply[1..].starts_with(Self::CLIENT_ERROR.as_bytes())
            && reply[0] == b'-'
    }

    /// The reply that stands for one of this size, if that is too large.
    pub fn refusal(self, bytes: usize) -> Option<Vec<u8>> {
        let error = match self {
            Self::Client(_) => Self::CLIENT_ERROR,
            _ => Self::NODE_ERROR,
        };
        (bytes > self.bytes()).then(|| format!("-{error}\r\n").into_bytes())
    }

    /// Takes the size of a finished reply from a limit that it shares with others. Returns the reply, or an error if there is no room.
    pub fn charge(&mut self, reply: Vec<u8>) -> Vec<u8> {
        let (Self::Node(left) | Self::Client(left) | Self::Unread(left)) = self;
        if reply.len() > KEPT_PART_BYTES.max(*left) {
            return format!("-{}\r\n", Self::NODE_ERROR).into_bytes();
        }
        *left = left.saturating_sub(reply.len());
        reply
    }

    /// The same kind of limit, of at least this size.
    #[must_use]
    pub fn at_least(self, bytes: usize) -> Self {
        match self {
            Self::Node(own) => Self::Node(own.max(bytes)),
            Self::Client(own) => Self::Client(own.max(bytes)),
            Self::Unread(own) => Self::Unread(own.max(bytes)),
        }
    }

    pub fn bytes(self) -> usize {
        let (Self::Node(bytes) | Self::Client(bytes) | Self::Unread(bytes)) = self;
        bytes
    }
}

/// A limit, and how a reply stands with it.
#[derive(Clone, Copy)]
pub(super) struct Bound {
    limit: ReplyLimit,
    /// The offset at which the limit is reached.
    end: usize,
    /// The offset at which the buffer grows next.
    room_end: usize,
    /// The largest string or part that has ended past `end`, if that does not count.
    free_bytes: usize,
    /// The offset at which something was first omitted, or `usize::MAX`. What follows it is invalid.
    invalid_from: usize,
    has_replaced: bool,
    has_grown: bool,
}

impl Bound {
    pub(super) const NONE: Self = Self {
        limit: ReplyLimit::NONE,
        end: usize::MAX,
        room_end: usize::MAX,
        free_bytes: 0,
        invalid_from: usize::MAX,
        has_replaced: false,
        has_grown: false,
    };

    #[inline]
    pub(super) fn rewind(&mut self, mark: usize) {
        if mark <= self.invalid_from {
            self.invalid_from = usize::MAX;
        }
    }
}

impl<'a> Reply<'a> {
    /// For a command that runs only for its writes. Strings are left out.
    #[inline]
    pub fn unread(out: &'a mut Vec<u8>, proto: Proto) -> Self {
        let mut reply = Self::new(out, proto);
        reply.limit_to(ReplyLimit::Unread(0));
        reply
    }

    /// Limits what is written from now on. Call [`Reply::finish`] at the end.
    #[inline]
    pub fn limit_to(&mut self, limit: ReplyLimit) {
        let end = self.out.len().saturating_add(limit.bytes());
        (self.bound.limit, self.bound.end) = (limit, end);
        self.bound.room_end = self.out.len() + GROWN_FROM_BYTES;
        self.update_end();
    }

    #[inline]
    pub(super) fn update_end(&mut self) {
        self.end_max = self.cut_at.min(self.bound.end).min(self.bound.room_end);
    }

    /// Makes room for a reply that is about to end at this offset.
    pub(super) fn grow(&mut self, end: usize) {
        let bound = &mut self.bound;
        if bound.room_end < end.min(bound.end) {
            bound.room_end = bound.end.min(end.saturating_mul(GROWTH_FACTOR));
            bound.has_grown = true;
            // Without the room, it grows as usual.
            let room = bound.room_end.saturating_add(GROWN_FROM_BYTES);
            let _ = (self.out).try_reserve_exact(room.saturating_sub(self.out.len()));
            self.update_end();
        }
    }

    /// Runs a command whose reply is needed whole, also if it is not sent.
    pub fn without_limit<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let ends = (self.bound.end, self.bound.room_end);
        (self.bound.end, self.bound.room_end) = (usize::MAX, usize::MAX);
        self.update_end();
        let result = run(self);
        (self.bound.end, self.bound.room_end) = ends;
        self.update_end();
        result
    }

    /// Whether the reply has passed its limit, and is invalid.
    #[inline]
    pub fn is_too_large(&self) -> bool {
        self.bound.invalid_from != usize::MAX
    }

    /// The bytes that are left until the limit. A writer that prepares a text elsewhere must not let it grow much larger.
    pub fn room(&self) -> usize {
        self.bound.end.saturating_sub(self.out.len())
    }

    /// Makes the reply too large, in place of such a text.
    pub fn give_up(&mut self) {
        if !self.is_too_large() {
            self.bound.invalid_from = self.out.len();
            // Later marks then differ from those before the omission, and a rewind to them does not make the reply valid.
            self.out.push(b'?');
        }
    }

    pub(super) fn is_far_past_limit(&self, end: usize) -> bool {
        let excess = self.bound.free_bytes + TINY_EXCESS_BYTES;
        end > self.bound.end.saturating_add(excess)
    }

    /// Drops the headers and numbers that were written since the reply became too large.
    pub(super) fn drop_invalid(&mut self) {
        self.out.truncate(self.bound.invalid_from + 1);
    }

    /// Applies the limit to numbers too. For a writer whose elements are not bounded by a stored value.
    #[inline]
    pub fn check_size(&mut self) {
        if self.out.len() > self.bound.end && self.overflows(self.out.len(), 0) {
            self.drop_invalid();
        }
    }

    /// Ends the reply to one command of a transaction, which began at `mark`. If there is no room for it, an error replaces it.
    #[inline]
    pub fn end_part(&mut self, mark: usize) {
        if self.out.len() > self.bound.end || self.is_too_large() {
            self.limit_part(mark);
        }
    }

    /// If a transaction has passed its limit, an error also replaces these earlier parts, which its client can read again. Otherwise
    /// the node would copy a reply of the greatest size, which is of no use. They must be in order, and longer than the error.
    #[inline]
    pub fn give_up_parts(&mut self, parts: &[Range<usize>]) {
        if self.bound.has_replaced && matches!(self.bound.limit, ReplyLimit::Node(_)) {
            self.replace_parts(parts);
        }
    }

    #[cold]
    fn replace_parts(&mut self, parts: &[Range<usize>]) {
        let error = format!("-{}\r\n", ReplyLimit::NODE_ERROR);
        let starts = parts
            .iter()
            .skip(1)
            .map(|it| it.start)
            .chain([self.out.len()]);
        let mut end = parts.first().map_or(self.out.len(), |it| it.start);
        for (part, next) in parts.iter().zip(starts) {
            self.out[end..][..error.len()].copy_from_slice(error.as_bytes());
            self.out.copy_within(part.end..next, end + error.len());
            end += error.len() + (next - part.end);
        }
        self.out.truncate(end);
    }

    #[cold]
    fn limit_part(&mut self, mark: usize) {
        let (end, bytes) = (self.out.len(), self.out.len() - mark);
        let is_kept = bytes <= KEPT_PART_BYTES && matches!(self.bound.limit, ReplyLimit::Node(_));
        if self.is_too_large() || !is_kept && self.overflows(end, bytes) {
            self.replace(mark);
        }
    }

    /// Ends the reply that began at `mark`. Returns whether it, or a part of it, was too large and has become an error.
    #[inline]
    pub fn finish(&mut self, mark: usize) -> bool {
        let is_whole = matches!(self.bound.limit, ReplyLimit::Node(_)) || !self.bound.has_replaced;
        if self.is_too_large() || !is_whole {
            self.replace(mark);
            if let ReplyLimit::Client(_) = self.bound.limit {
                self.error(ReplyLimit::CLIENT_ERROR);
            }
        }
        if self.bound.has_grown {
            self.out.shrink_to_fit();
        }
        self.bound.has_replaced
    }

    #[cold]
    fn replace(&mut self, mark: usize) {
        self.out.truncate(mark);
        (self.bound.invalid_from, self.bound.has_replaced) = (usize::MAX, true);
        if let ReplyLimit::Node(_) = self.bound.limit {
            self.error(ReplyLimit::NODE_ERROR);
        }
    }

    /// Whether the reply is too large if it ends at this offset, after an item of this size.
    pub(super) fn overflows(&mut self, end: usize, bytes: usize) -> bool {
        let bound = &mut self.bound;
        if bound.invalid_from != usize::MAX {
            return true;
        }
        let free_bytes = match bound.limit {
            ReplyLimit::Node(_) => bound.free_bytes.max(bytes),
            _ => 0,
        };
        if end.saturating_sub(free_bytes) <= bound.end {
            bound.free_bytes = free_bytes;
            return false;
        }
        self.give_up();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Proto;

    fn written(limit: ReplyLimit, write: impl FnOnce(&mut Reply)) -> (String, bool) {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        reply.limit_to(limit);
        write(&mut reply);
        let was_replaced = reply.finish(0);
        assert!(out.capacity() < 20_000, "{}", out.capacity());
        (String::from_utf8(out).unwrap(), was_replaced)
    }

    #[test]
    fn a_repeated_value_stops_at_the_limit_and_a_single_one_never_does() {
        let repeat =
            |count| move |reply: &mut Reply| (0..count).for_each(|_| reply.bulk(&[b'x'; 3000]));
        assert!(!written(ReplyLimit::Node(100), repeat(1)).1);
        assert!(!written(ReplyLimit::Node(4000), repeat(2)).1);
        let (text, was_replaced) = written(ReplyLimit::Node(4000), repeat(1000));
        assert!(was_replaced && text == format!("-{}\r\n", ReplyLimit::NODE_ERROR));
        let (text, _) = written(ReplyLimit::Client(100), repeat(1));
        assert!(ReplyLimit::closes_connection(text.as_bytes()));
        assert_eq!(
            written(ReplyLimit::Unread(0), repeat(9)),
            (String::new(), true)
        );
    }

    #[test]
    fn short_strings_and_encoded_elements_stop_too() {
        let writers: [fn(&mut Reply); 2] = [|it| it.bulk(b"x"), |it| it.elements(&[b'x'; 100])];
        for write in writers {
            let mut out = Vec::new();
            let mut reply = Reply::new(&mut out, Proto::Resp2);
            reply.limit_to(ReplyLimit::Node(1000));
            for _ in 0..2_000_000 {
                reply.array(1);
                write(&mut reply);
            }
            assert!(reply.mark() < TINY_EXCESS_BYTES + 2000 && reply.finish(0));
        }
    }

    #[test]
    fn only_the_large_replies_of_a_transaction_become_errors() {
        let (text, was_replaced) = written(ReplyLimit::Node(1000), |reply| {
            for count in [200, 200, 200, 1] {
                let mark = reply.mark();
                reply.array(count);
                (0..count).for_each(|_| reply.int(7));
                reply.end_part(mark);
            }
        });
        assert_eq!(
            (
                text.matches("*200").count(),
                text.matches("-UNKNOWN").count()
            ),
            (2, 1)
        );
        assert!(was_replaced && text.ends_with("*1\r\n:7\r\n"));
    }

    #[test]
    fn a_transaction_past_its_limit_gives_up_its_reads_and_keeps_its_writes() {
        let (text, _) = written(ReplyLimit::Node(3000), |reply| {
            let mut reads = Vec::new();
            for letter in b"rwrrrr" {
                let mark = reply.mark();
                reply.bulk(&[letter.to_ascii_uppercase(); 900]);
                reply.end_part(mark);
                let is_read = *letter == b'r' && reply.mark() - mark > 900;
                reads.extend(is_read.then_some(mark..reply.mark()));
            }
            reply.give_up_parts(&reads);
        });
        let error = format!("-{}\r\n", ReplyLimit::NODE_ERROR);
        let write = format!("$900\r\n{}\r\n", "W".repeat(900));
        assert_eq!(text, format!("{error}{write}{}", error.repeat(4)));
    }

    #[test]
    fn a_rewind_to_a_later_mark_leaves_the_reply_invalid() {
        for (is_to_start, is_refused) in [(true, false), (false, true)] {
            let (_, was_replaced) = written(ReplyLimit::Client(10), |reply| {
                reply.bulk(&[0; 100]);
                reply.rewind(if is_to_start { 0 } else { reply.mark() });
            });
            assert_eq!(was_replaced, is_refused);
        }
    }
}
