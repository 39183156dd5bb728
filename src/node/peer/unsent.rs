//! Bytes that wait to be written to a connection. Short ones are put together, long ones stay where they are in memory. Knows no frames.

use std::collections::VecDeque;

use bytes::Bytes;

/// Longer pieces are not copied.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// A buffer that grew beyond this is given back when much less is sent.
const KEPT_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Unsent {
    /// What stands before `open`.
    closed: VecDeque<Bytes>,
    closed_bytes: usize,
    open: Vec<u8>,
    /// So many bytes of the first piece are gone.
    sent: usize,
    /// The most that `open` has held since memory was given back.
    most_bytes: usize,
}

impl Unsent {
    pub fn len(&self) -> usize {
        self.closed_bytes + self.open.len() - self.sent
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.open.extend_from_slice(bytes);
        self.most_bytes = self.most_bytes.max(self.open.len());
    }

    pub fn add_piece(&mut self, piece: &Bytes) {
        if piece.len() <= COPIED_BYTES_MAX {
            return self.add(piece);
        }
        if !self.open.is_empty() {
            let mut before = Bytes::from(std::mem::take(&mut self.open));
            if self.closed.is_empty() {
                before = before.split_off(std::mem::take(&mut self.sent));
            }
            self.close(before);
        }
        self.close(piece.clone());
    }

    fn close(&mut self, piece: Bytes) {
        self.closed_bytes += piece.len();
        self.closed.push_back(piece);
    }

    /// What is to be written next: a part of what waits.
    pub fn next(&self) -> &[u8] {
        &self.closed.front().map_or(&self.open[..], |piece| piece)[self.sent..]
    }

    /// So many bytes of [`Unsent::next`] were written.
    pub fn took(&mut self, bytes: usize) {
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
            // Moved up only when as much is gone as is left, so that every byte moves once or twice.
            self.open.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Gives memory back that was not needed since the last time. To be called now and then: under a load of long values new memory costs as much as
    /// what is written to it.
    pub fn give_back(&mut self) {
        let most = std::mem::replace(&mut self.most_bytes, self.open.len());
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
            let mut unsent = Unsent::default();
            let mut wanted = Vec::new();
            let mut got = Vec::new();
            let mut take = |unsent: &mut Unsent, at_most: usize| {
                let next = unsent.next();
                let bytes = next.len().min(at_most);
                got.extend_from_slice(&next[..bytes]);
                unsent.took(bytes);
                assert_eq!(unsent.len() == 0, unsent.next().is_empty());
            };
            for round in 0..4 {
                unsent.add(b"short");
                take(&mut unsent, step.min(3));
                let piece = long(round);
                unsent.add_piece(&piece);
                unsent.add_piece(&Bytes::from_static(b"copied"));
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
