//! Messages between workers. All messages of a turn for one worker travel as one batch.

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;

use ringfort_cluster::replica::wire::Packet;
use ringfort_cluster::{GroupId, NodeId};
use ringfort_commands::Topic;
use ringfort_store::{AccessHistory, DetachedValue};

use crate::metrics::slowlog::TimedCommand;
use crate::peer::PeerWorker;
use crate::reply::pieces::WaitingReply;
use crate::request::invocation::Invocation;
use crate::request::line::{CommandLine, KeptArgs, Resolved};
use crate::request::target::{ReplyTo, Waiter};

pub enum Message {
    /// A command for one of the receiver's groups.
    Run(Forwarded),
    /// The reply to a command that the receiver has sent.
    Done(ForwardedReply),
    /// A Raft message for one of the receiver's groups.
    Raft(NodeId, Box<Packet>),
    /// A message for the receiver's subscribers.
    Published(Arc<Published>),
    /// Slow commands on their way to their client's worker.
    Slow(ReplyTo, Vec<TimedCommand>),
    /// Anything that is rare enough to afford an allocation.
    Task(Task),
}

/// A closure that runs on a worker. The worker's type is erased, because this layer is below it.
pub struct Task(Box<ErasedTask>);

type ErasedTask = dyn FnOnce(&mut dyn Any) + Send;

impl Task {
    pub fn new<W: 'static>(task: impl FnOnce(&mut W) + Send + 'static) -> Self {
        Self(Box::new(|worker| {
            task(worker.downcast_mut().expect("tasks run on workers"));
        }))
    }

    pub fn run<W: 'static>(self, worker: &mut W) {
        (self.0)(worker);
    }
}

/// A command that owns its arguments, so that it can wait or move to another thread.
pub struct Forwarded {
    pub group: GroupId,
    pub database: u16,
    pub target: ReplyTo,
    pub line: CommandLine<KeptArgs>,
}

impl Deref for Forwarded {
    type Target = Resolved<KeptArgs>;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        &self.line
    }
}

impl Forwarded {
    pub fn new(invocation: &Invocation, group: GroupId, target: ReplyTo) -> Self {
        Self {
            group,
            database: invocation.database,
            target,
            line: invocation.line.copied().into(),
        }
    }

    pub fn invocation(&self) -> Invocation<'_> {
        Invocation::for_reply(&self.target, self.line.borrowed(), self.database)
    }
}

pub struct ForwardedReply {
    pub(super) waiter: Waiter,
    pub(super) reply: WaitingReply,
    pub(super) values: Vec<Gathered>,
}

/// The reply to one part of a transaction step.
pub struct StepReply {
    pub number: u32,
    pub part: u16,
    pub reply: Vec<u8>,
    pub values: Vec<Gathered>,
}

/// A key and its value, in transit between a group and a scratch keyspace.
#[derive(Clone)]
pub struct Gathered {
    pub database: u16,
    pub key: Vec<u8>,
    pub held: DetachedValue,
    /// Its history by the wall clock, if the group has not counted this copy as a use. The reads of the copy are then reported.
    pub access: Option<AccessHistory>,
}

/// A published message.
pub struct Published {
    pub(crate) topic: Topic,
    /// The channel name followed by the payload.
    pub(crate) bytes: Vec<u8>,
    pub(crate) channel_bytes: usize,
    /// The other node that it comes from.
    pub(crate) publisher: Option<NodeId>,
    /// Set unless it is delivered when it arrives.
    pub(crate) batch: Option<BatchId>,
    /// The client of this node whose transaction has published it.
    pub(crate) speaker: Option<u64>,
}

/// Names the messages that a worker has published in one turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId {
    pub(crate) publisher: PeerWorker,
    pub(crate) id: u64,
}
