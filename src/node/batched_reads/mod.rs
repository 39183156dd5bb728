//! Reads of groups that have no replica on this node. A turn's reads go to each node as one batch, which that node answers at once, as a
//! leader or under a read lease (docs/design/reads.md, "Batched reads").
//!
//! A batched read is only an attempt, and is never retried here. It is *withdrawn* if it is refused or late, or if its connection sends
//! anything else for its slot. It then takes the general path as if it had just arrived, and its answer in the batch is ignored.

mod batches;
mod cover;
pub(crate) mod mgets;
mod routes;
mod serve;
mod wire;

use std::collections::BTreeMap;

use ringfort_cluster::{slot_of, timers, Epoch, GroupId, NodeId};
use ringfort_commands::{for_each_key, Registered, Spread};
use ringfort_protocol::{Args, Proto};
use ringfort_store::Rng;

use crate::context::Context;
use crate::forward::ForwardHost;
use crate::metrics::paths::Path;
use crate::multikey::MultiKeyHost;
use crate::os::reached;
use crate::peer::Channel;
use crate::reply::io::Forwarded;
use crate::reply::pieces::WaitingReply;
use crate::reply::sequencer::MERGED_KEYS_MAX;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::reader::PreparedCommand;
use crate::request::target::ConnKey;
use crate::state::budgets::MemoryBudgets;
use batches::{command_at, Asker, Batches, Read};
use routes::Route;
use wire::{Answer, Kind, ReadHead};

/// The requests and expected replies of a worker's batches. Further reads take the general path.
const IN_FLIGHT_BYTES_MAX: u64 = 4 << 20;
/// That leaves a batch with fewer reads than this.
const READS_MAX: usize = 1 << 16;
/// A Raft link with a larger backlog gets no requests, and only refusals.
const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// What batched reads need from the worker.
pub(crate) trait BatchHost: ForwardHost + MultiKeyHost {
    fn batched_reads(&mut self) -> (&mut BatchedReads, &mut Context);
}

/// One worker's state.
#[derive(Default)]
pub(crate) struct BatchedReads {
    batches: Batches,
    /// By the place of the group.
    routes: Vec<Route>,
    mgets: mgets::Mgets,
    /// In order, for [`send_withdrawn`].
    withdrawn: Vec<Forwarded>,
    preferred: BTreeMap<GroupId, NodeId>,
    /// The topology and the nodes for which these were chosen, and the tick at which that was last checked.
    preferred_for: (Epoch, Vec<NodeId>),
    preferred_at: u64,
    bytes_max: usize,
    /// In Raft ticks.
    now: u64,
}

/// Batches a command with one key of this worker, if it can. Otherwise withdraws what that command must not overtake, and returns false.
/// `is_sequenced`: the connection records the slots of its commands.
#[inline(never)]
pub(crate) fn take(
    host: &mut impl BatchHost,
    call: &ClientCall,
    prepared: &PreparedCommand,
    is_sequenced: bool,
) -> bool {
    let (invocation, conn, slot) = (&call.invocation, call.conn, prepared.slot);
    let (command, place, (this, cx)) = (
        invocation.command,
        usize::from(prepared.group_place),
        host.batched_reads(),
    );
    let (order, at) = (cx.order(), cx.io.outbox(conn).replies());
    let is_eligible = command.reads_named_keys
        && command.is_simple
        && is_sequenced
        && !cx.groups[place].standing.is_held
        && this.admits(cx, invocation, 1)
        && wire::fits(&invocation.args)
        && cx.io.outbox(conn).sequencer.may_batch(order, at, slot);
    let database = invocation.database;
    let Some(node) = is_eligible
        .then(|| route(host, place, database, &invocation.args))
        .flatten()
    else {
        let sequencer = &host.cx_mut().io.outbox(conn).sequencer;
        if sequencer.has_batched(at, Some(slot)) && !planted!(BatchedReadOvertaken) {
            withdraw(host, conn.key(), |it| it == slot);
        }
        return false;
    };
    let (this, cx) = host.batched_reads();
    let outbox = cx.io.outbox(conn);
    let seq = outbox.reserve(call.wanted);
    outbox.sequencer.note_batched(outbox.replies(), seq, slot);
    let asker = Asker::Client {
        conn: conn.key(),
        seq,
        slot,
        command: command.id as u16,
    };
    let head = ReadHead {
        kind: Kind::Command,
        proto: invocation.caller.proto,
        database,
    };
    this.batches.close_full();
    this.batches.add(
        (node, cx.reader.map.version()),
        place,
        asker,
        head,
        &invocation.args,
    );
    cx.flush_wanted = true;
    true
}

