//! MurmurHash64A by Austin Appleby. Redis' HyperLogLogs and Bloom filters are defined by it.

#[inline]
pub fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const FACTOR: u64 = 0xC6A4_A793_5BD1_E995;
    let mixed = |word: u64| word ^ (word >> 47);
    let words = bytes.chunks_exact(8);
    let rest = words.remainder();
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = u64::from_le_bytes(word.try_into().expect("eight bytes"));
        let word = mixed(word.wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        // Reload the last eight bytes and shift, which avoids a loop over the remainder.
        let word = match bytes.last_chunk() {
            Some(last) => u64::from_le_bytes(*last) >> (u64::BITS as usize - 8 * rest.len()),
            None => (rest.iter().rev()).fold(0, |word, &byte| word << 8 | u64::from(byte)),
        };
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    mixed(mixed(hash).wrapping_mul(FACTOR))
}
