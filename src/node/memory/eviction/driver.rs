//! Connects the [`Evictor`] to a worker: admits writes, proposes evictions or sends them to the
//! leader, and exchanges access reports with the other replicas.

use std::collections::BTreeSet;

use ringfort_cluster::{GroupId, Index, NodeId};
use ringfort_protocol::OwnedArgs;
use ringfort_store::{AccessHistory, AccessReport};

use super::{Body, EvictionHost, EvictionMessage, Evictor};
use crate::context::{Context, Dispatcher};
use crate::forward::peer_outbox::PeerOutbox;
use crate::group::GroupReplica;

/// An idle worker looks for missed access history at this interval, in cycles.
const HISTORY_CYCLES: u32 = 10;

/// What eviction needs from the worker.
pub(crate) trait MemoryHost: Dispatcher {
    /// The outbox is `None` without a peer port.
    fn eviction_parts(&mut self) -> (&mut Evictor, &mut Context, Option<&mut PeerOutbox>);

    /// Adds an eviction command to the turn of `group`, if it is led here.
    fn propose_eviction(&mut self, args: &OwnedArgs, database: u16, group: GroupId);
}

struct Replicas<'a>(&'a Context, Option<&'a PeerOutbox>);

impl EvictionHost for Replicas<'_> {
    fn places(&self) -> usize {
        self.0.groups.len()
    }

    fn active_places(&self) -> impl Iterator<Item = usize> {
        self.0.active.places().iter().copied()
    }

    fn group(&self, place: usize) -> &GroupReplica {
        &self.0.groups[place]
    }

    fn reaches_leader(&self, place: usize) -> bool {
        let (Self(cx, peers), group) = (self, self.group(place));
        let is_linked = |node| peers.is_some_and(|peers| peers.can_forward(node));
        // The meta group has no keys.
        cx.reader.map.knows(group.id)
            && group.frozen_for().is_none()
            && (group.leads() || group.leader_node().is_some_and(is_linked))
    }
}

/// Whether a write to `database` (`None`: to any) fits, or eviction can make it fit. If not, it
/// must be refused with OOM.
#[inline]
pub(crate) fn has_room(host: &mut impl MemoryHost, database: Option<u16>) -> bool {
    let (evictor, cx, peers) = host.eviction_parts();
    // A write that is refused for lack of disk space needs no memory.
    !evictor.is_limited()
        || cx.log.write_error.is_some()
        || evictor.admits(&Replicas(cx, peers.as_deref()), database)
}

/// What refuses the writes that need memory.
#[derive(Default)]
pub struct Fullness {
    pub is_node_full: bool,
    /// Those at their quotas.
    pub databases: BTreeSet<u16>,
}

impl Fullness {
    pub fn has_room(&self, database: u16) -> bool {
        !self.is_node_full && !self.databases.contains(&database)
    }
}

/// For writes whose database [`has_room`] cannot be told in advance.
pub(crate) fn fullness(host: &mut impl MemoryHost) -> Fullness {
    let (evictor, cx, peers) = host.eviction_parts();
    if !evictor.is_limited() || cx.log.write_error.is_some() {
        return Fullness::default();
    }
    let (is_node_full, databases) = evictor.fullness(&Replicas(cx, peers.as_deref()));
    Fullness {
        is_node_full,
        databases: databases.clone(),
    }
}

/// Runs at the end of each turn. Evictions join the next turn, so no write waits for them.
#[inline]
pub(crate) fn end_turn(host: &mut impl MemoryHost) {
    let (evictor, cx, _) = host.eviction_parts();
    // As in Redis, CLIENT PAUSE freezes the data.
    let is_paused = || cx.shared.pause.is_set() && cx.shared.pause.active(cx.now()).is_some();
    if evictor.is_limited() && cx.log.write_error.is_none() && !is_paused() {
        evict(host);
    }
    if let (evictor, cx, Some(peers)) = host.eviction_parts() {
        if cx.now() >= evictor.reports_due_at {
            evictor.report_reads(cx, peers);
        }
    }
}

