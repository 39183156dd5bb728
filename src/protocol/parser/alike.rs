//! A fast path for a request with the same layout as an earlier one, which is the common case in a pipeline. Comparing
//! the framing bytes between the arguments is cheaper than parsing the numbers in them.

use super::{ParserLimits, Span};

/// Requests with more arguments are always parsed in full.
const ARGS_MAX: usize = 4;
/// The longest argument whose length line, with the preceding CRLF, fits in one 8-byte word.
const BULK_BYTES_MAX: usize = 999;
/// The size of the framing before the first argument: `*3`, CRLF, `$3`, CRLF.
const HEAD_BYTES: u32 = 8;

/// The layout of an earlier request.
#[derive(Debug)]
pub(super) struct Alike {
    /// Its length, or `usize::MAX` if there is none, which no buffer can match.
    bytes: usize,
    args: usize,
    spans: [Span; ARGS_MAX],
    /// The eight bytes before each argument (little-endian), and a mask of the bits among them that are framing.
    words: [(u64, u64); ARGS_MAX],
    /// The length of the last request that was parsed in full. A second one of this length is worth remembering.
    bytes_before: usize,
}

impl Default for Alike {
    fn default() -> Self {
        Self {
            bytes: usize::MAX,
            args: 0,
            spans: [(HEAD_BYTES, HEAD_BYTES); ARGS_MAX],
            words: [(0, 0); ARGS_MAX],
            bytes_before: 0,
        }
    }
}

/// The eight bytes before `at`.
#[inline(always)]
fn word_before(buf: &[u8], at: u32) -> u64 {
    let at = at as usize;
    u64::from_le_bytes(buf[at - 8..at].try_into().expect("eight bytes"))
}

impl Alike {
    /// If the request has the remembered layout, appends its spans and returns its length.
    #[inline(always)]
    pub fn read(&self, limits: &ParserLimits, buf: &[u8], spans: &mut Vec<Span>) -> Option<usize> {
        let is_allowed = limits.bulk_bytes_max >= BULK_BYTES_MAX as i64
            && limits.multibulk_args_max >= ARGS_MAX as i64;
        if buf.len() < self.bytes || !is_allowed {
            return None;
        }
        let mut differs = 0;
        for (&(start, _), (word, frame)) in self.spans.iter().zip(self.words).take(self.args) {
            differs |= (word_before(buf, start) ^ word) & frame;
        }
        if differs != 0 {
            return None;
        }
        // Copy all spans and then truncate, so that the copy has a fixed size.
        let all = spans.len() + self.args;
        spans.extend_from_slice(&self.spans);
        spans.truncate(all);
        Some(self.bytes)
    }

    /// Records that a request of `bytes` bytes, with its arguments at `spans`, was parsed in one call.
    #[inline]
    pub fn note(&mut self, buf: &[u8], bytes: usize, spans: &[Span]) {
        if std::mem::replace(&mut self.bytes_before, bytes) == bytes {
            self.remember(buf, bytes, spans);
        }
    }

    #[inline(never)]
    fn remember(&mut self, buf: &[u8], bytes: usize, spans: &[Span]) {
        self.forget();
        if spans.len() > ARGS_MAX || spans[0].0 != HEAD_BYTES {
            return;
        }
        let mut end_before = 0;
        for (at, &(start, end)) in spans.iter().enumerate() {
            let between = start - end_before;
            if between > 8 || (end - start) as usize > BULK_BYTES_MAX {
                return;
            }
            let frame = u64::MAX << (64 - 8 * between);
            self.words[at] = (word_before(buf, start), frame);
            end_before = end;
        }
        self.spans[..spans.len()].copy_from_slice(spans);
        (self.bytes, self.args) = (bytes, spans.len());
    }

    /// Forgets the layout, for example because the next call resumes in the middle of a request.
    pub fn forget(&mut self) {
        self.bytes = usize::MAX;
    }
}
