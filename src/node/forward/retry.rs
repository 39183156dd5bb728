//! Decides whether a forwarded command is sent, held, retried or answered UNKNOWN. Does no I/O: it
//! reads a [`ForwardView`] and emits [`ForwardAction`]s.
//!
//! - [`Forwarding::send_or_hold`] sends a command to its leader, or holds it if none is reachable.
//! - [`Forwarding::on_not_leader`] holds a refused command again: it was certainly not applied.
//! - [`Forwarding::retry_first`] retries a held command, until `unavailable-wait-ms` (CLUSTERDOWN).
//! - [`Forwarding::retry_reads_fail_writes`] handles commands whose node is lost. A write may have
//!   been applied, so it is answered UNKNOWN and never sent again.
//!
//! The commands of a shard keep their order. Nothing is sent to a new leader until the previous one
//! has answered or timed out, and a refused command is retried before all later ones.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use ringfort_cluster::{Monotonic, NodeId, ReplicaId};
use ringfort_commands::internal::two_phase::for_each_changed_key;
use ringfort_commands::{for_each_key, Flags};

use super::origins::Origins;
use super::previous_leader::PreviousLeaders;
use super::unblock::{UnblockReason, WaiterId};
use super::wire::{id_of_worker, is_command_too_large, Head, Unblock};
use crate::membership::shutdown::ShutdownHandshake;
use crate::membership::topology::REMOVED;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::{ReplyTo, Waiter};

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
/// Limits how often a shard follows leader hints: two nodes can name each other for a while.
const REDIRECTS_PER_TICK: u32 = 3;
/// The workers of a node may refuse commands slightly out of order. This many ticks after a
/// refusal, the earlier commands count as accepted.
const REFUSAL_TICKS: u64 = 2;

const UNKNOWN: &str =
    "UNKNOWN the shard's leader became unreachable; the command may or may not have been applied";
const OVERTAKEN: &str =
    "TRYAGAIN the shard's leader became unreachable, and a later write to the key may have been applied";
const NO_LEADER: &str =
    "CLUSTERDOWN the shard has no reachable leader; the command was not applied";
const TOO_MANY: &str =
    "BUSY too many commands are waiting for other nodes; the command was not applied";
const TOO_LARGE: &str = "ERR the command is too large to forward to the shard's leader";

/// What the worker knows about leaders and links.
pub trait ForwardView {
    fn now(&self) -> Monotonic;
    /// The shard's leader according to the local replica.
    fn leader(&self, shard: u16) -> Option<NodeId>;
    /// The shard's replicas, or `None` if one on this node takes part in the group.
    fn remote_replicas(&self, shard: u16) -> Option<&[(ReplicaId, NodeId)]>;
    /// Whether this is another node and the link to it is up.
    fn has_link(&self, node: NodeId) -> bool;
}

/// A command that cannot run on this node.
pub struct Held {
    command: Forwarded,
    /// How long it may wait for a leader.
    wait_us: u64,
    /// The time and the tick at which that wait ends, once it has begun.
    until: Option<(Monotonic, u64)>,
    /// Its position in submission order.
    number: u64,
    /// A blocking command that was unblocked while it was at another node.
    unblocked: Option<UnblockReason>,
}

impl Held {
    pub fn is_write(&self) -> bool {
        self.command.command.is_write
    }

    fn shard(&self) -> u16 {
        self.command.shard
    }

