//! Leadership transfers: of all groups before a shutdown (so that none waits for an election
//! timeout) or while the node is impaired, and of one group on the controller's order.
//!
//! A group first drains its in-flight entries, so that every waiting client gets a reply. New
//! commands wait for the next leader. The server decides when a shutdown starts and times out.

use std::collections::BTreeMap;

use ringfort_cluster::replica::TransferError;
use ringfort_cluster::{timers, Monotonic, NodeId, ReplicaId, Term};
use ringfort_controller::{self as controller, Order, OrderRefused};

use super::{is_replicated, leadership, RaftDriver, RaftHost, RaftParts};
use crate::group::standing::{GroupStanding, Ordered};
use crate::group::GroupReplica;
use crate::membership::impairment::Impairment;

impl Ordered {
    /// Whether the transfer has completed, failed or timed out. `term` is the term in which this
    /// replica leads, if it does.
    pub(super) fn is_over(
        &self,
        term: Option<Term>,
        is_transferring: bool,
        now: Monotonic,
    ) -> bool {
        let has_ended = match self.has_begun {
            true => !is_transferring,
            false => now >= self.until,
        };
        has_ended || term != Some(self.order.term)
    }
}

impl GroupStanding {
    /// Whether the replica refuses commands because it is giving up leadership.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.is_leaving || self.has_abdicated || self.ordered.is_some()
    }
}

/// The state of a worker that gives up all its leaderships.
#[derive(Default)]
pub(super) struct Handover {
    /// A tick has marked the groups that are to be transferred.
    has_started: bool,
    /// Otherwise the cause is an impairment, with which the handover ends.
    is_for_shutdown: bool,
    /// The number of groups transferred to each node.
    transferred: BTreeMap<NodeId, usize>,
}

impl RaftDriver {
    /// From the next tick on, transfers every leadership for which another voter has caught up.
    pub fn start_handover(&mut self) {
        self.handover.get_or_insert_default().is_for_shutdown = true;
    }

    /// The number of groups transferred so far.
    pub fn groups_handed_over(&self) -> usize {
        let handover = self.handover.iter();
        handover.flat_map(|it| it.transferred.values()).sum()
    }
}

/// The number of groups whose leadership or read lease is still to be given up after
/// [`RaftDriver::start_handover`].
pub fn groups_remaining(host: &mut impl RaftHost) -> usize {
    let parts = host.raft_parts();
    let has_started = (parts.raft.handover.as_ref()).is_some_and(|it| it.has_started);
    let remains = |place: &usize| match has_started {
        _ if parts.cx.groups[*place].replica.has_requested_read_lease() => true,
        true => parts.cx.groups[*place].standing.is_leaving,
        false => successor(&parts, *place).is_some(),
    };
    (0..parts.cx.groups.len()).filter(remains).count()
}

/// Starts, continues or ends the handover of all groups. Runs before the replicas tick.
pub(crate) fn tick(host: &mut impl RaftHost) {
    let RaftParts { raft, cx, .. } = host.raft_parts();
    let (yields, places) = (raft.conditions.yields_for.is_some(), 0..cx.groups.len());
    if yields {
        raft.handover.get_or_insert_default();
    }
    let Some(handover) = &mut raft.handover else {
        return;
    };
    if !handover.is_for_shutdown && !yields {
        raft.handover = None;
        return places.for_each(|place| set_leaving(host, place, false));
    }
    handover.has_started = handover.is_for_shutdown;
    // A script with very many keys causes these symptoms itself, and would lose its locks on every attempt.
    let may_wait = !handover.is_for_shutdown
        && matches!(
            raft.conditions.yields_for,
            Some(Impairment::Stalls | Impairment::BadLink)
        );
    // Propose the current turn before the replicas start to refuse commands. An impaired node leaves
    // those commands to the next leader, because its disk may be the cause.
    if handover.is_for_shutdown {
        host.flush();
    }
    let (log, ticks) = (&host.cx().log, &host.cx().io.ticks);
    let pending_ns =
        (log.async_write.as_ref()).map(|it| ticks.delta_as_nanos(it.begun, ticks.raw()));
    if pending_ns.is_some_and(|nanos| log.is_stuck(nanos, host.cx().monotonic())) {
        abdicate(host.raft_parts());
    }
    for place in places {
        let parts = host.raft_parts();
        let group = &parts.cx.groups[place];
        if !is_replicated(group) {
            continue;
        }
        let (was_leaving, is_writing) = (group.standing.is_leaving, group.replica.is_writing());
        let is_leaving = match group.leader_node() {
            None => was_leaving,
            Some(leader) if leader != parts.cx.shared.node_id() => false,
            Some(_)
                if group.standing.has_abdicated || group.replica.transferring_to().is_some() =>
            {
                true
            }
            // During a write it can neither log its clock nor see how far its followers are.
            Some(_) if is_writing => was_leaving,
            Some(_) if may_wait && has_large_locks(group) => was_leaving,
            Some(_) => successor(&parts, place).is_some(),
        };
        if is_leaving || was_leaving {
            set_leaving(host, place, is_leaving);
        }
    }
}

