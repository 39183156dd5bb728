//! How large a layer is and which bits an item sets, in Redis and in Valkey.

use std::f64::consts::LN_2;
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use crate::murmur64a;

const MURMUR_SEED: u64 = 0xC6A4_A793_5BD1_E995;
/// ln(2) and its square, to the 15 digits that Redis uses. More digits would change some sizes.
#[allow(clippy::approx_constant)]
const REDIS_LN_2: f64 = 0.693_147_180_559_945;
const REDIS_LN_2_SQUARED: f64 = 0.480_453_013_918_201;
const LARGEST_PRIME: u64 = u64::MAX - 58;

/// Both derive all positions from two 64-bit hashes (Kirsch and Mitzenmacher, 2006).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BloomHashing {
    /// MurmurHash64A with a fixed seed.
    Redis,
    /// SipHash-1-3, with one half of the seed as the key of each hash.
    Valkey { seed: [u8; 32] },
}

impl BloomHashing {
    /// Bits for each item of an optimal filter, as Redis computes and stores them.
    pub fn bits_per_item(error_rate: f64) -> f64 {
        -libm::log(error_rate) / REDIS_LN_2_SQUARED
    }

    /// The bytes and the number of hashes of a layer. Both saturate.
    pub(super) fn dimensions(self, capacity: u64, error_rate: f64) -> (usize, u32) {
        let capacity = capacity as f64;
        match self {
            Self::Redis => {
                let bits_per_item = Self::bits_per_item(error_rate);
                let words = ((capacity * bits_per_item) as usize).max(1).div_ceil(64);
                (words * 8, (REDIS_LN_2 * bits_per_item).ceil() as u32)
            }
            Self::Valkey { .. } => {
                let bytes = (capacity * libm::log(error_rate) / (-8.0 * (LN_2 * LN_2))).ceil();
                let hashes = (bytes * 8.0 / capacity * LN_2).round();
                (bytes as usize, (hashes as u32).max(1))
            }
        }
    }

    pub(super) fn hash(self, item: &[u8]) -> [u64; 2] {
        match self {
            Self::Redis => {
                let first = murmur64a(item, MURMUR_SEED);
                [first, murmur64a(item, first)]
            }
            Self::Valkey { seed } => [&seed[..16], &seed[16..]].map(|key| {
                let mut hasher = SipHasher13::new_with_key(key.try_into().expect("16 bytes"));
                hasher.write(&(item.len() as u64).to_le_bytes());
                hasher.write(item);
                hasher.finish()
            }),
        }
    }

    /// The bits of an item in a layer of `bytes` bytes.
    pub(super) fn positions(
        self,
        hash: [u64; 2],
        hashes: u32,
        bytes: usize,
    ) -> impl Iterator<Item = usize> {
        let is_redis = self == Self::Redis;
        (0..u64::from(hashes)).map(move |index| {
            let combined = hash[0].wrapping_add(index.wrapping_mul(hash[1]));
            let number = match index {
                _ if is_redis => combined,
                0 | 1 => hash[index as usize],
                _ => combined % LARGEST_PRIME,
            };
            (number % (bytes as u64 * 8)) as usize
        })
    }
}
