//! Compressed strings. The same bytes are kept in memory, in log entries and in snapshots:
//!
//! ```text
//! original length: u32 | for each 64 KiB of the string: block length: u32 | LZ4 block
//! ```
//!
//! Numbers are little-endian. Blocks are independent, so a partial read decodes only those that it
//! needs. Block format: <https://github.com/lz4/lz4/blob/dev/doc/lz4_Block_format.md>.
//!
//! In memory, eight more bytes come first: an id for the cache of decoded blocks. Its bit 31 is set,
//! which distinguishes it from an original length.
//!
//! The types here can only be made by [`CompressedRef::parse`], so decompression cannot fail.

mod block_cache;

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use crate::StrRef;

/// The lengths of strings that may be compressed. None of them is an integer or has the encoding
/// `embstr`, and the longest takes a few milliseconds to compress.
pub const COMPRESSIBLE_BYTES: RangeInclusive<usize> = 64..=1 << 20;

const BLOCK_BYTES: usize = 64 << 10;
const LENGTH_BYTES: usize = 4;
const ID_BYTES: usize = 8;
const ID_MARK: u32 = 31;
/// Every read pays for decompression, so it must save at least one byte in this many.
const SAVES_ONE_IN: usize = 5;

/// A borrowed compressed string.
#[derive(Clone, Copy, Debug, Eq)]
pub struct CompressedRef<'a>(&'a [u8]);

impl PartialEq for CompressedRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

/// An owned compressed string.
#[derive(Clone, Debug)]
pub struct Compressed(Box<[u8]>);

/// Appends the compressed form of `string` to `out`. Returns false, and leaves `out` as it was, if
/// that is not worthwhile. The result may differ between versions, so replicas must not call this.
pub fn compress(string: &[u8], out: &mut Vec<u8>) -> bool {
    if !is_worth_trying(string) {
        return false;
    }
    let (start, mut done) = (out.len(), 0);
    out.extend((string.len() as u32).to_le_bytes());
    for chunk in string.chunks(BLOCK_BYTES) {
        let at = out.len() + LENGTH_BYTES;
        out.resize(at + get_maximum_output_size(chunk.len()), 0);
        let len = compress_into(chunk, &mut out[at..]).expect("there is room for any block");
        out.truncate(at + len);
        out[at - LENGTH_BYTES..at].copy_from_slice(&(len as u32).to_le_bytes());
        done += chunk.len();
        if out.len() - start > done - done / SAVES_ONE_IN {
            out.truncate(start);
            return false;
        }
    }
    true
}

/// Whether `string` has a compressible length and does not look random. Encrypted or already
/// compressed data has about 101 distinct values among 128 bytes, and text has fewer than 70.
pub fn is_worth_trying(string: &[u8]) -> bool {
    const RUNS: usize = 4;
    const RUN_BYTES: usize = 32;
    const DISTINCT_MAX: usize = 85;
    if !COMPRESSIBLE_BYTES.contains(&string.len()) {
        return false;
    }
    let (mut seen, step) = ([0u8; 256], (string.len() - RUN_BYTES) / RUNS);
    // The first run starts a step in, because a header says little about the rest.
    for run in 1..=RUNS {
        for &byte in &string[run * step..][..RUN_BYTES] {
            seen[usize::from(byte)] = 1;
        }
    }
    // At most 128 are set, so the sum fits.
    usize::from(seen.iter().sum::<u8>()) <= DISTINCT_MAX
}

