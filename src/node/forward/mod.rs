//! Forwards commands to the node that leads their group (docs/design/writes.md, "A write is applied
//! exactly once").
//!
//! `retry` decides whether a command is sent, held, retried or answered UNKNOWN, and this file
//! executes those decisions. `inbound` is the leader's side, and `wire` is the format.

pub(crate) mod anchors;
pub(crate) mod codec;
pub(crate) mod frames;
pub(crate) mod handover;
pub(crate) mod inbound;
mod large_appends;
pub(crate) mod misrouted;
mod origins;
pub(crate) mod peer_outbox;
pub(crate) mod retry;
pub mod shutdown;
pub(crate) mod unblock;
pub(crate) mod wire;

use std::collections::BTreeMap;

use ringfort_cluster::{Epoch, GroupId, Monotonic, NodeId, ReplicaId};
use ringfort_commands::for_each_key;
use ringfort_copy::COPIED_BYTES_MAX;
use ringfort_protocol::OwnedArgs;

use crate::capability::Capability;
use crate::context::{Context, Dispatcher, LocalRead};
use crate::membership::lease::Need;
use crate::membership::Passage;
use crate::metrics::paths::Path;
use crate::metrics::slowlog::TimedCommand;
use crate::os::large_size;
use crate::reply::io::Forwarded;
use crate::reply::pieces::WaitingReply;
use crate::request::identity::group_of_request;
use crate::request::invocation::Invocation;
use crate::request::line::{CommandLine, KeptArgs};
use crate::request::target::{ReplyTo, Waiter};
use crate::state::execution::Occupancy;
use misrouted::{is_misrouted, SPLIT_APART};
use peer_outbox::PeerOutbox;
pub use retry::Forwarding;
use retry::{ForwardAction, ForwardView, Released};
use unblock::{answer_blocked, UnblockReason, WaiterId};
use wire::{
    command_bytes, command_pieces, put_command, put_map_version, put_probe, put_unblock,
    ForwardOutcome, Head, RECORD_HEAD_BYTES,
};

/// What forwarding needs from the worker.
pub trait ForwardHost: Dispatcher {
    fn forwarding(&mut self) -> (&mut Forwarding, LinkContext<'_>);
    /// Runs a held command whose group this node now leads.
    fn run_held(&mut self, command: &Forwarded);
    /// Tells a blocking command, wherever it is on this worker, that its timeout has expired.
    fn time_out(&mut self, group: GroupId, id: WaiterId);
    /// Sends on a command that [`is_misrouted`].
    fn reroute(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo);

    /// Records that a forwarded request belongs to a NOLOOP tracking client of this worker.
    fn note_own_request(&mut self, request: u64, author: u32);
}

/// A worker's context together with its links to other nodes.
pub struct LinkContext<'a> {
    pub(crate) cx: &'a mut Context,
    /// `None` without a peer port.
    pub(crate) peers: Option<&'a mut PeerOutbox>,
}

impl LinkContext<'_> {
    /// The outbox, if the Forward link to `node` is up.
    pub(crate) fn to(&mut self, node: NodeId) -> Option<&mut PeerOutbox> {
        let peers = self.peers.as_deref_mut();
        peers.filter(|peers| peers.can_forward(node))
    }

    /// All other nodes.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        let peers = self.peers.as_deref();
        peers.map(PeerOutbox::nodes).unwrap_or_default()
    }
}

