//! Deduplicates large replies that wait to be sent. A reply is cut around its large strings, and
//! each large piece is looked up by content. Sharing therefore works for every command, and for
//! replies from other workers and nodes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use ringfort_commands::held_reads::is_outline;

/// Pieces of at least this size are shared. For smaller ones, a lookup costs more than a copy.
pub const SHARED_BYTES_MIN: usize = 16 << 10;

/// After this many lines without a large string, the rest of a reply is one piece. Scanning
/// millions of elements would stall the worker.
const LINES_MAX: usize = 4096;

/// A larger buffer with several strings is not cut, which would take as much memory again.
const CUT_BYTES_MAX: usize = 8 << 20;

/// Length and checksum.
type Fingerprint = (usize, u32);

/// The shared pieces of this process. A piece removes itself when its last holder drops it.
static PIECES: Mutex<BTreeMap<Fingerprint, Weak<Content>>> = Mutex::new(BTreeMap::new());

/// Bytes of shared pieces, and of the short replies that backlogs hold.
static HELD_BYTES: AtomicU64 = AtomicU64::new(0);

/// The memory of all waiting replies in this process. A shared piece counts once.
pub fn held_reply_bytes() -> u64 {
    HELD_BYTES.load(Relaxed)
}

/// Records a size change of unshared reply memory.
pub(crate) fn count_unshared(before: usize, now: usize) {
    HELD_BYTES.fetch_add((now as u64).wrapping_sub(before as u64), Relaxed);
}

fn pieces() -> MutexGuard<'static, BTreeMap<Fingerprint, Weak<Content>>> {
    PIECES.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Content {
    fingerprint: Fingerprint,
    buffer: Vec<u8>,
    range: Range<usize>,
}

impl Drop for Content {
    fn drop(&mut self) {
        HELD_BYTES.fetch_sub(self.buffer.len() as u64, Relaxed);
        let mut pieces = pieces();
        // After a collision the entry belongs to another piece.
        let entry = pieces.get(&self.fingerprint);
        if entry.is_some_and(|entry| entry.strong_count() == 0) {
            pieces.remove(&self.fingerprint);
        }
    }
}

struct Holder(Arc<Content>);

impl AsRef<[u8]> for Holder {
    fn as_ref(&self) -> &[u8] {
        &self.0.buffer[self.0.range.clone()]
    }
}

/// The shared piece with these bytes, or the fingerprint under which to add it.
fn find(bytes: &[u8]) -> Result<Bytes, Fingerprint> {
    let fingerprint = (bytes.len(), crc32fast::hash(bytes));
    let known = pieces().get(&fingerprint).and_then(Weak::upgrade);
    let known = known.map(Holder).filter(|known| known.as_ref() == bytes);
    known.map(Bytes::from_owner).ok_or(fingerprint)
}

fn insert(fingerprint: Fingerprint, mut buffer: Vec<u8>, range: Range<usize>) -> Bytes {
    buffer.shrink_to_fit();
    HELD_BYTES.fetch_add(buffer.len() as u64, Relaxed);
    let content = Arc::new(Content {
        fingerprint,
        buffer,
        range,
    });
    pieces().insert(fingerprint, Arc::downgrade(&content));
    Bytes::from_owner(Holder(content))
}

/// A copy of `bytes`, shared if it is large.
fn piece_of(bytes: &[u8]) -> Bytes {
    if bytes.len() < SHARED_BYTES_MIN {
        return Bytes::copy_from_slice(bytes);
    }
    shared(bytes)
}

fn shared(bytes: &[u8]) -> Bytes {
    find(bytes).unwrap_or_else(|fingerprint| insert(fingerprint, bytes.to_vec(), 0..bytes.len()))
}

/// Stores a message once, as soon as its copies for subscribers add up.
#[derive(Default)]
pub(crate) struct FanOut {
    copied_bytes: usize,
    last: Bytes,
}

impl FanOut {
    const COPIED_BYTES_MAX: usize = 64 << 10;
    /// A reference to a smaller message would save little.
    const MESSAGE_BYTES_MIN: usize = 256;

    /// `None` if the next subscriber should get a copy.
    #[inline]
    pub fn share(&mut self, message: &[u8]) -> Option<Bytes> {
        if self.copied_bytes < Self::COPIED_BYTES_MAX || message.len() < Self::MESSAGE_BYTES_MIN {
            self.copied_bytes += message.len();
            return None;
        }
        if self.last != message {
            self.last = shared(message);
        }
        Some(self.last.clone())
    }
}

