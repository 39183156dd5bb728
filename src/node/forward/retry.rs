//! Decides whether a forwarded command is sent, held, retried or answered UNKNOWN. Does no I/O: it
//! reads a [`ForwardView`] and emits [`ForwardAction`]s.
//!
//! - [`Forwarding::send_or_hold`] sends a command to its leader, or holds it if none is reachable.
//! - [`Forwarding::on_not_leader`] holds a refused command again: it was certainly not applied.
//! - [`Forwarding::retry_first`] retries a held command, until `unavailable-wait-ms` (CLUSTERDOWN).
//! - `doubt` finds out what became of commands whose leader or link is lost, with the help of the
//!   worker's `session`. [`Forwarding::give_up`] then answers or retries each of them.
//!
//! The commands of a group keep their order. Nothing is sent to a new leader until the outcomes of
//! the earlier commands are known, and a refused command is retried before all later ones.

mod busy;
mod doubt;
mod held;
mod hints;
mod omissions;
mod outcomes;
mod queues;
mod reads;
mod refused;
mod session;
mod splits;
mod stall;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use ringfort_cluster::{ByGroup, Epoch, GroupId, Monotonic, NodeId};
use ringfort_commands::internal::sessions::is_recorded;
use ringfort_protocol::OwnedArgs;
use ringfort_store::{Rng, WriteOutcome};

use super::origins::Origins;
use super::unblock::{UnblockReason, WaiterId};
use super::wire::{is_command_too_large, Head, Unblock};
use crate::membership::shutdown::ShutdownHandshake;
use crate::membership::topology::REMOVED;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
pub use held::Held;
pub use omissions::is_omitted;
pub(super) use splits::Released;
pub use view::ForwardView;

/// Limit on one worker's held and in-flight commands. Further commands are rejected.
const HELD_BYTES_MAX: usize = 256 << 20;
/// What a command counts towards that limit in addition to its arguments.
const HELD_OVERHEAD_BYTES: usize = 256;
/// The moving average of reply sizes covers about this many replies.
const REPLIES_AVERAGED: usize = 32;
/// A stalled node had no chance to find a leader. So a held command times out only after one tick
/// for each `WAIT_US_PER_TICK` of its timeout, up to `WAIT_TICKS_MAX`.
const WAIT_TICKS_MAX: u64 = 10;
const WAIT_US_PER_TICK: u64 = 100_000;
/// The sequence numbers of requests whose replies are ignored, and of probes. No command has them.
const UNANSWERED: u64 = 0;
const PROBE: u64 = 1;
/// Commands are numbered from here on, and those that are put first backwards.
const FIRST_NUMBER: u64 = 1 << 62;

const UNKNOWN: &str =
    "UNKNOWN the group's leader became unreachable; the command may or may not have been applied";
const OVERTAKEN: &str =
    "TRYAGAIN the group's leader became unreachable, and a later write to the key may have been applied";
const REFUSAL_LOST: &str =
    "TRYAGAIN the group's leader became unreachable after a later write; the command was not applied";
pub(crate) const NO_LEADER: &str =
    "CLUSTERDOWN the group has no reachable leader; the command was not applied";
/// A group counts as unreachable for this long after that error. Reads may never show that it is back.
const LEADERLESS_TICKS: u64 = 20;
const TOO_MANY: &str =
    "BUSY too many commands are waiting for other nodes; the command was not applied";
const TOO_LARGE: &str = "ERR the command is too large to forward to the group's leader";

/// A command in flight to another node.
struct Sent {
    held: Held,
    to: NodeId,
    round: u32,
    /// The group's last restart when it was sent.
    restarted_at: Epoch,
    tick: u64,
    at: Monotonic,
    /// The sequence number under which the group records its reply: that of a write, or of the logged
    /// copy of a read.
    record: Option<u64>,
}

/// Request IDs are not chosen by clients, so one multiplication is hash enough.
#[derive(Default)]
struct RequestHasher(u64);