impl ForwardView for LinkContext<'_> {
    fn count_write(&self, took_us: u64) {
        self.cx.io.stats.write_times.answered(1, took_us * 1000);
    }

    fn now(&self) -> Monotonic {
        self.cx.monotonic()
    }

    fn wall_ms(&self) -> u64 {
        self.cx.wall().0
    }

    fn wait_us(&self) -> u64 {
        self.cx.live.unavailable_wait_ms.saturating_mul(1000)
    }

    fn wait_start(&self) -> Monotonic {
        self.cx.wait_start()
    }

    fn wait_clock(&self) -> Monotonic {
        self.cx.wait_clock()
    }

    fn leads(&self, group: GroupId) -> bool {
        self.cx.groups[self.cx.place(group)].leads()
    }

    fn is_deposed(&self, group: GroupId) -> bool {
        self.cx.groups[self.cx.place(group)].is_deposed()
    }

    fn is_drained(&self, group: GroupId) -> bool {
        self.cx.groups[self.cx.place(group)].is_drained() && !self.is_deposed(group)
    }

    fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.cx.groups[self.cx.place(group)].leader_node()
    }

    fn remote_replicas(&self, group: GroupId) -> Option<&[(ReplicaId, NodeId)]> {
        let group = &self.cx.groups[self.cx.place(group)];
        let standing = &group.standing;
        // A new replica learns of no leader until its group has added it.
        let has_joined = standing.leader.is_some() || !group.membership.voters.is_empty();
        (!standing.is_held || !has_joined).then_some(&standing.nodes)
    }

    #[inline]
    fn is_dead(&self, group: GroupId) -> bool {
        let shared = &self.cx.shared;
        let [(_, node)] = self.cx.groups[self.cx.place(group)].standing.nodes[..] else {
            return false;
        };
        // The meta leader may be the only one that cannot reach it.
        node != shared.node_id()
            && shared.links.is_dead(node)
            && (!self.has_link(node) || shared.impairments.is_silent(node))
    }

    #[inline]
    fn occupancy(&self, node: NodeId) -> Occupancy {
        self.cx.shared.executions.occupancy(node, self.now())
    }

    fn restarted_at(&self, group: GroupId) -> Epoch {
        self.cx.shared.topology.restarted_at(group)
    }

    fn group_of_request(&self, request: u64) -> GroupId {
        group_of_request(request, &self.cx.reader.map)
    }

    fn is_retired(&self, group: GroupId) -> bool {
        self.cx.is_retired(group)
    }

    fn has_link(&self, node: NodeId) -> bool {
        let peers = self.peers.as_deref();
        node != self.cx.shared.node_id() && peers.is_some_and(|peers| peers.can_forward(node))
    }
}

/// Sends a command that cannot run on this replica to the leader, or holds it until there is one.
#[cold]
pub fn submit(
    worker: &mut impl ForwardHost,
    invocation: &Invocation,
    group: GroupId,
    target: ReplyTo,
) {
    // A command is never forwarded twice, or two nodes could bounce it. Its origin holds it.
    if matches!(target.waiter, Waiter::Remote { .. }) {
        return inbound::refuse(worker, target, group);
    }
    if is_misrouted(worker.cx(), invocation, group, &target) {
        return worker.reroute(invocation, group, target);
    }
    if anchors::take(worker, invocation, group, target) {
        return;
    }
    let (forwarding, links) = worker.forwarding();
    links.cx.count(Path::Forwarded);
    forwarding.send_or_hold(invocation, group, target, &links);
    run_actions(worker);
}

/// Takes commands of one group that this node has accepted as its leader, and certainly not applied.
/// They go to the next leader before all that are held.
#[cold]
pub fn take_back(worker: &mut impl ForwardHost, commands: Vec<Forwarded>) {
    let is_remote = |it: &Forwarded| matches!(it.target.waiter, Waiter::Remote { .. });
    let (remote, own): (Vec<_>, Vec<_>) = commands.into_iter().partition(is_remote);
    for command in remote {
        inbound::refuse(worker, command.target, command.group);
    }
    let (forwarding, links) = worker.forwarding();
    forwarding.hold_first(own, &links);
    links.cx.flush_wanted = true;
}

/// To be called on every Raft tick.
pub fn tick(worker: &mut impl ForwardHost) {
    let (forwarding, links) = worker.forwarding();
    forwarding.tick(&links);
    if links.cx.shared.executions.has_others(links.now()) {
        forwarding.refuse_for_scripts(&links);
    }
    links.cx.io.anchored.tick();
    run_actions(worker);
}

/// Handles the replies of the groups that this node has asked itself to settle. To be called at the
/// end of each turn.
#[inline]
pub fn deliver_settlements(worker: &mut impl ForwardHost) {
    while let Some((request, reply)) = worker.cx_mut().io.queues.settlements.pop() {
        worker.within_turn(|worker| on_reply(worker, request, &reply));
    }
}

/// Retries the held commands in their original order.
pub fn retry_held(worker: &mut impl ForwardHost) {
    let (forwarding, links) = worker.forwarding();
    let released = forwarding.release_families(&links);
    if !released.is_empty() {
        route_again(worker, released);
    }
    for group in worker.forwarding().0.begin_retry() {
        let (forwarding, links) = worker.forwarding();
        let mut queue = forwarding.take_queue(group, &links).unwrap_or_default();
        let place = worker.cx().place(group);
        // `take_queue` adds actions when it gives up on a previous leader, even if nothing is held.
        run_actions(worker);
        while let Some(held) = queue.front() {
            let command = held.command();
            if is_misrouted(worker.cx(), &command.invocation(), group, &command.target) {
                let held = queue.pop_front().expect("it was just seen");
                let command = worker.forwarding().0.release(held);
                worker.reroute(&command.invocation(), group, command.target);
                continue;
            }
            // Its user may have lost the right to pop while this node was stalled.
            let lease = &worker.cx().shared.topology.lease;
            let is_unconfirmed = command.command.may_wait && !lease.is_held();
            if is_unconfirmed && lease.passage(Need::Attempt, 0) == Passage::Wait {
                worker.forwarding().0.put_back(group, queue);
                break;
            }
            let runs_here = match held.is_write() {
                true => worker.cx().groups[place].leads(),
                false => worker.local_read(place, group) != LocalRead::No,
            };
            let (forwarding, links) = worker.forwarding();
            forwarding.retry_first(&mut queue, runs_here, &links);
            run_actions(worker);
        }
    }
}

