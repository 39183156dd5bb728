//! The reply of the command that a group is running: how large it may become, what a session records of it, and where it goes.

use ringfort_commands::held_reads::{is_outline, HeldRead};
use ringfort_commands::{Call, Registered, Run};
use ringfort_protocol::{Args, ReplyLimit};
use ringfort_store::{Databases, SESSION_REPLY_BYTES_MAX};

use super::pending::PendingCommand;
use super::replies::ReplySink;
use crate::capability::Capability;
use crate::reply::limits::ReplyLimits;

/// A session records the reply of a transaction or script up to this size, so all replicas have to build that much.
pub(super) const RECORDED_EXEC_BYTES_MAX: usize = 4 << 20;

/// The longest reply of a command that a session records. Others than these return no more than they remove or are given.
pub(super) fn recorded_bytes_max(command: &Registered, semantics: u16) -> usize {
    let may_repeat = command.may_log_scripts || command.repeats_values;
    match may_repeat && Capability::HELD_READS.is_in(semantics) {
        true => RECORDED_EXEC_BYTES_MAX,
        false => SESSION_REPLY_BYTES_MAX,
    }
}

/// Every group has a buffer, so only a small one is kept.
const KEPT_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
pub(super) struct Scratch {
    pub reply: Vec<u8>,
    /// It was too large, and errors stand for it or for parts of it.
    pub is_incomplete: bool,
    /// If it is an outline: its token, and the reads that it refers to.
    held: Option<Box<(u64, Vec<HeldRead>)>>,
    /// For the entry that is being applied. `None` if that was proposed elsewhere, so that no client reads its replies here.
    pub limits: Option<ReplyLimits>,
}

impl Scratch {
    /// Only the node that answers builds a reply, unless a session records it. All replicas must record the same, so none stops
    /// below the size that a session takes.
    #[inline(always)]
    pub fn limit_of_write(
        &self,
        data: &Databases,
        command: &Registered,
        call: &Call,
    ) -> ReplyLimit {
        let limit = self.limit_for_client(data, command, call);
        match data.sessions.run() {
            Some(_) => limit.at_least(recorded_bytes_max(command, call.semantics)),
            None => limit,
        }
    }

    #[inline(always)]
    pub fn limit_for_client(
        &self,
        data: &Databases,
        command: &Registered,
        call: &Call,
    ) -> ReplyLimit {
        match &self.limits {
            // It cannot repeat a value, and most writes are of this kind.
            Some(_) if call.len() <= 5 && matches!(command.command.run, Run::Write(_)) => {
                ReplyLimit::NONE
            }
            Some(limits) => limits.of_command(command, || data.keyspace(call.database).bytes()),
            None => ReplyLimit::Unread(0),
        }
    }

    /// The reply refers to these reads, if there are any.
    pub fn hold(&mut self, token: u64, reads: Vec<HeldRead>) {
        self.held = (!reads.is_empty()).then(|| Box::new((token, reads)));
    }

    /// A transaction has run. A session records its reply only if that is short and whole.
    pub fn end_transaction(&mut self) {
        self.is_incomplete |= self.held.is_some() || self.reply.len() > RECORDED_EXEC_BYTES_MAX;
    }

    /// The same for a command with scripts. The reply of a script is held if it is large.
    pub fn end_scripts(&mut self, data: &Databases, command: &Registered, call: &Call) {
        if !Capability::HELD_READS.is_in(call.semantics) {
            return;
        }
        self.end_transaction();
        let Some(limits) = self.limits else {
            return;
        };
        let mut reads = Vec::new();
        let is_recorded = data.sessions.run().is_some() && !self.is_incomplete;
        if command.is_writing_script && !is_recorded {
            reads = (limits.holding(call.seed, false, ReplyLimit::NONE)).keep(&mut self.reply);
        }
        self.held = is_outline(&self.reply).then(|| Box::new((call.seed, reads)));
    }

    /// What a session records: the reply, or nothing.
    #[inline(always)]
    pub fn recorded(&self) -> &[u8] {
        if self.is_incomplete {
            &[]
        } else {
            &self.reply
        }
    }

    #[inline(always)]
    pub fn send(&mut self, pending: &PendingCommand, args: &Args, replies: &mut impl ReplySink) {
        match self.held.take() {
            Some(held) => replies.reply_in_parts(pending, args, &self.reply, *held),
            None => replies.reply(pending, args, &self.reply),
        }
    }

    /// Frees the buffer of a large reply.
    #[inline]
    pub fn shrink(&mut self) {
        if self.reply.capacity() > KEPT_BYTES_MAX {
            self.reply = Vec::new();
        }
    }
}
