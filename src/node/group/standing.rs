//! A replica's role in its Raft group, cached for the request path. `raft` keeps it up to date.

use ringfort_cluster::entry::RegroupEntry;
use ringfort_cluster::{Epoch, Index, Monotonic, NodeId, ReplicaId, Term};
use ringfort_controller::Order;
use ringfort_store::Digest;

use super::GroupReplica;

/// The fields that every command reads come last; see [`GroupReplica`].
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct GroupStanding {
    /// The term in which it leads.
    pub(crate) term: Option<Term>,
    /// The last term in which it has led and no longer does, since the node started.
    pub(crate) former_term: Option<Term>,
    /// `decides_alone` when eviction last set the access rules.
    pub(crate) access_rules_for: Option<bool>,
    /// The node of the leader.
    pub(crate) leader: Option<NodeId>,
    /// A leadership transfer that the controller has ordered. It accepts no commands meanwhile.
    pub(crate) ordered: Option<Box<Ordered>>,
    /// A split that it is about to log as the leader, or has logged.
    pub(crate) splitting: Option<Box<Splitting>>,
    /// Its part in a comparison of the replicas.
    pub(crate) awaited: Awaited,
    /// The nodes of the other replicas.
    pub nodes: Vec<(ReplicaId, NodeId)>,
    /// It is in the turn's list of ready replicas.
    pub(crate) is_stirred: bool,
    /// It was elected, and serves once this node's wall clock has been compared with the others.
    pub(crate) awaits_clock_check: bool,
    /// The node is shutting down or impaired: it accepts no commands and transfers its leadership.
    pub(crate) is_leaving: bool,
    /// It leads, and sends nothing for the rest of its term, so that it is replaced.
    pub(crate) has_abdicated: bool,
    /// The commands in flight that put back what was taken for a client that is gone. Reads run after them.
    pub(crate) put_backs: usize,
    /// Its slots are not those by which its worker routes commands, so it serves nothing.
    pub(crate) is_misaligned: bool,
    /// This node has a replica of the group.
    pub is_held: bool,
    /// It leads and has applied everything that was ever committed, so it may propose.
    pub leads: bool,
    /// It is the group's only member, so reads need no lease.
    pub decides_alone: bool,
}

impl GroupReplica {
    /// Whether it has proposed the entries of this term.
    #[inline]
    pub(crate) fn has_led(&self, term: Term) -> bool {
        [self.standing.term, self.standing.former_term].contains(&Some(term))
    }

    /// Whether this replica leads and accepts commands.
    #[inline]
    pub fn leads(&self) -> bool {
        self.standing.leads
    }

    /// Whether this replica is the only member of its group.
    pub(crate) fn decides_alone(&self) -> bool {
        let members = &self.membership;
        members.is_one_voter() && members.learners.is_empty() && self.standing.is_held
    }

    /// Whether a split keeps it from accepting commands.
    #[inline]
    pub(crate) fn is_closed_for_split(&self) -> bool {
        let splitting = self.standing.splitting.as_ref();
        self.standing.is_misaligned
            || splitting.is_some_and(|it| it.is_proposed)
            || self.delayed_bytes() > 0
    }

    /// See [`Locks::runs_long_since`](super::locks::Locks::runs_long_since).
    pub(crate) fn has_long_command(&self, since: Monotonic) -> bool {
        (self.locks.as_ref()).is_some_and(|it| it.runs_long_since(since))
    }

    /// Whether it leads, knows its present slots, and is not changing them.
    pub(crate) fn may_log_split(&self) -> bool {
        self.replica.is_leader()
            && self.replica.has_applied_own_term()
            && self.standing.splitting.is_none()
            && self.delayed_split().is_none()
    }

    /// Whether the applied state may be read now (invariant 6).
    #[inline]
    pub fn may_read(&self, now: Monotonic) -> bool {
        let standing = &self.standing;
        let has_lease = || self.replica.can_read(now) || planted!(ReadWithoutLease);
        standing.leads && (standing.decides_alone || has_lease())
            || planted!(ReadFromFollower) && standing.is_held
            || planted!(LeaseKeptInTransfer) && self.replica.transferring_to().is_some()
    }

    /// The node of a replica of this group, if known.
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let mut nodes = self.standing.nodes.iter();
        nodes.find(|(id, _)| *id == replica).map(|(_, node)| *node)
    }

    /// The node that leads the group, as far as this replica knows.
    pub(crate) fn leader_node(&self) -> Option<NodeId> {
        let leader = self.replica.leader().filter(|_| self.standing.is_held);
        self.node_of(leader?)
    }
}

/// A leadership transfer that the controller has ordered.
#[derive(Clone, Debug)]
pub(crate) struct Ordered {
    pub(crate) order: Order,
    /// The deadline for starting it.
    pub(crate) until: Monotonic,
    pub(crate) has_begun: bool,
}

/// A split at the leader.
#[derive(Clone, Debug)]
pub(crate) struct Splitting {
    pub(crate) entry: RegroupEntry,
    /// It is void in any other term, and under any other membership.
    pub(crate) term: Term,
    pub(crate) based_on: Epoch,
    pub(crate) ordered_at: Monotonic,
    /// The deadline for the transactions in progress. `None` while it waits for a long command, and other commands go on.
    pub(crate) until: Option<Monotonic>,
    pub(crate) is_proposed: bool,
}

/// A group's state in a comparison of its replicas. Checked after each applied entry.
#[derive(Clone, Debug, Default)]
pub enum Awaited {
    /// No comparison is under way.
    #[default]
    Nothing,
    /// It waits for the mark with this token.
    Mark(u64),
    /// The mark was applied, and the digest has started.
    Come(Box<Walk>),
}

/// The digest, in progress, of the state after an entry.
#[derive(Clone, Copy, Debug)]
pub struct Walk {
    pub(crate) index: Index,
    pub(crate) digest: Digest,
}