/// Routes the commands that were held during a split by the new map.
#[cold]
fn route_again(worker: &mut impl ForwardHost, released: Vec<Released>) {
    // By connection: the group of its first command.
    let mut lanes = BTreeMap::new();
    for Released {
        command,
        predates_split,
        timed_out,
    } in released
    {
        let (call, target) = (command.invocation(), command.target);
        // A connection may have relied on one group to keep its order.
        if let (Waiter::Client { conn, uses, .. }, true) = (target.waiter, predates_split) {
            let mut group = command.group;
            for_each_key(call.command.command, &call.args, |at, _| {
                group = worker.cx().group_of(call.args.at(at));
            });
            let lane = *lanes.entry((target.worker, conn, uses)).or_insert(group);
            if lane != group && !call.command.may_wait {
                worker.cx_mut().complete_error(target, SPLIT_APART);
                continue;
            }
        }
        submit(worker, &call, command.group, target);
        if let Some(id) = timed_out {
            worker.time_out(command.group, id);
        }
    }
}

/// Unblocks a blocking command that is held here or was sent to another node.
pub fn unblock(worker: &mut impl ForwardHost, group: GroupId, id: WaiterId, reason: UnblockReason) {
    worker.forwarding().0.unblock(group, id, reason);
    run_actions(worker);
}

/// A node is unreachable, so the commands sent to it may get no reply.
pub fn on_node_lost(worker: &mut impl ForwardHost, node: NodeId) {
    let (forwarding, links) = worker.forwarding();
    forwarding.on_node_lost(node, &links);
    run_actions(worker);
    worker.cx_mut().flush_wanted = true;
}

/// This node was removed from the cluster, and the others will not answer it again.
pub fn on_removed(worker: &mut impl ForwardHost) {
    let (forwarding, links) = worker.forwarding();
    forwarding.on_removed(&links);
    run_actions(worker);
    worker.cx_mut().flush_wanted = true;
    retry_held(worker);
}

/// Handles the outcome of a forwarded command. It can arrive at any worker of this node.
pub fn on_outcome(worker: &mut impl ForwardHost, request: u64, outcome: &ForwardOutcome) {
    if let Some(owner) = other_owner(worker.cx(), request) {
        return match *outcome {
            ForwardOutcome::NotLeader(leader) => worker.task(owner, move |there| {
                on_outcome(there, request, &ForwardOutcome::NotLeader(leader));
            }),
            ForwardOutcome::Reply(reply) => {
                let reply = WaitingReply::copy_of(reply);
                worker.task(owner, move |there| match reply {
                    WaitingReply::Short(reply) => on_reply(there, request, &reply),
                    WaitingReply::Large(reply) => on_reply(there, request, &reply.joined()),
                });
            }
        };
    }
    match *outcome {
        ForwardOutcome::Reply(reply) => on_reply(worker, request, reply),
        ForwardOutcome::NotLeader(leader) => {
            let (forwarding, links) = worker.forwarding();
            forwarding.on_not_leader(request, leader, &links);
            run_actions(worker);
            worker.cx_mut().flush_wanted = true;
        }
    }
}

fn on_reply(worker: &mut impl ForwardHost, request: u64, reply: &[u8]) {
    let (forwarding, links) = worker.forwarding();
    if let Some(command) = forwarding.on_reply(request, reply, &links) {
        answer(worker, &command, reply);
        let (forwarding, links) = worker.forwarding();
        forwarding.keep_for_entry(request, command, &links);
    }
    run_actions(worker);
    worker.cx_mut().flush_wanted = true;
}

fn answer(worker: &mut impl ForwardHost, command: &Forwarded, reply: &[u8]) {
    match command.command.may_wait {
        true => answer_blocked(worker, command.target, reply),
        false => worker.cx_mut().io.complete(command.target, reply),
    }
}

