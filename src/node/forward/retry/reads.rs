//! Keeps a forwarded read from seeing a later write of its connection.
//!
//! If the replies to both are lost and the write was applied, it is too late to repeat the read. So
//! a write that follows an unanswered read is preceded by a copy of that read (RF.READ), which is
//! logged and has its reply recorded like a write.

use std::collections::BTreeSet;

use ringfort_cluster::NodeId;
use ringfort_commands::internal::sessions::{is_loggable_read, READ};
use ringfort_protocol::OwnedArgs;

use super::{ForwardAction, ForwardView, Forwarding, Held};
use crate::forward::wire::{is_command_too_large, Head};
use crate::request::target::{ConnKey, Waiter};

/// A connection and its worker.
pub(super) type Connection = (u16, ConnKey);

/// The in-flight reads that have no logged copy, each with its request.
pub(super) type UnloggedReads = BTreeSet<(Connection, u64)>;

impl Held {
    /// `None` for a step of a transaction or a part of a command. Their connection has nothing else in flight.
    pub(super) fn connection(&self) -> Option<Connection> {
        let target = self.command.target;
        target.waiter.client().map(|it| (target.worker, it.0))
    }

    /// Whether it stands for reads of any connection.
    pub(super) fn is_anchor(&self) -> bool {
        matches!(self.command.target.waiter, Waiter::Anchor(_))
    }

    /// The connection of a read that can be logged.
    fn reader(&self) -> Option<Connection> {
        let command = self.command.command;
        (self.connection()).filter(|_| is_loggable_read(command))
    }
}

impl Forwarding {
    #[inline]
    pub(super) fn add_read(&mut self, read: &Held, request: u64) {
        (self.unlogged_reads).extend(read.reader().map(|it| (it, request)));
    }

    #[inline]
    pub(super) fn remove_read(reads: &mut UnloggedReads, read: &Held, request: u64) {
        if let Some(connection) = read.reader() {
            reads.remove(&(connection, request));
        }
    }

    /// Sends copies of the reads that `write` must not overtake.
    pub(super) fn log_reads_before(&mut self, write: &Held, to: NodeId, view: &impl ForwardView) {
        let Some(connection) = write.connection() else {
            return;
        };
        let reads = (self.unlogged_reads).range((connection, 0)..=(connection, u64::MAX));
        for request in Vec::from_iter(reads.map(|it| it.1)) {
            let copy = self.next_request(write.group(), view);
            let head = self.own_head(copy, view);
            let read = self.sent.get_mut(&request).expect("it is in flight");
            Self::remove_read(&mut self.unlogged_reads, &read.held, request);
            let command = &read.held.command;
            let words = command.args.as_args().from(0);
            let args = OwnedArgs::new([READ.as_bytes()].into_iter().chain(words));
            if is_command_too_large(&args.as_args()) || planted!(ReadNotLogged) {
                continue;
            }
            read.record = Some(copy.id().sequence);
            let head = Head {
                database: command.database,
                proto: command.target.proto,
                ..head
            };
            let to = Some(to);
            self.actions
                .push_back(ForwardAction::Own { to, head, args });
        }
    }
}

/// Whether each of `lost`, which are in submission order, is a read whose retry could see a later
/// write of its connection. Each comes with whether it may have been applied.
pub(super) fn overtaken<'a>(lost: impl DoubleEndedIterator<Item = (&'a Held, bool)>) -> Vec<bool> {
    let (mut writers, mut overtaken) = (BTreeSet::new(), Vec::new());
    for (held, may_be_applied) in lost.rev() {
        let connection = held.connection();
        writers.extend(connection.filter(|_| held.is_write() && may_be_applied));
        overtaken.push(!held.is_write() && connection.is_some_and(|it| writers.contains(&it)));
    }
    overtaken.reverse();
    overtaken
}
