//! Writes replies in RESP2 or RESP3 directly into an output buffer. Knows nothing of commands.
//!
//! Format: <https://redis.io/docs/latest/develop/reference/protocol-spec/>.

mod limit;
mod part;

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use ringfort_copy::{append, append_line, COPIED_BYTES_MAX};

use super::format_double;
pub use limit::{ReplyLimit, GROWN_FROM_BYTES};
pub use part::ReplyPart;

/// The protocol version a connection speaks; HELLO changes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Proto {
    #[default]
    Resp2,
    Resp3,
}

/// A writer of one or more replies at the end of `out`.
///
/// Methods that RESP2 has no type for fall back the way Redis does: a map becomes a flat array, a
/// double a bulk string, a null a null bulk string.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    proto: Proto,
    elements_max: usize,
    /// A string of more than `uncut_bytes` that would end past this offset is omitted.
    cut_at: usize,
    uncut_bytes: usize,
    is_cut: bool,
    bound: limit::Bound,
    /// A string that ends before this offset needs no check.
    end_max: usize,
    /// Set if only a part of the reply is kept.
    part: Option<&'a mut ReplyPart>,
    /// See [`Reply::with_tail`].
    tail: Option<&'a mut Option<Bytes>>,
    /// See [`Reply::work`].
    work: Cell<usize>,
}

/// `expect_bytes` always accepts a string up to this size.
const LARGE_BYTES: usize = 1 << 20;
/// Writing one element takes as long as copying this many bytes.
const BYTES_LIKE_AN_ELEMENT: usize = 64;
/// A random lookup or random pick misses the cache, which takes as long as writing this many contiguous elements.
const ELEMENTS_LIKE_A_LOOK_UP: usize = 8;
/// A string up to this size counts as an ordinary element for [`Reply::up_to`].
const SHORT_BYTES: usize = 512;
/// A string up to this size may pass a [`ReplyLimit`] a little, so that short replies of a transaction are kept.
const TINY_BYTES: usize = 32;
/// See [`Reply::is_short`].
const SHORT_ELEMENTS_MAX: usize = 1024;

/// See [`Reply::expect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

