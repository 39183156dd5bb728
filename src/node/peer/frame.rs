//! Frames with a length and a checksum. A corrupt frame is an error, never a panic, and memory
//! grows only with the bytes actually received (invariant 11).

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::task::{ready, Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use smallvec::{smallvec, SmallVec};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::checksums::Checksums;
use super::send_queue::SendQueue;

/// The largest payload on a link: one Raft message or command, plus its envelope.
pub const FRAME_BYTES_MAX: usize = ringfort_cluster::replica::wire::FRAME_BYTES_MAX + (1 << 20);
const _: () = assert!(FRAME_BYTES_MAX <= u32::MAX as usize - HEAD_BYTES);

/// Length and checksum.
pub(super) const HEAD_BYTES: usize = 8;
pub(super) type Head = [u8; HEAD_BYTES];
/// Well below the kernel's limit for one write.
const SLICES_MAX: usize = 256;
/// The read size when the frame's length is unknown. A larger frame is read into an allocation of its own.
const READ_BYTES: usize = ringfort_cluster::replica::wire::SHARED_FRAME_BYTES_MAX;
/// The same for a connection that carries little more than heartbeats, or large frames.
const QUIET_READ_BYTES: usize = 4 << 10;
/// A connection that receives less between two checks is quiet.
const QUIET_BYTES: usize = 16 << 10;
/// A payload up to this size is copied, to be written together with its head.
const JOINED_BYTES_MAX: usize = 16 << 10;
/// Limits one read, so that other connections get their turn.
const READ_BYTES_MAX: usize = 1 << 20;
/// A large frame's buffer grows by at most this many times its contents: a forged length costs nothing, and little is copied.
/// Pages that are never written cost no memory.
const GROWS_BY: usize = 16;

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

    /// The caller has checked its length.
    pub(super) fn head(&self, checksums: &mut Checksums) -> Head {
        match self {
            Self::Short(bytes) => head(bytes),
            Self::Pieces(pieces) => head_of(self.len(), checksums.of(pieces)),
        }
    }

    /// The first buffers of the frame, for one vectored write.
    pub(super) fn slices<'a>(&'a self, head: &'a Head) -> SmallVec<[IoSlice<'a>; 8]> {
        let mut slices = smallvec![IoSlice::new(head)];
        match self {
            Self::Short(bytes) => slices.push(IoSlice::new(bytes)),
            Self::Pieces(pieces) => {
                slices.extend(pieces.iter().take(SLICES_MAX).map(|it| IoSlice::new(it)));
            }
        }
        slices
    }

    /// Queues the frame, without its first `sent` bytes.
    pub(super) fn put(&self, head: &Head, mut sent: usize, out: &mut SendQueue) {
        let mut skip = |len: usize| {
            let skipped = sent.min(len);
            sent -= skipped;
            skipped
        };
        out.add(&head[skip(HEAD_BYTES)..]);
        match self {
            Self::Short(bytes) => out.add(&bytes[skip(bytes.len())..]),
            Self::Pieces(pieces) => pieces
                .iter()
                .for_each(|it| out.add_piece(it, skip(it.len()))),
        }
    }
}

/// Appends `payload` as a frame. The caller has checked its length.
pub(super) fn put_frame(out: &mut Vec<u8>, payload: &[u8]) {
    out.extend_from_slice(&head(payload));
    out.extend_from_slice(payload);
}

pub(super) fn head(payload: &[u8]) -> Head {
    head_of(payload.len(), crc32fast::hash(payload))
}

fn head_of(bytes: usize, sum: u32) -> Head {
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
    if payload.len() <= JOINED_BYTES_MAX {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + payload.len());
        put_frame(&mut bytes, payload);
        stream.write_all(&bytes).await?;
    } else {
        stream.write_all(&head(payload)).await?;
        stream.write_all(payload).await?;
    }
    stream.flush().await
}

