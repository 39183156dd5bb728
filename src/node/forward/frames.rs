//! Buffers the outgoing frames of the Forward link to one node. Records are opaque here.

use std::collections::hash_map::{Entry, HashMap};
use std::collections::VecDeque;

use bytes::Bytes;

use crate::peer::{Payload, SendError};

/// A frame is closed before it exceeds this size. A larger record gets a frame of its own.
const FRAME_BYTES_SOFT: usize = 1 << 20;

/// A frame holds records of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// Commands and replies.
    Commands,
    /// Pub/sub and client tracking.
    Notifications,
}

/// The frames for one node. Frames of the same kind are sent in order.
#[derive(Default)]
pub struct Frames {
    /// Closed frames, each as a list of buffers.
    full: VecDeque<Vec<Bytes>>,
    full_bytes: usize,
    /// How often each buffer occurs in `full`, by address. A shared buffer is counted once.
    uses: HashMap<usize, usize>,
    /// The frames being filled, by [`FrameKind`].
    open: [Vec<u8>; 2],
}

impl Frames {
    /// Adds a record of at most `bytes`, written by `put`.
    pub fn add(&mut self, kind: FrameKind, bytes: usize, put: impl FnOnce(&mut Vec<u8>)) {
        if self.open[kind as usize].len() + bytes > FRAME_BYTES_SOFT {
            self.close(kind);
        }
        put(&mut self.open[kind as usize]);
    }

    /// Makes the next record of this kind start a new frame.
    pub fn close(&mut self, kind: FrameKind) {
        let frame = std::mem::take(&mut self.open[kind as usize]);
        if !frame.is_empty() {
            self.push_full(vec![frame.into()]);
        }
    }

    /// Adds commands or replies as a frame of their own, without copying them.
    pub fn add_shared(&mut self, frame: Vec<Bytes>) {
        self.close(FrameKind::Commands);
        self.push_full(frame);
    }

    fn push_full(&mut self, frame: Vec<Bytes>) {
        for piece in &frame {
            let uses = self.uses.entry(piece.as_ptr() as usize).or_default();
            self.full_bytes += if *uses == 0 { piece.len() } else { 0 };
            *uses += 1;
        }
        self.full.push_back(frame);
    }

    fn pop_full(&mut self) {
        for piece in self.full.pop_front().into_iter().flatten() {
            if let Entry::Occupied(mut uses) = self.uses.entry(piece.as_ptr() as usize) {
                *uses.get_mut() -= 1;
                if *uses.get() == 0 {
                    uses.remove();
                    self.full_bytes -= piece.len();
                }
            }
        }
    }

    /// The memory held by all frames.
    pub fn bytes(&self) -> usize {
        self.full_bytes + self.open.iter().map(Vec::len).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    /// Frees the memory of frames that were sent.
    pub fn release_buffers(&mut self) {
        if self.is_empty() {
            self.clear();
        }
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Passes the frames to `send` in order. A frame that it rejects stays, with all later ones.
    pub fn send(
        &mut self,
        send: impl Fn(Payload) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        while let Some(frame) = self.full.front() {
            send(Payload::Pieces(frame))?;
            self.pop_full();
        }
        for frame in self.open.iter_mut().filter(|frame| !frame.is_empty()) {
            send(Payload::Short(frame))?;
            frame.clear();
            if frame.capacity() > 2 * FRAME_BYTES_SOFT {
                *frame = Vec::new();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::reply::pieces::tests::large_string;
    use crate::reply::pieces::ReplyPieces;

    #[test]
    fn shared_replies_keep_their_order_and_count_once() {
        let (mut frames, reply) = (Frames::default(), large_string("frames"));
        frames.add(FrameKind::Commands, 1, |frame| frame.push(0));
        for number in 1..=100 {
            let pieces = ReplyPieces::copy_of(&reply).into_pieces();
            frames.add_shared([vec![vec![number].into()], pieces].concat());
        }
        assert_eq!(frames.bytes(), 101 + reply.len());
        let sent = RefCell::new(Vec::new());
        let send = |frame: Payload| {
            if let Payload::Pieces(pieces) = frame {
                sent.borrow_mut().push(pieces.concat());
            }
            Ok(())
        };
        assert_eq!(frames.send(send), Ok(()));
        let expected = (1..=100).map(|number| [&[number], &reply[..]].concat());
        assert!(sent
            .take()
            .into_iter()
            .eq([vec![0]].into_iter().chain(expected)));
        assert!(frames.is_empty() && frames.uses.is_empty());
    }

    #[test]
    fn rejected_frames_stay_in_order() {
        let mut frames = Frames::default();
        let long = FRAME_BYTES_SOFT + 1;
        for (kind, byte, bytes) in [
            (FrameKind::Commands, 1, 10),
            (FrameKind::Notifications, 2, 10),
            (FrameKind::Commands, 3, long),
            (FrameKind::Commands, 4, 10),
            (FrameKind::Commands, 5, 10),
        ] {
            let put = |frame: &mut Vec<u8>| frame.resize(frame.len() + bytes, byte);
            frames.add(kind, bytes, put);
        }
        assert_eq!(frames.bytes(), long + 40);
        let taken = RefCell::new(Vec::new());
        let take_until = |count: usize| {
            let taken = &taken;
            move |frame: Payload| {
                if taken.borrow().len() == count {
                    return Err(SendError::Full);
                }
                let first = match frame {
                    Payload::Short(bytes) => bytes[0],
                    Payload::Pieces(pieces) => pieces[0][0],
                };
                taken.borrow_mut().push((first, frame.len()));
                Ok(())
            }
        };
        assert_eq!(frames.send(take_until(1)), Err(SendError::Full));
        assert_eq!(frames.bytes(), long + 30);
        assert_eq!(frames.send(take_until(3)), Err(SendError::Full));
        assert_eq!(frames.send(take_until(9)), Ok(()));
        assert!(frames.is_empty());
        assert_eq!(*taken.borrow(), [(1, 10), (3, long), (4, 20), (2, 10)]);
    }
}
