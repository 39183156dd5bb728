//! The format of a group's log entry: the leader's stamp and the argv of every command of one turn. Independent of what
//! the commands mean, and of the log that carries them.
//!
//! ```text
//! header   codec version u8 | clock_ms u64 | seed u64 | semantics u16 | commands u32     (little-endian)
//! command  database varint | argc varint | argc x ( length varint | bytes )
//! ```
//!
//! A varint is LEB128: seven bits per byte, lowest first, at most five bytes. There is no padding between the commands
//! or after the last one. An entry without commands is a mark (`mark.rs`).

mod adopt;
mod builder;
mod decode;
mod mark;
mod omission;
mod regroup;
#[cfg(test)]
mod tests;

pub use adopt::{entry_in, laid_out};
pub use builder::BatchBuilder;
pub use decode::{Batch, Cursor};
pub use mark::{mark, mark_of};
pub use omission::{restore, LoggableArgs, Omission};
pub use regroup::{ChildGroup, Ownership, RegroupEntry, RegroupStep};

use bincode::{Decode, Encode};

/// The newest semantics version that this program supports. Raise it for any change that could make an old and a new
/// replica apply the same entry differently. Entries are written under the topology's version, which is raised once
/// every node supports it.
pub const SEMANTICS_VERSION: u16 = 12;

/// The semantics version of each release, by commit. No cluster runs at a version in between, so every feature gate names one of
/// these, [`SEMANTICS_VERSION`] or [`SEMANTICS_TRANSITIONAL`]; `tests/tidy` checks that.
pub const RELEASED_SEMANTICS: [(&str, u16); 6] = [
    ("b3883eb", 1),
    ("25a4cfa5", 3),
    ("28bd1ea3", 8),
    ("5137c27e", 9),
    ("f681da01", 10),
    ("146967d5", 11),
];

/// No cluster runs at this version, but log entries can have it. At the end of an upgrade to version 8, a leader may get a forwarded write
/// with a session before it sees the new topology, and then logs under this version. 28bd1ea3 also logs a split under version 7 in that case.
/// Such entries have key versions and sessions, but not the behavior of Redis 8.8, and must be applied in the same way forever.
pub const SEMANTICS_TRANSITIONAL: u16 = 6;

/// The oldest semantics version under which a node writes entries and serves clients: that of the oldest release that may run beside
/// this one. Older entries are only applied.
pub const SEMANTICS_SERVED_MIN: u16 = 11;

/// The semantics version that every release supports.
pub const SEMANTICS_FIRST: u16 = 1;

/// The largest entry, in bytes. Offsets into an entry are 32 bits wide.
pub const ENTRY_BYTES_MAX: usize = 0x7FFF_FFFF;

/// The length of an entry's header, in bytes.
pub const HEADER_BYTES: usize = 23;

/// The start and end offset of one argument in its entry, in bytes.
pub type EntrySpan = (u32, u32);

#[inline(always)]
fn length(&(start, end): &EntrySpan) -> usize {
    end.saturating_sub(start) as usize
}

/// The leader's time and random seed, with which every replica applies the entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub struct Stamp {
    /// The group's time in milliseconds. It counts from the Unix epoch, unless a leader's wall clock has been
    /// corrected. Never decreases along a log (invariant 2).
    pub clock_ms: u64,
    /// The seed for all random choices of the entry's commands.
    pub seed: u64,
}

#[derive(Debug, Clone, Copy, Encode, Decode)]
struct Header {
    stamp: Stamp,
    semantics: u16,
    commands: u32,
}

/// Why an entry cannot be written or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The batch would exceed [`ENTRY_BYTES_MAX`]. The command was not added.
    #[error("log entry would be larger than {ENTRY_BYTES_MAX} bytes")]
    TooLarge,
    /// A command without even a name.
    #[error("command without arguments in a log entry")]
    NoArguments,
    /// The header cannot be read.
    #[error("log entry header: {0}")]
    Header(#[from] crate::codec::CodecError),
    /// The entry has a semantics version that this program does not support.
    #[error("log entry has semantics version {0}, but this ringfort supports up to {SEMANTICS_VERSION}: upgrade this node")]
    Semantics(u16),
    /// The entry ends inside a command, or contains an invalid number.
    #[error("log entry is damaged at byte {0}")]
    Damaged(usize),
    /// There are bytes after the last command that the header announces.
    #[error("log entry has {0} bytes after its last command")]
    Trailing(usize),
}
