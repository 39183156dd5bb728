//! Buffers a client's input until it is run. A large argument is read directly into its final
//! place, and is not moved as more arrives.

use std::mem::MaybeUninit;

use ringfort_node::offload::large_writes::copied_request_bytes_max;
use ringfort_node::os::region::{Region, ROOM_BEFORE};

/// The read size if the request's length is not known.
const READ_BYTES: usize = 64 << 10;
/// The size of a thread's shared read buffer, which stays in the CPU cache.
pub const SHARED_READ_BYTES: usize = 256 << 10;
/// An incomplete request up to this size is continued in that buffer.
pub const CONTINUED_BYTES_MAX: usize = SHARED_READ_BYTES / 8;
/// The largest read: other connections wait meanwhile.
const READ_BYTES_MAX: usize = 512 << 10;
/// A larger buffer is freed when it is empty: there may be thousands of idle connections.
const KEPT_BYTES_MAX: usize = 4 << 10;
/// Larger input gets its own memory region: copying this much takes about a millisecond.
const COPIED_BYTES_MAX: usize = 4 << 20;

/// A FIFO buffer of bytes.
#[derive(Default)]
pub struct QueryBuffer {
    buffer: Vec<u8>,
    /// Replaces `buffer` for large input.
    region: Option<Region>,
    /// Bytes at the front that have been consumed.
    consumed: usize,
}