/// A transfer waits for several writes. When the log is stuck, the leaders fall silent for the rest
/// of their terms instead, and their followers replace them as if they had crashed.
#[cold]
pub(crate) fn abdicate(parts: RaftParts) {
    parts.raft.conditions.refresh(parts.cx);
    if parts.raft.conditions.yields_for.is_none() {
        return;
    }
    for place in 0..parts.cx.groups.len() {
        let group = &parts.cx.groups[place];
        let is_staying = group.replica.is_leader()
            && !group.standing.has_abdicated
            && group.replica.transferring_to().is_none();
        if is_staying && is_replicated(group) && has_quorum_of_others(&parts, place) {
            parts.cx.groups[place].standing.has_abdicated = true;
            parts.cx.active.wake(place);
            parts.raft.supports.end_all();
        }
    }
}

/// Whether the healthy voters on other nodes can elect a leader by themselves.
fn has_quorum_of_others(parts: &RaftParts, place: usize) -> bool {
    let (group, transport) = (&parts.cx.groups[place], parts.transport.as_deref());
    let nodes = group
        .membership
        .voters
        .iter()
        .filter_map(|id| group.node_of(*id));
    let healthy = nodes.filter(|&node| {
        transport.is_some_and(|it| it.is_connected(node))
            && parts.raft.conditions.is_better_off(node)
            && !parts.raft.conditions.unsteady.contains(&node)
    });
    let may_be_excluded = super::pairs::has_pair(group) && super::pairs::is_unbound(parts, group);
    group.membership.outgoing.is_empty()
        && healthy.count() + usize::from(may_be_excluded) > group.membership.voters.len() / 2
}

/// The log has no room for the turn of the group at `place`. Returns whether another replica takes
/// over, in which case the turn's commands are held for it.
#[cold]
pub(crate) fn leave_full_log(host: &mut impl RaftHost, place: usize) -> bool {
    let parts = host.raft_parts();
    parts.raft.conditions.refresh(parts.cx);
    let can_leave = parts.raft.conditions.yields_for.is_some()
        && parts.cx.groups[place].standing.leads
        && successor(&parts, place).is_some();
    if can_leave {
        parts.raft.handover.get_or_insert_default();
        set_leaving(host, place, true);
    }
    can_leave
}

fn has_large_locks(group: &GroupReplica) -> bool {
    group
        .locks
        .as_ref()
        .is_some_and(|locks| locks.has_large_hold())
}

fn set_leaving(host: &mut impl RaftHost, place: usize, is_leaving: bool) {
    host.cx_mut().groups[place].standing.is_leaving = is_leaving;
    leadership::refresh(host, place);
}

/// Accepts the controller's order to transfer a group to replica `to` once it has drained.
pub(super) fn accept_order(
    host: &mut impl RaftHost,
    place: usize,
    order: &Order,
    to: ReplicaId,
) -> Result<(), OrderRefused> {
    let RaftParts {
        raft,
        cx,
        shutdowns,
        ..
    } = host.raft_parts();
    let group = &cx.groups[place];
    controller::check(order, &group.replica)?;
    // The controller may not know of the shutdown yet. It sees a node that leads nothing, and would
    // hand back whatever that node gives up.
    if group.node_of(to).is_some_and(|it| shutdowns.has_left(it)) {
        return Err(TransferError::NotFollowing(to).into());
    }
    // An impaired node keeps a group whose other voters are no better off, but must still let it move.
    let is_stopping = raft.handover.as_ref().is_some_and(|it| it.is_for_shutdown);
    if group.standing.is_handing_over() || is_stopping || has_large_locks(group) {
        return Err(TransferError::Busy.into());
    }
    // Propose the current turn before the replica starts to refuse commands.
    host.flush();
    let cx = host.cx_mut();
    cx.groups[place].standing.ordered = Some(Box::new(Ordered {
        order: order.clone(),
        until: cx.refresh_monotonic().plus(timers::TRANSFER_DRAIN),
        has_begun: false,
    }));
    leadership::refresh(host, place);
    Ok(())
}

