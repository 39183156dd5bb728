//! The primitives of the RDB format: lengths, strings, scores. Knows nothing of value types.

use std::borrow::Cow;

use super::lzf;

/// The bytes are not valid for their type. One error covers all corruption, because RESTORE has a single message for
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bad data format")]
pub struct BadFormat;

/// Tags in the first byte of a length: either its top two bits or the whole byte.
const LENGTH_14_BITS: u8 = 0x40;
const LENGTH_32_BITS: u8 = 0x80;
const LENGTH_64_BITS: u8 = 0x81;
const ENCODED: u8 = 0xC0;
const ENCODED_INT8: u8 = 0;
const ENCODED_INT16: u8 = 1;
const ENCODED_INT32: u8 = 2;
const ENCODED_LZF: u8 = 3;
/// Longer text cannot be a 32-bit integer.
const INTEGER_TEXT_MAX: usize = 11;

/// Appends a length.
pub fn put_len(out: &mut Vec<u8>, len: usize) {
    match len {
        0..=0x3F => out.push(len as u8),
        0x40..=0x3FFF => out.extend_from_slice(&[LENGTH_14_BITS | (len >> 8) as u8, len as u8]),
        0x4000..=0xFFFF_FFFF => {
            out.push(LENGTH_32_BITS);
            out.extend_from_slice(&(len as u32).to_be_bytes());
        }
        _ => {
            out.push(LENGTH_64_BITS);
            out.extend_from_slice(&(len as u64).to_be_bytes());
        }
    }
}

/// Appends a string; short integers in their binary form.
pub fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() <= INTEGER_TEXT_MAX {
        if let Some(value) = crate::listpack::parse_int(bytes) {
            if put_small_int(out, value) {
                return;
            }
        }
    }
    put_blob(out, bytes);
}

