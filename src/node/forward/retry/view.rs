//! What the forwarding state reads of its worker.

use ringfort_cluster::{Epoch, GroupId, Monotonic, NodeId, ReplicaId};

use crate::state::execution::Occupancy;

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