/// Withdraws the reads that any other command of their connection must not overtake.
#[inline(never)]
pub(crate) fn make_way(
    host: &mut impl BatchHost,
    conn: ConnKey,
    command: &Registered,
    args: &Args,
) {
    let outbox = host.cx().io.outbox_of(conn);
    let has_batched = |slot| outbox.is_some_and(|it| it.sequencer.has_batched(it.replies(), slot));
    if !has_batched(None) {
        return;
    }
    let names_its_keys = command.is_simple || matches!(command.command.spread, Spread::ByKey(_));
    let mut may_overtake = !names_its_keys || args.len() > MERGED_KEYS_MAX;
    if !may_overtake {
        for_each_key(command.command, args, |at, _| {
            may_overtake |= has_batched(Some(slot_of(args.at(at)).0))
        });
    }
    if may_overtake {
        withdraw(host, conn, |_| true);
    }
}

#[cold]
fn withdraw(host: &mut impl BatchHost, conn: ConnKey, has_slot: impl Fn(u16) -> bool) {
    let (this, cx) = host.batched_reads();
    this.withdraw(cx, |_, it| matches!(it.asker, Asker::Client { conn: of, slot, .. } if of == conn && has_slot(slot)));
    send_withdrawn(host);
}

/// Withdraws everything. Must be called before the group map changes.
pub(crate) fn reset(host: &mut impl BatchHost) {
    let (this, cx) = host.batched_reads();
    this.withdraw(cx, |_, _| true);
    this.routes.clear();
    send_withdrawn(host);
}

fn send_withdrawn(host: &mut impl BatchHost) {
    let (this, cx) = host.batched_reads();
    let (commands, mgets) = (
        std::mem::take(&mut this.withdrawn),
        std::mem::take(&mut this.mgets.refused),
    );
    reached("batched reads withdrawn", commands.len() + mgets.len());
    cx.flush_wanted = true;
    host.within_turn(|host| {
        commands.iter().for_each(|it| host.run_forwarded(it));
        mgets.into_iter().for_each(|it| it.send_to_leaders(host));
    });
}

/// The node for a read of the group at `place`. The read also serves as a probe for a better one.
#[inline]
fn route(host: &mut impl BatchHost, place: usize, database: u16, read: &Args) -> Option<NodeId> {
    let this = host.batched_reads().0;
    match this.routes.get(place) {
        Some(route) if !route.needs_review(this.now) => route.node,
        _ => review_route(host, place, database, read),
    }
}

#[cold]
fn review_route(
    host: &mut impl BatchHost,
    place: usize,
    database: u16,
    read: &Args,
) -> Option<NodeId> {
    update_preferred(host);
    let (forwarding, links) = host.forwarding();
    let group = links.cx.groups[place].id;
    let leader = forwarding.next_node(group, &links);
    let (this, cx) = host.batched_reads();
    this.routes
        .resize(this.routes.len().max(place + 1), Route::default());
    let route = &mut this.routes[place];

    if route.is_idle(this.now) && !this.batches.has_reads_of(place) {
        route.node = None;
    }
    for node in route
        .review(this.now, this.preferred.get(&group).copied(), leader)
        .into_iter()
        .flatten()
    {
        let head = ReadHead {
            kind: Kind::Probe,
            proto: Proto::Resp2,
            database,
        };
        this.batches.add(
            (node, cx.reader.map.version()),
            place,
            Asker::Probe,
            head,
            read,
        );
    }
    route.node
}

fn update_preferred(host: &mut impl BatchHost) {
    let this = host.batched_reads().0;
    if std::mem::replace(&mut this.preferred_at, this.now) == this.now {
        return;
    }
    let (forwarding, links) = host.forwarding();
    let (topology, own) = (
        links.cx.shared.topology.current(),
        links.cx.shared.node_id(),
    );
    let reachable = topology
        .nodes
        .keys()
        .copied()
        .filter(|it| *it == own || forwarding.is_usable(*it, &links));
    let inputs = (topology.epoch, Vec::from_iter(reachable));
    let this = host.batched_reads().0;
    if this.preferred_for != inputs {
        this.preferred = cover::preferred_replicas(&topology, own, &inputs.1).unwrap_or_default();
        this.preferred_for = inputs;
    }
}

