//! A connection's send queue. Small writes are coalesced; large ones are kept by reference.

use std::collections::VecDeque;

use bytes::Bytes;

const COPIED_BYTES_MAX: usize = 64 << 10;
/// A larger buffer is released when it is mostly unused.
const KEPT_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct SendQueue {
    /// The pieces before `open`.
    closed: VecDeque<Bytes>,
    closed_bytes: usize,
    open: Vec<u8>,
    /// The bytes of the first piece that were already written.
    sent: usize,
    /// The peak size of `open` since [`SendQueue::shrink`].
    peak_bytes: usize,
}

impl SendQueue {
    pub fn len(&self) -> usize {
        self.closed_bytes + self.open.len() - self.sent
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.open.extend_from_slice(bytes);
        self.peak_bytes = self.peak_bytes.max(self.open.len());
    }

    /// Adds `piece` from offset `from` on.
    pub fn add_piece(&mut self, piece: &Bytes, from: usize) {
        if piece.len() - from <= COPIED_BYTES_MAX {
            return self.add(&piece[from..]);
        }
        if !self.open.is_empty() {
            let mut before = Bytes::from(std::mem::take(&mut self.open));
            if self.closed.is_empty() {
                before = before.split_off(std::mem::take(&mut self.sent));
            }
            self.close(before);
        }
        self.close(piece.slice(from..));
    }

    fn close(&mut self, piece: Bytes) {
        self.closed_bytes += piece.len();
        self.closed.push_back(piece);
    }

    /// The next contiguous bytes to write.
    pub fn next(&self) -> &[u8] {
        &self.closed.front().map_or(&self.open[..], |piece| piece)[self.sent..]
    }

    /// Consumes `bytes` of [`SendQueue::next`].
    pub fn consume(&mut self, bytes: usize) {
        self.sent += bytes;
        if let Some(first) = self.closed.front() {
            if self.sent == first.len() {
                self.closed_bytes -= self.sent;
                self.sent = 0;
                self.closed.pop_front();
            }
            return;
        }
        if self.sent == self.open.len() {
            self.open.clear();
            self.sent = 0;
        } else if self.sent >= self.open.len() - self.sent {
            // Compacts only when half is consumed, so that each byte moves at most twice.
            self.open.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Releases memory that was unused since the last call. Called periodically, not per write:
    /// with large values, fresh memory costs as much as filling it.
    pub fn shrink(&mut self) {
        let most = std::mem::replace(&mut self.peak_bytes, self.open.len());
        if self.open.is_empty() && self.open.capacity() > KEPT_BYTES.max(4 * most) {
            self.open = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_go_out_in_their_order_and_long_ones_are_not_copied() {
        let long = |byte: u8| Bytes::from(vec![byte; COPIED_BYTES_MAX + 1]);
        for step in [1 << 20, 1000, 7] {
            let mut unsent = SendQueue::default();
            let mut wanted = Vec::new();
            let mut got = Vec::new();
            let mut take = |unsent: &mut SendQueue, at_most: usize| {
                let next = unsent.next();
                let bytes = next.len().min(at_most);
                got.extend_from_slice(&next[..bytes]);
                unsent.consume(bytes);
                assert_eq!(unsent.len() == 0, unsent.next().is_empty());
            };
            for round in 0..4 {
                unsent.add(b"short");
                take(&mut unsent, step.min(3));
                let piece = long(round);
                unsent.add_piece(&piece, 0);
                unsent.add_piece(&Bytes::from_static(b"not copied"), 4);
                wanted.extend_from_slice(&[b"short", &piece[..], b"copied"].concat());
                if round == 2 {
                    assert!(unsent
                        .closed
                        .iter()
                        .any(|kept| kept.as_ptr() == piece.as_ptr()));
                }
            }
            while unsent.len() > 0 {
                take(&mut unsent, step);
            }
            assert!(
                got == wanted && unsent.closed_bytes == 0,
                "in steps of {step}"
            );
        }
    }
}
