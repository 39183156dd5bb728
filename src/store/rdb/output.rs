//! Where a value is encoded to: a buffer, which a sink may empty on the way, so that a large value is never held twice.

use std::ops::{Deref, DerefMut};

use super::wire::put_len;

/// A sink gets about this much at a time.
pub(super) const PIECE_BYTES: usize = 64 << 10;

pub type Sink<'a> = &'a mut dyn FnMut(&[u8]);

/// Dereferences to the bytes that the sink has yet to get.
pub struct Output<'a> {
    bytes: &'a mut Vec<u8>,
    sink: Option<Sink<'a>>,
}

impl<'a> Output<'a> {
    /// Keeps everything in `bytes`.
    #[inline]
    pub(super) fn whole(bytes: &'a mut Vec<u8>) -> Self {
        Self { bytes, sink: None }
    }

    /// Call [`Output::flush`] at the end.
    pub(super) fn in_pieces(bytes: &'a mut Vec<u8>, sink: Sink<'a>) -> Self {
        let sink = Some(sink);
        Self { bytes, sink }
    }

    /// To be called after each element of a container.
    #[inline]
    pub(super) fn flush_if_full(&mut self) {
        if self.bytes.len() >= PIECE_BYTES {
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        if let Some(sink) = &mut self.sink {
            sink(self.bytes);
            self.bytes.clear();
        }
    }

    /// Appends a string verbatim. A sink gets a long one without a copy.
    #[inline]
    pub(super) fn put_long(&mut self, string: &[u8]) {
        put_len(self.bytes, string.len());
        match &mut self.sink {
            Some(sink) if self.bytes.len() + string.len() >= PIECE_BYTES => {
                sink(self.bytes);
                sink(string);
                self.bytes.clear();
            }
            _ => self.bytes.extend_from_slice(string),
        }
    }
}

impl Deref for Output<'_> {
    type Target = Vec<u8>;

    #[inline]
    fn deref(&self) -> &Vec<u8> {
        self.bytes
    }
}

impl DerefMut for Output<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        self.bytes
    }
}
