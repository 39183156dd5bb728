//! The format of segment headers and record headers. Knows nothing of files or record bodies.
//! `src/durability/README.md` has a diagram.

use crc32fast::Hasher;

use super::pieces::{Large, RecordPieces};
use super::RecordNumber;

/// First bytes of every WAL segment.
const MAGIC: [u8; 8] = *b"RINGFWAL";
/// Raised with every change of the format below. An unknown version is refused.
pub(crate) const FORMAT_VERSION: u32 = 1;

/// A sector of its own, so that no write of a record can tear the header.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 512;
/// The fixed part in front of every record.
pub const RECORD_HEADER_BYTES: usize = 48;
/// Records start at multiples of this, so that a search for them after corruption has few offsets to try.
pub(crate) const RECORD_ALIGN: usize = 8;
/// The longest record: a batch of every group's entries, each up to the largest accepted argument.
pub const RECORD_BYTES_MAX: usize = 1 << 30;
/// The size of an end record. Every segment reserves this much for it.
pub(crate) const END_RECORD_BYTES: usize = RECORD_HEADER_BYTES;

/// Record numbers, sequences and generations count up from 1, so this program never writes a higher value. Rejecting
/// one prevents an overflow when counting on from it.
pub(crate) const COUNT_MAX: u64 = u64::MAX >> 1;

const CRC_AT: usize = SEGMENT_HEADER_BYTES - 4;

/// Identifies a segment's writer, and the current use of its recyclable file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub worker: u32,
    pub generation: u64,
    pub sequence: u64,
    /// Unknown to clients, so that none can send a value that looks like a record of this segment.
    pub salt: u64,
    /// The allocated length of the file. The file is never truncated before the log has its end record.
    pub capacity: u64,
}

/// Why a segment header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Damaged,
    Version(u32),
}

impl SegmentHeader {
    pub fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[0..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.worker.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.generation.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.salt.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.capacity.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8; SEGMENT_HEADER_BYTES]) -> Result<Self, BadHeader> {
        if bytes[0..8] != MAGIC || crc32fast::hash(&bytes[..CRC_AT]) != u32_at(bytes, CRC_AT) {
            return Err(BadHeader::Damaged);
        }
        let version = u32_at(bytes, 8);
        if version != FORMAT_VERSION {
            return Err(BadHeader::Version(version));
        }
        let header = Self {
            worker: u32_at(bytes, 12),
            generation: u64_at(bytes, 16),
            sequence: u64_at(bytes, 24),
            salt: u64_at(bytes, 32),
            capacity: u64_at(bytes, 40),
        };
        if header.generation > COUNT_MAX || header.sequence > COUNT_MAX {
            return Err(BadHeader::Damaged);
        }
        Ok(header)
    }

    /// The seed of the checksums of the segment's records, so that records from an earlier use of the file never match.
    pub fn crc_seed(&self) -> u32 {
        u32_at(&self.encode(), CRC_AT)
    }
}

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// Entries and hard states.
    Data,
    /// The last record of its segment. The log continues in the next one.
    Continues,
    /// The last record of its generation: the log was closed cleanly, or truncated here by recovery.
    Final,
}

impl RecordKind {
    fn code(self) -> u32 {
        match self {
            Self::Data => 1,
            Self::Continues => 2,
            Self::Final => 3,
        }
    }

    fn from_code(code: u32) -> Option<Self> {
        match code {
            1 => Some(Self::Data),
            2 => Some(Self::Continues),
            3 => Some(Self::Final),
            _ => None,
        }
    }
}

/// The fixed part in front of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub items: u32,
    pub sequence: u64,
    pub number: RecordNumber,
    /// The last record known to be synced when this one was written.
    pub synced_through: RecordNumber,
    /// Bytes of the whole record: header, body, padding.
    pub len: u32,
    pub kind: RecordKind,
}

/// The range that the header's own checksum covers: enough to trust the length, and to know that the header was
/// written. It is exactly two steps of the table-driven CRC; covering the few remaining bytes would double the cost.
const HEADER_CRC_COVERS: std::ops::Range<usize> = 16..RECORD_HEADER_BYTES;
/// The record's checksum covers everything from this offset on.
const RECORD_CRC_FROM: usize = 8;