impl QueryBuffer {
    pub fn len(&self) -> usize {
        let held = self.region.as_ref().map_or(self.buffer.len(), Region::len);
        held - self.consumed
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn has_region(&self) -> bool {
        self.region.is_some()
    }

    pub fn bytes_mut(&mut self) -> &mut [u8] {
        let bytes = match &mut self.region {
            Some(region) => region.bytes_mut(),
            None => &mut self.buffer[..],
        };
        &mut bytes[self.consumed..]
    }

    /// Space for the next read. `need` bytes are expected, and at most `limit` in total. Memory is
    /// committed only for bytes that arrive.
    pub fn room(&mut self, need: usize, limit: usize) -> &mut [MaybeUninit<u8>] {
        let have = self.len();
        if self.region.is_none() {
            // Reclaim the consumed space if little has to be moved.
            if self.consumed >= have {
                self.buffer.drain(..self.consumed);
                self.consumed = 0;
            }
            let end = self.buffer.len() + need.max(READ_BYTES);
            if end > COPIED_BYTES_MAX && end > self.buffer.capacity() {
                self.move_to_region(limit);
            }
        }
        let wanted = need.clamp(READ_BYTES, READ_BYTES_MAX);
        if let Some(region) = &mut self.region {
            let room = region.room();
            if room.len() >= wanted {
                // Borrow again: the borrow above would last as long as the result.
                return &mut self.region.as_mut().expect("just seen").room()[..wanted];
            }
            self.buffer = region.bytes_mut()[self.consumed..].to_vec();
            (self.region, self.consumed) = (None, 0);
        }
        self.buffer.reserve(wanted);
        &mut self.buffer.spare_capacity_mut()[..wanted]
    }

    /// # Safety
    /// The first `bytes` of what [`QueryBuffer::room`] gave last were written.
    pub unsafe fn add_read(&mut self, bytes: usize) {
        match &mut self.region {
            Some(region) => region.add_written(bytes),
            None => self.buffer.set_len(self.buffer.len() + bytes),
        }
    }

    /// If no region can be mapped, the buffer grows by copying.
    pub fn move_to_region(&mut self, limit: usize) {
        let bytes = &self.buffer[self.consumed..];
        let Some(mut region) = Region::new(limit.max(bytes.len()) + READ_BYTES_MAX) else {
            return;
        };
        region.add(bytes);
        *self = Self {
            region: Some(region),
            consumed: ROOM_BEFORE,
            ..Self::default()
        };
    }

    /// Takes the region that holds the first `bytes`, and their offset in it. The rest is copied
    /// and stays. `None` if there is no region.
    pub fn take_region(&mut self, bytes: usize) -> Option<(Region, usize)> {
        let (mut region, consumed) = (self.region.take()?, self.consumed);
        *self = Self {
            buffer: region.bytes_mut()[consumed + bytes..].to_vec(),
            ..Self::default()
        };
        Some((region, consumed))
    }

    /// Appends the start of a request that lacks `need` bytes, in a place where it can stay.
    pub fn add_start(&mut self, bytes: &[u8], need: usize) {
        if self.region.is_none() && need > 0 && bytes.len() + need > CONTINUED_BYTES_MAX {
            self.buffer
                .reserve(bytes.len() + need.clamp(READ_BYTES, READ_BYTES_MAX));
        }
        self.add(bytes);
    }

    /// Appends `bytes`.
    pub fn add(&mut self, bytes: &[u8]) {
        match &mut self.region {
            Some(region) if region.has_room(bytes.len()) => region.add(bytes),
            Some(region) => {
                self.buffer = [&region.bytes_mut()[self.consumed..], bytes].concat();
                (self.region, self.consumed) = (None, 0);
            }
            None => ringfort_copy::append(&mut self.buffer, bytes),
        }
    }

    /// Drops the first `bytes`.
    pub fn consume(&mut self, bytes: usize) {
        self.consumed += bytes;
        if self.is_empty() {
            self.clear();
        } else if self.region.is_some() && self.len() <= READ_BYTES.min(copied_request_bytes_max())
        {
            // A small remainder does not need a region.
            let rest = self.bytes_mut().to_vec();
            *self = Self {
                buffer: rest,
                ..Self::default()
            };
        }
    }

    pub fn clear(&mut self) {
        (self.region, self.consumed) = (None, 0);
        self.buffer.clear();
        if self.buffer.capacity() > KEPT_BYTES_MAX {
            self.buffer = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 64 << 20;

    /// Simulates a read of `bytes`, when `need` bytes are missing from a request.
    fn read(input: &mut QueryBuffer, bytes: &[u8], need: usize) -> usize {
        let room = input.room(need, LIMIT);
        let read = bytes.len().min(room.len());
        for (place, byte) in room.iter_mut().zip(&bytes[..read]) {
            place.write(*byte);
        }
        // SAFETY: just written.
        unsafe { input.add_read(read) };
        read
    }

    #[test]
    fn what_came_is_there_in_its_order_however_long_it_is() {
        let sent: Vec<u8> = (0..11_000_000u32).map(|n| (n % 251) as u8).collect();
        for need in [1, sent.len()] {
            let mut input = QueryBuffer::default();
            input.add(&sent[..1000]);
            let mut at = 1000;
            while at < sent.len() {
                at += read(&mut input, &sent[at..], need.min(sent.len() - at));
            }
            assert!(input.region.is_some());
            assert!(input.bytes_mut() == sent);
            input.consume(9_999_999);
            input.add(b"more");
            assert!(input.bytes_mut() == [&sent[9_999_999..], b"more"].concat());
            input.consume(input.len() - 3);
            assert_eq!(input.bytes_mut(), b"ore");
            assert!(input.region.is_none(), "what is short needs none");
            input.consume(3);
            assert!(input.is_empty());
        }
    }

    /// Regression: merely announcing a large argument allocated memory for it.
    #[test]
    fn nothing_is_moved_while_a_long_argument_comes() {
        let mut input = QueryBuffer::default();
        input.add(b"*3\r\n");
        let piece = vec![7; READ_BYTES_MAX];
        read(&mut input, &piece, 60 << 20);
        let place = input.bytes_mut().as_ptr();
        for _ in 0..100 {
            read(&mut input, &piece, 9 << 20);
        }
        assert_eq!(input.bytes_mut().as_ptr(), place);
        assert_eq!(input.len(), 4 + 101 * READ_BYTES_MAX);
    }
}