/// Handles the slow log entries of a forwarded command, which arrive before its reply.
#[cold]
pub fn on_slow_report(worker: &mut impl ForwardHost, request: u64, commands: Vec<TimedCommand>) {
    if let Some(owner) = other_owner(worker.cx(), request) {
        return worker.task(owner, move |there| on_slow_report(there, request, commands));
    }
    let (forwarding, links) = worker.forwarding();
    if let Some((_, sent)) = forwarding.sent(request) {
        links.cx.io.route_slow(sent.target, commands);
    }
}

/// The worker that sent a request, if it is another worker of this node.
fn other_owner(cx: &Context, request: u64) -> Option<u16> {
    let group = group_of_request(request, &cx.reader.map);
    let owner = (cx.reader.map.knows(group)).then(|| cx.worker_of(group));
    owner.filter(|&owner| owner != cx.number)
}

fn run_actions(worker: &mut impl ForwardHost) {
    while let Some(action) = worker.forwarding().0.take_action() {
        match action {
            ForwardAction::Send { to, request } => send(worker, to, request),
            ForwardAction::Own { to, head, args } => send_own(worker, to, &head, args),
            ForwardAction::Probe(to, request) => {
                let group = group_of_request(request, &worker.cx().reader.map);
                if let Some(peers) = worker.forwarding().1.to(to) {
                    peers.push_own_frame(to, |frame| put_probe(frame, request, group));
                }
            }
            ForwardAction::Answer(command, reply) => {
                worker.cx().io.stats.recovered_replies.add(1);
                answer(worker, &command, &reply);
            }
            ForwardAction::Run(command) => worker.run_held(&command),
            ForwardAction::TimedOut(group, id) => worker.time_out(group, id),
            ForwardAction::Fail(target, text) => worker.cx_mut().complete_error(target, text),
            ForwardAction::Unblocked(target, reason) => {
                answer_blocked(worker, target, &reason.reply(target.proto));
            }
            // Without a link, the other node cancels the command when it sees the disconnect.
            ForwardAction::SendUnblock(to, unblock) => {
                if let Some(peers) = worker.forwarding().1.to(to) {
                    peers.push_own_frame(to, |frame| put_unblock(frame, unblock));
                }
            }
            ForwardAction::RenewLease(group) => {
                let cx = worker.cx_mut();
                let (place, now) = (cx.place(group), cx.monotonic());
                if cx.groups[place].leads() && cx.groups[place].replica.renew_lease(now) {
                    cx.mark_ready(place);
                }
            }
        }
        worker.cx_mut().flush_wanted = true;
    }
}

fn send(worker: &mut impl ForwardHost, to: NodeId, request: u64) {
    let (forwarding, LinkContext { cx, peers }) = worker.forwarding();
    let Some(((mut head, sent), peers)) = forwarding.sent(request).zip(peers) else {
        return;
    };
    let (args, target) = (sent.args.as_args(), sent.target);
    head.report_from = cx.io.report_from(&target);
    head.is_first &= cx.has(Capability::ORDERED_RUNS);
    let copied_bytes_max = large_size(COPIED_BYTES_MAX);
    match &sent.args {
        KeptArgs::Loggable(kept) if args.from(0).any(|it| it.len() > copied_bytes_max) => {
            let mut start = Vec::with_capacity(2 * RECORD_HEAD_BYTES);
            put_map_version(&mut start, &cx.reader.map);
            let frame = command_pieces(start, &head, kept.parts(), copied_bytes_max);
            peers.push_shared_forward(to, frame);
        }
        _ => peers.push_forward(to, command_bytes(&args), |frame| {
            put_map_version(frame, &cx.reader.map);
            put_command(frame, &head, &args);
        }),
    }
    if target.author != 0 {
        worker.task(target.worker, move |there| {
            there.note_own_request(request, target.author);
        });
    }
}

fn send_own(worker: &mut impl ForwardHost, to: Option<NodeId>, head: &Head, args: OwnedArgs) {
    let Some(to) = to else {
        let command = Forwarded {
            group: head.group,
            database: head.database,
            target: ReplyTo {
                worker: worker.cx().number,
                waiter: Waiter::Settlement(head.request),
                ..ReplyTo::NOBODY
            },
            line: CommandLine::of(args).into(),
        };
        return worker.run_held(&command);
    };
    let args = args.as_args();
    let LinkContext { cx, peers } = worker.forwarding().1;
    if let Some(peers) = peers {
        peers.push_forward(to, command_bytes(&args), |frame| {
            put_map_version(frame, &cx.reader.map);
            put_command(frame, head, &args);
        });
    }
}
