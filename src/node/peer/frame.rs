//! Frames with a length and a checksum. A corrupt frame is an error, never a panic, and memory
//! grows only with the bytes actually received (invariant 11).

use std::future::Future;
use std::io;
use std::pin::pin;
use std::task::{ready, Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::send_queue::SendQueue;

/// The largest payload on a link: one Raft message or command, plus its envelope.
pub const FRAME_BYTES_MAX: usize = ringfort_cluster::replica::wire::FRAME_BYTES_MAX + (1 << 20);
const _: () = assert!(FRAME_BYTES_MAX <= u32::MAX as usize - HEAD_BYTES);

/// Length and checksum.
pub(super) const HEAD_BYTES: usize = 8;
/// The read size when the frame's length is unknown.
const READ_BYTES: usize = 64 << 10;
/// The same for a connection that carries little more than heartbeats.
const QUIET_READ_BYTES: usize = 4 << 10;
/// With less free space than this, the buffer grows before a read.
const READ_ROOM_BYTES_MIN: usize = 16 << 10;
/// Limits one read, so that other connections get their turn.
const READ_BYTES_MAX: usize = 1 << 20;
/// See [`FrameReader::make_room`]. Pages that are never written cost no memory.
const GROWS_BY: usize = 16;
/// A buffer that grew beyond this for a large frame is released afterwards.
const READ_KEPT_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLong { bytes: usize, bytes_max: usize },
    #[error("a frame of {bytes} bytes does not match its checksum")]
    Checksum { bytes: usize },
    #[error("cannot decode a frame of {bytes} bytes; the peer may run an incompatible version")]
    Unreadable { bytes: usize },
    #[error("connection lost: {0}")]
    Io(#[from] io::Error),
    #[error("connection closed by the peer")]
    Closed,
}

#[derive(Clone, Copy)]
pub enum Payload<'a> {
    Short(&'a [u8]),
    /// Concatenated; large pieces are not copied.
    Pieces(&'a [Bytes]),
}

impl<'a, T: AsRef<[u8]> + ?Sized> From<&'a T> for Payload<'a> {
    fn from(bytes: &'a T) -> Self {
        Self::Short(bytes.as_ref())
    }
}

impl Payload<'_> {
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        match self {
            Self::Short(bytes) => bytes.len(),
            Self::Pieces(pieces) => pieces.iter().map(Bytes::len).sum(),
        }
    }

    /// Queues the frame. The caller has checked its length.
    pub(super) fn put(&self, out: &mut SendQueue) {
        match self {
            Self::Short(bytes) => {
                out.add(&head(bytes));
                out.add(bytes);
            }
            Self::Pieces(pieces) => {
                let mut sum = crc32fast::Hasher::new();
                pieces.iter().for_each(|piece| sum.update(piece));
                out.add(&head_of(self.len(), sum.finalize()));
                pieces.iter().for_each(|piece| out.add_piece(piece));
            }
        }
    }
}

/// Appends `payload` as a frame. The caller has checked its length.
pub(super) fn put_frame(out: &mut Vec<u8>, payload: &[u8]) {
    out.extend_from_slice(&head(payload));
    out.extend_from_slice(payload);
}

pub(super) fn head(payload: &[u8]) -> [u8; HEAD_BYTES] {
    head_of(payload.len(), crc32fast::hash(payload))
}

fn head_of(bytes: usize, sum: u32) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..4].copy_from_slice(&(bytes as u32).to_le_bytes());
    head[4..].copy_from_slice(&sum.to_le_bytes());
    head
}

/// Sends `payload` as a frame; a small one as one packet.
pub(super) async fn send_frame<S: AsyncWrite + Unpin>(
    stream: &mut S,
    payload: &[u8],
) -> io::Result<()> {
    if payload.len() <= READ_ROOM_BYTES_MIN {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + payload.len());
        put_frame(&mut bytes, payload);
        stream.write_all(&bytes).await?;
    } else {
        stream.write_all(&head(payload)).await?;
        stream.write_all(payload).await?;
    }
    stream.flush().await
}

