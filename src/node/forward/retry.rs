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
//!
//! Before semantics version 8 there are no sessions. The previous leader then gets some time to
//! reply, and a write whose reply is lost is answered UNKNOWN.

mod busy;
mod doubt;
mod hints;
mod reads;
mod refused;
mod session;
mod splits;
mod stall;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use ringfort_cluster::{ByGroup, Epoch, GroupId, Monotonic, NodeId, ReplicaId};
use ringfort_commands::internal::sessions::is_recorded;
use ringfort_protocol::OwnedArgs;
use ringfort_store::{Rng, WriteOutcome};

use super::origins::Origins;
use super::previous_leader::PreviousLeaders;
use super::unblock::{UnblockReason, WaiterId};
use super::wire::{is_command_too_large, Head, Unblock};
use crate::membership::shutdown::ShutdownHandshake;
use crate::membership::topology::REMOVED;
use crate::reply::io::Forwarded;
use crate::request::identity::{IN_DOUBT, SKIPPED};
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;
use crate::state::execution::Occupancy;
pub(super) use splits::Released;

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
const NO_LEADER: &str =
    "CLUSTERDOWN the group has no reachable leader; the command was not applied";
const TOO_MANY: &str =
    "BUSY too many commands are waiting for other nodes; the command was not applied";
const TOO_LARGE: &str = "ERR the command is too large to forward to the group's leader";

/// What the worker knows about leaders and links.
pub trait ForwardView {
    fn now(&self) -> Monotonic;
    fn wall_ms(&self) -> u64;
    /// How long a command may wait for a leader.
    fn wait_us(&self) -> u64;
    /// The clock of that wait, for its start and for its end. It stands still while a node executes a long command.
    fn wait_start(&self) -> Monotonic {
        self.now()
    }
    fn wait_clock(&self) -> Monotonic {
        self.now()
    }
    /// Whether all nodes know sessions.
    fn has_sessions(&self) -> bool;
    /// Whether all nodes accept commands with millions of arguments.
    fn has_long_commands(&self) -> bool {
        false
    }
    /// Whether the local replica accepts writes.
    fn leads(&self, group: GroupId) -> bool;
    /// Whether the local replica has lost its leadership, and may yet return earlier commands.
    fn is_deposed(&self, group: GroupId) -> bool;
    /// Whether the local replica has no command that it has proposed and not applied.
    fn is_drained(&self, group: GroupId) -> bool;
    /// The group's leader according to the local replica.
    fn leader(&self, group: GroupId) -> Option<NodeId>;
    /// The group's replicas, or `None` if one of them is on this node.
    fn remote_replicas(&self, group: GroupId) -> Option<&[(ReplicaId, NodeId)]>;
    /// The epoch in which the group last restarted empty; zero if it never has.
    fn restarted_at(&self, group: GroupId) -> Epoch;
    /// Whether the group has been dissolved, so that no node will ever answer for it.
    fn is_retired(&self, _group: GroupId) -> bool {
        false
    }
    /// Whether the group's only replica is on a dead node, so that no election is worth waiting for.
    fn is_dead(&self, _group: GroupId) -> bool {
        false
    }
    fn occupancy(&self, _node: NodeId) -> Occupancy {
        Occupancy::Free
    }
    /// The group to which this node has sent a request.
    fn group_of_request(&self, request: u64) -> GroupId;
    /// Records the latency of a write that a leader has answered.
    fn count_write(&self, _took_us: u64) {}
    /// Whether this is another node and the link to it is up.
    fn has_link(&self, node: NodeId) -> bool;
}

/// A command that cannot run on this node.
pub struct Held {
    command: Forwarded,
    /// The time and the tick at which its wait for a leader ends, once it has begun.
    until: Option<(Monotonic, u64)>,
    /// That wait has begun again although no leader was known.
    is_renewed: bool,
    /// Its position in submission order.
    number: u64,
    /// A blocking command that was unblocked while it was at another node.
    unblocked: Option<UnblockReason>,
    /// A blocking command whose timeout has expired.
    has_timed_out: bool,
    /// The tick before which it is not sent; see `stall`.
    not_before: Option<u64>,
}

