//! Ends the batches of runs that wait too long for a group, so that pipelines which do not need it go on (docs/design/order.md, "When a
//! group fails").

use ringfort_cluster::{timers, GroupId};

use super::driver::{advance, RunningTransaction, Unreleased};
use super::TxnHost;
use crate::capability::Capability;

/// A batch waits this much longer for each byte, which has to reach its groups and their followers.
const BYTE_US: u64 = 10;

/// To be called once per cycle.
pub(super) fn end_stalled(host: &mut impl TxnHost) {
    let is_candidate = |it: &RunningTransaction| it.coordinator.may_stall();
    let all = host.transactions().running.iter();
    let numbers = Vec::from_iter(all.filter(|it| is_candidate(it.1)).map(|it| *it.0));
    if numbers.is_empty() || !host.cx().has(Capability::ORDERED_RUNS) {
        return;
    }
    let (unreachable, now) = (host.unreachable_groups(), host.cx().monotonic());
    for number in numbers {
        let Some(running) = host.transactions().running.get_mut(&number) else {
            continue;
        };
        let bytes = running.request.as_ref().map_or(0, |it| it.payload_bytes());
        let waited_us = now.since_us(running.began);
        let is_stalled = |group: GroupId| match unreachable.contains(&group) {
            true => waited_us >= timers::us(timers::LEADERLESS_STALL),
            false => waited_us >= timers::us(timers::BATCH_STALL) + bytes as u64 * BYTE_US,
        };
        let (id, awaited) = (running.coordinator.id, running.coordinator.awaited_locks());
        let steps = running.coordinator.leave_out(is_stalled);
        if running.coordinator.is_over() {
            let unreleased = |(at, group)| {
                (
                    (number, at),
                    Unreleased {
                        id,
                        group,
                        replies: 2,
                    },
                )
            };
            (host.transactions().unreleased).extend(awaited.into_iter().map(unreleased));
        }
        advance(host, number, steps);
    }
}
