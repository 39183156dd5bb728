//! The destination of a group's replies and events.

use super::PendingCommand;
use crate::reply::deferred::{KeyWalk, LargeRead};
use crate::reply::io::{Forwarded, Gathered};
use crate::reply::limits::ReplyLimits;
use ringfort_commands::held_reads::HeldRead;
use ringfort_commands::tally::SlowCall;
use ringfort_protocol::Args;
use ringfort_store::KeyEvents;

/// The timing of a command that has run, and whose reply has to wait.
#[derive(Default)]
pub struct SuspendedCall {
    pub nanos: u64,
    /// The slow commands that it has called.
    pub slow: Vec<SlowCall>,
}

/// Takes the replies of commands as they are applied.
pub trait ReplySink {
    fn reply(&mut self, pending: &PendingCommand, args: &Args, reply: &[u8]);

    /// Takes the reply to a command that has not run, and does not count as a call.
    fn answer(&mut self, pending: &PendingCommand, reply: &[u8]) {
        self.reply(pending, &Args::new(&[], &[]), reply);
    }

    /// Like [`ReplySink::reply`], for an outline with its token and the reads that it refers to.
    fn reply_in_parts(
        &mut self,
        pending: &PendingCommand,
        args: &Args,
        outline: &[u8],
        _held: (u64, Vec<HeldRead>),
    ) {
        self.reply(pending, args, outline);
    }

    /// The next reply is that of a script or transaction that has published.
    fn note_published(&mut self) {}

    /// Where to put locked values for a coordinator in this process. Called before the reply.
    fn value_sink(&mut self, _pending: &PendingCommand) -> Option<&mut Vec<Gathered>> {
        None
    }

    /// Takes the events of a command, if there are listeners. Called before its reply.
    fn heard(&mut self, _pending: Option<&PendingCommand>, _events: KeyEvents) {}

    /// The command that has just run gets its reply only after [`ReplySink::resume_call`].
    fn suspend_call(&mut self) -> SuspendedCall {
        SuspendedCall::default()
    }

    fn resume_call(&mut self, _call: SuspendedCall) {}

    /// Whether any read waits for an RF.ANCHOR.
    fn awaits_anchors(&self) -> bool {
        false
    }

    /// Removes the reads that wait for the anchor with this token.
    fn take_anchored(&mut self, _token: u64) -> Vec<Forwarded> {
        Vec::new()
    }

    /// The size limit of an inline reply. Larger reads go to [`ReplySink::queue_large_read`].
    fn elements_max(&self, _pending: &PendingCommand) -> usize {
        usize::MAX
    }

    /// An inline read has produced a reply of this size.
    fn on_inline_read(&mut self, _bytes: usize) {}

    /// The size limit of an inline write. See [`GroupReplica::take_work`](super::GroupReplica::take_work).
    fn writes_elements_max(&self) -> usize {
        usize::MAX
    }

    fn reply_limits(&self) -> ReplyLimits {
        ReplyLimits::default()
    }

    /// Takes a read that has to run on another thread.
    fn queue_large_read(&mut self, _read: LargeRead) {}

    /// The number of the next [`KeyWalk`].
    fn next_walk(&mut self) -> u64 {
        0
    }

    /// Takes a KEYS command that continues in slices.
    fn walks(&mut self, _walk: KeyWalk) {}

    /// A turn of `writes` commands, which began at this tick of the worker's clock, is complete.
    fn answered(&mut self, _began_at: u64, _writes: usize) {}
}
