//! CRC-64/Jones, the checksum at the end of a DUMP payload and of a dump file. Not for our own files: those use CRC-32.

use crc_fast::{checksum, checksum_combine, CrcAlgorithm, Digest};

const JONES: CrcAlgorithm = CrcAlgorithm::Crc64Redis;

/// The checksum of `bytes`.
pub fn crc64(bytes: &[u8]) -> u64 {
    checksum(JONES, bytes)
}

/// An incremental checksum, used for whole files.
pub struct RunningCrc64(Digest);

impl Default for RunningCrc64 {
    fn default() -> Self {
        Self(Digest::new(JONES))
    }
}

impl RunningCrc64 {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of all bytes so far.
    pub fn finish(self) -> u64 {
        self.0.finalize()
    }

    /// The checksum of `head` followed by all bytes so far.
    pub fn finish_after(self, head: &[u8]) -> u64 {
        checksum_combine(JONES, crc64(head), self.0.finalize(), self.0.get_amount())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_value_of_redis_comes_out() {
        assert_eq!(crc64(b"123456789"), 0xE9C6_D914_C4B8_D9CA);
        assert_eq!(crc64(b""), 0);
    }
}
