//! The three formats in which a set stores vectors, and the distance function for each. The distance is 1 minus the
//! cosine of the angle: 0 for the same direction, 2 for opposite directions.

use super::dot;

/// The format in which a set stores its vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Quantisation {
    Floats = 0,
    /// One byte per component, scaled relative to the largest absolute component.
    #[default]
    Bytes = 1,
    /// One bit per component: its sign.
    Bits = 2,
}

impl Quantisation {
    /// The name that VINFO and VEMB return.
    pub fn name(self) -> &'static str {
        match self {
            Quantisation::Floats => "f32",
            Quantisation::Bytes => "int8",
            Quantisation::Bits => "bin",
        }
    }
}

/// The element type of a row that stores a vector.
pub trait Component: Copy + Default + std::fmt::Debug {
    /// The row length for a vector of this dimension.
    fn width(dimension: usize) -> usize;
    /// Encodes a unit vector as a row.
    fn pack(vector: &[f32]) -> Vec<Self>;
    fn unpack(row: &[Self], dimension: usize) -> Vec<f32>;
    fn distance(a: &[Self], b: &[Self], dimension: usize) -> f32;

    /// The bytes as Redis stores and returns them: without the range (the largest absolute component).
    fn to_bytes(row: &[Self]) -> Vec<u8>;
    fn range(_: &[Self]) -> Option<f32> {
        None
    }
    /// `None` if the bytes cannot be the encoding of any vector.
    fn from_bytes(bytes: &[u8], range: f32) -> Option<Vec<Self>>;
}

impl Component for f32 {
    fn width(dimension: usize) -> usize {
        dimension
    }

    fn pack(vector: &[f32]) -> Vec<f32> {
        vector.to_vec()
    }

    fn unpack(row: &[f32], _: usize) -> Vec<f32> {
        row.to_vec()
    }

    #[inline]
    fn distance(a: &[f32], b: &[f32], _: usize) -> f32 {
        (1.0 - dot::floats(a, b)).clamp(0.0, 2.0)
    }

    fn to_bytes(row: &[f32]) -> Vec<u8> {
        row.iter().flat_map(|float| float.to_le_bytes()).collect()
    }

    fn from_bytes(bytes: &[u8], _: f32) -> Option<Vec<f32>> {
        let floats = bytes.chunks_exact(4).map(|bytes| {
            let float = f32::from_le_bytes(bytes.try_into().expect("four bytes"));
            // A larger component cannot belong to a unit vector.
            (float.abs() <= 2.0).then_some(float)
        });
        floats.collect()
    }
}

/// In a row of bytes, the range is stored after the components.
const RANGE_BYTES: usize = 4;
/// The quantized value of the largest component.
const BYTE_MAX: f32 = 127.0;

#[inline]
fn split(row: &[i8]) -> (&[i8], f32) {
    let (components, range) = row.split_at(row.len() - RANGE_BYTES);
    let range = [range[0], range[1], range[2], range[3]].map(|byte| byte as u8);
    (components, f32::from_le_bytes(range))
}

fn with_range(components: impl Iterator<Item = i8>, range: f32) -> Vec<i8> {
    let range = range.to_le_bytes().map(|byte| byte as i8);
    components.chain(range).collect()
}

impl Component for i8 {
    fn width(dimension: usize) -> usize {
        dimension + RANGE_BYTES
    }

    fn pack(vector: &[f32]) -> Vec<i8> {
        let range = vector.iter().fold(0f32, |max, float| max.max(float.abs()));
        let scale = if range > 0.0 { BYTE_MAX / range } else { 0.0 };
        let bytes = vector.iter().map(|float| (float * scale).round() as i8);
        with_range(bytes, range)
    }

    fn unpack(row: &[i8], _: usize) -> Vec<f32> {
        let (bytes, range) = split(row);
        let float = |byte: &i8| f32::from(*byte) * range / BYTE_MAX;
        bytes.iter().map(float).collect()
    }

    #[inline]
    fn distance(a: &[i8], b: &[i8], _: usize) -> f32 {
        let ((a, range_a), (b, range_b)) = (split(a), split(b));
        let scale = (range_a / BYTE_MAX) * (range_b / BYTE_MAX);
        (1.0 - dot::bytes(a, b) as f32 * scale).clamp(0.0, 2.0)
    }

    fn to_bytes(row: &[i8]) -> Vec<u8> {
        split(row).0.iter().map(|byte| *byte as u8).collect()
    }

    fn range(row: &[i8]) -> Option<f32> {
        Some(split(row).1)
    }

    fn from_bytes(bytes: &[u8], range: f32) -> Option<Vec<i8>> {
        let is_right = (0.0..=2.0).contains(&range) && !bytes.contains(&(i8::MIN as u8));
        is_right.then(|| with_range(bytes.iter().map(|byte| *byte as i8), range))
    }
}

const WORD_BITS: usize = u64::BITS as usize;

impl Component for u64 {
    fn width(dimension: usize) -> usize {
        dimension.div_ceil(WORD_BITS)
    }

    fn pack(vector: &[f32]) -> Vec<u64> {
        let word = |floats: &[f32]| {
            let bits = (0..).zip(floats);
            bits.fold(0, |word, (at, float)| word | u64::from(*float > 0.0) << at)
        };
        vector.chunks(WORD_BITS).map(word).collect()
    }

    fn unpack(row: &[u64], dimension: usize) -> Vec<f32> {
        let bit = |at: usize| row[at / WORD_BITS] >> (at % WORD_BITS) & 1;
        let float = |at: usize| if bit(at) == 1 { 1.0 } else { -1.0 };
        (0..dimension).map(float).collect()
    }

    #[inline]
    fn distance(a: &[u64], b: &[u64], dimension: usize) -> f32 {
        (dot::bits(a, b) as f32 * 2.0 / dimension as f32).min(2.0)
    }

    fn to_bytes(row: &[u64]) -> Vec<u8> {
        row.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    fn from_bytes(bytes: &[u8], _: f32) -> Option<Vec<u64>> {
        let word = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
        Some(bytes.chunks_exact(8).map(word).collect())
    }
}