/// Splits a byte stream into frames.
pub(super) struct FrameReader {
    buffer: BytesMut,
    bytes_max: usize,
    /// Bytes read since the last [`FrameReader::shrink`].
    read_bytes: usize,
    /// Traffic is low, so a small buffer is enough.
    is_quiet: bool,
    pub reassembly: super::fragments::Reassembly,
}

impl FrameReader {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            bytes_max,
            read_bytes: 0,
            is_quiet: false,
            reassembly: Default::default(),
        }
    }

    /// Called periodically: releases the buffer if little has arrived since the last call.
    pub fn shrink(&mut self) {
        let is_quiet = std::mem::take(&mut self.read_bytes) < READ_ROOM_BYTES_MIN;
        if is_quiet && self.buffer.is_empty() {
            (self.buffer, self.is_quiet) = (BytesMut::new(), true);
        }
    }

    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The next complete frame.
    pub fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(bytes) = self.length()? else {
            return Ok(None);
        };
        if self.buffer.len() < HEAD_BYTES + bytes {
            return Ok(None);
        }
        let expected = (&self.buffer[4..]).get_u32_le();
        self.buffer.advance(HEAD_BYTES);
        let frame = self.buffer.split_to(bytes);
        if bytes > READ_KEPT_BYTES {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        if crc32fast::hash(&frame) != expected {
            return Err(FrameError::Checksum { bytes });
        }
        Ok(Some(frame.freeze()))
    }

    /// The payload length of the first frame in the buffer.
    fn length(&self) -> Result<Option<usize>, FrameError> {
        if self.buffer.len() < HEAD_BYTES {
            return Ok(None);
        }
        let bytes = (&self.buffer[..]).get_u32_le() as usize;
        if bytes > self.bytes_max {
            let bytes_max = self.bytes_max;
            return Err(FrameError::TooLong { bytes, bytes_max });
        }
        Ok(Some(bytes))
    }

    /// Reads once; 0 means end of stream.
    pub fn poll_fill<S: AsyncRead + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut S,
    ) -> Poll<io::Result<usize>> {
        self.make_room();
        let mut room = (&mut self.buffer).limit(READ_BYTES_MAX);
        let bytes = ready!(pin!(stream.read_buf(&mut room)).poll(cx))?;
        self.read_bytes = self.read_bytes.saturating_add(bytes);
        self.is_quiet &= self.read_bytes < READ_ROOM_BYTES_MIN;
        Poll::Ready(Ok(bytes))
    }

    /// Grows the buffer by at most `GROWS_BY` times its contents: a forged length costs nothing,
    /// and little of a large frame is copied.
    fn make_room(&mut self) {
        if self.is_quiet {
            return self.buffer.reserve(QUIET_READ_BYTES);
        }
        let have = self.buffer.len();
        let missing = match self.length() {
            Ok(Some(bytes)) => (HEAD_BYTES + bytes).saturating_sub(have),
            _ => 0,
        };
        let wanted = missing.clamp(READ_BYTES, GROWS_BY * have.max(READ_BYTES));
        if self.buffer.capacity() - have < READ_ROOM_BYTES_MIN || missing > READ_BYTES {
            self.buffer.reserve(wanted);
        }
    }

    /// Waits for one frame. Cancel-safe.
    pub async fn read<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
    ) -> Result<Bytes, FrameError> {
        std::future::poll_fn(|cx| self.poll_read(cx, stream)).await
    }

    pub fn poll_read<S: AsyncRead + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut S,
    ) -> Poll<Result<Bytes, FrameError>> {
        loop {
            if let Some(frame) = self.next()? {
                return Poll::Ready(Ok(frame));
            }
            if ready!(self.poll_fill(cx, stream))? == 0 {
                return Poll::Ready(Err(FrameError::Closed));
            }
        }
    }
}
