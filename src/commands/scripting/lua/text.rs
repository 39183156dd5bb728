//! Formats and parses numbers with the C library, since existing scripts rely on its behaviour.

use std::ffi::{c_char, c_int};

/// Appends a number with at most `digits` significant digits (`%.14g`).
pub fn push_float(value: f64, digits: u32, out: &mut Vec<u8>) {
    let mut text = [0u8; 64];
    // SAFETY: the output is truncated to the buffer's size.
    let len = unsafe {
        libc::snprintf(
            text.as_mut_ptr().cast(),
            text.len(),
            c"%.*g".as_ptr(),
            digits as c_int,
            value,
        )
    };
    out.extend_from_slice(&text[..(len.max(0) as usize).min(text.len() - 1)]);
}

/// Parses the number at the start of `text`, and returns it with its length.
pub fn parse_float(text: &[u8]) -> Option<(f64, usize)> {
    /// Longer than any legitimate number.
    const LEN_MAX: usize = 511;
    let end = text.len().min(LEN_MAX);
    let mut copy = [0u8; LEN_MAX + 1];
    copy[..end].copy_from_slice(&text[..end]);
    let start: *const c_char = copy.as_ptr().cast();
    let mut behind = std::ptr::null_mut();
    // SAFETY: the copy is NUL-terminated.
    let value = unsafe { libc::strtod(start, &mut behind) };
    let len = behind as usize - start as usize;
    (len > 0).then_some((value, len))
}