fn evict(host: &mut impl MemoryHost) {
    let (evictor, cx, peers) = host.eviction_parts();
    let (now, mut rng, begun) = (cx.now(), cx.rng.fork(), cx.io.ticks.raw());
    let has_arrived =
        |group| (cx.held_place(group)).is_some_and(|at| cx.groups[at].applied().0 > Index::ZERO);
    (evictor.node.reservations).copy_to(&mut evictor.reserved, now, has_arrived);
    let step = evictor.step(&Replicas(cx, peers.as_deref()), now, &mut rng);
    if !step.is_near_limit {
        return;
    }
    for request in step.requests {
        let (_, cx, peers) = host.eviction_parts();
        let group = &cx.groups[cx.place(request.group)];
        if let (Body::Evict(victims), true) = (&request.body, group.leads()) {
            let commands = victims.commands();
            propose(host, &commands, request.database, request.group);
        } else if planted!(EvictionNotForwarded) {
            continue;
        } else if let Some((leader, peers)) = group.leader_node().zip(peers) {
            peers.push_eviction(leader, &request.encode());
        }
    }
    let (evictor, cx, _) = host.eviction_parts();
    cx.flush_wanted |= step.has_more;
    cx.note_event("eviction-cycle", begun);
    // The coldest keys may belong to an idle worker.
    if std::mem::replace(&mut evictor.woke_others_at, now) != now {
        for worker in (0..cx.reader.workers).filter(|&worker| worker != cx.number) {
            cx.shared.inboxes[usize::from(worker)].wake.notify_one();
        }
    }
}

fn propose(host: &mut impl MemoryHost, commands: &[OwnedArgs], database: u16, group: GroupId) {
    host.within_turn(|host| {
        for args in commands {
            host.propose_eviction(args, database, group);
        }
    });
}

/// A read of a copy of a key, which its group has yet to record.
pub struct ReadOfCopy {
    pub group: GroupId,
    pub database: u16,
    pub hash: u64,
    /// The count of its access history afterwards.
    pub count: u8,
}

/// Records such reads at this node's replicas. With `tells_leaders` the leaders get them too, as if they had served them.
pub(crate) fn record_reads<H: MemoryHost>(
    host: &mut H,
    mut reads: Vec<ReadOfCopy>,
    tells_leaders: bool,
) {
    reads.sort_by_key(|it| (it.group, it.database));
    while let Some(last) = reads.last().map(|it| (it.group, it.database)) {
        let some = match reads.partition_point(|it| (it.group, it.database) < last) {
            0 => std::mem::take(&mut reads),
            first => reads.split_off(first),
        };
        match host.cx().worker_of_group(last.0) {
            Some(worker) if worker == host.cx().number => {
                record_in_group(host, &some, tells_leaders)
            }
            Some(worker) => host.task(worker, move |host| {
                record_in_group(host, &some, tells_leaders)
            }),
            None => {}
        }
    }
}

/// `reads` are of one group and database, and there is at least one.
fn record_in_group(host: &mut impl MemoryHost, reads: &[ReadOfCopy], tells_leader: bool) {
    /// So many fit into any message.
    const SENT_TOGETHER: usize = 4096;
    let ((_, cx, peers), database) = (host.eviction_parts(), reads[0].database);
    let Some(group) = cx.place_of_group(reads[0].group).map(|it| &cx.groups[it]) else {
        return;
    };
    let now = group.read_clock(cx.now());
    let report = |it: &ReadOfCopy| AccessReport {
        hash: it.hash,
        access: AccessHistory::new(now, it.count),
    };
    let keyspace = group.databases.keyspace(database);
    (reads.iter()).for_each(|it| keyspace.note_read_of_copy(report(it), now));
    let Some(peers) = peers.filter(|_| tells_leader && !group.leads()) else {
        return;
    };
    let hinted = || (cx.shared.leaders.current()).leader(&cx.shared.topology.current(), group.id);
    let Some(leader) = group.leader_node().or_else(hinted) else {
        return;
    };
    for some in reads.chunks(SENT_TOGETHER) {
        let body = Body::Reads(some.iter().map(report).collect());
        if leader != cx.shared.node_id() && peers.has_room(leader) {
            peers.push_eviction(
                leader,
                &EvictionMessage::new(group, database, body).encode(),
            );
        }
    }
    cx.flush_wanted = true;
}

