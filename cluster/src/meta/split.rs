//! The commands that begin and end the split of a shard. `controller::splits` drives it in between.

use super::apply::ApplyResult;
use super::MetaError;
use crate::slot::Split;
use crate::topology::Topology;
use crate::types::{Epoch, GroupId, ShardId, Slot};
use crate::Old;

impl Topology {
    pub(super) fn begin_split(&mut self, parent: ShardId, at: Slot) -> ApplyResult {
        let split = Split { parent, at };
        if self.splitting == Some(split) || self.splits.contains(&split) {
            return Ok(false);
        }
        if Old::ShardsAreNotSplit.is_in(self.semantics) {
            return Err(MetaError::SplitsUnsupported);
        }
        let map = self.shard_map().ok_or(MetaError::NotFormed)?;
        map.with_split(split)?;
        if self.sharing.is_some() {
            self.splits.push(split);
            return Ok(true);
        }
        if let Some(other) = self.splitting {
            return Err(MetaError::SplitUnderWay(other.parent));
        }
        self.splitting = Some(split);
        Ok(true)
    }

    /// The child has the members that the parent had when it applied the split. Those are the recorded ones: the split is ordered
    /// for the recorded membership, and the parent's leader refuses to change it until it has seen this command.
    pub(super) fn end_split(&mut self, child: GroupId) -> ApplyResult {
        if Some(&child) <= self.groups.ids().last() {
            return Ok(false);
        }
        let pending = self.pending_child().filter(|it| it.1 == child);
        let (parent, _) = pending.ok_or(MetaError::NoSuchGroup(child))?;
        let mut place = self.groups[parent].clone();
        let members = place.members.all();
        place.replicas.retain(|id, _| members.contains(id));
        // Even if the parent was reset, the child's replicas must not start as the members of an empty group.
        for replica in place.replicas.values_mut() {
            replica.based_on = Epoch::ZERO;
        }
        let destination = self.complete_regroup().and_then(|it| it.destination);
        if let Some(desired) =
            destination.filter(|it| it.nodes().all(|node| self.nodes.contains_key(&node)))
        {
            place.desired = desired;
        }
        self.groups.insert(child, place);
        self.splits.extend(self.splitting.take());
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::MetaCommand;
    use crate::topology::{ClusterId, Node, NodePorts};
    use crate::NodeId;

    fn formed() -> Topology {
        let mut topology = Topology::default();
        let init = MetaCommand::Init {
            cluster_id: ClusterId(1),
            shards: 2,
            replicas: 3,
            node: Node::new(NodeId(1), "host", NodePorts::default()),
        };
        topology.apply(&init).unwrap();
        topology
    }

    fn begin(topology: &mut Topology, shard: u16, at: u16) -> Result<bool, MetaError> {
        let (shard, at) = (ShardId(shard), Slot(at));
        Ok(topology
            .apply(&MetaCommand::BeginSplit { shard, at })?
            .changed)
    }

    fn end(topology: &mut Topology, child: u32) -> Result<bool, MetaError> {
        let child = GroupId(child);
        Ok(topology.apply(&MetaCommand::EndSplit { child })?.changed)
    }

    #[test]
    fn the_child_is_placed_like_its_parent_and_both_commands_can_be_repeated() {
        let mut topology = formed();
        assert_eq!(begin(&mut topology, 1, 9000), Ok(true));
        assert_eq!(begin(&mut topology, 1, 9000), Ok(false));
        assert_eq!(topology.shard_map().unwrap().shards(), 2);
        assert_eq!(topology.place(GroupId(2)), None);
        let parent = topology.place(GroupId(1)).cloned();
        assert_eq!(topology.place_or_parents(GroupId(2)), parent.as_ref());
        assert_eq!(end(&mut topology, 2), Ok(true));
        assert_eq!(end(&mut topology, 2), Ok(false));
        assert_eq!(begin(&mut topology, 1, 9000), Ok(false));
        assert_eq!(topology.place(GroupId(2)), parent.as_ref());
        let range = topology.shard_map().unwrap().range(ShardId(2));
        assert_eq!(range, Some(9000..=16_383));
    }

    #[test]
    fn impossible_splits_are_refused() {
        let mut topology = formed();
        assert!(matches!(
            begin(&mut topology, 0, 9000),
            Err(MetaError::Split(_))
        ));
        assert_eq!(
            end(&mut topology, 2),
            Err(MetaError::NoSuchGroup(GroupId(2)))
        );
        begin(&mut topology, 0, 100).unwrap();
        let under_way = MetaError::SplitUnderWay(ShardId(0));
        assert_eq!(begin(&mut topology, 1, 9000), Err(under_way));
        let mut old = formed();
        old.semantics = Old::ShardsAreNotSplit.versions()[0].into();
        assert_eq!(begin(&mut old, 0, 100), Err(MetaError::SplitsUnsupported));
    }

    #[test]
    fn only_a_topology_with_splits_has_the_newer_encoding() {
        let mut topology = formed();
        for schema in [1, 2, 2] {
            let bytes = topology.encode().unwrap();
            assert_eq!(bytes[1], schema);
            assert_eq!(Topology::decode(&bytes).as_ref(), Ok(&topology));
            let _ = end(&mut topology, 2);
            begin(&mut topology, 0, 100).unwrap();
        }
        topology.splits[0].at = Slot(9000);
        assert!(Topology::decode(&topology.encode().unwrap()).is_err());
    }
}
