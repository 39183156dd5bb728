//! Applies a command to a topology. Every command is fully validated before it changes anything. This file handles
//! nodes, metadata and cluster-wide parameters; `record` handles groups and their replicas.

use super::{MetaCommand, MetaError, MetaReply, MetadataKey};
use crate::slot::ShardMap;
use crate::topology::{
    metadata_fits, takes_reserve, ClusterId, GroupPlacement, Node, Receipt, Topology,
    NAME_BYTES_MAX, NODES_MAX, NODES_REMOVED_MAX, REPLICAS_MAX,
};
use crate::types::Epoch;
use crate::{NodeId, Old};

/// Whether anything changed.
pub(super) type ApplyResult = Result<bool, MetaError>;

impl Topology {
    /// Applies a command.
    ///
    /// # Errors
    /// If the command is refused. The topology is then unchanged.
    pub fn apply(&mut self, command: &MetaCommand) -> Result<MetaReply, MetaError> {
        let changed = match command {
            MetaCommand::Init {
                cluster_id,
                shards,
                replicas,
                node,
            } => self.init(*cluster_id, *shards, *replicas, node)?,
            _ if !self.is_formed() => return Err(MetaError::NotFormed),
            MetaCommand::Join { cluster_id, node } => self.join(*cluster_id, node)?,
            MetaCommand::Update { node } => self.update(node)?,
            MetaCommand::Leave { node, force } => self.leave(*node, *force)?,
            MetaCommand::Stay { node } => self.stay(*node)?,
            MetaCommand::Remove { node } => self.remove(*node)?,
            MetaCommand::SetItem { map, name, value } => self.set_items(*map, [(name, value)])?,
            MetaCommand::SetItems {
                map,
                based_on,
                items,
            } => self.set_items_based_on(*based_on, *map, items)?,
            MetaCommand::SetItemsWithReceipt {
                map,
                based_on,
                items,
                number,
                reply,
            } => {
                self.set_items_based_on(*based_on, *map, items)?;
                self.receipts.add(Receipt {
                    number: *number,
                    epoch: self.epoch.next(),
                    reply: reply.clone(),
                });
                true
            }
            MetaCommand::SetReplicas { replicas } => self.set_replicas(*replicas)?,
            MetaCommand::RaiseSemantics { semantics } => self.raise_semantics(*semantics)?,
            MetaCommand::SetDesiredPlacements { placements } => {
                self.set_desired_placements(placements)?
            }
            MetaCommand::SetLayout(layout) => self.set_layout(layout)?,
            MetaCommand::Allot {
                group: group_id,
                node,
                replica,
            } => self.allot(*group_id, *node, *replica)?,
            MetaCommand::RecordMembership {
                group: group_id,
                members,
                changed,
            } => self.record_membership(*group_id, members, *changed)?,
            MetaCommand::MarkLost {
                group: group_id,
                replica,
            } => self.mark_lost(*group_id, *replica)?,
            MetaCommand::Recover(recovery) => self.recover(recovery)?,
            MetaCommand::Heal(command) => self.heal(command)?,
            &MetaCommand::BeginSplit {
                shard: group_id,
                at,
            } => self.begin_split(group_id, at)?,
            MetaCommand::EndSplit { child } => self.end_split(*child)?,
            MetaCommand::Exclude { requests, confirms } => self.exclude(requests, *confirms)?,
            MetaCommand::ShareGroups => self.share_groups()?,
            MetaCommand::BeginRegroup {
                based_on,
                change,
                destination,
            } => self.begin_regroup(*based_on, change, destination.as_ref())?,
            MetaCommand::EndJoin { version } => {
                *version == self.map_version().next() && self.end_join()
            }
            MetaCommand::Retire { group } => self.retire(*group)?,
            MetaCommand::ForgetChanges { up_to } => self.forget_changes(*up_to)?,
        };
        if changed {
            self.epoch = self.epoch.next();
        }
        let epoch = self.epoch;
        Ok(MetaReply { epoch, changed })
    }

    fn init(
        &mut self,
        cluster_id: ClusterId,
        shards: u32,
        replicas: u8,
        node: &Node,
    ) -> ApplyResult {
        if self.is_formed() {
            let again = cluster_id == self.cluster_id && self.nodes.contains_key(&node.id);
            return if again {
                Ok(false)
            } else {
                Err(MetaError::AlreadyFormed(self.cluster_id))
            };
        }
        let map = ShardMap::new(shards)?;
        check_replicas(replicas)?;
        node.check()?;
        *self = Self {
            epoch: Epoch::ZERO,
            cluster_id,
            replicas,
            semantics: node.semantics,
            nodes: [(node.id, as_new(node))].into(),
            groups: map
                .iter()
                .map(|_| GroupPlacement::beginning_on(node.id))
                .collect(),
            meta: GroupPlacement::beginning_on(node.id),
            ..Self::default()
        };
        Ok(true)
    }

    fn join(&mut self, cluster_id: Option<ClusterId>, node: &Node) -> ApplyResult {
        let ours = self.cluster_id;
        if let Some(theirs) = cluster_id.filter(|&theirs| theirs != ours) {
            return Err(MetaError::OtherCluster { theirs, ours });
        }
        if let Some(&epoch) = self.removed.get(&node.id) {
            return Err(MetaError::Removed(node.id, epoch));
        }
        if self.nodes.contains_key(&node.id) {
            return self.update(node);
        }
        if self.nodes.len() >= NODES_MAX {
            return Err(MetaError::TooManyNodes);
        }
        self.check_node(node)?;
        self.note_join();
        self.nodes.insert(node.id, as_new(node));
        self.suspect_others_at(node);
        Ok(true)
    }

