//! Dot products and distances, with identical results on every CPU: bytes and bits use integer sums, and floats
//! are summed in a fixed order. Each has a portable version and one for x86 (AVX2 or POPCNT).

/// The dot product of two float vectors.
#[inline]
pub fn floats(a: &[f32], b: &[f32]) -> f32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the required CPU features were detected.
        return unsafe { avx2::floats::<false>(a, b) };
    }
    portable::floats::<false>(a, b)
}

/// The squared Euclidean distance of two float vectors.
#[inline]
pub fn squared_distance(a: &[f32], b: &[f32]) -> f32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the required CPU features were detected.
        return unsafe { avx2::floats::<true>(a, b) };
    }
    portable::floats::<true>(a, b)
}

/// The dot product of two byte vectors. No component may be -128.
#[inline]
pub fn bytes(a: &[i8], b: &[i8]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the required CPU features were detected.
        return unsafe { avx2::bytes(a, b) };
    }
    portable::bytes(a, b)
}

/// How many bits differ.
#[inline]
pub fn bits(a: &[u64], b: &[u64]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "popcnt")]
        fn counted(a: &[u64], b: &[u64]) -> u32 {
            portable::bits(a, b)
        }
        // SAFETY: the required CPU features were detected.
        return unsafe { counted(a, b) };
    }
    portable::bits(a, b)
}

/// Floats are summed in 4 x 8 accumulators. These are then added together, followed by the remainder after the last
/// full chunk of 32.
const LANES: usize = 8;
const FLOATS: usize = 4 * LANES;

fn joined(sums: [[f32; LANES]; 4]) -> f32 {
    let [a, b, c, d] = sums;
    let lane = |at: usize| (a[at] + b[at]) + (c[at] + d[at]);
    ((lane(0) + lane(4)) + (lane(1) + lane(5))) + ((lane(2) + lane(6)) + (lane(3) + lane(7)))
}

mod portable {
    use super::{joined, FLOATS, LANES};

    /// Sums the squared differences with `SUBTRACTS`, and otherwise the products.
    pub fn floats<const SUBTRACTS: bool>(a: &[f32], b: &[f32]) -> f32 {
        let (a, b) = (a.chunks_exact(FLOATS), b.chunks_exact(FLOATS));
        let rest = few_floats::<SUBTRACTS>(a.remainder(), b.remainder());
        let mut sums = [[0f32; LANES]; 4];
        for (a, b) in a.zip(b) {
            let products = a.iter().zip(b).map(term::<SUBTRACTS>);
            for (at, product) in products.enumerate() {
                sums[at / LANES][at % LANES] += product;
            }
        }
        joined(sums) + rest
    }

    #[inline(always)]
    fn term<const SUBTRACTS: bool>((a, b): (&f32, &f32)) -> f32 {
        if SUBTRACTS {
            (a - b) * (a - b)
        } else {
            a * b
        }
    }

    #[inline(always)]
    pub fn few_floats<const SUBTRACTS: bool>(a: &[f32], b: &[f32]) -> f32 {
        a.iter()
            .zip(b)
            .fold(0.0, |sum, pair| sum + term::<SUBTRACTS>(pair))
    }

    #[inline(always)]
    pub fn bytes(a: &[i8], b: &[i8]) -> i32 {
        let products = a.iter().zip(b).map(|(a, b)| i32::from(*a) * i32::from(*b));
        products.sum()
    }

    #[inline(always)]
    pub fn bits(a: &[u64], b: &[u64]) -> u32 {
        a.iter().zip(b).map(|(a, b)| (a ^ b).count_ones()).sum()
    }
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::{joined, portable, FLOATS, LANES};

    /// The size of two registers.
    const BYTES: usize = 64;

