//! Decides which followers' acknowledgements a leader waits for.
//!
//! A quorum commits an entry, so in a group of three one follower is enough. Messages to and from
//! the other one are delayed by up to a millisecond, to share a frame with later traffic
//! (`FrameBuilder::push_deferrable`). If the awaited follower is silent, a commit pays that delay
//! once, or under load once in each direction. A follower with a read lease is always awaited.

use ringfort_cluster::replica::{LeaseMessage, Message, MessageType};
use ringfort_cluster::{NodeId, ReplicaId};

use crate::group::GroupReplica;

/// Whether the sender, on node `me`, waits for the response of node `to` to this message.
pub(super) fn is_awaited(
    group: &GroupReplica,
    message: &Message,
    me: NodeId,
    to: NodeId,
    is_up: impl Fn(NodeId) -> bool,
) -> bool {
    match message.msg_type {
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => false,
        MessageType::MsgAppend => {
            let members = &group.membership;
            let last = message.entries.last().map(|entry| entry.index);
            // A follower that is catching up is sent more with each response.
            if last != Some(group.replica.last_index().get()) || !members.outgoing.is_empty() {
                return true;
            }
            if group.replica.has_granted_read_lease(ReplicaId(message.to)) {
                return true;
            }
            let voters = members.voters.iter().filter_map(|&id| group.node_of(id));
            members.voters.contains(&ReplicaId(message.to))
                && is_in_quorum(voters, members.voters.len(), me, to, is_up)
        }
        _ => !matches!(LeaseMessage::of(message), Some(LeaseMessage::Commit(_))),
    }
}

/// Whether node `to` is in the leader's preferred quorum of `count` voters: the reachable nodes
/// whose IDs are closest to its own. All groups led by a node thus prefer the same followers, and
/// two close nodes prefer each other, so that entries and acknowledgements share frames.
fn is_in_quorum(
    voters: impl Iterator<Item = NodeId>,
    count: usize,
    me: NodeId,
    to: NodeId,
    is_up: impl Fn(NodeId) -> bool,
) -> bool {
    let distance = |node: NodeId| node.0 ^ me.0;
    let is_closer = |node: &NodeId| *node != me && distance(*node) < distance(to) && is_up(*node);
    voters.filter(is_closer).count() < count / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needed(nodes: &[u128], me: u128, up: &[u128]) -> Vec<u128> {
        let voters = || nodes.iter().copied().map(NodeId);
        let is_up = |node: NodeId| up.contains(&node.0);
        let is_it = |&to: &u128| {
            to != me && is_in_quorum(voters(), nodes.len(), NodeId(me), NodeId(to), is_up)
        };
        nodes.iter().copied().filter(is_it).collect()
    }

    #[test]
    fn a_leader_waits_for_just_enough_followers_for_a_quorum() {
        let all = [10, 20, 30, 40, 50];
        assert_eq!(needed(&all[..3], 10, &all), [30]);
        assert_eq!(needed(&all[..3], 20, &all), [30]);
        assert_eq!(needed(&all[..3], 30, &all), [20], "each other");
        assert_eq!(needed(&all[..2], 20, &all), [10]);
        assert_eq!(needed(&all[..4], 40, &all), [10, 30]);
        assert_eq!(needed(&all, 30, &all), [10, 20]);
    }

    #[test]
    fn unreachable_nodes_do_not_count_towards_the_quorum() {
        assert_eq!(needed(&[10, 20, 30], 10, &[20]), [20, 30]);
        assert_eq!(
            needed(&[10, 20, 30, 40, 50], 10, &[20, 40, 50]),
            [20, 30, 40]
        );
    }
}
