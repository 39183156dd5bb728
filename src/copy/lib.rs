//! Says which values are shared instead of copied, and copies the others at the same speed whatever their alignment.
//!
//! glibc copies more than 2 KiB with `rep movsb`. On AMD EPYC, that is up to 20 times slower if the destination lies 1 to 31 bytes past the
//! source within a page, which any short header before a value causes. Such a copy is made in pieces for which glibc uses vector registers.

use std::ops::Range;
use std::slice::Chunks;

/// A longer value ends its log entry, which gets a buffer of its own on every replica. The store keeps that buffer, and replies are sent
/// from it (docs/design/values.md, "Copies of a value").
pub const COPIED_BYTES_MAX: usize = 32 << 10;
/// The buffer of an entry with such a value is at most this much longer than the entry. Memory accounting relies on it.
pub const SLACK_BYTES_MAX: usize = 512;

const PIECE_BYTES: usize = 2 << 10;
const PAGE_BYTES: usize = 4 << 10;
const SLOW_DISTANCES: Range<usize> = 1..32;

/// Like `out.extend_from_slice(bytes)`, for bytes that may be a long value.
#[inline(always)]
pub fn append(out: &mut Vec<u8>, bytes: &[u8]) {
    match is_long(bytes) {
        true => append_long(out, bytes, 0),
        false => out.extend_from_slice(bytes),
    }
}

/// The same, followed by CRLF. A buffer that had to grow again for those two bytes would be copied.
#[inline(always)]
pub fn append_line(out: &mut Vec<u8>, bytes: &[u8]) {
    match is_long(bytes) {
        true => append_long(out, bytes, 2),
        false => out.extend_from_slice(bytes),
    }
    out.extend_from_slice(b"\r\n");
}

#[inline(never)]
fn append_long(out: &mut Vec<u8>, bytes: &[u8], bytes_after: usize) {
    out.reserve(bytes.len() + bytes_after);
    pieces(bytes, out.as_ptr_range().end).for_each(|it| out.extend_from_slice(it));
}

/// Whether a copy should use [`pieces`].
#[inline(always)]
pub fn is_long(bytes: &[u8]) -> bool {
    bytes.len() > PIECE_BYTES
}

/// The pieces in which to copy `bytes` to an address.
pub fn pieces(bytes: &[u8], to: *const u8) -> Chunks<'_, u8> {
    let distance = to.addr().wrapping_sub(bytes.as_ptr().addr()) % PAGE_BYTES;
    match SLOW_DISTANCES.contains(&distance) {
        true => bytes.chunks(PIECE_BYTES),
        false => bytes.chunks(usize::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_whole_at_every_distance_and_only_the_slow_ones_take_pieces() {
        let value = Vec::from_iter((0..10_000u32).map(|it| (it % 251) as u8));
        let (mut out, mut in_pieces) = (Vec::with_capacity(4 * PAGE_BYTES), 0);
        for header_bytes in 0..PAGE_BYTES {
            out.clear();
            out.resize(header_bytes, 0);
            in_pieces += usize::from(pieces(&value, out.as_ptr_range().end).count() > 1);
            append_line(&mut out, &value);
            assert!(out[header_bytes..].strip_suffix(b"\r\n") == Some(&value));
        }
        assert_eq!(in_pieces, SLOW_DISTANCES.len());
    }
}
