//! Reads key records from a file or another stream, holding no more of it than one element of a value.

use std::io::{self, BufRead};

use super::record::{read_record, KeyRecord};
use super::wire::{BadFormat, Reader, Source};

/// Like [`KeyRecords`](super::KeyRecords). It ends after an error.
pub struct StreamedRecords<R> {
    input: R,
    left: usize,
    error: Option<io::Error>,
}

impl<R: BufRead> StreamedRecords<R> {
    /// `input` has `bytes` of records.
    pub fn new(input: R, bytes: usize) -> Self {
        let (left, error) = (bytes, None);
        Self { input, left, error }
    }

    /// Most records are within the input's buffer, where decoding copies less.
    fn read_buffered(&mut self) -> Option<KeyRecord> {
        let buffer = self.input.fill_buf().map_err(|it| self.error = Some(it));
        let buffer = buffer.map(|it| &it[..it.len().min(self.left)]).ok()?;
        let mut reader = Reader::new(buffer);
        let record = read_record(&mut reader).ok()?;
        let bytes = buffer.len() - reader.left();
        self.input.consume(bytes);
        self.left -= bytes;
        Some(record)
    }
}

impl<R: BufRead> Iterator for StreamedRecords<R> {
    type Item = io::Result<Result<KeyRecord, BadFormat>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        let record = match self.read_buffered() {
            Some(record) => Ok(record),
            None if self.error.is_some() => Err(BadFormat),
            None => read_record(&mut Reader::of(self)),
        };
        if record.is_err() {
            self.left = 0;
        }
        Some(self.error.take().map_or(Ok(record), Err))
    }
}

impl<R: BufRead> Source for StreamedRecords<R> {
    fn left(&self) -> usize {
        self.left
    }

    fn peek(&mut self) -> Option<u8> {
        let buffer = self.input.fill_buf().map_err(|it| self.error = Some(it));
        buffer.ok()?.first().copied()
    }

    fn read(&mut self, into: &mut [u8]) -> Result<(), BadFormat> {
        self.left = self.left.checked_sub(into.len()).ok_or(BadFormat)?;
        self.input.read_exact(into).map_err(|error| {
            self.error = Some(error);
            BadFormat
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::super::{put_record, KeyRecords};
    use super::*;
    use crate::{KeyMarks, StrRef, ValueRef};

    fn records() -> Vec<u8> {
        let mut bytes = Vec::new();
        for length in [0, 1, 300, 5, 70_000, 2] {
            let (key, value) = (length.to_string(), vec![b'v'; length]);
            let value = ValueRef::Str(StrRef::Bytes(&value));
            put_record(3, key.as_bytes(), KeyMarks::default(), value, &mut bytes);
        }
        bytes
    }

    #[test]
    fn streamed_records_are_the_same_for_any_piece_size_and_truncation() {
        let bytes = records();
        let shown = |record: Result<KeyRecord, BadFormat>| format!("{record:?}");
        for end in [0, 1, 20, 400, bytes.len() - 1, bytes.len()] {
            let whole = Vec::from_iter(KeyRecords::new(&bytes[..end]).map(shown));
            for piece_bytes in (1..40).chain([bytes.len(), 1 << 20]) {
                let input = BufReader::with_capacity(piece_bytes, &bytes[..end]);
                let streamed = StreamedRecords::new(input, end);
                assert!(Vec::from_iter(streamed.map(|it| shown(it.unwrap()))) == whole);
            }
        }
    }

    #[test]
    fn a_failed_read_is_not_taken_for_the_end() {
        struct Failing;
        impl Read for Failing {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::Other.into())
            }
        }
        let bytes = records();
        for end in [400, bytes.len()] {
            let input = BufReader::with_capacity(16, bytes[..end].chain(Failing));
            let streamed = StreamedRecords::new(input, bytes.len() + 1);
            assert!(streamed.last().unwrap().is_err());
        }
    }
}
