//! The worker's interface to the control plane: the local replica of the meta group (one whose
//! state is the topology), reports about replicas, and the controller's orders.

use super::joins;
use std::sync::Arc;

use ringfort_cluster::meta::{MetaCommand, MetaReply};
use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_cluster::{Epoch, GroupId, NodeId, Term};
use ringfort_controller::{
    self as controller, BegunOrder, GroupReport, Order, OrderRefused, RegroupProgress, Task,
};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::OwnedArgs;

use super::{children, handover, RaftDriver, RaftHost};
use crate::context::Context;
use crate::group::GroupReplica;
use crate::reply::io::Callback;
use crate::request::invocation::Invocation;

const COMMAND: &[u8] = b"RF.META";
const NOT_LEADER: &[u8] = b"-TRYAGAIN this node does not lead the meta group\r\n";

/// The outcome of a proposal to the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposed {
    /// Applied and accepted.
    Done(MetaReply),
    /// Applied, but rejected by the topology for this reason.
    Refused(String),
    /// It was not applied and never will be.
    NotApplied(String),
    /// It may have been applied, or may still be.
    Unknown(String),
}

impl Proposed {
    /// Parses the reply that [`propose`] passes to its callback.
    pub fn read(reply: &[u8]) -> Self {
        let text = String::from_utf8_lossy(reply);
        let text = text.trim_end();
        if let Some(reason) = text.strip_prefix("-META ") {
            Self::Refused(reason.into())
        } else if let Some(reason) = text.strip_prefix("-UNKNOWN ") {
            Self::Unknown(reason.into())
        } else if let Some(error) = text.strip_prefix('-') {
            Self::NotApplied(error.into())
        } else {
            let unexpected = || Self::Unknown(format!("unexpected reply: {text}"));
            parse_accepted(reply).map_or_else(unexpected, Self::Done)
        }
    }
}

fn parse_accepted(reply: &[u8]) -> Option<MetaReply> {
    let mut reader = ReplyReader::new(reply);
    reader.array().filter(|len| *len == 2)?;
    let mut number = || u64::try_from(reader.int()?).ok();
    let (epoch, changed) = (Epoch(number()?), number()? != 0);
    Some(MetaReply { epoch, changed })
}

/// This node's replica of the meta group. `None` on all other workers, which also holds for the
/// functions that build on this one.
pub(super) fn local_group(cx: &Context) -> Option<&GroupReplica> {
    cx.held_place(META_GROUP).map(|place| &cx.groups[place])
}

/// The term in which this node leads the meta group, once it has applied all earlier entries.
pub fn leader_term(cx: &Context) -> Option<Term> {
    let group = local_group(cx).filter(|group| group.leads())?;
    Some(group.replica.term())
}

/// The newest term that the local replica knows.
pub fn term(cx: &Context) -> Option<Term> {
    Some(local_group(cx)?.replica.term())
}

/// The node that leads the meta group, as far as the local replica knows.
pub fn leader(cx: &Context) -> Option<NodeId> {
    leader_of(cx, local_group(cx)?)
}

fn leader_of(cx: &Context, group: &GroupReplica) -> Option<NodeId> {
    match group.replica.leader() == Some(group.replica.id()) {
        true => Some(cx.shared.node_id()),
        false => group.leader_node(),
    }
}

/// Proposes a command to the meta group. `done` gets a reply for [`Proposed::read`], and may be
/// called immediately.
pub fn propose(host: &mut impl RaftHost, command: &MetaCommand, done: Callback) {
    let cx = host.cx_mut();
    let Some(place) = (cx.held_place(META_GROUP)).filter(|&at| cx.groups[at].leads()) else {
        return done(NOT_LEADER);
    };
    let args = match command.encode() {
        Ok(encoded) => OwnedArgs::new([COMMAND, &encoded]),
        Err(error) => return done(format!("-ERR {error}\r\n").as_bytes()),
    };
    let invocation = Invocation::internal(args.as_args(), 0);
    let target = cx.io.call_back(done);
    host.propose_at(place, &invocation, target);
}