    #[target_feature(enable = "avx2")]
    pub fn floats<const SUBTRACTS: bool>(a: &[f32], b: &[f32]) -> f32 {
        let (a, b) = (a.chunks_exact(FLOATS), b.chunks_exact(FLOATS));
        let rest = portable::few_floats::<SUBTRACTS>(a.remainder(), b.remainder());
        let mut lanes = [[0f32; LANES]; 4];
        // SAFETY: each chunk has four times eight floats, as `lanes` has.
        unsafe {
            let mut sums = [_mm256_setzero_ps(); 4];
            for (a, b) in a.zip(b) {
                for (at, sum) in sums.iter_mut().enumerate() {
                    let a = _mm256_loadu_ps(a.as_ptr().add(at * LANES));
                    let b = _mm256_loadu_ps(b.as_ptr().add(at * LANES));
                    let (a, b) = match SUBTRACTS {
                        true => (_mm256_sub_ps(a, b), _mm256_sub_ps(a, b)),
                        false => (a, b),
                    };
                    // No fused multiply-add: it would round differently from the portable version.
                    *sum = _mm256_add_ps(*sum, _mm256_mul_ps(a, b));
                }
            }
            for (lanes, sum) in lanes.iter_mut().zip(sums) {
                _mm256_storeu_ps(lanes.as_mut_ptr(), sum);
            }
        }
        joined(lanes) + rest
    }

    #[target_feature(enable = "avx2")]
    pub fn bytes(a: &[i8], b: &[i8]) -> i32 {
        let (a, b) = (a.chunks_exact(BYTES), b.chunks_exact(BYTES));
        let rest = portable::bytes(a.remainder(), b.remainder());
        // SAFETY: each chunk has the bytes of two registers.
        let whole = unsafe {
            let ones = _mm256_set1_epi16(1);
            let mut sums = [_mm256_setzero_si256(); 2];
            for (a, b) in a.zip(b) {
                for (at, sum) in sums.iter_mut().enumerate() {
                    let a = _mm256_loadu_si256(a.as_ptr().add(at * 32).cast());
                    let b = _mm256_loadu_si256(b.as_ptr().add(at * 32).cast());
                    // One factor must be positive, so the other takes its sign. Two products of up to 127 * 127 fit into 16 bits.
                    let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(a), _mm256_sign_epi8(b, a));
                    *sum = _mm256_add_epi32(*sum, _mm256_madd_epi16(pairs, ones));
                }
            }
            let sum = _mm256_add_epi32(sums[0], sums[1]);
            let high = _mm256_extracti128_si256::<1>(sum);
            let sum = _mm_add_epi32(_mm256_castsi256_si128(sum), high);
            let sum = _mm_hadd_epi32(sum, sum);
            _mm_cvtsi128_si32(_mm_hadd_epi32(sum, sum))
        };
        whole + rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn all_processors_come_to_the_same_sums() {
        let mut rng = Rng::new(7);
        for len in (0..300).chain([1024, 4099]) {
            let mut random = || -> Vec<u64> { (0..len).map(|_| rng.next_u64()).collect() };
            let (a, b) = (random(), random());
            let few = |words: &[u64]| -> Vec<i8> {
                let byte = |word: &u64| (word % 255) as i16 - 127;
                words.iter().map(|word| byte(word) as i8).collect()
            };
            let float = |words: &[u64]| -> Vec<f32> {
                words
                    .iter()
                    .map(|word| *word as i64 as f32 / 1e18)
                    .collect()
            };
            assert_eq!(bits(&a, &b), portable::bits(&a, &b));
            let (bytes_a, bytes_b) = (few(&a), few(&b));
            assert_eq!(
                bytes(&bytes_a, &bytes_b),
                portable::bytes(&bytes_a, &bytes_b)
            );
            let (a, b) = (float(&a), float(&b));
            assert_eq!(
                floats(&a, &b).to_bits(),
                portable::floats::<false>(&a, &b).to_bits()
            );
            assert_eq!(
                squared_distance(&a, &b).to_bits(),
                portable::floats::<true>(&a, &b).to_bits()
            );
        }
        // The largest products of all.
        let (low, high) = (vec![-127i8; 640], vec![127i8; 640]);
        assert_eq!(bytes(&low, &low), 640 * 127 * 127);
        assert_eq!(bytes(&low, &high), -640 * 127 * 127);
    }
}
