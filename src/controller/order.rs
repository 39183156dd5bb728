//! The controller's orders to a group's leader, and how the leader executes or refuses them. An order may be delayed or
//! duplicated, so it names the term and membership that it was issued for, and is refused under any other.

use super::{decode, encode, ControllerMessageError};
use bincode::{Decode, Encode};
use ringfort_cluster::replica::{
    ChangeError, ChangeTicket, MembershipChange, Replica, TransferError,
};
use ringfort_cluster::topology::REPLICAS_MAX;
use ringfort_cluster::types::{Epoch, GroupId, Monotonic, ReplicaId, Term};
use ringfort_cluster::{MapVersion, NodeId};

/// The maximum number of promotions, and of demotions, in one order.
const VOTES_MAX: usize = REPLICAS_MAX as usize * 2;

/// An instruction to a group's leader.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Order {
    /// The node that leads the group.
    pub to: NodeId,
    pub group: GroupId,
    /// The term in which it leads.
    pub term: Term,
    /// The membership epoch that the order is based on.
    pub based_on: Epoch,
    pub task: Task,
}

/// What to do.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Task {
    /// Add a learner, whose id the meta group has allocated.
    AddLearner(ReplicaId),
    /// Promote and demote atomically.
    ChangeVoters {
        promote: Vec<ReplicaId>,
        demote: Vec<ReplicaId>,
    },
    /// Remove a learner.
    Remove(ReplicaId),
    /// Transfer leadership.
    TransferLeader(ReplicaId),
    /// Log the division in progress, which creates this group.
    Split(GroupId),
    /// Freeze for the join in progress, which leads to this version of the group map.
    Freeze(MapVersion),
}

/// The operation that an order has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BegunOrder {
    /// A membership change, whose outcome the ticket determines.
    Change(ChangeTicket),
    Transfer,
    /// The node logs the split entry once the group has no transaction in progress.
    Split,
}

/// Why an order was refused. Nothing has changed, and the next report leads to a new order.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OrderRefused {
    #[error("command for {} was sent to a different group", .0.name())]
    OtherGroup(GroupId),
    #[error("this replica does not lead the group in term {0}")]
    OtherTerm(Term),
    #[error("command is based on membership {based_on}, but the current one is {now}")]
    OtherMembership { based_on: Epoch, now: Epoch },
    #[error("the group is being split")]
    Splitting,
    #[error("the group is not ready to be split")]
    NotReadyToSplit,
    #[error("the node of the new voter is impaired or stopping")]
    Unfit,
    #[error("{0}")]
    Change(#[from] ChangeError),
    #[error("{0}")]
    Transfer(#[from] TransferError),
}

impl Order {
    /// Encodes the order.
    ///
    /// # Errors
    /// Never, for an order within its limits.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Decodes the output of [`Order::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or exceeds a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let order: Self = decode(bytes)?;
        match &order.task {
            Task::ChangeVoters { promote, demote }
                if promote.len() > VOTES_MAX || demote.len() > VOTES_MAX =>
            {
                Err(ControllerMessageError::Unsound("number of votes"))
            }
            _ => Ok(order),
        }
    }
}

/// Checks that an order matches this replica's current state, and that a transfer or split that it asks for could
/// start.
///
/// # Errors
/// [`OrderRefused`].
pub fn check(order: &Order, replica: &Replica) -> Result<(), OrderRefused> {
    if replica.group() != order.group {
        return Err(OrderRefused::OtherGroup(order.group));
    }
    if !replica.is_leader() || replica.term() != order.term {
        return Err(OrderRefused::OtherTerm(order.term));
    }
    // Invariant 8: one step at a time, each on the membership that it was planned for.
    let (based_on, epoch) = (order.based_on, replica.epoch());
    if based_on != epoch {
        let now = epoch;
        return Err(OrderRefused::OtherMembership { based_on, now });
    }
    match order.task {
        Task::TransferLeader(to) => Ok(replica.check_transfer(to)?),
        Task::Split(_) | Task::Freeze(_)
            if replica.is_changing() || replica.transferring_to().is_some() =>
        {
            Err(OrderRefused::NotReadyToSplit)
        }
        _ => Ok(()),
    }
}

/// Executes an order on the group's leader.
///
/// # Errors
/// [`OrderRefused`]; nothing has changed.
pub fn carry_out(
    order: &Order,
    replica: &mut Replica,
    now: Monotonic,
) -> Result<BegunOrder, OrderRefused> {
    check(order, replica)?;
    let voters = replica.membership().voters.len();
    let change = match &order.task {
        Task::AddLearner(id) => MembershipChange::AddLearner(*id),
        Task::Remove(id) => MembershipChange::Remove(*id),
        Task::TransferLeader(to) => {
            replica.transfer_leadership(*to, now)?;
            return Ok(BegunOrder::Transfer);
        }
        Task::Split(_) | Task::Freeze(_) => return Ok(BegunOrder::Split),
        Task::ChangeVoters { promote, demote } => match (&promote[..], &demote[..]) {
            // Changing a single voter needs no joint membership, except to or from a pair: one of its voters may be a quorum.
            ([id], []) if voters > 2 => MembershipChange::Promote(*id),
            ([], [id]) if voters > 3 => MembershipChange::Demote(*id),
            _ => MembershipChange::ChangeVoters {
                promote: promote.clone(),
                demote: demote.clone(),
            },
        },
    };
    Ok(BegunOrder::Change(replica.propose_change(change)?))
}
