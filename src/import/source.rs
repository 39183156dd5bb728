//! Reads bytes from a file or socket, tracking offset and checksum. Never allocates more than the
//! input actually contains.

use std::io::{self, Read};

use ringfort_store::rdb::RunningCrc64;

/// The size of one read from the file or socket.
const BUFFER_BYTES: usize = 256 << 10;

/// Why a stream cannot be read further.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("unexpected end of data")]
    Ended,
    #[error("read failed: {0}")]
    Io(#[from] io::Error),
}

/// A buffered stream.
pub struct ByteSource<R> {
    from: R,
    buffer: Vec<u8>,
    /// The read position in the buffer, and the end of its valid data.
    at: usize,
    end: usize,
    /// The stream offset of the start of the buffer.
    begins: u64,
    checksum: Option<RunningCrc64>,
    /// The buffer offset up to which the checksum has been updated.
    summed: usize,
}

impl<R: Read> ByteSource<R> {
    pub fn new(from: R) -> Self {
        Self {
            from,
            buffer: vec![0; BUFFER_BYTES],
            at: 0,
            end: 0,
            begins: 0,
            checksum: None,
            summed: 0,
        }
    }

    /// The number of bytes consumed.
    pub fn taken(&self) -> u64 {
        self.begins + self.at as u64
    }

    /// Starts a checksum over the bytes consumed from now on.
    pub fn begin_checksum(&mut self) {
        self.checksum = Some(RunningCrc64::default());
        self.summed = self.at;
    }

    /// Ends the checksum and returns it; 0 if none was started.
    pub fn end_checksum(&mut self) -> u64 {
        self.sum_up();
        self.checksum.take().map_or(0, RunningCrc64::finish)
    }

    fn sum_up(&mut self) {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(&self.buffer[self.summed..self.at]);
        }
        self.summed = self.at;
    }

    /// The buffered bytes, refilling the buffer if it is empty. Empty only at the end of the stream.
    pub fn peek(&mut self) -> Result<&[u8], SourceError> {
        if self.at == self.end {
            self.refill()?;
        }
        Ok(&self.buffer[self.at..self.end])
    }

    /// Whether any bytes are buffered.
    pub fn has_some(&self) -> bool {
        self.at < self.end
    }

    /// Consumes `count` of the bytes that [`peek`](Self::peek) returned.
    pub fn consume(&mut self, count: usize) {
        self.at = (self.at + count).min(self.end);
    }

    /// Compacts the buffer and reads once. Returns false at the end of the stream.
    fn refill(&mut self) -> Result<bool, SourceError> {
        self.sum_up();
        self.buffer.copy_within(self.at..self.end, 0);
        self.begins += self.at as u64;
        self.end -= self.at;
        self.at = 0;
        self.summed = 0;
        loop {
            match self.from.read(&mut self.buffer[self.end..]) {
                Ok(count) => {
                    self.end += count;
                    return Ok(count > 0);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads exactly `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], SourceError> {
        while self.end - self.at < N {
            if !self.refill()? {
                return Err(SourceError::Ended);
            }
        }
        let mut bytes = [0; N];
        bytes.copy_from_slice(&self.buffer[self.at..self.at + N]);
        self.at += N;
        Ok(bytes)
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, SourceError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Appends the next `len` bytes. Memory grows with the data actually read, not with the declared length.
    #[inline]
    pub fn copy(&mut self, mut len: u64, out: &mut Vec<u8>) -> Result<(), SourceError> {
        loop {
            let there = self.end - self.at;
            if len <= there as u64 {
                out.extend_from_slice(&self.buffer[self.at..self.at + len as usize]);
                self.at += len as usize;
                return Ok(());
            }
            out.extend_from_slice(&self.buffer[self.at..self.end]);
            self.at = self.end;
            len -= there as u64;
            if !self.refill()? {
                return Err(SourceError::Ended);
            }
        }
    }

    pub fn skip(&mut self, mut len: u64) -> Result<(), SourceError> {
        loop {
            let there = (self.end - self.at) as u64;
            if len <= there {
                self.at += len as usize;
                return Ok(());
            }
            self.at = self.end;
            len -= there;
            if !self.refill()? {
                return Err(SourceError::Ended);
            }
        }
    }

    /// The underlying stream, for example to write requests to it.
    pub fn stream(&mut self) -> &mut R {
        &mut self.from
    }

    /// The buffered bytes that have not been consumed, and the stream.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        let mut rest = self.buffer;
        rest.truncate(self.end);
        rest.drain(..self.at);
        (rest, self.from)
    }
}
