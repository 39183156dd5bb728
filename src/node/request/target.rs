//! The return address of a command: which worker gets its reply, and who waits for it there.

use ringfort_cluster::{GroupId, MapVersion};
use ringfort_protocol::Proto;

use super::caller::Caller;
use super::identity::SessionRequest;
pub use crate::clients::ConnKey;
use crate::metrics::slowlog::ReportFrom;

/// The position of a reply in its connection's request order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seq(pub u64);

/// Who waits for the result of a command.
#[derive(Clone, Copy, Debug)]
pub enum Waiter {
    /// No one: the node proposed the command itself.
    Nobody,
    /// No one: the command evicts keys.
    Eviction,
    /// A connection: the fields of its [`ConnKey`], and the position of the reply.
    Client {
        conn: u32,
        uses: u32,
        seq: Seq,
        /// It was planned while one group had all keys.
        is_one_group: bool,
        /// Earlier commands of its connection are in flight, and it must not pass them.
        follows: bool,
    },
    /// The run of a connection (`txn/runs.rs`).
    Run(ConnKey),
    /// The collector of a command that was split across groups, by the map of this version.
    Part {
        collector: u32,
        part: u32,
        map_version: MapVersion,
    },
    /// A worker of another node, with the round and number of its forwarded request.
    Remote {
        caller: u16,
        round: u32,
        request: u64,
        /// 0 for a probe.
        session: u64,
        /// The duration from which that node wants the command reported as slow.
        report_from: ReportFrom,
        /// It was routed while one group had all keys.
        is_one_group: bool,
        /// It may belong to the same connection as an earlier command of that worker.
        follows: bool,
    },
    /// One part of a cross-group transaction.
    Transaction { number: u32, part: u16 },
    /// A command that blocks on keys of several nodes and waits for `group` to have data.
    Awaited { number: u64, group: GroupId },
    /// A blocked command that is being retried.
    Blocked(u64),
    /// This worker's own request about its session, at a group that it now leads.
    Settlement(u64),
    /// The reads that wait for the RF.ANCHOR with this token.
    Anchor(u64),
    /// A callback registered with `ReplyRouter::call_back`.
    Callback(u32),
}

impl Waiter {
    pub fn is_nobody(&self) -> bool {
        matches!(self, Waiter::Nobody | Waiter::Eviction)
    }

    /// The connection that waits, and the position of its reply.
    #[inline(always)]
    pub fn client(&self) -> Option<(ConnKey, Seq)> {
        match *self {
            Waiter::Client {
                conn, uses, seq, ..
            } => Some((ConnKey { place: conn, uses }, seq)),
            _ => None,
        }
    }

    /// The request of another node that has a session.
    #[inline]
    pub fn session_request(&self) -> Option<SessionRequest> {
        match *self {
            Waiter::Remote {
                session: session @ 1..,
                request,
                ..
            } => Some(SessionRequest { session, request }),
            _ => None,
        }
    }

    /// Whether the command must keep its order with the earlier ones of its sender.
    #[inline]
    pub fn follows(&self) -> bool {
        matches!(
            self,
            Waiter::Client { follows: true, .. } | Waiter::Remote { follows: true, .. }
        )
    }

    /// Whether it was routed while one group had all keys.
    #[inline]
    pub fn is_one_group(&self) -> bool {
        matches!(
            self,
            Waiter::Client {
                is_one_group: true,
                ..
            } | Waiter::Remote {
                is_one_group: true,
                ..
            }
        )
    }
}

/// A waiter, its worker, and the client options that travel with the command.
#[derive(Clone, Copy, Debug)]
pub struct ReplyTo {
    pub worker: u16,
    pub waiter: Waiter,
    pub proto: Proto,
    /// Lookups do not update LRU or LFU data (CLIENT NO-TOUCH).
    pub untouched: bool,
    /// The client's ID if it uses CLIENT TRACKING NOLOOP, otherwise 0.
    pub author: u32,
}

impl ReplyTo {
    /// For commands that the node proposes itself.
    pub const NOBODY: ReplyTo = ReplyTo {
        worker: 0,
        waiter: Waiter::Nobody,
        proto: Proto::Resp2,
        untouched: false,
        author: 0,
    };

    /// For commands that evict keys.
    pub const EVICTION: ReplyTo = ReplyTo {
        waiter: Waiter::Eviction,
        ..ReplyTo::NOBODY
    };

    #[inline(always)]
    pub fn new(worker: u16, waiter: Waiter, caller: Caller) -> Self {
        Self {
            worker,
            waiter,
            proto: caller.proto,
            untouched: caller.untouched,
            author: caller.author,
        }
    }

    /// The address of a deferred command, now that it is known whether earlier ones are in flight.
    pub fn following(mut self, are_in_flight: bool) -> Self {
        if let Waiter::Client { follows, .. } = &mut self.waiter {
            *follows = are_in_flight;
        }
        self
    }

    /// The caller's options, as far as they travel with the reply address.
    pub fn caller(&self) -> Caller {
        Caller {
            proto: self.proto,
            untouched: self.untouched,
            author: self.author,
            ..Caller::default()
        }
    }
}
