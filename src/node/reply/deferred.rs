//! Reads that are too large to answer within a turn. A group queues them here; `offload` and
//! `multikey::key_walks` run them.

use std::collections::VecDeque;
use std::sync::Arc;

use ringfort_commands::{Flags, Registered, Run};
use ringfort_store::{Keyspace, Timestamp};

use super::io::Forwarded;
use super::limits::ReplyLimits;
use super::pieces::SHARED_BYTES_MIN;

/// The most elements in a reply that a worker builds itself: almost a millisecond of work.
pub(crate) const ELEMENTS_AT_ONCE: usize = 20_000;
/// After a turn has built this many bytes of large replies, [`ELEMENTS_WHEN_BUSY`] applies.
/// Hundreds of clients may request a large value at the same time.
pub(crate) const TURN_BYTES_MAX: usize = 4 << 20;
/// Corresponds to about [`SHARED_BYTES_MIN`].
const ELEMENTS_WHEN_BUSY: usize = 256;

/// The budget for large replies that a worker builds itself in one turn.
#[derive(Default)]
pub(crate) struct LargeReplies {
    turn_bytes: usize,
}

impl LargeReplies {
    #[inline]
    pub fn add(&mut self, bytes: usize) {
        if bytes >= SHARED_BYTES_MIN {
            self.turn_bytes += bytes;
        }
    }

    #[inline]
    pub fn end_turn(&mut self) {
        self.turn_bytes = 0;
    }

    /// The most elements that the reply to `command` may have without being offloaded.
    #[inline]
    pub fn elements_max(&self, command: &Registered) -> usize {
        let is_simulated = crate::os::reply_size(usize::MAX) < usize::MAX;
        let is_limited = (self.turn_bytes > TURN_BYTES_MAX || is_simulated)
            && command.first_key.is_some()
            && matches!(command.command.run, Run::Read(_))
            && !command.command.flags.has(Flags::INTERNAL)
            && !command.may_wait;
        match is_limited {
            true if is_simulated => 0,
            true => ELEMENTS_WHEN_BUSY,
            false => ELEMENTS_AT_ONCE,
        }
    }
}

/// A read with a copy-on-write snapshot of its keys.
pub struct LargeRead {
    pub(crate) request: Forwarded,
    pub(crate) keyspace: Arc<Keyspace>,
    pub(crate) limits: ReplyLimits,
    pub(crate) now: Timestamp,
    pub(crate) seed: u64,
    pub(crate) semantics: u16,
}

/// A KEYS command in progress on one group.
pub struct KeyWalk {
    /// Identifies the walk in the group's keyspace.
    pub(crate) number: u64,
    pub(crate) request: Forwarded,
    /// It is a part of a read of several groups, so it cannot be repeated by itself.
    pub(crate) is_checked: bool,
    /// The matching names as bulk strings, and their count.
    pub(crate) found: Vec<u8>,
    pub(crate) keys: usize,
    pub(crate) took_ns: u64,
}

/// The walks of a worker, oldest first.
#[derive(Default)]
pub struct KeyWalks {
    pub(crate) open: VecDeque<KeyWalk>,
    pub(crate) last_number: u64,
}

impl KeyWalks {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}
