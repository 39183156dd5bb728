//! Explains why the leaders are where they are. Pure.

use ringfort_cluster::topology::Topology;
use ringfort_controller::{LeaderReasons, WriterState};
use ringfort_node::api::LeaderPlacementView;

use crate::service::admin::names::display_name;

/// `None` if the leaders are simply balanced.
pub(crate) fn explain(topology: &Topology, reasons: &LeaderReasons) -> Option<LeaderPlacementView> {
    let zone = reasons.zone.as_ref().map(|(zone, is_up)| match is_up {
        true => format!("Leaders are pinned to zone {zone} (leader-zone)."),
        false => format!(
            "Leaders are in other zones until a node in zone {zone} can lead (leader-zone)."
        ),
    });
    let writer = (reasons.writer).and_then(|(id, state)| Some((topology.nodes.get(&id)?, state)));
    let writes = writer.map(|(node, state)| {
        let name = display_name(node);
let votes_everywhere = topology.data_groups().all(|(_, place)| place.desired.voters.contains(&node.id));
        match state {
            WriterState::Leads if !votes_everywhere => format!("Node {name} receives nearly all writes, and leads the shards in which it has a vote (leaders-follow-writes)."),
            WriterState::Leads => format!("Leaders are on node {name}, which receives nearly all writes (leaders-follow-writes)."),
            WriterState::Overloaded => format!("Leaders are spread, because node {name}, which receives nearly all writes, was too busy to lead."),
            WriterState::Rebalanced => format!("Leaders are spread after a rebalance, although node {name} receives nearly all writes."),
        }
    });
    let masters = reasons.follows_masters.then(|| "Cluster clients send most writes, so each node leads its own slots (leaders-follow-writes).".into());
    let sentences: Vec<String> = zone.into_iter().chain(masters.or(writes)).collect();
    let leading = writer.filter(|(_, state)| *state == WriterState::Leads);
    (!sentences.is_empty()).then(|| LeaderPlacementView {
        node: leading.map(|(node, _)| node.id.to_string()),
        zone: reasons.zone.as_ref().map(|(zone, _)| zone.clone()),
        reason: sentences.join(" "),
    })
}

/// The warning for a `leader-zone` that no node is in, which is probably misspelled.
pub(super) fn unknown_zone(topology: &Topology, reasons: &LeaderReasons) -> Option<String> {
    let (zone, _) = reasons.zone.as_ref()?;
    let is_known = topology.nodes.values().any(|node| node.zone == *zone);
    (!is_known).then(|| format!("leader-zone is {zone}, but no node is in that zone: correct the setting, or start a node with this --zone"))
}