/// A frame that is read directly into the allocation in which it is delivered.
struct LargeFrame {
    payload: Vec<u8>,
    bytes: usize,
    sum: u32,
}

impl LargeFrame {
    fn missing(&self) -> usize {
        self.bytes - self.payload.len()
    }

    /// Makes room for the next read, if there is none.
    fn grow(&mut self) {
        if self.payload.len() == self.payload.capacity() {
            let step = GROWS_BY * self.payload.len();
            self.payload.reserve_exact(step.min(self.missing()));
        }
    }
}

/// Splits a byte stream into frames.
pub(super) struct FrameReader {
    buffer: BytesMut,
    /// The frame before those in `buffer`.
    large: Option<LargeFrame>,
    bytes_max: usize,
    /// Bytes read since the last [`FrameReader::shrink`].
    read_bytes: usize,
    /// Traffic is low, so a small buffer is enough.
    is_quiet: bool,
    /// A large frame is likely, and what one read brings of that has to be copied.
    expects_large: bool,
    pub reassembly: super::fragments::Reassembly,
}

impl FrameReader {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            large: None,
            bytes_max,
            read_bytes: 0,
            is_quiet: false,
            expects_large: false,
            reassembly: Default::default(),
        }
    }

    /// Called periodically: releases the buffer if little has arrived since the last call.
    pub fn shrink(&mut self) {
        let is_quiet = std::mem::take(&mut self.read_bytes) < QUIET_BYTES;
        if is_quiet && self.buffer.is_empty() {
            (self.buffer, self.is_quiet) = (BytesMut::new(), true);
        }
    }

    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The next complete frame.
    pub fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some((frame, sum)) = self.take_frame()? else {
            return Ok(None);
        };
        match crc32fast::hash(&frame) == sum {
            true => Ok(Some(frame)),
            false => Err(FrameError::Checksum { bytes: frame.len() }),
        }
    }

    /// The next complete frame, and the checksum that it should have.
    fn take_frame(&mut self) -> Result<Option<(Bytes, u32)>, FrameError> {
        if self.large.is_none() {
            let is_ready =
                |bytes: &usize| *bytes > READ_BYTES || self.buffer.len() >= HEAD_BYTES + bytes;
            let Some(bytes) = self.length()?.filter(is_ready) else {
                return Ok(None);
            };
            let sum = (&self.buffer[4..]).get_u32_le();
            self.buffer.advance(HEAD_BYTES);
            let start = self.buffer.split_to(bytes.min(self.buffer.len()));
            if bytes <= READ_BYTES {
                return Ok(Some((start.freeze(), sum)));
            }
            self.expects_large = true;
            let mut payload = Vec::with_capacity(bytes.min(READ_BYTES_MAX));
            payload.extend_from_slice(&start);
            self.large = Some(LargeFrame {
                payload,
                bytes,
                sum,
            });
        }
        let large = self.large.take_if(|it| it.missing() == 0);
        Ok(large.map(|it| (it.payload.into(), it.sum)))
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
        let bytes = match self.large.as_mut().filter(|it| it.missing() > 0) {
            Some(large) => {
                large.grow();
                let wanted = large.missing().min(READ_BYTES_MAX);
                let mut room = (&mut large.payload).limit(wanted);
                ready!(pin!(stream.read_buf(&mut room)).poll(cx))?
            }
            None => {
                let wanted = if self.is_quiet || self.expects_large {
                    QUIET_READ_BYTES
                } else {
                    READ_BYTES
                };
                self.buffer.reserve(wanted);
                let mut room = (&mut self.buffer).limit(wanted);
                let bytes = ready!(pin!(stream.read_buf(&mut room)).poll(cx))?;
                self.expects_large &= bytes < wanted;
                bytes
            }
        };
        self.read_bytes = self.read_bytes.saturating_add(bytes);
        self.is_quiet &= self.read_bytes < QUIET_BYTES;
        Poll::Ready(Ok(bytes))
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