impl<'a> CompressedRef<'a> {
    /// Validates what [`compress`] wrote, without decoding or allocating. None if it is damaged.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (len, mut rest) = take_length(bytes)?;
        if !COMPRESSIBLE_BYTES.contains(&len) {
            return None;
        }
        for start in (0..len).step_by(BLOCK_BYTES) {
            let block = take_block(&mut rest)?;
            if decoded_len(block)? != BLOCK_BYTES.min(len - start) {
                return None;
            }
        }
        rest.is_empty().then_some(Self(bytes))
    }

    /// The compressed form.
    pub fn as_bytes(self) -> &'a [u8] {
        &self.0[self.id().map_or(0, |_| ID_BYTES)..]
    }

    /// `None` unless it is borrowed from a [`Compressed`].
    fn id(self) -> Option<u64> {
        let id = u64::from_le_bytes(*self.0.first_chunk()?);
        (id >> ID_MARK & 1 == 1).then_some(id)
    }

    pub fn original_len(self) -> usize {
        take_length(self.as_bytes()).map_or(0, |(len, _)| len)
    }

    /// Appends `range` of the original string, which must be in bounds, to `out`. Reads of the whole
    /// string bypass the cache, which they would flood.
    pub fn append_to(self, range: Range<usize>, out: &mut Vec<u8>) {
        if range.len() < self.original_len() {
            return StrRef::Compressed(self)
                .for_each_piece(range, |_, piece| out.extend_from_slice(piece));
        }
        let mut rest = &self.as_bytes()[LENGTH_BYTES..];
        for start in range.clone().step_by(BLOCK_BYTES) {
            let block = take_block(&mut rest).unwrap_or_default();
            decode(block, BLOCK_BYTES.min(range.end - start), out);
        }
    }

    /// See [`StrRef::find_in_pieces`].
    pub(crate) fn find_in_pieces<T>(
        self,
        range: Range<usize>,
        mut find: impl FnMut(usize, &[u8]) -> Option<T>,
    ) -> Option<T> {
        let mut at = range.start;
        while at < range.end {
            let start = at - at % BLOCK_BYTES;
            let block = match self.id() {
                Some(id) => block_cache::get_or_decode((id, start), || self.decode_block(start)),
                None => self.decode_block(start).into(),
            };
            let end = range.end.min(start + BLOCK_BYTES);
            if let Some(found) = find(at, &block[at - start..end - start]) {
                return Some(found);
            }
            at = end;
        }
        None
    }

    fn decode_block(self, start: usize) -> Vec<u8> {
        let mut rest = &self.as_bytes()[LENGTH_BYTES..];
        let block = std::iter::from_fn(|| take_block(&mut rest)).nth(start / BLOCK_BYTES);
        let mut decoded = Vec::new();
        decode(
            block.unwrap_or_default(),
            BLOCK_BYTES.min(self.original_len() - start),
            &mut decoded,
        );
        decoded
    }
}

/// Appends the `len` bytes that a block decodes to.
fn decode(block: &[u8], len: usize, out: &mut Vec<u8>) {
    let at = out.len();
    out.resize(at + len, 0);
    let decoded = decompress_into(block, &mut out[at..]);
    debug_assert_eq!(decoded.ok(), Some(len));
}

impl Compressed {
    pub fn as_compressed_ref(&self) -> CompressedRef<'_> {
        CompressedRef(&self.0)
    }

    pub(crate) fn defrag(&mut self, mover: &mut crate::Mover<'_>) {
        mover.slice(&mut self.0);
    }
}

impl From<CompressedRef<'_>> for Compressed {
    fn from(string: CompressedRef<'_>) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let id = (COUNT.fetch_add(1, Relaxed) << 1 | 1).rotate_left(ID_MARK);
        Self([&id.to_le_bytes(), string.as_bytes()].concat().into())
    }
}

/// How many strings are compressed, and what that saves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressedTotals {
    pub values: u64,
    pub bytes: u64,
    pub original_bytes: u64,
}

impl CompressedTotals {
    pub(crate) fn of(string: CompressedRef<'_>) -> Self {
        Self {
            values: 1,
            bytes: string.as_bytes().len() as u64,
            original_bytes: string.original_len() as u64,
        }
    }

    pub fn add(&mut self, other: Self) {
        self.values += other.values;
        self.bytes += other.bytes;
        self.original_bytes += other.original_bytes;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.values -= other.values;
        self.bytes -= other.bytes;
        self.original_bytes -= other.original_bytes;
    }
}

fn take_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*length) as usize, rest))
}

fn take_block<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = take_length(bytes)?;
    let (block, rest) = rest.split_at_checked(len)?;
    *bytes = rest;
    Some(block)
}

