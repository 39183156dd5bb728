//! What the topology stores for placement by capacity. It is kept among the cluster's settings,
//! because the node record that older versions read has no fields for it.

use super::{Node, Topology};
use crate::meta::{MetaCommand, MetadataKey};
use crate::{NodeId, Old, SLOTS};

/// Present if default weights follow memory limits. Once the limits differ, its value is the limit that corresponds to
/// the default weight.
const WEIGHT_UNIT: &str = "ringfort.weight-unit";
/// Key prefix, followed by a node's id. The value is the weight derived from its limit, if that differs from the
/// announced one.
const WEIGHT: &str = "ringfort.weight.";
/// Key prefix, followed by the id of a node that gives up its replicas even if they fit nowhere else.
const FORCED_DRAIN: &str = "ringfort.forced-drain.";

impl Topology {
    /// Makes default weights follow memory limits. Only for a cluster that is being created: in an existing one it
    /// would move data.
    pub fn weigh_by_memory(&mut self) {
        if !Old::NodesReportNoUsage.is_in(self.semantics) {
            self.settings.insert(WEIGHT_UNIT.into(), Vec::new());
        }
    }

    pub fn weighs_by_memory(&self) -> bool {
        self.settings.contains_key(WEIGHT_UNIT)
    }

    pub fn weight_unit_bytes(&self) -> Option<u64> {
        self.stored_number(WEIGHT_UNIT).filter(|bytes| *bytes > 0)
    }

    /// How much a node should hold, relative to the others. At least 1.
    #[must_use]
    pub fn weight_of(&self, node: &Node) -> u16 {
        let stored = self.stored_number(&format!("{WEIGHT}{}", node.id));
        stored.unwrap_or(node.weight).max(1)
    }

    pub fn set_weight_unit(bytes: u64) -> MetaCommand {
        store_number(WEIGHT_UNIT.into(), Some(bytes))
    }

    pub fn set_weight(node: &Node, weight: u16) -> MetaCommand {
        let stored = (weight != node.weight).then_some(weight.into());
        store_number(format!("{WEIGHT}{}", node.id), stored)
    }

    /// Whether a draining node gives up even the replicas that fit nowhere else.
    #[must_use]
    pub fn is_drain_forced(&self, node: NodeId) -> bool {
        self.settings.contains_key(&format!("{FORCED_DRAIN}{node}"))
    }

    /// Returns whether anything changed.
    pub(crate) fn set_drain_forced(&mut self, node: NodeId, is_forced: bool) -> bool {
        let name = format!("{FORCED_DRAIN}{node}");
        if !is_forced {
            return self.settings.remove(&name).is_some();
        }
        let is_new = !Old::NodesReportNoUsage.is_in(self.semantics)
            && self.settings.insert(name.clone(), Vec::new()).is_none();
        if is_new && !super::metadata_fits(&self.settings) {
            self.settings.remove(&name);
            return false;
        }
        is_new
    }

    /// Drops the items of a node that has been removed.
    pub(crate) fn forget_capacity(&mut self, node: NodeId) {
        self.set_drain_forced(node, false);
        self.settings.remove(&format!("{WEIGHT}{node}"));
    }

    /// The number of slots of each group. Founding shards with their own groups all count as equally wide.
    pub fn slot_counts(&self) -> Vec<u64> {
        let is_uneven = !self.splits.is_empty() || self.sharing.is_some();
        let Some(map) = is_uneven.then(|| self.group_map()).flatten() else {
            let groups = self.groups.len();
            return vec![u64::from(SLOTS) / groups.max(1) as u64; groups];
        };
        let width = |group: &_| map.slots(*group).map_or(0, crate::SlotSet::len) as u64;
        map.remembered().iter().map(width).collect()
    }

    fn stored_number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        let text = std::str::from_utf8(self.settings.get(name)?);
        text.ok()?.parse().ok()
    }
}

fn store_number(name: String, value: Option<u64>) -> MetaCommand {
    MetaCommand::SetItem {
        map: MetadataKey::Settings,
        name,
        value: value.map(|it| it.to_string().into_bytes()),
    }
}
