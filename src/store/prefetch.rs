//! Prefetches memory that is about to be read into the CPU cache.

const LINE_BYTES: usize = 64;
/// The hardware prefetcher fetches the rest of a longer range once it is being read.
const LINES_MAX: usize = 8;

/// Prefetches the cache line at `address`. Never faults.
#[inline]
pub fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch has no effect but on the cache, whatever the address.
    unsafe {
        use std::arch::x86_64::{_mm_prefetch, _MM_HINT_T0};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Prefetches `bytes` from `address` on, up to eight cache lines.
#[inline]
pub fn prefetch_range<T>(address: *const T, bytes: usize) {
    if bytes == 0 {
        return;
    }
    let start = address.cast::<u8>();
    // The range may begin anywhere in a line.
    let lines = (start as usize % LINE_BYTES + bytes).div_ceil(LINE_BYTES);
    for line in 0..lines.min(LINES_MAX) {
        prefetch(start.wrapping_add(line * LINE_BYTES));
    }
}
