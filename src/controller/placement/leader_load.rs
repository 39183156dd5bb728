//! Spreads leaders by the load of their groups. It runs before the balance by count, which then
//! leaves alone what would overload a node (`LeaderCounts::can_bear`).

use super::leaders::{takers, LeaderCounts};
use super::steps::ObservedGroup;
use super::PlacementStep;
use std::cmp::Reverse;

/// Transfers of `busy` groups from nodes that lead too much load, at most `transfers_max`.
pub(super) fn spread_load(
    mut busy: Vec<&ObservedGroup>,
    led: &mut LeaderCounts,
    transfers_max: usize,
) -> Vec<PlacementStep> {
    let is_from_overloaded = |group: &ObservedGroup, led: &LeaderCounts| {
        group.sender().filter(|from| led.is_overloaded(*from))
    };
    busy.retain(|it| led.is_worth_moving(it.group) && is_from_overloaded(it, led).is_some());
    busy.sort_by_key(|group| Reverse(led.load_of(group.group).mean()));
    let transfer = |group: &ObservedGroup| {
        let (group_id, from) = (group.group, is_from_overloaded(group, led)?);
        let (node, to) = (takers(group).into_iter())
            .filter(|&(node, _)| led.evens_out_load(group_id, from, node))
            .min_by_key(|&(node, id)| (led.heat(node), id))?;
        led.moved(group_id, Some(from), Some(node));
        Some(PlacementStep::TransferLeader {
            group: group_id,
            to,
        })
    };
    (busy.into_iter().filter_map(transfer).take(transfers_max)).collect()
}