impl<'a> Reply<'a> {
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, proto: Proto) -> Self {
        Self {
            out,
            proto,
            elements_max: usize::MAX,
            cut_at: usize::MAX,
            uncut_bytes: SHORT_BYTES,
            is_cut: false,
            bound: limit::Bound::NONE,
            end_max: usize::MAX,
            part: None,
            tail: None,
            work: Cell::new(0),
        }
    }

    /// Limits the reply to `elements_max` expected elements, and to the number of bytes that take equally long to copy.
    #[inline]
    pub fn up_to(self, elements_max: usize) -> Self {
        let bytes_max = elements_max.saturating_mul(BYTES_LIKE_AN_ELEMENT);
        let cut_at = self.out.len().saturating_add(bytes_max);
        Self {
            elements_max,
            cut_at,
            end_max: self.end_max.min(cut_at),
            ..self
        }
    }

    /// Lets the reply end in a string that is not copied. If `tail` is set afterwards, it and CRLF must be sent after the output.
    #[inline]
    pub fn with_tail(self, tail: Option<&'a mut Option<Bytes>>) -> Self {
        Self { tail, ..self }
    }

    /// Limits only what [`Reply::expect`] accepts. This is for writes: once one has changed
    /// something, its reply has to be complete.
    #[inline]
    pub fn expecting_up_to(self, elements_max: usize) -> Self {
        Self {
            elements_max,
            ..self
        }
    }

    /// Runs `write`, unless its strings take more than `bytes`. It has then written nothing.
    #[inline]
    pub fn within<T>(&mut self, bytes: usize, write: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let (mark, outer) = (self.mark(), (self.cut_at, self.uncut_bytes, self.is_cut));
        (self.cut_at, self.uncut_bytes, self.is_cut) = (mark.saturating_add(bytes), 0, false);
        self.update_end();
        let (result, is_cut) = (write(self), self.is_cut);
        (self.cut_at, self.uncut_bytes, self.is_cut) = outer;
        self.update_end();
        if is_cut {
            self.rewind(mark);
        }
        (!is_cut).then_some(result)
    }

    /// Whether anything was omitted for exceeding the limit. If so, the output is invalid and must be discarded.
    #[inline]
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Call it before writing or iterating over many elements. A reply that is too large may have to be produced
    /// elsewhere.
    ///
    /// # Errors
    /// If the count exceeds the limit. The caller must then write nothing.
    #[inline]
    pub fn expect(&self, elements: usize) -> Result<(), TooLong> {
        self.work.set(self.work.get().max(elements));
        self.accepts(elements).then_some(()).ok_or(TooLong)
    }

    /// Whether an upper bound is so low that the actual number of elements need not be determined for [`Reply::expect`].
    #[inline]
    pub fn is_short(&self, elements_max: usize) -> bool {
        self.accepts(elements_max) && elements_max <= SHORT_ELEMENTS_MAX
    }

    /// Like [`Reply::expect_bytes`], for a copy that depends on how this node stores a value. It does not count as [work](Reply::work).
    ///
    /// # Errors
    /// If its cost exceeds the limit.
    #[inline]
    pub fn expect_local_copy(&self, bytes: usize) -> Result<(), TooLong> {
        let accepts = bytes <= LARGE_BYTES || self.accepts(bytes / BYTES_LIKE_AN_ELEMENT);
        accepts.then_some(()).ok_or(TooLong)
    }

    /// Counts the bytes that a command has processed or allocated as [work](Reply::work).
    #[inline]
    pub fn count_bytes(&self, bytes: usize) {
        (self.work).set(self.work.get().max(bytes / BYTES_LIKE_AN_ELEMENT));
    }

    /// The largest number of elements that was expected or counted. It must be about the same on all replicas and in all
    /// versions, because it decides whether a script needs a verdict (docs/design/scripts.md, "A long script needs a verdict").
    #[inline]
    pub fn work(&self) -> usize {
        self.work.get()
    }

    #[inline]
    fn accepts(&self, elements: usize) -> bool {
        elements <= self.elements_max
    }

    /// Like [`Reply::expect`], before this many individual lookups or random picks.
    ///
    /// # Errors
    /// If their cost exceeds the limit.
    #[inline]
    pub fn expect_look_ups(&self, look_ups: usize) -> Result<(), TooLong> {
        self.expect(look_ups.saturating_mul(ELEMENTS_LIKE_A_LOOK_UP))
    }

    /// Like [`Reply::expect`], before writing a string of this size.
    ///
    /// # Errors
    /// If its cost exceeds the limit.
    #[inline]
    pub fn expect_bytes(&self, bytes: usize) -> Result<(), TooLong> {
        self.count_bytes(bytes);
        self.expect_local_copy(bytes)
    }

    #[inline]
    pub fn proto(&self) -> Proto {
        self.proto
    }

    #[inline]
    pub fn is_resp3(&self) -> bool {
        self.proto == Proto::Resp3
    }

    /// HELLO answers in the version it switches to.
    pub fn set_proto(&mut self, proto: Proto) {
        self.proto = proto;
    }

    /// Position to go back to with [`Reply::rewind`].
    #[inline]
    pub fn mark(&self) -> usize {
        self.out.len() + self.part.as_ref().map_or(0, |it| it.passed_bytes())
    }

    /// What was written since `mark`. Not for a [part](ReplyPart).
    #[inline]
    pub fn since(&self, mark: usize) -> &[u8] {
        &self.out[mark..]
    }

    /// Drops everything written since `mark`.
    #[inline]
    pub fn rewind(&mut self, mark: usize) {
        let mark = self.part.as_mut().map_or(mark, |it| it.rewind(mark));
        self.out.truncate(mark);
        self.bound.rewind(mark);
    }

    #[inline]
    pub fn ok(&mut self) {
        // Eight bytes take one store, however many of them are read next; five would take two.
        self.out.extend_from_slice(b"+OK\r\n\0\0\0");
        self.out.truncate(self.out.len() - 3);
    }

    /// A simple string; `text` must not hold CR or LF.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// A simple string in two parts.
    #[inline]
    pub fn simple_of(&mut self, [head, rest]: [&str; 2]) {
        self.out.push(b'+');
        for part in [head, rest, "\r\n"] {
            self.out.extend_from_slice(part.as_bytes());
        }
    }

    /// An error; `text` starts with its code (`ERR ...`). As in Redis, CR and LF are trimmed from its ends and replaced
    /// by spaces elsewhere.
    pub fn error(&mut self, text: &str) {
        let text = text.trim_matches(['\r', '\n']);
        self.out.push(b'-');
        self.out.extend(
            text.bytes()
                .map(|b| if b == b'\r' || b == b'\n' { b' ' } else { b }),
        );
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub fn int(&mut self, value: i64) {
        self.number_line(b':', value);
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if self.is_near_limit(bytes.len()) {
            let write = |range, out: &mut Vec<u8>| append(out, &bytes[range]);
            return self.string_near_limit(b'$', b"", bytes.len(), &write);
        }
        self.number_line(b'$', bytes.len() as i64);
        append_line(self.out, bytes);
    }

    /// A bulk string after which nothing is written or rewound. `shared` returns the same bytes, if they can outlive the command.
    #[inline]
    pub fn last_bulk(&mut self, bytes: &[u8], shared: impl FnOnce() -> Option<Bytes>) {
        let is_wanted = bytes.len() > COPIED_BYTES_MAX && !self.is_near_limit(bytes.len());
        if let Some(tail) = self.tail.as_deref_mut().filter(|_| is_wanted) {
            *tail = shared();
            if tail.is_some() {
                return self.number_line(b'$', bytes.len() as i64);
            }
        }
        self.bulk(bytes);
    }

    /// A bulk string of this many bytes. `write` appends a range of it, and is not called for what the reply leaves out.
    #[inline]
    pub fn bulk_with(&mut self, bytes: usize, write: impl Fn(Range<usize>, &mut Vec<u8>)) {
        if self.is_near_limit(bytes) {
            return self.string_near_limit(b'$', b"", bytes, &write);
        }
        self.number_line(b'$', bytes as i64);
        // Reserve the CRLF too, or appending it could reallocate a long string.
        self.out.reserve(bytes + 2);
        write(0..bytes, self.out);
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer as a bulk string.
    #[inline]
    pub fn bulk_int(&mut self, value: i64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(value).as_bytes());
    }

    /// A bulk string, or a null for `None`.
    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// `$-1` in RESP2, `_` in RESP3.
    #[inline]
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.proto {
            Proto::Resp2 => b"$-1\r\n",
            Proto::Resp3 => b"_\r\n",
        });
    }

    /// `*-1` in RESP2, `_` in RESP3.
    #[inline]
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.proto {
            Proto::Resp2 => b"*-1\r\n",
            Proto::Resp3 => b"_\r\n",
        });
    }

    /// Header of an array; `len` replies must follow.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.number_line(b'*', len as i64);
    }

    /// Header of a map of `pairs` pairs; `2 * pairs` replies must follow.
    pub fn map(&mut self, pairs: usize) {
        match self.proto {
            Proto::Resp2 => self.number_line(b'*', 2 * pairs as i64),
            Proto::Resp3 => self.number_line(b'%', pairs as i64),
        }
    }

    /// Header of a set; an array in RESP2.
    pub fn set(&mut self, len: usize) {
        self.number_line(if self.is_resp3() { b'~' } else { b'*' }, len as i64);
    }

    /// Header of a push message; an array in RESP2.
    pub fn push(&mut self, len: usize) {
        self.number_line(if self.is_resp3() { b'>' } else { b'*' }, len as i64);
    }

    /// A double: `,1.5` in RESP3, a bulk string in RESP2; formatted by [`format_double`].
    pub fn double(&mut self, value: f64) {
        self.decimal(&format_double(value));
    }

    /// A double that is already formatted.
    pub fn decimal(&mut self, text: &str) {
        match self.proto {
            Proto::Resp2 => self.bulk(text.as_bytes()),
            Proto::Resp3 => self.line(b',', text.as_bytes()),
        }
    }

    /// `#t`/`#f` in RESP3, `:1`/`:0` in RESP2.
    pub fn boolean(&mut self, value: bool) {
        match self.proto {
            Proto::Resp2 => self.int(value as i64),
            Proto::Resp3 => self
                .out
                .extend_from_slice(if value { b"#t\r\n" } else { b"#f\r\n" }),
        }
    }

    /// A big number: `(123` in RESP3, a bulk string in RESP2.
    pub fn big_number(&mut self, digits: &str) {
        match self.proto {
            Proto::Resp2 => self.bulk(digits.as_bytes()),
            Proto::Resp3 => self.line(b'(', digits.as_bytes()),
        }
    }

    /// A verbatim string (`format` has three letters, such as `txt`); a bulk string in RESP2.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        match self.proto {
            Proto::Resp2 => self.bulk(text),
            Proto::Resp3 => {
                let write = |range, out: &mut Vec<u8>| out.extend_from_slice(&text[range]);
                self.string_near_limit(
                    b'=',
                    &[format.as_bytes(), b":"].concat(),
                    text.len(),
                    &write,
                );
            }
        }
    }

    /// Appends an already encoded reply.
    pub fn raw(&mut self, bytes: &[u8]) {
        append(self.out, bytes);
    }

    /// Like [`Reply::raw`], for elements that count against the limits.
    #[inline]
    pub fn elements(&mut self, bytes: &[u8]) {
        if self.is_near_limit(bytes.len()) {
            if self.omits(bytes.len()) {
                return;
            } else if let Some(part) = &mut self.part {
                let write = |range, out: &mut Vec<u8>| append(out, &bytes[range]);
                return part.pass(self.out, bytes.len(), &write);
            }
        }
        self.raw(bytes);
    }

    /// Puts what `write` writes, such as a header, before everything since `mark`. Not for a [part](ReplyPart).
    pub fn put_before(&mut self, mark: usize, write: impl FnOnce(&mut Self)) {
        let end = self.out.len();
        write(self);
        if !self.is_too_large() {
            let bytes = self.out.len() - end;
            self.out[mark..].rotate_right(bytes);
        }
    }

    #[inline(always)]
    fn is_near_limit(&self, bytes: usize) -> bool {
        self.out.len().saturating_add(bytes) > self.end_max
    }

    /// Writes what the limits allow of a string that consists of `head` and `bytes` more.
    #[cold]
    fn string_near_limit(&mut self, kind: u8, head: &[u8], bytes: usize, write: part::Write) {
        if self.is_near_limit(bytes) && self.omits(bytes) {
            return;
        }
        self.number_line(kind, (head.len() + bytes) as i64);
        self.out.extend_from_slice(head);
        match &mut self.part {
            Some(part) => part.pass(self.out, bytes, write),
            None => {
                self.out.reserve(bytes + 2);
                write(0..bytes, self.out);
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }

    /// Whether a string of this size has to be left out.
    fn omits(&mut self, bytes: usize) -> bool {
        let end = self.out.len().saturating_add(bytes);
        if bytes > self.uncut_bytes && end > self.cut_at {
            self.is_cut = true;
            return true;
        }
        self.grow(end);
        if self.is_too_large() {
            self.drop_invalid();
            return true;
        }
        (bytes > TINY_BYTES || self.is_far_past_limit(end)) && self.overflows(end, bytes)
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn number_line(&mut self, kind: u8, value: i64) {
        // Most lengths and counts are short.
        let digit = |of: i64| b'0' + (value / of % 10) as u8;
        match value {
            0..10 => {
                let line = [kind, digit(1), b'\r', b'\n'];
                return self.out.extend_from_slice(&line);
            }
            10..100 => {
                let line = [kind, digit(10), digit(1), b'\r', b'\n'];
                return self.out.extend_from_slice(&line);
            }
            100..1000 => {
                let line = [kind, digit(100), digit(10), digit(1), b'\r', b'\n'];
                return self.out.extend_from_slice(&line);
            }
            _ => {}
        }
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(value).as_bytes();
        self.out.reserve(digits.len() + 3);
        self.out.push(kind);
        self.out.extend_from_slice(digits);
        self.out.extend_from_slice(b"\r\n");
    }
}
