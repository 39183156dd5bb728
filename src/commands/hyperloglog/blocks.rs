//! Scans sparse registers sixteen bytes at a time, to find where runs start and how many registers they cover. A
//! run-by-run scan would take longer than everything else that PFADD does.
//!
//! Whether a byte starts a run or is the second byte of a long run depends on all the bytes before it. It is determined
//! the way SIMD JSON parsers find escaped characters: in a sequence of bytes that all look like the start of a long
//! run, every other one is.

pub const BLOCK_BYTES: usize = 16;

/// Prefix sums: for each byte of a block and for its end, the registers that the preceding bytes cover. Saturates at
/// 65,535.
type Before = [u16; BLOCK_BYTES + 1];

#[cfg(not(target_arch = "x86_64"))]
pub use one_by_one::PlainRunBlock as RunBlock;
#[cfg(target_arch = "x86_64")]
pub use together::RunBlock;

#[cfg(target_arch = "x86_64")]
mod together {
    use std::arch::x86_64::*;

    use super::{Before, BLOCK_BYTES};

    /// The decoded runs of a block.
    #[derive(Clone, Copy)]
    pub struct RunBlock {
        /// Where runs begin, as a bit mask.
        pub starts: u32,
        /// The number of registers that its bytes cover.
        pub registers: usize,
        /// Whether its last byte starts a long run that continues in the next block.
        pub is_cut: bool,
        /// The low and high byte of each input byte's register count.
        low: __m128i,
        high: __m128i,
    }

    /// Given a mask of the bytes that look like the start of a long run, returns a mask of the second bytes of such
    /// runs, and whether the last run continues in the next block. `is_cut` means that the first byte is a second byte.
    #[inline(always)]
    fn second_bytes(long: u32, is_cut: bool) -> (u32, bool) {
        const EVEN: u32 = 0x5555;
        let first = u32::from(is_cut);
        let long = long & !first;
        let behind = long << 1 | first;
        let begin_odd = long & !EVEN & !behind;
        // The addition carries through each sequence that starts at an odd position, where the parity of the second
        // bytes is flipped.
        let odd_rows = begin_odd + long;
        let second = (EVEN ^ odd_rows << 1) & behind & 0xFFFF;
        (second, odd_rows >> BLOCK_BYTES != 0)
    }

    impl RunBlock {
        /// `is_cut` is that of the previous block.
        #[inline(always)]
        pub fn of(bytes: &[u8; BLOCK_BYTES], is_cut: bool) -> Self {
            // SAFETY: SSE2 is part of x86_64, and the load reads the sixteen bytes.
            unsafe {
                let all = |byte: u8| _mm_set1_epi8(byte as i8);
                let runs = _mm_loadu_si128(bytes.as_ptr().cast());
                let is_long = _mm_cmpeq_epi8(_mm_and_si128(runs, all(0xC0)), all(0x40));
                let long = _mm_movemask_epi8(is_long) as u32;
                let (second, is_cut) = second_bytes(long, is_cut);
                // Expand the bit mask to a byte mask: each byte gets the half of the mask that holds its bit.
                let bits = _mm_cvtsi32_si128(second as i32);
                let bits = _mm_unpacklo_epi8(bits, bits);
                let bits = _mm_shufflelo_epi16::<0b01_01_00_00>(bits);
                let bits = _mm_unpacklo_epi32(bits, bits);
                let own = _mm_set1_epi64x(0x8040_2010_0804_0201_u64 as i64);
                let is_second = _mm_cmpeq_epi8(_mm_and_si128(bits, own), own);
                // Extract each byte's length bits, which count a run's registers after the first.
                let is_value = _mm_cmplt_epi8(runs, _mm_setzero_si128());
                let of_value = _mm_and_si128(is_value, all(0x03));
                let of_zeros = _mm_andnot_si128(is_value, all(0x3F));
                let counted = _mm_or_si128(is_second, _mm_or_si128(of_value, of_zeros));
                let counts = _mm_and_si128(runs, counted);
                let is_high = _mm_andnot_si128(is_second, is_long);
                let high = _mm_and_si128(counts, is_high);
                let firsts = _mm_andnot_si128(is_second, all(1));
                let low = _mm_add_epi8(_mm_andnot_si128(is_high, counts), firsts);
                let sums = |bytes| _mm_sad_epu8(bytes, _mm_setzero_si128());
                let sums = _mm_add_epi64(sums(low), _mm_slli_epi64::<8>(sums(high)));
                let sum = _mm_add_epi64(sums, _mm_unpackhi_epi64(sums, sums));
                Self {
                    starts: !second & 0xFFFF,
                    registers: _mm_cvtsi128_si64(sum) as usize,
                    is_cut,
                    low,
                    high,
                }
            }
        }