/// Passes the turn's batches to the links. Only the worker's first thread can do that.
pub(crate) fn send(host: &mut impl BatchHost) {
    let Some(links) = host.forwarding().1.peers.and_then(|it| it.links().cloned()) else {
        return;
    };
    let (this, mut failed) = (host.batched_reads().0, Vec::new());
    this.batches.has_unsent = false;
    for (node, batches) in &mut this.batches.by_node {
        let is_sent = batches
            .iter_mut()
            .filter(|it| it.sent_at.is_none())
            .all(|batch| {
                batch.sent_at = Some(this.now);
                links.backlog_bytes(*node, Channel::Raft) <= BACKLOG_BYTES_MAX
                    && links.send(*node, Channel::Raft, &batch.request[..]).is_ok()
            });
        failed.extend((!is_sent).then_some(*node));
    }
    failed.into_iter().for_each(|node| on_node_lost(host, node));
}

/// To be called on every Raft tick.
pub(crate) fn tick(host: &mut impl BatchHost) {
    let (this, cx) = host.batched_reads();
    this.now += 1;
    let budget = MemoryBudgets::of(cx.live.maxmemory_bytes)
        .per_worker(cx.reader.workers)
        .replies;
    this.bytes_max = IN_FLIGHT_BYTES_MAX.min(budget) as usize;
    // Otherwise a high estimate could keep out the reads that would correct it.
    this.batches.count_replies(1, 0);
    this.batches.by_node.retain(|it| !it.1.is_empty());
    let late = this.batches.by_node.iter().filter(|it| {
        it.1[0]
            .sent_at
            .is_some_and(|at| this.now >= at + timers::ticks(timers::READ_BATCH_TIMEOUT))
    });
    for node in Vec::from_iter(late.map(|it| it.0)) {
        on_node_lost(host, node);
    }
}

/// The batches at a node may never be answered.
#[cold]
pub(crate) fn on_node_lost(host: &mut impl BatchHost, node: NodeId) {
    let (this, cx) = host.batched_reads();
    this.withdraw(cx, |at, _| at == node);
    while this.batches.pop(node).is_some() {}
    for route in this.routes.iter_mut().filter(|it| it.node == Some(node)) {
        route.node = None;
        route.demote(this.now);
    }
    send_withdrawn(host);
}

/// Whether a frame of the Raft link is for [`on_frame`].
pub(crate) fn is_batch(frame: &[u8]) -> bool {
    matches!(frame, [wire::REQUEST | wire::RESPONSE, ..])
}

/// Returns false if the frame is malformed.
pub(crate) fn on_frame(host: &mut impl BatchHost, from: NodeId, frame: &[u8]) -> bool {
    let (this, cx) = host.batched_reads();
    let parsed = match frame[0] {
        wire::REQUEST => serve::answer(host, from, frame),
        _ => this.on_response(cx, from, frame),
    };
    send_withdrawn(host);
    parsed.is_some()
}

