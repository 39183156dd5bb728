//! Decodes a log entry without copying. Arguments are returned as offsets into the entry.

use super::{
    EntryError, EntrySpan, Header, Stamp, ENTRY_BYTES_MAX, HEADER_BYTES, SEMANTICS_VERSION,
};
use crate::codec;

/// A log entry whose header has been read and checked.
#[derive(Debug, Clone, Copy)]
pub struct Batch<'a> {
    bytes: &'a [u8],
    header: Header,
}

impl<'a> Batch<'a> {
    /// Decodes the header. The commands are checked only during iteration, so for untrusted input call
    /// [`Batch::validate`] before applying the first one.
    ///
    /// # Errors
    /// If the header is corrupt or has an unsupported version.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, EntryError> {
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(EntryError::TooLarge);
        }
        let (header, length) = codec::decode_prefix::<Header>(bytes)?;
        assert_eq!(length, HEADER_BYTES, "the header has one length");
        if header.semantics > SEMANTICS_VERSION {
            return Err(EntryError::Semantics(header.semantics));
        }
        Ok(Self { bytes, header })
    }

    /// The leader's clock and seed.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.header.stamp
    }

    /// The semantics version under which the entry was written.
    #[must_use]
    pub fn semantics(&self) -> u16 {
        self.header.semantics
    }

    /// How many commands the entry holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.header.commands as usize
    }

    /// Whether the entry holds no command.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.header.commands == 0
    }

    /// The whole entry: what the spans of a [`Cursor`] point into.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// A cursor at the first command.
    #[must_use]
    pub fn cursor(&self) -> Cursor<'a> {
        Cursor {
            bytes: self.bytes,
            at: HEADER_BYTES,
            left: self.header.commands,
        }
    }

    /// Iterates over all commands once, so that a later iteration cannot fail.
    ///
    /// # Errors
    /// If any part of the entry is corrupt.
    pub fn validate(&self) -> Result<(), EntryError> {
        let mut cursor = self.cursor();
        let mut spans = Vec::new();
        while cursor.next_into(&mut spans)?.is_some() {
            spans.clear();
        }
        Ok(())
    }
}

/// Iterates over the commands of an entry.
#[derive(Debug, Clone)]
pub struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
    left: u32,
}

impl Cursor<'_> {
    /// Appends one span for each of the next command's arguments to `spans` (at least one), and returns its database.
    /// Returns `None` after the last command.
    ///
    /// # Errors
    /// If the command is corrupt. The cursor cannot continue, and `spans` is unchanged.
    #[inline]
    pub fn next_into(&mut self, spans: &mut Vec<EntrySpan>) -> Result<Option<u16>, EntryError> {
        if self.left == 0 {
            return match self.bytes.len() - self.at {
                0 => Ok(None),
                trailing => Err(EntryError::Trailing(trailing)),
            };
        }
        let start = self.at;
        let database = u16::try_from(self.varint()?).map_err(|_| EntryError::Damaged(start))?;
        let argc = self.varint()? as usize;
        // Every argument takes at least one byte, so the count can be checked before allocating.
        if argc > self.bytes.len() - self.at {
            return Err(EntryError::Damaged(start));
        }
        if argc == 0 {
            return Err(EntryError::NoArguments);
        }
        spans.reserve(argc);
        let bytes = self.bytes;
        let mut at = self.at;
        for slot in &mut spans.spare_capacity_mut()[..argc] {
            // Nearly every length is one byte.
            let length = match bytes.get(at) {
                Some(&byte) if byte < 0x80 => {
                    at += 1;
                    usize::from(byte)
                }
                _ => {
                    self.at = at;
                    let length = self.varint_long()? as usize;
                    at = self.at;
                    length
                }
            };
            let end = at + length;
            if end > bytes.len() {
                return Err(EntryError::Damaged(at));
            }
            slot.write((at as u32, end as u32));
            at = end;
        }
        self.at = at;
        // SAFETY: `argc` spans were just written.
        unsafe { spans.set_len(spans.len() + argc) };
        self.left -= 1;
        Ok(Some(database))
    }

    /// The number of remaining commands.
    #[must_use]
    pub fn left(&self) -> usize {
        self.left as usize
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<u32, EntryError> {
        match self.bytes.get(self.at) {
            Some(&byte) if byte < 0x80 => {
                self.at += 1;
                Ok(u32::from(byte))
            }
            _ => self.varint_long(),
        }
    }

    #[cold]
    fn varint_long(&mut self) -> Result<u32, EntryError> {
        let start = self.at;
        let mut number = 0u64;
        for shift in [0, 7, 14, 21, 28] {
            let &byte = self.bytes.get(self.at).ok_or(EntryError::Damaged(start))?;
            self.at += 1;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return u32::try_from(number).map_err(|_| EntryError::Damaged(start));
            }
        }
        Err(EntryError::Damaged(start))
    }
}
