//! Keeps long forwarded writes for the local replica, to which the leader sends their entries without them
//! (docs/design/values.md, "A value travels once per replica"). `group/omissions.rs` is the leader's side.

use std::collections::VecDeque;

use bytes::Bytes;
use ringfort_cluster::entry::{restore, LoggableArgs, Omission};
use ringfort_commands::internal::sessions::is_session_command;

use super::{ForwardView, Forwarding};
use crate::os::{large_size, reached};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::line::KeptArgs;

/// A shorter command costs less to send back than to keep track of.
const OMITTED_BYTES_MIN: usize = 4 << 10;
/// Limits on [`Answered`]. An entry that arrives later is sent again.
const ANSWERED_BYTES_MAX: usize = 4 << 20;
const ANSWERED_TICKS_MAX: u64 = 2;

/// Whether the sender of a forwarded command can restore it.
#[inline]
pub fn is_omitted(invocation: &Invocation) -> bool {
    invocation.command.is_write
        && invocation.args.payload_bytes() >= large_size(OMITTED_BYTES_MIN)
        && !is_session_command(invocation.command)
}

/// Writes whose reply has come before their entry. The two travel on different links, and the leader need not wait for this follower.
#[derive(Default)]
pub(super) struct Answered {
    /// Oldest first.
    writes: VecDeque<AnsweredWrite>,
    bytes: usize,
}

struct AnsweredWrite {
    request: u64,
    tick: u64,
    args: Box<LoggableArgs>,
}

impl Answered {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the oldest writes while they are no longer needed, or exceed a limit.
    pub fn trim(&mut self, tick: u64) {
        while let Some(first) = self.writes.front() {
            let is_awaited = !first.args.is_restored() && tick <= first.tick + ANSWERED_TICKS_MAX;
            if is_awaited && self.bytes <= ANSWERED_BYTES_MAX {
                break;
            }
            self.bytes -= first.args.parts().0.len();
            self.writes.pop_front();
        }
    }
}

impl Forwarding {
    /// Takes a command that has been answered.
    #[inline]
    pub(in crate::forward) fn keep_for_entry(
        &mut self,
        request: u64,
        command: Forwarded,
        view: &impl ForwardView,
    ) {
        let KeptArgs::Loggable(args) = command.line.into_args() else {
            return;
        };
        if !args.is_restored() && view.remote_replicas(command.group).is_none() {
            let (answered, tick) = (&mut self.answered, self.ticks);
            answered.bytes += args.parts().0.len();
            answered.writes.push_back(AnsweredWrite {
                request,
                tick,
                args,
            });
            answered.trim(tick);
        }
    }

    /// Completes an abridged entry. `None` if one of its commands is no longer here.
    pub(crate) fn restore_entry(&mut self, sent: &[u8], omissions: &[Omission]) -> Option<Bytes> {
        let entry = restore(sent, omissions, self, Self::loggable_args);
        self.answered.trim(self.ticks);
        reached("entries restored", usize::from(entry.is_some()));
        reached("entries not restored", usize::from(entry.is_none()));
        entry
    }

    fn loggable_args(&mut self, request: u64) -> Option<&mut LoggableArgs> {
        if let Some(sent) = self.sent.get_mut(&request) {
            return sent.held.command.line.loggable_args();
        }
        let mut answered = self.answered.writes.iter_mut();
        Some(&mut answered.find(|it| it.request == request)?.args)
    }
}
