//! Identifies and ends a blocked command, whether it is held here, forwarded, or in a wait queue.

use ringfort_cluster::GroupId;
use ringfort_protocol::{Proto, Reply};

use super::handover::Handover;
use crate::context::Dispatcher;
use crate::reply::io::UNBLOCKED;
use crate::request::identity::IN_DOUBT;
use crate::request::target::{ConnKey, ReplyTo, Waiter};

/// Why a blocked command ends without data. The discriminants are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReason {
    /// CLIENT UNBLOCK.
    Timeout = 0,
    /// CLIENT UNBLOCK ... ERROR.
    Unblocked = 1,
    /// Its client has disconnected.
    Gone = 2,
    /// Its client's node is shutting down.
    Leaving = 3,
    /// The leader has lost contact with the client's node, which is to find out the outcome and send
    /// the command again. It is never sent.
    Returned = 4,
    /// Its timeout has expired. The command takes that with it wherever it goes, and ends when its keys are seen to be empty.
    TimeoutIfEmpty = 5,
    /// Like `Gone`, and the connection had no other command in flight.
    GoneAlone = 6,
}

const LEAVING: &[u8] = b"-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";

impl UnblockReason {
    /// The reason, if it ends a command whether or not its keys are empty.
    pub(crate) fn unconditional(self) -> Option<Self> {
        (self != Self::TimeoutIfEmpty).then_some(self)
    }

    pub(crate) fn is_gone(self) -> bool {
        matches!(self, Self::Gone | Self::GoneAlone)
    }

    /// The client's reply, which is empty if it has disconnected.
    pub(crate) fn reply(self, proto: Proto) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Timeout | Self::TimeoutIfEmpty => Reply::new(&mut out, proto).null_array(),
            Self::Unblocked => out.extend_from_slice(UNBLOCKED),
            Self::Leaving => out.extend_from_slice(LEAVING),
            Self::Returned => out.extend_from_slice(IN_DOUBT),
            Self::Gone | Self::GoneAlone => {}
        }
        out
    }
}

/// Identifies a blocked command within this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WaiterId {
    Client {
        worker: u16,
        conn: u32,
        uses: u32,
        seq: u64,
    },
    /// Another node's request. `worker` is the local worker that received it.
    Remote {
        worker: u16,
        origin: u16,
        request: u64,
    },
    /// One group's part of a multi-group command.
    Part {
        worker: u16,
        number: u64,
        group: GroupId,
    },
}

impl WaiterId {
    /// `None` for callers that cannot block.
    pub fn of(target: &ReplyTo) -> Option<Self> {
        let worker = target.worker;
        Some(match target.waiter {
            Waiter::Client {
                conn, uses, seq, ..
            } => Self::Client {
                worker,
                conn,
                uses,
                seq: seq.0,
            },
            Waiter::Remote {
                caller, request, ..
            } => Self::Remote {
                worker,
                origin: caller,
                request,
            },
            Waiter::Awaited { number, group } => Self::Part {
                worker,
                number,
                group,
            },
            _ => return None,
        })
    }
}

/// Answers a blocked command. An empty reply means that the client has disconnected or half-closed:
/// its connection is closed after the earlier replies. Any other may end with a [`Handover`].
pub fn answer_blocked(worker: &mut impl Dispatcher, target: ReplyTo, reply: &[u8]) {
    match target.waiter {
        Waiter::Client { conn, uses, .. } if reply.is_empty() => {
            worker.task(target.worker, move |there| {
                let cx = there.cx_mut();
                cx.io.set_closing(ConnKey { place: conn, uses });
                cx.io.complete(target, b"");
                cx.flush_wanted = true;
            });
        }
        // Only its own worker knows whether the client is gone.
        Waiter::Client { .. } if target.worker != worker.cx().number && !reply.ends_with(b"\n") => {
            let reply = reply.to_vec();
            worker.task(target.worker, move |there| deliver(there, target, &reply));
        }
        _ => deliver(worker, target, reply),
    }
    worker.cx_mut().flush_wanted = true;
}

fn deliver(worker: &mut impl Dispatcher, target: ReplyTo, reply: &[u8]) {
    let cx = worker.cx_mut();
    let keeps_handover = matches!(
        target.waiter,
        Waiter::Remote { .. } | Waiter::Awaited { .. }
    ) || cx.io.is_redirected(target.waiter);
    match keeps_handover {
        true => cx.io.complete(target, reply),
        false => cx.io.complete(target, Handover::split(reply).0),
    }
    cx.flush_wanted = true;
}