impl Held {
    pub fn is_write(&self) -> bool {
        self.command.command.is_write
    }

    pub fn command(&self) -> &Forwarded {
        &self.command
    }

    fn group(&self) -> GroupId {
        self.command.group
    }

    fn timed_out(&self) -> Option<WaiterId> {
        self.waiter_id().filter(|_| self.has_timed_out)
    }

    fn may_block(&self) -> bool {
        self.command.command.may_wait
    }

    /// Whether it may be sent again although it may have been applied.
    fn is_repeatable(&self) -> bool {
        match self.command.command.command.name {
            "RF.FINISH" | "RF.RESOLVE" | "RF.FORGET" => true,
            // The first copy could arrive late at a re-elected leader, and lock keys that have changed
            // since the second. Its transaction restarts.
            "RF.LOCK" | "RF.LOCKALL" => false,
            _ => !self.is_write(),
        }
    }

    fn cost(&self) -> usize {
        self.command.args.as_args().payload_bytes() + HELD_OVERHEAD_BYTES
    }

    /// It comes back from the node to which it was sent at `sent_at`. A long time there was spent at a leader, probably
    /// behind a lock, and is no part of its wait for one. While there is no `leader`, that is assumed only once.
    fn renew_wait(&mut self, sent_at: Monotonic, leader: Option<NodeId>, view: &impl ForwardView) {
        if view.now().since_us(sent_at) > view.wait_us() / 2
            && (leader.is_some() || !std::mem::replace(&mut self.is_renewed, true))
        {
            self.until = None;
        }
    }

    /// `None` unless it is a blocking command.
    fn waiter_id(&self) -> Option<WaiterId> {
        WaiterId::of(&self.command.target).filter(|_| self.command.command.may_wait)
    }
}