    fn cost(&self) -> usize {
        self.command.args.as_args().payload_bytes() + HELD_OVERHEAD_BYTES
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
}

/// The presumed leader of a shard that has no local replica.
#[derive(Default)]
struct Hint {
    /// The last node that refused one of its commands.
    refused_by: Option<NodeId>,
    /// The number of that command, and the tick of its refusal.
    refused: (u64, u64),
    /// The node that it named, or the one tried since. All commands go there until it refuses one,
    /// which keeps them in order.
    leader: Option<NodeId>,
    /// The tick of the last retry, and the number of retries in that tick.
    retries: (u64, u32),
}

/// What the worker has to do.
pub enum ForwardAction {
    /// Send this request; see [`Forwarding::sent`].
    Send {
        to: NodeId,
        request: u64,
    },
    /// Run the command locally: this node now leads its shard.
    Run(Forwarded),
    Fail(ReplyTo, &'static str),
    /// A blocking command ended and was certainly not applied.
    Unblocked(ReplyTo, UnblockReason),
    SendUnblock(NodeId, Unblock),
    /// A command was held. This node may be the leader and only lack its lease.
    RenewLease(u16),
}

/// One worker's forwarding state.
#[derive(Default)]
pub struct Forwarding {
    worker: u16,
    next_request: u64,
    next_number: u64,
    /// By request ID.
    sent: HashMap<u64, Sent>,
    /// The request IDs of the blocking commands in `sent`.
    blocked: HashMap<WaiterId, u64>,
    /// By shard, in submission order. Even an empty queue makes new commands wait.
    held: BTreeMap<u16, VecDeque<Held>>,
    held_bytes: usize,
    reply_bytes_mean: usize,
    previous_leaders: PreviousLeaders,
    /// A leader or a reply has appeared, so the next turn should retry the held commands.
    pub(crate) needs_retry: bool,
    /// The number of refusals by shard. A command's round is that number plus one; see `wire`.
    refusals: BTreeMap<u16, u32>,
    hints: BTreeMap<u16, Hint>,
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
    /// Request IDs start at `seed`, so that a late reply from before a restart matches none.
    pub fn new(worker: u16, seed: u64) -> Self {
        Self {
            worker,
            next_request: seed,
            ..Self::default()
        }
    }

    /// The actions must be drained after every call that can add one.
    pub(super) fn take_action(&mut self) -> Option<ForwardAction> {
        self.actions.pop_front()
    }