/// The state of a worker's replicas, for the controller.
#[derive(Clone, Debug, Default)]
pub struct ReplicaReports {
    pub groups: Vec<GroupReport>,
    /// The leader of each group, as far as the local replica knows.
    pub leaders: Vec<(GroupId, Term, NodeId)>,
}

impl ReplicaReports {
    pub fn of(cx: &Context) -> Self {
        let mut reports = Self::default();
        for group in cx.groups.iter().filter(|group| group.standing.is_held) {
            let (replica, bytes) = (&group.replica, group.databases.bytes() as u64);
            reports.groups.push(GroupReport::of(replica, bytes));
            let leader = leader_of(cx, group).map(|node| (replica.group(), replica.term(), node));
            reports.leaders.extend(leader);
        }
        reports
    }
}

/// Executes a controller order for a group on this worker. A leadership transfer starts once the
/// group has drained.
///
/// # Errors
/// [`OrderRefused`]; nothing has changed.
pub fn execute_order(host: &mut impl RaftHost, order: &Order) -> Result<BegunOrder, OrderRefused> {
    let cx = host.cx_mut();
    let place = cx.held_place(order.group);
    let place = place.ok_or(OrderRefused::OtherGroup(order.group))?;
    let (group, pending) = (&cx.groups[place], children::pending_split(cx));
    let pending = pending.filter(|it| it.0 == place).map(|it| it.1);
    match order.task {
        _ if group.standing.splitting.is_some() || group.delayed_split().is_some() => {
            return Err(OrderRefused::Splitting);
        }
        Task::TransferLeader(to) => {
            return handover::accept_order(host, place, order, to).map(|()| BegunOrder::Transfer);
        }
        Task::Split(child) => {
            controller::check(order, &group.replica)?;
            let is_ready = children::split_progress(cx) == Some(RegroupProgress::Ready(child));
            let entry = pending.filter(|_| is_ready && !group.standing.is_handing_over());
            host.begin_split(place, entry.ok_or(OrderRefused::NotReadyToSplit)?);
            return Ok(BegunOrder::Split);
        }
        Task::Freeze(version) => {
            controller::check(order, &group.replica)?;
            let is_ready = !group.standing.is_handing_over() && group.ownership().version < version;
            let freeze = joins::pending_freeze(cx)
                .filter(|it| is_ready && it.0 == place && it.1.version == version);
            host.begin_split(place, freeze.ok_or(OrderRefused::NotReadyToSplit)?.1);
            return Ok(BegunOrder::Split);
        }
        _ if is_splitting(cx, place) => return Err(OrderRefused::Splitting),
        _ => {}
    }
    if super::pairs::is_premature(&host.raft_parts(), place, order) {
        return Err(OrderRefused::Unfit);
    }
    let cx = host.cx_mut();
    let now = cx.refresh_monotonic();
    cx.mark_ready(place);
    let replica = &mut cx.groups[place].replica;
    #[cfg(feature = "testing")]
    if let Some(begun) = crate::testing::observe(|it| it.carry_out(order, replica)) {
        return begun;
    }
    controller::carry_out(order, replica, now)
}

/// Whether the membership of the group at `place` must not change, because the topology has yet to give it to a child.
pub(super) fn is_splitting(cx: &Context, place: usize) -> bool {
    let (group, pending) = (&cx.groups[place], children::pending_split(cx));
    group.standing.splitting.is_some()
        || group.delayed_split().is_some()
        || pending.is_some_and(|it| it.0 == place && group.ownership().covers(&it.1))
        // A frozen group may have to replace a replica before its join can complete.
        || group.standing.is_misaligned && group.frozen_for().is_none()
}

impl RaftDriver {
    /// If the replica at `place` is of the meta group, publishes its applied topology to the node.
    #[inline]
    pub(crate) fn publish_topology(&mut self, cx: &Context, place: usize) {
        let group = &cx.groups[place];
        if let Some(topology) = group.meta.as_deref() {
            self.healing.persist_meta(cx, group, topology);
            if topology.epoch > cx.shared.topology.epoch() {
                cx.shared
                    .topology
                    .offer(Arc::new(Topology::clone(topology)));
            }
        }
    }
}

#[cfg(test)]
mod tests;