/// A command in flight to another node.
struct Sent {
    held: Held,
    to: NodeId,
    round: u32,
    /// The group's last restart when it was sent.
    restarted_at: Epoch,
    tick: u64,
    at: Monotonic,
    has_session: bool,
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
    /// The request IDs of the blocking commands in `sent`.
    blocked: HashMap<WaiterId, u64>,
    /// By group, in submission order. Even an empty queue makes new commands wait.
    held: BTreeMap<GroupId, VecDeque<Held>>,
    held_bytes: usize,
    reply_bytes_mean: usize,
    previous_leaders: PreviousLeaders,
    stall: stall::Stall,
    /// A leader or a reply has appeared, so the next turn should retry the held commands.
    pub(crate) needs_retry: bool,
    /// The number of refusals by group. A command's round is that number plus one; see `wire`.
    refusals: BTreeMap<GroupId, u32>,
    hints: BTreeMap<GroupId, hints::Hint>,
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
        self.previous_leaders.ticks += 1;
        self.stall.tick(view.now(), self.previous_leaders.ticks);
        if view.has_sessions() {
            self.acknowledge(None, view);
            self.probe_silent_leaders(view);
        }
    }

    /// The size of all held and in-flight commands.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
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
        } else if is_command_too_large(&invocation.args, view.has_long_commands()) {
            Some(TOO_LARGE)
        } else {
            self.is_removed.then_some(REMOVED)
        };
        if let Some(text) = error {
            return self.actions.push_back(ForwardAction::Fail(target, text));
        }
        let mut held = Held {
            command: Forwarded::new(invocation, group, target),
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

    /// Holds commands of one group that come before all that are held. Their memory was bounded
    /// where they waited.
    pub(super) fn hold_first(&mut self, commands: Vec<Forwarded>, view: &impl ForwardView) {
        self.needs_retry = true;
        for command in commands.into_iter().rev() {
            self.numbers.start -= 1;
            let held = Held {
                command,
                until: Some(self.deadline(view.wait_us(), view)),
                number: self.numbers.start,
                unblocked: None,
                has_timed_out: false,
                not_before: None,
                is_renewed: false,
            };
            self.held_bytes += held.cost();
            self.held.entry(held.group()).or_default().push_front(held);
        }
    }

    fn is_past(&self, (time, tick): (Monotonic, u64), view: &impl ForwardView) -> bool {
        view.wait_clock() >= time && self.previous_leaders.ticks >= tick
    }

    /// The round of the group's next command; see `wire`.
    fn round(&self, group: GroupId) -> u32 {
        1 + self.refusals.get(&group).copied().unwrap_or(0)
    }

    fn deadline(&self, wait_us: u64, view: &impl ForwardView) -> (Monotonic, u64) {
        let ticks = WAIT_TICKS_MAX.min(wait_us / WAIT_US_PER_TICK);
        (
            view.wait_start().plus_us(wait_us),
            self.previous_leaders.ticks + ticks,
        )
    }

    fn send(&mut self, held: Held, to: NodeId, view: &impl ForwardView) {
        if view.remote_replicas(held.group()).is_some() {
            self.hints.entry(held.group()).or_default().leader = Some(to);
        }
        if held.is_write() && !self.unlogged_reads.is_empty() {
            self.log_reads_before(&held, to, view);
        }
        let (identity, has_session) = (self.next_request(held.group(), view), view.has_sessions());
        let request = identity.request;
        if let Some(id) = held.waiter_id() {
            self.blocked.insert(id, request);
        }
        if has_session {
            self.add_read(&held, request);
        }
        let is_recorded = has_session && is_recorded(held.command.command);
        let sent = Sent {
            at: view.now(),
            to,
            round: self.round(held.group()),
            restarted_at: view.restarted_at(held.group()),
            tick: self.previous_leaders.ticks,
            has_session,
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
            session: if sent.has_session { self.session } else { 0 },
            round: sent.round,
            restarted_at: sent.restarted_at,
            group: held.group(),
            database: held.command.database,
            proto: held.command.target.proto,
            untouched: held.command.target.untouched,
            report_from: Default::default(),
        };
        Some((head, &held.command))
    }

    /// Starts a retry pass and returns the groups that have held commands.
    pub(super) fn begin_retry(&mut self) -> Vec<GroupId> {
        self.needs_retry = false;
        self.held.keys().copied().collect()
    }

    /// Takes a group's held commands if they may be retried now. The caller must then call
    /// [`Forwarding::retry_first`] until the queue is empty.
    pub(super) fn take_queue(
        &mut self,
        group: GroupId,
        view: &impl ForwardView,
    ) -> Option<VecDeque<Held>> {
        if self.resolve_doubt(group, view)
            || view.is_deposed(group)
            || self.families.contains_key(&group)
        {
            self.fail_overdue(group, view);
            return None;
        }
        // A node that keeps earlier commands waiting still takes itself for the leader.
        let is_waiting = |sent: &&Sent| sent.held.group() == group && self.is_accepted(sent);
        if let Some(node) = self.sent.values().find(is_waiting).map(|sent| sent.to) {
            self.hints.entry(group).or_default().leader = Some(node);
        }
        let must_wait = self.awaits_previous_leader(group, view)
            || self.awaits_refusals(group, view)
            || !self.count_redirect(group, view);
        (!must_wait).then(|| self.held.remove(&group)).flatten()
    }

    /// Fails the commands that have waited too long while their queue cannot be retried.
    fn fail_overdue(&mut self, group: GroupId, view: &impl ForwardView) {
        let (mut queue, deadline) = (VecDeque::new(), self.deadline(view.wait_us(), view));
        for mut held in self.held.remove(&group).unwrap_or_default() {
            match self.is_past(*held.until.get_or_insert(deadline), view) || view.is_dead(group) {
                true => self.fail(&held, NO_LEADER),
                false => queue.push_back(held),
            }
        }
        self.held.insert(group, queue);
    }

    /// Runs, sends or fails the first command of `queue`. If it has to keep waiting, holds the
    /// whole queue again.
    pub(super) fn retry_first(
        &mut self,
        queue: &mut VecDeque<Held>,
        runs_here: bool,
        view: &impl ForwardView,
    ) {
        let Some(mut held) = queue.pop_front() else {
            return;
        };
        let (is_new, deadline) = (held.until.is_none(), self.deadline(view.wait_us(), view));
        if is_new {
            // These waits begin together, so that they do not add up for the commands after them.
            for later in queue.iter_mut() {
                later.until.get_or_insert(deadline);
            }
        }
        let until = *held.until.get_or_insert(deadline);
        let group = held.group();
        if self.is_removed {
            self.fail(&held, REMOVED);
        } else if runs_here {
            self.held_bytes -= held.cost();
            let timed_out = held
                .timed_out()
                .map(|id| ForwardAction::TimedOut(group, id));
            self.actions.push_back(ForwardAction::Run(held.command));
            self.actions.extend(timed_out);
        } else if self.is_past(until, view) || view.is_dead(group) {
            self.fail(&held, NO_LEADER);
        } else if let Some(to) =
            (self.next_free_node(group, view)).filter(|_| self.may_send(&mut held, view))
        {
            self.send(held, to, view);
        } else {
            queue.push_front(held);
            self.put_back(group, std::mem::take(queue));
        }
    }

    /// Holds the rest of a queue again. Commands that were held in the meantime come after it.
    pub(super) fn put_back(&mut self, group: GroupId, mut queue: VecDeque<Held>) {
        queue.extend(self.held.remove(&group).into_iter().flatten());
        self.held.insert(group, queue);
    }

    fn fail(&mut self, held: &Held, text: &'static str) {
        self.held_bytes -= held.cost();
        let action = ForwardAction::Fail(held.command.target, text);
        self.actions.push_back(action);
    }

    /// Whether commands of the group are in flight to a node other than `leader`.
    fn has_sent_elsewhere(&self, group: GroupId, leader: Option<NodeId>) -> bool {
        let mut sent = self.sent.values();
        sent.any(|sent| sent.held.group() == group && Some(sent.to) != leader)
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
        if view.has_sessions() {
            self.doubt_previous_leader(group, leader, view);
        } else if self.has_sent_elsewhere(group, leader) {
            self.previous_leaders.wait_for(group, view.now());
            self.held.entry(group).or_default();
        }
    }

    /// Whether the group's previous leader still owes replies. Gives up on it after a timeout.
    fn awaits_previous_leader(&mut self, group: GroupId, view: &impl ForwardView) -> bool {
        if !self.previous_leaders.is_awaited(group) {
            return false;
        }
        let leader = view.leader(group);
        if view.has_sessions() {
            // The cluster was upgraded during the wait.
            self.previous_leaders.forget(group);
            self.doubt_previous_leader(group, leader, view);
            return self.doubts.contains_key(&group);
        }
        if self.previous_leaders.is_late(group, view.now()) {
            // A node that is shutting down gracefully answers everything before it exits.
            let is_lost = |sent: &Sent, shutdown: &ShutdownHandshake| {
                sent.held.group() == group && Some(sent.to) != leader && !shutdown.has_left(sent.to)
            };
            self.give_up(is_lost, |_| WriteOutcome::Unknown, None, view);
        }
        let is_awaited = self.has_sent_elsewhere(group, leader);
        if !is_awaited {
            self.previous_leaders.forget(group);
        }
        is_awaited
    }

    fn take_sent(&mut self, request: u64) -> Option<Sent> {
        let sent = self.sent.remove(&request)?;
        self.needs_retry |= !self.families.is_empty();
        if let Some(id) = sent.held.waiter_id() {
            self.blocked.remove(&id);
        }
        if sent.has_session && sent.record.is_none() {
            Self::remove_read(&mut self.unlogged_reads, &sent.held, request);
        }
        Some(sent)
    }

    /// Returns the command that a reply belongs to, unless it was given up or is not answered yet.
    pub(super) fn on_reply(
        &mut self,
        request: u64,
        reply: &[u8],
        view: &impl ForwardView,
    ) -> Option<Forwarded> {
        let group = view.group_of_request(request);
        if let Some(leader) = self.take_settling(group, request) {
            self.on_settled(group, leader, reply, view);
            return None;
        }
        if reply == IN_DOUBT {
            if self.sent.contains_key(&request) {
                self.doubt(group, view);
            }
            return None;
        }
        if self.has_missed_a_write(group, request) {
            return None;
        }
        let mut sent = self.take_sent(request)?;
        if reply == SKIPPED {
            sent.held.renew_wait(sent.at, Some(sent.to), view);
            // The next sequence number may be behind the fence too.
            let doubt = self.doubt(group, view);
            doubt.needs_fence = true;
            doubt.first_skipped.get_or_insert(sent.held.number);
            self.hold_again(sent.held);
            return None;
        }
        if reply.is_empty() && sent.held.may_block() && !planted!(WaiterLostWithLink) {
            // It was cancelled and has taken nothing. If this node did not ask for that, a leader
            // before semantics version 9 has lost its link.
            self.needs_retry = true;
            self.hold_again(sent.held);
            return None;
        }
        self.reply_bytes_mean -= self.reply_bytes_mean.div_ceil(REPLIES_AVERAGED);
        self.reply_bytes_mean += reply.len() / REPLIES_AVERAGED;
        self.needs_retry |= self.previous_leaders.is_awaited(group);
        self.held_bytes -= sent.held.cost();
        if sent.held.is_write() && !sent.held.may_block() {
            view.count_write(view.now().since_us(sent.at));
        }
        self.note_answered(&sent, reply);
        self.acknowledge_if_large(group, view);
        Some(sent.held.command)
    }

    /// Puts a command back into its queue, at its position in submission order.
    fn hold_again(&mut self, mut held: Held) {
        if let Some(reason) = held.unblocked {
            return self.answer_unblocked(&held, reason);
        }
        if held.command.command.may_wait {
            // The time for which it was blocked at a leader was no wait for one.
            (held.until, held.not_before) = (None, None);
        }
        let queue = self.held.entry(held.group()).or_default();
        let at = queue.partition_point(|other| other.number < held.number);
        queue.insert(at, held);
    }

    fn answer_unblocked(&mut self, held: &Held, reason: UnblockReason) {
        self.held_bytes -= held.cost();
        let action = ForwardAction::Unblocked(held.command.target, reason);
        self.actions.push_back(action);
    }

    /// Unblocks a blocking command that is held or in flight.
    pub(super) fn unblock(&mut self, group: GroupId, id: WaiterId, reason: UnblockReason) {
        let unconditional = reason.unconditional();
        if let Some(&request) = self.blocked.get(&id) {
            if let Some(sent) = self.sent.get_mut(&request) {
                // For the case that the node refuses the command.
                sent.held.unblocked = sent.held.unblocked.or(unconditional);
                sent.held.has_timed_out |= unconditional.is_none();
                let action =
                    ForwardAction::SendUnblock(sent.to, Unblock::new(request, group, reason));
                self.actions.push_back(action);
            }
        } else if let Some(queue) = self.held.get_mut(&group) {
            let is_match = |held: &Held| WaiterId::of(&held.command.target) == Some(id);
            match (queue.iter().position(is_match), unconditional) {
                (Some(at), None) => queue[at].has_timed_out = true,
                (Some(at), Some(reason)) => {
                    let held = queue.remove(at).expect("it was just found");
                    self.answer_unblocked(&held, reason);
                }
                (None, _) => {}
            }
        }
    }

    /// Records whether a node has a link on which it can reply.
    pub(crate) fn set_can_reply(&mut self, node: NodeId, can_reply: bool) {
        match can_reply {
            true => self.needs_retry |= self.can_reply.insert(node),
            false => drop(self.can_reply.remove(&node)),
        }
    }

    pub(super) fn on_node_lost(&mut self, node: NodeId, view: &impl ForwardView) {
        match view.has_sessions() {
            true => self.doubt_node(node, view),
            false => self.give_up(
                |sent, _| sent.to == node,
                |_| WriteOutcome::Unknown,
                None,
                view,
            ),
        }
    }

    pub(super) fn on_removed(&mut self, view: &impl ForwardView) {
        self.is_removed = true;
        self.doubts.clear();
        self.give_up(|_, _| true, |_| WriteOutcome::Unknown, None, view);
    }

    /// Stops waiting for the replies to the selected in-flight commands. `outcome_of` tells what the
    /// group has recorded under a sequence number. A command is answered from its record, or held for
    /// a retry if that is safe and keeps its order. Otherwise it fails. `leader` is the other node
    /// that has reported the outcomes, if one has.
    fn give_up<'a>(
        &mut self,
        select: impl Fn(&Sent, &ShutdownHandshake) -> bool,
        outcome_of: impl Fn(u64) -> WriteOutcome<'a>,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        let selected = self.sent.iter().filter(|it| select(it.1, &self.handshake));
        let mut requests: Vec<_> = selected.map(|(id, it)| (it.held.number, *id)).collect();
        requests.sort_unstable();
        let take = |(_, request)| {
            let sent = self.take_sent(request)?;
            // A group that has restarted empty has no record even of a write that was applied.
            let has_restarted = view.restarted_at(sent.held.group()) != sent.restarted_at;
            let record = sent.record.filter(|_| !has_restarted);
            let outcome = record.map_or(WriteOutcome::Unknown, &outcome_of);
            Some((request, sent, outcome))
        };
        let lost: Vec<_> = requests.into_iter().filter_map(take).collect();
        let applied = lost
            .iter()
            .map(|it| (&it.1, it.2 != WriteOutcome::NotApplied));
        let reads = reads::overtaken(applied.clone().map(|it| (&it.0.held, it.1)));
        let overtaken = reads.into_iter().zip(refused::overtaken(applied));
        for ((request, sent, outcome), (is_overtaken, was_refused)) in
            lost.into_iter().zip(overtaken)
        {
            if let WriteOutcome::Applied(reply) = outcome {
                self.held_bytes -= sent.held.cost();
                self.note_answered(&sent, reply);
                // The leader may have put back what it took for a client that is gone.
                let is_gone = sent.held.unblocked.is_some_and(UnblockReason::is_gone);
                let reply = if is_gone { &[] } else { reply };
                (self.actions).push_back(ForwardAction::Answer(sent.held.command, reply.to_vec()));
                continue;
            }
            // The write after a logged read may have been answered already.
            let is_logged = sent.record.is_some() && outcome == WriteOutcome::Unknown;
            let Sent { held, to, .. } = sent;
            // A deposed leader that has not logged a read has logged no later write to its key. One
            // that still leads may yet log a transaction step, which no fence stops.
            let is_cut_off = outcome == WriteOutcome::NotApplied && Some(to) != leader;
            // If it stayed blocked there, it would take the next element and lose it.
            if held.may_block() {
                let unblock = Unblock::new(request, held.group(), UnblockReason::Gone);
                let action = ForwardAction::SendUnblock(to, unblock);
                self.actions.push_back(action);
            }
            let may_repeat = held.is_repeatable() && (view.has_sessions() || !held.is_write());
            if outcome == WriteOutcome::Unknown && !may_repeat {
                self.fail(&held, UNKNOWN);
            } else if (is_overtaken && !is_cut_off || is_logged) && !planted!(ReadNotLogged) {
                self.fail(&held, OVERTAKEN);
            } else if was_refused && !planted!(NoOpNotLogged) {
                self.fail(&held, REFUSAL_LOST);
            } else {
                self.hold_again(held);
            }
        }
    }
}
