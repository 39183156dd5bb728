//! Reads of groups that have no replica on this node. A turn's reads go to each node as one batch, which that node answers at once, as a
//! leader or under a read lease (docs/design/reads.md, "Batched reads").
//!
//! A batched read is only an attempt, and is never retried here. If it is refused or late, its run is sent again in another way.

mod batches;
mod cover;
mod routes;
pub(crate) mod runs;
mod serve;
mod wire;

use std::collections::BTreeMap;

use ringfort_cluster::{timers, Epoch, GroupId, Monotonic, NodeId};
use ringfort_protocol::{Args, Proto};
use ringfort_store::Rng;
use slab::Slab;

use crate::context::Context;
use crate::forward::ForwardHost;
use crate::metrics::paths::Path;
use crate::os::clock::monotonic_clock;
use crate::peer::Channel;
use crate::request::invocation::Invocation;
use crate::state::budgets::MemoryBudgets;
use batches::{Asker, Batches, Read};
use routes::Route;
use wire::{Answer, Kind, ReadHead};

/// The requests and expected replies of a worker's batches. Further reads take the general path.
const IN_FLIGHT_BYTES_MAX: u64 = 4 << 20;
/// That leaves a batch with fewer reads than this.
const READS_MAX: usize = 1 << 16;
/// A Raft link with a larger backlog gets no requests, and only refusals.
const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// What batched reads need from the worker.
pub(crate) trait BatchHost: ForwardHost {
    fn batched_reads(&mut self) -> (&mut BatchedReads, &mut Context);
}

/// One worker's state.
#[derive(Default)]
pub(crate) struct BatchedReads {
    batches: Batches,
    /// By the place of the group.
    routes: Vec<Route>,
    readings: Slab<runs::Reading>,
    preferred: BTreeMap<GroupId, NodeId>,
    /// The topology and the nodes for which these were chosen, and the tick at which that was last checked.
    preferred_for: (Epoch, Vec<NodeId>),
    preferred_at: u64,
    bytes_max: usize,
    /// In Raft ticks.
    now: u64,
}

/// Gives up all batches. Must be called before the group map changes.
pub(crate) fn reset(host: &mut impl BatchHost) {
    let (this, cx) = host.batched_reads();
    for node in Vec::from_iter(this.batches.by_node.iter().map(|it| it.0)) {
        this.give_up(cx, node);
    }
    this.routes.clear();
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
    this.give_up(cx, node);
    for route in this.routes.iter_mut().filter(|it| it.node == Some(node)) {
        route.node = None;
        route.demote(this.now);
    }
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
    parsed.is_some()
}

impl BatchedReads {
    pub fn new(seed: u64) -> Self {
        Self {
            batches: Batches::new(Rng::new(seed.rotate_left(1)).next_u64()),
            ..Self::default()
        }
    }

    #[inline]
    pub fn has_unsent(&self) -> bool {
        self.batches.has_unsent
    }

    /// Whether a command may add this many reads.
    #[inline]
    fn admits(&self, cx: &Context, call: &Invocation, reads: usize) -> bool {
        self.batches.bytes + self.batches.expected_bytes(self.batches.reads + reads)
            < self.bytes_max
            && !call.caller.untouched
            && cx.allows(Path::BatchedRead)
    }

    #[cold]
    fn give_up(&mut self, cx: &mut Context, node: NodeId) {
        while let Some(batch) = self.batches.pop(node) {
            for read in batch.reads {
                self.pass_on(cx, read.asker, None, Monotonic::ZERO);
            }
        }
    }

    /// Returns `None` if it is malformed. The batch then times out.
    fn on_response(&mut self, cx: &mut Context, node: NodeId, mut bytes: &[u8]) -> Option<()> {
        let id = wire::take_response_head(&mut bytes)?;
        let batch = self.batches.of(node).front().filter(|it| it.id == id);
        let Some(count) = batch.map(|it| it.reads.len()) else {
            return Some(());
        };
        self.batches.count_replies(count, bytes.len());
        // The worker's own reading may be from before the response was written.
        let now = monotonic_clock();
        for number in 0..count {
            let answer = wire::take_answer(&mut bytes)?;
            let pending = &mut self.batches.of(node)[0].reads[number];
            let read = *pending;
            pending.asker = Asker::Nobody;
            self.update_route(cx, node, read, answer.reply.is_some());
            self.pass_on(cx, read.asker, Some(&answer), now);
        }
        self.batches.pop(node).map(drop)
    }

    #[inline]
    fn pass_on(&mut self, cx: &mut Context, asker: Asker, answer: Option<&Answer>, now: Monotonic) {
        if let Asker::Key { number, position } = asker {
            if self.readings[number as usize].add(position as usize, answer, now) {
                self.readings.remove(number as usize).finish(cx);
            }
        }
    }

    #[inline]
    fn update_route(&mut self, cx: &Context, node: NodeId, read: Read, is_answered: bool) {
        let place = usize::from(read.place);
        let route = &mut self.routes[place];
        let is_preferred = || self.preferred.get(&cx.groups[place].id) == Some(&node);
        match read.asker {
            Asker::Probe
                if is_answered && route.node.is_none_or(|it| it != node && is_preferred()) =>
            {
                route.begin(node, self.now);
            }
            Asker::Key { .. }
                if route.node == Some(node) && !route.count(is_answered, self.now) =>
            {
                route.node = None;
                route.demote(self.now);
            }
            _ => {}
        }
    }
}