/// The length that an LZ4 block decodes to, if it is well formed. Each sequence is a token, literals
/// and a match; the last one has no match.
fn decoded_len(mut block: &[u8]) -> Option<usize> {
    const MATCH_MIN: usize = 4;
    let mut len = 0;
    loop {
        let (&token, rest) = block.split_first()?;
        block = rest;
        let literals = take_count(token >> 4, &mut block)?;
        block = block.get(literals..)?;
        len += literals;
        if block.is_empty() {
            return Some(len);
        }
        let (offset, rest) = block.split_first_chunk()?;
        block = rest;
        if !(1..=len).contains(&usize::from(u16::from_le_bytes(*offset))) {
            return None;
        }
        len += MATCH_MIN + take_count(token & 15, &mut block)?;
    }
}

/// A count of 15 continues in the following bytes, up to the first one that is not 255.
#[inline]
fn take_count(nibble: u8, block: &mut &[u8]) -> Option<usize> {
    let (mut count, mut continues) = (usize::from(nibble), nibble == 15);
    while continues {
        let (&byte, rest) = block.split_first()?;
        (*block, continues) = (rest, byte == u8::MAX);
        count += usize::from(byte);
    }
    Some(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    fn text(len: usize) -> Vec<u8> {
        let rows = (0..).flat_map(|row| format!("<tr><td>{row}</td></tr>\n").into_bytes());
        rows.take(len).collect()
    }

    #[test]
    fn any_range_reads_back() {
        let mut rng = Rng::new(1);
        for len in [300, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES - 7] {
            let (string, mut bytes) = (text(len), Vec::new());
            assert!(compress(&string, &mut bytes));
            let parsed = CompressedRef::parse(&bytes).unwrap();
            let owned = Compressed::from(parsed);
            assert_eq!(owned.as_compressed_ref().as_bytes(), bytes);
            assert_eq!(StrRef::Compressed(parsed).to_vec(), string);
            for _ in 0..10 {
                let end = rng.below(len + 1);
                let (range, mut out) = (rng.below(end + 1)..end, b"x".to_vec());
                for form in [parsed, owned.as_compressed_ref()] {
                    form.append_to(range.clone(), &mut out);
                    assert_eq!(out.split_off(1), string[range.clone()]);
                }
            }
        }
    }

    #[test]
    fn a_string_is_not_read_from_the_blocks_of_one_that_it_replaces() {
        for byte in 0..20 {
            let (mut bytes, mut out) = (Vec::new(), Vec::new());
            assert!(compress(&[byte; 1000], &mut bytes));
            let owned = Compressed::from(CompressedRef::parse(&bytes).unwrap());
            owned.as_compressed_ref().append_to(5..6, &mut out);
            assert_eq!(out, [byte]);
        }
    }

    #[test]
    fn what_would_save_little_is_left_alone() {
        let mut rng = Rng::new(2);
        let random: Vec<u8> = (0..5_000).map(|_| rng.next_u64() as u8).collect();
        let letters: Vec<u8> = random.iter().map(|byte| b'0' + byte % 64).collect();
        assert!(!is_worth_trying(&random) && is_worth_trying(&letters));
        for string in [random, letters, vec![0; 63], vec![0; (1 << 20) + 1]] {
            let mut out = b"kept".to_vec();
            assert!(!compress(&string, &mut out));
            assert_eq!(out, b"kept");
        }
    }

    #[test]
    fn damaged_bytes_are_refused_or_decode_to_their_stated_length() {
        let (mut rng, mut sound) = (Rng::new(3), Vec::new());
        assert!(compress(&text(1_000), &mut sound));
        assert!((0..sound.len()).all(|end| CompressedRef::parse(&sound[..end]).is_none()));
        let mut refused = 0;
        for _ in 0..3_000 {
            let mut bytes = sound.clone();
            for _ in 0..=rng.below(3) {
                bytes[rng.below(sound.len())] = rng.next_u64() as u8;
            }
            match CompressedRef::parse(&bytes) {
                None => refused += 1,
                Some(_) => assert_eq!(
                    decompress_into(&bytes[8..], &mut [0; 1_000]).ok(),
                    Some(1_000)
                ),
            }
        }
        assert!((1..3_000).contains(&refused));
    }
}