/// Passes a message from another node to the worker of its group. False if it is malformed.
pub(crate) fn receive(host: &mut impl MemoryHost, from: NodeId, bytes: &[u8]) -> bool {
    let Some(message) = EvictionMessage::decode(bytes) else {
        return false;
    };
    // The sender has applied a division before this node. Any message may be lost.
    if !host.cx().reader.map.knows(message.group) {
        return true;
    }
    let worker = host.cx().worker_of(message.group);
    host.task(worker, move |host| handle(host, from, &message));
    true
}

fn handle(host: &mut impl MemoryHost, from: NodeId, message: &EvictionMessage) {
    let (evictor, cx, _) = host.eviction_parts();
    let (now, place) = (cx.refresh_clock(), cx.place(message.group));
    let response = evictor.receive(message, place, &cx.groups[place], now);
    propose(host, &response.commands, message.database, message.group);
    let (evictor, cx, mut peers) = host.eviction_parts();
    if let Some((reply, peers)) = response.reply.zip(peers.as_mut()) {
        peers.push_eviction(from, &reply.encode());
        cx.flush_wanted = true;
    }
    if matches!(message.body, Body::History(..)) {
        evictor.fetch_history(cx, peers);
    }
}

impl Evictor {
    /// Once per cycle: adapts to the workload and publishes the memory pressure.
    pub(crate) fn run_cycle(&mut self, cx: &mut Context, peers: Option<&mut PeerOutbox>) {
        let (now, mut rng) = (cx.now(), cx.rng.fork());
        self.cycle(&Replicas(cx, peers.as_deref()), now, &mut rng);

        let full_database = self.quotas.full().first().map(|&it| u64::from(it) + 1);
        let health = &cx.io.stats.health;
        health.unevictable_bytes.set(self.unevictable_bytes());
        health.full_database.set(full_database.unwrap_or(0));
        if self.pools.is_empty() {
            return;
        }
        let pools = self.pools.iter().chain(self.quotas.pools());
        let periods: Vec<_> = pools.map(|pool| (pool.key, pool.period_log2)).collect();
        if periods != self.ruled_periods {
            self.period_log2_min = periods.iter().map(|it| it.1).min().unwrap_or(0);
            self.ruled_periods = periods;
            (cx.groups.iter_mut()).for_each(|group| self.set_access_rules(group));
        }
        for &place in cx.active.places() {
            self.refresh_access_rules(&mut cx.groups[place]);
        }
        if cx.active.has_work()
            || self.history.is_awaiting()
            || cx.clock.cycles.is_multiple_of(HISTORY_CYCLES)
        {
            self.fetch_history(cx, peers);
        }
    }

    /// Requests missed access history from the leader, which has served the reads, or from another
    /// replica if this one leads.
    fn fetch_history(&mut self, cx: &mut Context, peers: Option<&mut PeerOutbox>) {
        let request = self.history_request(&Replicas(cx, peers.as_deref()), cx.now());
        let Some((request, peers)) = request.zip(peers) else {
            return;
        };
        let (me, group) = (cx.shared.node_id(), &cx.groups[cx.place(request.group)]);
        let nodes = group.standing.nodes.iter().map(|&(_, node)| node);
        let mut nodes = group.leader_node().into_iter().chain(nodes);
        if let Some(node) = nodes.find(|&node| node != me && peers.can_forward(node)) {
            peers.push_eviction(node, &request.encode());
            cx.flush_wanted = true;
        }
    }

    /// Sends the reads that this worker has served to the other replicas of their groups.
    fn report_reads(&mut self, cx: &mut Context, peers: &mut PeerOutbox) {
        self.reports_due_at.0 = cx.now().0 + self.report_interval_ms();
        if self.pools.is_empty()
            || !(cx.has_new_commands(&mut self.commands_seen) || cx.active.has_work())
        {
            return;
        }
        let me = cx.shared.node_id();
        for group in &cx.groups {
            for bytes in EvictionMessage::reads_of(group).map(|it| it.encode()) {
                for &(_, node) in &group.standing.nodes {
                    if node != me && peers.has_room(node) {
                        peers.push_eviction(node, &bytes);
                    }
                }
            }
        }
    }
}