/// The bytes of one or more replies, in pieces. Those of at least [`SHARED_BYTES_MIN`] are shared.
#[derive(Debug, Default)]
pub struct ReplyPieces(Vec<Bytes>);

impl ReplyPieces {
    pub fn copy_of(replies: &[u8]) -> Self {
        let cuts = cuts(replies).into_iter();
        Self(cuts.map(|cut| piece_of(&replies[cut])).collect())
    }

    /// Like [`ReplyPieces::copy_of`], but a new piece that spans most of `replies` reuses its
    /// buffer.
    pub fn of(mut replies: Vec<u8>) -> Self {
        let mut cuts = cuts(&replies);
        if replies.len() > CUT_BYTES_MAX && cuts.iter().all(|it| it.len() < replies.len() / 8 * 7) {
            cuts = Vec::from_iter(std::iter::once(0..replies.len()));
        }
        let most = SHARED_BYTES_MIN.max(replies.len() / 8 * 7);
        let main = cuts.iter().position(|cut| cut.len() >= most);
        let others = cuts.iter().enumerate().filter(|(at, _)| Some(*at) != main);
        let others = others.map(|(_, cut)| piece_of(&replies[cut.clone()]));
        let mut pieces: Vec<Bytes> = others.collect();
        if let Some(at) = main {
            let cut = cuts[at].clone();
            replies.truncate(cut.end);
            let known = find(&replies[cut.clone()]);
            pieces.insert(at, known.unwrap_or_else(|new| insert(new, replies, cut)));
        }
        Self(pieces)
    }

    pub fn bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    pub fn pieces(&self) -> &[Bytes] {
        &self.0
    }

    pub fn into_pieces(self) -> Vec<Bytes> {
        self.0
    }

    /// The contiguous bytes. Copies only if there are several pieces.
    pub fn joined(&self) -> Bytes {
        match &self.0[..] {
            [only] => only.clone(),
            several => several.concat().into(),
        }
    }
}

/// A reply in transit to another worker or node, or waiting for earlier replies.
#[derive(Debug)]
pub enum WaitingReply {
    /// Also an outline of any size.
    Short(Vec<u8>),
    Large(ReplyPieces),
}

impl WaitingReply {
    #[inline]
    pub fn copy_of(reply: &[u8]) -> Self {
        match reply.len() < SHARED_BYTES_MIN || is_outline(reply) {
            true => Self::Short(reply.to_vec()),
            false => Self::Large(ReplyPieces::copy_of(reply)),
        }
    }

    #[inline]
    pub fn of(reply: Vec<u8>) -> Self {
        match reply.len() < SHARED_BYTES_MIN || is_outline(&reply) {
            true => Self::Short(reply),
            false => Self::Large(ReplyPieces::of(reply)),
        }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Short(reply) => reply.len(),
            Self::Large(reply) => reply.bytes(),
        }
    }

    /// A prefix that is long enough to recognize an error or a null.
    pub fn head(&self) -> &[u8] {
        match self {
            Self::Short(reply) => reply,
            Self::Large(reply) => reply.0.first().map_or(&[], |piece| piece),
        }
    }
}

/// Cuts before and after each large string with its header, so that equal values give equal pieces
/// in any context. The ranges cover all bytes, even if they are not valid replies.
fn cuts(replies: &[u8]) -> Vec<Range<usize>> {
    let (mut cuts, mut uncut) = (Vec::new(), 0);
    let (mut at, mut lines) = (0, 0);
    while lines < LINES_MAX && replies.len() - at >= SHARED_BYTES_MIN {
        let end = if let Some(body) =
            ringfort_protocol::memcached::binary_response_body(&replies[at..])
        {
            // The header of a binary memcached response differs with each request.
            at += body.start;
            at + body.len()
        } else if let Some(line) = memchr::memchr(b'\n', &replies[at..]) {
            let body = string_bytes(&replies[at..at + line]).unwrap_or(0);
            (at + line + 1).saturating_add(body)
        } else {
            break;
        };
        let end = end.min(replies.len());
        lines += 1;
        if end - at >= SHARED_BYTES_MIN {
            cuts.extend((uncut < at).then_some(uncut..at));
            cuts.push(at..end);
            (uncut, lines) = (end, 0);
        }
        at = end;
    }
    cuts.extend((uncut < replies.len()).then_some(uncut..replies.len()));
    cuts
}

