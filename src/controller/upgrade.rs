//! Raises the cluster's semantics version.

use ringfort_cluster::entry::SEMANTICS_SERVED_MIN;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::Monotonic;

use super::{Controller, ControllerAction};

/// Raises the semantics version as soon as every node supports a newer one.
pub(super) fn newer_semantics(topology: &Topology) -> Option<MetaCommand> {
    let known = topology.nodes.values().map(|node| node.semantics);
    let semantics = known.min()?;
    (semantics > topology.semantics).then_some(MetaCommand::RaiseSemantics { semantics })
}

/// Whether an action may be taken while the topology [is too old](Topology::is_too_old).
pub(super) fn is_step(action: &ControllerAction) -> bool {
    use MetaCommand::{RaiseSemantics, Update};
    matches!(
        action,
        ControllerAction::Propose(Update { .. } | RaiseSemantics { .. })
    )
}

impl Controller {
    /// Records the silent nodes of old releases as upgraded, so that a dead one does not keep the version low. The cluster then
    /// accepts them back only if that is true. This controller has run `since` then.
    pub(super) fn presume_upgrades(
        &self,
        now: Monotonic,
        since: Monotonic,
        topology: &Topology,
    ) -> Vec<ControllerAction> {
        let has_waited = now.since_us(since) > self.limits.node_down_after_us;
        let is_missing = |it: &&Node| has_waited && it.is_too_old() && !self.is_up(it.id, now);
        let upgraded = |it: &Node| Node {
            semantics: SEMANTICS_SERVED_MIN.into(),
            ..it.clone()
        };
        let nodes = topology.nodes.values().filter(is_missing).map(upgraded);
        (nodes.map(|node| ControllerAction::Propose(MetaCommand::Update { node }))).collect()
    }
}