    /// To be called on every Raft tick.
    pub fn tick(&mut self) {
        self.previous_leaders.ticks += 1;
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

    /// Whether commands of the shard are held. New commands must not overtake them.
    #[inline]
    pub fn has_waiting(&self, shard: u16) -> bool {
        !self.held.is_empty() && self.held.contains_key(&shard)
    }

    /// Whether a node still owes this worker a reply.
    pub(super) fn has_sent_to(&self, node: NodeId) -> bool {
        self.sent.values().any(|sent| sent.to == node)
    }

    /// Holds new commands for every shard that has commands in flight to `node`.
    pub(super) fn hold_shards_sent_to(&mut self, node: NodeId) {
        for sent in self.sent.values().filter(|sent| sent.to == node) {
            self.held.entry(sent.held.shard()).or_default();
        }
    }

    /// Accepts a command that cannot run locally. It may wait `wait_us` for a leader.
    pub(super) fn send_or_hold(
        &mut self,
        invocation: &Invocation,
        shard: u16,
        target: ReplyTo,
        wait_us: u64,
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
        let held = Held {
            command: Forwarded::new(invocation, shard, target),
            wait_us,
            until: Some(self.deadline(wait_us, view)),
            number: self.next_number,
            unblocked: None,
        };
        self.next_number += 1;
        self.held_bytes += held.cost();
        match self.next_node(shard, view) {
            Some(to) if !self.has_waiting(shard) || planted!(ForwardOvertakes) => {
                self.send(held, to, view)
            }
            _ => {
                self.held.entry(shard).or_default().push_back(held);
                self.actions.push_back(ForwardAction::RenewLease(shard));
            }
        }
    }

    fn deadline(&self, wait_us: u64, view: &impl ForwardView) -> (Monotonic, u64) {
        let ticks = WAIT_TICKS_MAX.min(wait_us / WAIT_US_PER_TICK);
        (
            view.now().plus_us(wait_us),
            self.previous_leaders.ticks + ticks,
        )
    }

    /// The reachable node that should get the shard's commands.
    fn next_node(&self, shard: u16, view: &impl ForwardView) -> Option<NodeId> {
        let is_usable = |node: &NodeId| {
            view.has_link(*node) && !self.handshake.has_left(*node) && self.can_reply.contains(node)
        };
        let Some(replicas) = view.remote_replicas(shard) else {
            return view.leader(shard).filter(is_usable);
        };
        let hint = self.hints.get(&shard);
        let hinted = hint.and_then(|hint| hint.leader).filter(is_usable);
        hinted.or_else(|| {
            // Any replica can name the leader. Try the one that has just refused last.
            let refused_by = hint.and_then(|hint| hint.refused_by);
            let refused_at = replicas.iter().position(|it| Some(it.1) == refused_by);
            let (last, first) = replicas.split_at(refused_at.map_or(0, |at| at + 1));
            first.iter().chain(last).map(|it| it.1).find(is_usable)
        })
    }

    fn send(&mut self, held: Held, to: NodeId, view: &impl ForwardView) {
        if view.remote_replicas(held.shard()).is_some() {
            self.hints.entry(held.shard()).or_default().leader = Some(to);
        }
        self.next_request = self.next_request.wrapping_add(1);
        let request = id_of_worker(self.worker, self.next_request);
        let round = 1 + self.refusals.get(&held.shard()).copied().unwrap_or(0);
        if let Some(id) = held.waiter_id() {
            self.blocked.insert(id, request);
        }
        self.sent.insert(request, Sent { held, to, round });
        self.actions.push_back(ForwardAction::Send { to, request });
    }

    /// An in-flight command and its wire header.
    pub(super) fn sent(&self, request: u64) -> Option<(Head, &Forwarded)> {
        let Sent { held, round, .. } = self.sent.get(&request)?;
        let head = Head {
            request,
            round: *round,
            shard: held.shard(),
            database: held.command.database,
            proto: held.command.target.proto,
            untouched: held.command.target.untouched,
            report_from: Default::default(),
        };
        Some((head, &held.command))
    }

    /// Starts a retry pass and returns the shards that have held commands.
    pub(super) fn begin_retry(&mut self) -> Vec<u16> {
        self.needs_retry = false;
        self.held.keys().copied().collect()
    }

    /// Takes a shard's held commands if they may be retried now. The caller must then call
    /// [`Forwarding::retry_first`] until the queue is empty.
    pub(super) fn take_queue(
        &mut self,
        shard: u16,
        view: &impl ForwardView,
    ) -> Option<VecDeque<Held>> {
        // A node that keeps earlier commands waiting still takes itself for the leader.
        let is_waiting = |sent: &&Sent| sent.held.shard() == shard && self.is_accepted(sent);
        if let Some(node) = self.sent.values().find(is_waiting).map(|sent| sent.to) {
            self.hints.entry(shard).or_default().leader = Some(node);
        }
        let must_wait = self.awaits_previous_leader(shard, view)
            || self.expects_refusals(shard, view)
            || !self.count_redirect(shard, view);
        (!must_wait).then(|| self.held.remove(&shard)).flatten()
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
        if held.until.is_none() {
            // These waits begin together, so that they do not add up for the commands after them.
            for later in queue.iter_mut() {
                later
                    .until
                    .get_or_insert(self.deadline(later.wait_us, view));
            }
        }
        let (time, tick) = *(held.until).get_or_insert(self.deadline(held.wait_us, view));
        let shard = held.shard();
        if self.is_removed {
            self.fail(&held, REMOVED);
        } else if runs_here {
            self.held_bytes -= held.cost();
            self.actions.push_back(ForwardAction::Run(held.command));
        } else if view.now() >= time && self.previous_leaders.ticks >= tick {
            self.fail(&held, NO_LEADER);
        } else if let Some(to) = self.next_node(shard, view) {
            self.send(held, to, view);
        } else {
            queue.push_front(held);
            // Commands that were held in the meantime come after these.
            queue.extend(self.held.remove(&shard).into_iter().flatten());
            self.held.insert(shard, std::mem::take(queue));
        }
    }

    fn fail(&mut self, held: &Held, text: &'static str) {
        self.held_bytes -= held.cost();
        let action = ForwardAction::Fail(held.command.target, text);
        self.actions.push_back(action);
    }

    /// Counts a retry of a shard without a local replica. False if it exceeds this tick's limit.
    fn count_redirect(&mut self, shard: u16, view: &impl ForwardView) -> bool {
        if view.remote_replicas(shard).is_none() {
            return true;
        }
        let tick = self.previous_leaders.ticks;
        let retries = &mut self.hints.entry(shard).or_default().retries;
        *retries = (tick, if retries.0 == tick { retries.1 + 1 } else { 1 });
        retries.1 <= REDIRECTS_PER_TICK
    }

    /// Whether commands of the shard are in flight to a node other than `leader`.
    fn has_sent_elsewhere(&self, shard: u16, leader: Option<NodeId>) -> bool {
        let mut sent = self.sent.values();
        sent.any(|sent| sent.held.shard() == shard && Some(sent.to) != leader)
    }

    /// The shard has a new leader, or none. The previous leader may never reply, but if it does,
    /// its replies are valid. The caller must schedule a turn.
    pub fn on_leader_change(&mut self, shard: u16, leader: Option<NodeId>, now: Monotonic) {
        self.needs_retry |= leader.is_some();
        if self.has_sent_elsewhere(shard, leader) {
            self.previous_leaders.wait_for(shard, now);
            self.held.entry(shard).or_default();
        }
    }

    /// Whether the shard's previous leader still owes replies. Gives up on it after a timeout.
    fn awaits_previous_leader(&mut self, shard: u16, view: &impl ForwardView) -> bool {
        if !self.previous_leaders.is_awaited(shard) {
            return false;
        }
        let leader = view.leader(shard);
        if self.previous_leaders.is_late(shard, view.now()) {
            // A node that is shutting down gracefully answers everything before it exits.
            self.retry_reads_fail_writes(|sent, shutdown| {
                sent.held.shard() == shard && Some(sent.to) != leader && !shutdown.has_left(sent.to)
            });
        }
        let is_awaited = self.has_sent_elsewhere(shard, leader);
        if !is_awaited {
            self.previous_leaders.forget(shard);
        }
        is_awaited
    }

    /// Whether in-flight commands of the shard are going to be refused, and so must be retried
    /// first. That holds for all that were sent before the last refusal arrived. Without a local
    /// replica to report leader changes, it also holds for those not sent to the next node.
    /// Blocking commands do not count: the leader may have accepted them, and never reply.
    fn expects_refusals(&self, shard: u16, view: &impl ForwardView) -> bool {
        let refusals = self.refusals.get(&shard).copied().unwrap_or(0);
        let next = view.remote_replicas(shard);
        let next = next.map(|_| self.next_node(shard, view));
        self.sent.values().any(|sent| {
            sent.held.shard() == shard
                && !sent.held.command.command.may_wait
                && (sent.round <= refusals || next.is_some_and(|next| next != Some(sent.to)))
                && !(self.is_accepted(sent) && self.next_node(shard, view) == Some(sent.to))
        })
    }

    /// Whether its node has refused a later command, but not this one. It may wait there for a
    /// lock, whose transaction in turn needs one of the held commands.
    fn is_accepted(&self, sent: &Sent) -> bool {
        self.hints.get(&sent.held.shard()).is_some_and(|hint| {
            let (number, tick) = hint.refused;
            hint.refused_by == Some(sent.to)
                && !sent.held.command.command.may_wait
                && sent.held.number < number
                && self.previous_leaders.ticks >= tick + REFUSAL_TICKS
        })
    }

    fn take_sent(&mut self, request: u64) -> Option<Sent> {
        let sent = self.sent.remove(&request)?;
        if let Some(id) = sent.held.waiter_id() {
            self.blocked.remove(&id);
        }
        Some(sent)
    }

    /// Returns the command that a reply belongs to, or `None` if it was already given up.
    pub(super) fn on_reply(&mut self, request: u64, reply_bytes: usize) -> Option<Forwarded> {
        self.reply_bytes_mean -= self.reply_bytes_mean.div_ceil(REPLIES_AVERAGED);
        self.reply_bytes_mean += reply_bytes / REPLIES_AVERAGED;
        let Sent { held, .. } = self.take_sent(request)?;
        self.needs_retry |= self.previous_leaders.is_awaited(held.shard());
        self.held_bytes -= held.cost();
        Some(held.command)
    }

    /// A node refused a command because it does not lead the shard. `leader` is its hint.
    pub(super) fn on_not_leader(
        &mut self,
        request: u64,
        leader: Option<NodeId>,
        view: &impl ForwardView,
    ) {
        let Some(Sent { held, to, .. }) = self.take_sent(request) else {
            return;
        };
        let shard = held.shard();
        let hint = self.hints.entry(shard).or_default();
        hint.refused_by = Some(to);
        hint.refused = (held.number, self.previous_leaders.ticks);
        hint.leader = leader.filter(|leader| *leader != to);
        // With a local replica, `on_leader_change` triggers the retry instead of the hint.
        self.needs_retry |= hint.leader.is_some() && view.remote_replicas(shard).is_some();
        self.needs_retry |= self.previous_leaders.is_awaited(shard);
        *self.refusals.entry(shard).or_default() += 1;
        // Hold the shard even if this command was unblocked: more refusals are in flight.
        self.held.entry(shard).or_default();
        self.hold_again(held);
    }

    /// Puts a command back into its queue, at its position in submission order.
    fn hold_again(&mut self, mut held: Held) {
        if let Some(reason) = held.unblocked {
            return self.answer_unblocked(&held, reason);
        }
        if held.command.command.may_wait {
            // The time for which it was blocked at a leader was no wait for one.
            held.until = None;
        }
        let queue = self.held.entry(held.shard()).or_default();
        let at = queue.partition_point(|other| other.number < held.number);
        queue.insert(at, held);
    }

    fn answer_unblocked(&mut self, held: &Held, reason: UnblockReason) {
        self.held_bytes -= held.cost();
        let action = ForwardAction::Unblocked(held.command.target, reason);
        self.actions.push_back(action);
    }

    /// Unblocks a blocking command that is held or in flight.
    pub(super) fn unblock(&mut self, shard: u16, id: WaiterId, reason: UnblockReason) {
        if let Some(&request) = self.blocked.get(&id) {
            if let Some(sent) = self.sent.get_mut(&request) {
                // If that node refuses the command, it must not be retried.
                sent.held.unblocked.get_or_insert(reason);
                let action =
                    ForwardAction::SendUnblock(sent.to, Unblock::new(request, shard, reason));
                self.actions.push_back(action);
            }
        } else if let Some(queue) = self.held.get_mut(&shard) {
            let is_match = |held: &Held| WaiterId::of(&held.command.target) == Some(id);
            let at = queue.iter().position(is_match);
            if let Some(held) = at.and_then(|at| queue.remove(at)) {
                self.answer_unblocked(&held, reason);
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

    pub(super) fn on_node_lost(&mut self, node: NodeId) {
        self.retry_reads_fail_writes(|sent, _| sent.to == node);
    }

    pub(super) fn on_removed(&mut self) {
        self.is_removed = true;
        self.retry_reads_fail_writes(|_, _| true);
    }

    /// Gives up on the replies to the selected in-flight commands. Reads are held for a retry if
    /// that keeps their order, and writes are answered UNKNOWN.
    fn retry_reads_fail_writes(&mut self, select: impl Fn(&Sent, &ShutdownHandshake) -> bool) {
        let selected = self.sent.iter().filter(|it| select(it.1, &self.handshake));
        let mut requests: Vec<u64> = selected.map(|(request, _)| *request).collect();
        requests.sort_unstable();
        let overtaken = self.overtaken_reads(&requests);
        for request in requests {
            let Some(Sent { held, to, .. }) = self.take_sent(request) else {
                continue;
            };
            // If it stayed blocked there, it would take the next element and lose it.
            if held.command.command.may_wait {
                let unblock = Unblock::new(request, held.shard(), UnblockReason::Gone);
                let action = ForwardAction::SendUnblock(to, unblock);
                self.actions.push_back(action);
            }
            // RF.LOCK is not retried either. The first copy could arrive late at a re-elected
            // leader and lock keys that have changed since the second. Its transaction restarts.
            if held.is_write() && !planted!(UnknownRepeated)
                || held.command.args.as_args().at(0) == b"RF.LOCK"
            {
                self.fail(&held, UNKNOWN);
            } else if overtaken.contains(&request) {
                self.fail(&held, OVERTAKEN);
            } else {
                self.hold_again(held);
            }
        }
    }

    /// The reads among lost `requests` whose retry could see a later write of their connection. A
    /// step of a transaction, or a part of a command, may be from any connection.
    fn overtaken_reads(&self, requests: &[u64]) -> BTreeSet<u64> {
        let (mut written, mut overtaken) = (BTreeSet::new(), BTreeSet::new());
        for request in requests.iter().rev() {
            let held = &self.sent[request].held;
            let (command, args) = (held.command.command.command, held.command.args.as_args());
            let conn = match held.command.target.waiter {
                Waiter::Client { conn, uses, .. } => Some((held.command.target.worker, conn, uses)),
                _ => None,
            };
            let mut keys = Vec::new();
            match held.is_write() && command.flags.has(Flags::PROTOCOL) {
                true => for_each_changed_key(&args, |key| keys.push(key)),
                false => _ = for_each_key(command, &args, |at, _| keys.push(args.at(at))),
            }
            let is_written = |key| written.contains(&(conn, key)) || written.contains(&(None, key));
            if held.is_write() {
                written.extend(keys.into_iter().map(|key| (conn, key)));
            } else if conn.is_some() && keys.into_iter().any(is_written) {
                overtaken.insert(*request);
            }
        }
        overtaken
    }
}
