//! The commands of self-healing, and what the topology stores for it. [`crate::heal`] decides when they are proposed.

use std::collections::BTreeMap;

use super::apply::ApplyResult;
use super::MetaError;
use crate::topology::{metadata_fits, MetadataMap, Topology, REPLICAS_MAX};
use crate::types::{Epoch, GroupId, ReplicaId};
use crate::NodeId;
use bincode::{Decode, Encode};

/// The cluster setting that exists while leases are on. Its value is the epoch at which they were turned on.
const LEASES: &str = "ringfort.leases";
/// It exists if they are the short ones. That changes only while leases are off.
const SHORT_LEASES: &str = "ringfort.short-leases";
/// Key prefix, followed by the id of a node that has confirmed them.
const CONFIRMED: &str = "ringfort.leases.";

/// A step of self-healing. Each names the state for which it was decided and is a no-op in any other, so it is safe to
/// repeat or delay.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum HealCommand {
    /// Sets whether nodes serve only under a lease. Turning leases off takes two of these commands; the first only
    /// clears the confirmations. A meta group that restarts without its last entry thus never relies on a node that has
    /// stopped requesting leases.
    SetLeases(bool),
    /// These nodes have persisted that leases are on since this epoch.
    ConfirmLeases { since: Epoch, nodes: Vec<NodeId> },
    /// All replicas of these shards are lost. Each shard is paired with its expected next replica id.
    Abandon(Vec<(GroupId, ReplicaId)>),
    /// These abandoned shards restart empty, with voters on these nodes under the next replica ids.
    Reset(Vec<(GroupId, ReplicaId, Vec<NodeId>)>),
    /// The undated shards of [`Topology::resets`] restarted at this time. There are none before semantics version 9.
    DateResets { unix_ms: u64 },
    /// Like `SetLeases(true)`, with [short leases](Topology::has_short_leases).
    SetShortLeases,
}

impl Topology {
    /// The epoch since which nodes serve only under a lease; `None` if leases are off.
    #[must_use]
    pub fn leases_since(&self) -> Option<Epoch> {
        let text = std::str::from_utf8(self.settings.get(LEASES)?).ok()?;
        text.parse().ok().map(Epoch)
    }

    /// Whether leases are short, as in a cache with one replica, where every lost node needs a reset.
    #[must_use]
    pub fn has_short_leases(&self) -> bool {
        self.settings.contains_key(SHORT_LEASES)
    }

    /// Whether a node is known to stop serving when its lease ends.
    #[must_use]
    pub fn has_confirmed_leases(&self, node: NodeId) -> bool {
        self.settings.contains_key(&format!("{CONFIRMED}{node}"))
    }

    pub(super) fn heal(&mut self, command: &HealCommand) -> ApplyResult {
        match command {
            HealCommand::SetLeases(on) => self.set_leases(*on, false),
            HealCommand::SetShortLeases => self.set_leases(true, true),
            HealCommand::ConfirmLeases { since, nodes } => self.confirm_leases(*since, nodes),
            HealCommand::Abandon(groups) => Ok(self.abandon(groups)),
            HealCommand::Reset(groups) => self.reset(groups),
            HealCommand::DateResets { unix_ms } => Ok(self.date_resets(*unix_ms)),
        }
    }

    fn set_leases(&mut self, on: bool, are_short: bool) -> ApplyResult {
        if on == self.leases_since().is_some() {
            return Ok(false);
        }
        let mut next = self.settings.clone();
        next.retain(|name, _| !name.starts_with(CONFIRMED));
        if on {
            next.insert(LEASES.into(), self.epoch.next().to_string().into_bytes());
            next.extend(are_short.then(|| (SHORT_LEASES.into(), Vec::new())));
        } else if next.len() == self.settings.len() {
            next.remove(LEASES);
            next.remove(SHORT_LEASES);
        }
        self.replace_settings(next)
    }

    fn confirm_leases(&mut self, since: Epoch, nodes: &[NodeId]) -> ApplyResult {
        if self.leases_since() != Some(since) {
            return Ok(false);
        }
        let mut next = self.settings.clone();
        // Rebuild the list, which drops the nodes that have left.
        next.retain(|name, _| !name.starts_with(CONFIRMED));
        for node in self.nodes.keys() {
            if nodes.contains(node) || self.has_confirmed_leases(*node) {
                next.insert(format!("{CONFIRMED}{node}"), Vec::new());
            }
        }
        self.replace_settings(next)
    }

    pub(super) fn replace_settings(&mut self, next: MetadataMap) -> ApplyResult {
        if !metadata_fits(&next) {
            return Err(MetaError::MetadataFull);
        }
        Ok(std::mem::replace(&mut self.settings, next) != self.settings)
    }

    fn abandon(&mut self, groups: &[(GroupId, ReplicaId)]) -> bool {
        let mut changed = false;
        for (group, next) in groups {
            let place = self.groups.of_mut(*group);
            let place = place.filter(|place| place.next_replica == *next);
            for replica in place.into_iter().flat_map(|it| it.replicas.values_mut()) {
                changed |= !std::mem::replace(&mut replica.lost, true);
            }
        }
        changed
    }

    fn reset(&mut self, groups: &[(GroupId, ReplicaId, Vec<NodeId>)]) -> ApplyResult {
        for (group, _, nodes) in groups {
            let is_sorted = nodes.windows(2).all(|pair| pair[0] < pair[1]);
            if !is_sorted || !(1..=2 * usize::from(REPLICAS_MAX)).contains(&nodes.len()) {
                return Err(MetaError::UnsoundMembership(*group));
            }
            nodes
                .iter()
                .try_for_each(|node| self.node(*node).map(drop))?;
        }
        let is_due = |(group, next, _): &&(GroupId, ReplicaId, _)| {
            let place = self.groups.of(*group);
            place
                .is_some_and(|it| it.next_replica == *next && it.is_abandoned() && !it.is_retired())
        };
        let due: BTreeMap<_, _> = groups.iter().filter(is_due).map(|it| (it.0, it)).collect();
        self.note_restarts(&due.keys().copied().collect::<Vec<_>>())?;
        // The new replicas count their epochs from the recorded one, which the old ones may have passed.
        let mut exclusions = self.exclusions();
        let child = self
            .pending_child()
            .filter(|it| due.contains_key(&it.0))
            .map(|it| it.1);
        exclusions.retain(|group, _| !due.contains_key(group) && Some(*group) != child);
        if !due.is_empty() {
            self.store_exclusions(exclusions)?;
        }
        for (group, next, nodes) in due.values() {
            let place = &mut self.groups[*group];
            place.restart(nodes, *next, place.changed.next());
        }
        self.count_reset(self.shards_in(due.keys().copied()));
        self.note_restarts_in_join(due.keys().copied());
        Ok(!due.is_empty())
    }
}
