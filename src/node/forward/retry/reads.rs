//! Keeps a forwarded read from seeing a later write of its connection.
//!
//! If the replies to both are lost and the write was applied, it is too late to repeat the read. So
//! a write that follows an unanswered read of one of its keys is preceded by a copy of that read
//! (RF.READ), which is logged and has its reply recorded like a write.

use std::collections::BTreeSet;

use ringfort_cluster::NodeId;
use ringfort_commands::internal::sessions::{is_loggable_read, READ};
use ringfort_commands::internal::two_phase::for_each_changed_key;
use ringfort_commands::{for_each_key, Flags};
use ringfort_protocol::OwnedArgs;
use ringfort_store::hash_key;

use super::{ForwardAction, ForwardView, Forwarding, Held};
use crate::forward::wire::{is_command_too_large, Head};
use crate::request::target::Waiter;

/// Stands for a key that all commands of a connection share while one group has all keys.
const ALL_KEYS: u64 = 0;

/// The worker, place and generation of a connection.
pub(super) type Connection = (u16, u32, u32);

/// The in-flight reads that have no logged copy: the hash of a key, the connection, and the request.
pub(super) type UnloggedReads = BTreeSet<(u64, Connection, u64)>;

impl Held {
    /// `None` for a step of a transaction or a part of a command, which may be from any connection.
    pub(super) fn connection(&self) -> Option<Connection> {
        match self.command.target.waiter {
            Waiter::Client { conn, uses, .. } => Some((self.command.target.worker, conn, uses)),
            _ => None,
        }
    }

    /// The hashes of its keys, and [`ALL_KEYS`] if it keeps its order with commands on any key.
    pub(super) fn for_each_key(&self, mut visit: impl FnMut(u64)) {
        if self.command.target.waiter.is_one_group() && !planted!(OneGroupReadNotLogged) {
            visit(ALL_KEYS);
        }
        let (command, args) = (self.command.command.command, self.command.args.as_args());
        let mut visit = |key: &[u8]| visit(hash_key((0, 0), key));
        match self.is_write() && command.flags.has(Flags::PROTOCOL) {
            true => for_each_changed_key(&args, visit),
            false => _ = for_each_key(command, &args, |at, _| visit(args.at(at))),
        }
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
        if let Some(connection) = read.reader() {
            read.for_each_key(|key| _ = self.unlogged_reads.insert((key, connection, request)));
        }
    }

    #[inline]
    pub(super) fn remove_read(reads: &mut UnloggedReads, read: &Held, request: u64) {
        if let Some(connection) = read.reader() {
            read.for_each_key(|key| _ = reads.remove(&(key, connection, request)));
        }
    }

    /// Sends copies of the reads that `write` must not overtake.
    pub(super) fn log_reads_before(&mut self, write: &Held, to: NodeId, view: &impl ForwardView) {
        let all = ((0, 0, 0), (u16::MAX, u32::MAX, u32::MAX));
        let (first, last) = write.connection().map_or(all, |it| (it, it));
        let mut requests = BTreeSet::new();
        write.for_each_key(|key| {
            let reads = (self.unlogged_reads).range((key, first, 0)..=(key, last, u64::MAX));
            requests.extend(reads.map(|it| it.2));
        });
        for request in requests {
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
    let (mut written, mut overtaken) = (BTreeSet::new(), Vec::new());
    for (held, may_be_applied) in lost.rev() {
        let (connection, mut is_overtaken) = (held.connection(), false);
        held.for_each_key(|key| {
            if held.is_write() {
                written.extend(may_be_applied.then_some((connection, key)));
            } else if connection.is_some() {
                is_overtaken |= [connection, None]
                    .iter()
                    .any(|it| written.contains(&(*it, key)));
            }
        });
        overtaken.push(is_overtaken);
    }
    overtaken.reverse();
    overtaken
}
