//! The real cost of an allocation, according to the size classes of jemalloc, our allocator. Containers add these up as
//! they change, so that memory use is known without asking the allocator.
//!
//! Classes: <https://jemalloc.net/jemalloc.3.html>, table "Size classes", quantum 16 bytes. Since 5.3.1
//! (`disable_large_size_classes`, on by default), sizes above 16 KiB are only rounded to whole pages.

const PAGE_BYTES: usize = 4096;

/// Bytes that an allocation of `requested` bytes takes; 0 for none.
#[inline]
pub const fn allocation_bytes(requested: usize) -> usize {
    match requested {
        0 => 0,
        1..=8 => 8,
        9..=128 => (requested + 15) & !15,
        _ => {
            let step = class_step(requested - 1);
            match requested.checked_add(step - 1) {
                Some(sum) => sum & !(step - 1),
                None => usize::MAX,
            }
        }
    }
}

/// The largest size class of at most `bytes`, which must be at least 128.
#[inline]
pub(crate) const fn whole_class_bytes(bytes: usize) -> usize {
    bytes & !(class_step(bytes) - 1)
}

/// There are four classes per doubling, so their distance is a quarter of the power of two below, up to a page.
#[inline]
const fn class_step(bytes: usize) -> usize {
    let quarter = 1 << (usize::BITS - 3 - bytes.leading_zeros());
    if quarter < PAGE_BYTES {
        quarter
    } else {
        PAGE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_up_to_the_documented_classes() {
        let classes = [
            8, 16, 32, 48, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384, 448, 512, 640, 768,
            896, 1024, 1280, 1536, 1792, 2048, 2560, 3072, 3584, 4096, 5120, 6144, 7168, 8192,
            10240, 12288, 14336, 16384, 20480, 24576, 28672, 32768, 36864, 40960,
        ];
        let mut below = 0;
        for class in classes {
            for requested in below + 1..=class {
                assert_eq!(allocation_bytes(requested), class, "of {requested}");
                let whole = if requested == class { class } else { below };
                assert!(requested < 128 || whole_class_bytes(requested) == whole);
            }
            below = class;
        }
        assert_eq!(allocation_bytes(0), 0);
    }

    #[test]
    fn absurd_requests_do_not_overflow() {
        assert_eq!(allocation_bytes(usize::MAX), usize::MAX);
    }
}