/// Starts the transfer of a group that is being handed over, if it has drained.
pub(super) fn try_transfer(host: &mut impl RaftHost, place: usize) {
    let parts = host.raft_parts();
    let local = &parts.cx.groups[place];
    if !local.is_drained()
        || local.has_messages_in_flight()
        || local.standing.has_abdicated
        || local.replica.transferring_to().is_some()
    {
        return;
    }
    let successor = successor(&parts, place);
    if successor.is_none() && local.standing.ordered.is_none() {
        return;
    }
    let RaftParts { raft, cx, .. } = parts;
    let now = cx.refresh_monotonic();
    let local = &mut cx.groups[place];
    let group = local.replica.group();
    if let Some(ordered) = &mut local.standing.ordered {
        match controller::carry_out(&ordered.order, &mut local.replica, now) {
            Ok(_) => {
                ordered.has_begun = true;
                cx.mark_ready(place);
            }
            // Retried when the log write has completed.
            Err(OrderRefused::Transfer(TransferError::Busy)) => {}
            Err(error) => {
                tracing::debug!(%group, %error, "ordered leadership transfer failed");
                local.standing.ordered = None;
                leadership::refresh(host, place);
            }
        }
    } else if let Some((to, node)) = successor {
        if let Err(error) = local.replica.transfer_leadership(to, now) {
            return tracing::debug!(%group, %error, "leadership transfer failed; will retry");
        }
        let handover = raft.handover.get_or_insert_default();
        *handover.transferred.entry(node).or_default() += 1;
        cx.mark_ready(place);
    }
}

/// The next leader: of the reachable voters that have caught up, a healthy one whose node has been
/// given the fewest groups. Only a node that shuts down settles for one that is no better off.
fn successor(parts: &RaftParts, place: usize) -> Option<(ReplicaId, NodeId)> {
    let (group, transport) = (&parts.cx.groups[place], parts.transport.as_ref()?);
    let mut eligible = group.standing.nodes.clone();
    let conditions = &parts.raft.conditions;
    let is_stopping = (parts.raft.handover.as_ref()).is_some_and(|it| it.is_for_shutdown);
    eligible.retain(|&(id, node)| {
        transport.is_connected(node)
            && (is_stopping || conditions.is_better_off(node))
            && !parts.shutdowns.has_left(node)
            && group.replica.could_take_over(id)
    });
    let transferred = |node| {
        parts
            .raft
            .handover
            .as_ref()?
            .transferred
            .get(&node)
            .copied()
    };
    // Workers count separately, so ties rotate by group: not all start with the same node.
    let rank = |at: &usize| {
        let rotation = (at + group.id.0 as usize) % eligible.len();
        let node = eligible[*at].1;
        (
            !conditions.is_well(node),
            transferred(node).unwrap_or(0),
            rotation,
        )
    };
    (0..eligible.len()).min_by_key(rank).map(|at| eligible[at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_cluster::{Epoch, GroupId};
    use ringfort_controller::Task;

    fn ordered(has_begun: bool) -> Ordered {
        let order = Order {
            to: NodeId(1),
            group: GroupId(0),
            term: Term(3),
            based_on: Epoch(1),
            task: Task::TransferLeader(ReplicaId(2)),
        };
        Ordered {
            order,
            until: Monotonic(timers::us(timers::TRANSFER_DRAIN)),
            has_begun,
        }
    }

    #[test]
    fn a_group_that_does_not_drain_in_time_accepts_commands_again() {
        let (leads, waits) = (Some(Term(3)), ordered(false));
        assert!(!waits.is_over(
            leads,
            false,
            Monotonic(timers::us(timers::TRANSFER_DRAIN) - 1)
        ));
        assert!(waits.is_over(leads, false, Monotonic(timers::us(timers::TRANSFER_DRAIN))));
    }

    #[test]
    fn a_started_transfer_is_not_bound_by_the_drain_timeout() {
        let (leads, begun) = (Some(Term(3)), ordered(true));
        assert!(!begun.is_over(
            leads,
            true,
            Monotonic(2 * timers::us(timers::TRANSFER_DRAIN))
        ));
        assert!(begun.is_over(leads, false, Monotonic(0)));
    }

    #[test]
    fn an_order_ends_with_the_term_of_its_leader() {
        for order in [ordered(false), ordered(true)] {
            assert!(order.is_over(None, true, Monotonic(0)));
            assert!(order.is_over(Some(Term(4)), true, Monotonic(0)));
        }
    }
}
