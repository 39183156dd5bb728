//! CRC16 in its XMODEM form: polynomial 0x1021, start 0, not reflected. Pure arithmetic: knows nothing of keys.

/// CRC16/XMODEM of `bytes`.
#[inline]
#[must_use]
pub fn crc16(bytes: &[u8]) -> u16 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("pclmulqdq") {
        // SAFETY: the required CPU features were detected.
        return unsafe { carry_less::by_multiplying(bytes) };
    }
    by_tables(bytes)
}

/// `TABLES[k][b]` is the CRC of byte `b` followed by `k` zero bytes. Eight input bytes are thus processed with eight
/// independent lookups, instead of a chain of dependent ones.
static TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    const POLYNOMIAL: u16 = 0x1021;
    let mut tables = [[0u16; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 {
                (crc << 1) ^ POLYNOMIAL
            } else {
                crc << 1
            };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut zeros = 1;
    while zeros < 8 {
        let mut byte = 0;
        while byte < 256 {
            let crc = tables[zeros - 1][byte];
            tables[zeros][byte] = (crc << 8) ^ tables[0][(crc >> 8) as usize];
            byte += 1;
        }
        zeros += 1;
    }
    tables
}

/// The portable implementation of [`crc16`].
fn by_tables(bytes: &[u8]) -> u16 {
    let mut crc = 0u16;
    let mut chunks = bytes.chunks_exact(8);
    for chunk in &mut chunks {
        let [b0, b1, b2, b3, b4, b5, b6, b7] = <[u8; 8]>::try_from(chunk).expect("eight bytes");
        let [high, low] = crc.to_be_bytes();
        // Start with the six lookups that do not depend on the previous step.
        let free = (TABLES[5][b2 as usize] ^ TABLES[4][b3 as usize])
            ^ (TABLES[3][b4 as usize] ^ TABLES[2][b5 as usize])
            ^ (TABLES[1][b6 as usize] ^ TABLES[0][b7 as usize]);
        crc = free ^ (TABLES[7][(b0 ^ high) as usize] ^ TABLES[6][(b1 ^ low) as usize]);
    }
    for &byte in chunks.remainder() {
        crc = (crc << 8) ^ TABLES[0][((crc >> 8) as u8 ^ byte) as usize];
    }
    crc
}

/// Processes sixteen bytes per step, by multiplying polynomials over GF(2). The accumulator stays at 128 bits until all
/// bytes are folded in. Its remainder is then found by Barrett reduction, which multiplies by a precomputed inverse.
/// The chain of dependent multiplications is kept as short as possible.
#[cfg(target_arch = "x86_64")]
mod carry_less {
    use std::arch::x86_64::{
        __m128i, _mm_and_si128, _mm_clmulepi64_si128, _mm_cvtsi128_si32, _mm_set1_epi64x,
        _mm_set_epi64x, _mm_slli_epi64, _mm_srli_epi64, _mm_xor_si128,
    };

    const BLOCK_BYTES: usize = 16;
    /// The polynomial with its highest term, which the usual notation leaves out.
    const POLYNOMIAL: i64 = 0x1_1021;
    /// Powers of `x` modulo the polynomial, and the quotient of `x^48` by it.
    const X48: i64 = 0xaa51;
    const X80: i64 = 0xeb23;
    const X112: i64 = 0x4563;
    const X128: i64 = 0xaefc;
    const X192: i64 = 0x650b;
    const INVERSE: i64 = 0x1_1130_3471;

    #[target_feature(enable = "pclmulqdq")]
    pub fn by_multiplying(bytes: &[u8]) -> u16 {
        // Leading zeros do not change the CRC, so the partial block comes first.
        let (first, blocks) = bytes.split_at(bytes.len() % BLOCK_BYTES);
        let mut blocks = blocks.chunks_exact(BLOCK_BYTES).map(number);
        let first = match first {
            [] => blocks.next().unwrap_or_default(),
            _ => number(first),
        };
        let mut sum = vector(first);
        for block in blocks {
            sum = _mm_xor_si128(two_products(sum, X192, X128), vector(block));
        }
        remainder(sum)
    }

    /// The remainder of `sum` followed by sixteen zero bits.
    #[target_feature(enable = "pclmulqdq")]
    #[inline]
    fn remainder(sum: __m128i) -> u16 {
        // Reduce each quarter to below x^48.
        let odd = two_products(_mm_srli_epi64::<32>(sum), X112, X48);
        let even = _mm_and_si128(sum, _mm_set1_epi64x(u32::MAX.into()));
        let third = _mm_clmulepi64_si128::<1>(even, _mm_set_epi64x(0, X80));
        let even = _mm_xor_si128(third, _mm_slli_epi64::<16>(even));
        let rest = _mm_xor_si128(odd, even);
        let quotient = product(_mm_srli_epi64::<16>(rest), INVERSE);
        let below = product(_mm_srli_epi64::<32>(quotient), POLYNOMIAL);
        _mm_cvtsi128_si32(_mm_xor_si128(rest, below)) as u16
    }

    /// The upper half times one factor, and the lower half times the other, added up.
    #[target_feature(enable = "pclmulqdq")]
    #[inline]
    fn two_products(halves: __m128i, upper: i64, lower: i64) -> __m128i {
        let factors = _mm_set_epi64x(upper, lower);
        let upper = _mm_clmulepi64_si128::<0x11>(halves, factors);
        _mm_xor_si128(upper, _mm_clmulepi64_si128::<0>(halves, factors))
    }

    /// The lower half times `factor`.
    #[target_feature(enable = "pclmulqdq")]
    #[inline]
    fn product(halves: __m128i, factor: i64) -> __m128i {
        _mm_clmulepi64_si128::<0>(halves, _mm_set_epi64x(0, factor))
    }

    #[target_feature(enable = "pclmulqdq")]
    #[inline]
    fn vector(number: u128) -> __m128i {
        _mm_set_epi64x((number >> 64) as i64, number as i64)
    }

    /// Reads up to one block as a big-endian number. With two overlapping reads, seven bytes take no longer than eight.
    #[inline]
    fn number(bytes: &[u8]) -> u128 {
        let count = bytes.len();
        if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
            let (first, last) = (u64::from_be_bytes(*first), u64::from_be_bytes(*last));
            return u128::from(first) << (8 * (count - 8)) | u128::from(last);
        }
        if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
            let (first, last) = (u32::from_be_bytes(*first), u32::from_be_bytes(*last));
            return (u64::from(first) << (8 * (count - 4)) | u64::from(last)).into();
        }
        (bytes.iter()).fold(0, |number, &byte| (number << 8) | u128::from(byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The definition, one bit at a time.
    fn crc16_slow(bytes: &[u8]) -> u16 {
        let mut crc = 0u16;
        for &byte in bytes {
            crc ^= u16::from(byte) << 8;
            for _ in 0..8 {
                crc = if crc & 0x8000 != 0 {
                    (crc << 1) ^ 0x1021
                } else {
                    crc << 1
                };
            }
        }
        crc
    }

    #[test]
    fn the_check_value_of_the_catalogue_comes_out() {
        // <https://reveng.sourceforge.io/crc-catalogue/16.htm>, CRC-16/XMODEM.
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(by_tables(b"123456789"), 0x31C3);
        assert_eq!(crc16(b""), 0);
    }

    proptest! {
        #[test]
        fn every_processor_reckons_the_same(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(crc16(&bytes), crc16_slow(&bytes));
            prop_assert_eq!(by_tables(&bytes), crc16_slow(&bytes));
        }
    }
}