impl Hasher for RequestHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a request ID is a u64");
    }

    fn write_u64(&mut self, request: u64) {
        let product = u128::from(request) * 0x9E37_79B9_7F4A_7C15;
        self.0 = (product >> 64) as u64 ^ product as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// What the worker has to do.
pub enum ForwardAction {
    /// Send this request; see [`Forwarding::sent`].
    Send {
        to: NodeId,
        request: u64,
    },
    /// Send a command of the session itself, or run it if there is no node.
    Own {
        to: Option<NodeId>,
        head: Head,
        args: OwnedArgs,
    },
    /// Ask a node who leads the group of this request.
    Probe(NodeId, u64),
    /// The reply to a command was lost, and its group has recorded it.
    Answer(Forwarded, Vec<u8>),
    /// Run the command locally: this node now leads its group.
    Run(Forwarded),
    Fail(ReplyTo, &'static str),
    /// A blocking command ended and was certainly not applied.
    Unblocked(ReplyTo, UnblockReason),
    SendUnblock(NodeId, Unblock),
    /// The blocking command that has just been run locally has an expired timeout.
    TimedOut(GroupId, WaiterId),
    /// A command was held. This node may be the leader and only lack its lease.
    RenewLease(GroupId),
}

/// One worker's forwarding state.
#[derive(Default)]
pub struct Forwarding {
    session: u64,
    groups: ByGroup<session::GroupSession>,
    doubts: BTreeMap<GroupId, doubt::Doubt>,
    unlogged_reads: reads::UnloggedReads,
    families: splits::Families,
    /// The numbers that commands have been given.
    numbers: std::ops::Range<u64>,
    /// Those from before the last split was announced.
    before_split: std::ops::Range<u64>,
    /// By request ID.
    sent: HashMap<u64, Sent, BuildHasherDefault<RequestHasher>>,
    answered: omissions::Answered,
    /// The request IDs of the blocking commands in `sent`.
    blocked: HashMap<WaiterId, u64>,
    /// By group, in submission order. Even an empty queue makes new commands wait.
    held: BTreeMap<GroupId, VecDeque<Held>>,
    held_bytes: usize,
    reply_bytes_mean: usize,
    /// Raft ticks so far. Between two of them this node reads its input.
    ticks: u64,
    stall: stall::Stall,
    /// A leader or a reply has appeared, so the next turn should retry the held commands.
    pub(crate) needs_retry: bool,
    /// The number of refusals by group. A command's round is that number plus one; see `wire`.
    refusals: BTreeMap<GroupId, u32>,
    hints: BTreeMap<GroupId, hints::Hint>,
    /// The groups whose last command has found no leader, each with the tick until which that counts.
    leaderless: BTreeMap<GroupId, u64>,
    /// The leaders that have recently fallen silent, each with the tick until which that counts.
    avoided: BTreeMap<NodeId, u64>,
    /// Nodes whose worker that serves this one has a link to this process. Any other node cannot
    /// reply, or would reply into a link that is closed at this end, and nobody would notice.
    can_reply: BTreeSet<NodeId>,
    /// This node was removed from the cluster.
    is_removed: bool,
    pub handshake: ShutdownHandshake,
    pub(crate) origins: Origins,
    actions: VecDeque<ForwardAction>,
}

impl Forwarding {
    /// `seed` must be random, and differ between workers.
    pub fn new(seed: u64) -> Self {
        Self {
            session: Rng::new(!seed).next_u64().max(1),
            numbers: FIRST_NUMBER..FIRST_NUMBER,
            ..Self::default()
        }
    }

    /// The actions must be drained after every call that can add one.
    pub(super) fn take_action(&mut self) -> Option<ForwardAction> {
        self.actions.pop_front()
    }

    /// To be called on every Raft tick.
    pub(super) fn tick(&mut self, view: &impl ForwardView) {
        self.ticks += 1;
        self.answered.trim(self.ticks);
        self.stall.tick(view.now(), self.ticks);
        self.acknowledge(None, view);
        self.probe_silent_leaders(view);
    }

    /// The size of all held and in-flight commands.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// The size of the answered writes that are kept for their entries. They hold up no client.
    #[inline]
    pub fn answered_bytes(&self) -> usize {
        self.answered.bytes()
    }

    /// Estimates the size of the replies to the in-flight commands, except blocking ones.
    pub fn expected_reply_bytes(&self) -> usize {
        let commands = self.sent.len().saturating_sub(self.blocked.len());
        commands.saturating_mul(self.reply_bytes_mean)
    }

    /// Frees the memory left over from a burst of commands.
    pub fn release_buffers(&mut self) {
        self.sent.shrink_to(2 * self.sent.len());
    }

    /// Whether commands of the group are held. New commands must not overtake them.
    #[inline]
    pub fn has_waiting(&self, group: GroupId) -> bool {
        !self.held.is_empty() && self.held.contains_key(&group)
    }

    /// The groups at which a command would probably have to wait for a leader.
    pub(crate) fn unreachable_groups(&mut self, view: &impl ForwardView) -> Vec<GroupId> {
        (self.leaderless).retain(|it, until| self.ticks < *until && !view.leads(*it));
        Vec::from_iter(self.held.keys().chain(self.leaderless.keys()).copied())
    }

    /// Whether a node still owes this worker a reply.
    pub(super) fn has_sent_to(&self, node: NodeId) -> bool {
        self.sent.values().any(|sent| sent.to == node)
    }

    /// Holds new commands for every group that has commands in flight to `node`.
    pub(super) fn hold_groups_sent_to(&mut self, node: NodeId) {
        for sent in self.sent.values().filter(|sent| sent.to == node) {
            self.held.entry(sent.held.group()).or_default();
        }
    }

    /// Accepts a command that cannot run locally.
    pub(super) fn send_or_hold(
        &mut self,
        invocation: &Invocation,
        group: GroupId,
        target: ReplyTo,
        view: &impl ForwardView,
    ) {
        let error = if self.held_bytes > HELD_BYTES_MAX {
            Some(TOO_MANY)
        } else if is_command_too_large(&invocation.args) {
            Some(TOO_LARGE)
        } else {
            self.is_removed.then_some(REMOVED)
        };
        if let Some(text) = error {
            return self.actions.push_back(ForwardAction::Fail(target, text));
        }
        let line = match is_omitted(invocation) {
            true => invocation.line.loggable(),
            false => invocation.line.copied().into(),
        };
        let mut held = Held {
            command: Forwarded {
                group,
                database: invocation.database,
                target,
                line,
            },
            until: Some(self.deadline(view.wait_us(), view)),
            number: self.numbers.end,
            unblocked: None,
            has_timed_out: false,
            not_before: None,
            is_renewed: false,
        };
        self.numbers.end += 1;
        self.held_bytes += held.cost();
        let must_wait =
            self.has_waiting(group) || view.is_deposed(group) || !self.may_send(&mut held, view);
        match self.next_free_node(group, view) {
            _ if view.is_dead(group) => self.fail(&held, NO_LEADER),
            Some(to) if !must_wait || planted!(ForwardOvertakes) => self.send(held, to, view),
            _ => {
                self.held.entry(group).or_default().push_back(held);
                self.actions.push_back(ForwardAction::RenewLease(group));
            }
        }
    }

    fn is_past(&self, (time, tick): (Monotonic, u64), view: &impl ForwardView) -> bool {
        view.wait_clock() >= time && self.ticks >= tick
    }

    /// The round of the group's next command; see `wire`.
    fn round(&self, group: GroupId) -> u32 {
        1 + self.refusals.get(&group).copied().unwrap_or(0)
    }

    fn deadline(&self, wait_us: u64, view: &impl ForwardView) -> (Monotonic, u64) {
        let ticks = WAIT_TICKS_MAX.min(wait_us / WAIT_US_PER_TICK);
        (view.wait_start().plus_us(wait_us), self.ticks + ticks)
    }

    fn send(&mut self, held: Held, to: NodeId, view: &impl ForwardView) {
        if view.remote_replicas(held.group()).is_some() {
            self.hints.entry(held.group()).or_default().leader = Some(to);
        }
        if held.is_write() && !self.unlogged_reads.is_empty() {
            self.log_reads_before(&held, to, view);
        }
        let identity = self.next_request(held.group(), view);
        let request = identity.request;
        if let Some(id) = held.waiter_id() {
            self.blocked.insert(id, request);
        }
        self.add_read(&held, request);
        let is_recorded = is_recorded(held.command.command);
        let sent = Sent {
            at: view.now(),
            to,
            round: self.round(held.group()),
            restarted_at: view.restarted_at(held.group()),
            tick: self.ticks,
            record: is_recorded.then(|| identity.id().sequence),
            held,
        };
        let (group, has_timed_out) = (sent.held.group(), sent.held.has_timed_out);
        self.sent.insert(request, sent);
        self.actions.push_back(ForwardAction::Send { to, request });
        if has_timed_out {
            let unblock = Unblock::new(request, group, UnblockReason::TimeoutIfEmpty);
            self.actions
                .push_back(ForwardAction::SendUnblock(to, unblock));
        }
    }

    /// An in-flight command and its wire header.
    pub(super) fn sent(&self, request: u64) -> Option<(Head, &Forwarded)> {
        let sent = self.sent.get(&request)?;
        let held = &sent.held;
        let head = Head {
            request,
            session: self.session,
            round: sent.round,
            restarted_at: sent.restarted_at,
            group: held.group(),
            database: held.command.database,
            proto: held.command.target.proto,
            untouched: held.command.target.untouched,
            report_from: Default::default(),
            is_first: !held.command.target.waiter.follows(),
        };
        Some((head, &held.command))
    }

    fn fail(&mut self, held: &Held, text: &'static str) {
        self.held_bytes -= held.cost();
        self.leaderless
            .extend((text == NO_LEADER).then(|| (held.group(), self.ticks + LEADERLESS_TICKS)));
        let action = ForwardAction::Fail(held.command.target, text);
        self.actions.push_back(action);
    }

    /// The group has a new leader, or none. The previous leader may never reply, but if it does,
    /// its replies are valid. The caller must schedule a turn.
    pub fn on_leader_change(
        &mut self,
        group: GroupId,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        self.needs_retry |= leader.is_some();
        self.doubt_previous_leader(group, leader, view);
    }

    /// Records whether a node has a link on which it can reply.
    pub(crate) fn set_can_reply(&mut self, node: NodeId, can_reply: bool) {
        match can_reply {
            true => self.needs_retry |= self.can_reply.insert(node),
            false => drop(self.can_reply.remove(&node)),
        }
    }

    pub(super) fn on_node_lost(&mut self, node: NodeId, view: &impl ForwardView) {
        self.doubt_node(node, view);
    }

    pub(super) fn on_removed(&mut self, view: &impl ForwardView) {
        self.is_removed = true;
        self.doubts.clear();
        self.give_up(|_, _| true, |_| WriteOutcome::Unknown, None, view);
    }
}
