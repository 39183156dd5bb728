//! Output that a socket has not accepted yet. It is stored in pieces, so appending and consuming
//! never move existing data. Large pieces are shared between connections (see `pieces`).

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};
use tokio::sync::mpsc::{error::TryRecvError, Receiver};

use super::pieces::{count_unshared, ReplyPieces, SHARED_BYTES_MIN};

/// Small replies are coalesced up to this size, to avoid a per-reply overhead.
const PIECE_BYTES: usize = 64 << 10;
/// The capacity that an empty backlog keeps.
const KEPT_PIECES_MAX: usize = 16;

/// A byte queue.
#[derive(Debug, Default)]
pub struct ReplyBacklog {
    pieces: VecDeque<Piece>,
    bytes: usize,
}

#[derive(Debug)]
enum Piece {
    Own(OwnBytes),
    Shared(SharedBytes),
    Coming(ComingReply),
}

/// A reply that arrives in parts, each when the previous one is being sent. It counts in full towards the node's held reply bytes,
/// because it keeps its values from being freed.
#[derive(Debug)]
pub struct ComingReply {
    whole_bytes: usize,
    /// The size of the parts that have yet to be taken.
    pub(super) bytes: usize,
    parts: Receiver<Vec<u8>>,
}

impl ComingReply {
    pub fn new(bytes: usize, parts: Receiver<Vec<u8>>) -> Self {
        count_unshared(0, bytes);
        Self {
            whole_bytes: bytes,
            bytes,
            parts,
        }
    }
}

impl Drop for ComingReply {
    fn drop(&mut self) {
        count_unshared(self.whole_bytes, 0);
    }
}

/// The cost of a reference in a queue that grows by doubling. It matters for messages with many subscribers.
const REFERENCE_BYTES: usize = 2 * size_of::<Piece>();

#[derive(Debug)]
struct SharedBytes(Bytes);

impl Drop for SharedBytes {
    fn drop(&mut self) {
        count_unshared(REFERENCE_BYTES, 0);
    }
}

/// Counts towards the node's held reply bytes until it is dropped.
#[derive(Debug, Default)]
struct OwnBytes {
    bytes: Vec<u8>,
    sent: usize,
}

impl OwnBytes {
    fn add(&mut self, bytes: &[u8]) {
        let before = self.bytes.capacity();
        self.bytes.extend_from_slice(bytes);
        count_unshared(before, self.bytes.capacity());
    }
}

impl Drop for OwnBytes {
    fn drop(&mut self) {
        count_unshared(self.bytes.capacity(), 0);
    }
}

impl Piece {
    fn unsent(&self) -> &[u8] {
        match self {
            Self::Own(own) => &own.bytes[own.sent..],
            Self::Shared(shared) => &shared.0,
            Self::Coming(_) => &[],
        }
    }
}

impl ReplyBacklog {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends `replies` except for the first `sent` bytes. Returns the buffer if it was copied.
    ///
    /// # Panics
    /// If `sent` is not 0 and the backlog is not empty.
    pub fn push(&mut self, replies: Vec<u8>, sent: usize) -> Option<Vec<u8>> {
        assert!(sent == 0 || self.is_empty());
        if replies.len() - sent < SHARED_BYTES_MIN {
            self.push_short(&replies[sent..]);
            return Some(replies);
        }
        // Include the sent prefix, so that the piece equals that of other connections.
        self.push_pieces(ReplyPieces::of(replies));
        self.sent(sent);
        None
    }

    /// Like [`ReplyBacklog::push`], but prepends: for output that was taken out to be sent.
    pub fn push_front(&mut self, replies: Vec<u8>, sent: usize) {
        let mut later = std::mem::take(self);
        self.push(replies, sent);
        self.bytes += later.bytes;
        self.pieces.append(&mut later.pieces);
    }

    /// Appends a large reply.
    pub fn push_pieces(&mut self, reply: ReplyPieces) {
        for piece in reply.into_pieces() {
            if piece.len() < SHARED_BYTES_MIN {
                self.push_short(&piece);
            } else {
                self.push_shared(piece);
            }
        }
    }

    pub(super) fn push_shared(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        count_unshared(0, REFERENCE_BYTES);
        self.pieces.push_back(Piece::Shared(SharedBytes(piece)));
    }

    pub(super) fn push_coming(&mut self, reply: ComingReply) {
        self.bytes += reply.bytes;
        self.pieces.push_back(Piece::Coming(reply));
    }