impl BatchedReads {
    pub fn new(seed: u64) -> Self {
        Self {
            batches: Batches::new(Rng::new(seed.rotate_left(1)).next_u64()),
            ..Self::default()
        }
    }

    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.batches.reads == 0
    }

    #[inline]
    pub fn has_unsent(&self) -> bool {
        self.batches.has_unsent
    }

    /// Whether commands for the group at `place` may be in a batch.
    #[inline(always)]
    pub fn has_route(&self, place: usize) -> bool {
        self.routes.get(place).is_some_and(|it| it.node.is_some())
    }

    /// Whether a command may add this many reads.
    #[inline]
    fn admits(&self, cx: &Context, call: &Invocation, reads: usize) -> bool {
        self.batches.bytes + self.batches.expected_bytes(self.batches.reads + reads)
            < self.bytes_max
            && !call.caller.untouched
            && cx.allows(Path::BatchedRead)
    }

    /// The caller must then call [`send_withdrawn`]. `select` must not leave behind a later read of a connection's slot.
    #[cold]
    fn withdraw(&mut self, cx: &mut Context, select: impl Fn(NodeId, &Read) -> bool) {
        for (node, batches) in &mut self.batches.by_node {
            for batch in batches {
                for read in batch.reads.iter_mut().filter(|it| select(*node, it)) {
                    match std::mem::replace(&mut read.asker, Asker::Nobody) {
                        Asker::Nobody | Asker::Probe => {}
                        Asker::Key { number, position } => {
                            self.mgets.add(cx, (number, position), None, self.now)
                        }
                        Asker::Client {
                            conn, seq, slot, ..
                        } => {
                            let group = cx.groups[usize::from(read.place)].id;
                            self.withdrawn.push(command_at(
                                &batch.request,
                                read.at,
                                group,
                                cx.number,
                                (conn, seq),
                            ));
                            wire::mark_withdrawn(&mut batch.request, read.at as usize);
                            if let Some(outbox) = cx.io.outbox_if_open(conn) {
                                outbox.sequencer.note_withdrawn(seq, slot);
                            }
                        }
                    }
                }
            }
        }
    }

    /// Returns `None` if it is malformed. The batch then times out.
    fn on_response(&mut self, cx: &mut Context, node: NodeId, mut bytes: &[u8]) -> Option<()> {
        let id = wire::take_response_head(&mut bytes)?;
        let Some(count) = self
            .batches
            .of(node)
            .front()
            .filter(|it| it.id == id)
            .map(|it| it.reads.len())
        else {
            return Some(());
        };
        self.batches.count_replies(count, bytes.len());
        for number in 0..count {
            let answer = wire::take_answer(&mut bytes)?;
            let pending = &mut self.batches.of(node)[0].reads[number];
            let read = *pending;
            // A refused command stays, to be withdrawn together with those that follow it.
            if answer.reply.is_some() || !matches!(read.asker, Asker::Client { .. }) {
                pending.asker = Asker::Nobody;
            }
            self.on_answer(cx, node, read, &answer);
        }
        self.batches.pop(node).map(drop)
    }

    #[inline]
    fn on_answer(&mut self, cx: &mut Context, node: NodeId, read: Read, answer: &Answer) {
        let place = usize::from(read.place);
        match (read.asker, answer.reply) {
            (Asker::Nobody, _) | (Asker::Probe, None) => return,
            (Asker::Probe, Some(_)) => return self.on_probe_accepted(cx, node, place, answer.number),
            (Asker::Key { number, position }, reply) => {
                self.routes[place].index = answer.number;
                self.mgets.add(cx, (number, position), reply, self.now);
            }
            (Asker::Client { conn, seq, .. }, Some(reply)) if reply.starts_with(b"-") || cx.io.slow.is_slow(answer.number) => {
                let request = &self.batches.of(node)[0].request;
                let command = command_at(request, read.at, cx.groups[place].id, cx.number, (conn, seq));
                cx.io.finish_read(&command, WaitingReply::copy_of(reply), answer.number);
            }
            (Asker::Client { conn, seq, command, .. }, Some(reply)) => {
                cx.count(Path::BatchedRead);
                cx.io.stats.called_often(command.into(), 1, answer.number);
                cx.io.fill(conn, seq, reply);
            }
            (Asker::Client { conn, slot, .. }, None) => self.withdraw(cx, |_, it| {
                matches!(it.asker, Asker::Client { conn: of, slot: on, .. } if (of, on) == (conn, slot))
            }),
        }
        let route = &mut self.routes[place];
        if route.node == Some(node) && !route.count(answer.reply.is_some(), self.now) {
            self.end_route(cx, place);
            self.routes[place].demote(self.now);
        }
    }

    #[cold]
    fn on_probe_accepted(&mut self, cx: &mut Context, node: NodeId, place: usize, index: u64) {
        let is_preferred = self.preferred.get(&cx.groups[place].id) == Some(&node);
        if self.routes[place]
            .node
            .is_none_or(|it| it != node && is_preferred)
        {
            self.end_route(cx, place);
            self.routes[place].begin(node, index, self.now);
        }
    }

    fn end_route(&mut self, cx: &mut Context, place: usize) {
        let node = self.routes[place].node.take();
        self.withdraw(cx, |at, it| {
            Some(at) == node
                && matches!(it.asker, Asker::Client { .. })
                && usize::from(it.place) == place
        });
    }
}