    fn update(&mut self, node: &Node) -> ApplyResult {
        let known = self.node(node.id)?;
        let next = Node {
            draining: known.draining,
            ..as_new(node)
        };
        if *known == next {
            return Ok(false);
        }
        self.check_node(node)?;
        self.nodes.insert(node.id, next);
        self.suspect_others_at(node);
        Ok(true)
    }

    fn check_node(&self, node: &Node) -> Result<(), MetaError> {
        node.check()?;
        if node.semantics < self.semantics {
            return Err(MetaError::TooOld {
                node: node.id,
                knows: node.semantics,
                uses: self.semantics,
            });
        }
        Ok(())
    }

    /// Marks the other nodes with this node's address as suspect, because they can no longer be there.
    fn suspect_others_at(&mut self, node: &Node) {
        for other in self.nodes.values_mut() {
            other.suspect |= other.id != node.id && other.has_address_of(node);
        }
    }

    pub(super) fn node(&self, id: NodeId) -> Result<&Node, MetaError> {
        self.nodes.get(&id).ok_or(MetaError::NoSuchNode(id))
    }

    fn leave(&mut self, id: NodeId, force: bool) -> ApplyResult {
        if self.node(id)?.draining {
            return Ok(force && self.set_drain_forced(id, true));
        }
        let left = self.staying().filter(|node| node.id != id).count();
        let needed = usize::from(self.replicas).min(left + 1);
        match left {
            0 => return Err(MetaError::LastNode),
            left if left < needed && !force => {
                let replicas = self.replicas;
                return Err(MetaError::TooFewNodes { left, replicas });
            }
            _ => {}
        }
        self.set_drain_forced(id, force);
        Ok(self.set_draining(id, true))
    }

    fn stay(&mut self, id: NodeId) -> ApplyResult {
        let draining = self.node(id)?.draining;
        self.set_drain_forced(id, false);
        Ok(draining && self.set_draining(id, false))
    }

    fn set_draining(&mut self, id: NodeId, draining: bool) -> bool {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.draining = draining;
        }
        true
    }

    fn remove(&mut self, id: NodeId) -> ApplyResult {
        if self.removed.contains_key(&id) {
            return Ok(false);
        }
        if !self.node(id)?.draining {
            return Err(MetaError::NotDraining(id));
        }
        let groups = self.groups_that_need(id);
        if groups > 0 {
            return Err(MetaError::StillHolds { node: id, groups });
        }
        self.note_removed(id);
        Ok(true)
    }

    /// Removes a node and records its id, so that it cannot rejoin.
    pub(super) fn note_removed(&mut self, id: NodeId) {
        self.nodes.remove(&id);
        self.forget_capacity(id);
        if self.removed.len() >= NODES_REMOVED_MAX {
            let oldest = self.removed.iter().min_by_key(|&(_, epoch)| epoch);
            if let Some(oldest) = oldest.map(|(&id, _)| id) {
                self.removed.remove(&oldest);
            }
        }
        self.removed.insert(id, self.epoch.next());
    }

    /// The nodes that are not draining.
    pub fn staying(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| !node.draining)
    }

    fn set_items_based_on(
        &mut self,
        asked: Epoch,
        map: MetadataKey,
        items: &[(String, Option<Vec<u8>>)],
    ) -> ApplyResult {
        let now = self.epoch;
        if asked != now {
            return Err(MetaError::MovedOn { asked, now });
        }
        self.set_items(map, items.iter().map(|(name, value)| (name, value)))
    }

    fn set_items<'a>(
        &mut self,
        map: MetadataKey,
        items: impl IntoIterator<Item = (&'a String, &'a Option<Vec<u8>>)>,
    ) -> ApplyResult {
        let keeps_reserve = matches!(map, MetadataKey::Settings)
            && !Old::SettingsKeepNoReserve.is_in(self.semantics);
        let map = match map {
            MetadataKey::Settings => &mut self.settings,
            MetadataKey::Users => &mut self.users,
            MetadataKey::Functions => &mut self.functions,
            MetadataKey::Indexes => &mut self.indexes,
        };
        let mut next = map.clone();
        for (name, value) in items {
            if name.is_empty() || name.len() > NAME_BYTES_MAX {
                return Err(MetaError::NameLength(name.len()));
            }
            match value {
                Some(value) => next.insert(name.clone(), value.clone()),
                None => next.remove(name),
            };
        }
        if *map == next {
            return Ok(false);
        }
        if !metadata_fits(&next) || keeps_reserve && takes_reserve(map, &next) {
            return Err(MetaError::MetadataFull);
        }
        *map = next;
        Ok(true)
    }

    fn set_replicas(&mut self, replicas: u8) -> ApplyResult {
        check_replicas(replicas)?;
        Ok(std::mem::replace(&mut self.replicas, replicas) != replicas)
    }

    fn raise_semantics(&mut self, asked: u32) -> ApplyResult {
        let current = self.semantics;
        if asked == current {
            return Ok(false);
        }
        if asked < current {
            return Err(MetaError::SemanticsNotNewer { asked, current });
        }
        if let Some(old) = self.nodes.values().find(|node| node.semantics < asked) {
            return Err(MetaError::TooOld {
                node: old.id,
                knows: old.semantics,
                uses: asked,
            });
        }
        self.semantics = asked;
        Ok(true)
    }
}

fn check_replicas(replicas: u8) -> Result<(), MetaError> {
    match replicas {
        1..=REPLICAS_MAX => Ok(()),
        _ => Err(MetaError::Replicas(replicas)),
    }
}

/// A node's own description, with the flags that only the cluster sets cleared.
fn as_new(node: &Node) -> Node {
    Node {
        draining: false,
        suspect: false,
        ..node.clone()
    }
}