impl RecordHeader {
    /// Writes the header into the first bytes of `record`, which must be otherwise complete, except for the `large`
    /// entries that are inserted into it.
    pub(super) fn encode_into(&self, record: &mut [u8], large: &[Large], crc_seed: u32) {
        record[8..12].copy_from_slice(&self.items.to_le_bytes());
        record[12..16].fill(0);
        record[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        record[24..32].copy_from_slice(&self.number.0.to_le_bytes());
        record[32..40].copy_from_slice(&self.synced_through.0.to_le_bytes());
        record[40..44].copy_from_slice(&self.len.to_le_bytes());
        record[44..48].copy_from_slice(&self.kind.code().to_le_bytes());
        let header_crc = seeded_crc(crc_seed, &record[HEADER_CRC_COVERS]);
        let mut hasher = Hasher::new_with_initial(crc_seed);
        RecordPieces::new(record, large)
            .for_each_from(RECORD_CRC_FROM, |piece| hasher.update(piece));
        let record_crc = hasher.finalize();
        record[0..4].copy_from_slice(&header_crc.to_le_bytes());
        record[4..8].copy_from_slice(&record_crc.to_le_bytes());
    }

    /// Decodes the header at the start of `bytes`, if it is valid for the current use of this segment's file. The
    /// record itself may still be torn; see `is_whole`.
    pub fn decode(bytes: &[u8], sequence: u64, crc_seed: u32) -> Option<Self> {
        let header = bytes.get(..RECORD_HEADER_BYTES)?;
        // Do the cheap comparison first: a search after corruption tries millions of offsets.
        if u64_at(header, 16) != sequence
            || u32_at(header, 0) != seeded_crc(crc_seed, &header[HEADER_CRC_COVERS])
        {
            return None;
        }
        let len = u32_at(header, 40);
        let fits = (RECORD_HEADER_BYTES..=RECORD_BYTES_MAX).contains(&(len as usize));
        let kind = RecordKind::from_code(u32_at(header, 44))?;
        let number = u64_at(header, 24);
        let counts = (1..=COUNT_MAX).contains(&number);
        (fits && counts && (len as usize).is_multiple_of(RECORD_ALIGN)).then_some(Self {
            items: u32_at(header, 8),
            sequence,
            number: RecordNumber(number),
            synced_through: RecordNumber(u64_at(header, 32)),
            len,
            kind,
        })
    }

    /// Whether `record` is complete and matches this header's checksum.
    pub fn is_whole(&self, record: &[u8], crc_seed: u32) -> bool {
        record.len() == self.len as usize
            && u32_at(record, 4) == seeded_crc(crc_seed, &record[RECORD_CRC_FROM..])
    }
}

#[inline]
pub(crate) fn seeded_crc(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

/// The caller must have checked the bounds.
#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// The caller must have checked the bounds.
#[inline]
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment() -> SegmentHeader {
        SegmentHeader {
            worker: 3,
            generation: 7,
            sequence: 42,
            salt: 0xDEAD_BEEF,
            capacity: 1 << 24,
        }
    }

    fn record() -> RecordHeader {
        RecordHeader {
            len: 64,
            sequence: 42,
            number: RecordNumber(9),
            synced_through: RecordNumber(8),
            items: 2,
            kind: RecordKind::Data,
        }
    }

    #[test]
    fn headers_come_back_as_they_were_written() {
        assert_eq!(SegmentHeader::decode(&segment().encode()), Ok(segment()));
        let mut bytes = [0; 64];
        record().encode_into(&mut bytes, &[], 5);
        assert_eq!(RecordHeader::decode(&bytes, 42, 5), Some(record()));
        assert!(record().is_whole(&bytes, 5));
    }

    #[test]
    fn every_flipped_bit_of_a_header_is_noticed() {
        let good = segment().encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                SegmentHeader::decode(&bad),
                Err(BadHeader::Damaged),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn every_flipped_bit_of_a_record_is_noticed() {
        let mut good = [7; 64];
        record().encode_into(&mut good, &[], 5);
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            let header = RecordHeader::decode(&bad, 42, 5);
            assert!(
                !header.is_some_and(|header| header.is_whole(&bad, 5)),
                "bit {bit}"
            );
            // So that a torn record's successors are found.
            assert_eq!(
                header.is_some(),
                (4..16).contains(&(bit / 8)) || bit / 8 >= 48
            );
        }
    }

    #[test]
    fn a_record_of_another_life_of_the_file_is_none() {
        let mut bytes = [0; RECORD_HEADER_BYTES];
        record().encode_into(&mut bytes, &[], segment().crc_seed());
        let next_life = SegmentHeader {
            salt: 1,
            ..segment()
        };
        assert_eq!(RecordHeader::decode(&bytes, 42, next_life.crc_seed()), None);
        assert_eq!(RecordHeader::decode(&bytes, 43, segment().crc_seed()), None);
    }

    #[test]
    fn an_unknown_format_version_is_told_apart_from_damage() {
        let mut bytes = segment().encode();
        bytes[8] = 200;
        let crc = crc32fast::hash(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&bytes), Err(BadHeader::Version(200)));
    }
}