/// Appends a string verbatim, without trying the integer encoding.
pub fn put_blob(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Appends an integer as a string.
pub fn put_int(out: &mut Vec<u8>, value: i64) {
    if !put_small_int(out, value) {
        put_blob(out, itoa::Buffer::new().format(value).as_bytes());
    }
}

fn put_small_int(out: &mut Vec<u8>, value: i64) -> bool {
    if let Ok(value) = i8::try_from(value) {
        out.extend_from_slice(&[ENCODED | ENCODED_INT8, value as u8]);
    } else if let Ok(value) = i16::try_from(value) {
        out.push(ENCODED | ENCODED_INT16);
        out.extend_from_slice(&value.to_le_bytes());
    } else if let Ok(value) = i32::try_from(value) {
        out.push(ENCODED | ENCODED_INT32);
        out.extend_from_slice(&value.to_le_bytes());
    } else {
        return false;
    }
    true
}

/// The maximum total decompressed size of one value's strings. Without a limit, a payload of 512 MiB could expand to 44
/// GiB.
const DECOMPRESSED_BYTES_MAX: usize = 2 << 30;

/// Bytes that are not in memory all at once.
pub trait Source {
    fn left(&self) -> usize;
    fn peek(&mut self) -> Option<u8>;
    fn read(&mut self, into: &mut [u8]) -> Result<(), BadFormat>;
}

/// A cursor over untrusted bytes.
pub struct Reader<'a> {
    rest: &'a [u8],
    /// If it is set, `rest` is empty.
    source: Option<&'a mut dyn Source>,
    /// The remaining budget for decompressed strings.
    decompressed_bytes_left: usize,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self::bounded(bytes, DECOMPRESSED_BYTES_MAX)
    }

    /// A reader whose compressed strings may expand to `decompressed_bytes_max` bytes in total.
    pub fn bounded(bytes: &'a [u8], decompressed_bytes_max: usize) -> Self {
        Self {
            rest: bytes,
            source: None,
            decompressed_bytes_left: decompressed_bytes_max,
        }
    }

    /// A reader that copies every string. It cannot lend bytes, as [`Self::rest`] and [`Self::take`] do.
    pub fn of(source: &'a mut dyn Source) -> Self {
        Self {
            source: Some(source),
            ..Self::new(&[])
        }
    }

    pub fn is_at_end(&self) -> bool {
        self.left() == 0
    }

    /// How many bytes are still to be read.
    pub fn left(&self) -> usize {
        self.source.as_ref().map_or(self.rest.len(), |it| it.left())
    }

    /// The bytes that are still to be read.
    pub fn rest(&self) -> &'a [u8] {
        debug_assert!(self.source.is_none());
        self.rest
    }

    pub fn take(&mut self, len: usize) -> Result<&'a [u8], BadFormat> {
        let (taken, rest) = self.rest().split_at_checked(len).ok_or(BadFormat)?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    fn bytes(&mut self, len: usize) -> Result<Cow<'a, [u8]>, BadFormat> {
        match &mut self.source {
            None => self.take(len).map(Cow::Borrowed),
            Some(source) if len > source.left() => Err(BadFormat),
            Some(source) => {
                let mut bytes = vec![0; len];
                source.read(&mut bytes).map(|()| bytes.into())
            }
        }
    }

    #[inline]
    fn peek(&mut self) -> Option<u8> {
        (self.rest.first().copied()).or_else(|| self.source.as_mut()?.peek())
    }

    /// Takes the next byte if it is this one.
    pub fn skip(&mut self, byte: u8) -> bool {
        self.peek() == Some(byte) && self.byte().is_ok()
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, BadFormat> {
        self.array().map(|[byte]| byte)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], BadFormat> {
        if let Some((array, rest)) = self.rest.split_first_chunk() {
            self.rest = rest;
            return Ok(*array);
        }
        let mut array = [0; N];
        self.source.as_mut().ok_or(BadFormat)?.read(&mut array)?;
        Ok(array)
    }

    pub fn len(&mut self) -> Result<usize, BadFormat> {
        let first = self.byte()?;
        self.len_after(first)
    }

    fn len_after(&mut self, first: u8) -> Result<usize, BadFormat> {
        let len = match first {
            0..LENGTH_14_BITS => u64::from(first),
            LENGTH_14_BITS..LENGTH_32_BITS => {
                u64::from(first & 0x3F) << 8 | u64::from(self.byte()?)
            }
            LENGTH_32_BITS => u64::from(u32::from_be_bytes(self.array()?)),
            LENGTH_64_BITS => u64::from_be_bytes(self.array()?),
            _ => return Err(BadFormat),
        };
        usize::try_from(len).map_err(|_| BadFormat)
    }

    /// Reads a count of items that each take at least `bytes_each` bytes. Rejects a count that the remaining input
    /// cannot hold, so the result is safe for sizing an allocation.
    pub fn count(&mut self, bytes_each: usize) -> Result<usize, BadFormat> {
        let count = self.len()?;
        if count > self.left() / bytes_each {
            return Err(BadFormat);
        }
        Ok(count)
    }

    /// Reads a count, as [`Self::count`] does, and passes that many items to `build` as they are read, because a list of them can
    /// be larger than the value that they make up. They end early at a malformed one, and the result is then dropped.
    pub fn items<T, V>(
        &mut self,
        bytes_each: usize,
        read: impl Fn(&mut Self) -> Result<T, BadFormat>,
        build: impl FnOnce(Items<T>) -> Result<V, BadFormat>,
    ) -> Result<V, BadFormat> {
        let count = self.count(bytes_each)?;
        let mut left = count;
        let mut next = || read(self).ok().inspect(|_| left -= 1);
        let value = build(Items {
            left: count,
            next: &mut next,
        })?;
        (left == 0).then_some(value).ok_or(BadFormat)
    }

    /// Reads a string into buffers of `piece_bytes`, of which only the last may be shorter.
    pub fn string_in_pieces(&mut self, piece_bytes: usize) -> Result<Vec<Vec<u8>>, BadFormat> {
        if self.peek() >= Some(ENCODED) {
            let string = self.string()?;
            return Ok(string.chunks(piece_bytes).map(<[u8]>::to_vec).collect());
        }
        let len = self.count(1)?;
        let piece = |at: usize| Ok(self.bytes(piece_bytes.min(len - at))?.into_owned());
        (0..len).step_by(piece_bytes).map(piece).collect()
    }

    pub fn string(&mut self) -> Result<Cow<'a, [u8]>, BadFormat> {
        let first = self.byte()?;
        if first < ENCODED {
            let len = self.len_after(first)?;
            return self.bytes(len);
        }
        let number = match first & !ENCODED {
            ENCODED_INT8 => i64::from(i8::from_le_bytes(self.array()?)),
            ENCODED_INT16 => i64::from(i16::from_le_bytes(self.array()?)),
            ENCODED_INT32 => i64::from(i32::from_le_bytes(self.array()?)),
            ENCODED_LZF => return self.compressed(),
            _ => return Err(BadFormat),
        };
        Ok(Cow::Owned(number.to_string().into_bytes()))
    }

    fn compressed(&mut self) -> Result<Cow<'a, [u8]>, BadFormat> {
        let packed_len = self.len()?;
        let len = self.len()?;
        let packed = self.bytes(packed_len)?;
        let left = self.decompressed_bytes_left.checked_sub(len);
        self.decompressed_bytes_left = left.ok_or(BadFormat)?;
        lzf::decompress(&packed, len)
            .map(Cow::Owned)
            .ok_or(BadFormat)
    }

    /// A score in binary.
    pub fn double(&mut self) -> Result<f64, BadFormat> {
        self.array().map(f64::from_le_bytes)
    }

    /// A score as text, as Redis wrote it before version 4.
    pub fn text_double(&mut self) -> Result<f64, BadFormat> {
        match self.byte()? {
            253 => Ok(f64::NAN),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            len => {
                let text = self.bytes(usize::from(len))?;
                let text = std::str::from_utf8(&text).map_err(|_| BadFormat)?;
                text.parse().map_err(|_| BadFormat)
            }
        }
    }

    pub fn u16(&mut self) -> Result<u16, BadFormat> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, BadFormat> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, BadFormat> {
        self.array().map(u64::from_le_bytes)
    }
}

/// See [`Reader::items`].
pub struct Items<'a, T> {
    left: usize,
    next: &'a mut dyn FnMut() -> Option<T>,
}

impl<T> Iterator for Items<'_, T> {
    type Item = T;

    #[inline]
    fn next(&mut self) -> Option<T> {
        self.left = self.left.checked_sub(1)?;
        let item = (self.next)();
        self.left *= usize::from(item.is_some());
        item
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<T> ExactSizeIterator for Items<'_, T> {}
