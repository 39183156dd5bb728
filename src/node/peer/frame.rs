//! Frames: bytes with their length and checksum in front. A damaged one is an error, never a panic, and memory grows only with
//! what has really come (invariant 11).

use std::future::Future;
use std::io;
use std::pin::pin;
use std::task::{ready, Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::unsent::Unsent;

/// The largest payload on a link: what one Raft message or one command may need, with room for what is said around it.
pub const FRAME_BYTES_MAX: usize = ringfort_cluster::replica::wire::FRAME_BYTES_MAX + (1 << 20);
const _: () = assert!(FRAME_BYTES_MAX <= u32::MAX as usize - HEAD_BYTES);

/// Length and checksum.
pub(super) const HEAD_BYTES: usize = 8;
/// Room for one read when nothing tells how much is coming.
const READ_BYTES: usize = 64 << 10;
/// The same on a connection that brings little more than heartbeats.
const QUIET_READ_BYTES: usize = 4 << 10;
/// With less room than this left, a read gets a new piece of the buffer.
const READ_ROOM_BYTES_MIN: usize = 16 << 10;
/// The longest read, so that those of others come in between.
const READ_BYTES_MAX: usize = 1 << 20;
/// See [`FrameReader::make_room`]. The system gives memory only for what is written to.
const GROWS_BY: usize = 16;
/// A read buffer that grew beyond this for a large frame is given back after it.
const READ_KEPT_BYTES: usize = 1 << 20;

/// Bytes that are no frames.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// Longer than what may come here.
    #[error("a frame of {bytes} bytes came, at most {bytes_max} are allowed")]
    TooLong { bytes: usize, bytes_max: usize },
    /// Damaged on the way.
    #[error("a frame of {bytes} bytes does not match its checksum")]
    Checksum { bytes: usize },
    /// Whole, and yet it says nothing that is known here.
    #[error("a frame of {bytes} bytes cannot be read: is the other node of another version?")]
    Unreadable { bytes: usize },
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    /// The connection ended, perhaps within a frame.
    #[error("the other side closed the connection")]
    Closed,
}

/// What a frame on a link holds.
#[derive(Clone, Copy)]
pub enum Payload<'a> {
    Short(&'a [u8]),
    /// One behind the other. Long ones are not copied.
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

    /// Adds the frame to what is to be sent. The caller has checked its length.
    pub(super) fn put(&self, out: &mut Unsent) {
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

/// What stands before `payload`.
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

/// Finds the frames in what a connection brings.
pub(super) struct FrameReader {
    buffer: BytesMut,
    bytes_max: usize,
    /// Bytes read since the last [`FrameReader::give_back`].
    read_bytes: usize,
    /// Little has come lately, so a small buffer will do.
    is_quiet: bool,
}

impl FrameReader {
    /// For frames of at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            bytes_max,
            read_bytes: 0,
            is_quiet: false,
        }
    }

    /// To be called now and then: a connection that has brought little since the last time gets a small buffer.
    pub fn give_back(&mut self) {
        let is_quiet = std::mem::take(&mut self.read_bytes) < READ_ROOM_BYTES_MIN;
        if is_quiet && self.buffer.is_empty() {
            (self.buffer, self.is_quiet) = (BytesMut::new(), true);
        }
    }

    /// From now on frames may have `bytes_max` bytes.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The next frame that has come whole.
    pub fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(bytes) = self.length()? else {
            return Ok(None);
        };
        if self.buffer.len() < HEAD_BYTES + bytes {
            return Ok(None);
        }
        let expected = u32::from_le_bytes([
            self.buffer[4],
            self.buffer[5],
            self.buffer[6],
            self.buffer[7],
        ]);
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

    /// The payload's length of the frame that begins the buffer.
    fn length(&self) -> Result<Option<usize>, FrameError> {
        if self.buffer.len() < HEAD_BYTES {
            return Ok(None);
        }
        let length = [
            self.buffer[0],
            self.buffer[1],
            self.buffer[2],
            self.buffer[3],
        ];
        let bytes = u32::from_le_bytes(length) as usize;
        if bytes > self.bytes_max {
            let bytes_max = self.bytes_max;
            return Err(FrameError::TooLong { bytes, bytes_max });
        }
        Ok(Some(bytes))
    }

    /// One read of what the connection has; 0 at its end.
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

    /// A large frame is read in large pieces, each at most so many times as large as what is there already: a length that only claims to be large costs
    /// nothing, and little of a frame is copied when the buffer grows.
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

    /// Waits for one whole frame. May be given up and called again.
    pub async fn read<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
    ) -> Result<Bytes, FrameError> {
        loop {
            if let Some(frame) = self.next()? {
                return Ok(frame);
            }
            let read = std::future::poll_fn(|cx| self.poll_fill(cx, stream)).await?;
            if read == 0 {
                return Err(FrameError::Closed);
            }
        }
    }

    /// Like [`FrameReader::read`], as a step of somebody else's poll.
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
