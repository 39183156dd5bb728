//! Appends a listpack of known size to a buffer, from elements that are already encoded but have no backlens.

use super::codec::{self, backlen_bytes, put_backlen, Element, END};
use super::{COUNT_UNKNOWN, HEADER_BYTES};

/// Short elements are copied as a block of this size, because a fixed-size copy is faster than a variable-size copy of
/// a few bytes.
const COPIED_TOGETHER: usize = 16;

/// A listpack that is being written.
pub struct ListpackPacker<'a> {
    out: &'a mut Vec<u8>,
    start: usize,
    /// The offset at which the next element is written.
    at: usize,
    count: usize,
}

impl<'a> ListpackPacker<'a> {
    /// `bytes` is the exact size of the finished listpack.
    pub fn begin(out: &'a mut Vec<u8>, bytes: usize) -> Self {
        let start = out.len();
        out.resize(start + bytes + COPIED_TOGETHER, 0);
        Self {
            out,
            start,
            at: start + HEADER_BYTES,
            count: 0,
        }
    }

    pub fn push(&mut self, element: Element<'_>) {
        self.at += codec::write(element, &mut self.out[self.at..]);
        self.count += 1;
    }

    /// Adds `count` elements from `bare`, starting at offset `from`. Returns the offset of the next element.
    #[inline]
    pub fn push_bare(&mut self, bare: &[u8], mut from: usize, count: usize) -> usize {
        for _ in 0..count {
            let len = codec::bare_len(bare, from);
            let room = &mut self.out[self.at..];
            match bare[from..].first_chunk::<COPIED_TOGETHER>() {
                Some(whole) if len <= COPIED_TOGETHER => {
                    room[..COPIED_TOGETHER].copy_from_slice(whole)
                }
                _ => room[..len].copy_from_slice(&bare[from..from + len]),
            }
            put_backlen(len, &mut room[len..]);
            self.at += len + backlen_bytes(len);
            from += len;
        }
        self.count += count;
        from
    }

    /// Writes the header and the terminator.
    ///
    /// # Panics
    /// If the size differs from the one passed to `begin`.
    pub fn end(self) {
        let (start, end) = (self.start, self.at + 1);
        assert_eq!(
            end + COPIED_TOGETHER,
            self.out.len(),
            "its length was known"
        );
        self.out[self.at] = END;
        self.out.truncate(end);
        let count = self.count.min(usize::from(COUNT_UNKNOWN)) as u16;
        self.out[start..start + 4].copy_from_slice(&((end - start) as u32).to_le_bytes());
        self.out[start + 4..start + HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
    }
}