    /// Takes the next part of a [`ComingReply`], if that is to be sent next. Call it before [`ReplyBacklog::slices`].
    ///
    /// # Errors
    /// If the part has not arrived, or never will.
    pub fn take_part(&mut self) -> Result<(), TryRecvError> {
        if let Some(Piece::Coming(coming)) = self.pieces.front_mut() {
            let bytes = coming.parts.try_recv()?;
            coming.bytes -= bytes.len();
            if coming.bytes == 0 {
                self.pieces.pop_front();
            }
            count_unshared(0, bytes.capacity());
            self.pieces
                .push_front(Piece::Own(OwnBytes { bytes, sent: 0 }));
        }
        Ok(())
    }

    fn push_short(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        match self.pieces.back_mut() {
            Some(Piece::Own(last)) if last.bytes.len() + bytes.len() <= PIECE_BYTES => {
                last.add(bytes)
            }
            _ if bytes.is_empty() => {}
            _ => {
                let mut own = OwnBytes::default();
                own.add(bytes);
                self.pieces.push_back(Piece::Own(own));
            }
        }
    }

    /// Fills `into` with at most `bytes_max` bytes for one vectored write. Returns the slice count.
    pub fn slices<'a>(&'a self, into: &mut [IoSlice<'a>], bytes_max: usize) -> usize {
        let (mut count, mut left) = (0, bytes_max);
        let present = self
            .pieces
            .iter()
            .take_while(|it| !matches!(it, Piece::Coming(_)));
        for (place, piece) in into.iter_mut().zip(present) {
            let bytes = piece.unsent().len().min(left);
            *place = IoSlice::new(&piece.unsent()[..bytes]);
            (count, left) = (count + 1, left - bytes);
            if left == 0 {
                break;
            }
        }
        count
    }

    /// Consumes `bytes` from the front.
    pub fn sent(&mut self, mut bytes: usize) {
        self.bytes -= bytes;
        while let Some(first) = self.pieces.front_mut() {
            let left = first.unsent().len();
            match first {
                Piece::Own(own) if bytes < left => return own.sent += bytes,
                Piece::Shared(shared) if bytes < left => return shared.0.advance(bytes),
                Piece::Coming(_) => return,
                _ => {}
            }
            bytes -= left;
            self.pieces.pop_front();
        }
        self.pieces.shrink_to(KEPT_PIECES_MAX);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Simulates a socket write that accepts at most `bytes`.
    pub fn take(backlog: &mut ReplyBacklog, bytes: usize) -> Vec<u8> {
        let mut slices = [IoSlice::new(&[]); 4];
        let count = backlog.slices(&mut slices, bytes);
        let taken: Vec<u8> = slices[..count].iter().flat_map(|of| of.to_vec()).collect();
        backlog.sent(taken.len());
        taken
    }

    #[test]
    fn bytes_keep_their_order_for_any_write_size() {
        for at_once in [1, 7, 1000, PIECE_BYTES, 1 << 20] {
            let (mut backlog, mut expected, mut found) = (ReplyBacklog::default(), vec![], vec![]);
            for number in 0..40usize {
                let length = [3, 900, PIECE_BYTES - 5, PIECE_BYTES * 3][number % 4];
                let piece = vec![number as u8; length];
                let sent = if backlog.is_empty() { length / 3 } else { 0 };
                expected.extend_from_slice(&piece[sent..]);
                backlog.push(piece, sent);
                found.extend(take(&mut backlog, at_once));
            }
            assert_eq!(backlog.bytes(), expected.len() - found.len());
            while !backlog.is_empty() {
                found.extend(take(&mut backlog, at_once.max(999)));
            }
            assert!(found == expected, "{at_once} bytes at once");
            assert!(backlog.pieces.is_empty());
        }
    }

    #[test]
    fn unsent_output_precedes_newer_output() {
        let mut backlog = ReplyBacklog::default();
        backlog.push(b"later".to_vec(), 0);
        backlog.push_front(b"sent first ".to_vec(), 5);
        assert_eq!(take(&mut backlog, 100), b"first later");
    }

    #[test]
    fn short_replies_share_a_piece() {
        let mut backlog = ReplyBacklog::default();
        for _ in 0..100_000 {
            backlog.push(b"+OK\r\n".to_vec(), 0);
        }
        assert_eq!(backlog.bytes(), 500_000);
        assert_eq!(backlog.pieces.len(), 500_000usize.div_ceil(PIECE_BYTES));
    }
}
