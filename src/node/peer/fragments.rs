//! Sends a large frame of a Raft link as many small ones, between which other frames pass. Both ends keep their state with the
//! connection, so fragments of different frames are never combined.
//!
//! ```text
//! fragment   "\xF0rag" | length of the whole frame u32 | bytes
//! ```

use std::collections::VecDeque;

use bytes::Bytes;

use super::frame::{FrameError, FRAME_BYTES_MAX};

const TAG: &[u8] = b"\xF0rag";
const FRAGMENT_BYTES_MAX: usize = 256 << 10;

/// The frames that wait to be sent in fragments.
#[derive(Default)]
pub(super) struct FragmentQueue {
    /// Each piece with the length of its frame.
    pieces: VecDeque<(usize, Bytes)>,
    bytes: usize,
}

impl FragmentQueue {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, frame: Vec<Bytes>) {
        let bytes = frame.iter().map(Bytes::len).sum();
        self.bytes += bytes;
        self.pieces.extend(frame.into_iter().map(|it| (bytes, it)));
    }

    /// The head and the bytes of the next fragment.
    pub fn next(&mut self) -> Option<[Bytes; 2]> {
        let (whole, piece) = self.pieces.front_mut()?;
        let head = [TAG, &(*whole as u32).to_le_bytes()].concat();
        let part = piece.split_to(piece.len().min(FRAGMENT_BYTES_MAX).min(whole.div_ceil(2)));
        self.bytes -= part.len();
        if piece.is_empty() {
            self.pieces.pop_front();
        }
        Some([head.into(), part])
    }
}

/// The frame whose fragments are arriving.
#[derive(Default)]
pub(super) struct Reassembly(Vec<u8>);

impl Reassembly {
    /// Returns a frame that is no fragment, the frame that a fragment completes, or else an empty one.
    #[inline]
    pub fn take(&mut self, frame: Bytes) -> Result<Bytes, FrameError> {
        let Some((whole, part)) = frame.strip_prefix(TAG).and_then(<[u8]>::split_first_chunk)
        else {
            return Ok(frame);
        };
        let bytes = u32::from_le_bytes(*whole) as usize;
        // Pages that are never written cost no memory.
        if !(self.0.len() + part.len()..=FRAME_BYTES_MAX).contains(&bytes)
            || self.0.try_reserve_exact(bytes - self.0.len()).is_err()
        {
            return Err(FrameError::Unreadable { bytes });
        }
        self.0.extend_from_slice(part);
        if self.0.len() < bytes {
            return Ok(Bytes::new());
        }
        crate::os::reached("frames reassembled", 1);
        Ok(std::mem::take(&mut self.0).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_arrive_whole_and_in_order_while_others_pass() {
        let large = Bytes::from_iter((0..1_000_000u32).map(|it| (it % 251) as u8));
        let frames = [
            vec!["head".into(), large, "tail".into()],
            vec![Bytes::from("next")],
        ];
        let (mut queue, mut reassembly) = (FragmentQueue::default(), Reassembly::default());
        frames.iter().for_each(|it| queue.add(it.clone()));
        let mut arrived = Vec::new();
        while let Some(fragment) = queue.next() {
            assert!(fragment[1].len() <= FRAGMENT_BYTES_MAX);
            assert_eq!(reassembly.take("heartbeat".into()).unwrap(), "heartbeat");
            arrived.push(reassembly.take(fragment.concat().into()).unwrap());
        }
        arrived.retain(|it| !it.is_empty());
        assert!(arrived == frames.map(|it| it.concat()) && queue.bytes() == 0);
    }

    #[test]
    fn a_fragment_with_an_impossible_length_is_refused() {
        for length in [1, u32::MAX] {
            let fragment = [TAG, &length.to_le_bytes(), b"ab"].concat();
            assert!(Reassembly::default().take(fragment.into()).is_err());
        }
    }
}