        /// The byte that covers a register, given its number within the block, and the prefix sums.
        #[inline(always)]
        pub fn find(&self, register: usize) -> (usize, Before) {
            let mut before = [0; BLOCK_BYTES + 1];
            // SAFETY: SSE2 is part of x86_64, and the sums fill the elements after the first.
            unsafe {
                let upto = |mut counts| {
                    counts = _mm_adds_epu16(counts, _mm_slli_si128::<2>(counts));
                    counts = _mm_adds_epu16(counts, _mm_slli_si128::<4>(counts));
                    _mm_adds_epu16(counts, _mm_slli_si128::<8>(counts))
                };
                let first = upto(_mm_unpacklo_epi8(self.low, self.high));
                let all_first = _mm_shufflehi_epi16::<0b11_11_11_11>(first);
                let all_first = _mm_unpackhi_epi64(all_first, all_first);
                let last = upto(_mm_unpackhi_epi8(self.low, self.high));
                let last = _mm_adds_epu16(last, all_first);
                let register = _mm_set1_epi16(register as i16);
                let is_passed =
                    |sums| _mm_cmpeq_epi16(_mm_subs_epu16(sums, register), _mm_setzero_si128());
                let passed = _mm_packs_epi16(is_passed(first), is_passed(last));
                let passed = _mm_movemask_epi8(passed) as u32;
                let sums = before.as_mut_ptr().add(1).cast::<__m128i>();
                _mm_storeu_si128(sums, first);
                _mm_storeu_si128(sums.add(1), last);
                (passed.trailing_ones() as usize, before)
            }
        }
    }
}

/// The scalar implementation.
#[cfg(any(test, not(target_arch = "x86_64")))]
mod one_by_one {
    use super::{Before, BLOCK_BYTES};

    #[derive(Clone, Copy)]
    pub struct PlainRunBlock {
        pub starts: u32,
        pub registers: usize,
        pub is_cut: bool,
        before: Before,
    }

    impl PlainRunBlock {
        pub fn of(bytes: &[u8; BLOCK_BYTES], is_cut: bool) -> Self {
            let mut block = Self {
                starts: 0,
                registers: 0,
                is_cut,
                before: [0; BLOCK_BYTES + 1],
            };
            for (at, &byte) in bytes.iter().enumerate() {
                let is_second = std::mem::take(&mut block.is_cut);
                block.starts |= u32::from(!is_second) << at;
                let count = match byte {
                    _ if is_second => u16::from(byte),
                    0x80.. => u16::from(byte & 0x03) + 1,
                    0x40.. => {
                        block.is_cut = true;
                        (u16::from(byte & 0x3F) << 8) + 1
                    }
                    _ => u16::from(byte) + 1,
                };
                block.registers += usize::from(count);
                block.before[at + 1] = block.before[at].saturating_add(count);
            }
            block
        }

        pub fn find(&self, register: usize) -> (usize, Before) {
            let upto = &self.before[1..];
            let at = upto.partition_point(|&count| usize::from(count) <= register);
            (at, self.before)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::one_by_one::PlainRunBlock;
    use super::RunBlock;

    #[test]
    fn a_block_says_what_its_runs_say_one_by_one() {
        let mut draw = ringfort_store::Rng::new(1);
        // Every pattern of bytes that look like long runs, with other bytes in between.
        for (long, is_cut) in (0..=u16::MAX).flat_map(|long| [(long, false), (long, true)]) {
            let mut bytes = [0; 16];
            for (place, byte) in bytes.iter_mut().enumerate() {
                let drawn = draw.next_u64() as u8;
                *byte = match long >> place & 1 {
                    1 => 0x40 | drawn & 0x3F,
                    _ if drawn & 0x40 != 0 => drawn | 0x80,
                    _ => drawn,
                };
            }
            let (block, wanted) = (
                RunBlock::of(&bytes, is_cut),
                PlainRunBlock::of(&bytes, is_cut),
            );
            let parts = (block.starts, block.registers, block.is_cut);
            assert_eq!(
                parts,
                (wanted.starts, wanted.registers, wanted.is_cut),
                "{bytes:x?}"
            );
            let register = draw.below(wanted.registers.min(super::super::registers::REGISTERS));
            assert_eq!(
                block.find(register),
                wanted.find(register),
                "{register} of {bytes:x?}"
            );
        }
    }
}
