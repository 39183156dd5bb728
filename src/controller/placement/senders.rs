//! Spreads the pieces that a node is waiting for over the healthy replicas. Only a leader sends snapshots, each node at its
//! own `move-bytes-per-sec`, and the pieces of a group all begin with its leader.

use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, GroupMap, NodeId};

use super::leaders::takers;
use super::steps::ObservedGroup;
use super::{Observed, PlacementStep};

/// A leader may be sending this many of its pieces already, and keeps them.
const KEPT: usize = 2;

/// Leadership transfers for groups that have a replica to catch up. They must be in the order of their ids.
pub(super) fn spread_senders(
    pieces: &[&ObservedGroup],
    map: &GroupMap,
    observed: &Observed,
) -> Vec<PlacementStep> {
    let leader = |it: &ObservedGroup| it.place.node_of(it.seen.leader);
    let mut led: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    pieces
        .iter()
        .for_each(|it| *led.entry(leader(it)).or_default() += 1);
    // The first piece replaces the old replica, and so frees the memory for the others. Only its own leader waits for that.
    let follows_first = |group: GroupId| {
        let lineage = std::iter::successors(Some(group), |it| map.parent(*it));
        let first = lineage.filter(|it| !map.has_joined(*it)).last();
        pieces.iter().any(|it| Some(it.group) == first)
    };
    let (zone, mut steps) = (&observed.preference.zone, Vec::new());
    for piece in pieces.iter().rev() {
        let count = |node| led.get(&node).copied().unwrap_or(0);
        let own = count(leader(piece));
        if own <= KEPT || follows_first(piece.group) || observed.held_leaders.contains(&piece.group)
        {
            continue;
        }
        let may_send = |node: &NodeId| {
            piece.place.desired.voters.contains(node) && (zone.is_empty() || zone.contains(node))
        };
        let idlest = takers(piece)
            .into_iter()
            .filter(|it| may_send(&it.0))
            .min_by_key(|it| count(Some(it.0)));
        if let Some((node, to)) = idlest.filter(|it| count(Some(it.0)) + 1 < own) {
            led.insert(leader(piece), own - 1);
            *led.entry(Some(node)).or_default() += 1;
            steps.push(PlacementStep::TransferLeader {
                group: piece.group,
                to,
            });
        }
    }
    steps
}