/// The length, with CRLF, of the string that a RESP or memcached header line announces.
fn string_bytes(line: &[u8]) -> Option<usize> {
    let line = line.strip_suffix(b"\r")?;
    let word = |number| line.split(|&byte| byte == b' ').nth(number);
    let digits = match line {
        [b'$' | b'=', digits @ ..] => digits,
        _ if line.starts_with(b"VALUE ") => word(3)?,
        _ if line.starts_with(b"VA ") => word(1)?,
        _ => return None,
    };
    let bytes: usize = std::str::from_utf8(digits).ok()?.parse().ok()?;
    bytes.checked_add(2)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A string that is large enough to be shared. The table is process-wide, so each test must use
    /// a different `text`.
    pub fn large_string(text: &str) -> Vec<u8> {
        let value = text.repeat(2 * SHARED_BYTES_MIN / text.len());
        format!("${}\r\n{value}\r\n", value.len()).into_bytes()
    }

    fn longest(reply: &ReplyPieces) -> &Bytes {
        reply.0.iter().max_by_key(|piece| piece.len()).unwrap()
    }

    #[test]
    fn equal_values_share_memory_in_any_context() {
        let value = large_string("around\n");
        let get = ReplyPieces::of(value.clone());
        let mget = [b"*3\r\n$3\r\na\r\n\r\n", &value[..], b"$-1\r\n"].concat();
        for reply in [ReplyPieces::copy_of(&mget), ReplyPieces::of(mget.clone())] {
            assert_eq!(longest(&reply).as_ptr(), longest(&get).as_ptr());
            assert_eq!(reply.joined(), mget);
        }
        let other = ReplyPieces::copy_of(&large_string("Around\n"));
        assert_ne!(longest(&other).as_ptr(), longest(&get).as_ptr());
    }

    #[test]
    fn equal_lists_and_memcached_items_are_shared() {
        let list = format!("*9000\r\n{}", "$4\r\nlist\r\n".repeat(9000));
        let item = format!("VALUE k 0 20000\r\n{}\r\nEND\r\n", "item\n".repeat(4000));
        for (before, reply) in [("", &list), ("STORED\r\n", &item)] {
            let first = ReplyPieces::copy_of(reply.as_bytes());
            let second = ReplyPieces::copy_of(format!("{before}{reply}").as_bytes());
            assert_eq!(longest(&first).as_ptr(), longest(&second).as_ptr());
        }
    }

    #[test]
    fn a_new_piece_is_not_copied_and_is_freed_with_its_last_holder() {
        let mut value = large_string("last holder");
        value.shrink_to_fit();
        let (copy, memory) = (value.clone(), value.as_ptr());
        let (first, second) = (ReplyPieces::of(value), ReplyPieces::copy_of(&copy));
        drop(first);
        assert_eq!(find(&copy).unwrap().as_ptr(), memory);
        drop(second);
        let fingerprint = find(&copy).unwrap_err();
        assert!(!pieces().contains_key(&fingerprint));
    }

    #[test]
    fn an_equal_checksum_is_not_taken_for_equal_content() {
        let (value, other) = (large_string("collision"), large_string("Collision"));
        let fingerprint = find(&value).unwrap_err();
        let colliding = insert(fingerprint, other.clone(), 0..other.len());
        let reply = ReplyPieces::copy_of(&value);
        assert!(reply.joined() == value && colliding == other);
        drop(colliding);
        assert_eq!(find(&value).unwrap().as_ptr(), longest(&reply).as_ptr());
    }

    proptest! {
        #[test]
        fn any_bytes_survive(parts in prop::collection::vec(0..8usize, 0..12)) {
            let long = "x".repeat(SHARED_BYTES_MIN);
            let words = ["$16384\r\n", "$18446744073709551613\r\n", "$-1\r\n", "\r\n", "\n", "VA 7\r\n", "VALUE \r\n", &long];
            let bytes: Vec<u8> = parts.iter().flat_map(|&at| words[at].bytes()).collect();
            prop_assert!(ReplyPieces::copy_of(&bytes).joined() == bytes);
            prop_assert!(ReplyPieces::of(bytes.clone()).joined() == bytes);
        }
    }
}
